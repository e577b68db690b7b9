//! Creates the topic `__klamm_mirror`, finds its leader and appends to it.
//!
//! Batches have no producer ID, because a duplicate only sets the same keys again.

use std::time::Duration;

use klamm_channels::{Cluster, no_error};
use klamm_client::{Admin, ClientError, LeaderCheck, PartitionClient, new_state_topic, requests};
use klamm_io::{Backoff, Monotonic};
use klamm_mirror::{HISTORY_TOPIC, Record};
use klamm_records::{BatchBuilder, BatchSpec};
use klamm_types::{ErrorCode, Timestamp};

use super::error;

/// The retry state of one read or write of the topic.
pub(super) struct Retry<'a> {
    cluster: &'a Cluster,
    deadline: Monotonic,
    backoff: Backoff,
}

impl<'a> Retry<'a> {
    pub(super) fn new(cluster: &'a Cluster) -> Self {
        Self {
            cluster,
            deadline: cluster.now().plus(RETRY_TIME),
            backoff: Backoff::new(&cluster.io, Duration::from_millis(50), Duration::from_secs(1)),
        }
    }

    /// Backs off, or returns an error that names the failed `action` if `cause` is permanent or the time is over.
    pub(super) async fn backoff_after(&mut self, action: &str, cause: ClientError) -> Result<(), ClientError> {
        if cause.is_retriable() && self.cluster.now() < self.deadline {
            if cause.code().is_none() {
                self.cluster.refresh_addresses().await;
            }
            self.backoff.wait().await;
            return Ok(());
        }
        Err(match cause.code() {
            Some(code) => error(code, format!("cannot {action} the topic {HISTORY_TOPIC}: {cause}")),
            None => cause,
        })
    }
}

pub(super) async fn append(cluster: &Cluster, mut records: &[Record]) -> Result<(), ClientError> {
    while !records.is_empty() {
        let batch = take_batch(&mut records, cluster.io.clock.wall());
        let mut retry = Retry::new(cluster);
        while let Err(cause) = append_once(cluster, &batch).await {
            retry.backoff_after("write to", cause).await?;
            // The entry broker may have stopped applying metadata, and would then name the same leader forever.
            cluster.prove_current(LeaderCheck::Lease).await?;
        }
    }
    Ok(())
}

/// Returns a client for the topic's leader, or `None` if the entry broker does not know the topic.
pub(super) async fn locate(cluster: &Cluster) -> Result<Option<PartitionClient<'_, Cluster>>, ClientError> {
    let request = requests::metadata(Some([HISTORY_TOPIC]), false);
    let no_leader = || ClientError::from_code(ErrorCode::LEADER_NOT_AVAILABLE);
    let topic = cluster
        .send_any(&request, no_error)
        .await?
        .topics
        .pop()
        .ok_or_else(no_leader)?;
    if topic.error_code == ErrorCode::UNKNOWN_TOPIC_OR_PARTITION.0 {
        return Ok(None);
    }
    ClientError::check(topic.error_code, None)?;
    let partition = topic
        .partitions
        .iter()
        .find(|found| found.partition_index == 0 && found.leader_id >= 0);
    Ok(Some(PartitionClient {
        brokers: cluster,
        leader: partition.ok_or_else(no_leader)?.leader_id,
        topic: HISTORY_TOPIC,
        topic_id: topic.topic_id,
        partition: 0,
    }))
}

async fn create(cluster: &Cluster) -> Result<(), ClientError> {
    let broker = cluster.prove_current(LeaderCheck::Lease).await?;
    let delete_retention_ms = DELETE_RETENTION.as_millis().to_string();
    let configs = [
        ("delete.retention.ms", delete_retention_ms.as_str()),
        // Every reader starts at offset 0, and the active segment is never compacted.
        ("segment.bytes", "16777216"),
        ("max.message.bytes", "8388608"),
    ];
    let topic = new_state_topic(HISTORY_TOPIC, broker.cluster.brokers.len(), &configs);
    let admin = Admin::for_broker(cluster, broker.id, TIMEOUT_MS);
    admin.create_topic_if_missing(topic).await.map(drop)
}

async fn append_once(cluster: &Cluster, batch: &[u8]) -> Result<(), ClientError> {
    let Some(partition) = locate(cluster).await? else {
        Box::pin(create(cluster)).await?;
        return Err(ClientError::from_code(ErrorCode::LEADER_NOT_AVAILABLE));
    };
    partition.append(batch.to_vec(), TIMEOUT_MS).await.map(drop)
}

/// Encodes the first records as one batch, and removes them from `records`.
pub(super) fn take_batch(records: &mut &[Record], now: Timestamp) -> Vec<u8> {
    let mut builder = BatchBuilder::new(BatchSpec::default());
    while builder.uncompressed_size_bytes() < BATCH_BYTES
        && let Some(record) = records.split_off_first()
    {
        builder.push(now, Some(&record.key.encode()), record.value.as_deref());
    }
    builder.build()
}

const BATCH_BYTES: usize = 256 << 10;
/// The time that the controller or the leader is given to complete a change.
const TIMEOUT_MS: i32 = 5000;
const RETRY_TIME: Duration = Duration::from_secs(5);
/// The topic's `delete.retention.ms`.
pub(super) const DELETE_RETENTION: Duration = Duration::from_hours(24);
