//! Lookups by offset among overlapping, diverged and unfinished segments.

use klamm_remote_metadata::SegmentState::{CopyStarted, DeleteStarted};
use klamm_remote_metadata::{Lineage, PartitionSegments};
use klamm_types::{LeaderEpoch, Offset};

use crate::fixture::{id, in_state, lineage, segment, segments};

/// Checks the segments that serve the log, as (ID, first offset, end offset), and the end of the uploaded records.
fn check(all: &PartitionSegments, log: &Lineage, expected: &[(u8, i64, i64)], uploaded_end: i64) {
    let start = log.epochs[0].start_offset;
    let chain = all.chain(start..log.end_offset, log);
    let chain: Vec<_> = chain
        .map(|part| (id(&part.segment), part.offsets.start.0, part.offsets.end.0))
        .collect();
    assert_eq!(chain, expected);
    assert_eq!(all.uploaded_end(start, log), Offset(uploaded_end));
}

/// KAFKA-15168 and KAFKA-16890.
#[test]
fn overlapping_segments_form_one_log() {
    let all = segments([
        segment(1, 0..=99, &[(0, 0)]),
        segment(2, 100..=149, &[(0, 100)]),
        segment(3, 80..=219, &[(0, 80), (1, 200)]),
        segment(4, 220..=299, &[(1, 220)]),
    ]);
    let whole = lineage(&[(0, 0), (1, 200)], 400);
    check(&all, &whole, &[(1, 0, 100), (3, 100, 220), (4, 220, 300)], 300);
    // The log starts inside a segment, and has lost the epoch in which that segment starts.
    check(&all, &lineage(&[(1, 210)], 400), &[(3, 210, 220), (4, 220, 300)], 300);
}

/// KAFKA-15241.
#[test]
fn a_segment_of_another_lineage_does_not_count_as_uploaded() {
    let all = segments([
        segment(1, 0..=99, &[(0, 0)]),
        segment(2, 100..=199, &[(0, 100)]),
        segment(3, 200..=299, &[(1, 200)]),
    ]);
    // The unclean leader had only 150 records.
    check(
        &all,
        &lineage(&[(0, 0), (2, 150)], 400),
        &[(1, 0, 100), (2, 100, 150)],
        100,
    );
    check(&all, &lineage(&[(2, 0)], 400), &[], 0);
    // A lagging follower.
    check(&all, &lineage(&[(0, 0)], 120), &[(1, 0, 100), (2, 100, 120)], 100);
}

#[test]
fn epochs_without_records_do_not_matter() {
    let all = segments([segment(1, 0..=99, &[(0, 0), (1, 50), (2, 50)])]);
    check(&all, &lineage(&[(0, 0), (2, 50), (3, 100)], 100), &[(1, 0, 100)], 100);
}

/// KAFKA-15802.
#[test]
fn only_finished_segments_are_found() {
    let all = segments([
        in_state(DeleteStarted, segment(1, 0..=99, &[(0, 0)])),
        segment(2, 100..=199, &[(0, 100)]),
        in_state(CopyStarted, segment(3, 200..=299, &[(0, 200)])),
        segment(4, 300..=399, &[(0, 300)]),
    ]);
    let log = lineage(&[(0, 0)], 500);
    check(&all, &log, &[(2, 100, 200), (4, 300, 400)], 0);
    assert_eq!(all.uploaded_end(Offset(100), &log), Offset(200));
    assert!(all.with_record(Offset(250), LeaderEpoch(0)).is_none());
}

#[test]
fn the_predecessor_of_a_log_is_in_the_newest_possible_epoch() {
    let mut all = vec![
        segment(1, 0..=99, &[(1, 0)]),
        segment(2, 0..=99, &[(1, 0), (3, 50)]),
        segment(3, 0..=99, &[(1, 0), (9, 50)]),
    ];
    let predecessor = |all: &[_]| {
        segments(all.to_vec())
            .predecessor(Offset(100), LeaderEpoch(5))
            .map(|s| id(s))
    };
    assert_eq!(predecessor(&all), Some(2));
    all.push(segment(4, 90..=110, &[(2, 90), (5, 100)]));
    assert_eq!(predecessor(&all), Some(4));
}

#[test]
fn replicas_may_disagree_on_the_epochs_of_compacted_offsets() {
    // Compaction removed the offsets 100 to 189, and with them all of epoch 1, before the second replica was added.
    let original = lineage(&[(0, 0), (1, 100), (2, 150)], 400);
    let copy = lineage(&[(0, 0), (2, 190)], 400);
    let of_original = segments([
        segment(1, 0..=119, &[(0, 0), (1, 100)]),
        segment(2, 120..=149, &[(1, 120)]),
        segment(3, 150..=299, &[(2, 150)]),
    ]);
    check(
        &of_original,
        &copy,
        &[(1, 0, 100), (1, 100, 120), (2, 120, 150), (3, 150, 300)],
        300,
    );
    let of_copy = segments([segment(1, 0..=189, &[(0, 0)]), segment(2, 190..=299, &[(2, 190)])]);
    check(&of_copy, &original, &[(1, 0, 100), (1, 100, 190), (2, 190, 300)], 300);
    assert!(of_copy.discarded_by(&original).is_empty());
}

#[test]
fn an_older_history_does_not_fill_a_gap() {
    let all = segments([segment(1, 0..=99, &[(0, 0)]), segment(2, 100..=199, &[(5, 100)])]);
    check(&all, &lineage(&[(5, 0)], 400), &[(2, 100, 200)], 0);
}
