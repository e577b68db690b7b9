//! Counts, for each topic, the partitions led by this broker that are under-replicated, being reassigned, or at or under
//! `min.insync.replicas`.
//!
//! Kafka has a series per partition for these metrics. Klamm reports the sum per topic, so that the number of series does
//! not depend on the number of partitions. A scrape examines only the topics that changed since the previous scrape.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use klamm_config::keys;
use klamm_io::Metrics;
use klamm_io::metrics::{Collect, Sample};
use klamm_metadata::{ConfigResource, TopicImage};
use klamm_quorum::MetadataCache;
use klamm_types::{NodeId, Uuid};
use parking_lot::Mutex;

use crate::config::DynamicConfigs;

pub(super) struct TopicIsrCounts {
    metadata: MetadataCache,
    configs: Arc<DynamicConfigs>,
    /// The results of the previous scrape, one for each topic.
    cache: Mutex<BTreeMap<Uuid, CachedCounts>>,
}

/// The counts of a topic, and the inputs from which they were computed.
struct CachedCounts {
    /// Identifies the version of the topic. Every change creates a new allocation while this reference exists.
    topic: Weak<TopicImage>,
    min_isr: usize,
    counts: Counts,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Counts {
    replicas: usize,
    in_sync_replicas: usize,
    under_replicated: usize,
    reassigning: usize,
    at_min_isr: usize,
    under_min_isr: usize,
}

impl TopicIsrCounts {
    pub(super) fn register(metrics: &Metrics, metadata: MetadataCache, configs: Arc<DynamicConfigs>) -> Arc<Self> {
        let counts = Arc::new(Self {
            metadata,
            configs,
            cache: Mutex::default(),
        });
        metrics.register(&counts);
        counts
    }
}

impl Collect for TopicIsrCounts {
    fn collect(&self, samples: &mut Vec<Sample>) {
        let published = self.metadata.load();
        let config = self.configs.node();
        let default_min_isr = usize::try_from(config.get(keys::MIN_INSYNC_REPLICAS)).unwrap_or(1);
        let mut cache = self.cache.lock();
        let previous = std::mem::take(&mut *cache);
        let mut at_min_isr = 0;
        let mut reassigning = 0;
        for (id, topic) in &published.image.topics.by_id {
            let resource = ConfigResource::topic(&topic.name);
            let key = keys::topic::MIN_INSYNC_REPLICAS;
            let configured = published.image.configs.get(&resource, key.name());
            let min_isr = configured.and_then(|value| value.trim().parse().ok());
            let min_isr = min_isr.unwrap_or(default_min_isr);
            let version = Arc::downgrade(topic);
            let counts = match previous.get(id) {
                Some(cached) if cached.topic.ptr_eq(&version) && cached.min_isr == min_isr => cached.counts,
                _ => count(topic, config.node_id(), min_isr),
            };
            let cached = CachedCounts {
                topic: version,
                min_isr,
                counts,
            };
            cache.insert(*id, cached);
            at_min_isr += counts.at_min_isr;
            reassigning += counts.reassigning;
            if counts.replicas > 0 {
                for (metric, count) in [
                    (&super::REPLICAS, counts.replicas),
                    (&super::IN_SYNC_REPLICAS, counts.in_sync_replicas),
                    (&super::UNDER_REPLICATED, counts.under_replicated),
                    (&super::AT_MIN_ISR, counts.at_min_isr),
                    (&super::UNDER_MIN_ISR, counts.under_min_isr),
                ] {
                    samples.push(Sample::count(metric, vec![("topic", topic.name.to_string())], count));
                }
            }
        }
        samples.push(Sample::count(&super::AT_MIN_ISR_PARTITIONS, Vec::new(), at_min_isr));
        samples.push(Sample::count(&super::REASSIGNING_PARTITIONS, Vec::new(), reassigning));
    }
}

fn count(topic: &TopicImage, leader: NodeId, min_isr: usize) -> Counts {
    let mut counts = Counts::default();
    for partition in topic.partitions.values().filter(|partition| partition.leader == leader) {
        // As for produce requests, the minimum is capped at the replication factor.
        let min_isr = min_isr.min(partition.replicas.len());
        counts.replicas += partition.replication_factor();
        counts.in_sync_replicas += partition.isr.len();
        counts.under_replicated += usize::from(partition.is_under_replicated());
        counts.reassigning += usize::from(partition.is_reassigning());
        counts.at_min_isr += usize::from(partition.isr.len() == min_isr);
        counts.under_min_isr += usize::from(partition.isr.len() < min_isr);
    }
    counts
}

#[cfg(test)]
mod tests {
    use klamm_builders::metadata_records;
    use klamm_metadata::{MetadataDelta, MetadataImage};
    use klamm_protocol::MetadataRecord;
    use klamm_protocol::messages::partition_record::PartitionRecord;

    use super::*;

    #[test]
    fn only_the_partitions_that_the_broker_leads_are_counted() {
        let topic_id = Uuid([7; 16]);
        let mut delta = MetadataDelta::new(MetadataImage::default());
        let topic = metadata_records::topic("t", topic_id);
        delta.replay(&topic).unwrap();
        for (partition_id, isr) in (0..).zip([vec![1, 2, 3], vec![1, 2], vec![1], vec![2]]) {
            let partition = PartitionRecord {
                partition_id,
                topic_id,
                replicas: vec![1, 2, 3],
                leader: isr[0],
                isr,
                ..Default::default()
            };
            delta.replay(&MetadataRecord::Partition(partition)).unwrap();
        }
        let topic = delta.image().topics.get(topic_id).unwrap();
        for (leader, min_isr, expected) in [
            (1, 2, (9, 1, 1)),
            (1, 5, (9, 1, 2)),
            (2, 1, (3, 1, 0)),
            (3, 2, (0, 0, 0)),
        ] {
            let counts = count(topic, NodeId(leader), min_isr);
            assert_eq!((counts.replicas, counts.at_min_isr, counts.under_min_isr), expected);
        }
    }
}
