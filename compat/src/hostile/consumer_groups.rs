//! Tests ConsumerGroupHeartbeat and ConsumerGroupDescribe with invalid input: contradictory fields, unknown epochs and
//! members, and invalid regular expressions. Also sends classic protocol requests to a consumer group.

use anyhow::{Context, Result, ensure};
use klamm_builders::requests::{self, consumer_heartbeat};
use klamm_protocol::messages::consumer_group_heartbeat_request::{ConsumerGroupHeartbeatRequest, TopicPartitions};
use klamm_protocol::messages::join_group_request::JoinGroupRequest;
use klamm_protocol::messages::*;
use klamm_testkit::Connection;
use klamm_types::Uuid;

use super::classic_groups::{self, EMPTY_PROTOCOL_MESSAGE, wait_for_coordinator};
use super::{Row, create_topic};
use crate::node::Node;

const TOPIC: &str = "hostile-consumer-groups";
/// A group with the dynamic member `a` and the static member `s`.
const GROUP: &str = "hostile-consumer";
const INSTANCE: &str = "one";
const MISSING_GROUP: &str = "hostile-no-consumer-group";

pub(crate) fn rows(node: &Node) -> Result<Vec<Row>> {
    let id: Uuid = create_topic(node, TOPIC, 4, &[])?.parse().context("topic id")?;
    let mut connection = node.connect()?;
    wait_for_coordinator(&mut connection, GROUP)?;
    let epoch = join_and_sync(&mut connection)?;
    let mut rows = Vec::new();
    for version in [0, 1] {
        rows.extend(fields_without_a_member(version)?);
        rows.extend(fields(version, id)?);
    }
    rows.extend(regular_expressions()?);
    rows.extend(members(id, epoch)?);
    rows.extend(subscriptions()?);
    rows.extend(classic_joins()?);
    rows.extend(classic_members()?);
    rows.extend(others()?);
    Ok(rows)
}

/// Joins both members, waits until they have their assignments, and returns the member epoch.
fn join_and_sync(connection: &mut Connection) -> Result<i32> {
    let mut epochs = [0, 0];
    let mut owned: [Vec<TopicPartitions>; 2] = [Vec::new(), Vec::new()];
    for _ in 0..100 {
        for (index, (member, instance)) in [("a", None), ("s", Some(INSTANCE))].into_iter().enumerate() {
            let mut request = match epochs[index] {
                0 => join_heartbeat(GROUP, member, TOPIC),
                epoch => consumer_heartbeat(GROUP, member, epoch),
            };
            if epochs[index] != 0 {
                request.topic_partitions = Some(owned[index].clone());
            }
            request.instance_id = instance.map(str::to_owned);
            let response = connection.call(1, &request)?;
            ensure!(response.error_code == 0, "{member} cannot join: {response:?}");
            epochs[index] = response.member_epoch;
            if let Some(assignment) = response.assignment {
                let topics = assignment.topic_partitions.into_iter().map(|topic| TopicPartitions {
                    topic_id: topic.topic_id,
                    partitions: topic.partitions,
                    ..Default::default()
                });
                owned[index] = topics.collect();
            }
        }
        let count = |topics: &[TopicPartitions]| topics.iter().map(|topic| topic.partitions.len()).sum::<usize>();
        if epochs[0] == epochs[1] && owned.iter().all(|topics| count(topics) == 2) {
            return Ok(epochs[0]);
        }
        std::thread::sleep(std::time::Duration::from_millis(100));
    }
    anyhow::bail!("the group did not become stable: {epochs:?} {owned:?}")
}

pub(crate) fn join_heartbeat(group: &str, member: &str, topic: &str) -> ConsumerGroupHeartbeatRequest {
    requests::join_consumer_group(group, member, topic)
}

fn row(name: &str, version: i16, request: &ConsumerGroupHeartbeatRequest) -> Result<Row> {
    Row::typed(&format!("ConsumerGroupHeartbeat: {name}"), version, request)
}

fn heartbeat_row(name: &str, member: &str, epoch: i32) -> Result<Row> {
    row(name, 1, &consumer_heartbeat(GROUP, member, epoch))
}

fn no_timeout() -> ConsumerGroupHeartbeatRequest {
    ConsumerGroupHeartbeatRequest {
        rebalance_timeout_ms: -1,
        ..join_heartbeat(MISSING_GROUP, "x", TOPIC)
    }
}

fn with_assignor(name: &str) -> ConsumerGroupHeartbeatRequest {
    ConsumerGroupHeartbeatRequest {
        server_assignor: Some(name.to_owned()),
        ..join_heartbeat(MISSING_GROUP, "x", TOPIC)
    }
}

/// Returns rows that show which error takes precedence when the member ID is missing and another field is also invalid.
fn fields_without_a_member(version: i16) -> Result<Vec<Row>> {
    let row = |name: &str, request: &_| row(&format!("{name}, version {version}"), version, request);
    let without_member_id = |request: ConsumerGroupHeartbeatRequest| ConsumerGroupHeartbeatRequest {
        member_id: String::new(),
        ..request
    };
    let instance = ConsumerGroupHeartbeatRequest {
        instance_id: Some(String::new()),
        ..join_heartbeat(MISSING_GROUP, "", TOPIC)
    };
    Ok(vec![
        row("nothing at all", &ConsumerGroupHeartbeatRequest::default())?,
        row("no member, epoch 1", &consumer_heartbeat(MISSING_GROUP, "", 1))?,
        row("no member, epoch -1", &consumer_heartbeat(MISSING_GROUP, "", -1))?,
        row("no member, epoch -2", &consumer_heartbeat(MISSING_GROUP, "", -2))?,
        row("no member, epoch -3", &consumer_heartbeat(MISSING_GROUP, "", -3))?,
        row("no member, no group", &join_heartbeat("", "", TOPIC))?,
        row("no member, empty instance", &instance)?,
        row("no member, no timeout", &without_member_id(no_timeout()))?,
        row(
            "no member, unknown assignor",
            &without_member_id(with_assignor("nosuch")),
        )?,
    ])
}

/// Returns heartbeats that are invalid regardless of the group's state.
fn fields(version: i16, id: Uuid) -> Result<Vec<Row>> {
    let row = |name: &str, request: &_| row(&format!("{name}, version {version}"), version, request);
    let valid = || join_heartbeat(MISSING_GROUP, "x", TOPIC);
    let owning = ConsumerGroupHeartbeatRequest {
        topic_partitions: Some(vec![TopicPartitions {
            topic_id: id,
            partitions: vec![0],
            ..Default::default()
        }]),
        ..valid()
    };
    let instance = |text: &str, epoch| ConsumerGroupHeartbeatRequest {
        instance_id: Some(text.to_owned()),
        ..consumer_heartbeat(MISSING_GROUP, "x", epoch)
    };
    let rack = ConsumerGroupHeartbeatRequest {
        rack_id: Some(String::new()),
        ..valid()
    };
    let no_partitions = ConsumerGroupHeartbeatRequest {
        topic_partitions: None,
        ..valid()
    };
    let no_topics = ConsumerGroupHeartbeatRequest {
        subscribed_topic_names: None,
        ..valid()
    };
    Ok(vec![
        row("no group", &join_heartbeat("", "x", TOPIC))?,
        row("group of a space", &join_heartbeat(" ", "x", TOPIC))?,
        row("member of a space", &join_heartbeat(MISSING_GROUP, " ", TOPIC))?,
        row("empty instance", &instance("", 0))?,
        row("empty rack", &rack)?,
        row("unknown assignor", &with_assignor("nosuch"))?,
        row("empty assignor", &with_assignor(""))?,
        row("no timeout", &no_timeout())?,
        row("no owned partitions", &no_partitions)?,
        row("owned partitions in the first", &owning)?,
        row("no topics", &no_topics)?,
        row("epoch -2 without instance", &consumer_heartbeat(MISSING_GROUP, "x", -2))?,
        row("epoch -3", &consumer_heartbeat(MISSING_GROUP, "x", -3))?,
        row("epoch -2147483648", &consumer_heartbeat(MISSING_GROUP, "x", i32::MIN))?,
        row("unknown group, epoch 1", &consumer_heartbeat(MISSING_GROUP, "x", 1))?,
        row("unknown group, epoch -1", &consumer_heartbeat(MISSING_GROUP, "x", -1))?,
        row("unknown group, epoch -2", &instance("two", -2))?,
    ])
}

/// Returns rows with regular expressions in RE2/J syntax and in other dialects.
fn regular_expressions() -> Result<Vec<Row>> {
    let row = |regex: &str| {
        let request = ConsumerGroupHeartbeatRequest {
            subscribed_topic_names: None,
            subscribed_topic_regex: Some(regex.to_owned()),
            ..join_heartbeat("hostile-expressions", "x", TOPIC)
        };
        let prefix: String = regex.chars().take(40).collect();
        row(&format!("expression `{prefix}`"), 1, &request)
    };
    [
        "[",
        "(",
        ")",
        "*",
        "a**",
        "a{2,1}",
        "a{1001}",
        "\\",
        "\\8",
        "\\pX",
        "(?P<n>a",
        "(?<n>a)(?<n>b)",
        "(?=a)",
        "(?!a)",
        "a(?<=b)",
        "a++",
        "[z-a]",
        "[[:nosuch:]]",
        "\\Qa",
        "(?i",
        "x{100000}",
    ]
    .into_iter()
    .map(row)
    .collect()
}

fn members(id: Uuid, epoch: i32) -> Result<Vec<Row>> {
    let owning = |topic_id, partitions: &[i32]| ConsumerGroupHeartbeatRequest {
        topic_partitions: Some(vec![TopicPartitions {
            topic_id,
            partitions: partitions.to_vec(),
            ..Default::default()
        }]),
        ..consumer_heartbeat(GROUP, "a", epoch)
    };
    let with_instance = |request: ConsumerGroupHeartbeatRequest, instance: &str| ConsumerGroupHeartbeatRequest {
        instance_id: Some(instance.to_owned()),
        ..request
    };
    let as_instance = |name: &str, epoch: i32, instance: &str| {
        row(name, 1, &with_instance(consumer_heartbeat(GROUP, "a", epoch), instance))
    };
    Ok(vec![
        heartbeat_row("unknown member, epoch 1", "stranger", 1)?,
        heartbeat_row("unknown member, epoch -1", "stranger", -1)?,
        heartbeat_row("epoch of the past", "a", epoch - 1)?,
        heartbeat_row("epoch of the future", "a", epoch + 1)?,
        heartbeat_row("epoch 2147483647", "a", i32::MAX)?,
        row(
            "owned partition that does not exist",
            1,
            &owning(id, &[17, -1, i32::MAX]),
        )?,
        row(
            "owned partitions of an unknown topic",
            1,
            &owning(Uuid::from_u64_pair(9, 9), &[0]),
        )?,
        row("all partitions owned, and twice", 1, &owning(id, &[0, 0, 1, 2, 3]))?,
        as_instance("unknown instance, epoch 1", epoch, "two")?,
        as_instance("unknown instance, epoch -2", -2, "two")?,
        as_instance("instance of another member, epoch 1", epoch, INSTANCE)?,
        as_instance("instance of another member, epoch -2", -2, INSTANCE)?,
        as_instance("instance of another member, epoch -1", -1, INSTANCE)?,
        row(
            "instance that is taken",
            1,
            &with_instance(join_heartbeat(GROUP, "b", TOPIC), INSTANCE),
        )?,
    ])
}

fn subscriptions() -> Result<Vec<Row>> {
    let unknown_topics = ConsumerGroupHeartbeatRequest {
        subscribed_topic_names: Some(vec!["..".to_owned(), String::new(), "hostile-no-topic".to_owned()]),
        ..join_heartbeat("hostile-unknown-topics", "x", TOPIC)
    };
    let empty_names = ConsumerGroupHeartbeatRequest {
        subscribed_topic_names: Some(Vec::new()),
        subscribed_topic_regex: Some(String::new()),
        ..join_heartbeat("hostile-unknown-topics", "y", TOPIC)
    };
    Ok(vec![
        row("unknown topics", 1, &unknown_topics)?,
        row("neither names nor expression", 1, &empty_names)?,
    ])
}

/// Returns rows in which classic protocol clients join a consumer group.
fn classic_joins() -> Result<Vec<Row>> {
    let join = |name: &str, version, member: &str, protocol_type: &str, protocols: &[(&str, &[u8])]| {
        let protocols = protocols
            .iter()
            .map(|(name, metadata)| requests::group_protocol(name, metadata.to_vec()));
        let request = JoinGroupRequest {
            group_id: GROUP.to_owned(),
            session_timeout_ms: 45_000,
            rebalance_timeout_ms: 60_000,
            member_id: member.to_owned(),
            protocol_type: protocol_type.to_owned(),
            protocols: protocols.collect(),
            ..Default::default()
        };
        Row::typed(&format!("JoinGroup of a consumer group: {name}"), version, &request)
    };
    let with_metadata = |name: &str, metadata: &[u8]| join(name, 3, "", "consumer", &[("range", metadata)]);
    let range = [("range", EMPTY_PROTOCOL_MESSAGE)];
    let mut huge = vec![0, 0];
    huge.extend(i32::MAX.to_be_bytes());
    let mut huge_owned = vec![0, 1, 0, 0, 0, 0, 0xff, 0xff, 0xff, 0xff];
    huge_owned.extend(i32::MAX.to_be_bytes());
    Ok(vec![
        join("no member id", 4, "", "consumer", &range)?,
        join("no member id, no protocols", 4, "", "consumer", &[])?,
        join("no protocols", 5, "old", "consumer", &[])?,
        join("another protocol type", 5, "old", "connect", &range)?,
        join("empty protocol type", 5, "old", "", &range)?,
        join("unknown member", 5, "stranger", "consumer", &range)?,
        with_metadata("metadata of no bytes", &[])?,
        with_metadata("metadata of one byte", &[0])?,
        with_metadata("metadata of version -1", &[0xff, 0xff, 0, 0, 0, 0])?,
        with_metadata("a subscription to 2^31 - 1 topics", &huge)?,
        with_metadata("2^31 - 1 owned partitions", &huge_owned)?,
        join("a member of the new protocol", 5, "a", "consumer", &[("range", &[])])?,
    ])
}

fn classic_members() -> Result<Vec<Row>> {
    let heartbeat = |name: &str, member: &str, generation| {
        let request = requests::heartbeat(GROUP, member, generation, None);
        Row::typed(&format!("Heartbeat in a consumer group: {name}"), 4, &request)
    };
    let sync = |name: &str, member: &str, generation| {
        let request = requests::sync_group(GROUP, member, generation);
        Row::typed(&format!("SyncGroup in a consumer group: {name}"), 5, &request)
    };
    Ok(vec![
        heartbeat("unknown member", "stranger", 1)?,
        heartbeat("a member of the new protocol", "a", 1)?,
        sync("unknown member", "stranger", 1)?,
        sync("a member of the new protocol", "a", 1)?,
    ])
}

fn others() -> Result<Vec<Row>> {
    let describe = |name: &str, groups: &[&str]| {
        let request = ConsumerGroupDescribeRequest {
            group_ids: groups.iter().map(|group| (*group).to_owned()).collect(),
            ..Default::default()
        };
        Row::typed(&format!("ConsumerGroupDescribe: {name}"), 1, &request)
    };
    let classic = classic_groups::describe(&[GROUP]);
    let delete = requests::delete_group(GROUP);
    Ok(vec![
        describe("unknown group", &[MISSING_GROUP])?,
        describe("empty group id", &[""])?,
        describe("no groups", &[])?,
        Row::typed("DescribeGroups: a consumer group, version 5", 5, &classic)?,
        Row::typed("DescribeGroups: a consumer group, version 6", 6, &classic)?,
        Row::typed("DeleteGroups: a consumer group with members", 2, &delete)?,
        heartbeat_row("the dynamic member leaves", "a", -1)?,
        heartbeat_row("the dynamic member leaves again", "a", -1)?,
    ])
}
