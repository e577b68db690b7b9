//! The lease holder's repairs that need no source: write barriers, interrupted topic creations, and obsolete history.

use klamm_client::ClientError;
use klamm_config::keys;
use klamm_metadata::ConfigResource;
use klamm_mirror::sync::{BARRIER, MARKER_KEY, SyncFinding, barrier_change, creation_marker};
use klamm_mirror::{Entry, Mirror, MirrorId, Record, TopicEntry, TopicLookup};

use super::configs::{self, TopicChanges};
use super::lease::LeaseView;
use super::round::local_error;
use crate::store::Store;

pub(super) struct Upkeep<'a> {
    pub(super) store: &'a Store,
    pub(super) lease: &'a LeaseView,
}

impl Upkeep<'_> {
    /// Repairs a mirror's topics, and returns the failures. It sends no request if they need no repair.
    pub(super) async fn repair_topics(&self, mirror: &Mirror) -> Vec<SyncFinding> {
        let mut problems = self.repair_barriers(mirror).await;
        if mirror.is_closed
            && let Err(error) = self.store_missing_entries(mirror.id).await
        {
            problems.push(local_error("store the state of new topics", &error));
        }
        problems
    }

    /// Deletes the records that an interrupted deletion of a mirror or a delayed write has left.
    pub(super) async fn prune_history(&self) -> Result<(), ClientError> {
        // The state is read last, so it contains every live mirror that has a record.
        let history = self.store.read_history().await?;
        let state = self.store.read().await?;
        if state.unreadable_keys().next().is_some() {
            return Ok(());
        }
        let tombstones: Vec<_> = history
            .keys()
            .filter(|key| state.mirror(key.mirror()).is_none())
            .cloned()
            .map(Record::tombstone)
            .collect();
        self.store.append(&tombstones).await
    }

    /// Stores the entries of the topics that were created just before a cutover, so that a repeated cutover includes them.
    async fn store_missing_entries(&self, mirror: MirrorId) -> Result<(), ClientError> {
        let published = self.lease.metadata.load();
        let state = self.lease.state();
        let marker = creation_marker(mirror);
        let mut entries = Vec::new();
        for topic in published
            .image
            .topics
            .iter()
            .filter(|topic| state.topic(topic.id) == TopicLookup::NotMirrored)
        {
            let resource = ConfigResource::topic(&topic.name);
            let value = |key| published.image.configs.get(&resource, key);
            if value(MARKER_KEY) == Some(&marker) && value(keys::topic::MAX_MESSAGE_BYTES.name()) == Some(BARRIER) {
                entries.push(Entry::Topic(TopicEntry::new(mirror, &topic.name, topic.id, None, None)));
            }
        }
        if !entries.is_empty() {
            self.store.write(&state, &entries).await?;
        }
        Ok(())
    }

    async fn repair_barriers(&self, mirror: &Mirror) -> Vec<SyncFinding> {
        if self.plan_barriers(mirror.id).is_empty() {
            return Vec::new();
        }
        let cluster = self.store.cluster();
        if let Err(error) = self.lease.prove_current(cluster).await {
            return vec![local_error("repair write barriers", &error)];
        }
        let changes = self.plan_barriers(mirror.id);
        let problems = configs::alter(cluster, &changes).await;
        if let Some((first, _)) = changes.first().filter(|_| problems.is_empty()) {
            tracing::warn!(
                mirror = mirror.name,
                topics = changes.len(),
                first,
                "reset max.message.bytes, which is 0 exactly while a topic is mirrored"
            );
        }
        problems
    }

    fn plan_barriers(&self, mirror: MirrorId) -> Vec<TopicChanges> {
        // The state must not be older than the configs, or the end of a cutover would look like a removed barrier.
        let published = self.lease.metadata.load();
        let Some(state) = self.lease.state_if_held() else {
            return Vec::new();
        };
        let changes = state.topics_of(mirror).filter_map(|entry| {
            let topic = &published.image.topics.get(entry.topic_id)?.name;
            let current = published
                .image
                .configs
                .get(&ConfigResource::topic(topic), keys::topic::MAX_MESSAGE_BYTES.name());
            barrier_change(entry, current).map(|change| (topic.to_string(), vec![change]))
        });
        changes.collect()
    }
}
