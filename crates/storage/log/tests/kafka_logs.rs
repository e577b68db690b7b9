//! Tests opening log directories that Apache Kafka 4.3.1 left after a clean shutdown and after `kill -9`. Checks every
//! record, aborted transaction and offset.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crate::kafka_fixture::{KafkaDir, ProducedRecord, fixture_clock};
use crate::log_fixture::find_by_time;
use crate::simulated::read_region;
use klamm_io::sim::SimClock;
use klamm_io::{OsRandom, RealDisk};
use klamm_log::{
    ActiveProducer, DirKind, FetchIsolation, LogConfig, LogDir, LogEnv, OffsetCheckpoint, OpenState, PartitionLog,
    Scrub, ScrubStep,
};
use klamm_records::{Batches, DecompressionLimits};
use klamm_types::{Offset, Timestamp, TopicPartition};

/// A record as a consumer sees it: offset, key, value and headers.
type ConsumedRecord = (i64, Option<Vec<u8>>, Option<Vec<u8>>, Vec<(String, String)>);

#[test]
fn all_records_are_served_after_a_clean_shutdown() {
    let dir = KafkaDir::extract("clean");
    let logs = open_all(&dir, true, fixture_clock());
    check_records(&dir, &logs);
    // Each log end offset matches the recovery point that Kafka checkpointed at shutdown.
    let log_dir = LogDir::open(Arc::new(RealDisk), &dir.path).unwrap();
    for (partition, end) in log_dir.read_checkpoint(OffsetCheckpoint::RecoveryPoint).unwrap() {
        assert_eq!(logs[&partition].log_end_offset(), end, "{partition}");
    }
    // No transaction is open: one producer never ended its transaction, but the coordinator aborted it before the shutdown.
    let payments = &logs[&TopicPartition::new("payments-1", 0)];
    assert_eq!(
        payments
            .reader()
            .collect_aborted_txns(Offset(0), payments.log_end_offset())
            .unwrap()
            .len(),
        4
    );
}

#[test]
fn all_records_are_recovered_after_a_kill() {
    let dir = KafkaDir::extract("killed");
    let logs = open_all(&dir, false, fixture_clock());
    check_records(&dir, &logs);
}

#[test]
fn recovering_a_clean_directory_changes_nothing() {
    let dir = KafkaDir::extract("clean");
    let clean = open_all(&dir, true, fixture_clock());
    let recovered = open_all(&dir, false, fixture_clock());
    for (partition, log) in &clean {
        let other = &recovered[partition];
        assert_eq!(log.log_end_offset(), other.log_end_offset(), "{partition}");
        assert_eq!(log.log_start_offset(), other.log_start_offset(), "{partition}");
        assert_eq!(log.epochs().entries(), other.epochs().entries(), "{partition}");
        assert_eq!(log.producers().describe(), other.producers().describe(), "{partition}");
        assert_eq!(log.last_stable_offset(), other.last_stable_offset(), "{partition}");
    }
}

#[test]
fn producers_in_a_snapshot_expire_after_a_day() {
    let dir = KafkaDir::extract("clean");
    let clock = fixture_clock();
    let producers = |clock: &SimClock| -> Vec<ActiveProducer> {
        let logs = open_all(&dir, true, clock.clone());
        logs.values().flat_map(|log| log.producers().describe()).collect()
    };
    assert!(producers(&clock).len() > 1);
    clock.advance(Duration::from_hours(24));
    // One producer never ended its transaction, and a producer with an open transaction does not expire.
    let remaining = producers(&clock);
    assert_eq!(remaining.len(), 1, "{remaining:?}");
    assert_eq!(remaining[0].current_txn_start_offset, Some(Offset(48)));
}

#[test]
fn offsets_are_found_by_timestamp() {
    let dir = KafkaDir::extract("clean");
    let logs = open_all(&dir, true, fixture_clock());
    let partition = TopicPartition::new("orders-1", 0);
    let log = &logs[&partition];
    let produced = produced_of(&dir, &partition);
    for record in produced.iter().step_by(97) {
        let found = find_by_time(log, Some(Timestamp(record.timestamp))).unwrap();
        let expected = produced.iter().find(|r| r.timestamp >= record.timestamp).unwrap();
        assert_eq!(
            (found.offset.0, found.timestamp.0),
            (expected.offset, expected.timestamp)
        );
    }
    let max = produced.iter().map(|r| r.timestamp).max().unwrap();
    let first = produced.iter().find(|r| r.timestamp == max).unwrap();
    assert_eq!(find_by_time(log, None).unwrap().offset.0, first.offset);
    assert_eq!(find_by_time(log, Some(Timestamp(max + 1))), None);
}

#[test]
fn scrubbing_finds_no_corruption() {
    for name in ["clean", "killed"] {
        let dir = KafkaDir::extract(name);
        let mut checked = 0;
        for (partition, mut log) in open_all(&dir, name == "clean", fixture_clock()) {
            log.roll().unwrap();
            let mut from = Offset::ZERO;
            while let Some(mut scrub) = Scrub::start(&log, from) {
                let found = scrub.advance(u64::MAX).unwrap();
                assert_eq!(found, ScrubStep::Intact, "{name} {partition} {}", scrub.base_offset());
                checked += usize::from(scrub.size_bytes() > 0);
                from = scrub.end();
            }
        }
        assert!(checked > 20, "{checked}");
    }
}

fn open_all(dir: &KafkaDir, is_clean: bool, clock: SimClock) -> BTreeMap<TopicPartition, PartitionLog> {
    let log_dir = LogDir::open(Arc::new(RealDisk), &dir.path).unwrap();
    let recovery_points = log_dir.read_checkpoint(OffsetCheckpoint::RecoveryPoint).unwrap();
    let log_starts = log_dir.read_checkpoint(OffsetCheckpoint::LogStartOffset).unwrap();
    let env = LogEnv::new(Arc::new(RealDisk), Arc::new(clock), Arc::new(OsRandom));
    let config = Arc::new(LogConfig::default());
    let mut logs = BTreeMap::new();
    for entry in log_dir.entries().unwrap() {
        let partition = entry.name.topic_partition;
        // The metadata log's start offset comes from its snapshots, so only the quorum can open it.
        if entry.name.kind != DirKind::Current || &*partition.topic == "__cluster_metadata" {
            continue;
        }
        let state = OpenState {
            recovery_point: recovery_points.get(&partition).copied().unwrap_or_default(),
            log_start_offset: log_starts.get(&partition).copied().unwrap_or_default(),
            cleaned_to: None,
            is_clean,
            topic_id: None,
            ..OpenState::default()
        };
        let mut log = PartitionLog::open(env.clone(), &entry.path, config.clone(), state).unwrap();
        log.set_high_watermark(log.log_end_offset());
        assert!(log.topic_id().is_some());
        logs.insert(partition, log);
    }
    assert!(logs.len() > 170);
    logs
}

fn check_records(dir: &KafkaDir, logs: &BTreeMap<TopicPartition, PartitionLog>) {
    let mut checked = 0;
    let mut by_partition: BTreeMap<TopicPartition, Vec<ProducedRecord>> = BTreeMap::new();
    for record in dir.produced() {
        let partition = TopicPartition::new(&record.topic, record.partition);
        by_partition.entry(partition).or_default().push(record);
    }
    for (partition, produced) in &mut by_partition {
        let log = &logs[partition];
        produced.sort_by_key(|r| r.offset);
        let start = log.log_start_offset();
        let expected: BTreeMap<i64, &ProducedRecord> = produced.iter().map(|r| (r.offset, r)).collect();
        let all = read_all(log, FetchIsolation::LogEnd);
        let committed = read_all(log, FetchIsolation::LastStable);
        let is_compacted = partition.topic.starts_with("accounts");
        for (offset, key, value, headers) in &all {
            let Some(record) = expected.get(offset) else {
                panic!("{partition} has no {offset}")
            };
            assert_eq!(
                key.as_deref(),
                record.key.as_deref().map(str::as_bytes),
                "{partition} {offset}"
            );
            assert_eq!(
                value.as_deref(),
                record.value.as_deref().map(str::as_bytes),
                "{partition} {offset}"
            );
            assert_eq!(*headers, record.headers, "{partition} {offset}");
            checked += 1;
        }
        let offsets = |consumed: &[ConsumedRecord]| {
            consumed
                .iter()
                .map(|s| s.0)
                .filter(|o| *o >= start.0)
                .collect::<Vec<_>>()
        };
        let visible = |r: &&ProducedRecord| r.offset >= start.0;
        if !is_compacted {
            let expected_offsets: Vec<i64> = produced.iter().filter(visible).map(|r| r.offset).collect();
            assert_eq!(offsets(&all), expected_offsets, "{partition}");
            let expected_offsets: Vec<i64> = produced
                .iter()
                .filter(visible)
                .filter(|r| r.committed)
                .map(|r| r.offset)
                .collect();
            assert_eq!(offsets(&committed), expected_offsets, "{partition} committed");
        }
    }
    assert!(checked > 6_000, "{checked}");
}

fn produced_of(dir: &KafkaDir, partition: &TopicPartition) -> Vec<ProducedRecord> {
    let mut produced = dir.produced();
    produced.retain(|r| r.topic == *partition.topic && r.partition == partition.partition.0);
    produced.sort_by_key(|r| r.offset);
    produced
}

/// Reads the log as a consumer does: fetch by fetch, skipping control records and aborted transactions.
fn read_all(log: &PartitionLog, upper: FetchIsolation) -> Vec<ConsumedRecord> {
    let mut consumed = Vec::new();
    let mut next = log.log_start_offset();
    while next < log.log_end_offset() {
        let info = log.read(next, 10_000, upper, true).unwrap();
        let Some(region) = info.region else { break };
        let bytes = read_region(&region);
        for batch in Batches::new(&bytes).map(Result::unwrap) {
            batch.verify_crc().unwrap();
            next = batch.next_offset();
            let is_aborted = batch.is_transactional()
                && info.aborted.iter().any(|aborted| {
                    aborted.producer_id == batch.producer_id()
                        && (aborted.first_offset..=aborted.last_offset).contains(&batch.base_offset())
                });
            if batch.is_control() || is_aborted {
                continue;
            }
            let limits = DecompressionLimits::default();
            let mut records = batch.records(&limits).unwrap();
            while let Some(record) = records.next_record().unwrap() {
                let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
                let header = |h: klamm_records::RecordHeader<'_>| (text(h.key), text(h.value.unwrap_or_default()));
                // The list of produced records has the headers sorted by name.
                let headers: BTreeMap<_, _> = record.headers.iter().map(header).collect();
                let headers = headers.into_iter().collect();
                consumed.push((
                    record.offset.0,
                    record.key.map(<[u8]>::to_vec),
                    record.value.map(<[u8]>::to_vec),
                    headers,
                ));
            }
        }
    }
    consumed
}
