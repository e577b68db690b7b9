//! Fits records to the topic that receives them, so that no key is split over partitions and retention does not
//! delete a record on arrival. The reasons for rejecting a record are lowercase clauses that name an option.
//!
//! Without a partitioning option, a keyed record is written only to the partition that the topic's own producers choose
//! for its key. Equal partition counts do not establish this, because the source may have been expanded or written by other clients.

use std::time::Duration;

use jiff::Timestamp;
use klamm_client::{ClientError, ProducerRecord, resource_type};
use klamm_io::Monotonic;
use klamm_record_text::{KeyHash, KeyOrigin, KeyPlacement, SampleDepth, SampledTopic, TopicSample};
use klamm_registry_client::RecordPart;
use klamm_types::{ErrorCode, TopicPartition};

use super::find_topic;
use super::subjects::find_envelope;
use crate::failure::{Failure, Outcome, bail, failure};
use crate::java;
use crate::record_source::probe_topic;
use crate::terminal::{Terminal, printable};
use crate::value_parsers::one_of;
use crate::verbs::{Session, reject_internal};

#[derive(Debug, clap::Args)]
pub(super) struct ReplayArgs {
    /// Ignore the records' partitions, and partition them by key
    #[arg(long)]
    pub(super) repartition: bool,
    /// Keep the records' partitions, even if their keys hash to other ones
    #[arg(long, conflicts_with = "repartition")]
    keep_partitions: bool,
    /// Hash the keys as Java (murmur2), librdkafka (crc32) or sarama (fnv1a) does [default: as the topic's own keys show]
    #[arg(long, value_name = "HASH", conflicts_with = "keep_partitions", value_parser = one_of(KeyHash::ALL.map(|hash| (hash.name(), hash))))]
    partitioner: Option<KeyHash>,
    /// Also write keys with another schema version or encoding than the topic's keys
    #[arg(long)]
    mix_keys: bool,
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
    pub(super) session: &'a Session,
    pub(super) topic: &'a str,
    /// The source of a copy, whose partitioner applies if the topic's own keys leave a choice.
    pub(super) source: Option<(&'a Session, &'a str)>,
    /// `None` if the user has allowed keys of any form.
    pub(super) key_origin: Option<KeyOrigin>,
    /// The partition counts with which Java's partitioner explains the dump so far, or `None` if the topic has its own partitioner.
    dump_counts: Option<Vec<usize>>,
    sample: Option<(SampleDepth, Result<TopicSample, ClientError>)>,
    /// The number of partitions, which is 0 while the topic does not exist.
    pub(super) partition_count: usize,
    /// The timestamp before which retention deletes a record, or `None` until a record needs it.
    timestamp_min: Option<i64>,
    /// The topic's partitioner, or `None` until a key needs it.
    placement: Option<KeyPlacement>,
    /// `None` until they are needed, and `Some(None)` if the user may not read them.
    configs: Option<Option<TopicConfigs>>,
    counted_at: Monotonic,
}

#[derive(Clone, Copy)]
pub(super) struct TopicConfigs {
    /// `None` if the topic deletes no record because of its producer's timestamp.
    retention_ms: Option<i64>,
    pub(super) is_compacted: bool,
    pub(super) batch_bytes_max: Option<usize>,
}

impl<'a> Destination<'a> {
    pub(super) async fn find(args: &'a ReplayArgs, session: &'a Session, topic: &'a str) -> Result<Self, Failure> {
        let client = &session.admin.client;
        let count = find_topic(client, topic, false).await?;
        if !args.internal {
            Box::pin(reject_internal(client, &[topic], "write to")).await?;
        }
        let parse = |name: &str| {
            let hash = KeyHash::from_name(name);
            hash.ok_or_else(|| failure!("The partitioner {name:?} is unknown. Use murmur2, crc32 or fnv1a."))
        };
        let configured = session.properties.get("partitioner").map(parse).transpose()?;
        Ok(Self {
            placement: args.partitioner.or(configured).map(KeyPlacement::from),
            source: None,
            key_origin: (!args.mix_keys).then(KeyOrigin::default),
            dump_counts: None,
            sample: None,
            configs: None,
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
    pub(super) async fn inspect(
        &mut self,
        record: &ProducerRecord,
        selected_partition: Option<i32>,
        terminal: &mut Terminal<'_>,
    ) -> Outcome {
        let topic = self.topic;
        if self.partition_count == 0 {
            let Some(count) = Box::pin(find_topic(&self.session.admin.client, topic, true)).await? else {
                return Err(self.describe_absence());
            };
            self.partition_count = count;
            terminal.error_line(format!("Created topic {topic}."))?;
        }
        let keeps_partition = selected_partition
            .or(record.partition.filter(|_| self.args.keep_partitions))
            .is_some();
        if self.placement.is_none() && record.key.is_some() && !keeps_partition {
            self.placement = Some(Box::pin(self.learn_placement()).await?);
        }
        let has_deepest_sample = matches!(self.sample, Some((SampleDepth::Keys, _)));
        if record.key.is_some() && self.key_origin.is_some() && !has_deepest_sample {
            let has_schema = find_envelope(record, RecordPart::Key).is_some();
            let depth = if has_schema && self.key_origin != Some(KeyOrigin::Unknown) {
                SampleDepth::Keys
            } else {
                SampleDepth::Values
            };
            // `prepare` reports a failure.
            let _ = self.sample(depth).await;
        }
        if self.timestamp_min.is_none() && record.timestamp.is_some() {
            let Some(TopicConfigs { retention_ms, .. }) = Box::pin(self.configs()).await? else {
                bail!(
                    "Checking that the retention of {topic} keeps old records requires DescribeConfigs on it. Without that \
                     permission, add --keep-timestamps or --new-timestamps."
                );
            };
            let now_ms = terminal.io.clock.wall().0;
            self.timestamp_min = Some(retention_ms.map_or(i64::MIN, |ms| now_ms.saturating_sub(ms)));
        }
        Ok(())
    }

    /// Sets the partition and the timestamp of an inspected record. `selected_partition` is the argument of `--partition`.
    pub(super) fn prepare(
        &mut self,
        record: &mut ProducerRecord,
        selected_partition: Option<i32>,
    ) -> Result<(), String> {
        let topic = self.topic;
        self.check_key(record)?;
        if selected_partition.is_some() {
            record.partition = selected_partition;
        } else {
            record.partition = self.select_partition(record.partition, record.key.as_deref())?;
        }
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

    fn check_key(&self, record: &ProducerRecord) -> Result<(), String> {
        let (Some(key), Some(origin), Some((_, sample))) = (&record.key, self.key_origin, &self.sample) else {
            return Ok(());
        };
        let checked = match sample {
            Ok(sample) => sample
                .key_forms
                .check(key, find_envelope(record, RecordPart::Key), origin),
            Err(error) if origin == KeyOrigin::TopicSubject => Err(format!(
                "the topic's keys cannot be read to find their version ({error})"
            )),
            Err(_) => Ok(()),
        };
        checked.map_err(|reason| {
            format!("{reason}; select the encoding with --key-format, or add --mix-keys if that is acceptable")
        })
    }

    /// Rejects a key of a dump if it shows that Java's partitioner, which an empty topic would get, is not that of its producers.
    pub(super) fn check_dump(&mut self, key: &[u8], origin: i32) -> Result<(), String> {
        let Some(counts) = self.dump_counts.as_mut().filter(|_| !key.is_empty()) else {
            return Ok(());
        };
        counts.retain(|count| KeyHash::Murmur2.partition(key, *count) == origin);
        if counts.is_empty() {
            return Err(format!(
                "neither {} nor the dump shows a partitioner; {PLACEMENT_REMEDY}",
                self.topic
            ));
        }
        Ok(())
    }

    /// Returns the partition for a record that comes from the partition `origin`, or `None` if any partition is right.
    fn select_partition(&mut self, origin: Option<i32>, key: Option<&[u8]>) -> Result<Option<i32>, String> {
        let topic = self.topic;
        let count = self.partition_count;
        let kept = origin.filter(|_| !self.args.repartition);
        let key = key.filter(|_| !self.args.keep_partitions || origin.is_none());
        let placed = key
            .zip(self.placement.as_mut())
            .filter(|(key, placement)| placement.applies_to(key))
            .map(|(key, placement)| placement.place(key, kept, count));
        let explain = |reason| format!("the partition of its key in {topic} is unknown: {reason}; {PLACEMENT_REMEDY}");
        match (placed.transpose().map_err(explain)?, kept) {
            (Some(placed), Some(origin)) if placed != origin => Err(format!(
                "it comes from partition {origin}, but its key belongs to partition {placed} of {topic}; \
                 use --repartition to partition by key, or --keep-partitions"
            )),
            (Some(placed), _) => Ok(Some(placed)),
            (None, Some(origin)) if !(0..count as i32).contains(&origin) => Err(format!(
                "topic {topic} has no partition {origin}; add partitions, or use --repartition"
            )),
            // Records without a key stay in order with the others of their partition.
            (None, _) => Ok(origin.map(|origin| origin.rem_euclid(count.max(1) as i32))),
        }
    }

    async fn learn_placement(&mut self) -> Result<KeyPlacement, Failure> {
        if self.partition_count == 1 {
            return Ok(KeyPlacement::default());
        }
        let explain = |topic: &str, error: &ClientError| {
            let reason = printable(&java::error_message(error));
            let reason = reason.trim_end_matches('.');
            failure!("Cannot read {topic} to find its partitioner ({reason}); {PLACEMENT_REMEDY}.")
        };
        let topic = self.topic;
        let sample = self.sample(SampleDepth::Keys).await;
        let mut placement = sample.map_err(|error| explain(topic, error))?.placement.clone();
        if let Some((session, topic)) = self.source.filter(|_| self.args.repartition && placement.is_open()) {
            let sample = read_sample(session, topic, SampleDepth::Keys).await;
            placement.prefer(&sample.map_err(|error| explain(topic, &error))?.placement);
        }
        self.dump_counts =
            (self.args.repartition && placement.is_open()).then(|| Vec::from_iter(1..=DUMP_PARTITIONS_MAX));
        Ok(placement)
    }

    /// Returns the topic's newest records. They are read once per depth.
    pub(super) async fn sample(&mut self, depth: SampleDepth) -> Result<&TopicSample, &ClientError> {
        let sample = match self.sample.take().filter(|(known, _)| *known >= depth) {
            Some(known) => known,
            None if self.partition_count == 0 => (SampleDepth::Keys, Ok(TopicSample::default())),
            None => (depth, Box::pin(read_sample(self.session, self.topic, depth)).await),
        };
        self.sample.insert(sample).1.as_ref()
    }

    /// Returns one partition, or else all.
    pub(super) fn list_partitions(&self, only: Option<i32>) -> Vec<TopicPartition> {
        let all = (0..).take(self.partition_count);
        let selected = all.filter(|index| only.is_none_or(|only| only == *index));
        selected.map(|index| TopicPartition::new(self.topic, index)).collect()
    }

    /// Returns `None` without DescribeConfigs on the topic.
    pub(super) async fn configs(&mut self) -> Result<Option<TopicConfigs>, Failure> {
        if let Some(known) = self.configs {
            return Ok(known);
        }
        let entries = match self
            .session
            .admin
            .describe_configs(resource_type::TOPIC, self.topic, false)
            .await
        {
            Err(error) if error.code() == Some(ErrorCode::TOPIC_AUTHORIZATION_FAILED) => {
                return Ok(*self.configs.insert(None));
            }
            entries => entries?,
        };
        let value = |key: &str| entries.iter().find(|entry| entry.name == key)?.value.as_deref();
        let has_policy = |name: &str| value("cleanup.policy").is_none_or(|policy| policy.contains(name));
        let expires = has_policy("delete") && value("message.timestamp.type") != Some("LogAppendTime");
        let retention_ms = value("retention.ms").and_then(|text| text.parse::<i64>().ok());
        Ok(*self.configs.insert(Some(TopicConfigs {
            retention_ms: retention_ms.filter(|ms| expires && *ms >= 0),
            is_compacted: has_policy("compact"),
            batch_bytes_max: value("max.message.bytes").and_then(|text| text.parse().ok()),
        })))
    }
}

/// Reads the newest records of a topic, and retries a search for keys until the call timeout. A missing topic has no records.
async fn read_sample(session: &Session, name: &str, depth: SampleDepth) -> Result<TopicSample, ClientError> {
    let brokers = &session.admin.client;
    let clock = &brokers.io().clock;
    let deadline = clock.monotonic().plus(brokers.config().call_timeout);
    let mut backoff = brokers.backoff();
    loop {
        let Some(topic) = brokers.metadata(Some(&[name.to_owned()])).await?.topics.pop() else {
            return Ok(TopicSample::default());
        };
        let mut leaders = vec![None; topic.partitions.len()];
        for partition in topic.partitions.iter().filter(|partition| partition.leader_id >= 0) {
            if let Some(leader) = leaders.get_mut(partition.partition_index as usize) {
                *leader = Some(partition.leader_id);
            }
        }
        let id = topic.topic_id;
        match (SampledTopic {
            brokers,
            name,
            id,
            leaders,
        })
        .read(depth)
        .await
        {
            Err(error) if depth == SampleDepth::Keys && error.is_retriable() && clock.monotonic() < deadline => {
                backoff.wait().await
            }
            result => return result,
        }
    }
}

const PLACEMENT_REMEDY: &str = "pass --partitioner murmur2 for Java's, crc32 for librdkafka's, or fnv1a for sarama's";
const DUMP_PARTITIONS_MAX: usize = 10_000;
const COUNT_INTERVAL: Duration = Duration::from_secs(1);
