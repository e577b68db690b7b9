//! Tests that large responses leave the network threads and arrive complete, and that small responses stay inline.

use std::time::Duration;

use klamm_builders::requests;
use klamm_io::time;
use klamm_protocol::Request;
use klamm_protocol::messages::describe_configs_request::DescribeConfigsResource;
use klamm_protocol::messages::metadata_request::MetadataRequestTopic;
use klamm_protocol::messages::offset_commit_request::OffsetCommitRequestPartition;
use klamm_protocol::messages::{
    DescribeConfigsRequest, DescribeLogDirsRequest, DescribeTopicPartitionsRequest, ListGroupsRequest, MetadataRequest,
    OffsetFetchRequest,
};
use klamm_types::{ErrorCode, Uuid};

use super::groups::{await_coordinator, commit, topic};
use super::metrics::value;
use super::node::{CLIENT_PORT, Node, with_node};

/// A number of entries that exceeds the limit for a network thread.
const MANY: usize = 1001;
const ONE_COORDINATOR: &str = "offsets.topic.replication.factor=1\noffsets.topic.num.partitions=1\n";

/// Sends a request, and asserts whether it is offloaded.
async fn check<R: Request>(node: &Node, request: &R, version: i16, is_offloaded: bool) -> R::Response {
    let offloads = || value(node, "klamm_request_offloads_total", &[]).unwrap();
    let connection = node.connect(CLIENT_PORT).await;
    let before = offloads();
    let response = connection.send_version(request, version).await.unwrap();
    assert_eq!(offloads() > before, is_offloaded, "{request:?}");
    response
}

pub(crate) async fn create_large_topic(node: &Node) -> Uuid {
    let expected = node.replicas.partitions_count() + MANY;
    assert_eq!(node.create_topic("large", MANY as i32).await, ErrorCode::NONE);
    while node.replicas.partitions_count() < expected {
        time::sleep(Duration::from_millis(100)).await;
    }
    time::sleep(Duration::from_secs(5)).await;
    node.metadata.load().image.topics.id("large").unwrap()
}

#[test]
fn only_descriptions_of_many_partitions_are_offloaded() {
    with_node("", |node| async move {
        let log_dirs = DescribeLogDirsRequest {
            topics: None,
            ..Default::default()
        };
        check(&node, &log_dirs, 4, false).await;
        let large = create_large_topic(&node).await;
        let described = check(&node, &log_dirs, 4, true).await;
        assert_eq!(described.results[0].topics[0].partitions.len(), MANY);

        let small = topic(&node, "small").await;
        let one = |name: Option<&str>, topic_id: Uuid| {
            Some(vec![MetadataRequestTopic {
                name: name.map(str::to_owned),
                topic_id,
                ..Default::default()
            }])
        };
        for (topics, version, expected) in [
            (None, 12, MANY + 2),
            (Some(Vec::new()), 0, MANY + 2),
            (Some(Vec::new()), 12, 0),
            (one(Some("large"), Uuid::ZERO), 12, MANY),
            (one(Some("small"), Uuid::ZERO), 12, 2),
            (one(None, large), 12, MANY),
            (one(None, small), 12, 2),
        ] {
            let request = MetadataRequest {
                topics,
                ..Default::default()
            };
            let response = check(&node, &request, version, expected >= MANY).await;
            let partitions: usize = response.topics.iter().map(|topic| topic.partitions.len()).sum();
            assert_eq!(partitions, expected);
        }
        for limit in [10, MANY] {
            let request = DescribeTopicPartitionsRequest {
                response_partition_limit: limit as i32,
                ..Default::default()
            };
            let response = check(&node, &request, 0, limit == MANY).await;
            assert_eq!(response.topics[0].partitions.len(), limit);
        }
    });
}

#[test]
fn only_the_configs_of_many_resources_are_offloaded() {
    with_node("", |node| async move {
        for (count, is_offloaded) in [(1, false), (100, true)] {
            let resources = (0..count).map(|index| DescribeConfigsResource {
                resource_type: 2,
                resource_name: format!("topic-{index}"),
                ..Default::default()
            });
            let request = DescribeConfigsRequest {
                resources: resources.collect(),
                ..Default::default()
            };
            assert_eq!(check(&node, &request, 4, is_offloaded).await.results.len(), count);
        }
    });
}

#[test]
fn only_large_results_of_a_coordinator_are_offloaded() {
    with_node(ONE_COORDINATOR, |node| async move {
        await_coordinator(&node, "few").await;
        let topic_id = create_large_topic(&node).await;
        assert_eq!(commit(&node, "few", topic_id, 1).await, ErrorCode::NONE);
        let partitions = (0..MANY as i32).map(|partition_index| OffsetCommitRequestPartition {
            partition_index,
            ..Default::default()
        });
        let request = requests::commit_offsets("many", topic_id, partitions.collect());
        node.send(&request).await;
        for (group, expected) in [("few", 1), ("many", MANY)] {
            let request = OffsetFetchRequest {
                group_id: group.to_owned(),
                topics: None,
                ..Default::default()
            };
            let response = check(&node, &request, 7, expected == MANY).await;
            assert_eq!(response.topics[0].partitions.len(), expected);
        }
        let listed = check(&node, &ListGroupsRequest::default(), 5, false).await;
        assert_eq!(listed.groups.len(), 2);
    });
}
