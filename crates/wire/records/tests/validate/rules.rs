//! Tests which batches a leader accepts, rejects and rewrites. Each case is an input and Kafka's response.
//!
//! Long because each of Kafka's rejections has its own case.

use klamm_records::validate::{
    AppendOrigin, AppendRules, ValidatedBatch, ValidationContext, ValidationError, check, check_produce,
};
use klamm_records::{
    Batch, BatchBuilder, BatchSpec, Batches, Compression, CompressionType, DecompressionLimits, RecordHeader,
    TimestampType,
};
use klamm_types::{ErrorCode, LeaderEpoch, Offset, ProducerEpoch, ProducerId, Sequence, Timestamp, TopicPartition};

use super::{CODECS, lenient_rules, update_crc, with_codec};

const NOW: i64 = 1_000_000;

fn rules() -> AppendRules {
    AppendRules {
        timestamp_after_max_ms: 3_600_000,
        batch_bytes_max: 1_048_588,
        ..lenient_rules(None)
    }
}

fn validate_as(origin: AppendOrigin, bytes: &mut [u8], rules: &AppendRules) -> Result<ValidatedBatch, ValidationError> {
    let partition = TopicPartition::new("t", 0);
    let context = ValidationContext {
        partition: &partition,
        origin,
        now: Timestamp(NOW),
        rules,
    };
    let checked = check(bytes, &context)?;
    Ok(checked.assign(bytes, Offset(500), LeaderEpoch(7)))
}

fn validate(bytes: &mut [u8], rules: &AppendRules) -> Result<ValidatedBatch, ValidationError> {
    validate_as(AppendOrigin::Client, bytes, rules)
}

/// Returns a batch of three records at NOW-2, NOW-1 and NOW. The last one has a header.
fn batch(spec: BatchSpec) -> Vec<u8> {
    let mut builder = BatchBuilder::new(spec);
    builder.push(Timestamp(NOW - 2), Some(b"a"), Some(&[b'x'; 100]));
    builder.push(Timestamp(NOW - 1), Some(b"b"), None);
    let header = RecordHeader { key: b"h", value: None };
    builder.push_with_headers(Timestamp(NOW), Some(b"c"), Some(b"z"), &[header]);
    builder.build()
}

fn put(bytes: &mut [u8], at: usize, field: &[u8]) {
    bytes[at..at + field.len()].copy_from_slice(field);
    update_crc(bytes);
}

/// Wraps the raw bytes `records` in a batch.
fn raw(records: &[u8], count: i32) -> Vec<u8> {
    let mut bytes = BatchBuilder::new(BatchSpec::default()).build();
    bytes.extend_from_slice(records);
    let length = (bytes.len() - 12) as i32;
    put(&mut bytes, 8, &length.to_be_bytes());
    put(&mut bytes, 23, &(count - 1).to_be_bytes());
    put(&mut bytes, 57, &count.to_be_bytes());
    bytes
}

/// Wraps `compressed` in a batch that declares `codec` as its compression.
fn raw_compressed(codec: CompressionType, compressed: &[u8], count: i32) -> Vec<u8> {
    let mut bytes = raw(compressed, count);
    put(&mut bytes, 21, &i16::from(codec.id()).to_be_bytes());
    bytes
}

fn contents(bytes: &[u8]) -> Vec<(i64, i64, Option<Vec<u8>>, usize)> {
    let batch = Batch::parse(bytes).unwrap().unwrap();
    batch.verify_crc().unwrap();
    let mut records = batch.records(&DecompressionLimits::default()).unwrap();
    let mut contents = Vec::new();
    while let Some(record) = records.next_record().unwrap() {
        let value = record.value.map(<[u8]>::to_vec);
        contents.push((record.offset.0, record.timestamp.0, value, record.headers.len()));
    }
    contents
}

fn expected_contents() -> Vec<(i64, i64, Option<Vec<u8>>, usize)> {
    vec![
        (500, NOW - 2, Some(vec![b'x'; 100]), 0),
        (501, NOW - 1, None, 0),
        (502, NOW, Some(b"z".to_vec()), 1),
    ]
}

#[test]
fn a_batch_in_the_right_codec_is_patched_in_place() {
    for codec in CODECS {
        for configured in [None, Some(codec)] {
            let mut bytes = batch(with_codec(codec));
            let crc = Batch::parse(&bytes).unwrap().unwrap().crc();
            let rules = AppendRules {
                compression: configured,
                ..rules()
            };
            let validated = validate(&mut bytes, &rules).unwrap();
            assert!(validated.rewritten.is_none(), "{codec:?}");
            assert_eq!(validated.header.crc(), crc, "offset and epoch are outside the checksum");
            assert_eq!(
                (validated.first_offset, validated.last_offset),
                (Offset(500), Offset(502))
            );
            assert_eq!(
                (validated.max_timestamp, validated.log_append_time),
                (Timestamp(NOW), None)
            );
            assert_eq!(
                (validated.records_count, validated.source_compression),
                (3, codec.kind())
            );
            assert_eq!(validated.header.leader_epoch(), LeaderEpoch(7));
            assert_eq!(contents(validated.bytes(&bytes)), expected_contents());
        }
    }
}

#[test]
fn a_batch_in_another_codec_is_rewritten() {
    for source in CODECS {
        for target in CODECS.into_iter().filter(|target| *target != source) {
            let mut bytes = batch(BatchSpec {
                producer_id: ProducerId(4),
                producer_epoch: ProducerEpoch(2),
                base_sequence: Sequence(10),
                is_transactional: true,
                ..with_codec(source)
            });
            let rules = AppendRules {
                compression: Some(target),
                ..rules()
            };
            let validated = validate(&mut bytes, &rules).unwrap();
            let header = validated.header;
            assert_eq!(header.compression(), Ok(target.kind()));
            assert_eq!(
                (header.producer_id(), header.producer_epoch()),
                (ProducerId(4), ProducerEpoch(2))
            );
            assert_eq!(
                (header.base_sequence(), header.last_sequence()),
                (Sequence(10), Sequence(12))
            );
            assert!(header.is_transactional());
            assert_eq!(header.leader_epoch(), LeaderEpoch(7));
            assert_eq!(validated.max_timestamp, Timestamp(NOW));
            assert_eq!(
                contents(validated.bytes(&bytes)),
                expected_contents(),
                "{source:?} to {target:?}"
            );
        }
    }
}

#[test]
fn log_append_time_replaces_every_timestamp() {
    for (source, target) in [(0, 0), (1, 1), (0, 3), (4, 2)].map(|(s, t): (usize, usize)| (CODECS[s], CODECS[t])) {
        let mut bytes = batch(with_codec(source));
        let rules = AppendRules {
            compression: Some(target),
            timestamp_type: TimestampType::LogAppendTime,
            timestamp_after_max_ms: 0,
            ..rules()
        };
        let validated = validate(&mut bytes, &rules).unwrap();
        assert_eq!(validated.log_append_time, Some(Timestamp(NOW)));
        assert_eq!(validated.max_timestamp, Timestamp(NOW));
        assert_eq!(validated.header.timestamp_type(), TimestampType::LogAppendTime);
        assert!(contents(validated.bytes(&bytes)).iter().all(|record| record.1 == NOW));
    }
}

#[test]
fn a_wrong_max_timestamp_is_corrected() {
    let mut bytes = batch(BatchSpec::default());
    put(&mut bytes, 35, &i64::MAX.to_be_bytes());
    let validated = validate(&mut bytes, &rules()).unwrap();
    assert_eq!(validated.max_timestamp, Timestamp(NOW));
    contents(validated.bytes(&bytes));
}

#[test]
fn records_without_timestamp_pass() {
    let mut builder = BatchBuilder::new(BatchSpec::default());
    builder.push(Timestamp::NONE, None, None);
    let rules = AppendRules {
        timestamp_before_max_ms: 0,
        timestamp_after_max_ms: 0,
        ..rules()
    };
    let validated = validate(&mut builder.build(), &rules).unwrap();
    assert_eq!(validated.max_timestamp, Timestamp::NONE);
}

#[test]
fn a_wrong_offset_delta_is_rejected() {
    // The records have the offset deltas 0, 1, 5.
    let uncompressed = [0, 1, 5].map(|delta: u8| [12, 0, 0, delta << 1, 1, 1, 0]).concat();
    let compressed = zstd::bulk::compress(&uncompressed, 3).unwrap();
    for mut bytes in [
        raw(&uncompressed, 3),
        raw_compressed(CompressionType::Zstd, &compressed, 3),
    ] {
        let error = validate(&mut bytes, &rules()).unwrap_err();
        assert_eq!(error.code(), ErrorCode::INVALID_RECORD);
        let [rejected] = error.record_errors() else {
            panic!("{error}")
        };
        assert_eq!(rejected.batch_index, 2);
        assert!(
            rejected
                .message
                .starts_with("Record 2 has offset delta 5 but expected 2 in topic partition ")
        );
    }
}

#[test]
fn records_without_offset_deltas_are_renumbered() {
    let uncompressed = [12, 0, 0, 0, 1, 1, 0].repeat(3);
    let compressed = zstd::bulk::compress(&uncompressed, 3).unwrap();
    for mut bytes in [
        raw(&uncompressed, 3),
        raw_compressed(CompressionType::Zstd, &compressed, 3),
    ] {
        let validated = validate(&mut bytes, &rules()).unwrap();
        let offsets: Vec<_> = contents(validated.bytes(&bytes))
            .iter()
            .map(|record| record.0)
            .collect();
        assert_eq!(offsets, [500, 501, 502]);
    }
}

#[test]
fn incomplete_bytes_after_the_batch_are_ignored() {
    let mut bytes = batch(BatchSpec::default());
    let size = bytes.len();
    bytes.extend_from_slice(&batch(BatchSpec::default())[..70]);
    let validated = validate(&mut bytes, &rules()).unwrap();
    assert_eq!(validated.bytes(&bytes).len(), size);
}

fn check_rejected(mut bytes: Vec<u8>, rules: &AppendRules, code: ErrorCode, text: &str) {
    let error = validate(&mut bytes, rules).unwrap_err();
    assert_eq!((error.code(), error.to_string().as_str()), (code, text));
}

#[test]
fn inconsistent_headers_are_rejected() {
    let change = |at: usize, field: &[u8]| {
        let mut bytes = batch(BatchSpec::default());
        put(&mut bytes, at, field);
        bytes
    };
    let check = |bytes: Vec<u8>, text: &str| check_rejected(bytes, &rules(), ErrorCode::INVALID_RECORD, text);
    check(Vec::new(), "Record batch has no batches at all");
    check(
        batch(BatchSpec::default())[..60].to_vec(),
        "Record batch has no batches at all",
    );
    check(
        batch(BatchSpec::default()).repeat(2),
        "Compressed outer record has more than one batch",
    );
    check(
        change(0, &9i64.to_be_bytes()),
        "The baseOffset of the record batch in the append to t-0 should be 0, but it is 9",
    );
    check(
        change(23, &(-1i32).to_be_bytes()),
        "Batch has an invalid offset range: [0, -1] in topic partition t-0",
    );
    check(
        change(57, &0i32.to_be_bytes()),
        "Invalid reported count for record batch: 0 in topic partition t-0",
    );
    check(
        change(57, &(-3i32).to_be_bytes()),
        "Invalid reported count for record batch: -3 in topic partition t-0",
    );
    check(
        change(57, &4i32.to_be_bytes()),
        "Inconsistent batch offset range [0, 2] and count of records 4 in topic partition t-0",
    );
    check(
        change(21, &0x20i16.to_be_bytes()),
        "Clients are not allowed to write control records in topic partition t-0",
    );
    check(
        change(43, &77i64.to_be_bytes()),
        "Invalid sequence number -1 in record batch with producerId 77 in topic partition t-0",
    );
    check_rejected(
        change(21, &6i16.to_be_bytes()),
        &rules(),
        ErrorCode::UNKNOWN_SERVER_ERROR,
        "Unknown compression type id: 6",
    );
}

#[test]
fn coordinators_may_write_control_batches_which_stay_uncompressed() {
    let mut bytes = batch(BatchSpec {
        is_control: true,
        ..BatchSpec::default()
    });
    let rules = AppendRules {
        compression: Some(Compression::Zstd { level: 3 }),
        ..rules()
    };
    let validated = validate_as(AppendOrigin::Coordinator, &mut bytes, &rules).unwrap();
    assert!(validated.rewritten.is_none() && validated.header.is_control());
}

#[test]
fn corrupt_bytes_are_rejected() {
    let check = |bytes: Vec<u8>, text: &str| check_rejected(bytes, &rules(), ErrorCode::CORRUPT_MESSAGE, text);
    let mut flipped = batch(BatchSpec::default());
    let stored = Batch::parse(&flipped).unwrap().unwrap().crc();
    flipped[80] ^= 1;
    check(
        flipped,
        &format!("Record is corrupt (stored crc = {stored}) in topic partition t-0."),
    );
    let mut tiny = batch(BatchSpec::default());
    tiny[8..12].copy_from_slice(&13i32.to_be_bytes());
    check(tiny, "Record size 13 is less than the minimum record overhead (14)");
    let mut small = batch(BatchSpec::default());
    small[8..12].copy_from_slice(&48i32.to_be_bytes());
    check(
        small,
        "Record batch is corrupt (the size 60 is smaller than the minimum allowed overhead 61)",
    );
    let mut magic = batch(BatchSpec::default());
    magic[16] = 3;
    check(magic, "Invalid magic found in record: 3");
}

#[test]
fn malformed_records_are_rejected() {
    let check = |records: &[u8], count: i32, text: &str| {
        check_rejected(raw(records, count), &rules(), ErrorCode::INVALID_RECORD, text);
        // Repeat with the records compressed. Compare only the error code, because some of Kafka's messages differ.
        let compressed = zstd::bulk::compress(records, 3).unwrap();
        let mut bytes = raw_compressed(CompressionType::Zstd, &compressed, count);
        let error = validate(&mut bytes, &rules()).unwrap_err();
        assert_eq!(error.code(), ErrorCode::INVALID_RECORD, "{error}");
    };
    // The bytes are the record size, attributes, timestamp delta, offset delta, key length, value length and header count.
    let good = [12, 0, 0, 0, 1, 1, 0];
    check(
        &good[..6],
        1,
        "Invalid record size: expected 6 bytes in record payload, but instead the buffer has only 5 remaining bytes.",
    );
    check(&good, 2, "Incorrect declared batch size, premature EOF reached");
    check(
        &good.repeat(2),
        1,
        "Incorrect declared batch size, records still remaining in file",
    );
    check(
        &[14, 0, 0, 0, 1, 1, 0, 0],
        1,
        "Invalid record size: expected to read 7 bytes in record payload, but instead read 6",
    );
    check(&[10, 0, 0, 0, 1, 1, 0], 1, "Found invalid record structure");
    check(&[12, 0, 0, 0, 8, 1, 0], 1, "Found invalid record structure");
    check(&[12, 0, 0, 0, 1, 1, 1], 1, "Found invalid number of record headers -1");
    check(
        &[12, 0, 0, 0, 1, 1, 2],
        1,
        "Found invalid number of record headers. 1 is larger than the remaining size of the buffer",
    );
    check(&[16, 0, 0, 0, 1, 1, 2, 1, 1], 1, "Invalid negative header key size -1");
    check(
        &[0x80, 0x80, 0x80, 0x80, 0x80, 1],
        1,
        "Incorrect declared batch size, premature EOF reached",
    );
}

#[test]
fn compacted_topics_need_keys() {
    for codec in CODECS {
        let mut builder = BatchBuilder::new(with_codec(codec));
        builder.push(Timestamp(NOW), None, Some(b"v"));
        builder.push(Timestamp(NOW), Some(b""), None);
        builder.push(Timestamp(NOW), None, None);
        let rules = AppendRules {
            is_compacted: true,
            ..rules()
        };
        let error = validate(&mut builder.build(), &rules).unwrap_err();
        assert_eq!(error.code(), ErrorCode::INVALID_RECORD);
        let indexes: Vec<_> = error.record_errors().iter().map(|error| error.batch_index).collect();
        assert_eq!(indexes, [0, 2]);
        let text = "Compacted topic cannot accept message without key in topic partition t-0";
        assert_eq!(error.record_errors()[0].message, text);
        assert_eq!(
            error.response_message().as_deref(),
            Some(
                format!(
                    "One or more records have been rejected due to 2 record errors in total, and only showing the first three errors at most: [RecordError(batchIndex=0, message='{text}'), RecordError(batchIndex=2, message='{text}')]"
                )
                .as_str()
            )
        );
    }
}

#[test]
fn timestamps_out_of_range_are_rejected() {
    let check = |before: i64, after: i64, timestamp: i64, range: Option<&str>| {
        let mut builder = BatchBuilder::new(BatchSpec::default());
        builder.push(Timestamp(NOW), None, None);
        builder.push(Timestamp(timestamp), None, None);
        let rules = AppendRules {
            timestamp_before_max_ms: before,
            timestamp_after_max_ms: after,
            ..rules()
        };
        let result = validate(&mut builder.build(), &rules);
        let Some(range) = range else {
            assert!(result.is_ok(), "{timestamp}");
            return;
        };
        let error = result.unwrap_err();
        assert_eq!(error.code(), ErrorCode::INVALID_TIMESTAMP);
        assert_eq!(
            error.response_message().as_deref(),
            Some("One or more records have been rejected due to invalid timestamp")
        );
        let [record] = error.record_errors() else {
            panic!("{error:?}")
        };
        let message = format!(
            "Timestamp {timestamp} of message with offset 1 is out of range. The timestamp should be within {range}"
        );
        assert_eq!((record.batch_index, &record.message), (1, &message));
    };
    check(100, 50, NOW - 100, None);
    check(100, 50, NOW - 101, Some("[999900, 1000050]"));
    check(100, 50, NOW + 50, None);
    check(100, 50, NOW + 51, Some("[999900, 1000050]"));
    check(i64::MAX, 50, 0, None);
    check(i64::MAX, i64::MAX, i64::MAX, None);
}

#[test]
fn producers_may_not_claim_log_append_time() {
    let mut bytes = batch(BatchSpec {
        log_append_time: Some(Timestamp(NOW)),
        ..BatchSpec::default()
    });
    let rules = AppendRules {
        timestamp_type: TimestampType::LogAppendTime,
        ..rules()
    };
    let error = validate(&mut bytes.clone(), &rules).unwrap_err();
    assert_eq!(error.code(), ErrorCode::INVALID_TIMESTAMP);
    assert_eq!(
        error.record_errors()[2].message,
        "Invalid timestamp type in message DefaultRecord(offset=2, timestamp=1000000, key=1 bytes, value=1 bytes). Producer should not set timestamp type to LogAppendTime."
    );
    // A CreateTime topic accepts the batch and clears the LogAppendTime flag.
    let validated = validate(&mut bytes, &self::rules()).unwrap();
    assert_eq!(validated.header.timestamp_type(), TimestampType::CreateTime);
    // Once the LogAppendTime flag is cleared, the records' own timestamps apply, so the flag must not exempt those
    // timestamps from validation.
    let mut builder = BatchBuilder::new(BatchSpec {
        log_append_time: Some(Timestamp(NOW)),
        ..BatchSpec::default()
    });
    builder.push(Timestamp(i64::MAX / 2), None, None);
    let error = validate(&mut builder.build(), &self::rules()).unwrap_err();
    assert_eq!(error.code(), ErrorCode::INVALID_TIMESTAMP);
}

#[test]
fn batches_above_max_message_bytes_are_rejected() {
    let bytes = batch(BatchSpec::default());
    let size = bytes.len();
    let rules_of = |batch_bytes_max, compression| AppendRules {
        batch_bytes_max,
        compression,
        ..rules()
    };
    assert!(validate(&mut bytes.clone(), &rules_of(size, None)).is_ok());
    check_rejected(
        bytes,
        &rules_of(size - 1, None),
        ErrorCode::MESSAGE_TOO_LARGE,
        &format!(
            "The record batch size in the append to t-0 is {size} bytes which exceeds the maximum configured value of {}).",
            size - 1
        ),
    );
    // The batch is within the size limit as received, but exceeds it once decompressed.
    check_rejected(
        batch(with_codec(Compression::Zstd { level: 3 })),
        &rules_of(size - 1, Some(Compression::None)),
        ErrorCode::MESSAGE_TOO_LARGE,
        &format!(
            "Message batch size is {size} bytes in append topartition t-0 which exceeds the maximum configured size of {}.",
            size - 1
        ),
    );
}

#[test]
fn produce_requests_are_checked_before_partitions() {
    let check = |version: i16, bytes: &[u8], expected: Result<(), (ErrorCode, &str)>| {
        let result = check_produce(version, bytes).map_err(|error| (error.code(), error.to_string()));
        let expected = expected.map_err(|(code, text)| (code, text.to_owned()));
        assert_eq!(result.map(|_| ()), expected);
    };
    let uncompressed = batch(BatchSpec::default());
    let zstd = batch(with_codec(Compression::Zstd { level: 3 }));
    check(3, &uncompressed, Ok(()));
    check(7, &zstd, Ok(()));
    check(
        6,
        &zstd,
        Err((
            ErrorCode::UNSUPPORTED_COMPRESSION_TYPE,
            "Produce requests with version 6 are not allowed to use ZStandard compression",
        )),
    );
    check(
        9,
        &[],
        Err((
            ErrorCode::INVALID_RECORD,
            "Produce requests with version 9 must have at least one record batch per partition",
        )),
    );
    check(
        9,
        &uncompressed.repeat(2),
        Err((
            ErrorCode::INVALID_RECORD,
            "Produce requests with version 9 are only allowed to contain exactly one record batch per partition",
        )),
    );
    let v1 = [&[0; 8][..], &22i32.to_be_bytes(), &[0; 4], &[1], &[0; 9], &[0xff; 8]].concat();
    check(
        9,
        &v1,
        Err((
            ErrorCode::INVALID_RECORD,
            "Produce requests with version 9 are only allowed to contain record batches with magic version 2",
        )),
    );
}

/// Tests layouts of gzip members, frames and blocks that the Java client never writes but other clients may write.
#[test]
fn compressed_streams_are_accepted_exactly_when_java_accepts_them() {
    let mut wrong = Vec::new();
    for line in include_str!("../fixtures/codec-streams.tsv").lines().skip(1) {
        let [codec, name, outcome, hex] = line.split('\t').collect::<Vec<_>>().try_into().unwrap();
        let codec = CompressionType::from_id(codec.parse().unwrap()).unwrap();
        let byte = |at: usize| u8::from_str_radix(&hex[at..at + 2], 16).unwrap();
        let stream: Vec<u8> = (0..hex.len()).step_by(2).map(byte).collect();
        let mut bytes = raw_compressed(codec, &stream, 2);
        let result = validate(&mut bytes, &rules());
        if result.is_ok() != (outcome == "read") {
            wrong.push(format!("{codec}: {name}: {outcome}, but {:?}", result.map(|_| ())));
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn records_above_max_decompressed_message_bytes_are_rejected() {
    // Each record is 7 bytes larger than its value: one byte each for the attributes, the two deltas, the null key and the
    // header count, and two bytes for the value length.
    for codec in CODECS {
        for (value, is_accepted) in [(993, true), (994, codec == Compression::None)] {
            let mut builder = BatchBuilder::new(with_codec(codec));
            builder.push(Timestamp(NOW), None, Some(&[0; 600]));
            builder.push(Timestamp(NOW), None, Some(&vec![0; value]));
            let rules = AppendRules {
                limits: DecompressionLimits {
                    record_bytes_max: 1000,
                    ..DecompressionLimits::default()
                },
                ..rules()
            };
            let result = validate(&mut builder.build(), &rules).map_err(|error| (error.code(), error.to_string()));
            let text = "Invalid record size: 1001 exceeds the configured maximum record size of 1000.";
            if is_accepted {
                assert!(result.is_ok(), "{codec:?} {value}")
            } else {
                assert_eq!(result.unwrap_err(), (ErrorCode::INVALID_RECORD, text.to_owned()))
            }
        }
    }
}

#[test]
fn a_record_is_found_by_timestamp_without_reading_its_value() {
    for codec in CODECS {
        let mut builder = BatchBuilder::new(with_codec(codec));
        for at in 0..4 {
            builder.push(Timestamp(NOW + at / 2), None, Some(&vec![0; 200_000]));
        }
        let bytes = builder.build();
        let batch = Batch::parse(&bytes).unwrap().unwrap();
        let find = |timestamp, from| {
            let is_wanted = |t: Timestamp, offset: Offset| t.0 >= timestamp && offset.0 >= from;
            batch.find(&DecompressionLimits::default(), is_wanted).unwrap()
        };
        assert_eq!(find(NOW + 1, 0), Some((Timestamp(NOW + 1), Offset(2))), "{codec:?}");
        assert_eq!(find(0, 1), Some((Timestamp(NOW), Offset(1))));
        assert_eq!(find(NOW + 2, 0), None);
    }
}

#[test]
fn the_record_size_limit_of_a_search_applies_to_compressed_legacy_messages() {
    let limits = DecompressionLimits {
        record_bytes_max: 13,
        ..DecompressionLimits::default()
    };
    let mut wrappers = 0;
    for batch in Batches::new(include_bytes!("../fixtures/legacy.log")) {
        let batch = batch.unwrap();
        let first = batch.find(&DecompressionLimits::default(), |_, _| true).unwrap();
        let limited = batch.find(&limits, |_, _| true);
        if batch.is_compressed() {
            wrappers += 1;
            assert!(limited.unwrap_err().to_string().ends_with("maximum record size of 13."));
        } else {
            assert_eq!(limited, Ok(first));
        }
    }
    assert!(wrappers > 0);
}

/// Corrupts each codec's stream while keeping the batch checksum valid.
#[test]
fn corrupt_compressed_streams_are_rejected() {
    for codec in &CODECS[1..] {
        let intact = batch(with_codec(*codec));
        let body = &intact[61..];
        let streams = [
            body[..body.len() / 2].to_vec(),
            body[..body.len() - 1].to_vec(),
            body[..3].to_vec(),
            vec![0xff; 40],
            Vec::new(),
        ];
        for (index, stream) in streams.iter().enumerate() {
            let mut bytes = raw_compressed(codec.kind(), stream, 3);
            let error = validate(&mut bytes, &rules()).unwrap_err();
            assert!(
                matches!(
                    error.code(),
                    ErrorCode::UNKNOWN_SERVER_ERROR | ErrorCode::INVALID_RECORD
                ),
                "{codec:?} {index} {error}"
            );
            if index < 4 && *codec != Compression::Snappy {
                assert_eq!(
                    error.code(),
                    ErrorCode::UNKNOWN_SERVER_ERROR,
                    "{codec:?} {index} {error}"
                );
            }
        }
    }
}
