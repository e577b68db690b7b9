//! The state transitions of segments, and snapshots.

use klamm_remote_metadata::SegmentState::{CopyFinished, CopyStarted, DeleteFinished, DeleteStarted};
use klamm_remote_metadata::{Catalog, IgnoredRecord, RemoteRecord, ReplayPosition, SegmentState, Snapshot};
use klamm_types::{NodeId, Offset, Timestamp, Uuid};

use crate::fixture::{PARTITION, in_state, segment, segments};

fn check(updates: &[SegmentState], last_outcome: Result<(), IgnoredRecord>, expected: Option<SegmentState>) {
    let mut catalog = Catalog::default();
    let started = in_state(CopyStarted, segment(1, 0..=9, &[(0, 0)]));
    let mut outcome = catalog.apply(RemoteRecord::Segment(started.clone()));
    for state in updates {
        outcome = catalog.apply(RemoteRecord::update(&started, *state, NodeId(2), Timestamp(5)));
    }
    let segments = catalog.partition(PARTITION);
    let state = segments.get(started.id.id).map(|segment| segment.state);
    assert_eq!((outcome, state), (last_outcome, expected), "{updates:?}");
    assert_eq!(
        segments.finished_bytes(),
        if state == Some(CopyFinished) { 10 } else { 0 }
    );
    assert_eq!(catalog.partitions().count(), usize::from(expected.is_some()));
}

/// KAFKA-15632.
#[test]
fn invalid_events_are_ignored() {
    let invalid = Err(IgnoredRecord::InvalidTransition);
    check(&[CopyFinished, CopyFinished], Ok(()), Some(CopyFinished));
    check(&[DeleteStarted, DeleteFinished], Ok(()), None);
    check(
        &[CopyFinished, DeleteStarted, DeleteStarted],
        Ok(()),
        Some(DeleteStarted),
    );
    check(&[DeleteStarted, CopyFinished], invalid, Some(DeleteStarted));
    check(&[CopyFinished, DeleteFinished], invalid, Some(CopyFinished));
    check(&[CopyFinished, CopyStarted], invalid, Some(CopyFinished));
    check(
        &[DeleteStarted, DeleteFinished, CopyFinished],
        Err(IgnoredRecord::UnknownSegment),
        None,
    );
}

#[test]
fn a_late_duplicate_of_the_first_record_does_not_undo_the_upload() {
    let mut catalog = Catalog::default();
    let finished = segment(1, 0..=9, &[(0, 0)]);
    catalog.insert(finished.clone()).unwrap();
    let duplicate = RemoteRecord::Segment(in_state(CopyStarted, finished));
    assert_eq!(catalog.apply(duplicate), Err(IgnoredRecord::InvalidTransition));
    assert_eq!(catalog.partition(PARTITION).finished_bytes(), 10);
}

#[test]
fn a_snapshot_keeps_every_state_and_detects_corruption() {
    let all = segments([
        in_state(DeleteStarted, segment(1, 0..=9, &[(0, 0)])),
        segment(2, 10..=19, &[(0, 10), (3, 15)]),
        in_state(CopyStarted, segment(3, 20..=29, &[(3, 20)])),
    ]);
    let snapshot = Snapshot {
        topic_id: Uuid([9; 16]),
        positions: vec![ReplayPosition::at(Offset(4)), ReplayPosition::at(Offset(0))],
        segments: all.iter().cloned().collect(),
        discarded: [].into(),
        deleted_topics: [].into(),
    };
    let bytes = snapshot.encode();
    assert_eq!(bytes[4..6], [0, 1]);
    assert_eq!(Snapshot::decode(&bytes).unwrap(), snapshot);
    // Version 0 lacks the lengths of the two lists, which follow the positions.
    let body = [&[0, 0], &bytes[6..50], &bytes[58..]].concat();
    let version_0 = [&crc_fast::crc32_iscsi(&body).to_be_bytes()[..], &body].concat();
    assert_eq!(Snapshot::decode(&version_0).unwrap(), snapshot);
    let snapshot = Snapshot {
        discarded: [Uuid([2; 16])].into(),
        deleted_topics: [(PARTITION.topic_id, Offset(70))].into(),
        ..snapshot
    };
    let bytes = snapshot.encode();
    assert_eq!(Snapshot::decode(&bytes).unwrap(), snapshot);
    for at in 0..bytes.len() {
        let mut changed = bytes.clone();
        changed[at] ^= 1;
        assert!(Snapshot::decode(&changed).is_err() && Snapshot::decode(&bytes[..at]).is_err());
    }
}
