//! Reads a bounded sample of a topic's newest records, which shows how its producers partition and encode them.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use futures_util::future::join_all;
use klamm_client::{
    BrokerSender, ClientError, EARLIEST_TIMESTAMP, IsolationLevel, LATEST_TIMESTAMP, PartitionClient, fetched_bytes,
    list_at_leader,
};
use klamm_records::{Batch, Batches, DecompressionLimits, RecordError};
use klamm_registry_client::RecordPart;
use klamm_schema::{Envelope, SchemaId};
use klamm_types::{ErrorCode, TopicPartition, Uuid};

use crate::{KeyForms, KeyPlacement, RecordView};

#[derive(Debug, Default)]
pub struct TopicSample {
    pub placement: KeyPlacement,
    /// The schema IDs of the keys and the values, with `None` for data without one.
    schema_ids: BTreeMap<RecordPart, BTreeSet<Option<SchemaId>>>,
    /// Keys with a schema ID. It has few of each Protobuf message, so that a rare message is among them.
    pub(crate) key_examples: Vec<Vec<u8>>,
    pub key_forms: KeyForms,
    /// The number of keys and of values with a schema ID, less the number of those without one.
    id_majorities: [i64; 2],
    is_partial: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SampleDepth {
    /// A few records of the available partitions, which show whether the values have a schema.
    Values,
    /// As many records as it takes to find the partitioner and the encoding of the keys.
    Keys,
}

pub struct SampledTopic<'a, B> {
    pub brokers: &'a B,
    pub name: &'a str,
    pub id: Uuid,
    /// The leader of each partition.
    pub leaders: Vec<Option<i32>>,
}

/// The offsets of a partition that has records.
struct Log {
    partition: i32,
    leader: i32,
    offsets: Range<i64>,
}

impl TopicSample {
    /// Returns the distinct schema IDs of a part, with `None` for data without one.
    pub fn schema_ids(&self, part: RecordPart) -> Vec<Option<SchemaId>> {
        self.schema_ids.get(&part).into_iter().flatten().copied().collect()
    }

    /// Returns whether at least half of the keys or values have a schema ID.
    pub fn has_schema(&self, part: RecordPart) -> bool {
        self.schema_ids.contains_key(&part) && self.id_majorities[part as usize] >= 0
    }

    fn add_batch(
        &mut self,
        batch: &Batch<'_>,
        partition: i32,
        offsets: &Range<i64>,
        count: usize,
    ) -> Result<(), RecordError> {
        let mut records = batch.records(&DecompressionLimits::default())?;
        while let Some(record) = records.next_record()? {
            if batch.is_control() || !offsets.contains(&record.offset.0) {
                continue;
            }
            let view = RecordView::new("", partition, &record);
            if let Some(key) = record.key {
                self.placement.observe(key, partition, count);
                let envelope = view.envelope(RecordPart::Key);
                self.key_forms.add(key, envelope);
                if envelope.is_some() {
                    self.add_key_example(key);
                }
            }
            for part in [RecordPart::Key, RecordPart::Value] {
                if view.field(part).bytes.is_some_and(|bytes| !bytes.is_empty()) {
                    let id = view.envelope(part).map(|envelope| envelope.id);
                    self.id_majorities[part as usize] += if id.is_some() { 1 } else { -1 };
                    self.add_schema_id(part, id);
                }
            }
        }
        Ok(())
    }

    fn add_key_example(&mut self, key: &[u8]) {
        let message = |key| Envelope::parse(None, key)?.message_indexes();
        let examples = self.key_examples.iter();
        if examples.len() < KEY_EXAMPLES_MAX
            && examples.filter(|example| message(example) == message(key)).count() < EXAMPLES_PER_MESSAGE
        {
            self.key_examples.push(key.to_vec());
        }
    }

    fn add_schema_id(&mut self, part: RecordPart, id: Option<SchemaId>) {
        let ids = self.schema_ids.entry(part).or_default();
        if ids.len() < SCHEMA_IDS_MAX {
            ids.insert(id);
        }
    }

    fn merge(&mut self, other: Self) {
        self.placement.intersect(&other.placement);
        self.is_partial |= other.is_partial;
        self.key_forms.merge(other.key_forms);
        self.id_majorities = [0, 1].map(|part| self.id_majorities[part] + other.id_majorities[part]);
        other.key_examples.iter().for_each(|key| self.add_key_example(key));
        for (part, ids) in other.schema_ids {
            ids.into_iter().for_each(|id| self.add_schema_id(part, id));
        }
    }
}

impl<B: BrokerSender> SampledTopic<'_, B> {
    /// Reads the sample, without retries. An unreadable partition is an error only if the others give no result.
    pub async fn read(&self, depth: SampleDepth) -> Result<TopicSample, ClientError> {
        let (mut logs, mut error) = self.list_logs().await;
        let has_more_logs = logs.len() > PARTITIONS_MAX;
        logs.truncate(PARTITIONS_MAX);
        let has_choice = |sample: &TopicSample| self.leaders.len() > 1 && sample.placement.has_choice();
        let mut sample = TopicSample::default();
        for (window, bytes_max) in ROUNDS {
            sample.is_partial = has_more_logs;
            let reads = logs
                .iter()
                .map(|log| self.read_end(log, window, bytes_max / logs.len()));
            for result in join_all(reads).await {
                match result {
                    Ok(part) => sample.merge(part),
                    Err(failure) => error = Some(failure),
                }
            }
            let has_key_schema = sample.schema_ids(RecordPart::Key).iter().any(Option::is_some);
            let has_doubt = depth == SampleDepth::Keys && (has_choice(&sample) || has_key_schema);
            if !sample.is_partial || error.is_some() || !has_doubt {
                break;
            }
        }
        let is_inconclusive = match depth {
            SampleDepth::Values => sample.schema_ids.is_empty(),
            SampleDepth::Keys => has_choice(&sample) || sample.schema_ids.is_empty(),
        };
        if let Some(error) = error.filter(|_| is_inconclusive) {
            return Err(error);
        }
        sample.placement.set_has_unseen_keys(sample.is_partial);
        Ok(sample)
    }

    /// Returns the partitions that have records, and an error if that is unknown for another one.
    async fn list_logs(&self) -> (Vec<Log>, Option<ClientError>) {
        let mut error = None;
        let mut by_leader = BTreeMap::<i32, Vec<TopicPartition>>::new();
        for (partition, leader) in (0..).zip(&self.leaders) {
            match leader {
                Some(leader) => by_leader
                    .entry(*leader)
                    .or_default()
                    .push(TopicPartition::new(self.name, partition)),
                None => error = Some(ClientError::from_code(ErrorCode::LEADER_NOT_AVAILABLE)),
            }
        }
        let mut logs = Vec::new();
        let listings = by_leader
            .iter()
            .map(|(leader, partitions)| self.list_at(*leader, partitions));
        for result in join_all(listings).await.into_iter().flatten() {
            match result {
                Ok(log) => logs.extend((!log.offsets.is_empty()).then_some(log)),
                Err(failure) => error = Some(failure),
            }
        }
        (logs, error)
    }

    async fn list_at(&self, leader: i32, partitions: &[TopicPartition]) -> Vec<Result<Log, ClientError>> {
        let requested = BTreeSet::from_iter(partitions);
        let list = |timestamp| list_at_leader(self.brokers, leader, &requested, timestamp, UNCOMMITTED);
        let (starts, ends) =
            match futures_util::future::try_join(list(EARLIEST_TIMESTAMP), list(LATEST_TIMESTAMP)).await {
                Ok(listed) => listed,
                Err(error) => return vec![Err(error)],
            };
        let to_log = |partition: &TopicPartition| {
            let [start, end] = [&starts, &ends].map(|listed| {
                let offset = listed.get(partition).copied();
                offset
                    .unwrap_or(Err(ErrorCode::UNKNOWN_SERVER_ERROR))
                    .map_err(ClientError::from_code)
            });
            Ok(Log {
                partition: partition.partition.0,
                leader,
                offsets: start?..end?,
            })
        };
        partitions.iter().map(to_log).collect()
    }

    /// Reads the last `window` offsets of a partition, or those of them that fit into `bytes_max`.
    async fn read_end(&self, log: &Log, window: i64, bytes_max: usize) -> Result<TopicSample, ClientError> {
        let client = PartitionClient {
            brokers: self.brokers,
            leader: log.leader,
            topic: self.name,
            topic_id: self.id,
            partition: log.partition,
        };
        let corrupt = |error: &dyn std::fmt::Display| ClientError::Records {
            topic: self.name.to_owned(),
            partition: log.partition,
            reason: error.to_string(),
        };
        let mut unread = log.offsets.start.max(log.offsets.end - window)..log.offsets.end;
        let mut sample = TopicSample {
            is_partial: unread != log.offsets,
            ..TopicSample::default()
        };
        let mut bytes_left = bytes_max;
        while !unread.is_empty() && bytes_left > 0 {
            let data = client.fetch(unread.start, bytes_left as i32, UNCOMMITTED).await?;
            let before = unread.start;
            for batch in Batches::new(fetched_bytes(&data)) {
                let batch = batch.map_err(|error| corrupt(&error))?;
                sample
                    .add_batch(&batch, log.partition, &unread, self.leaders.len())
                    .map_err(|error| corrupt(&error))?;
                unread.start = unread.start.max(batch.next_offset().0);
            }
            if unread.start == before {
                // Remote storage has not delivered the records yet.
                return Err(ClientError::from_code(ErrorCode::OFFSET_NOT_AVAILABLE));
            }
            bytes_left = bytes_left.saturating_sub(fetched_bytes(&data).len());
        }
        sample.is_partial |= !unread.is_empty();
        Ok(sample)
    }
}

/// The offsets per partition and the total bytes of each round. The second round follows if the first leaves a doubt.
const ROUNDS: [(i64, usize); 2] = [(64, 1 << 20), (10_000, 16 << 20)];
const PARTITIONS_MAX: usize = 32;
const SCHEMA_IDS_MAX: usize = 32;
const KEY_EXAMPLES_MAX: usize = 32;
const EXAMPLES_PER_MESSAGE: usize = 8;
const UNCOMMITTED: IsolationLevel = IsolationLevel::ReadUncommitted;
