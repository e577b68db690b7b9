//! Fits replayed records to the topic that receives them, so that no key is split over partitions and retention does not
//! delete a record on arrival. The reasons for rejecting a record are lowercase clauses that name an option.
//!
//! Without a partitioning option, a keyed record is written only to the partition that its key hashes to. Partition counts
//! cannot establish this, because the source may have been expanded or written with another partitioner.

use std::time::Duration;

use jiff::Timestamp;
use klamm_client::{ProducerRecord, partition_for_key, resource_type};
use klamm_io::Monotonic;
use klamm_types::ErrorCode;

use super::find_topic;
use crate::failure::{Failure, Outcome, failure};
use crate::record_source::probe_topic;
use crate::terminal::{Terminal, printable};
use crate::verbs::{Session, reject_internal};

#[derive(Debug, clap::Args)]
pub(super) struct ReplayArgs {
    /// Ignore the records' partitions, and partition them by key
    #[arg(long)]
    pub(super) repartition: bool,
    /// Keep the records' partitions, even if their keys hash to other ones
    #[arg(long, conflicts_with = "repartition")]
    keep_partitions: bool,
    /// Replace the records' timestamps with the current time
    #[arg(long)]
    new_timestamps: bool,
    /// Keep timestamps that are older than the topic's retention
    #[arg(long, conflicts_with = "new_timestamps")]
    keep_timestamps: bool,
    /// Allow writing to an internal topic, such as the one that holds the cluster's schemas
    #[arg(long)]
    internal: bool,
}

pub(super) struct Destination<'a> {
    args: &'a ReplayArgs,
    session: &'a Session,
    topic: &'a str,
    /// The number of partitions, which is 0 while the topic does not exist.
    pub(super) partition_count: usize,
    /// The timestamp before which retention deletes a record, or `None` until a record needs it.
    timestamp_min: Option<i64>,
    counted_at: Monotonic,
}

impl<'a> Destination<'a> {
    pub(super) async fn find(args: &'a ReplayArgs, session: &'a Session, topic: &'a str) -> Result<Self, Failure> {
        let client = &session.admin.client;
        let count = find_topic(client, topic, false).await?;
        if !args.internal {
            Box::pin(reject_internal(client, &[topic], "write to")).await?;
        }
        Ok(Self {
            counted_at: client.io().clock.monotonic(),
            args,
            session,
            topic,
            partition_count: count.unwrap_or(0),
            timestamp_min: (args.keep_timestamps || args.new_timestamps).then_some(i64::MIN),
        })
    }

    /// Follows added partitions, as the topic's other producers do. Call it before each block of records.
    pub(super) async fn count_partitions(&mut self, terminal: &mut Terminal<'_>) -> Outcome {
        if self.partition_count == 0 || terminal.io.clock.monotonic().since(self.counted_at) < COUNT_INTERVAL {
            return Ok(());
        }
        let found = Box::pin(probe_topic(&self.session.admin.client, self.topic)).await;
        self.counted_at = terminal.io.clock.monotonic();
        let count = found.map_or(0, |topic| topic.partitions.len());
        // A lower count comes from a broker with stale metadata.
        if count > self.partition_count {
            self.partition_count = count;
            terminal.error_line(format!("Topic {} now has {count} partitions.", printable(self.topic)))?;
        }
        Ok(())
    }

    pub(super) fn describe_absence(&self) -> Failure {
        let topic = printable(self.topic);
        let cluster = self.session.cluster_option();
        failure!("Topic {topic} does not exist. To create it, run: klamm topic create {topic}{cluster}")
    }

    /// Looks up what [`Self::prepare`] needs for `record`. The broker creates a missing topic only now, so that invalid input
    /// creates none.
    pub(super) async fn inspect(&mut self, record: &ProducerRecord, terminal: &mut Terminal<'_>) -> Outcome {
        let topic = self.topic;
        if self.partition_count == 0 {
            let Some(count) = Box::pin(find_topic(&self.session.admin.client, topic, true)).await? else {
                return Err(self.describe_absence());
            };
            self.partition_count = count;
            terminal.error_line(format!("Created topic {topic}."))?;
        }
        if self.timestamp_min.is_none() && record.timestamp.is_some() {
            let retention_ms = Box::pin(self.find_retention_ms(terminal)).await?;
            let now_ms = terminal.io.clock.wall().0;
            self.timestamp_min = Some(retention_ms.map_or(i64::MIN, |ms| now_ms.saturating_sub(ms)));
        }
        Ok(())
    }

    /// Sets the partition and the timestamp of an inspected record. `selected_partition` is the argument of `--partition`.
    pub(super) fn prepare(&self, record: &mut ProducerRecord, selected_partition: Option<i32>) -> Result<(), String> {
        let topic = self.topic;
        record.partition = match (selected_partition, record.partition) {
            (None, Some(partition)) => Some(self.select_partition(partition, record.key.as_deref())?),
            _ => selected_partition,
        };
        record.timestamp = record.timestamp.filter(|_| !self.args.new_timestamps);
        match record.timestamp {
            Some(ms) if (0..self.timestamp_min.unwrap_or(0)).contains(&ms) => Err(format!(
                "its timestamp {} is older than the retention of {topic}, so the broker may delete it immediately; \
                 increase retention.ms, or use --new-timestamps or --keep-timestamps",
                Timestamp::from_millisecond(ms).unwrap_or_default()
            )),
            _ => Ok(()),
        }
    }

    /// Returns the destination's partition for a record that comes from `partition`.
    fn select_partition(&self, partition: i32, key: Option<&[u8]>) -> Result<i32, String> {
        let topic = self.topic;
        let count = self.partition_count;
        match key
            .filter(|_| !self.args.keep_partitions)
            .map(|key| partition_for_key(key, count))
        {
            Some(hashed) if self.args.repartition || hashed == partition => Ok(hashed),
            Some(hashed) => Err(format!(
                "it comes from partition {partition}, but its key belongs to partition {hashed} of {topic}; \
                 use --repartition to partition by key, or --keep-partitions"
            )),
            // Records without a key stay in order with the others of their partition.
            None if self.args.repartition => Ok(partition.rem_euclid(count.max(1) as i32)),
            None if (0..count as i32).contains(&partition) => Ok(partition),
            None => Err(format!(
                "topic {topic} has no partition {partition}; add partitions, or use --repartition"
            )),
        }
    }

    /// Returns `None` if the topic deletes no record because of its producer's timestamp.
    async fn find_retention_ms(&self, terminal: &mut Terminal<'_>) -> Result<Option<i64>, Failure> {
        let admin = &self.session.admin;
        let entries = match admin.describe_configs(resource_type::TOPIC, self.topic, false).await {
            Err(error) if error.code() == Some(ErrorCode::TOPIC_AUTHORIZATION_FAILED) => {
                terminal.error_line(format!(
                    "WARN Reading the retention of {} requires DescribeConfigs on it. Assuming Kafka's default of 7 days.",
                    printable(self.topic)
                ))?;
                return Ok(Some(DEFAULT_RETENTION_MS));
            }
            entries => entries?,
        };
        let value = |key: &str| entries.iter().find(|entry| entry.name == key)?.value.as_deref();
        let expires = value("cleanup.policy").is_none_or(|policy| policy.contains("delete"))
            && value("message.timestamp.type") != Some("LogAppendTime");
        let retention_ms = value("retention.ms").and_then(|text| text.parse::<i64>().ok());
        Ok(retention_ms.filter(|ms| expires && *ms >= 0))
    }
}

const COUNT_INTERVAL: Duration = Duration::from_secs(1);
const DEFAULT_RETENTION_MS: i64 = 7 * 24 * 60 * 60 * 1000;
