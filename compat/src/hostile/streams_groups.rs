//! Tests StreamsGroupHeartbeat and StreamsGroupDescribe with invalid input: contradictory fields, unknown epochs and
//! members, and invalid topologies.

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use klamm_builders::requests;
use klamm_protocol::messages::streams_group_heartbeat_request::{
    CopartitionGroup, StreamsGroupHeartbeatRequest, Subtopology, TaskIds, TopicInfo, Topology,
};
use klamm_protocol::messages::*;

use super::classic_groups::wait_for_coordinator;
use super::{Row, create_topic};
use crate::node::Node;

const TOPIC: &str = "hostile-streams-groups";
const OTHER_TOPIC: &str = "hostile-streams-groups-2";
/// A group whose member `a` owns all tasks of one subtopology.
pub(super) const GROUP: &str = "hostile-streams";
pub(super) const MISSING_GROUP: &str = "hostile-no-streams-group";

pub(crate) fn rows(node: &Node) -> Result<Vec<Row>> {
    create_topic(node, OTHER_TOPIC, 2, &[])?;
    let epoch = join_and_await_tasks(node)?;
    let mut rows = fields()?;
    rows.extend(topologies()?);
    rows.extend(members(epoch)?);
    rows.extend(offsets(epoch)?);
    rows.extend(others()?);
    Ok(rows)
}

/// Joins the member, waits until it has its tasks, and returns its epoch.
pub(super) fn join_and_await_tasks(node: &Node) -> Result<i32> {
    create_topic(node, TOPIC, 3, &[])?;
    let mut connection = node.connect()?;
    wait_for_coordinator(&mut connection, GROUP)?;
    let mut epoch = 0;
    for _ in 0..100 {
        let request = match epoch {
            0 => join_heartbeat(GROUP, "a", simple(TOPIC)),
            epoch => heartbeat_request(GROUP, "a", epoch),
        };
        let response = connection.call(0, &request)?;
        ensure!(response.error_code == 0, "the member cannot join: {response:?}");
        epoch = response.member_epoch;
        if response
            .active_tasks
            .iter()
            .flatten()
            .any(|tasks| tasks.partitions.len() == 3)
        {
            return Ok(epoch);
        }
        std::thread::sleep(Duration::from_millis(200));
    }
    bail!("the member was assigned no tasks")
}

pub(super) fn heartbeat_request(group: &str, member: &str, epoch: i32) -> StreamsGroupHeartbeatRequest {
    StreamsGroupHeartbeatRequest {
        group_id: group.to_owned(),
        member_id: member.to_owned(),
        member_epoch: epoch,
        ..Default::default()
    }
}

fn join_heartbeat(group: &str, member: &str, topology: Topology) -> StreamsGroupHeartbeatRequest {
    StreamsGroupHeartbeatRequest {
        rebalance_timeout_ms: 60_000,
        topology: Some(topology),
        process_id: Some("p".to_owned()),
        active_tasks: Some(Vec::new()),
        standby_tasks: Some(Vec::new()),
        warmup_tasks: Some(Vec::new()),
        ..heartbeat_request(group, member, 0)
    }
}

fn topology(epoch: i32, subtopologies: Vec<Subtopology>) -> Topology {
    Topology {
        epoch,
        subtopologies,
        ..Default::default()
    }
}

fn simple(topic: &str) -> Topology {
    topology(0, vec![reading(&[topic])])
}

fn reading(topics: &[&str]) -> Subtopology {
    Subtopology {
        subtopology_id: "0".to_owned(),
        source_topics: topics.iter().copied().map(str::to_owned).collect(),
        ..Default::default()
    }
}

fn topic(name: &str, partitions: i32) -> TopicInfo {
    TopicInfo {
        name: name.to_owned(),
        partitions,
        ..Default::default()
    }
}

fn tasks(subtopology: &str, partitions: &[i32]) -> Option<Vec<TaskIds>> {
    Some(vec![TaskIds {
        subtopology_id: subtopology.to_owned(),
        partitions: partitions.to_vec(),
        ..Default::default()
    }])
}

fn row(name: &str, request: &StreamsGroupHeartbeatRequest) -> Result<Row> {
    Row::typed(&format!("StreamsGroupHeartbeat: {name}"), 0, request)
}

/// Returns heartbeats that are invalid regardless of the group's state.
fn fields() -> Result<Vec<Row>> {
    let valid = || join_heartbeat(MISSING_GROUP, "x", simple(TOPIC));
    let blank = || Some(" ".to_owned());
    type Change = fn(&mut StreamsGroupHeartbeatRequest);
    let changes: [(&str, Change); 9] = [
        ("no member", |request| request.member_id.clear()),
        ("no group", |request| request.group_id.clear()),
        ("no timeout", |request| request.rebalance_timeout_ms = -1),
        ("no topology", |request| request.topology = None),
        ("no tasks of a kind", |request| request.warmup_tasks = None),
        ("tasks in the first", |request| request.active_tasks = tasks("0", &[0])),
        ("standby tasks in the first", |request| {
            request.standby_tasks = tasks("0", &[0])
        }),
        ("epoch -2 without instance", |request| request.member_epoch = -2),
        ("epoch -3", |request| request.member_epoch = -3),
    ];
    let mut rows = vec![row("nothing at all", &StreamsGroupHeartbeatRequest::default())?];
    for (name, change) in changes {
        let mut request = valid();
        change(&mut request);
        rows.push(row(name, &request)?);
    }
    let instance = StreamsGroupHeartbeatRequest {
        instance_id: blank(),
        ..valid()
    };
    let rack = StreamsGroupHeartbeatRequest {
        rack_id: blank(),
        ..valid()
    };
    let late = StreamsGroupHeartbeatRequest {
        member_epoch: 1,
        ..valid()
    };
    rows.extend([
        row("blank instance", &instance)?,
        row("blank rack", &rack)?,
        row("a topology in epoch 1", &late)?,
        row("unknown group, epoch 1", &heartbeat_request(MISSING_GROUP, "x", 1))?,
        row("unknown group, epoch -1", &heartbeat_request(MISSING_GROUP, "x", -1))?,
    ]);
    Ok(rows)
}

/// Returns rows with invalid topologies, each in a separate group.
fn topologies() -> Result<Vec<Row>> {
    let sized_changelog = Subtopology {
        state_changelog_topics: vec![topic("hostile-changelog", 3)],
        ..reading(&[TOPIC])
    };
    let by_regex = Subtopology {
        source_topic_regex: vec!["hostile.*".to_owned()],
        ..reading(&[])
    };
    let copartitioned = Subtopology {
        copartition_groups: vec![CopartitionGroup {
            source_topics: vec![0, 1],
            ..Default::default()
        }],
        ..reading(&[TOPIC, OTHER_TOPIC])
    };
    let never_written = Subtopology {
        repartition_source_topics: vec![topic("hostile-repartition", 0)],
        ..reading(&[])
    };
    let loops = Subtopology {
        repartition_sink_topics: vec!["hostile-repartition".to_owned()],
        ..never_written.clone()
    };
    let without_sources = Subtopology {
        state_changelog_topics: vec![topic("hostile-changelog", 0)],
        ..reading(&[])
    };
    let cases = [
        ("a changelog with partitions", sized_changelog),
        ("topics by expression", by_regex),
        ("topics of different sizes together", copartitioned),
        ("a repartition topic that is never written", never_written),
        ("a repartition topic that depends on itself", loops),
        ("no source topics", without_sources),
        (
            "source topics that do not exist",
            reading(&["gone-1", "gone-4", "gone-2", "gone-5", "gone-3"]),
        ),
        ("an internal topic", reading(&["__consumer_offsets"])),
        ("a topic that cannot be", reading(&["hostile streams"])),
    ];
    let mut rows = Vec::new();
    for (index, (name, subtopology)) in cases.into_iter().enumerate() {
        let request = join_heartbeat(&format!("{MISSING_GROUP}-{index}"), "x", topology(0, vec![subtopology]));
        rows.push(row(name, &request)?);
    }
    Ok(rows)
}

fn members(epoch: i32) -> Result<Vec<Row>> {
    let owning = |subtopology: &str, partitions: &[i32], epoch| StreamsGroupHeartbeatRequest {
        active_tasks: tasks(subtopology, partitions),
        standby_tasks: Some(Vec::new()),
        warmup_tasks: Some(Vec::new()),
        ..heartbeat_request(GROUP, "a", epoch)
    };
    let static_member = StreamsGroupHeartbeatRequest {
        instance_id: Some("two".to_owned()),
        ..heartbeat_request(GROUP, "b", -2)
    };
    Ok(vec![
        row("unknown member, epoch 1", &heartbeat_request(GROUP, "stranger", 1))?,
        row("unknown member, epoch -1", &heartbeat_request(GROUP, "stranger", -1))?,
        row("epoch of the future", &heartbeat_request(GROUP, "a", epoch + 1))?,
        row("epoch 2147483647", &heartbeat_request(GROUP, "a", i32::MAX))?,
        row("task of an unknown subtopology", &owning("1", &[0], epoch))?,
        row("task that does not exist", &owning("0", &[3], epoch))?,
        row("task of a negative partition", &owning("0", &[-1], epoch))?,
        row("all tasks owned", &owning("0", &[0, 1, 2], epoch))?,
        row(
            "another topology of the same epoch",
            &join_heartbeat(GROUP, "b", simple(OTHER_TOPIC)),
        )?,
        row(
            "a newer topology",
            &join_heartbeat(GROUP, "b", topology(1, vec![reading(&[TOPIC])])),
        )?,
        row("unknown instance, epoch -2", &static_member)?,
    ])
}

fn offsets(epoch: i32) -> Result<Vec<Row>> {
    let commit = |name: &str, version, member: &str, epoch| {
        let request = OffsetCommitRequest {
            member_id: member.to_owned(),
            generation_id_or_member_epoch: epoch,
            ..requests::commit_offset(GROUP, TOPIC, 0, 0)
        };
        Row::typed(&format!("OffsetCommit in a streams group: {name}"), version, &request)
    };
    Ok(vec![
        commit("the member", 9, "a", epoch)?,
        commit("version 8", 8, "a", epoch)?,
        commit("epoch of the future", 9, "a", epoch + 1)?,
        commit("epoch 0", 9, "a", 0)?,
        commit("unknown member", 9, "stranger", epoch)?,
        commit("no member", 9, "", -1)?,
    ])
}

fn others() -> Result<Vec<Row>> {
    let describe = |name: &str, groups: &[&str]| {
        let request = StreamsGroupDescribeRequest {
            group_ids: groups.iter().map(|group| (*group).to_owned()).collect(),
            ..Default::default()
        };
        Row::typed(&format!("StreamsGroupDescribe: {name}"), 0, &request)
    };
    let delete = requests::delete_group(GROUP);
    let forget = OffsetDeleteRequest {
        group_id: GROUP.to_owned(),
        topics: vec![offset_delete_request::OffsetDeleteRequestTopic {
            name: TOPIC.to_owned(),
            partitions: vec![Default::default()],
        }],
    };
    let consumer = requests::join_consumer_group(GROUP, "x", TOPIC);
    Ok(vec![
        describe("a group with a member", &[GROUP])?,
        describe("unknown group", &[MISSING_GROUP])?,
        describe("empty group id", &[""])?,
        describe("no groups", &[])?,
        Row::typed("DeleteGroups: a streams group with members", 2, &delete)?,
        Row::typed("OffsetDelete: a topic that a streams group reads", 0, &forget)?,
        Row::typed("ConsumerGroupHeartbeat: a streams group", 1, &consumer)?,
        row("the member leaves", &heartbeat_request(GROUP, "a", -1))?,
        row("the member leaves again", &heartbeat_request(GROUP, "a", -1))?,
        describe("an empty group", &[GROUP])?,
        Row::typed("DeleteGroups: an empty streams group", 2, &delete)?,
    ])
}
