//! Tests compaction by injecting a power failure or process crash at disk operations while a log is written and compacted.
//! After recovery, every record must have its original offset, a `read_committed` consumer must end with the latest value
//! of each key, and every producer must be able to continue after its last sequence number.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use crate::simulated::{AppendFrom, create_log_dir, env, read_region};
use klamm_builders::batches;
use klamm_io::sim::{Fault, SimClock, SimDisk, SimRandom};
use klamm_io::{Clock, Disk, Random};
use klamm_log::CleanableRange;
use klamm_log::{CleaningStep, FetchIsolation, LogConfig, OpenState, PartitionLog, Result};
use klamm_records::control::{ControlRecord, EndTransactionMarker};
use klamm_records::{Batch, BatchBuilder, BatchSpec, Batches, Compression, CompressionType, DecompressionLimits};
use klamm_types::{Offset, ProducerEpoch, ProducerId, Timestamp};

const DIR: &str = "/logs/orders-0";
const NOW: Timestamp = Timestamp(1_700_000_000_000);
const STEPS: usize = 60;
/// The number of producers in the workload. The last producer is transactional.
const PRODUCERS: usize = 3;

/// A model of everything that was written, by offset.
#[derive(Default)]
struct Model {
    records: BTreeMap<Offset, Record>,
    /// The offset of each transaction marker, and whether it is a commit.
    markers: BTreeMap<Offset, bool>,
    next_sequences: [i32; PRODUCERS],
    /// The end offset of each data batch, with its producer and that producer's next sequence number.
    sequences: Vec<(Offset, usize, i32)>,
    is_in_transaction: bool,
    recovery_point: Offset,
    cleaned_to: Option<Offset>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Record {
    key: Vec<u8>,
    value: Option<Vec<u8>>,
    is_transactional: bool,
}

#[test]
fn a_crash_during_compaction_loses_no_value() {
    let mut rounds = 0;
    let mut crashes = 0;
    for seed in 0..30 {
        let fault_free = SimDisk::new(seed);
        let mut model = Model::default();
        rounds += run_workload(&fault_free, seed, &mut model).unwrap();
        check(&fault_free, &model, &format!("seed {seed}"));
        // Each seed crashes at different operations.
        for operations in (seed..fault_free.changes()).step_by(13) {
            for is_power_loss in [false, true] {
                let disk = SimDisk::new(seed);
                disk.inject(Fault::power_off_after(operations));
                let mut model = Model::default();
                let _ = run_workload(&disk, seed, &mut model);
                if is_power_loss {
                    disk.lose_power()
                } else {
                    disk.restart()
                }
                disk.clear_faults();
                check(
                    &disk,
                    &model,
                    &format!("seed {seed}, operation {operations}, power loss: {is_power_loss}"),
                );
                crashes += 1;
            }
        }
    }
    assert!(rounds > 100 && crashes > 500, "{rounds} {crashes}");
}

/// Runs a random workload and returns the number of cleaning rounds.
fn run_workload(disk: &SimDisk, seed: u64, model: &mut Model) -> Result<usize> {
    let clock = SimClock::manual(NOW);
    let random = SimRandom::new(seed);
    let mut log = open(disk, &clock, OpenState::default())?;
    let mut rounds = 0;
    let below = |limit: u64| random.next_u64() % limit;
    for _ in 0..STEPS {
        match below(10) {
            0..=5 => {
                let producer = below(PRODUCERS as u64) as usize;
                let records: Vec<(u64, bool)> = (0..=below(3)).map(|_| (below(8), below(4) == 0)).collect();
                produce(&mut log, &clock, model, producer, &records, below(5))?;
            }
            6 if model.is_in_transaction => end_transaction(&mut log, &clock, model, below(2) == 0)?,
            6 | 7 => log.roll()?,
            8 => clock.advance(Duration::from_hours(below(20))),
            _ => {
                clean(&mut log, model, 300 + below(700) as usize, 1 + below(2000))?;
                rounds += 1;
            }
        }
        model.recovery_point = log.recovery_point();
    }
    Ok(rounds)
}

fn produce(
    log: &mut PartitionLog,
    clock: &SimClock,
    model: &mut Model,
    producer: usize,
    records: &[(u64, bool)],
    compression: u64,
) -> Result<()> {
    let first = log.log_end_offset();
    let is_transactional = producer == PRODUCERS - 1;
    let sequence = model.next_sequences[producer];
    let mut builder = BatchBuilder::new(BatchSpec {
        compression: Compression::with_default_level(CompressionType::ALL[compression as usize]),
        is_transactional,
        ..batches::idempotent(producer as i64, 0, sequence)
    });
    // Record the batch before appending it, because it may be in the log even if the append fails.
    for (offset, (key, is_tombstone)) in (first.0..).zip(records) {
        let record = Record {
            key: key.to_string().into_bytes(),
            value: (!is_tombstone).then(|| offset.to_string().into_bytes()),
            is_transactional,
        };
        builder.push(clock.wall(), Some(&record.key), record.value.as_deref());
        model.records.insert(Offset(offset), record);
    }
    model.next_sequences[producer] = sequence + records.len() as i32;
    let end = Offset(first.0 + records.len() as i64);
    model.sequences.push((end, producer, model.next_sequences[producer]));
    model.is_in_transaction |= is_transactional;
    append(log, builder.build())
}

fn end_transaction(log: &mut PartitionLog, clock: &SimClock, model: &mut Model, is_commit: bool) -> Result<()> {
    let marker = EndTransactionMarker {
        is_commit,
        coordinator_epoch: 0,
    };
    model.markers.insert(log.log_end_offset(), is_commit);
    model.is_in_transaction = false;
    append(
        log,
        marker
            .batch(ProducerId(PRODUCERS as i64 - 1), ProducerEpoch(0), clock.wall())
            .unwrap(),
    )
}

fn append(log: &mut PartitionLog, mut batch: Vec<u8>) -> Result<()> {
    log.append_from_coordinator(&mut batch)?;
    log.set_high_watermark(log.log_end_offset());
    Ok(())
}

fn clean(log: &mut PartitionLog, model: &mut Model, map_bytes: usize, step_bytes: u64) -> Result<()> {
    log.flush()?;
    // Checkpoint before the round: recovery uses the recovery point to distinguish compaction gaps from lost data.
    model.recovery_point = log.recovery_point();
    let Some(cleanable) = CleanableRange::of(log)? else {
        return Ok(());
    };
    let mut cleaning = log.start_cleaning(&cleanable, map_bytes)?;
    loop {
        match cleaning.advance(step_bytes)? {
            CleaningStep::Progress(_) => {}
            CleaningStep::Cleaned(segment) => assert!(log.replace_segments(segment)?),
            CleaningStep::Finished(offset) => {
                log.finish_cleaning(&cleaning, offset);
                model.cleaned_to = log.cleaned_to();
                return Ok(());
            }
        }
    }
}

fn check(disk: &SimDisk, model: &Model, context: &str) {
    let state = OpenState {
        recovery_point: model.recovery_point,
        cleaned_to: model.cleaned_to,
        ..OpenState::default()
    };
    let clock = SimClock::manual(NOW);
    let mut log = open(disk, &clock, state).unwrap_or_else(|e| panic!("{context}: {e}"));
    let end = log.log_end_offset();
    assert!(
        end >= model.recovery_point,
        "{context}: {end} < {}",
        model.recovery_point
    );
    log.set_high_watermark(end);
    check_order(disk, context);
    compare(&log, model, context);

    // Files left by an interrupted round do not block the next one.
    log.roll().unwrap();
    let mut unused = Model::default();
    clean(&mut log, &mut unused, 1 << 20, 1 << 20).unwrap();
    compare(&log, model, &format!("{context}, cleaned again"));
    check_order(disk, context);
    let entries = disk.list(Path::new(DIR)).unwrap();
    let is_leftover = |name: &str| name.ends_with(".cleaned") || name.ends_with(".swap");
    assert!(
        !entries.iter().any(|entry| is_leftover(&entry.name)),
        "{context}: {entries:?}"
    );

    let mut expected = BTreeMap::new();
    for (_, producer, next) in model.sequences.iter().filter(|(at, _, _)| *at <= end) {
        expected.insert(*producer as i64, *next - 1);
    }
    let producers = log.producers().describe().into_iter();
    let known: BTreeMap<i64, i32> = producers
        .map(|known| (known.producer_id.0, known.last_sequence.0))
        .collect();
    assert_eq!(known, expected, "{context}");
}

/// Checks that no offset is in two segments. A lookup by offset would not notice, but a full scan would replay old
/// records.
fn check_order(disk: &SimDisk, context: &str) {
    let entries = disk.list(Path::new(DIR)).unwrap();
    let mut next = Offset::ZERO;
    for log in entries.iter().filter(|entry| entry.name.ends_with(".log")) {
        let bytes = disk.read(&Path::new(DIR).join(&log.name)).unwrap();
        for batch in Batches::new(&bytes).map_while(std::result::Result::ok) {
            let first = batch.base_offset();
            assert!(first >= next, "{context}: {first} after {next} in {}", log.name);
            next = batch.next_offset();
        }
    }
}

/// Checks that every remaining record matches the model, and that a consumer ends with the same values.
fn compare(log: &PartitionLog, model: &Model, context: &str) {
    let upper = log.last_stable_offset();
    let mut values = BTreeMap::new();
    read_committed(log, upper, |offset, record| {
        let known = model.records.get(&offset);
        assert_eq!(known, Some(&record), "{context}: at {offset}");
        values.insert(record.key, record.value);
    });
    let mut expected = BTreeMap::new();
    for (offset, record) in model.records.range(..upper) {
        let end = model.markers.range(offset..).next();
        if !record.is_transactional || end.is_some_and(|(_, is_commit)| *is_commit) {
            expected.insert(record.key.clone(), record.value.clone());
        }
    }
    // Tombstones may or may not have been removed yet.
    values.retain(|_, value| value.is_some());
    expected.retain(|_, value| value.is_some());
    assert_eq!(values, expected, "{context}, up to {upper}");
}

/// Reads like a consumer with `isolation.level=read_committed`, skipping each aborted transaction up to its marker.
fn read_committed(log: &PartitionLog, upper: Offset, mut visit: impl FnMut(Offset, Record)) {
    let mut aborted = log.reader().collect_aborted_txns(Offset::ZERO, upper).unwrap();
    aborted.sort_unstable_by_key(|txn| txn.first_offset);
    let mut aborted = aborted.into_iter().peekable();
    let mut is_in_aborted = false;
    let mut next = log.log_start_offset();
    while let Some(region) = log.read(next, 1, FetchIsolation::LogEnd, true).unwrap().region {
        let bytes = read_region(&region);
        for batch in Batches::new(&bytes) {
            let batch = batch.unwrap();
            assert!(
                batch.base_offset() >= next,
                "offsets must increase: {} after {next}",
                batch.base_offset()
            );
            next = batch.next_offset();
            if next > upper {
                return;
            }
            while aborted.next_if(|txn| txn.first_offset <= batch.last_offset()).is_some() {
                is_in_aborted = true;
            }
            if batch.is_control() {
                is_in_aborted &= !is_abort(&batch);
            } else if !(is_in_aborted && batch.is_transactional()) {
                visit_records(&batch, &mut visit);
            }
        }
    }
}

fn visit_records(batch: &Batch<'_>, visit: &mut impl FnMut(Offset, Record)) {
    let mut records = batch.records(&DecompressionLimits::default()).unwrap();
    while let Some(record) = records.next_record().unwrap() {
        let seen = Record {
            key: record.key.unwrap().to_vec(),
            value: record.value.map(<[u8]>::to_vec),
            is_transactional: batch.is_transactional(),
        };
        visit(record.offset, seen);
    }
}

fn is_abort(batch: &Batch<'_>) -> bool {
    let mut records = batch.records(&DecompressionLimits::default()).unwrap();
    let record = records.next_record().unwrap();
    record.is_some_and(|record| match ControlRecord::decode(&record).unwrap() {
        ControlRecord::EndTransaction(marker) => !marker.is_commit,
        _ => false,
    })
}

fn open(disk: &SimDisk, clock: &SimClock, state: OpenState) -> Result<PartitionLog> {
    let config = LogConfig {
        segment_bytes: 2_000,
        index_interval_bytes: 200,
        is_compact: true,
        is_delete: false,
        is_transaction_verification_enabled: false,
        ..LogConfig::default()
    };
    create_log_dir(disk)?;
    PartitionLog::open(env(disk, clock), Path::new(DIR), Arc::new(config), state)
}
