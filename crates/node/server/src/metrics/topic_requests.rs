//! Counts the appends and reads of each topic, those that failed, and rejected and converted records, as
//! Kafka's `BrokerTopicMetrics` does.
//!
//! A count takes one uncontended lock and one hash lookup. A topic has series from its first use until it is deleted.

use std::collections::BTreeMap;
use std::sync::Arc;

use foldhash::fast::FixedState;
use hashbrown::HashMap;
use klamm_io::Metrics;
use klamm_io::metrics::{Collect, Labels, Sample};
use klamm_log::AppendInfo;
use klamm_quorum::MetadataCache;
use klamm_replica::Partition;
use klamm_types::{ErrorCode, TopicName, Uuid};
use parking_lot::Mutex;

use super::Striped;
use crate::error_code::Failure;

pub(crate) struct TopicRequestCounts {
    /// Whether the node exposes metrics. Nothing is counted otherwise.
    is_enabled: bool,
    metadata: MetadataCache,
    stripes: Striped<Mutex<Stripe>>,
}

#[derive(Default)]
struct Stripe {
    topics: HashMap<Uuid, Counts, FixedState>,
    /// The sum of the counts of deleted topics, which stays part of the broker's total.
    deleted: Counts,
}

#[derive(Clone, Copy, Default)]
struct Counts {
    produces: u64,
    failed_produces: u64,
    rejected_bytes: u64,
    converted_records: u64,
    fetches: u64,
    failed_fetches: u64,
}

impl TopicRequestCounts {
    pub(super) fn register(metrics: &Metrics, metadata: MetadataCache, is_enabled: bool) -> Arc<Self> {
        let counts = Arc::new(Self {
            is_enabled,
            metadata,
            stripes: Striped::default(),
        });
        metrics.register(&counts);
        counts
    }

    /// Counts the append of a batch of `bytes`.
    pub(crate) fn count_produce(&self, partition: &Partition, bytes: usize, result: Result<&AppendInfo, ErrorCode>) {
        self.update(partition, |counts| {
            counts.produces += 1;
            match result {
                Ok(info) if info.is_converted => {
                    counts.converted_records += (info.last_offset - info.first_offset + 1).unsigned_abs();
                }
                Ok(_) => {}
                Err(ErrorCode::MESSAGE_TOO_LARGE) => counts.rejected_bytes += bytes as u64,
                Err(error) => counts.failed_produces += u64::from(is_failed_produce(error)),
            }
        });
    }

    /// Counts a partition in a fetch response, unless the partition was not read from a local log.
    pub(crate) fn count_fetch(&self, partition: Option<&Partition>, failure: Option<&Failure>) {
        let Some(partition) = partition else { return };
        self.update(partition, |counts| {
            counts.fetches += 1;
            counts.failed_fetches += u64::from(failure.is_some_and(|failure| is_failed_fetch(failure.code)));
        });
    }

    fn update(&self, partition: &Partition, update: impl FnOnce(&mut Counts)) {
        if !self.is_enabled {
            return;
        }
        let mut stripe = self.stripes.local().lock();
        if let Some(counts) = stripe.topics.get_mut(&partition.topic_id()) {
            return update(counts);
        }
        // Remove deleted topics before the table grows, so that it stays small even if the metrics are never read.
        if stripe.topics.len() == stripe.topics.capacity() {
            self.remove_deleted(&mut stripe);
            let remaining = stripe.topics.len();
            stripe.topics.reserve(remaining);
        }
        update(stripe.topics.entry(partition.topic_id()).or_default());
    }

    fn remove_deleted(&self, stripe: &mut Stripe) {
        let published = self.metadata.load();
        let Stripe { topics, deleted } = stripe;
        for (_, counts) in topics.extract_if(|id, _| published.image.topics.get(*id).is_none()) {
            deleted.add(counts);
        }
    }
}

impl Collect for TopicRequestCounts {
    fn collect(&self, samples: &mut Vec<Sample>) {
        let published = self.metadata.load();
        let mut total = Counts::default();
        let mut topics: BTreeMap<&TopicName, Counts> = BTreeMap::new();
        for stripe in self.stripes.iter() {
            // Work on a copy, because a network thread waits while the lock is held.
            let (copy, deleted) = {
                let stripe = stripe.lock();
                (stripe.topics.clone(), stripe.deleted)
            };
            total.add(deleted);
            for (id, counts) in copy {
                total.add(counts);
                if let Some(topic) = published.image.topics.get(id) {
                    topics.entry(&topic.name).or_default().add(counts);
                }
            }
        }
        total.collect(&Vec::new(), samples);
        for (topic, counts) in topics {
            counts.collect(&vec![("topic", topic.to_string())], samples);
        }
    }
}

impl Counts {
    fn add(&mut self, other: Self) {
        self.produces += other.produces;
        self.failed_produces += other.failed_produces;
        self.rejected_bytes += other.rejected_bytes;
        self.converted_records += other.converted_records;
        self.fetches += other.fetches;
        self.failed_fetches += other.failed_fetches;
    }

    fn collect(self, labels: &Labels, samples: &mut Vec<Sample>) {
        for (metric, count) in [
            (&super::PRODUCES, self.produces),
            (&super::FAILED_PRODUCES, self.failed_produces),
            (&super::REJECTED_BYTES, self.rejected_bytes),
            (&super::PRODUCE_CONVERSIONS, self.converted_records),
            (&super::FETCH_CONVERSIONS, 0),
            (&super::FETCHES, self.fetches),
            (&super::FAILED_FETCHES, self.failed_fetches),
        ] {
            samples.push(Sample::counter(metric, labels.clone(), count));
        }
    }
}

/// Returns whether Kafka's `ReplicaManager` counts an append with this result as failed.
fn is_failed_produce(error: ErrorCode) -> bool {
    !matches!(
        error,
        ErrorCode::NONE
            | ErrorCode::UNKNOWN_TOPIC_OR_PARTITION
            | ErrorCode::UNKNOWN_TOPIC_ID
            | ErrorCode::NOT_LEADER_OR_FOLLOWER
            | ErrorCode::MESSAGE_TOO_LARGE
            | ErrorCode::RECORD_LIST_TOO_LARGE
            | ErrorCode::CORRUPT_MESSAGE
            | ErrorCode::KAFKA_STORAGE_ERROR
    )
}

/// Returns whether Kafka's `ReplicaManager` counts a read with this error as failed.
fn is_failed_fetch(error: ErrorCode) -> bool {
    !matches!(
        error,
        ErrorCode::UNKNOWN_TOPIC_OR_PARTITION
            | ErrorCode::UNKNOWN_TOPIC_ID
            | ErrorCode::INCONSISTENT_TOPIC_ID
            | ErrorCode::NOT_LEADER_OR_FOLLOWER
            | ErrorCode::UNKNOWN_LEADER_EPOCH
            | ErrorCode::FENCED_LEADER_EPOCH
            | ErrorCode::REPLICA_NOT_AVAILABLE
            | ErrorCode::OFFSET_OUT_OF_RANGE
            | ErrorCode::KAFKA_STORAGE_ERROR
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn routine_errors_do_not_count_as_failures() {
        for (error, fails_produce, fails_fetch) in [
            (ErrorCode::NOT_LEADER_OR_FOLLOWER, false, false),
            (ErrorCode::KAFKA_STORAGE_ERROR, false, false),
            (ErrorCode::CORRUPT_MESSAGE, false, true),
            (ErrorCode::UNKNOWN_SERVER_ERROR, true, true),
        ] {
            let actual = (is_failed_produce(error), is_failed_fetch(error));
            assert_eq!(actual, (fails_produce, fails_fetch), "{error}");
        }
    }
}
