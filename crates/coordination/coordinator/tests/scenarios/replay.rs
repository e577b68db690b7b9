//! Tests that the coordinator's state depends only on the records in the log, regardless of any earlier rollbacks.

use klamm_coordinator::{
    GroupCall, GroupCoordinator, GroupGauges, GroupRecord, GroupRequest, GroupResponse, RequestContext,
};
use klamm_machine::Machine;
use klamm_protocol::messages::group_metadata_value::MemberMetadata;
use klamm_protocol::messages::offset_fetch_request::OffsetFetchRequestGroup;
use klamm_protocol::messages::txn_offset_commit_request::{
    TxnOffsetCommitRequest, TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use klamm_protocol::messages::{
    GroupMetadataKey, GroupMetadataValue, ListGroupsRequest, OffsetCommitValue, ShareGroupMemberMetadataKey,
    ShareGroupMetadataKey, StreamsGroupMetadataKey, StreamsGroupMetadataValue,
};
use klamm_types::{Offset, ProducerId, Timestamp, Uuid};
use proptest::prelude::*;

use super::script::{LogEntry, activation, config, replay, topic_deletion};

const GROUPS: usize = 4;

#[derive(Clone, Debug)]
enum Step {
    Append(LogEntry),
    /// Commits a fraction of the uncommitted records. The value is the fraction in tenths.
    Commit(i64),
    /// Keeps a fraction of the uncommitted records and rolls back the rest. The value is the kept fraction in tenths.
    RollBack(i64),
}

fn any_step() -> impl Strategy<Value = Step> {
    prop_oneof![
        10 => any_log_entry().prop_map(Step::Append),
        1 => (0..=10_i64).prop_map(Step::Commit),
        1 => (0..=10_i64).prop_map(Step::RollBack),
    ]
}

fn any_log_entry() -> impl Strategy<Value = LogEntry> {
    let producer = prop_oneof![2 => Just(None), 1 => (0..2_i64).prop_map(|id| Some(ProducerId(id)))];
    prop_oneof![
        6 => (any_offset(), producer).prop_map(|(record, producer)| LogEntry::Record(producer, Box::new(record))),
        4 => any_group().prop_map(|record| LogEntry::Record(None, Box::new(record))),
        1 => (0..2_i64, any::<bool>()).prop_map(|(producer, result)| LogEntry::Marker(ProducerId(producer), result)),
    ]
}

fn any_offset() -> impl Strategy<Value = GroupRecord> {
    let value = prop_oneof![1 => Just(None), 3 => (0..100_i64).prop_map(Some)];
    (0..GROUPS, "[tu]", 0..2_i32, value).prop_map(|(group, topic, partition, offset)| {
        let value = offset.map(|offset| OffsetCommitValue {
            offset,
            ..Default::default()
        });
        GroupRecord::offset_commit(&group_id(group), &topic, partition, value)
    })
}

fn any_group() -> impl Strategy<Value = GroupRecord> {
    let classic = |(group, members): (usize, Option<usize>)| GroupRecord::GroupMetadata {
        key: GroupMetadataKey { group: group_id(group) },
        value: members.map(|count| GroupMetadataValue {
            protocol_type: "consumer".to_owned(),
            protocol: Some("range".to_owned()),
            leader: None,
            members: (0..count).map(member).collect(),
            ..Default::default()
        }),
    };
    let share_member = |(group, exists): (usize, bool)| GroupRecord::ShareGroupMemberMetadata {
        key: ShareGroupMemberMetadataKey {
            group_id: group_id(group),
            member_id: "m".to_owned(),
        },
        value: exists.then(Box::default),
    };
    let share = |group| GroupRecord::ShareGroupMetadata {
        key: ShareGroupMetadataKey {
            group_id: group_id(group),
        },
        value: None,
    };
    let streams = |(group, exists): (usize, bool)| GroupRecord::StreamsGroupMetadata {
        key: StreamsGroupMetadataKey {
            group_id: group_id(group),
        },
        value: exists.then(StreamsGroupMetadataValue::default),
    };
    prop_oneof![
        (0..GROUPS, prop::option::of(0..3_usize)).prop_map(classic),
        (0..GROUPS, any::<bool>()).prop_map(share_member),
        (0..GROUPS).prop_map(share),
        (0..GROUPS, any::<bool>()).prop_map(streams),
    ]
}

fn member(index: usize) -> MemberMetadata {
    MemberMetadata {
        member_id: format!("m{index}"),
        ..Default::default()
    }
}

fn group_id(index: usize) -> String {
    format!("g{index}")
}

/// Returns the observable state of an inactive coordinator: its groups, its offsets, and which offsets are unstable.
fn observable_state(coordinator: &mut GroupCoordinator) -> (GroupGauges, Vec<GroupResponse>) {
    let mut calls = vec![GroupCall::ListGroups(ListGroupsRequest::default().into())];
    for index in 0..GROUPS {
        for require_stable in [false, true] {
            let group = OffsetFetchRequestGroup {
                group_id: group_id(index),
                topics: None,
                ..Default::default()
            };
            calls.push(GroupCall::OffsetFetch {
                group: group.into(),
                require_stable,
            });
        }
    }
    let completions = calls.into_iter().map(|call| {
        let context = RequestContext::default();
        coordinator
            .decide(Timestamp(0), GroupRequest { context, call })
            .response
    });
    let completions = completions.collect();
    (coordinator.gauges(), completions)
}

proptest! {
    #[test]
    fn rolled_back_records_do_not_affect_the_state(steps in prop::collection::vec(any_step(), 1..80)) {
        let mut coordinator = GroupCoordinator::new(config(""));
        let mut log = Vec::new();
        let mut committed = 0;
        for step in &steps {
            let open = log.len() as i64 - committed;
            match step {
                Step::Append(entry) => {
                    replay(&mut coordinator, Offset(log.len() as i64), entry);
                    log.push(entry.clone());
                }
                Step::Commit(tenths) => {
                    committed += open * tenths / 10;
                    coordinator.commit(Offset(committed));
                }
                Step::RollBack(tenths) => {
                    let to = committed + open * tenths / 10;
                    coordinator.roll_back_to(Offset(to));
                    log.truncate(to as usize);
                }
            }
        }
        let mut fresh = GroupCoordinator::new(config(""));
        for (offset, entry) in (0..).map(Offset).zip(&log) {
            replay(&mut fresh, offset, entry);
        }
        prop_assert_eq!(observable_state(&mut coordinator), observable_state(&mut fresh));
        // Commit all transactions, so that pending offsets are compared too.
        for producer in 0..2 {
            let end = LogEntry::Marker(ProducerId(producer), true);
            replay(&mut coordinator, Offset(1000), &end);
            replay(&mut fresh, Offset(1000), &end);
        }
        prop_assert_eq!(observable_state(&mut coordinator), observable_state(&mut fresh));
    }
}

/// Ticks until no timer is due, and returns the number of records that each tick wrote.
fn ticks(coordinator: &mut GroupCoordinator, now: Timestamp, next_offset: &mut Offset) -> Vec<usize> {
    let mut counts = Vec::new();
    while coordinator.next_deadline().is_some_and(|at| at <= now) {
        let context = RequestContext::default();
        let call = GroupCall::Tick;
        let records = coordinator.decide(now, GroupRequest { context, call }).records;
        for record in &records {
            coordinator.replay(*next_offset, record);
            *next_offset += 1;
        }
        counts.push(records.len());
    }
    counts
}

#[test]
fn many_expired_offsets_are_deleted_incrementally() {
    let mut coordinator = GroupCoordinator::new(config("offsets.retention.check.interval.ms=1000"));
    let mut next_offset = Offset(0);
    for group in 0..50 {
        for partition in 0..100 {
            let record =
                GroupRecord::offset_commit(&group_id(group), "t", partition, Some(OffsetCommitValue::default()));
            coordinator.replay(next_offset, &record);
            next_offset += 1;
        }
    }
    let context = RequestContext::default();
    let call = activation();
    coordinator.decide(Timestamp(0), GroupRequest { context, call });
    // A week later, all offsets have expired. Each group's tombstone is written together with the tombstones of its
    // offsets.
    let mut now = Timestamp(8 * 24 * 3_600_000);
    let mut counts = Vec::new();
    while coordinator.gauges().offsets > 0 {
        counts.extend(ticks(&mut coordinator, now, &mut next_offset));
        now = now.plus_ms(1);
    }
    assert_eq!(counts, [1010; 5]);
    assert_eq!(coordinator.gauges(), GroupGauges::default());
}

#[test]
fn the_removal_of_the_offsets_of_a_deleted_topic_is_retried_after_a_rollback() {
    let mut coordinator = GroupCoordinator::new(config(""));
    let mut now = Timestamp(1_000_000);
    let mut submit = |coordinator: &mut GroupCoordinator, call| {
        now = now.plus_ms(1);
        let context = RequestContext::default();
        coordinator.decide(now, GroupRequest { context, call }).records
    };
    submit(&mut coordinator, activation());
    let committed = GroupRecord::offset_commit("g", "t", 0, Some(OffsetCommitValue::default()));
    coordinator.replay(Offset(0), &committed);
    coordinator.commit(Offset(1));
    submit(&mut coordinator, topic_deletion("t"));
    // In the meantime the topic is recreated, and a transaction commits an offset for the new topic.
    let partition = TxnOffsetCommitRequestPartition {
        partition_index: 1,
        committed_offset: 5,
        ..Default::default()
    };
    let commit = TxnOffsetCommitRequest {
        group_id: "g".to_owned(),
        topics: vec![TxnOffsetCommitRequestTopic {
            name: "t".to_owned(),
            topic_id: Uuid::from_u64_pair(0, 2),
            partitions: vec![partition],
            ..Default::default()
        }],
        ..Default::default()
    };
    let records = submit(&mut coordinator, GroupCall::TxnOffsetCommit(commit.into()));
    coordinator.replay_transactional(Offset(1), ProducerId(7), &records[0]);
    coordinator.commit(Offset(2));
    for is_appended in [false, false, true] {
        let records = submit(&mut coordinator, GroupCall::Tick);
        assert_eq!(records.len(), 1, "{records:?}");
        coordinator.replay(Offset(2), &records[0]);
        if !is_appended {
            coordinator.roll_back_to(Offset(2));
        }
    }
    assert_eq!(submit(&mut coordinator, GroupCall::Tick), []);
    // The scan for offsets of deleted topics has stopped, so no timer is due soon.
    assert!(coordinator.next_deadline().is_some_and(|at| at.0 > 1_100_000));
}
