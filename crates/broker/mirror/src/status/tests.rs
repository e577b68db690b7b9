//! Tests that missing information is neither healthy nor a proof for a promotion.

use klamm_types::Uuid;

use super::*;
use crate::{
    Definition, Failure, FailureKind, Gap, MirrorId, PartitionReport, PartitionState, Progress, SourceLocation,
    SyncReport, TopicReport,
};

/// Assesses one partition that has copied all 10 records, after `change` has altered its leader's report.
fn assess(change: impl FnOnce(BrokerReport) -> Result<Option<BrokerReport>, String>) -> MirrorStatus {
    let mirror = Mirror::new(
        MirrorId(1),
        "m",
        Definition::new(SourceLocation::File("m".to_owned()), "source"),
    );
    let entry = TopicEntry::new(mirror.id, "t", Uuid::default(), None, None);
    let partition = PartitionReport {
        state: PartitionState::Mirroring,
        high_watermark: 10,
        log_end_offset: 10,
        progress: Some(Progress {
            source_end_offset: 10,
            ..Progress::default()
        }),
        ..PartitionReport::default()
    };
    let report = BrokerReport {
        topics: vec![TopicReport::new(&entry, vec![partition])],
        syncs: vec![SyncReport {
            mirror: mirror.id,
            synced_at_ms: Some(0),
            problems: Vec::new(),
            notes: Vec::new(),
        }],
        ..BrokerReport::default()
    };
    let leaders = vec![Some(Leader { broker: 1, epoch: 0 })];
    MirrorStatus::assess(
        &mirror,
        vec![LocalTopic { entry, leaders }],
        &Reports::from([(1, change(report))]),
    )
}

#[test]
fn only_a_current_report_determines_the_lag() {
    let check = |change: fn(&mut BrokerReport), health: Health, lag: Option<u64>| {
        let status = assess(|mut report| {
            change(&mut report);
            Ok(Some(report))
        });
        assert_eq!((status.health(), status.lag().records), (health, lag), "{status:?}");
    };
    const GAP: Gap = Gap {
        start_offset: 1,
        end_offset: 2,
        at_ms: 0,
    };
    check(|_| {}, Health::Ok, Some(0));
    check(
        |report| report.topics[0].partitions[0].high_watermark = 7,
        Health::Ok,
        Some(3),
    );
    check(
        |report| report.topics[0].partitions[0].gaps.push(GAP),
        Health::Failed,
        Some(0),
    );
    check(
        |report| report.topics[0].partitions[0].leader_epoch = -1,
        Health::Unknown,
        None,
    );
    check(|report| report.topics[0].revision = 1, Health::Unknown, None);
    check(|report| report.now_ms = 31_000, Health::Unknown, None);
    check(
        |report| report.topics[0].partitions[0].has_missed_marker = true,
        Health::Unknown,
        Some(0),
    );
    check(|report| report.syncs.clear(), Health::Unknown, Some(0));
    assert_eq!(assess(|_| Ok(None)).problems[0].kind, FindingKind::KafkaLeader);
    assert_eq!(assess(|_| Err("timed out".to_owned())).lag(), Lag::default());
}

#[test]
fn a_promotion_needs_equal_ends_and_no_open_transaction() {
    let check = |state: PartitionState, high_watermark: i64, last_stable_offset: i64, expected: Option<FindingKind>| {
        let status = assess(|mut report| {
            report.topics[0].partitions[0].state = state;
            Ok(Some(report))
        });
        let finding = status.topics[0].partitions[0].check_complete(SourceEnd {
            high_watermark,
            log_end_offset: high_watermark,
            last_stable_offset,
        });
        assert_eq!(finding.map(|finding| finding.kind), expected);
    };
    check(PartitionState::Mirroring, 10, 10, None);
    check(PartitionState::Mirroring, 11, 11, Some(FindingKind::Lag));
    check(PartitionState::Mirroring, 9, 9, Some(FindingKind::Difference));
    check(PartitionState::Mirroring, 10, 9, Some(FindingKind::OpenTransaction));
    check(PartitionState::Validating, 10, 10, Some(FindingKind::Unknown));
    check(PartitionState::Stopped, 10, 10, None);
    check(PartitionState::Stopped, 11, 11, Some(FindingKind::SourceWritten));
}

#[test]
fn a_transaction_that_is_open_only_in_a_copy_with_holes_is_a_difference() {
    let status = assess(|mut report| {
        report.topics[0].partitions[0].open_transactions = 1;
        report.topics[0].partitions[0].has_holes = true;
        Ok(Some(report))
    });
    for (last_stable_offset, expected) in [(9, FindingKind::OpenTransaction), (10, FindingKind::Difference)] {
        let finding = status.topics[0].partitions[0].check_complete(SourceEnd {
            high_watermark: 10,
            log_end_offset: 10,
            last_stable_offset,
        });
        assert_eq!(finding.map(|finding| finding.kind), Some(expected));
    }
}

#[test]
fn a_source_that_starts_after_a_started_copy_is_a_loss() {
    use FindingKind::{Gap, Unknown};
    use PartitionState::{Mirroring, Paused, Validating};

    let check = |state, copy_end, caught_up_at_ms, source_start, expected: &[FindingKind]| {
        let status = assess(|mut report| {
            let partition = &mut report.topics[0].partitions[0];
            (partition.state, partition.log_end_offset) = (state, copy_end);
            partition.progress.as_mut().unwrap().caught_up_at_ms = caught_up_at_ms;
            Ok(Some(report))
        });
        let topic = &status.topics[0];
        let offsets = ListedOffsets { copy_end, source_start };
        let losses = find_losses(&topic.entry, &topic.partitions[0], Some(offsets));
        assert_eq!(losses.iter().map(|loss| loss.kind).collect::<Vec<_>>(), expected);
    };
    check(Paused, 10, None, 10, &[]);
    check(Paused, 10, None, 11, &[Gap]);
    check(Validating, 10, None, 11, &[Unknown]);
    check(Mirroring, 10, None, 11, &[Unknown]);
    check(Paused, 0, None, 11, &[]);
    check(Paused, 0, Some(0), 11, &[Gap]);
}

#[test]
fn a_failed_copy_must_be_saved_before_its_deletion() {
    for kind in [FailureKind::SourceDeleted, FailureKind::SourceTruncated] {
        let finding = Finding::from(&Failure {
            kind,
            message: String::new(),
            at_ms: 0,
        });
        let (before, _) = finding.message.split_once("delete the topic").unwrap();
        assert!(before.contains("save the records"), "{finding}");
    }
}
