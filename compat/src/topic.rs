//! Creates, writes and reads topics with individual requests, without the automatic behavior of a client library.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use klamm_builders::requests;
use klamm_protocol::messages::produce_request::ProduceRequest;
use klamm_records::{Batches, DecompressionLimits};
use klamm_testkit::{Connection, wait_while};
use serde_json::{Value, json};

use crate::external_tools::apache_kafka;
use crate::node::Node;

pub(crate) const PRODUCE_VERSION: i16 = 12;
/// The last Produce version that allows transactional writes without involving the coordinator.
const PRODUCE_VERSION_WITHOUT_COORDINATOR: i16 = 11;
/// The last Produce version of Kafka 3.3.
const PRODUCE_VERSION_KAFKA_3: i16 = 9;
const FETCH_VERSION: i16 = 12;
const LEADER_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The error codes that are retried: UNKNOWN_TOPIC_OR_PARTITION, LEADER_NOT_AVAILABLE and NOT_LEADER_OR_FOLLOWER. A node
/// that has just started or has just learned of the topic may not lead the partition yet.
const RETRIABLE_ERRORS: [i16; 3] = [3, 5, 6];

/// Creates a topic, waits until the leaders of its partitions serve requests, and returns the topic ID.
pub(crate) fn create(node: &Node, name: &str, partitions: i32, configs: &[(&str, &str)]) -> Result<String> {
    let mut connection = node.connect()?;
    let configs: Vec<Value> = configs
        .iter()
        .map(|(name, value)| json!({"name": name, "value": value}))
        .collect();
    let topic = json!({"name": name, "numPartitions": partitions, "replicationFactor": 1, "assignments": [], "configs": configs});
    let id = create_from_json(&mut connection, &topic, 20_000)?;
    wait_for_leaders(&mut connection, name, partitions)?;
    Ok(id)
}

/// Sends a CreateTopics request with one topic, and returns the topic ID.
pub(crate) fn create_from_json(connection: &mut Connection, topic: &Value, timeout_ms: i32) -> Result<String> {
    let request = json!({"topics": [topic], "timeoutMs": timeout_ms, "validateOnly": false});
    let response = connection.call_json("CreateTopics", 7, &request)?;
    let result = &response["topics"][0];
    ensure!(result["errorCode"] == 0, "create {}: {response}", topic["name"]);
    Ok(result["topicId"].as_str().context("topic id")?.to_owned())
}

/// Waits until ListOffsets succeeds for every partition.
pub(crate) fn wait_for_leaders(connection: &mut Connection, name: &str, partitions: i32) -> Result<()> {
    wait_while(LEADER_TIMEOUT, POLL_INTERVAL, || {
        let partition = |p| json!({"partitionIndex": p, "currentLeaderEpoch": -1, "timestamp": -1});
        let partitions: Vec<Value> = (0..partitions).map(partition).collect();
        let request =
            json!({"replicaId": -1, "isolationLevel": 0, "topics": [{"name": name, "partitions": partitions}]});
        let response = connection.call_json("ListOffsets", 6, &request)?;
        let mut results = response["topics"][0]["partitions"].as_array().into_iter().flatten();
        let has_error = results.any(|result| result["errorCode"] != 0);
        Ok(has_error.then(|| format!("{name} has no leader: {response}")))
    })
}

/// Returns the offset for a timestamp, as a consumer would query it with this version of ListOffsets.
pub(crate) fn list_offset(
    leader: &mut Connection,
    version: i16,
    topic: &str,
    partition: i64,
    time: i64,
) -> Result<i64> {
    let partitions = [json!({"partitionIndex": partition, "currentLeaderEpoch": -1, "timestamp": time})];
    let request = json!({"replicaId": -1, "isolationLevel": 0, "topics": [{"name": topic, "partitions": partitions}]});
    let response = leader.call_json("ListOffsets", version, &request)?;
    let result = &response["topics"][0]["partitions"][0];
    ensure!(result["errorCode"] == 0, "ListOffsets: {response}");
    result["offset"].as_i64().context("no offset")
}

pub(crate) fn alter_config(connection: &mut Connection, topic: &str, key: &str, value: &str) -> Result<()> {
    let config = json!({"name": key, "configOperation": 0, "value": value});
    let resource = json!({"resourceType": 2, "resourceName": topic, "configs": [config]});
    let request = json!({"resources": [resource], "validateOnly": false});
    let response = connection.call_json("IncrementalAlterConfigs", 1, &request)?;
    ensure!(
        response["responses"][0]["errorCode"] == 0,
        "{key} of {topic}: {response}"
    );
    Ok(())
}

/// Produces a batch with acks=all, retrying while a new topic has no leader. Returns the base offset and the log append time.
pub(crate) fn produce(connection: &mut Connection, topic: &str, partition: i32, batch: Vec<u8>) -> Result<(i64, i64)> {
    let version = if apache_kafka::is_kafka_3() {
        PRODUCE_VERSION_KAFKA_3
    } else {
        PRODUCE_VERSION
    };
    send(connection, version, &request(topic, partition, batch, -1))
}

/// Like [`produce`], but with acks=1.
pub(crate) fn produce_to_leader(
    connection: &mut Connection,
    topic: &str,
    partition: i32,
    batch: Vec<u8>,
) -> Result<(i64, i64)> {
    send(connection, PRODUCE_VERSION, &request(topic, partition, batch, 1))
}

/// Produces a transactional batch to partition 0 without a transaction coordinator. The node must have transaction
/// verification disabled.
pub(crate) fn produce_in_transaction(connection: &mut Connection, topic: &str, batch: Vec<u8>) -> Result<()> {
    let request = ProduceRequest {
        transactional_id: Some("unknown".to_owned()),
        ..request(topic, 0, batch, -1)
    };
    send(connection, PRODUCE_VERSION_WITHOUT_COORDINATOR, &request).map(drop)
}

pub(crate) fn request(topic: &str, partition: i32, batch: Vec<u8>, acks: i16) -> ProduceRequest {
    requests::produce(topic, partition, batch, acks, 20_000)
}

fn send(connection: &mut Connection, version: i16, request: &ProduceRequest) -> Result<(i64, i64)> {
    let deadline = Instant::now() + LEADER_TIMEOUT;
    while Instant::now() < deadline {
        let response = connection.call(version, request)?;
        let result = response
            .responses
            .iter()
            .flat_map(|topic| &topic.partition_responses)
            .next();
        let result = result.context("no partition in the response")?;
        match result.error_code {
            0 => return Ok((result.base_offset, result.log_append_time_ms)),
            code if RETRIABLE_ERRORS.contains(&code) => std::thread::sleep(POLL_INTERVAL),
            _ => bail!("produce: {result:?}"),
        }
    }
    bail!("no leader")
}

/// Fetches once from `offset`, and returns the records, the high watermark and the log start offset.
pub(crate) fn fetch(
    connection: &mut Connection,
    topic: &str,
    partition: i32,
    offset: i64,
) -> Result<(Vec<u8>, i64, i64)> {
    let request = requests::fetch(topic, partition, offset, 1 << 20);
    let deadline = Instant::now() + LEADER_TIMEOUT;
    while Instant::now() < deadline {
        let response = connection.call(FETCH_VERSION, &request)?;
        ensure!(response.error_code == 0, "fetch: {}", response.error_code);
        let result = response.responses.into_iter().flat_map(|topic| topic.partitions).next();
        let result = result.context("no partition in the response")?;
        match result.error_code {
            0 => {
                let records = result
                    .records
                    .map(|records| records.bytes().to_vec())
                    .unwrap_or_default();
                return Ok((records, result.high_watermark, result.log_start_offset));
            }
            code if RETRIABLE_ERRORS.contains(&code) => std::thread::sleep(POLL_INTERVAL),
            code => bail!("fetch at {offset}: error {code}"),
        }
    }
    bail!("no leader")
}

pub(crate) struct StoredBatch {
    /// The epoch of the leader that appended the batch.
    pub(crate) leader_epoch: i32,
    /// The record keys by offset.
    pub(crate) keys: BTreeMap<i64, Vec<u8>>,
}

/// Reads the record keys by offset, at least up to `end`.
pub(crate) fn read_keys(
    leader: &mut Connection,
    topic: &str,
    partition: i32,
    end: i64,
) -> Result<BTreeMap<i64, Vec<u8>>> {
    let batches = read_batches(leader, topic, partition, end)?;
    Ok(batches.into_iter().flat_map(|batch| batch.keys).collect())
}

/// Reads the batches in log order, at least up to `end`.
pub(crate) fn read_batches(leader: &mut Connection, topic: &str, partition: i32, end: i64) -> Result<Vec<StoredBatch>> {
    let mut next = 0;
    let mut batches = Vec::new();
    while next < end {
        let from = next;
        let (bytes, ..) = fetch(leader, topic, partition, from)?;
        // A response may end with a partial batch.
        for batch in Batches::new(&bytes).map_while(Result::ok) {
            let mut keys = BTreeMap::new();
            let mut records = batch.records(&DecompressionLimits::default())?;
            while let Some(record) = records.next_record()? {
                keys.insert(record.offset.0, record.key.unwrap_or_default().to_vec());
            }
            let leader_epoch = batch.leader_epoch().0;
            batches.push(StoredBatch { leader_epoch, keys });
            next = batch.next_offset().0;
        }
        ensure!(next > from, "{topic}-{partition} has no batch at offset {from}");
    }
    Ok(batches)
}

/// Returns the offsets of all records in a partition. The log start offset must be 0.
pub(crate) fn offsets(connection: &mut Connection, topic: &str, partition: i32) -> Result<Vec<i64>> {
    let mut next = 0;
    let mut offsets = Vec::new();
    loop {
        let (bytes, ..) = fetch(connection, topic, partition, next)?;
        let from = next;
        for batch in Batches::new(&bytes) {
            let batch = batch?;
            batch.verify_crc()?;
            let mut records = batch.records(&DecompressionLimits::default())?;
            while let Some(record) = records.next_record()? {
                offsets.extend((record.offset.0 >= from).then_some(record.offset.0));
            }
            next = next.max(batch.next_offset().0);
        }
        if next == from {
            return Ok(offsets);
        }
    }
}
