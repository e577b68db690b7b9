//! Remote retention by size and time, and the choice of the segments to delete.

use klamm_remote_metadata::SegmentState::{CopyStarted, DeleteStarted};
use klamm_remote_metadata::{Catalog, LeaderLog, PartitionSegments, RemoteRecord, RemoteSegment, Retention, Tiering};
use klamm_types::{LeaderEpoch, Offset, Timestamp};

use crate::fixture::{PARTITION, id, in_state, lineage, segment, segments};

fn three() -> Vec<RemoteSegment> {
    vec![
        segment(1, 0..=99, &[(0, 0)]),
        segment(2, 100..=199, &[(0, 100), (1, 150)]),
        segment(3, 200..=299, &[(1, 200)]),
    ]
}

/// Checks the new log start offset of a log that has 300 uploaded and 50 local bytes, at the time 1000.
fn check(extra: &[RemoteSegment], retention_ms: i64, retention_bytes: i64, expected: i64) {
    let all = segments(three().into_iter().chain(extra.iter().cloned()));
    let retention = Retention {
        retention_ms,
        retention_bytes,
        uploaded: Offset(0)..Offset(300),
        local_only_bytes: 50,
        now: Timestamp(1000),
    };
    let start = all.retained_from(&retention, &lineage(&[(0, 0), (1, 150)], 350));
    assert_eq!(start.map_or(0, |(start, _)| start.0), expected, "{retention:?}");
}

/// KAFKA-15479: the second segment has two epochs, and counts once.
#[test]
fn size_retention_keeps_at_least_the_limit() {
    for (limit, start) in [
        (-1, 0),
        (351, 0),
        (251, 0),
        (250, 100),
        (151, 100),
        (150, 200),
        (0, 300),
    ] {
        check(&[], -1, limit, start);
    }
}

#[test]
fn time_retention_stops_at_the_first_recent_segment() {
    for (limit, start) in [(901, 0), (900, 100), (800, 200), (0, 300)] {
        check(&[], limit, -1, start);
    }
}

/// KAFKA-17062 and KAFKA-16890.
#[test]
fn failed_diverged_and_overlapping_uploads_do_not_count() {
    let extra = [
        in_state(CopyStarted, segment(4, 200..=299, &[(1, 200)])),
        in_state(DeleteStarted, segment(5, 200..=299, &[(1, 200)])),
        segment(6, 150..=999, &[(0, 150)]),
        segment(7, 50..=249, &[(0, 50), (1, 150)]),
    ];
    check(&extra, -1, 251, 0);
    check(&extra, -1, 250, 100);
}

#[test]
fn records_of_unknown_age_do_not_expire() {
    let retention = Retention {
        retention_ms: 100,
        retention_bytes: -1,
        uploaded: Offset(0)..Offset(300),
        local_only_bytes: 0,
        now: Timestamp(1000),
    };
    let log = lineage(&[(0, 0), (1, 150)], 350);
    let start = |all| segments(all).retained_from(&retention, &log).map(|(start, _)| start.0);
    for (index, expected) in [(0, None), (1, Some(100))] {
        let mut all = three();
        (all[index].max_timestamp, all[index].event_timestamp) = (Timestamp::NONE, Timestamp(950));
        assert_eq!(start(all.clone()), expected);
        all.remove(index);
        assert_eq!(start(all), expected);
    }
}

fn leader(starts: &[(i32, i64)], log_start: i64) -> LeaderLog {
    LeaderLog {
        epoch: LeaderEpoch(starts.last().unwrap().0),
        lineage: lineage(starts, 500),
        log_start_offset: Offset(log_start),
        tiering: Tiering::InUse,
        retention_ms: -1,
        now: Timestamp(1000),
    }
}

fn deletable(extra: RemoteSegment, log_start: i64) -> Vec<u8> {
    let all = segments(three().into_iter().chain([extra]));
    deleted_by(&leader(&[(0, log_start.min(149)), (1, 150)], log_start), &all)
}

fn deleted_by(log: &LeaderLog, all: &PartitionSegments) -> Vec<u8> {
    let mut ids: Vec<u8> = log.deletable(all).iter().map(|(segment, _)| id(segment)).collect();
    ids.sort_unstable();
    ids
}

/// KAFKA-16511 and KAFKA-17428.
#[test]
fn expired_segments_and_the_remains_of_failures_are_deleted() {
    let failed_copy = || in_state(CopyStarted, segment(4, 200..=299, &[(1, 200)]));
    assert_eq!(deletable(failed_copy(), 0), [4]);
    assert_eq!(deletable(failed_copy(), 199), [1, 4]);
    assert_eq!(deletable(failed_copy(), 300), [1, 2, 3, 4]);
    assert_eq!(
        deletable(in_state(DeleteStarted, segment(4, 300..=399, &[(1, 300)])), 0),
        [4]
    );
    assert_eq!(deletable(segment(4, 150..=180, &[(0, 150)]), 200), [1, 2, 4]);
}

#[test]
fn a_former_leader_deletes_nothing_that_a_newer_leader_needs() {
    // An upload in progress of records that exist nowhere else in remote storage.
    assert_eq!(
        deletable(in_state(CopyStarted, segment(4, 300..=399, &[(1, 300)])), 0),
        [0_u8; 0]
    );
    // The segments of an unclean leader, which reuses offsets.
    assert_eq!(deletable(segment(4, 0..=49, &[(2, 0)]), 100), [1]);
    assert_eq!(
        deletable(in_state(CopyStarted, segment(4, 200..=299, &[(2, 200)])), 0),
        [0_u8; 0]
    );
}

#[test]
fn the_history_of_a_replica_that_returned_empty_expires_only_by_its_own_age() {
    let mut catalog = Catalog::default();
    three().into_iter().for_each(|old| catalog.insert(old).unwrap());
    assert_eq!(
        catalog.partition(PARTITION).discarded_by(&lineage(&[(5, 0)], 0)).len(),
        3
    );
    let upload = in_state(CopyStarted, segment(4, 0..=49, &[(5, 0)]));
    catalog.apply(RemoteRecord::Segment(upload)).unwrap();
    for (tiering, retention_ms, expected) in [
        (Tiering::InUse, -1, &[4][..]),
        (Tiering::InUse, 850, &[1, 4]),
        (Tiering::Disabled, -1, &[4]),
        (Tiering::DisabledWithDeletion, -1, &[1, 2, 3, 4]),
    ] {
        let log = LeaderLog {
            tiering,
            retention_ms,
            ..leader(&[(5, 400)], 400)
        };
        assert_eq!(deleted_by(&log, catalog.partition(PARTITION)), expected, "{log:?}");
    }
}
