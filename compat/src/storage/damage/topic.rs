//! The topic that one damage combination uses, and the requests that write its numbered records, reassign its replica and
//! read the records back.

use std::collections::BTreeSet;
use std::ops::Range;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use klamm_builders::requests;
use klamm_records::{Batch, BatchBuilder, BatchSpec, DecompressionLimits};
use klamm_testkit::Connection;
use klamm_types::{ErrorCode, Timestamp};
use serde_json::{Value, json};

use super::matrix::{History, Replica};

/// The number of records in a topic. Record `n` is written at offset `n`, and its value contains `n`.
pub(super) const RECORDS: i64 = 100;
/// The number of records that the topic has when the test takes a backup copy of a directory.
pub(super) const RECORDS_IN_BACKUP: i64 = 10;
pub(super) const BATCH_BYTES: usize = 331;
pub(super) const ACTIVE_SEGMENT_BASE_OFFSET: i64 = RECORDS / RECORDS_PER_SEGMENT * RECORDS_PER_SEGMENT;
const RECORDS_PER_BATCH: i64 = 5;
const RECORDS_PER_SEGMENT: i64 = 3 * RECORDS_PER_BATCH;
const SEGMENT_BYTES: &str = "1024";

#[derive(Clone, Debug)]
pub(super) struct Topic {
    pub(super) name: String,
    pub(super) history: History,
}

/// The topic's only partition, according to one broker's metadata.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct PartitionState {
    pub(super) leader: Option<i32>,
    pub(super) replicas: BTreeSet<i32>,
    pub(super) isr: BTreeSet<i32>,
    pub(super) eligible_leaders: BTreeSet<i32>,
}

impl Topic {
    /// Returns a second topic on the same brokers, which is unrelated to the topic under test.
    pub(super) fn unrelated(&self) -> Self {
        Self {
            name: format!("{}-unrelated", self.name),
            history: History::Plain,
        }
    }

    pub(super) fn directory(&self, logs: &Path) -> PathBuf {
        logs.join(format!("{}-0", self.name))
    }

    pub(super) fn replicas(&self) -> &'static [Replica] {
        match self.history {
            History::Plain | History::Compacted => &[Replica::Leader, Replica::Follower],
            History::Reassigned => &[Replica::Leader],
        }
    }

    /// Returns whether record `number` survives compaction, which means that no later record has the same key. In a
    /// compacted topic, only the first batch of each segment and the topic's last record survive, so compaction removes the
    /// end of every sealed segment.
    pub(super) fn is_live(&self, number: i64) -> bool {
        self.has_unique_key(number) || number == RECORDS - 1
    }

    fn has_unique_key(&self, number: i64) -> bool {
        self.history != History::Compacted || number % RECORDS_PER_SEGMENT < RECORDS_PER_BATCH
    }

    pub(super) fn create(&self, broker: &mut Connection) -> Result<()> {
        let ids: Vec<i32> = self.replicas().iter().map(|replica| replica.broker_id()).collect();
        let min_isr = ids.len().to_string();
        let configs = [
            ("min.insync.replicas", min_isr.as_str()),
            ("internal.segment.bytes", SEGMENT_BYTES),
            ("segment.index.bytes", "1024"),
            ("retention.ms", "-1"),
            ("min.cleanable.dirty.ratio", "0"),
        ];
        let topic = json!({
            "name": self.name, "numPartitions": -1, "replicationFactor": -1,
            "assignments": [{"partitionIndex": 0, "brokerIds": ids}],
            "configs": configs.map(|(name, value)| json!({"name": name, "value": value})),
        });
        crate::topic::create_from_json(broker, &topic, 20_000).map(drop)
    }

    /// Writes the records with acks=all.
    pub(super) fn produce(&self, leader: &mut Connection, numbers: Range<i64>) -> Result<()> {
        for first in numbers.step_by(RECORDS_PER_BATCH as usize) {
            let mut builder = BatchBuilder::new(BatchSpec::default());
            for number in first..first + RECORDS_PER_BATCH {
                let key = if self.has_unique_key(number) { number } else { RECORDS };
                let key = format!("key-{key:03}");
                let value = record_value(number);
                builder.push(Timestamp(1_700_000_000_000), Some(key.as_bytes()), Some(&value));
            }
            let batch = builder.build();
            ensure!(batch.len() == BATCH_BYTES, "a batch has {} bytes", batch.len());
            let (offset, _) = crate::topic::produce(leader, &self.name, 0, batch)?;
            ensure!(offset == first, "record {first} was appended at offset {offset}");
        }
        Ok(())
    }

    pub(super) fn reassign(&self, broker: &mut Connection, to: Replica) -> Result<()> {
        let partition = json!({"partitionIndex": 0, "replicas": [to.broker_id()]});
        let request = json!({"timeoutMs": 20000, "topics": [{"name": self.name, "partitions": [partition]}]});
        let response = broker.call_json("AlterPartitionReassignments", 0, &request)?;
        let error_code = &response["responses"][0]["partitions"][0]["errorCode"];
        ensure!(error_code == 0, "AlterPartitionReassignments: {response}");
        Ok(())
    }

    pub(super) fn describe(&self, broker: &mut Connection) -> Result<PartitionState> {
        let request = json!({"topics": [{"name": self.name}], "responsePartitionLimit": 1, "cursor": null});
        let response = broker.call_json("DescribeTopicPartitions", 0, &request)?;
        let partition = &response["topics"][0]["partitions"][0];
        let leader = partition["leaderId"].as_i64();
        let leader = leader.with_context(|| format!("DescribeTopicPartitions: {response}"))?;
        let ids = |field: &str| {
            let ids = partition[field].as_array().into_iter().flatten();
            ids.filter_map(Value::as_i64).map(|id| id as i32).collect()
        };
        Ok(PartitionState {
            leader: (leader >= 0).then_some(leader as i32),
            replicas: ids("replicaNodes"),
            isr: ids("isrNodes"),
            eligible_leaders: ids("eligibleLeaderReplicas"),
        })
    }

    /// Fails until the high watermark has reached the start of the leader's epoch, so that all old records are visible.
    pub(super) fn check_high_watermark(&self, leader: &mut Connection) -> Result<()> {
        crate::topic::list_offset(leader, 6, &self.name, 0, -1).map(drop)
    }

    /// Returns the numbers of the live records that a consumer can read. Each batch is fetched separately, as by a consumer
    /// that seeks past corrupt batches. Fails if the broker is not the leader.
    pub(super) fn read(&self, leader: &mut Connection) -> Result<BTreeSet<i64>> {
        let mut numbers = BTreeSet::new();
        for offset in (0..RECORDS).step_by(RECORDS_PER_BATCH as usize) {
            let bytes = self.fetch_batch(leader, offset)?;
            let batch = Batch::parse(&bytes).ok().flatten();
            let Some(batch) = batch.filter(|batch| batch.verify_crc().is_ok()) else {
                continue;
            };
            let mut records = batch.records(&DecompressionLimits::default())?;
            while let Some(record) = records.next_record()? {
                let number = record.offset.0;
                ensure!(
                    record.value == Some(record_value(number).as_slice()),
                    "wrong value at {number}"
                );
                numbers.insert(number);
            }
        }
        numbers.retain(|number| self.is_live(*number));
        Ok(numbers)
    }

    /// Fetches the batch at `offset`. Returns no bytes if the leader cannot serve that offset.
    pub(super) fn fetch_batch(&self, leader: &mut Connection, offset: i64) -> Result<Vec<u8>> {
        let request = requests::fetch(self.name.as_str(), 0, offset, BATCH_BYTES as i32);
        let response = leader.call(12, &request)?;
        let partition = response.responses.into_iter().flat_map(|topic| topic.partitions).next();
        let partition = partition.context("no partition in the Fetch response")?;
        match ErrorCode(partition.error_code) {
            ErrorCode::NONE => Ok(partition.records.map(|it| it.bytes().to_vec()).unwrap_or_default()),
            ErrorCode::UNKNOWN_TOPIC_OR_PARTITION
            | ErrorCode::LEADER_NOT_AVAILABLE
            | ErrorCode::NOT_LEADER_OR_FOLLOWER => {
                bail!("Fetch: error {}", partition.error_code)
            }
            _ => Ok(Vec::new()),
        }
    }
}

fn record_value(number: i64) -> Vec<u8> {
    format!("{:.<40}", format!("record {number}")).into_bytes()
}
