//! Tests which batches are validated inline within the budget, and which are left unchanged for offloading.

use std::io::Write;

use klamm_records::validate::{
    AppendOrigin, Budget, CheckedBatch, ValidationContext, ValidationError, check, check_within_budget,
};
use klamm_records::{BatchBuilder, Compression, CompressionType};
use klamm_types::{Timestamp, TopicPartition};

use super::{CODECS, lenient_rules, update_length_and_crc, with_codec};

fn with_context<T>(compression: Option<Compression>, action: impl FnOnce(&ValidationContext<'_>) -> T) -> T {
    action(&ValidationContext {
        partition: &TopicPartition::new("t", 0),
        origin: AppendOrigin::Client,
        now: Timestamp(0),
        rules: &lenient_rules(compression),
    })
}

fn check_inline(
    budget: &mut Budget,
    batch: &[u8],
    target: Option<Compression>,
) -> Option<Result<CheckedBatch, ValidationError>> {
    let mut bytes = batch.to_vec();
    let checked = with_context(target, |context| check_within_budget(budget, &mut bytes, context));
    if checked.is_none() {
        assert_eq!(bytes, batch, "a deferred batch must be unchanged");
    }
    checked
}

fn is_accepted(batch: &[u8]) -> bool {
    with_context(None, |context| check(&mut batch.to_vec(), context)).is_ok()
}

/// Returns a batch with `records` records of 1,000 bytes each.
fn batch(compression: Compression, records: usize) -> Vec<u8> {
    let mut builder = BatchBuilder::new(with_codec(compression));
    for _ in 0..records {
        builder.push(Timestamp(0), None, Some(&[7; 1000]));
    }
    builder.build()
}

#[test]
fn a_small_batch_is_validated_inline_and_a_large_one_is_deferred() {
    for codec in CODECS {
        let small = batch(codec, 50);
        let large = batch(codec, 5000);
        let other = if codec == Compression::Snappy {
            Compression::Gzip { level: 1 }
        } else {
            Compression::Snappy
        };
        let is_checked = |batch, target| matches!(check_inline(&mut Budget::default(), batch, target), Some(Ok(_)));
        assert!(is_checked(&small, None), "{codec:?}");
        assert!(is_checked(&small, Some(codec)), "{codec:?}");
        assert!(is_checked(&small, Some(other)), "{codec:?}");
        assert_eq!(is_checked(&large, None), codec == Compression::None, "{codec:?}");
        assert!(!is_checked(&large, Some(other)), "{codec:?}");
        assert!(is_accepted(&large));
    }
    assert!(matches!(
        check_inline(&mut Budget::default(), b"no batch", None),
        Some(Err(_))
    ));
}

#[test]
fn many_small_batches_exhaust_the_budget() {
    for codec in CODECS {
        let small = batch(codec, 50);
        let mut budget = Budget::default();
        let checked = (0..100)
            .take_while(|_| check_inline(&mut budget, &small, None).is_some())
            .count();
        match codec {
            Compression::None => assert_eq!(checked, 100),
            // gzip decompresses more slowly than the other codecs, so the budget covers only 512 KiB of gzip output.
            Compression::Gzip { .. } => assert_eq!(checked, 10),
            // The count is a range because the last batches may be deferred: their estimated size can be a full codec
            // block, which exceeds the remaining budget.
            _ => assert!((35..=41).contains(&checked), "{codec:?} {checked}"),
        }
    }
}

#[test]
fn a_rejected_batch_exhausts_the_budget() {
    let mut corrupt = batch(Compression::Gzip { level: 1 }, 50);
    let crc_at = corrupt.len() - 8;
    corrupt[crc_at] ^= 1;
    update_length_and_crc(&mut corrupt);
    let mut budget = Budget::default();
    assert!(matches!(check_inline(&mut budget, &corrupt, None), Some(Err(_))));
    assert!(check_inline(&mut budget, &corrupt, None).is_none());
    assert!(check_inline(&mut budget, &batch(Compression::None, 50), None).is_some());
}

/// The length in the gzip trailer covers only the last member, and may be false.
#[test]
fn gzip_larger_than_its_declared_size_is_deferred() {
    let uncompressed = batch(Compression::None, 5000);
    let (prefix, end) = uncompressed[61..].split_at(uncompressed.len() - 161);
    let mut joined = uncompressed[..61].to_vec();
    for member in [prefix, end] {
        let mut encoder = flate2::write::GzEncoder::new(joined, flate2::Compression::fast());
        encoder.write_all(member).unwrap();
        joined = encoder.finish().unwrap();
    }
    joined[22] |= CompressionType::Gzip.id();
    update_length_and_crc(&mut joined);
    assert!(check_inline(&mut Budget::default(), &joined, None).is_none());
    assert!(is_accepted(&joined));

    let mut false_length = batch(Compression::Gzip { level: 1 }, 5000);
    let length_at = false_length.len() - 4;
    false_length[length_at..].copy_from_slice(&100u32.to_le_bytes());
    update_length_and_crc(&mut false_length);
    assert!(check_inline(&mut Budget::default(), &false_length, None).is_none());
    assert!(!is_accepted(&false_length));
}

#[test]
fn gzip_with_many_empty_members_is_deferred() {
    let empty = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    let empty = empty.finish().unwrap();
    let mut bytes = batch(Compression::Gzip { level: 1 }, 1);
    for _ in 0..10_000 {
        bytes.extend_from_slice(&empty);
    }
    update_length_and_crc(&mut bytes);
    assert!(check_inline(&mut Budget::default(), &bytes, None).is_none());
    assert!(is_accepted(&bytes));
}

/// Only scanning the records reveals that a batch must be recompressed to fix its offsets.
#[test]
fn a_batch_that_needs_recompression_costs_more() {
    let misnumbered = |records| {
        let uncompressed = batch(Compression::None, records);
        let mut body = uncompressed[61..].to_vec();
        // The second record's offset delta follows its size, attributes and timestamp delta. Change the offset delta from 1
        // to 0.
        assert_eq!(body[1009..1014], [0xde, 0x0f, 0, 0, 2]);
        body[1013] = 0;
        let mut bytes = uncompressed[..61].to_vec();
        bytes.extend(zstd::bulk::compress(&body, 1).unwrap());
        bytes[22] |= CompressionType::Zstd.id();
        update_length_and_crc(&mut bytes);
        bytes
    };
    assert!(matches!(
        check_inline(&mut Budget::default(), &misnumbered(100), None),
        Some(Ok(_))
    ));
    assert!(check_inline(&mut Budget::default(), &misnumbered(200), None).is_none());
    assert!(is_accepted(&misnumbered(200)));
}
