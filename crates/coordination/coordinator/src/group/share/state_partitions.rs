//! The partitions for which a share group has state on the share coordinators, as stored in ShareGroupStatePartitionMetadata.
//!
//! ```text
//! subscribed ─► initializing ── the share coordinator has it ──► initialized: assignable to members
//!                    │                                               │
//!                    └─────── the group or its offsets are deleted ──┴──► deleting ── state deleted ──► removed
//! ```
//! The record is always written in full. It stores topic names as well as IDs, as Kafka's tools display them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use klamm_metadata::{MetadataImage, TopicImage};
use klamm_protocol::messages::share_group_state_partition_metadata_value::{
    ShareGroupStatePartitionMetadataValue, TopicInfo, TopicPartitionsInfo,
};
use klamm_types::{PartitionId, TopicIdPartition, Uuid};

/// A group's partitions, grouped by the status of their share state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct StatePartitions {
    pub(super) initializing: BTreeMap<Uuid, NamedPartitions>,
    pub(super) initialized: BTreeMap<Uuid, NamedPartitions>,
    pub(super) deleting: BTreeMap<Uuid, Arc<str>>,
}

/// A topic's name and a set of its partitions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct NamedPartitions {
    pub(super) name: Arc<str>,
    pub(super) partitions: BTreeSet<i32>,
}

impl StatePartitions {
    pub(super) fn from_record(value: &ShareGroupStatePartitionMetadataValue) -> Self {
        let topics = |topics: &[TopicPartitionsInfo]| {
            let topics = topics.iter().map(|topic| {
                let partitions = NamedPartitions {
                    name: topic.topic_name.as_str().into(),
                    partitions: topic.partitions.iter().copied().collect(),
                };
                (topic.topic_id, partitions)
            });
            topics.collect()
        };
        let deleting = value.deleting_topics.iter();
        Self {
            initializing: topics(&value.initializing_topics),
            initialized: topics(&value.initialized_topics),
            deleting: deleting
                .map(|topic| (topic.topic_id, topic.topic_name.as_str().into()))
                .collect(),
        }
    }

    pub(super) fn to_record(&self) -> ShareGroupStatePartitionMetadataValue {
        let topics = |topics: &BTreeMap<Uuid, NamedPartitions>| {
            let topics = topics.iter().map(|(topic_id, topic)| TopicPartitionsInfo {
                topic_id: *topic_id,
                topic_name: topic.name.to_string(),
                partitions: topic.partitions.iter().copied().collect(),
                ..Default::default()
            });
            topics.collect()
        };
        let deleting = self.deleting.iter().map(|(topic_id, name)| TopicInfo {
            topic_id: *topic_id,
            topic_name: name.to_string(),
            ..Default::default()
        });
        ShareGroupStatePartitionMetadataValue {
            initializing_topics: topics(&self.initializing),
            initialized_topics: topics(&self.initialized),
            deleting_topics: deleting.collect(),
            ..Default::default()
        }
    }

    /// Returns the partitions of a topic that can be assigned: those that exist and are initialized.
    pub(super) fn assignable<'a>(&'a self, topic: &TopicImage) -> impl Iterator<Item = TopicIdPartition> + use<'a> {
        let id = topic.id;
        let count = topic.partitions.len();
        let initialized = self.initialized.get(&id).map(|topic| &topic.partitions);
        let partitions = initialized.into_iter().flatten().copied();
        partitions
            .filter(move |partition| usize::try_from(*partition).is_ok_and(|partition| partition < count))
            .map(move |partition| key(id, partition))
    }

    /// Returns the number of [`Self::assignable`] partitions without visiting them.
    pub(super) fn assignable_count(&self, topic: &TopicImage) -> usize {
        let end = i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX);
        self.initialized.get(&topic.id).map_or(0, |initialized| {
            let partitions = &initialized.partitions;
            partitions.len() - partitions.range(..0).count() - partitions.range(end..).count()
        })
    }

    pub(super) fn is_initialized(&self, partition: TopicIdPartition) -> bool {
        let topic = self.initialized.get(&partition.topic_id);
        topic.is_some_and(|topic| topic.partitions.contains(&partition.partition.0))
    }

    /// Returns whether the partition was added to a topic that the group already consumed. Unlike Klamm, Kafka also treats
    /// a partition as added when the topic's first initialization is retried. Kafka then delivers all old records,
    /// regardless of the group's configuration.
    pub(super) fn is_added(&self, partition: TopicIdPartition) -> bool {
        let initializing = self.initializing.get(&partition.topic_id);
        self.initialized.contains_key(&partition.topic_id)
            || initializing.is_some_and(|topic| !topic.partitions.contains(&partition.partition.0))
    }

    /// Returns a copy with `partitions` marked as initializing. This cancels any pending deletion of their topics.
    pub(super) fn with_initializing(
        &self,
        partitions: impl IntoIterator<Item = TopicIdPartition>,
        image: &MetadataImage,
    ) -> Self {
        let mut after = self.clone();
        for partition in partitions {
            add(&mut after.initializing, partition, image);
            after.deleting.remove(&partition.topic_id);
        }
        after
    }

    /// Returns a copy with `partitions` marked as initialized.
    pub(super) fn with_initialized(
        &self,
        partitions: impl IntoIterator<Item = TopicIdPartition>,
        image: &MetadataImage,
    ) -> Self {
        let mut after = self.clone();
        for partition in partitions {
            add(&mut after.initialized, partition, image);
            remove(&mut after.initializing, partition);
        }
        after
    }

    /// Returns a copy in which `partitions`, whose initialization failed, are no longer marked as initializing.
    pub(super) fn without_initializing(&self, partitions: impl IntoIterator<Item = TopicIdPartition>) -> Self {
        let mut after = self.clone();
        for partition in partitions {
            remove(&mut after.initializing, partition);
        }
        after
    }

    /// Returns a copy with all topics marked as deleting, and the partitions to delete, including those of unfinished
    /// deletions. Unfinished deletions of topics that no longer exist are dropped, because the share coordinators
    /// remove that state themselves.
    pub(super) fn with_all_deleting(&self, image: &MetadataImage) -> (Self, BTreeSet<TopicIdPartition>) {
        let mut after = Self::default();
        let mut partitions = BTreeSet::new();
        for (topic_id, topic) in self.initialized.iter().chain(&self.initializing) {
            after.deleting.insert(*topic_id, topic.name.clone());
            partitions.extend(topic.partitions.iter().map(|partition| key(*topic_id, *partition)));
        }
        for topic in self.deleting.keys().filter_map(|topic_id| image.topics.get(*topic_id)) {
            after.deleting.insert(topic.id, (&*topic.name).into());
            partitions.extend(all_partitions(topic));
        }
        (after, partitions)
    }

    /// Returns a copy with the topic marked as deleting, and the partitions to delete. Returns `None` if there are no
    /// partitions to delete.
    pub(super) fn with_deleting(&self, topic: &TopicImage) -> Option<(Self, BTreeSet<TopicIdPartition>)> {
        let mut after = self.clone();
        if let Some(initialized) = after.initialized.remove(&topic.id) {
            let partitions = initialized.partitions.iter();
            let partitions = partitions.map(|partition| key(topic.id, *partition)).collect();
            after.deleting.insert(topic.id, initialized.name);
            return Some((after, partitions));
        }
        let is_deleting = self.deleting.contains_key(&topic.id);
        is_deleting.then(|| (after, all_partitions(topic).collect()))
    }

    /// Returns a copy without the pending deletions of `topics`, which have completed.
    pub(super) fn without_deleting(&self, topics: impl IntoIterator<Item = Uuid>) -> Self {
        let mut after = self.clone();
        for topic_id in topics {
            after.deleting.remove(&topic_id);
        }
        after
    }

    /// Returns a copy without any entries for the deleted `topics`.
    pub(super) fn without_topics(&self, topics: &BTreeSet<Uuid>) -> Self {
        let mut after = self.clone();
        after.initializing.retain(|topic_id, _| !topics.contains(topic_id));
        after.initialized.retain(|topic_id, _| !topics.contains(topic_id));
        after.deleting.retain(|topic_id, _| !topics.contains(topic_id));
        after
    }
}

pub(super) fn all_partitions(topic: &TopicImage) -> impl Iterator<Item = TopicIdPartition> + use<> {
    let id = topic.id;
    let count = i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX);
    (0..count).map(move |partition| key(id, partition))
}

pub(super) fn key(topic_id: Uuid, partition: i32) -> TopicIdPartition {
    TopicIdPartition {
        topic_id,
        partition: PartitionId(partition),
    }
}

fn add(topics: &mut BTreeMap<Uuid, NamedPartitions>, partition: TopicIdPartition, image: &MetadataImage) {
    let topic_id = partition.topic_id;
    let topic = topics.entry(topic_id).or_insert_with(|| NamedPartitions {
        name: image
            .topics
            .get(topic_id)
            .map_or_else(|| UNKNOWN_NAME.into(), |topic| (&*topic.name).into()),
        partitions: BTreeSet::new(),
    });
    topic.partitions.insert(partition.partition.0);
}

fn remove(topics: &mut BTreeMap<Uuid, NamedPartitions>, partition: TopicIdPartition) {
    if let Some(topic) = topics.get_mut(&partition.topic_id) {
        topic.partitions.remove(&partition.partition.0);
        if topic.partitions.is_empty() {
            topics.remove(&partition.topic_id);
        }
    }
}

/// The placeholder name of a deleted topic, as in Kafka.
const UNKNOWN_NAME: &str = "<UNKNOWN>";
