//! Computes the consumer lag, in records and in seconds, of the groups that this broker coordinates.
//!
//! Lag is computed only when metrics are scraped, using requests over the inter-broker listener. Coordinators supply the
//! committed offsets. Partition leaders supply the end offsets, and how long the first unread record has waited.
//!
//! Metric names follow kafka_exporter and KMinion. An additional
//! metric reports the lag in seconds. Lag that cannot be determined is omitted, and the omissions are counted.

use std::collections::BTreeMap;
use std::pin::pin;
use std::time::Duration;

use klamm_channels::BrokerChannels;
use klamm_client::{ClientError, GroupPosition, UnreadRecords, fetch_group_positions};
use klamm_io::metrics::{Collect, GROUP_LABEL_BYTES_MAX, Labels, Sample};
use klamm_io::{Io, Monotonic, time};
use klamm_quorum::MetadataCache;
use klamm_types::NodeId;
use parking_lot::Mutex;

use crate::metrics::{
    KMINION_LAG, KMINION_OFFSET_SUM, KMINION_TOPIC_LAG, LAG, LAG_SECONDS, LAG_SUM, OFFSET, OFFSET_SUM, UNKNOWN,
};

/// Returns whether a log directory of this broker hangs. Must not block.
pub type DiskHangCheck = dyn Fn() -> bool + Send + Sync;

#[derive(Debug)]
pub struct GroupLags {
    io: Io,
    node_id: NodeId,
    metadata: MetadataCache,
    brokers: BrokerChannels,
    /// The most recently computed lag, or `None` if the groups could not be queried.
    latest: Mutex<Option<Vec<GroupLag>>>,
    /// The time of the last refresh. The mutex is held for the duration of a refresh.
    refreshed_at: tokio::sync::Mutex<Option<Monotonic>>,
}

#[derive(Debug)]
struct GroupLag {
    position: GroupPosition,
    /// The records that the group has not read, or `None` if the partition leader did not report them.
    unread: Option<UnreadRecords>,
}

impl GroupLags {
    /// Creates the collector. `brokers` must use the inter-broker listener.
    pub fn new(io: &Io, node_id: NodeId, metadata: MetadataCache, brokers: BrokerChannels) -> Self {
        Self {
            io: io.clone(),
            node_id,
            metadata,
            brokers,
            latest: Mutex::default(),
            refreshed_at: tokio::sync::Mutex::default(),
        }
    }

    /// Refreshes the lag unless it is still fresh. Lag that cannot be determined in time is omitted.
    pub async fn refresh(&self, is_disk_hung: &DiskHangCheck) {
        let mut refreshed_at = self.refreshed_at.lock().await;
        let now = self.io.clock.monotonic();
        if refreshed_at.is_some_and(|at| now.since(at) < CACHE_DURATION) {
            return;
        }
        let result = match run_with_time_limit(self.compute(), is_disk_hung).await {
            Some(Ok(result)) => Some(result),
            Some(Err(error)) => {
                tracing::warn!(%error, "cannot compute consumer lag");
                None
            }
            None => {
                tracing::warn!("cannot compute consumer lag: requests to brokers timed out");
                None
            }
        };
        *self.latest.lock() = result;
        *refreshed_at = Some(self.io.clock.monotonic());
    }

    async fn compute(&self) -> Result<Vec<GroupLag>, ClientError> {
        let position = fetch_group_positions(&self.brokers, self.node_id.0, |_| true).await?;
        let unread = self.brokers.find_unread_records(&position).await;
        let lag = |position: GroupPosition| GroupLag {
            unread: position.find_in(&unread).ok(),
            position,
        };
        // Skip deleted topics, because their committed offsets are removed only shortly after the deletion.
        let published = self.metadata.load();
        let exists = |position: &GroupPosition| published.image.topics.get_by_name(&position.partition.topic).is_some();
        Ok(position.into_iter().filter(exists).map(lag).collect())
    }
}

impl Collect for GroupLags {
    fn collect(&self, samples: &mut Vec<Sample>) {
        /// The totals for one group and topic: the lag, which is `None` unless it is known for all partitions, and the sum
        /// of the offsets.
        type Sums = (Option<i64>, i64);
        let latest = self.latest.lock();
        let is_exported = |lag: &&GroupLag| lag.position.group.len() <= GROUP_LABEL_BYTES_MAX;
        let unknown = latest.as_ref().map_or(1, |all| {
            all.iter()
                .filter(|lag| lag.unread.is_none() || !is_exported(lag))
                .count()
        });
        samples.push(Sample::count(&UNKNOWN, Vec::new(), unknown));
        let mut sums: BTreeMap<(&str, &str), Sums> = BTreeMap::new();
        for GroupLag { position, unread } in latest.iter().flatten().filter(is_exported) {
            let lag = unread.map(|unread| position.lag(&unread));
            let group = &*position.group;
            let topic = position.partition.topic.as_str();
            let partition = position.partition.partition.to_string();
            let labels = |names: [&'static str; 3]| -> Labels {
                let values = [group.to_owned(), topic.to_owned(), partition.clone()];
                names.into_iter().zip(values).collect()
            };
            let mut gauge = |metric, names, value| samples.push(Sample::gauge(metric, labels(names), value));
            gauge(&OFFSET, EXPORTER, position.offset);
            if let Some((records, wait)) = lag {
                gauge(&LAG, EXPORTER, records);
                if let Some(wait) = wait {
                    gauge(&LAG_SECONDS, EXPORTER, wait.seconds().round() as i64);
                }
                gauge(&KMINION_LAG, KMINION, records);
            }
            // The sums saturate, because a client may commit an arbitrarily large offset.
            let sum = sums.entry((group, topic)).or_insert((Some(0), 0));
            let records = sum.0.zip(lag).map(|(sum, (records, _))| sum.saturating_add(records));
            *sum = (records, sum.1.saturating_add(position.offset));
        }
        for ((group, topic), (records, offsets)) in sums {
            let labels = |names: [&'static str; 3]| -> Labels {
                vec![(names[0], group.to_owned()), (names[1], topic.to_owned())]
            };
            let mut gauge = |metric, names, value| samples.push(Sample::gauge(metric, labels(names), value));
            gauge(&OFFSET_SUM, EXPORTER, offsets);
            gauge(&KMINION_OFFSET_SUM, KMINION, offsets);
            if let Some(records) = records {
                gauge(&LAG_SUM, EXPORTER, records);
                gauge(&KMINION_TOPIC_LAG, KMINION, records);
            }
        }
    }
}

/// Returns `None` if `work` times out. The limit is one second while a disk hangs, because a request may then be on a blocked
/// network thread, and the operator needs the other metrics.
async fn run_with_time_limit<F: Future>(work: F, is_disk_hung: &DiskHangCheck) -> Option<F::Output> {
    let mut work = pin!(work);
    for _ in 0..REFRESH_TIMEOUT.as_secs() {
        let output = time::timeout(Duration::from_secs(1), work.as_mut()).await.ok();
        if output.is_some() || is_disk_hung() {
            return output;
        }
    }
    None
}

/// The label names that kafka_exporter and KMinion use for the group, the topic and the partition.
const EXPORTER: [&str; 3] = ["consumergroup", "topic", "partition"];
const KMINION: [&str; 3] = ["group_id", "topic_name", "partition_id"];

/// How long computed lag is reused, so that concurrent or closely spaced scrapes share one computation.
const CACHE_DURATION: Duration = Duration::from_secs(1);
/// The time limit of a refresh. It is below the common scrape timeout of ten seconds.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(7);
const _: () = assert!(REFRESH_TIMEOUT.as_millis() > klamm_channels::UNREAD_QUERY_TIMEOUT.as_millis());

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refresh_is_abandoned_early_only_while_a_disk_hangs() {
        let test = async {
            let slow = time::sleep(Duration::from_millis(1100));
            assert_eq!(run_with_time_limit(slow, &|| false).await, Some(()));
            let blocked = time::sleep(REFRESH_TIMEOUT - Duration::from_secs(1));
            assert_eq!(run_with_time_limit(blocked, &|| true).await, None);
        };
        klamm_io::block_on(test).unwrap();
    }
}
