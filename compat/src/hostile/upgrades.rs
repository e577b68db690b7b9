//! Sends ConsumerGroupHeartbeat to classic groups whose member has a malformed or barely valid subscription or
//! assignment. The first such heartbeat would upgrade the group to a consumer group.

use anyhow::{Context, Result};

use super::classic_groups::{self, EMPTY_PROTOCOL_MESSAGE, join_and_sync_with, wait_for_coordinator};
use super::consumer_groups::join_heartbeat;
use super::{Row, create_topic};
use crate::node::Node;

const TOPIC: &str = "hostile-upgrades";
const GROUP: &str = "hostile-upgrade";

pub(crate) fn rows(node: &Node) -> Result<Vec<Row>> {
    create_topic(node, TOPIC, 2, &[])?;
    create_groups(node)?;
    let mut rows = Vec::new();
    for (number, (name, ..)) in groups().into_iter().enumerate() {
        let group = format!("{GROUP}-{number}");
        rows.push(Row::typed(
            &format!("ConsumerGroupHeartbeat to a classic group: {name}"),
            1,
            &join_heartbeat(&group, "x", TOPIC),
        )?);
        rows.push(Row::typed(
            &format!("DescribeGroups afterwards: {name}"),
            6,
            &classic_groups::describe(&[&group]),
        )?);
    }
    Ok(rows)
}

/// Creates the groups concurrently, because each first join waits for `group.initial.rebalance.delay.ms`.
fn create_groups(node: &Node) -> Result<()> {
    std::thread::scope(|scope| -> Result<()> {
        let mut members = Vec::new();
        for (number, (name, subscription, assignment)) in groups().into_iter().enumerate() {
            let group = format!("{GROUP}-{number}");
            let mut connection = node.connect()?;
            wait_for_coordinator(&mut connection, &group)?;
            members.push(scope.spawn(move || {
                join_and_sync_with(&mut connection, &group, None, &subscription, &assignment).context(name)
            }));
        }
        for member in members {
            member.join().expect("joining a group does not panic")?;
        }
        Ok(())
    })
}

/// Returns the name, subscription and assignment of each single-member group. No subscription declares a topic count of
/// 2^31 - 1 or -1, because Apache Kafka never responds to a member that joins with such a subscription.
fn groups() -> Vec<(&'static str, Vec<u8>, Vec<u8>)> {
    let subscribed = |name, bytes: &[u8]| (name, bytes.to_vec(), EMPTY_PROTOCOL_MESSAGE.to_vec());
    let assigned = |name, bytes: &[u8]| (name, EMPTY_PROTOCOL_MESSAGE.to_vec(), bytes.to_vec());
    let overlong = [EMPTY_PROTOCOL_MESSAGE, &[1, 2, 3]].concat();
    vec![
        subscribed("all as it should be", EMPTY_PROTOCOL_MESSAGE),
        subscribed("a subscription of no bytes", &[]),
        subscribed("a subscription of one byte", &[0]),
        subscribed("a subscription of version -1", &with_version(-1)),
        subscribed("a subscription of version 1000", &with_version(1000)),
        subscribed("a subscription with more behind it", &overlong),
        subscribed("a subscription cut short", &EMPTY_PROTOCOL_MESSAGE[..8]),
        assigned("an assignment of no bytes", &[]),
        assigned("an assignment of one byte", &[0]),
        assigned("an assignment of version -1", &with_version(-1)),
        assigned("an assignment of version 1000", &with_version(1000)),
        assigned("an assignment with more behind it", &overlong),
        assigned("an assignment of 2^31 - 1 topics", &with_topic_count(i32::MAX)),
        assigned("an assignment of -1 topics", &with_topic_count(-1)),
        assigned("an assignment cut short", &EMPTY_PROTOCOL_MESSAGE[..8]),
        assigned("an assignment of an unknown topic", &assignment_for("no-such", &[0])),
        assigned(
            "an assignment of partitions that do not exist",
            &assignment_for(TOPIC, &[-1, 17]),
        ),
    ]
}

fn with_version(version: i16) -> Vec<u8> {
    [&version.to_be_bytes(), &EMPTY_PROTOCOL_MESSAGE[2..]].concat()
}

/// Encodes a version 0 message that declares this number of topics but contains none.
fn with_topic_count(topics: i32) -> Vec<u8> {
    [&[0, 0][..], &topics.to_be_bytes()].concat()
}

/// Encodes a `ConsumerProtocolAssignment` version 0 with partitions of one topic.
fn assignment_for(topic: &str, partitions: &[i32]) -> Vec<u8> {
    let mut bytes = with_topic_count(1);
    bytes.extend((topic.len() as i16).to_be_bytes());
    bytes.extend_from_slice(topic.as_bytes());
    bytes.extend((partitions.len() as i32).to_be_bytes());
    bytes.extend(partitions.iter().flat_map(|partition| partition.to_be_bytes()));
    bytes.extend([0xff; 4]);
    bytes
}
