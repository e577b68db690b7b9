//! Tests consumers that read from a replica in their own rack (KIP-392).

use klamm_builders::requests;
use klamm_client::Connection;
use klamm_metadata::{FEATURES, METADATA_VERSION, VersionRange};
use klamm_protocol::messages::broker_registration_request::{Feature, Listener};
use klamm_protocol::messages::fetch_request::{FetchRequest, ReplicaState};
use klamm_protocol::messages::fetch_response::PartitionData;
use klamm_protocol::messages::{BrokerHeartbeatRequest, BrokerRegistrationRequest};
use klamm_types::{ErrorCode, Uuid};

use super::fetch::{fetch, id, partitions, topic};
use super::node::{CLIENT_PORT, CLUSTER_ID, CONTROLLER_PORT, Node, with_node};

pub(crate) const OTHER: i32 = 2;
const SELECTOR: &str =
    "broker.rack=here\nreplica.selector.class=org.apache.kafka.common.replica.RackAwareReplicaSelector\n";

/// A fake broker in the rack `there`, which the controller considers alive while its connection is open.
pub(crate) struct OtherBroker {
    _connection: Connection,
    pub(crate) epoch: i64,
}

pub(crate) async fn register_other_broker(node: &Node) -> OtherBroker {
    let feature = |name: &str| {
        let range = VersionRange::supported(name);
        Feature {
            name: name.to_owned(),
            min_supported_version: range.min,
            max_supported_version: range.max,
            ..Default::default()
        }
    };
    let names = FEATURES.iter().map(|feature| feature.name).chain([METADATA_VERSION]);
    let connection = node.connect(CONTROLLER_PORT).await;
    let registration = BrokerRegistrationRequest {
        broker_id: OTHER,
        cluster_id: CLUSTER_ID.to_owned(),
        incarnation_id: Uuid([9; 16]),
        listeners: vec![Listener {
            name: "PLAINTEXT".to_owned(),
            host: "stranger".to_owned(),
            port: CLIENT_PORT,
            ..Default::default()
        }],
        features: names.map(feature).collect(),
        rack: Some("there".to_owned()),
        log_dirs: vec![Uuid([8; 16])],
        ..Default::default()
    };
    let registered = connection.send(&registration).await.unwrap();
    assert_eq!(registered.error_code, 0);
    node.wait_until(|image| image.cluster.brokers.len() == 2).await;
    let heartbeat = BrokerHeartbeatRequest {
        broker_id: OTHER,
        broker_epoch: registered.broker_epoch,
        current_metadata_offset: node.metadata.load().last_offset.0,
        ..Default::default()
    };
    let response = connection.send(&heartbeat).await.unwrap();
    assert_eq!((response.error_code, response.is_fenced), (0, false));
    node.wait_until(|image| image.cluster.brokers.values().all(|broker| !broker.is_fenced))
        .await;
    OtherBroker {
        _connection: connection,
        epoch: registered.broker_epoch,
    }
}

/// Creates a topic with one partition on both brokers, led by the first.
pub(crate) async fn create_topic(node: &Node, name: &str, brokers: [i32; 2]) {
    let topic = requests::assigned_topic(name, &[(0, &brokers[..])]);
    let request = requests::create_topic(topic, 1000);
    assert_eq!(node.send(&request).await.topics[0].error_code, 0);
    node.wait_until(|image| image.topics.id(name).is_some()).await;
}

/// Fetches from the start of the topic as a consumer.
async fn consume(node: &Node, name: &str, rack: &str, version: i16) -> PartitionData {
    let mut requested = topic(id(node, name), [(0, 0)]);
    requested.topic = name.to_owned();
    let request = FetchRequest {
        max_wait_ms: 0,
        rack_id: rack.to_owned(),
        ..fetch(vec![requested])
    };
    let connection = node.connect(CLIENT_PORT).await;
    let response = connection.send_version(&request, version).await.unwrap();
    partitions(&response).next().unwrap().clone()
}

#[test]
fn a_leader_sends_consumers_to_the_in_sync_replica_in_their_rack() {
    with_node(SELECTOR, |node| async move {
        let other_broker = register_other_broker(&node).await;
        create_topic(&node, "t", [1, OTHER]).await;
        let preferred = async |rack| consume(&node, "t", rack, 18).await.preferred_read_replica;
        assert_eq!(preferred("there").await, -1, "the other replica has not fetched yet");
        let replica_fetch = FetchRequest {
            max_wait_ms: 0,
            replica_state: ReplicaState {
                replica_id: OTHER,
                replica_epoch: other_broker.epoch,
                ..Default::default()
            },
            ..fetch(vec![topic(id(&node, "t"), [(0, 0)])])
        };
        assert_eq!(
            partitions(&node.send(&replica_fetch).await).next().unwrap().error_code,
            0
        );
        for (rack, expected) in [("there", OTHER), ("here", -1), ("elsewhere", -1), ("", -1)] {
            assert_eq!(preferred(rack).await, expected, "{rack:?}");
        }
    });
}

#[test]
fn a_follower_serves_consumers_from_version_11() {
    with_node("", |node| async move {
        let _other_broker = register_other_broker(&node).await;
        create_topic(&node, "t", [OTHER, 1]).await;
        let data = consume(&node, "t", "here", 18).await;
        assert_eq!((data.error_code, data.high_watermark), (0, 0));
        // Before version 11, consumers could fetch only from the leader.
        let data = consume(&node, "t", "", 10).await;
        assert_eq!(ErrorCode(data.error_code), ErrorCode::NOT_LEADER_OR_FOLLOWER);
    });
}

#[test]
fn a_follower_lists_offsets_only_for_debugging_tools() {
    with_node("", |node| async move {
        let _other_broker = register_other_broker(&node).await;
        create_topic(&node, "t", [OTHER, 1]).await;
        for (replica_id, expected) in [(-1, ErrorCode::NOT_LEADER_OR_FOLLOWER), (-2, ErrorCode::NONE)] {
            let mut request = super::list_offsets::list_offsets(-1);
            request.replica_id = replica_id;
            let response = node.send(&request).await;
            assert_eq!(ErrorCode(response.topics[0].partitions[0].error_code), expected);
        }
    });
}
