//! The true state of the cluster over time: the metadata that each node has published, observed without any request.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use klamm_metadata::{MetadataImage, PartitionRegistration};
use klamm_quorum::PublishedImage;
use klamm_types::NodeId;
use parking_lot::Mutex;

/// Clones share the same state.
#[derive(Clone, Debug, Default)]
pub struct Timeline(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    by_node: BTreeMap<NodeId, Vec<Entry>>,
    /// The images that were the newest in the cluster when they were published.
    newest: Vec<Entry>,
}

#[derive(Clone, Debug)]
struct Entry {
    at_ms: u64,
    published: Arc<PublishedImage>,
}

impl Timeline {
    pub fn record(&self, at_ms: u64, node: NodeId, published: &PublishedImage) {
        let mut state = self.0.lock();
        let entry = Entry {
            at_ms,
            published: Arc::new(published.clone()),
        };
        if state
            .newest
            .last()
            .is_none_or(|last| last.published.last_offset < published.last_offset)
        {
            state.newest.push(entry.clone());
        }
        state.by_node.entry(node).or_default().push(entry);
    }

    pub(crate) fn newest(&self) -> Arc<PublishedImage> {
        self.0
            .lock()
            .newest
            .last()
            .expect("a node has started")
            .published
            .clone()
    }

    /// Returns the facts that have been true without interruption since `since_ms`. A command reads the cluster in several
    /// steps, so only these facts can contradict its result.
    pub(super) fn lasting_facts(&self, since_ms: u64, facts: impl Fn(&MetadataImage) -> Facts) -> Facts {
        let state = self.0.lock();
        let first = state
            .newest
            .partition_point(|entry| entry.at_ms < since_ms)
            .saturating_sub(1);
        let all = state.newest[first..].iter().map(|entry| facts(&entry.published.image));
        all.reduce(|lasting, next| &lasting & &next).unwrap_or_default()
    }

    /// Returns the last time at which `condition` was true on any node, or `u64::MAX` if it still is. A stopped node keeps
    /// its last metadata.
    pub(super) fn last_true_ms(&self, condition: impl Fn(&MetadataImage) -> bool) -> Option<u64> {
        let last_on_node = |entries: &Vec<Entry>| {
            let index = entries.iter().rposition(|entry| condition(&entry.published.image))?;
            Some(entries.get(index + 1).map_or(u64::MAX, |next| next.at_ms))
        };
        self.0.lock().by_node.values().filter_map(last_on_node).max()
    }
}

/// Sentences about the state of the cluster.
pub(super) type Facts = BTreeSet<String>;

/// Returns `TOPIC-PARTITION text` for each partition that meets `condition`, which also receives the topic's name.
pub(super) fn partition_facts(
    image: &MetadataImage,
    text: &str,
    condition: impl Fn(&str, &PartitionRegistration) -> bool,
) -> Facts {
    let mut facts = Facts::new();
    for topic in image.topics.iter() {
        for (id, partition) in &topic.partitions {
            if condition(&topic.name, partition) {
                facts.insert(format!("{}-{} {text}", topic.name, id.0));
            }
        }
    }
    facts
}
