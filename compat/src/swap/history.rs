//! Tracks everything that the test has written to a log directory, and verifies that a node serves exactly that data.

use std::collections::{BTreeMap, VecDeque};

use anyhow::{Context, Result, ensure};
use klamm_builders::batches;
use klamm_records::{BatchBuilder, BatchSpec, Batches, Compression, DecompressionLimits, RecordHeader};
use klamm_testkit::Connection;
use klamm_types::Timestamp;
use serde_json::{Value, json};

use super::offsets::CommittedOffsets;
use crate::topic::{fetch, produce};
use crate::wire::WIRE;

const PARTITIONS: i32 = 2;
/// The number of records per batch.
const RECORDS: usize = 50;
const TEMPORARY_TOPICS_MAX: usize = 1;
/// The size of a record value. It is large enough that a few turns fill a segment of the minimum size.
const VALUE_BYTES: usize = 3_000;

/// The names and configs of the topics that exist from the first turn on.
const TOPICS: &[(&str, &[(&str, &str)])] = &[
    (
        "swap-plain",
        &[("segment.bytes", "1048576"), ("index.interval.bytes", "1000")],
    ),
    ("swap-append-time", &[("message.timestamp.type", "LogAppendTime")]),
    ("swap-recompressed", &[("compression.type", "lz4")]),
    ("swap-idempotent", &[]),
];

#[derive(Clone, Debug, PartialEq, Eq)]
struct Entry {
    offset: i64,
    timestamp: i64,
    key: Option<Vec<u8>>,
    value: Option<Vec<u8>>,
    headers: Vec<(Vec<u8>, Option<Vec<u8>>)>,
}

#[derive(Debug, Default)]
struct PartitionHistory {
    entries: Vec<Entry>,
    log_start_offset: i64,
    end_offset: i64,
}

#[derive(Debug)]
pub(crate) struct History {
    partitions: BTreeMap<(String, i32), PartitionHistory>,
    configs: BTreeMap<String, String>,
    /// The timestamp of the first record. It must be recent, or retention would delete the records.
    start_ms: i64,
    batches: i64,
    /// Whether to send DeleteRecords. Disabled for tests with kills, because a killed node loses log start offsets that
    /// it has not checkpointed yet.
    deletes_records: bool,
    /// The topics that are deleted after a few turns, oldest first. The number of these topics is odd, so that each
    /// implementation deletes topics that the other implementation created.
    temporary: VecDeque<String>,
    /// The idempotent producer's next sequence number. `last_idempotent` holds the producer's last batch and that batch's
    /// offset.
    sequence: i32,
    last_idempotent: Option<(Vec<u8>, i64)>,
    committed: CommittedOffsets,
}

impl History {
    pub(crate) fn new(start_ms: i64, deletes_records: bool) -> Self {
        Self {
            deletes_records,
            partitions: BTreeMap::new(),
            configs: BTreeMap::new(),
            start_ms,
            batches: 0,
            temporary: VecDeque::new(),
            sequence: 0,
            last_idempotent: None,
            committed: CommittedOffsets::new("swap-plain"),
        }
    }

    /// Performs one turn of writes: appends to every topic, creates and deletes topics, deletes records and alters a
    /// config.
    pub(crate) fn extend(&mut self, broker_port: u16, turn: usize) -> Result<()> {
        let mut connection = WIRE.connect(broker_port)?;
        if self.partitions.is_empty() {
            for (topic, configs) in TOPICS {
                self.create_topic(&mut connection, topic, configs)?;
            }
        }
        let temporary = format!("swap-{turn}-{}", self.batches);
        self.create_topic(&mut connection, &temporary, &[])?;
        self.append(&mut connection, &temporary, 0, Compression::None)?;
        self.temporary.push_back(temporary);
        if self.temporary.len() > TEMPORARY_TOPICS_MAX
            && let Some(oldest) = self.temporary.pop_front()
        {
            self.delete_topic(&mut connection, &oldest)?;
        }
        self.append_to_all_partitions(&mut connection)?;
        self.append_idempotent(&mut connection)?;
        self.committed.extend(&mut connection)?;
        if self.deletes_records {
            self.delete_records(&mut connection, "swap-recompressed", 1)?;
        }
        let retention = (1_000_000_000 + self.batches).to_string();
        self.alter_config(&mut connection, "swap-plain", &retention)
    }

    /// Reads all partitions from the start and compares every record.
    pub(crate) fn verify(&self, broker_port: u16) -> Result<()> {
        let mut connection = WIRE.connect(broker_port)?;
        for ((topic, partition), expected) in &self.partitions {
            verify_partition(&mut connection, topic, *partition, expected)
                .with_context(|| format!("{topic}-{partition}"))?;
        }
        for (topic, retention) in &self.configs {
            let described = describe_retention(&mut connection, topic)?;
            ensure!(
                described == *retention,
                "{topic}: retention.ms is {described}, not {retention}"
            );
        }
        self.committed.verify(&mut connection)?;
        self.verify_topics(&mut connection)
    }

    fn verify_topics(&self, connection: &mut Connection) -> Result<()> {
        let request =
            json!({"topics": null, "allowAutoTopicCreation": false, "includeTopicAuthorizedOperations": false});
        let response = connection.call_json("Metadata", 12, &request)?;
        let topics = response["topics"].as_array().cloned().unwrap_or_default();
        let mut listed: Vec<&str> = topics.iter().filter_map(|topic| topic["name"].as_str()).collect();
        // `klamm import` and the settings each create a topic that has no records.
        listed.retain(|name| !["__consumer_offsets", "imported", super::settings::TOPIC].contains(name));
        listed.sort_unstable();
        let mut expected: Vec<&str> = self.partitions.keys().map(|(topic, _)| topic.as_str()).collect();
        expected.dedup();
        ensure!(listed == expected, "topics are {listed:?}, not {expected:?}");
        Ok(())
    }

    fn create_topic(&mut self, connection: &mut Connection, name: &str, configs: &[(&str, &str)]) -> Result<()> {
        let configs: Vec<Value> = configs
            .iter()
            .map(|(name, value)| json!({"name": name, "value": value}))
            .collect();
        let topic = json!({"name": name, "numPartitions": PARTITIONS, "replicationFactor": 1, "assignments": [], "configs": configs});
        let request = json!({"topics": [topic], "timeoutMs": 20000, "validateOnly": false});
        expect_success(connection, "CreateTopics", 7, &request)?;
        for partition in 0..PARTITIONS {
            self.partitions
                .insert((name.to_owned(), partition), PartitionHistory::default());
        }
        Ok(())
    }

    fn delete_topic(&mut self, connection: &mut Connection, name: &str) -> Result<()> {
        let topic = json!({"name": name, "topicId": "AAAAAAAAAAAAAAAAAAAAAA"});
        expect_success(
            connection,
            "DeleteTopics",
            6,
            &json!({"topics": [topic], "timeoutMs": 20000}),
        )?;
        self.partitions.retain(|(topic, _), _| topic != name);
        Ok(())
    }

    fn append_to_all_partitions(&mut self, connection: &mut Connection) -> Result<()> {
        let codecs = [
            Compression::None,
            Compression::Gzip { level: -1 },
            Compression::Snappy,
            Compression::Lz4 { level: 9 },
            Compression::Zstd { level: 3 },
        ];
        for (topic, _) in TOPICS.iter().filter(|(topic, _)| *topic != "swap-idempotent") {
            for partition in 0..PARTITIONS {
                for codec in codecs {
                    self.append(connection, topic, partition, codec)?;
                }
            }
        }
        Ok(())
    }

    fn append(&mut self, connection: &mut Connection, topic: &str, partition: i32, codec: Compression) -> Result<()> {
        let entries = self.new_entries();
        let spec = batches::compressed(codec);
        let (base_offset, append_time) = produce(connection, topic, partition, build(spec, &entries))?;
        self.record_append(topic, partition, base_offset, append_time, entries)
    }

    /// Appends a batch from an idempotent producer that is used in every turn, so the node must remember the producer's
    /// last sequence number. First resends the previous batch, for which the node must return the original offset.
    fn append_idempotent(&mut self, connection: &mut Connection) -> Result<()> {
        let topic = "swap-idempotent";
        if let Some((batch, offset)) = &self.last_idempotent {
            let (retry_offset, _) = produce(connection, topic, 0, batch.clone())?;
            ensure!(
                retry_offset == *offset,
                "a retried batch got offset {retry_offset}, not {offset}"
            );
        }
        let entries = self.new_entries();
        let spec = batches::idempotent(4242, 3, self.sequence);
        let batch = build(spec, &entries);
        let (base_offset, append_time) = produce(connection, topic, 0, batch.clone())?;
        self.sequence += RECORDS as i32;
        self.last_idempotent = Some((batch, base_offset));
        self.record_append(topic, 0, base_offset, append_time, entries)
    }

    /// Generates unique records, with and without key, value and headers.
    fn new_entries(&mut self) -> Vec<Entry> {
        self.batches += 1;
        let batch = self.batches;
        let entry = |n: usize| Entry {
            offset: 0,
            timestamp: self.start_ms + batch * 1000 + n as i64,
            key: (!n.is_multiple_of(3)).then(|| format!("key {batch} {n}").into_bytes()),
            value: (!n.is_multiple_of(5)).then(|| generate_value(batch, n)),
            headers: match n % 4 {
                0 => vec![
                    (b"n".to_vec(), Some(n.to_string().into_bytes())),
                    (b"null".to_vec(), None),
                ],
                _ => Vec::new(),
            },
        };
        (0..RECORDS).map(entry).collect()
    }

    fn record_append(
        &mut self,
        topic: &str,
        partition: i32,
        base: i64,
        append_time: i64,
        entries: Vec<Entry>,
    ) -> Result<()> {
        let history = self
            .partitions
            .get_mut(&(topic.to_owned(), partition))
            .context("unknown partition")?;
        ensure!(
            base == history.end_offset,
            "{topic}-{partition}: appended at {base}, not {}",
            history.end_offset
        );
        for (mut entry, offset) in entries.into_iter().zip(base..) {
            entry.offset = offset;
            if append_time >= 0 {
                entry.timestamp = append_time;
            }
            history.entries.push(entry);
        }
        history.end_offset = base + RECORDS as i64;
        Ok(())
    }

    /// Moves the log start offset to the middle of the last batch.
    fn delete_records(&mut self, connection: &mut Connection, topic: &str, partition: i32) -> Result<()> {
        let history = self
            .partitions
            .get_mut(&(topic.to_owned(), partition))
            .context("unknown partition")?;
        let offset = history.end_offset - 7;
        let request = json!({"name": topic, "partitions": [{"partitionIndex": partition, "offset": offset}]});
        expect_success(
            connection,
            "DeleteRecords",
            2,
            &json!({"topics": [request], "timeoutMs": 20000}),
        )?;
        history.log_start_offset = offset;
        history.entries.retain(|entry| entry.offset >= offset);
        Ok(())
    }

    fn alter_config(&mut self, connection: &mut Connection, topic: &str, retention_ms: &str) -> Result<()> {
        let config = json!({"name": "retention.ms", "configOperation": 0, "value": retention_ms});
        let resource = json!({"resourceType": 2, "resourceName": topic, "configs": [config]});
        let request = json!({"resources": [resource], "validateOnly": false});
        expect_success(connection, "IncrementalAlterConfigs", 1, &request)?;
        self.configs.insert(topic.to_owned(), retention_ms.to_owned());
        Ok(())
    }
}

/// Sends a request and fails if the response contains any error code.
pub(super) fn expect_success(connection: &mut Connection, api: &str, version: i16, request: &Value) -> Result<()> {
    let response = connection.call_json(api, version, request)?;
    ensure!(all_succeeded(&response), "{api}: {response}");
    Ok(())
}

fn all_succeeded(value: &Value) -> bool {
    match value {
        Value::Object(fields) => fields.iter().all(|(name, field)| {
            if name == "errorCode" {
                *field == 0
            } else {
                all_succeeded(field)
            }
        }),
        Value::Array(elements) => elements.iter().all(all_succeeded),
        _ => true,
    }
}

fn verify_partition(
    connection: &mut Connection,
    topic: &str,
    partition: i32,
    expected: &PartitionHistory,
) -> Result<()> {
    let mut next = expected.log_start_offset;
    let mut expected_entries = expected.entries.iter();
    loop {
        let (records, high_watermark, log_start_offset) = fetch(connection, topic, partition, next)?;
        ensure!(
            high_watermark == expected.end_offset,
            "high watermark {high_watermark}, not {}",
            expected.end_offset
        );
        let start = expected.log_start_offset;
        ensure!(
            log_start_offset == start,
            "log start offset {log_start_offset}, not {start}"
        );
        if records.is_empty() {
            break;
        }
        let from = next;
        for entry in decode(&records)?.into_iter().filter(|entry| entry.offset >= from) {
            let expected_entry = expected_entries
                .next()
                .with_context(|| format!("offset {} is unexpected", entry.offset))?;
            ensure!(entry == *expected_entry, "read {entry:?}\nwrote {expected_entry:?}");
            next = entry.offset + 1;
        }
    }
    ensure!(
        expected_entries.next().is_none(),
        "the log ends at {next}, before the last expected record"
    );
    Ok(())
}

fn decode(bytes: &[u8]) -> Result<Vec<Entry>> {
    let mut entries = Vec::new();
    for batch in Batches::new(bytes) {
        let batch = batch?;
        batch.verify_crc()?;
        let mut records = batch.records(&DecompressionLimits::default())?;
        while let Some(record) = records.next_record()? {
            entries.push(Entry {
                offset: record.offset.0,
                timestamp: record.timestamp.0,
                key: record.key.map(<[u8]>::to_vec),
                value: record.value.map(<[u8]>::to_vec),
                headers: record
                    .headers
                    .iter()
                    .map(|h| (h.key.to_vec(), h.value.map(<[u8]>::to_vec)))
                    .collect(),
            });
        }
    }
    Ok(entries)
}

fn build(spec: BatchSpec, entries: &[Entry]) -> Vec<u8> {
    let mut builder = BatchBuilder::new(spec);
    for entry in entries {
        let headers: Vec<_> = entry
            .headers
            .iter()
            .map(|(key, value)| RecordHeader {
                key,
                value: value.as_deref(),
            })
            .collect();
        builder.push_with_headers(
            Timestamp(entry.timestamp),
            entry.key.as_deref(),
            entry.value.as_deref(),
            &headers,
        );
    }
    builder.build()
}

/// Generates a unique, slightly compressible value.
fn generate_value(batch: i64, n: usize) -> Vec<u8> {
    let mut state = (batch as u64) << 20 | n as u64 | 1 << 60;
    let mut bytes = format!("value {batch} {n} ").into_bytes();
    while bytes.len() < VALUE_BYTES {
        state = state
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        bytes.push((state >> 56) as u8 & 0x3f);
    }
    bytes
}

fn describe_retention(connection: &mut Connection, topic: &str) -> Result<String> {
    let resource = json!({"resourceType": 2, "resourceName": topic, "configurationKeys": ["retention.ms"]});
    let request = json!({"resources": [resource], "includeSynonyms": false, "includeDocumentation": false});
    let response = connection.call_json("DescribeConfigs", 4, &request)?;
    let value = response["results"][0]["configs"][0]["value"].as_str();
    Ok(value
        .with_context(|| format!("DescribeConfigs: {response}"))?
        .to_owned())
}
