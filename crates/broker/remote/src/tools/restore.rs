//! Restores a topic from a bucket into a running cluster.
//!
//! 1. The topic is created with `max.message.bytes=0`, so that no producer can take the offsets of the restored records, and with
//!    `remote.log.copy.disable=true`.
//! 2. The intent is stored under the new topic ID. It binds the topic to its source and to the segments to copy.
//! 3. The segments are copied under the new topic ID and recorded in `__remote_log_metadata`. The source is only read.
//! 4. Uploads are enabled. Each leader then continues the log after the last segment, and its followers start there too.
//! 5. The restore is recorded as done, and producers are admitted.
//!
//! Every step can be repeated, so an interrupted restore continues where it stopped.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use klamm_client::{Admin, Client, ClientError, Target, create_topics_request, new_topic, requests, resource_type};
use klamm_config::keys::topic as keys;
use klamm_io::time;
use klamm_protocol::messages::CreateTopicsResponse;
use klamm_protocol::messages::metadata_response::MetadataResponseTopic;
use klamm_types::{ErrorCode, Offset, PartitionId, Timestamp, TopicIdPartition, TopicName, Uuid};

use super::cluster_state::ClusterState;
use super::journal::{Attempt, Intent, RestoreRecord};
use super::restore_copy::PartitionCopy;
use super::restore_plan::{LineageChoice, StoredTopic, TopicPlan};
use crate::error::{Result, TieringError};
use crate::storage::SegmentStorage;

/// Restores topics from one bucket into one cluster.
pub struct Restorer<'a> {
    client: &'a Client,
    source: &'a Arc<SegmentStorage>,
    target: &'a Arc<SegmentStorage>,
    state: ClusterState,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RestoreStatus {
    NotStarted,
    Unfinished {
        target_id: Uuid,
    },
    /// The copy exists. `uncopied_segments` counts the source's segments whose records it lacks.
    Finished {
        uncopied_segments: usize,
    },
}

#[derive(Clone, Debug)]
pub struct RestoreOptions {
    /// The name of the new topic.
    pub topic: TopicName,
    /// The minimum number of partitions.
    pub partitions: i32,
    /// The replication factor, or -1 for the cluster's default.
    pub replication_factor: i16,
    /// The topic's configuration after the restore.
    pub configs: Vec<(String, String)>,
    pub lineages: LineageChoice,
    /// Whether to leave out the offsets of missing and corrupt segments instead of failing.
    pub skips_corrupt: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RestoredPartition {
    pub partition: PartitionId,
    /// The restored offsets. The records after them had not been uploaded.
    pub offsets: Range<Offset>,
    /// The offsets in between whose segments were missing or corrupt.
    pub skipped: Vec<Range<Offset>>,
    /// The offset of the next record. It follows one abort marker for each transaction that was open at the end.
    pub log_end_offset: Offset,
    /// The largest timestamp in the last restored segment.
    pub last_timestamp: Timestamp,
}

impl<'a> Restorer<'a> {
    /// Reads the state of the cluster. `target` is the cluster's bucket, which may be the same as `source`.
    pub async fn new(client: &'a Client, [source, target]: [&'a Arc<SegmentStorage>; 2]) -> Result<Self> {
        let mut state = ClusterState::default();
        state.refresh(client, target).await?;
        Ok(Self {
            client,
            source,
            target,
            state,
        })
    }

    pub fn state(&self) -> &ClusterState {
        &self.state
    }

    /// Adds the topics that the cluster's restores have read from the source bucket and that the bucket no longer has.
    pub fn add_former_sources(&self, topics: &mut Vec<StoredTopic>) {
        let url = self.source.settings().describe();
        for Attempt { intent, .. } in self.state.topics.keys().filter_map(|id| self.state.attempt(*id)) {
            if intent.source_url == url && topics.iter().all(|topic| topic.id != intent.source_id) {
                topics.push(StoredTopic::without_uploads(intent));
            }
        }
    }

    /// Returns how far the restore of `topic` is. Fails if the target's name belongs to any other topic or restore.
    pub fn status(&self, topic: &StoredTopic, options: &RestoreOptions) -> Result<RestoreStatus> {
        let name = &options.topic;
        let Some((target_id, existing)) = self.state.topic_named(name) else {
            return Ok(RestoreStatus::NotStarted);
        };
        let taken = |detail: &str| Err(TieringError::Config(format!("The topic {name} already exists{detail}")));
        if target_id == topic.id {
            return taken(IS_SOURCE);
        }
        let Some(copy) = self.state.copy(target_id) else {
            return taken(&format!(". {RENAME_ADVICE}"));
        };
        let (state, advice) = if copy.is_finished {
            ("finished", RENAME_ADVICE)
        } else {
            ("unfinished", RESTART_ADVICE)
        };
        if !(copy.is_finished || (existing.rejects_producers && existing.is_tiered)) {
            return taken(&format!(
                ", but its configs were changed before its restore finished, so producers may have taken the offsets. {RENAME_ADVICE}"
            ));
        }
        let Some(attempt) = self.state.attempt(target_id) else {
            if copy.is_finished || self.state.history.mentions(target_id) {
                let url = self.target.settings().describe();
                return taken(&format!(
                    ", and {url} does not record the source of its {state} restore. {advice}"
                ));
            }
            return Ok(RestoreStatus::NotStarted);
        };
        if attempt.intent.source_id != topic.id {
            return taken(&format!(" as the {state} {copy}. {advice}"));
        }
        let partitions = &attempt.intent.partitions;
        options.lineages.validate(
            &partitions
                .iter()
                .map(|(id, planned)| (*id, planned.lineage_count))
                .collect(),
        )?;
        for (partition, planned) in partitions {
            let lineage = planned.lineage;
            if options
                .lineages
                .get(*partition, planned.lineage_count)
                .is_some_and(|number| number != lineage)
            {
                return taken(&format!(
                    " as the {state} restore of lineage {lineage} of partition {partition}. {advice}"
                ));
            }
        }
        if !copy.is_finished {
            return Ok(RestoreStatus::Unfinished { target_id });
        }
        let uncopied = topic
            .uploads
            .values()
            .filter(|upload| !attempt.covers(upload.id.partition.partition, upload.id.id));
        Ok(RestoreStatus::Finished {
            uncopied_segments: uncopied.count(),
        })
    }

    /// Creates the target topic and stores the intent. Returns the topic's ID for [`Self::finish`].
    pub async fn start(&mut self, topic: &StoredTopic, plan: &TopicPlan, options: &RestoreOptions) -> Result<Uuid> {
        let name = &options.topic;
        let partitions = plan.select(options)?;
        if partitions.values().all(|planned| planned.parts.is_empty()) {
            return Err(TieringError::Config(
                "The bucket has no readable segment of the topic.".to_owned(),
            ));
        }
        let contended = || {
            TieringError::Config(format!(
                "Another command is restoring {name}. Run this one again after it has ended. {RESTART_ADVICE}"
            ))
        };
        let count = partitions.keys().next_back().map_or(1, |last| last.0.saturating_add(1));
        let mut target_id = create_topic(self.client, options, count.max(options.partitions)).await?;
        if target_id.is_none() {
            self.state.refresh(self.client, self.target).await?;
            if self.status(topic, options)? == RestoreStatus::NotStarted {
                target_id = self.state.topic_named(name).map(|(id, _)| id);
            }
        }
        let target_id = target_id.ok_or_else(contended)?;
        let intent = Intent {
            source_url: self.source.settings().describe(),
            source_name: topic.name.clone(),
            source_id: topic.id,
            target_name: name.clone(),
            partitions,
        };
        let record = RestoreRecord::claim(self.target, target_id, self.client.io().random.uuid(), &intent).await?;
        self.state.records.insert(target_id, record.ok_or_else(contended)?);
        Ok(target_id)
    }

    /// Copies the remaining segments of a started restore, and admits producers.
    pub async fn finish(
        &mut self,
        topic: &StoredTopic,
        target_id: Uuid,
        options: &RestoreOptions,
    ) -> Result<Vec<RestoredPartition>> {
        let client = self.client;
        let name = &options.topic;
        let admin = Admin::new(self.client.clone());
        self.state.history.catch_up(client).await?;
        let attempt = self.state.attempt(target_id).expect("the restore has started");
        assert_eq!(attempt.intent.source_id, topic.id, "a restore has one source");
        let count = attempt
            .intent
            .partitions
            .keys()
            .map(|id| id.0.saturating_add(1))
            .fold(options.partitions, i32::max);
        if describe(client, attempt).await?.partitions.len() < count as usize {
            return Err(TieringError::Config(format!(
                "The topic {name} has fewer than {count} partitions. Add them with kafka-topics.sh, and run the command again."
            )));
        }
        let mut copies = Vec::new();
        for (&partition, planned) in attempt
            .intent
            .partitions
            .iter()
            .filter(|(_, planned)| !planned.parts.is_empty())
        {
            let copy = PartitionCopy {
                client,
                source: self.source,
                target: self.target,
                topic,
                attempt,
                partition: TopicIdPartition {
                    topic_id: target_id,
                    partition,
                },
                skips_corrupt: options.skips_corrupt,
                has_other_lineages: planned.lineage_count > 1,
            };
            let existing = self.state.history.catalog.partition(copy.partition);
            copies.push(async move { copy.run(&planned.parts, existing).await });
        }
        let restored: Vec<_> = stream::iter(copies).buffered(CONCURRENT_PARTITIONS).collect().await;
        let restored = restored.into_iter().collect::<Result<Vec<_>>>()?;
        // Configs are changed by name, and another restore may have taken the name during the copy.
        describe(client, attempt).await?;
        admin
            .alter_config(resource_type::TOPIC, name, keys::REMOTE_LOG_COPY_DISABLE.name(), None)
            .await?;
        wait_for_replicas(client, attempt, &restored).await?;
        attempt.record_done(self.target).await?;
        let mut changes: Vec<_> = options
            .configs
            .iter()
            .map(|(key, value)| (key.clone(), Some(value.clone())))
            .collect();
        for (temporary, _) in TEMPORARY_CONFIGS {
            if changes.iter().all(|(key, _)| key != temporary) {
                changes.push((temporary.to_owned(), None));
            }
        }
        admin.alter_configs(resource_type::TOPIC, name, &changes).await?;
        Ok(restored)
    }
}

/// Returns the ID of the new topic, or `None` if a topic has its name.
async fn create_topic(client: &Client, options: &RestoreOptions, partitions: i32) -> Result<Option<Uuid>> {
    let mut topic = new_topic(&options.topic, &[&INITIAL_CONFIGS[..], &TEMPORARY_CONFIGS].concat());
    (topic.num_partitions, topic.replication_factor) = (partitions, options.replication_factor);
    let request = create_topics_request(vec![topic], CREATION_TIMEOUT_MS);
    let code = |response: &CreateTopicsResponse| ErrorCode(response.topics.first().map_or(0, |topic| topic.error_code));
    match client.send(Target::Controller, &request, code).await?.topics.pop() {
        Some(created) if ErrorCode(created.error_code) != ErrorCode::TOPIC_ALREADY_EXISTS => {
            ClientError::check(created.error_code, created.error_message.as_deref())?;
            Ok(Some(created.topic_id))
        }
        _ => Ok(None),
    }
}

/// Returns the metadata of the restored topic, which a broker may not know yet.
async fn describe(client: &Client, attempt: &Attempt) -> Result<MetadataResponseTopic> {
    let topic = &attempt.intent.target_name;
    let names = [topic.to_string()];
    let mut backoff = client.backoff();
    let described = async {
        loop {
            let topics = client.metadata(Some(&names)).await?.topics;
            if let Some(topic) = topics
                .into_iter()
                .find(|topic| topic.topic_id == attempt.target_id && !topic.partitions.is_empty())
            {
                return Ok(topic);
            }
            backoff.wait().await;
        }
    };
    let described = time::timeout(client.config().call_timeout, described).await;
    described.unwrap_or_else(|_| {
        Err(TieringError::Cluster(format!(
            "cannot describe the topic {topic}; it may have been deleted"
        )))
    })
}

/// Waits until every replica of each partition ends at the restored offset. An in-sync follower that is still empty could
/// otherwise be elected and accept new records at offset 0.
async fn wait_for_replicas(client: &Client, attempt: &Attempt, restored: &[RestoredPartition]) -> Result<()> {
    let clock = &client.io().clock;
    let topic = &attempt.intent.target_name;
    let deadline = clock.monotonic().plus(REPLICA_TIMEOUT);
    for partition in restored {
        while let Some(broker) = lagging_replica(client, attempt, partition).await? {
            if clock.monotonic() >= deadline {
                return Err(TieringError::Cluster(format!(
                    "broker {broker} has not loaded the restored partition {topic}-{}. It must be a running Klamm broker with \
                     access to the bucket. Check its log, and run the command again",
                    partition.partition
                )));
            }
            time::sleep(POLL_INTERVAL).await;
        }
    }
    Ok(())
}

async fn lagging_replica(client: &Client, attempt: &Attempt, restored: &RestoredPartition) -> Result<Option<i32>> {
    let partition_index = restored.partition.0;
    let query = requests::offset_query(partition_index, klamm_client::LATEST_TIMESTAMP);
    let request = requests::list_offsets(ANY_REPLICA, &attempt.intent.target_name, vec![query]);
    let partitions = describe(client, attempt).await?.partitions.into_iter();
    for broker in partitions
        .filter(|one| one.partition_index == partition_index)
        .flat_map(|one| one.replica_nodes)
    {
        let response = client.send_once(Target::Node(broker), &request).await.ok();
        let end = response.and_then(|response| Some(response.topics.first()?.partitions.first()?.offset));
        if end != Some(restored.log_end_offset.0) {
            return Ok(Some(broker));
        }
    }
    Ok(None)
}

const IS_SOURCE: &str = " and is the source of this restore. Do not delete it, because that deletes its segments from the bucket. \
    Restore under another name with --rename.";
const RENAME_ADVICE: &str = "Restore under another name with --topic-id and --rename.";
const RESTART_ADVICE: &str = "To start over, delete that partial copy, which does not affect its source.";
pub(super) const PRODUCER_BARRIER: (&str, &str) = (keys::MAX_MESSAGE_BYTES.name(), "0");
pub(super) const TIERING: (&str, &str) = (keys::REMOTE_STORAGE_ENABLE.name(), "true");
pub(super) const NO_COMPACTION: (&str, &str) = (keys::CLEANUP_POLICY.name(), "delete");
/// The overrides that the last step removes. Without uploads, the local retention must equal the total retention, whatever the
/// brokers' default is.
pub(super) const TEMPORARY_CONFIGS: [(&str, &str); 3] = [
    PRODUCER_BARRIER,
    (keys::LOCAL_RETENTION_MS.name(), "-2"),
    (keys::LOCAL_RETENTION_BYTES.name(), "-2"),
];
/// The other overrides of a new topic. With the default retention, old records would expire immediately.
const INITIAL_CONFIGS: [(&str, &str); 5] = [
    TIERING,
    (keys::REMOTE_LOG_COPY_DISABLE.name(), "true"),
    NO_COMPACTION,
    (keys::RETENTION_MS.name(), "-1"),
    (keys::RETENTION_BYTES.name(), "-1"),
];
const CREATION_TIMEOUT_MS: i32 = 30_000;
/// The `replica_id` with which followers also respond to ListOffsets.
const ANY_REPLICA: i32 = -2;
const CONCURRENT_PARTITIONS: usize = 8;
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const REPLICA_TIMEOUT: Duration = Duration::from_secs(600);
