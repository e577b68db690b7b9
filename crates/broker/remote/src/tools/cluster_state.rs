//! The topics of a cluster from a view that is proven current and complete, with its remote log metadata and its restores.
//!
//! The cluster keeps running while a tool reads it. A broker records an upload before it writes an object, and a deletion before it
//! removes one. A restore creates its topic and its intent before it writes a segment. A state that is read after a listing of the
//! bucket therefore explains every object in that listing.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use klamm_client::{Client, ClientError, Target, resource_type};
use klamm_protocol::messages::describe_configs_request::{DescribeConfigsRequest, DescribeConfigsResource};
use klamm_protocol::messages::describe_configs_response::DescribeConfigsResourceResult;
use klamm_protocol::messages::metadata_response::MetadataResponsePartition;
use klamm_remote_metadata::SegmentId;
use klamm_types::{ErrorCode, TopicName, Uuid};

use super::history::History;
use super::journal::{self, Attempt, RestoreRecord};
use super::restore::{NO_COMPACTION, PRODUCER_BARRIER, TEMPORARY_CONFIGS, TIERING};
use crate::error::{Result, TieringError};
use crate::storage::SegmentStorage;

#[derive(Debug, Default)]
pub struct ClusterState {
    pub(super) topics: BTreeMap<Uuid, ClusterTopic>,
    /// The offset in the cluster metadata log up to which `topics` is current.
    pub(super) metadata_offset: i64,
    /// The restores of all clusters that use the prefix, by target topic ID.
    pub(super) records: BTreeMap<Uuid, RestoreRecord>,
    pub(super) history: History,
}

#[derive(Debug)]
pub(super) struct ClusterTopic {
    pub(super) name: TopicName,
    pub(super) partitions: Vec<MetadataResponsePartition>,
    pub(super) is_tiered: bool,
    pub(super) rejects_producers: bool,
    /// Whether the topic has all overrides that the last step of a restore removes.
    has_temporary_configs: bool,
}

/// A topic of the cluster that a restore has created.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicCopy {
    pub name: TopicName,
    pub id: Uuid,
    /// The ID of the source topic, or `None` if the bucket has no intent for the copy.
    pub source: Option<Uuid>,
    pub is_finished: bool,
}

impl ClusterState {
    pub(super) async fn refresh(&mut self, client: &Client, storage: &SegmentStorage) -> Result<()> {
        self.records = journal::read_records(storage).await?;
        let view = client.current_view().await.map_err(ClientError::from)?;
        let listed = view.all_topics().await.map_err(ClientError::from)?;
        let names: Vec<String> = listed.iter().filter_map(|topic| topic.name.clone()).collect();
        let mut overrides = read_overrides(view.client(), &names).await?;
        self.topics.clear();
        for topic in listed {
            let Some((name, configs)) = topic.name.and_then(|name| overrides.remove_entry(&name)) else {
                // The topic has been deleted since the listing.
                continue;
            };
            let has = |(key, value): &(&str, &str)| {
                configs
                    .iter()
                    .any(|config| config.name == *key && config.value.as_deref() == Some(*value))
            };
            let described = ClusterTopic {
                name: TopicName::new(&name),
                partitions: topic.partitions,
                is_tiered: has(&TIERING),
                rejects_producers: has(&PRODUCER_BARRIER),
                has_temporary_configs: has(&TIERING) && has(&NO_COMPACTION) && TEMPORARY_CONFIGS.iter().all(has),
            };
            self.topics.insert(topic.topic_id, described);
        }
        self.metadata_offset = view.broker().metadata_offset;
        self.history.catch_up(client).await
    }

    pub fn has_topic(&self, id: Uuid) -> bool {
        self.topics.contains_key(&id)
    }

    pub(super) fn topic_named(&self, name: &str) -> Option<(Uuid, &ClusterTopic)> {
        let found = self.topics.iter().find(|(_, topic)| topic.name.as_str() == name);
        found.map(|(id, topic)| (*id, topic))
    }

    /// Returns the cluster's topics that a restore has created.
    pub fn copies(&self) -> Vec<TopicCopy> {
        self.topics.keys().filter_map(|id| self.copy(*id)).collect()
    }

    pub(super) fn copy(&self, id: Uuid) -> Option<TopicCopy> {
        let topic = self.topics.get(&id)?;
        let record = self.records.get(&id);
        // An operator may set the same overrides to make a topic read-only, but no broker uploads during a restore.
        let is_blocked = topic.has_temporary_configs && !self.history.uploaded_topics.contains(&id);
        let is_copy = record.is_some() || is_blocked || self.history.restored_topics.contains_key(&id);
        is_copy.then(|| TopicCopy {
            name: topic.name.clone(),
            id,
            source: self.attempt(id).map(|attempt| attempt.intent.source_id),
            is_finished: !is_blocked && record.is_none_or(|record| record.is_done),
        })
    }

    pub(super) fn attempt(&self, target: Uuid) -> Option<&Attempt> {
        self.records.get(&target)?.attempt.as_ref()
    }

    pub(super) fn is_being_restored(&self, id: Uuid) -> bool {
        self.copy(id).is_some_and(|copy| !copy.is_finished)
    }

    /// Returns the finished restores of `source` whose topics the cluster still has.
    pub(super) fn finished_restores(&self, source: Uuid) -> impl Iterator<Item = &Attempt> {
        let attempts = self.records.values().filter_map(|record| record.attempt.as_ref());
        attempts.filter(move |attempt| {
            attempt.intent.source_id == source && self.copy(attempt.target_id).is_some_and(|copy| copy.is_finished)
        })
    }

    /// Returns a finished restore that has copied all records of a segment.
    pub(super) fn restore_of(&self, id: &SegmentId) -> Option<&Attempt> {
        self.finished_restores(id.partition.topic_id)
            .find(|attempt| attempt.covers(id.partition.partition, id.id))
    }

    /// Returns the finished restores that have led to the cluster's topics, including those of former clusters.
    pub(super) fn ancestor_restores(&self) -> Vec<&Attempt> {
        let finished = self.copies().into_iter().filter(|copy| copy.is_finished);
        let mut pending: Vec<Uuid> = finished.map(|copy| copy.id).collect();
        let mut visited = BTreeSet::new();
        let mut attempts = Vec::new();
        while let Some(target) = pending.pop() {
            let record = self.records.get(&target).filter(|record| record.is_done);
            if let Some(attempt) = record.and_then(|record| record.attempt.as_ref())
                && visited.insert(target)
            {
                pending.push(attempt.intent.source_id);
                attempts.push(attempt);
            }
        }
        attempts
    }

    /// Returns whether the topic is a partial copy, or another cluster's copy of one of this cluster's topics, as in a drill.
    pub(super) fn is_redundant_copy(&self, id: Uuid) -> bool {
        self.records.get(&id).is_some_and(|record| !record.is_done)
            || self
                .attempt(id)
                .is_some_and(|attempt| !self.is_foreign(attempt.intent.source_id))
    }

    /// Returns whether this cluster had the topic and no longer has it.
    pub(super) fn is_removed(&self, id: Uuid) -> bool {
        !self.has_topic(id) && self.history.mentions(id)
    }

    /// Returns whether this cluster has no trace of the topic.
    pub(super) fn is_foreign(&self, id: Uuid) -> bool {
        !self.has_topic(id) && !self.history.mentions(id)
    }
}

impl fmt::Display for TopicCopy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.source {
            Some(source) => write!(f, "restore of {} from the topic with ID {source}", self.name),
            None => write!(f, "restore of {}", self.name),
        }
    }
}

/// Returns a broker's `klamm.remote.storage.url`, or `None` if the settings of a plugin name its bucket.
pub async fn cluster_url(client: &Client) -> Result<Option<String>> {
    let view = client.current_view().await.map_err(ClientError::from)?;
    let broker = view.broker().id.to_string();
    let admin = view.admin();
    let configs = admin.describe_configs(resource_type::BROKER, &broker, false).await?;
    let key = klamm_config::keys::KLAMM_REMOTE_STORAGE_URL.name();
    let url = configs.into_iter().find(|config| config.name == key);
    Ok(url.and_then(|config| config.value))
}

/// Returns the overrides that the tools need, for each of the topics that still exists.
async fn read_overrides(
    client: &Client,
    names: &[String],
) -> Result<BTreeMap<String, Vec<DescribeConfigsResourceResult>>> {
    let keys: Vec<String> = TEMPORARY_CONFIGS
        .iter()
        .chain([&TIERING, &NO_COMPACTION])
        .map(|(key, _)| (*key).to_owned())
        .collect();
    let mut overrides = BTreeMap::new();
    for names in names.chunks(TOPICS_PER_REQUEST) {
        let mut request = DescribeConfigsRequest::default();
        request
            .resources
            .extend(names.iter().map(|name| DescribeConfigsResource {
                resource_type: resource_type::TOPIC,
                resource_name: name.clone(),
                configuration_keys: Some(keys.clone()),
                ..DescribeConfigsResource::default()
            }));
        let results = client.send(Target::Any, &request, |_| ErrorCode::NONE).await?.results;
        if results.len() != names.len() {
            return Err(TieringError::Cluster(
                "the response to DescribeConfigs omits topics".to_owned(),
            ));
        }
        for mut result in results {
            result.configs.retain(|config| config.config_source == TOPIC_OVERRIDE);
            match ErrorCode(result.error_code) {
                ErrorCode::NONE => drop(overrides.insert(result.resource_name, result.configs)),
                ErrorCode::UNKNOWN_TOPIC_OR_PARTITION => {}
                code => {
                    let name = result.resource_name;
                    return Err(TieringError::Cluster(format!(
                        "cannot describe the configs of the topic {name}, which requires the permission DescribeConfigs: {code}"
                    )));
                }
            }
        }
    }
    Ok(overrides)
}

/// Kafka's `ConfigSource.DYNAMIC_TOPIC_CONFIG`.
const TOPIC_OVERRIDE: i8 = 1;
const TOPICS_PER_REQUEST: usize = 1000;
