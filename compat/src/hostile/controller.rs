//! Tests inter-node requests that a client sends. The controller receives requests with wrong names, IDs and epochs, and
//! the broker listener receives requests for APIs that it does not support.

use anyhow::Result;
use serde_json::{Value, json};

use super::{Row, voters};
use crate::node::Node;
use crate::wire::WIRE;

/// The ID of a different cluster.
pub(super) const OTHER_CLUSTER: &str = "AAAAAAAAAAAAAAAAAAAAAA";
pub(super) const CLUSTER: &str = "5L6g3nShT-eMCtK--X86sw";
pub(super) const SOME_ID: &str = "4chmVZ3zQ9mvjJpYX0y5sQ";

pub(crate) fn rows(node: &Node) -> Result<Vec<Row>> {
    let mut rows = brokers()?;
    rows.extend(partitions_and_ids()?);
    rows.extend(quorum()?);
    rows.extend(voters::rows(node)?);
    rows.extend(wrong_listener()?);
    Ok(rows)
}

fn row(name: &str, api: &'static str, version: i16, request: &Value) -> Result<Row> {
    Ok(Row::request(name, api, version, request)?.sent_to_controller())
}

/// Returns a row whose name starts with its API.
pub(super) fn api_row(api: &'static str, name: &str, version: i16, request: &Value) -> Result<Row> {
    row(&format!("{api}: {name}"), api, version, request)
}

fn brokers() -> Result<Vec<Row>> {
    let registration = |cluster: &str, id: i32| {
        json!({"brokerId": id, "clusterId": cluster, "incarnationId": SOME_ID, "listeners": [], "features": [],
            "rack": null, "isMigratingZkBroker": false, "logDirs": [SOME_ID], "previousBrokerEpoch": -1})
    };
    let register = |name, cluster, id| api_row("BrokerRegistration", name, 4, &registration(cluster, id));
    let heartbeat = |id: i32, epoch: i64| {
        json!({"brokerId": id, "brokerEpoch": epoch, "currentMetadataOffset": 1, "wantFence": false,
            "wantShutDown": false, "offlineLogDirs": []})
    };
    Ok(vec![
        register("another cluster", OTHER_CLUSTER, 9)?,
        register("the id of a broker that lives", CLUSTER, 1)?,
        api_row("BrokerHeartbeat", "unknown broker", 1, &heartbeat(9, 1))?,
        api_row("BrokerHeartbeat", "another epoch", 1, &heartbeat(1, 1_000_000))?,
    ])
}

fn partitions_and_ids() -> Result<Vec<Row>> {
    let partition = json!({"partitionIndex": 0, "leaderEpoch": 0, "newIsrWithEpochs": [], "leaderRecoveryState": 0,
        "partitionEpoch": 0});
    let alter = |id: i32, epoch: i64| json!({"brokerId": id, "brokerEpoch": epoch, "topics": [{"topicId": SOME_ID, "partitions": [partition]}]});
    let assign = |id: i32, epoch: i64| {
        json!({"brokerId": id, "brokerEpoch": epoch,
            "directories": [{"id": SOME_ID, "topics": [{"topicId": SOME_ID, "partitions": [{"partitionIndex": 0}]}]}]})
    };
    let ids = |id: i32, epoch: i64| json!({"brokerId": id, "brokerEpoch": epoch});
    Ok(vec![
        api_row("AlterPartition", "unknown broker", 3, &alter(9, 1))?,
        api_row("AlterPartition", "another epoch", 3, &alter(1, 1_000_000))?,
        api_row("AssignReplicasToDirs", "unknown broker", 0, &assign(9, 1))?,
        api_row("AssignReplicasToDirs", "another epoch", 0, &assign(1, 1_000_000))?,
        api_row("AllocateProducerIds", "unknown broker", 0, &ids(9, 1))?,
        api_row("AllocateProducerIds", "another epoch", 0, &ids(1, 1_000_000))?,
        api_row("UnregisterBroker", "unknown broker", 0, &json!({"brokerId": 9}))?,
        api_row("UnregisterBroker", "negative broker", 0, &json!({"brokerId": -1}))?,
    ])
}

fn quorum() -> Result<Vec<Row>> {
    let another = json!({"topics": [{"topicName": "t", "partitions": [{"partitionIndex": 0}]}]});
    Ok(vec![api_row("DescribeQuorum", "another topic", 2, &another)?])
}

/// Returns requests sent to a listener that does not support their API.
fn wrong_listener() -> Result<Vec<Row>> {
    let mut rows = Vec::new();
    for (api, version, request) in [
        ("Vote", 0, json!({"clusterId": null, "topics": []})),
        ("BeginQuorumEpoch", 0, json!({"clusterId": null, "topics": []})),
        ("EndQuorumEpoch", 0, json!({"clusterId": null, "topics": []})),
        (
            "BrokerHeartbeat",
            0,
            json!({"brokerId": 1, "brokerEpoch": 1, "currentMetadataOffset": 1, "wantFence": false, "wantShutDown": true}),
        ),
        ("AllocateProducerIds", 0, json!({"brokerId": 1, "brokerEpoch": 1})),
        (
            "Envelope",
            0,
            json!({"requestData": "", "requestPrincipal": null, "clientHostAddress": ""}),
        ),
        (
            "FetchSnapshot",
            0,
            json!({"clusterId": null, "replicaId": 1, "maxBytes": 1, "topics": []}),
        ),
    ] {
        let frame = WIRE.encode_json_request(api, version, &request)?;
        rows.push(Row::bytes(
            &format!("{api}, asked of the broker"),
            frame,
            (api, version),
        ));
    }
    let produce = json!({"transactionalId": null, "acks": 1, "timeoutMs": 1, "topicData": []});
    rows.push(row("Produce, asked of the controller", "Produce", 9, &produce)?);
    let metadata = json!({"topics": null, "allowAutoTopicCreation": true, "includeTopicAuthorizedOperations": false});
    rows.push(row("Metadata, asked of the controller", "Metadata", 12, &metadata)?);
    Ok(rows)
}
