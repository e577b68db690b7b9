//! The number of records in each topic, from the start and end offsets of its partitions (ListOffsets).
//!
//! Brokers do not count records, so transaction markers, aborted records and the offsets that compaction has removed count too.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;
use klamm_client::{ClientError, EARLIEST_TIMESTAMP, IsolationLevel, LATEST_TIMESTAMP, list_at_leader};
use klamm_metadata::{MetadataImage, TopicImage};
use klamm_types::{NodeId, TopicPartition, Uuid};
use parking_lot::Mutex;

use super::Cluster;

#[derive(Default)]
pub(crate) struct RecordCounts(BTreeMap<Uuid, TopicCount>);

#[derive(Default)]
struct TopicCount {
    records: i64,
    /// The number of partitions whose leader has reported both offsets.
    partitions: usize,
}

impl RecordCounts {
    /// Returns the topic's count, or `None` if that of any partition is unknown.
    pub(crate) fn of(&self, topic: &TopicImage) -> Option<i64> {
        let count = self.0.get(&topic.id)?;
        (count.partitions == topic.partitions.len()).then_some(count.records)
    }
}

pub(super) async fn query(cluster: Cluster) -> RecordCounts {
    let published = cluster.published();
    let counts = Mutex::new(RecordCounts::default());
    let leaders = cluster.live_brokers().into_iter();
    // After an error, the leader's remaining partitions stay unknown.
    join_all(leaders.map(|leader| count_at_leader(&cluster, &published.image, leader, &counts))).await;
    counts.into_inner()
}

/// Queries a leader in batches, which limits the memory and lets pages run in between.
async fn count_at_leader(
    cluster: &Cluster,
    image: &MetadataImage,
    leader: NodeId,
    counts: &Mutex<RecordCounts>,
) -> Result<(), ClientError> {
    let mut batch = Vec::new();
    for topic in image.topics.iter() {
        for (partition, registration) in topic.partitions.iter() {
            if registration.leader == leader {
                let name = TopicPartition {
                    topic: topic.name.clone(),
                    partition: *partition,
                };
                batch.push((topic.id, name));
            }
            if batch.len() == REQUEST_PARTITIONS {
                count_batch(cluster, leader, &batch, counts).await?;
                batch.clear();
            }
        }
    }
    if !batch.is_empty() {
        count_batch(cluster, leader, &batch, counts).await?;
    }
    Ok(())
}

async fn count_batch(
    cluster: &Cluster,
    leader: NodeId,
    batch: &[(Uuid, TopicPartition)],
    counts: &Mutex<RecordCounts>,
) -> Result<(), ClientError> {
    let partitions: BTreeSet<&TopicPartition> = batch.iter().map(|(_, partition)| partition).collect();
    let isolation = IsolationLevel::ReadUncommitted;
    let starts = list_at_leader(&cluster.brokers, leader.0, &partitions, EARLIEST_TIMESTAMP, isolation).await?;
    let ends = list_at_leader(&cluster.brokers, leader.0, &partitions, LATEST_TIMESTAMP, isolation).await?;
    let mut counts = counts.lock();
    for (topic_id, partition) in batch {
        if let (Some(Ok(start @ 0..)), Some(Ok(end @ 0..))) = (starts.get(partition), ends.get(partition)) {
            let count = counts.0.entry(*topic_id).or_default();
            count.records = count.records.saturating_add((end - start).max(0));
            count.partitions += 1;
        }
    }
    Ok(())
}

const REQUEST_PARTITIONS: usize = 2_000;
