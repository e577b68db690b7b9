//! Repairs corrupt segments by fetching their records from another replica as a consumer. Any replica can serve such a
//! fetch, including a Kafka broker.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use klamm_client::Connection;
use klamm_config::keys;
use klamm_io::LogRateLimiter;
use klamm_log::{CleanedSegment, Corruption, LogError, PartitionLog, Repair};
use klamm_protocol::Records;
use klamm_protocol::messages::fetch_request::{FetchPartition, FetchRequest, FetchTopic};
use klamm_types::{ErrorCode, NodeId, Offset};

use super::Cleaner;
use crate::cluster::ClusterView;
use crate::context::BrokerContext;
use crate::failures::FailureHandler;
use crate::metadata_state::MetadataState;
use crate::partition::Partition;

/// The reason why a repair from one replica failed.
type RepairError = String;

/// Replaces corrupt segments with the records of other in-sync replicas.
#[derive(Debug)]
pub(crate) struct SegmentRepairer {
    context: Arc<BrokerContext>,
    cluster: Arc<ClusterView>,
    metadata: Arc<MetadataState>,
    cleaner: Arc<Cleaner>,
    failures: Arc<FailureHandler>,
    repaired: AtomicU64,
    failure_logs: LogRateLimiter,
}

impl SegmentRepairer {
    pub(crate) fn new(
        context: &Arc<BrokerContext>,
        cluster: &Arc<ClusterView>,
        metadata: &Arc<MetadataState>,
        cleaner: &Arc<Cleaner>,
        failures: &Arc<FailureHandler>,
    ) -> Arc<Self> {
        Arc::new(Self {
            context: context.clone(),
            cluster: cluster.clone(),
            metadata: metadata.clone(),
            cleaner: cleaner.clone(),
            failures: failures.clone(),
            repaired: AtomicU64::default(),
            failure_logs: LogRateLimiter::default(),
        })
    }

    pub(super) fn repaired_count(&self) -> u64 {
        self.repaired.load(Ordering::Relaxed)
    }

    /// Repairs a corrupt segment. Returns `false` if the repair must be retried.
    pub(super) async fn repair_segment(&self, partition: &Arc<Partition>, damage: &Corruption) -> bool {
        if !is_damaged(partition, damage) {
            // Retention has deleted the segment.
            return true;
        }
        self.seal(partition, damage.segment);
        let Some(_claim) = self.cleaner.claim_log(partition) else {
            return false;
        };
        let mut reasons = Vec::new();
        for replica in self.other_replicas(partition) {
            match self.repair_from(replica, partition, damage).await {
                Ok(true) => {
                    self.record_repair(partition, damage);
                    return true;
                }
                // The log changed concurrently.
                Ok(false) => return !is_damaged(partition, damage),
                Err(reason) => reasons.push(format!("{replica}: {reason}")),
            }
        }
        if self.failure_logs.is_due(self.context.io.clock.monotonic()) {
            let reason_text = if reasons.is_empty() {
                "there is no other in-sync replica".to_owned()
            } else {
                reasons.join("; ")
            };
            let name = partition.name();
            let end = partition
                .with_log(|log| log.segment_end_offset(damage.segment))
                .flatten();
            tracing::error!(
                partition = %name, segment = %damage.segment,
                "cannot repair a corrupt segment: {reason_text}. Retrying every minute. If no replica has the records, \
                 consumers must skip them: kafka-consumer-groups.sh --group GROUP --topic {}:{} --reset-offsets \
                 --to-offset {} --execute", name.topic, name.partition, end.unwrap_or(damage.segment)
            );
        }
        false
    }

    fn record_repair(&self, partition: &Partition, damage: &Corruption) {
        self.repaired.fetch_add(1, Ordering::Relaxed);
        self.cleaner.retry(partition);
        let (name, segment) = (partition.name(), damage.segment);
        tracing::info!(partition = %name, %segment, "repaired a corrupt segment from another replica");
    }

    /// Rolls the log if `segment` is active, because only sealed segments can be checked and replaced.
    pub(super) fn seal(&self, partition: &Partition, segment: Offset) {
        if partition.with_log(|log| segment >= log.active_base_offset()) == Some(true) {
            self.failures.run_on_log(partition, PartitionLog::roll);
        }
    }

    /// The other brokers whose replicas are in sync.
    fn other_replicas(&self, partition: &Partition) -> Vec<NodeId> {
        let progress = self.metadata.lock();
        let topics = &progress.image().topics;
        let Some(registration) = topics.partition(partition.topic_id(), partition.name().partition) else {
            return Vec::new();
        };
        registration
            .isr
            .iter()
            .copied()
            .filter(|node| *node != self.context.node_id)
            .collect()
    }

    /// Repairs the segment from one replica. Returns `false` if the segment is gone.
    async fn repair_from(
        &self,
        replica: NodeId,
        partition: &Arc<Partition>,
        damage: &Corruption,
    ) -> Result<bool, RepairError> {
        let connection = self.cluster.connect(replica, "repair").await?;
        let (target, segment) = (partition.clone(), damage.segment);
        let started = self
            .context
            .io
            .disk_threads
            .run(move || target.with_log(|log| log.start_repair(segment)))
            .await;
        let Some(mut repair) = started.transpose().map_err(|e| e.to_string())?.flatten() else {
            return Ok(false);
        };
        loop {
            let fetched = self
                .read_from(&connection, partition, repair.next_offset(), repair.end())
                .await;
            let fetched = fetched.and_then(|records| {
                if partition.has_space_for(records.len()) {
                    Ok(records)
                } else {
                    Err("not enough local disk space for the repaired segment".to_owned())
                }
            });
            let step = move || match fetched {
                Ok(records) => Step::add_records(repair, &records),
                Err(reason) => Step::abort(repair, reason),
            };
            match self.context.io.disk_threads.run(step).await {
                Step::Continue(taken) => repair = *taken,
                Step::Complete(segment) => {
                    let (target, segment) = (partition.clone(), *segment);
                    let replaced = self
                        .context
                        .io
                        .disk_threads
                        .run(move || target.replace_segments(segment))
                        .await;
                    return replaced.map_err(|e| e.to_string());
                }
                Step::Failed(reason) => return Err(reason),
            }
        }
    }

    /// Fetches records starting at `from`. The result is empty if compaction left none before `end`.
    async fn read_from(
        &self,
        connection: &Connection,
        partition: &Partition,
        from: Offset,
        end: Offset,
    ) -> Result<Vec<u8>, RepairError> {
        let max_bytes = self.context.config().get(keys::REPLICA_FETCH_MAX_BYTES);
        let request = FetchRequest {
            max_wait_ms: 0,
            max_bytes,
            topics: vec![FetchTopic {
                topic: partition.name().topic.to_string(),
                topic_id: partition.topic_id(),
                partitions: vec![FetchPartition {
                    partition: partition.name().partition.0,
                    fetch_offset: from.0,
                    partition_max_bytes: max_bytes,
                    ..FetchPartition::default()
                }],
                ..FetchTopic::default()
            }],
            ..FetchRequest::default()
        };
        let response = connection.send_with_extra_timeout(&request, RESPONSE_TIMEOUT).await;
        let response = response.map_err(|e| e.to_string())?;
        let topic = response.responses.into_iter().next();
        let data = topic.and_then(|topic| topic.partitions.into_iter().next());
        let data = data.ok_or_else(|| ErrorCode(response.error_code).to_string())?;
        match ErrorCode(data.error_code) {
            ErrorCode::NONE => {}
            code => return Err(code.to_string()),
        }
        let records = data.records.as_ref().map_or(&[][..], Records::bytes).to_vec();
        let has_all = data.high_watermark >= end.0;
        if records.is_empty() && !has_all {
            Err(format!("the replica's high watermark is only {}", data.high_watermark))
        } else {
            Ok(records)
        }
    }
}

fn is_damaged(partition: &Partition, damage: &Corruption) -> bool {
    partition.with_log(|log| log.is_segment_corrupt(damage.segment)) == Some(true)
}

/// The state of a repair after one fetch response.
enum Step {
    Continue(Box<Repair>),
    Complete(Box<CleanedSegment>),
    Failed(RepairError),
}

impl Step {
    /// Adds fetched records to the repair. Blocks on disk I/O.
    fn add_records(mut repair: Repair, records: &[u8]) -> Self {
        match repair.add(records) {
            Ok(false) if !records.is_empty() => Self::Continue(Box::new(repair)),
            Ok(_) => match repair.finish() {
                Ok(segment) => Self::Complete(Box::new(segment)),
                Err(error) => Self::Failed(error.to_string()),
            },
            Err(error) => Self::abort(repair, error.to_string()),
        }
    }

    fn abort(repair: Repair, reason: RepairError) -> Self {
        match repair.abandon() {
            Ok(()) | Err(LogError::OutOfDescriptors { .. }) => Self::Failed(reason),
            Err(error) => Self::Failed(format!("{reason}; the cleanup also failed: {error}")),
        }
    }
}

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
