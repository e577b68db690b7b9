//! The topics that a cluster has before an import, and their relation to the topics of the same names in the file.
//!
//! Everything here is read from the cluster, so a repeated import reaches the same decisions as an uninterrupted one.

use std::collections::{BTreeMap, BTreeSet};

use klamm_client::{Admin, ClientError, ClusterView, IsolationLevel, LATEST_TIMESTAMP, ListedOffsets, resource_type};
use klamm_config::keys::topic as keys;
use klamm_mirror::{HISTORY_TOPIC, StoredState};
use klamm_remote::tools::{RestoredTopic, SourceLog, restored_topics, uploaded_topics};
use klamm_types::{ErrorCode, TopicPartition, Uuid};

use super::file::Backup;
use super::topics::{has_barrier, read_mirrors};
use crate::config_overrides::{VisibleOverrides, read_overrides};
use crate::failure::{Failure, failure};
use crate::topic_filter;
use crate::topic_scan::TopicScan;

pub(super) struct Inventory {
    pub(super) topics: Topics,
    /// The state of the mirrors. It is read only if a topic of the file has a write barrier.
    pub(super) mirrors: StoredState,
    /// Whether it is proven that ACLs hide no topic.
    is_complete: bool,
}

pub(super) type Topics = BTreeMap<String, ExistingTopic>;

#[derive(Debug, Default)]
pub(super) struct ExistingTopic {
    pub(super) id: Uuid,
    pub(super) is_internal: bool,
    pub(super) partitions: i32,
    /// The highest replication factor of the partitions.
    pub(super) replication_factor: i16,
    pub(super) has_uneven_replication: bool,
    /// The config overrides. They are read only for restored topics and the topics in the file.
    pub(super) overrides: VisibleOverrides,
    pub(super) origin: Origin,
    /// Whether a restore has created the topic, and it has no newer records. An import may then complete its settings.
    pub(super) is_newly_restored: bool,
}

/// The relation of a topic's log to the log that the file's offsets refer to.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) enum Origin {
    /// The file has no ID for the topic.
    #[default]
    Unknown,
    /// The topic has the ID in the file.
    Original,
    /// The topic has another ID and other records.
    Recreated,
    /// `klamm remote restore` has copied the original's records, up to these offsets.
    Restored {
        ends: BTreeMap<i32, i64>,
        sources: BTreeMap<i32, SourceLog>,
    },
    /// `klamm remote restore` has not finished, so the topic's offsets and configs are temporary.
    Restoring,
}

impl Inventory {
    /// Reads the topics. `view` is `None` if the user has accepted unverified metadata.
    pub(super) async fn read(admin: &Admin, view: Option<&ClusterView>, backup: &Backup) -> Result<Self, Failure> {
        let mut topics = read_topics(admin, view).await?;
        let is_complete = match view {
            Some(view) => match view.prove_complete(|name| topics.contains_key(name)).await {
                Err(klamm_client::UnknownView::Request(error)) => return Err(error.into()),
                proof => proof.is_ok(),
            },
            None => false,
        };
        for (name, topic) in &mut topics {
            topic.origin = match backup.topic_id(name) {
                Some(id) if id == topic.id => Origin::Original,
                Some(_) => Origin::Recreated,
                None => Origin::Unknown,
            };
        }
        let names = backup.topic_names();
        let mut inventory = Self {
            topics,
            mirrors: StoredState::default(),
            is_complete,
        };
        // The configs are read before the restored offsets, which are final only if the configs show a finished restore.
        inventory.read_configs(admin, |name, _| names.contains(name)).await?;
        if inventory.topics.values().any(|topic| has_barrier(&topic.overrides)) {
            inventory.mirrors = read_mirrors(admin).await?;
        }
        let may_be_restored = |topic: &ExistingTopic| topic.origin != Origin::Original && is_tiered(&topic.overrides);
        if inventory.topics.values().any(may_be_restored) {
            let restored = read_restored_topics(admin).await?;
            inventory
                .read_configs(admin, |name, id| !names.contains(name) && restored.contains_key(&id))
                .await?;
            inventory.mark_restored(admin, backup, &restored).await?;
        }
        Ok(inventory)
    }

    /// Returns whether a change of the broker defaults may change a topic that applications already use.
    pub(super) fn may_have_live_topics(&self) -> bool {
        let is_live = |(name, topic): (&String, &ExistingTopic)| {
            !(topic.is_internal
                || BROKER_CREATED_TOPICS.contains(&name.as_str())
                || topic.is_newly_restored
                || topic.origin == Origin::Restoring)
        };
        !self.is_complete || self.topics.iter().any(is_live)
    }

    /// Returns whether a topic of the file is missing, or has replaced the exported topic.
    pub(super) fn has_lost_topics(&self, backup: &Backup) -> bool {
        let mut existing = backup.topics.iter().map(|entry| self.topics.get(&entry.name));
        existing.any(|topic| topic.is_none_or(|topic| !matches!(topic.origin, Origin::Original | Origin::Unknown)))
    }

    async fn read_configs(&mut self, admin: &Admin, is_wanted: impl Fn(&str, Uuid) -> bool) -> Result<(), ClientError> {
        let wanted = self.topics.iter().filter(|(name, topic)| is_wanted(name, topic.id));
        let names: Vec<&str> = wanted.map(|(name, _)| name.as_str()).collect();
        let described = read_overrides(admin, resource_type::TOPIC, &names).await?;
        let unfinished = find_unfinished_restores(admin, &self.topics, &described).await;
        for (name, overrides) in described {
            if let Some(topic) = self.topics.get_mut(&name) {
                if unfinished.contains(&topic.id) {
                    topic.origin = Origin::Restoring;
                }
                topic.overrides = overrides;
            }
        }
        Ok(())
    }

    async fn mark_restored(
        &mut self,
        admin: &Admin,
        backup: &Backup,
        restored: &BTreeMap<Uuid, RestoredTopic>,
    ) -> Result<(), ClientError> {
        for (name, topic) in &mut self.topics {
            if matches!(topic.origin, Origin::Unknown | Origin::Recreated)
                && let Some(copy) = restored.get(&topic.id)
                && backup.topic_id(name).is_none_or(|source| copy.is_copy_of(source))
            {
                // While the topic overrides these keys, no added config and no broker default can delete its records.
                let retention = [
                    keys::CLEANUP_POLICY.name(),
                    keys::RETENTION_MS.name(),
                    keys::RETENTION_BYTES.name(),
                ];
                topic.is_newly_restored = retention.iter().all(|key| topic.overrides.contains_key(*key))
                    && ends_at(admin, name, topic.partitions, &copy.ends).await?;
                topic.origin = Origin::Restored {
                    ends: copy.ends.clone(),
                    sources: copy.sources.clone(),
                };
            }
        }
        Ok(())
    }
}

/// Reads the topics that the client may describe, without their configs and origins.
pub(super) async fn read_topics(admin: &Admin, view: Option<&ClusterView>) -> Result<Topics, ClientError> {
    // Only the controller lists reassignments, and an unverified view must not depend on it.
    let reassignments = match view {
        Some(_) => admin.reassignments(None).await?,
        None => BTreeMap::new(),
    };
    let mut scan = TopicScan::new(admin);
    let mut topics = Topics::new();
    while let Some(page) = scan.next_page().await? {
        for slice in page {
            for partition in &slice.partitions {
                // During a reassignment, the replicas include both the old and the new ones.
                let reassignment = reassignments.get(&TopicPartition::new(&slice.name, partition.index));
                let removing = reassignment.map_or(&[][..], |reassignment| &reassignment.removing);
                let replicas = partition.replicas.iter().filter(|replica| !removing.contains(replica));
                let replication_factor = i16::try_from(replicas.count()).unwrap_or(i16::MAX);
                let topic = topics.entry(slice.name.clone()).or_insert_with(|| ExistingTopic {
                    id: slice.id,
                    is_internal: slice.is_internal || is_internal(&slice.name),
                    replication_factor,
                    ..ExistingTopic::default()
                });
                topic.has_uneven_replication |= replication_factor != topic.replication_factor;
                topic.replication_factor = topic.replication_factor.max(replication_factor);
                topic.partitions = topic.partitions.max(partition.index.saturating_add(1));
            }
        }
    }
    Ok(topics)
}

async fn read_restored_topics(admin: &Admin) -> Result<BTreeMap<Uuid, RestoredTopic>, Failure> {
    let metadata = admin
        .client
        .metadata(Some(&[klamm_remote_metadata::TOPIC.to_owned()]))
        .await?;
    // A Kafka cluster may keep its remote metadata elsewhere.
    if metadata
        .topics
        .iter()
        .any(|topic| topic.error_code == ErrorCode::UNKNOWN_TOPIC_OR_PARTITION.0)
    {
        return Ok(BTreeMap::new());
    }
    Box::pin(restored_topics(&admin.client)).await.map_err(|error| {
        failure!(
            "cannot determine which topics were restored from a bucket, which needs Read on {}: {error}",
            klamm_remote_metadata::TOPIC
        )
    })
}

/// Returns whether each partition is known to end at its offset in `ends`, or at 0 if it has none there.
pub(super) async fn ends_at(
    admin: &Admin,
    topic: &str,
    count: i32,
    ends: &BTreeMap<i32, i64>,
) -> Result<bool, ClientError> {
    let partitions = (0..count).map(|index| TopicPartition::new(topic, index)).collect();
    let listed = list_offsets(admin, &partitions, LATEST_TIMESTAMP).await?;
    Ok(partitions.iter().all(|partition| {
        let expected = ends.get(&partition.partition.0).copied().unwrap_or(0);
        matches!(listed.get(partition), Some(Ok(end)) if end.offset == expected)
    }))
}

pub(super) async fn list_offsets(
    admin: &Admin,
    partitions: &BTreeSet<TopicPartition>,
    timestamp: i64,
) -> Result<ListedOffsets, ClientError> {
    let queries: Vec<_> = partitions
        .iter()
        .map(|partition| (partition.clone(), timestamp))
        .collect();
    list_offsets_at(admin, &queries).await
}

/// Looks up a separate timestamp in each partition.
pub(super) async fn list_offsets_at(
    admin: &Admin,
    queries: &[(TopicPartition, i64)],
) -> Result<ListedOffsets, ClientError> {
    let mut listed = ListedOffsets::new();
    for queries in queries.chunks(LISTED_PARTITIONS_MAX) {
        let timestamps = queries.iter().cloned().collect();
        listed.extend(
            admin
                .client
                .list_available_offsets(&timestamps, IsolationLevel::ReadUncommitted)
                .await?,
        );
    }
    Ok(listed)
}

/// Returns whether a topic holds the brokers' state, so that its partition count must never change. Kafka does not flag the
/// metadata topic of tiered storage as internal.
pub(super) fn is_internal(topic: &str) -> bool {
    topic_filter::is_internal(topic)
        || [klamm_remote_metadata::TOPIC, HISTORY_TOPIC, "__cluster_metadata"].contains(&topic)
}

/// Returns the IDs of those `described` topics whose restore is, or may be, unfinished.
pub(super) async fn find_unfinished_restores(
    admin: &Admin,
    topics: &Topics,
    described: &BTreeMap<String, VisibleOverrides>,
) -> BTreeSet<Uuid> {
    let mut ids = BTreeSet::new();
    for (name, overrides) in described {
        if has_restore_overrides(overrides) {
            ids.extend(topics.get(name).map(|topic| topic.id));
        }
    }
    // An operator may set the same overrides to make a topic read-only.
    if !ids.is_empty() {
        let uploaded = Box::pin(uploaded_topics(&admin.client)).await.unwrap_or_default();
        ids.retain(|id| !uploaded.contains(id));
    }
    ids
}

/// Returns whether a topic has the overrides with which `klamm remote restore` rejects producers until it has finished.
fn has_restore_overrides(overrides: &VisibleOverrides) -> bool {
    let local_retention = [keys::LOCAL_RETENTION_MS.name(), keys::LOCAL_RETENTION_BYTES.name()];
    is_tiered(overrides)
        && has_override(overrides, keys::MAX_MESSAGE_BYTES.name(), "0")
        && has_override(overrides, keys::CLEANUP_POLICY.name(), "delete")
        && local_retention.iter().any(|key| has_override(overrides, key, "-2"))
}

fn is_tiered(overrides: &VisibleOverrides) -> bool {
    has_override(overrides, keys::REMOTE_STORAGE_ENABLE.name(), "true")
}

pub(super) fn has_override(overrides: &VisibleOverrides, key: &str, value: &str) -> bool {
    overrides.get(key).and_then(Option::as_deref) == Some(value)
}

/// Returns the reason for which a topic in the state [`Origin::Restoring`] is neither exported nor changed.
pub(super) fn unfinished_restore(topic: &str) -> String {
    format!(
        "the restore of topic {topic} is unfinished; finish klamm remote restore first (if you made it \
         read-only yourself, set max.message.bytes=1)"
    )
}

/// Topics that are not internal, but that the brokers of a new cluster may already have created.
const BROKER_CREATED_TOPICS: [&str; 2] = ["__klamm_audit", "__CruiseControlMetrics"];
const LISTED_PARTITIONS_MAX: usize = 20_000;
