//! Tests streams groups on a complete node: the creation of an application's internal topics, and the status that is
//! returned if the creation fails.

use std::time::Duration;

use klamm_builders::requests;
use klamm_io::time;
use klamm_protocol::messages::streams_group_heartbeat_request::{Subtopology, TopicInfo, Topology};
use klamm_protocol::messages::*;
use klamm_types::ErrorCode;

use super::groups::await_coordinator;
use super::metrics::value;
use super::node::{Node, with_node};

const SETTINGS: &str = "offsets.topic.replication.factor=1\ngroup.streams.initial.rebalance.delay.ms=0\n\
                        group.streams.assignment.interval.ms=0\n";

/// Sends a heartbeat with the member epoch `epoch`, where 0 joins the group. The member's subtopology reads the topic
/// `source` and has a changelog topic.
async fn heartbeat(node: &Node, source: &str, epoch: i32, replication_factor: i16) -> StreamsGroupHeartbeatResponse {
    let changelog = TopicInfo {
        name: "changelog".to_owned(),
        replication_factor,
        ..Default::default()
    };
    let subtopology = Subtopology {
        subtopology_id: "0".to_owned(),
        source_topics: vec![source.to_owned()],
        state_changelog_topics: vec![changelog],
        ..Default::default()
    };
    let topology = Topology {
        epoch: 0,
        subtopologies: vec![subtopology],
        ..Default::default()
    };
    let is_joining = epoch == 0;
    let request = StreamsGroupHeartbeatRequest {
        group_id: "g".to_owned(),
        member_id: "m".to_owned(),
        member_epoch: epoch,
        rebalance_timeout_ms: if is_joining { 60_000 } else { -1 },
        topology: is_joining.then_some(topology),
        process_id: Some("p".to_owned()),
        active_tasks: is_joining.then(Vec::new),
        standby_tasks: is_joining.then(Vec::new),
        warmup_tasks: is_joining.then(Vec::new),
        ..Default::default()
    };
    loop {
        let response = node.send(&request).await;
        if ErrorCode(response.error_code) != ErrorCode::NOT_COORDINATOR {
            return response;
        }
        // The offsets topic is created on the first coordinator lookup.
        let find = requests::find_coordinator(0, "g");
        node.send(&find).await;
        time::sleep(Duration::from_millis(100)).await;
    }
}

fn details(response: &StreamsGroupHeartbeatResponse) -> Vec<&str> {
    let statuses = response.status.iter().flatten();
    statuses.map(|status| status.status_detail.as_str()).collect()
}

#[test]
fn internal_topics_are_created_and_tasks_assigned() {
    with_node(SETTINGS, |node| async move {
        assert_eq!(node.create_topic("t", 3).await, ErrorCode::NONE);
        let joined = heartbeat(&node, "t", 0, 0).await;
        assert_eq!(joined.error_code, 0, "{joined:?}");
        assert_eq!(details(&joined), ["Internal topics are missing: changelog"]);
        node.wait_until(|image| {
            image
                .topics
                .get_by_name("changelog")
                .is_some_and(|topic| topic.partitions.len() == 3)
        })
        .await;
        time::sleep(Duration::from_millis(100)).await;
        let assigned = heartbeat(&node, "t", joined.member_epoch, 0).await;
        assert_eq!(details(&assigned), Vec::<&str>::new());
        let tasks = assigned.active_tasks.unwrap();
        assert_eq!(
            (tasks[0].subtopology_id.as_str(), tasks[0].partitions.as_slice()),
            ("0", &[0, 1, 2][..])
        );
    });
}

#[test]
fn a_join_counts_as_a_rebalance() {
    with_node(SETTINGS, |node| async move {
        let name = "kafka_server_group_coordinator_metrics_streams_group_rebalance_count";
        await_coordinator(&node, "g").await;
        assert_eq!(value(&node, name, &[]), Some(0.0));
        heartbeat(&node, "missing", 0, 1).await;
        assert_eq!(value(&node, name, &[]), Some(1.0));
    });
}

#[test]
fn a_topic_creation_failure_is_reported_in_the_status() {
    with_node(SETTINGS, |node| async move {
        assert_eq!(node.create_topic("t", 3).await, ErrorCode::NONE);
        // A replication factor of 2 cannot be met, because there is only one broker.
        let joined = heartbeat(&node, "t", 0, 2).await;
        assert_eq!(joined.error_code, 0, "{joined:?}");
        time::sleep(Duration::from_millis(500)).await;
        let response = heartbeat(&node, "t", joined.member_epoch, 2).await;
        let details = details(&response);
        let expected = "Internal topics are missing: changelog; Creation failed: changelog (Unable to replicate the partition 2 time(s)";
        assert!(details.len() == 1 && details[0].starts_with(expected), "{details:?}");
        // Creation is retried after two heartbeat intervals.
        time::sleep(Duration::from_secs(10)).await;
        let response = heartbeat(&node, "t", joined.member_epoch, 2).await;
        assert_eq!(
            response.status.unwrap()[0].status_detail,
            "Internal topics are missing: changelog"
        );
    });
}

#[test]
fn a_topology_cannot_use_internal_or_invalid_topics() {
    with_node(SETTINGS, |node| async move {
        let check = async |source: &str, expected: &str| {
            let rejected = heartbeat(&node, source, 0, 0).await;
            assert_eq!(ErrorCode(rejected.error_code), ErrorCode::STREAMS_INVALID_TOPOLOGY);
            assert_eq!(rejected.error_message.as_deref(), Some(expected));
        };
        check(
            "__consumer_offsets",
            "Use of Kafka internal topics __consumer_offsets in a Kafka Streams topology is prohibited.",
        )
        .await;
        check("a b", "Topic names a b are not valid topic names.").await;
    });
}
