//! Tests malformed batches with valid checksums: validation must never panic, and every accepted batch must be well-formed.

use std::fmt::Debug;

use klamm_records::validate::{
    self, AppendOrigin, AppendRules, Budget, RecordInspector, RejectedRecords, ValidationContext, ValidationError,
    check_produce,
};
use klamm_records::{
    Batch, BatchBuilder, Batches, CompressionError, DecompressionLimits, Record, RecordHeader, TimestampType,
};
use klamm_types::{LeaderEpoch, Offset, Timestamp, TopicPartition};
use proptest::collection::vec;
use proptest::prelude::*;

use super::{CODECS, lenient_rules, update_length_and_crc, with_codec};

/// Accepts and counts all records.
struct RecordCounter(u32);

impl RecordInspector for RecordCounter {
    fn inspect(&mut self, index: u32, _record: &Record<'_>) {
        assert_eq!(index, self.0);
        self.0 += 1;
    }

    fn finish(&mut self) -> Option<RejectedRecords> {
        Some(RejectedRecords::default())
    }
}

fn sample(codec: usize) -> Vec<u8> {
    let mut builder = BatchBuilder::new(with_codec(CODECS[codec]));
    let header = RecordHeader {
        key: b"header",
        value: Some(b"value"),
    };
    for at in 0..4 {
        builder.push_with_headers(Timestamp(1000 + at), Some(b"key"), Some(&[at as u8; 40]), &[header]);
    }
    builder.build()
}

fn check(mut bytes: Vec<u8>, target: usize, timestamp_type: TimestampType) -> Result<(), TestCaseError> {
    let partition = TopicPartition::new("t", 0);
    let rules = AppendRules {
        timestamp_type,
        batch_bytes_max: 1 << 20,
        ..lenient_rules(CODECS.get(target).copied())
    };
    let context = ValidationContext {
        partition: &partition,
        origin: AppendOrigin::Client,
        now: Timestamp(2000),
        rules: &rules,
    };
    let _ = check_produce(9, &bytes);
    // Validation must produce the same result with and without a budget.
    let mut inline_bytes = bytes.clone();
    let inline_result = validate::check_within_budget(&mut Budget::default(), &mut inline_bytes, &context);
    let untouched = bytes.clone();
    let checked = validate::check(&mut bytes, &context);
    match inline_result {
        Some(inline_checked) => {
            prop_assert_eq!(describe(&inline_checked), describe(&checked));
            prop_assert_eq!(&inline_bytes, &bytes);
        }
        None => prop_assert_eq!(&inline_bytes, &untouched),
    }
    // An inspection reads the records with other code, which must accept the same batches.
    let mut inspected_bytes = untouched;
    let mut counter = RecordCounter(0);
    let inspected = validate::check_and_inspect(None, &mut inspected_bytes, &context, &mut counter).unwrap();
    prop_assert_eq!(inspected.is_ok(), checked.is_ok());
    prop_assert_eq!(&inspected_bytes, &bytes);
    let Ok(checked) = checked else {
        return Ok(());
    };
    prop_assert_eq!(counter.0 as i32, checked.header().records_count());
    let validated = checked.assign(&mut bytes, Offset(100), LeaderEpoch(1));
    let batch = Batch::parse(validated.bytes(&bytes)).unwrap().unwrap();
    prop_assert_eq!(batch.verify_crc(), Ok(()));
    prop_assert_eq!(batch.timestamp_type(), timestamp_type);
    prop_assert_eq!(
        (batch.base_offset(), batch.last_offset()),
        (Offset(100), validated.last_offset)
    );
    let mut records = batch.records(&DecompressionLimits::default()).unwrap();
    let mut next = 100;
    let mut max = Timestamp::NONE;
    while let Some(record) = records.next_record().unwrap() {
        prop_assert_eq!(record.offset, Offset(next));
        next += 1;
        max = max.max(record.timestamp);
    }
    prop_assert_eq!(batch.next_offset(), Offset(next));
    prop_assert_eq!(max, validated.max_timestamp);
    Ok(())
}

/// Formats a validation result without the codec's error text, because zstd's error text differs between validation with
/// and without a budget.
fn describe(checked: &Result<impl Debug, ValidationError>) -> String {
    match checked {
        Err(ValidationError::Compression(CompressionError::Corrupt(_))) => "corrupt".to_owned(),
        other => format!("{other:?}"),
    }
}

fn timestamp_type() -> impl Strategy<Value = TimestampType> {
    prop_oneof![Just(TimestampType::CreateTime), Just(TimestampType::LogAppendTime)]
}

/// If a producer sets LogAppendTime, which only a broker may do, the timestamps encoded in its records still apply.
#[test]
fn a_producer_set_log_append_time_does_not_hide_record_timestamps() {
    let mut bytes = sample(1);
    let attributes_at = 21;
    let base_timestamp_at = 27;
    bytes[attributes_at + 1] |= 8;
    bytes[base_timestamp_at] = 1;
    update_length_and_crc(&mut bytes);
    check(bytes, 0, TimestampType::CreateTime).unwrap();
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2000))]

    #[test]
    fn corruption_with_a_valid_checksum_is_rejected_or_well_formed(
        codec in 0usize..5,
        target in 0usize..6,
        timestamp_type in timestamp_type(),
        changes in vec((21usize..400, any::<u8>()), 0..4),
        removed_bytes in 0usize..30,
    ) {
        let mut bytes = sample(codec);
        for (at, byte) in changes {
            let at = 21 + (at - 21) % (bytes.len() - 21);
            bytes[at] = byte;
        }
        // Truncate the batch in half of the generated cases.
        bytes.truncate((bytes.len() - removed_bytes.saturating_sub(15)).max(61));
        update_length_and_crc(&mut bytes);
        check(bytes, target, timestamp_type)?;
    }

    #[test]
    fn random_bytes_with_a_valid_checksum_are_rejected_or_well_formed(
        codec in 0usize..5,
        target in 0usize..6,
        count in 1i32..4,
        keep in 0usize..20,
        garbage in vec(any::<u8>(), 0..200),
    ) {
        let mut bytes = sample(codec);
        // Keep a prefix of the valid compressed stream, so that the decompressor accepts the magic number and frame header
        // and reaches the random bytes.
        bytes.truncate(61 + keep);
        bytes.extend_from_slice(&garbage);
        bytes[23..27].copy_from_slice(&(count - 1).to_be_bytes());
        bytes[57..61].copy_from_slice(&count.to_be_bytes());
        update_length_and_crc(&mut bytes);
        check(bytes, target, TimestampType::CreateTime)?;
    }

    #[test]
    fn corrupt_legacy_messages_never_panic(at in 0usize..1132, byte in any::<u8>(), also in 0usize..1132, other in any::<u8>()) {
        let mut bytes = include_bytes!("../fixtures/legacy.log").to_vec();
        bytes[at] = byte;
        bytes[also] = other;
        for batch in Batches::new(&bytes).map_while(Result::ok) {
            if let Ok(mut records) = batch.records(&DecompressionLimits::default()) {
                while let Ok(Some(_)) = records.next_record() {}
            }
        }
    }
}
