//! The metrics that kafka_exporter derives from a Metadata response.
//!
//! One exporter reports the whole cluster, so exactly one broker must report each series. A partition's leader reports the
//! partition. The unfenced broker with the lowest ID reports the partitions without a leader, and the number of brokers.

use std::sync::Arc;

use klamm_io::Metrics;
use klamm_io::metrics::{Collect, Labels, Sample};
use klamm_metadata::{PartitionRegistration, TopicImage};
use klamm_quorum::MetadataCache;
use klamm_types::NodeId;

pub(super) struct KafkaExporterMetrics {
    node_id: NodeId,
    metadata: MetadataCache,
}

impl KafkaExporterMetrics {
    pub(super) fn register(metrics: &Metrics, node_id: NodeId, metadata: MetadataCache) -> Arc<Self> {
        let source = Arc::new(Self { node_id, metadata });
        metrics.register(&source);
        source
    }

    fn collect_topic(&self, topic: &TopicImage, is_lowest_broker: bool, samples: &mut Vec<Sample>) {
        for (id, partition) in topic.partitions.iter() {
            if partition.leader == self.node_id || is_lowest_broker && partition.leader == NodeId::NONE {
                let labels = vec![("topic", topic.name.to_string()), ("partition", id.to_string())];
                if id.0 == 0 {
                    samples.push(Sample::count(
                        &super::TOPIC_PARTITIONS,
                        labels[..1].to_vec(),
                        topic.partitions.len(),
                    ));
                }
                collect_partition(partition, labels, samples);
            }
        }
    }
}

impl Collect for KafkaExporterMetrics {
    fn collect(&self, samples: &mut Vec<Sample>) {
        let published = self.metadata.load();
        let unfenced = || {
            published
                .image
                .cluster
                .brokers
                .values()
                .filter(|broker| !broker.is_fenced)
        };
        let is_lowest_broker = unfenced().map(|broker| broker.id).min() == Some(self.node_id);
        if is_lowest_broker {
            samples.push(Sample::count(&super::BROKERS, Labels::new(), unfenced().count()));
        }
        let own = unfenced().find(|broker| broker.id == self.node_id);
        if let Some(endpoint) = own.and_then(|broker| broker.listeners.first()) {
            let address = format!("{}:{}", endpoint.host, endpoint.port);
            let labels = vec![("id", self.node_id.to_string()), ("address", address)];
            samples.push(Sample::gauge(&super::BROKER_INFO, labels, 1));
        }
        for topic in published.image.topics.iter() {
            self.collect_topic(topic, is_lowest_broker, samples);
        }
    }
}

fn collect_partition(partition: &PartitionRegistration, labels: Labels, samples: &mut Vec<Sample>) {
    let replicas = partition.replicas.len();
    let is_preferred = partition.replicas.first() == Some(&partition.leader);
    for (metric, count) in [
        (&super::PARTITION_REPLICAS, replicas),
        (&super::PARTITION_ISR, partition.isr.len()),
        (
            &super::PARTITION_UNDER_REPLICATED,
            (partition.isr.len() < replicas).into(),
        ),
        (&super::PARTITION_PREFERRED, is_preferred.into()),
    ] {
        samples.push(Sample::count(metric, labels.clone(), count));
    }
    if partition.leader != NodeId::NONE {
        samples.push(Sample::gauge(
            &super::PARTITION_LEADER,
            labels,
            partition.leader.0.into(),
        ));
    }
}
