//! Tests offset lookups after DeleteRecords by comparing them with a search through all remaining records.

use klamm_log::LogStartReason::DeleteRecords;
use klamm_records::{BatchBuilder, BatchSpec};
use klamm_types::{Offset, Timestamp};

use crate::log_fixture::{Fixture, NOW, find_by_time};

/// The record timestamps of each batch, in milliseconds after [`NOW`]. Two batches fill a segment. The largest timestamps
/// come first and some occur twice, so that a lookup fails the test if it considers deleted records.
const BATCHES: [[i64; 3]; 8] = [
    [5, 90, 7],
    [80, 3, 80],
    [2, 70, 60],
    [70, 1, 4],
    [6, 8, 50],
    [50, 9, 40],
    [30, 10, 20],
    [11, 20, 12],
];

/// Calls `check` with the remaining records for every log start offset, before and after retention deletes old segments.
fn for_each_log_start(check: impl Fn(&Fixture, &[(Offset, Timestamp)])) {
    let timestamps = BATCHES.as_flattened().iter().map(|ms| NOW.plus_ms(*ms));
    let records: Vec<_> = (0..).map(Offset).zip(timestamps).collect();
    for start in 0..=records.len() {
        let mut fixture = Fixture::small();
        for batch in records.chunks(3) {
            let mut builder = BatchBuilder::new(BatchSpec::default());
            for (_, timestamp) in batch {
                builder.push(*timestamp, None, Some(b"v"));
            }
            fixture.append(&mut builder.build()).unwrap();
        }
        assert_eq!(fixture.names().iter().filter(|name| name.ends_with(".log")).count(), 4);
        fixture.log.set_high_watermark(fixture.log.log_end_offset());
        fixture
            .log
            .increment_log_start_offset(Offset(start as i64), DeleteRecords)
            .unwrap();
        check(&fixture, &records[start..]);
        fixture.log.delete_old_segments().unwrap();
        check(&fixture, &records[start..]);
    }
}

/// Regression test for KAFKA-21317.
#[test]
fn a_lookup_by_timestamp_finds_the_first_remaining_record() {
    for_each_log_start(|fixture, records| {
        for target in (0..=91).map(|ms| NOW.plus_ms(ms)) {
            let expected = records.iter().copied().find(|(_, timestamp)| *timestamp >= target);
            let found = find_by_time(&fixture.log, Some(target));
            let found = found.map(|found| (found.offset, found.timestamp));
            assert_eq!(found, expected, "log start {}", fixture.log.log_start_offset());
        }
    });
}

/// Regression test for KAFKA-21425.
#[test]
fn max_timestamp_considers_only_remaining_records() {
    for_each_log_start(|fixture, records| {
        let max = records.iter().map(|(_, timestamp)| *timestamp).max();
        let expected = records.iter().copied().find(|(_, timestamp)| Some(*timestamp) == max);
        let found = find_by_time(&fixture.log, None);
        let found = found.map(|found| (found.offset, found.timestamp));
        assert_eq!(found, expected, "log start {}", fixture.log.log_start_offset());
    });
}
