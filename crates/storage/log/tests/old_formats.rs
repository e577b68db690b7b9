//! Tests copies of compressed messages in the formats v0 and v1, whose headers have the offset of their last record.

use std::ops::Range;
use std::path::Path;

use klamm_io::Disk;
use klamm_io::sim::Fault;
use klamm_log::{CleanableRange, CleaningStep, FetchIsolation, LogConfig, OpenState, PartitionLog, Scrub, ScrubStep};
use klamm_records::{BatchBuilder, BatchSpec, Batches, DecompressionLimits};
use klamm_types::{LeaderEpoch, Offset};

use crate::log_fixture::{DIR, Fixture, NOW, config, open};
use crate::simulated::after_shutdown;

fn crc32(bytes: &[u8]) -> u32 {
    crc_fast::checksum(crc_fast::CrcAlgorithm::Crc32IsoHdlc, bytes) as u32
}

fn message(magic: u8, codec: u8, offset: i64, key: &[u8], value: &[u8]) -> Vec<u8> {
    let mut body = vec![magic, codec];
    if magic == 1 {
        body.extend(NOW.0.to_be_bytes());
    }
    for field in [key, value] {
        body.extend((field.len() as u32).to_be_bytes());
        body.extend(field);
    }
    let length = (body.len() as u32 + 4).to_be_bytes();
    [&offset.to_be_bytes()[..], &length, &crc32(&body).to_be_bytes(), &body].concat()
}

/// Builds a gzip message with one stored block. Each record has its offset as its key.
fn wrapper(magic: u8, offsets: Range<i64>) -> Vec<u8> {
    let base = if magic == 0 { 0 } else { offsets.start };
    let record = |offset: i64| message(magic, 0, offset - base, &offset.to_be_bytes(), b"old");
    let inner: Vec<u8> = offsets.clone().flat_map(record).collect();
    let length = inner.len() as u16;
    let gzip = [
        &[0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 0, 3, 1][..],
        &length.to_le_bytes(),
        &(!length).to_le_bytes(),
        &inner,
        &crc32(&inner).to_le_bytes(),
        &u32::from(length).to_le_bytes(),
    ];
    message(magic, 1, offsets.end - 1, b"", &gzip.concat())
}

/// Returns a follower's copy of three wrappers with ten records each. A segment holds one wrapper.
fn copied(magic: u8) -> Fixture {
    let mut fixture = Fixture::new(LogConfig {
        segment_bytes: 600,
        is_compact: true,
        ..config()
    });
    let wrappers = [0..10, 10..20, 20..30].map(|offsets| wrapper(magic, offsets));
    fixture
        .log
        .append_as_follower(&wrappers.concat(), LeaderEpoch(0))
        .unwrap();
    fixture
}

/// Overwrites the keys 13 and 29 at the offsets 30 and 31, and compacts the log.
fn compact(fixture: &mut Fixture) {
    let mut builder = BatchBuilder::new(BatchSpec::default());
    for key in [13_i64, 29] {
        builder.push(NOW, Some(&key.to_be_bytes()), Some(b"new"));
    }
    fixture.append(&mut builder.build()).unwrap();
    let log = &mut fixture.log;
    log.roll().unwrap();
    log.flush().unwrap();
    log.set_high_watermark(log.log_end_offset());
    let mut round = log
        .start_cleaning(&CleanableRange::of(log).unwrap().unwrap(), 1 << 16)
        .unwrap();
    loop {
        match round.advance(1 << 20).unwrap() {
            CleaningStep::Progress(_) => {}
            CleaningStep::Cleaned(segment) => assert!(log.replace_segments(segment).unwrap()),
            CleaningStep::Finished(_) => return,
        }
    }
}

/// Gives the segments the names that Klamm 0.2.0 chose.
fn misname(fixture: &mut Fixture) {
    fixture.log.flush().unwrap();
    let path = |offset: i64| Path::new(DIR).join(format!("{offset:020}.log"));
    for base in [10, 20] {
        fixture.disk.rename(&path(base), &path(base + 9)).unwrap();
    }
    fixture.disk.sync_dir(Path::new(DIR)).unwrap();
}

fn offsets(log: &PartitionLog) -> Vec<i64> {
    let mut offsets = Vec::new();
    let mut next = log.log_start_offset();
    while let Some(region) = log.read(next, 1 << 20, FetchIsolation::LogEnd, true).unwrap().region {
        for batch in Batches::new(&region.read(log.dir()).unwrap()).map(Result::unwrap) {
            let mut records = batch.records(&DecompressionLimits::default()).unwrap();
            while let Some(record) = records.next_record().unwrap() {
                offsets.push(record.offset.0);
            }
            next = batch.next_offset();
        }
    }
    offsets
}

fn assert_compacted_and_intact(log: &PartitionLog) {
    let expected: Vec<i64> = (0..32).filter(|offset| ![13, 29].contains(offset)).collect();
    assert_eq!(offsets(log), expected);
    for base in [0, 10, 20].map(Offset) {
        let mut scrub = Scrub::start(log, base).unwrap();
        assert_eq!(scrub.base_offset(), base);
        assert_eq!(scrub.advance(u64::MAX).unwrap(), ScrubStep::Intact);
    }
}

#[test]
fn a_copy_survives_compaction_and_recovery() {
    for magic in [0, 1] {
        let mut fixture = copied(magic);
        compact(&mut fixture);
        assert_compacted_and_intact(&fixture.log);
        fixture.reopen(OpenState::default());
        assert_compacted_and_intact(&fixture.log);
    }
}

#[test]
fn misnamed_segments_are_renamed_before_they_are_compacted() {
    for magic in [0, 1] {
        let mut fixture = copied(magic);
        misname(&mut fixture);
        fixture.reopen(after_shutdown(Offset(30)));
        compact(&mut fixture);
        assert_compacted_and_intact(&fixture.log);
    }
}

#[test]
fn misnamed_segments_that_were_compacted_survive_a_power_loss_during_their_rename() {
    for operations in 0.. {
        let mut fixture = copied(1);
        compact(&mut fixture);
        misname(&mut fixture);
        fixture.disk.inject(Fault::power_off_after(operations));
        let is_complete = open(&fixture.disk, &fixture.clock, &fixture.config, OpenState::default()).is_ok();
        fixture.disk.lose_power();
        fixture.disk.clear_faults();
        fixture.reopen(OpenState::default());
        assert_compacted_and_intact(&fixture.log);
        if is_complete {
            return;
        }
    }
}

#[test]
fn a_copy_can_start_inside_a_wrapper() {
    let mut fixture = Fixture::new(config());
    fixture.reopen(OpenState {
        log_start_offset: Offset(15),
        ..OpenState::default()
    });
    let bytes = wrapper(1, 10..20);
    assert!(fixture.log.ends_inside_first_batch(&bytes, Offset(15)));
    fixture.log.append_across_log_start(&bytes, LeaderEpoch(0)).unwrap();
    assert_eq!(fixture.log.segments().active_base_offset(), Offset(10));
    assert_eq!(fixture.log.log_start_offset(), Offset(15));
}
