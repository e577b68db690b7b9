//! The table of this broker's partitions, indexed by topic name and by topic ID.
//!
//! Every produce and fetch reads it, and only metadata changes modify it. Readers see an immutable table, and the
//! single writer publishes a new one. A recreated topic has a new ID, so a lookup by ID never returns another topic of
//! the same name.

use std::collections::BTreeMap;
use std::sync::Arc;

use arc_swap::ArcSwap;
use foldhash::fast::FixedState;
use imbl::GenericHashMap;
use imbl::shared_ptr::DefaultSharedPtr;
use klamm_types::{PartitionId, TopicName, Uuid};

use crate::partition::Partition;

#[derive(Debug, Default)]
pub(crate) struct TopicTable(ArcSwap<Tables>);

#[derive(Clone, Debug, Default)]
struct Tables {
    by_name: TopicMap<TopicName>,
    by_id: TopicMap<Uuid>,
    partitions_count: usize,
}

/// A map whose clones share structure, so that a change does not copy the entries of other topics.
type TopicMap<K> = GenericHashMap<K, Arc<HostedTopic>, FixedState, DefaultSharedPtr>;

/// One topic's partitions on this broker.
#[derive(Clone, Debug)]
struct HostedTopic {
    name: TopicName,
    id: Uuid,
    /// Indexed by partition; `None` for partitions that are not hosted here.
    partitions: Vec<Option<Arc<Partition>>>,
}

/// A set of table changes that is published atomically.
#[derive(Debug)]
pub(crate) struct TopicTableChange<'a> {
    table: &'a TopicTable,
    tables: Tables,
    /// The changed topics, each copied once.
    changed: BTreeMap<Uuid, HostedTopic>,
}

impl TopicTable {
    pub(crate) fn named(&self, topic: &str, partition: PartitionId) -> Option<Arc<Partition>> {
        self.0.load().by_name.get(topic)?.partition(partition)
    }

    pub(crate) fn identified(&self, topic: Uuid, partition: PartitionId) -> Option<Arc<Partition>> {
        self.0.load().by_id.get(&topic)?.partition(partition)
    }

    pub(crate) fn partitions_count(&self) -> usize {
        self.0.load().partitions_count
    }

    /// All partitions, by topic name and index.
    pub(crate) fn all(&self) -> Vec<Arc<Partition>> {
        let tables = self.0.load();
        let mut topics: Vec<&Arc<HostedTopic>> = tables.by_name.values().collect();
        topics.sort_unstable_by(|a, b| a.name.cmp(&b.name));
        topics
            .iter()
            .flat_map(|topic| topic.partitions.iter().flatten().cloned())
            .collect()
    }

    /// Starts a change. Only one task changes the table, so publishing a change never overwrites a concurrent one.
    pub(crate) fn change(&self) -> TopicTableChange<'_> {
        TopicTableChange {
            table: self,
            tables: (**self.0.load()).clone(),
            changed: BTreeMap::new(),
        }
    }
}

impl HostedTopic {
    fn partition(&self, partition: PartitionId) -> Option<Arc<Partition>> {
        let index = usize::try_from(partition.0).ok()?;
        self.partitions.get(index)?.clone()
    }
}

impl TopicTableChange<'_> {
    pub(crate) fn insert(&mut self, partition: Arc<Partition>) {
        let id = partition.topic_id();
        let topic = self
            .changed
            .entry(id)
            .or_insert_with(|| match self.tables.by_id.get(&id) {
                Some(hosted) => HostedTopic::clone(hosted),
                None => HostedTopic {
                    name: partition.name().topic.clone(),
                    id,
                    partitions: Vec::new(),
                },
            });
        let index = usize::try_from(partition.name().partition.0).expect("a partition index must not be negative");
        if topic.partitions.len() <= index {
            topic.partitions.resize(index + 1, None);
        }
        let replaced = topic.partitions[index].replace(partition);
        self.tables.partitions_count += usize::from(replaced.is_none());
    }

    /// Removes and returns one partition.
    pub(crate) fn remove(&mut self, topic_id: Uuid, partition: PartitionId) -> Option<Arc<Partition>> {
        // Most changes concern partitions of other brokers, for which the topic need not be copied.
        self.tables.by_id.get(&topic_id)?.partition(partition)?;
        let index = usize::try_from(partition.0).ok()?;
        let removed = self.edit(topic_id)?.partitions.get_mut(index)?.take()?;
        self.tables.partitions_count -= 1;
        Some(removed)
    }

    /// Removes a topic and returns its partitions.
    pub(crate) fn remove_topic(&mut self, topic_id: Uuid) -> Vec<Arc<Partition>> {
        let partitions = self.edit(topic_id).map(|topic| std::mem::take(&mut topic.partitions));
        let removed: Vec<_> = partitions.into_iter().flatten().flatten().collect();
        self.tables.partitions_count -= removed.len();
        removed
    }

    pub(crate) fn publish(mut self) {
        for (id, mut topic) in std::mem::take(&mut self.changed) {
            if topic.partitions.iter().all(Option::is_none) {
                self.remove_entries(&topic);
                continue;
            }
            topic.partitions.shrink_to_fit();
            let topic = Arc::new(topic);
            self.tables.by_name.insert(topic.name.clone(), topic.clone());
            self.tables.by_id.insert(id, topic);
        }
        self.table.0.store(Arc::new(self.tables));
    }

    fn edit(&mut self, topic_id: Uuid) -> Option<&mut HostedTopic> {
        let hosted = self.tables.by_id.get(&topic_id)?;
        Some(
            self.changed
                .entry(topic_id)
                .or_insert_with(|| HostedTopic::clone(hosted)),
        )
    }

    fn remove_entries(&mut self, topic: &HostedTopic) {
        self.tables.by_id.remove(&topic.id);
        // Remove the name only if it still refers to this topic ID, because a recreated topic may already use the name.
        if self
            .tables
            .by_name
            .get(&*topic.name)
            .is_some_and(|hosted| hosted.id == topic.id)
        {
            self.tables.by_name.remove(&*topic.name);
        }
    }
}
