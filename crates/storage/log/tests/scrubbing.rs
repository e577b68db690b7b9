//! Tests that silent data corruption in segments is detected, hidden from readers, and repaired from another
//! replica.

use crate::simulated;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::simulated::{AppendFrom, new_log};
use klamm_builders::batches;
use klamm_io::sim::{SimClock, SimDisk, SimRandom};
use klamm_io::{Disk, OpenMode, Random};
use klamm_log::{FetchIsolation, LogConfig, OpenState, PartitionLog, Repair, Scrub, ScrubStep, TruncationReason};
use klamm_records::{BatchBuilder, BatchSpec, Compression};
use klamm_types::{Offset, Timestamp};

const DIR: &str = "/logs/orders-0";
const NOW: Timestamp = Timestamp(1_700_000_000_000);

/// A kind of corruption to inject into a file.
#[derive(Clone, Copy, Debug)]
enum InjectedFault {
    Flip {
        position: u64,
        mask: u8,
    },
    /// Zeroed bytes, which simulate a disk block that was never written.
    Zeros {
        position: u64,
    },
    Truncate {
        len: u64,
    },
}

struct Replica {
    disk: SimDisk,
    log: PartitionLog,
}

impl Replica {
    /// Creates a replica with five sealed segments and an active segment.
    fn new() -> Self {
        let config = LogConfig {
            segment_bytes: 8000,
            index_interval_bytes: 500,
            ..LogConfig::default()
        };
        let (mut log, disk, _) = new_log(Path::new(DIR), NOW, config);
        let mut number = 0;
        while log.segments().count() < 6 {
            // Use out-of-order timestamps, as producers with unsynchronized clocks do.
            let mut records = batch(number, NOW.0 + number * 7 % 50 * 1000);
            log.append_from_client(&mut records).unwrap();
            number += 1;
        }
        log.set_high_watermark(log.log_end_offset());
        Self { disk, log }
    }

    /// Scrubs every sealed segment and returns the results by base offset.
    fn scrub(&self) -> Vec<(Offset, ScrubStep)> {
        let mut found = Vec::new();
        let mut from = Offset::ZERO;
        while let Some(mut scrub) = Scrub::start(&self.log, from) {
            let result = loop {
                match scrub.advance(3000).unwrap() {
                    ScrubStep::Progress(_) => {}
                    result => break result,
                }
            };
            found.push((scrub.base_offset(), result));
            from = scrub.end();
        }
        found
    }

    /// Reads the whole log. Returns `None` if a read fails.
    fn read(&self) -> Option<Vec<u8>> {
        let mut bytes = Vec::new();
        let mut from = Offset::ZERO;
        while from < self.log.log_end_offset() {
            let region = self
                .log
                .read(from, 1 << 20, FetchIsolation::HighWatermark, true)
                .ok()?
                .region?;
            if let Some(corruption) = region.find_corruption().unwrap() {
                assert!(self.log.segments().mark_corrupt(&corruption));
                return None;
            }
            let records = region.read(Path::new(DIR)).unwrap();
            from = klamm_records::Batches::new(&records).last()?.unwrap().next_offset();
            bytes.extend(records);
        }
        Some(bytes)
    }

    /// Returns whether, for every offset, a read returns first the batch that contains that offset.
    fn finds_all(&self) -> bool {
        (0..self.log.log_end_offset().0).all(|offset| {
            let found = self
                .log
                .read(Offset(offset), 1, FetchIsolation::HighWatermark, true)
                .unwrap();
            let records = found.region.unwrap().read(Path::new(DIR)).unwrap();
            let first = klamm_records::Batches::new(&records).next().unwrap().unwrap();
            (first.base_offset().0..=first.last_offset().0).contains(&offset)
        })
    }

    fn inject(&self, path: &Path, fault: InjectedFault) {
        let file = self.disk.open(path, OpenMode::ReadWrite).unwrap();
        match fault {
            InjectedFault::Flip { position, mask } => self.disk.flip_bits(path, position, mask).unwrap(),
            InjectedFault::Zeros { position } => file.write_all_at(&[0; 64], position).unwrap(),
            InjectedFault::Truncate { len } => file.set_len(len).unwrap(),
        }
    }

    /// Scrubs and repairs the log, using `other` as the intact replica.
    fn repair_from(&mut self, other: &Self) {
        for (segment, result) in self.scrub() {
            match result {
                ScrubStep::Progress(_) | ScrubStep::Intact => {}
                ScrubStep::CorruptDerivedFile => self.log.repair_indexes(segment).unwrap(),
                ScrubStep::CorruptBatch(corruption) => {
                    self.log.segments().mark_corrupt(&corruption);
                    let mut repair = Repair::start(&self.log, segment, None).unwrap().unwrap();
                    copy_batches(&other.log, &mut repair);
                    assert!(self.log.replace_segments(repair.finish().unwrap()).unwrap());
                }
            }
        }
    }
}

fn batch(number: i64, timestamp: i64) -> Vec<u8> {
    let spec = batches::compressed([Compression::None, Compression::Snappy][number as usize % 2]);
    let mut builder = BatchBuilder::new(spec);
    for record in 0..number % 3 + 1 {
        let value = format!("{number} {record} of a value that is long enough to be worth a name");
        builder.push(Timestamp(timestamp), None, Some(value.as_bytes()));
    }
    builder.build()
}

#[test]
fn injected_corruption_is_detected_and_repaired() {
    let intact = Replica::new();
    let all = intact.read().unwrap();
    assert!(intact.scrub().iter().all(|(_, result)| *result == ScrubStep::Intact));
    let random = SimRandom::new(5);
    let segments: Vec<Offset> = intact.scrub().into_iter().map(|(segment, _)| segment).collect();
    assert_eq!(segments.len(), 5);
    for round in 0..1000 {
        let mut replica = Replica::new();
        let kind = ["log", "log", "index", "timeindex"][random.below(4) as usize];
        let segment = segments[random.below(5) as usize];
        let path: PathBuf = Path::new(DIR).join(format!("{:020}.{kind}", segment.0));
        let len = replica.disk.open(&path, OpenMode::ReadWrite).unwrap().len().unwrap();
        let position = random.below(len);
        let fault = match random.below(10) {
            0 => InjectedFault::Zeros {
                position: position.min(len.saturating_sub(64)),
            },
            1 => InjectedFault::Truncate { len: position },
            _ => InjectedFault::Flip {
                position,
                mask: 1 << random.below(8),
            },
        };
        replica.inject(&path, fault);
        let found = replica
            .scrub()
            .into_iter()
            .find(|(_, result)| *result != ScrubStep::Intact);
        let Some((at, _)) = found else {
            // An index entry that points to an earlier batch than necessary only makes the search longer.
            assert_eq!(
                kind,
                "index",
                "round {round}: {fault:?} in {} was not found",
                path.display()
            );
            assert!(replica.finds_all(), "round {round}: {fault:?}");
            continue;
        };
        assert_eq!(at, segment, "round {round}: {fault:?}");
        if kind == "log" {
            // Corrupt data is not served even if a reader reaches it before the scrubber.
            assert!(
                replica.read().is_none_or(|read| read == all),
                "round {round}: {fault:?}"
            );
        }
        replica.repair_from(&intact);
        assert!(
            replica.scrub().iter().all(|(_, result)| *result == ScrubStep::Intact),
            "round {round}"
        );
        assert!(
            replica.read().unwrap() == all,
            "round {round}: {fault:?} in {}",
            path.display()
        );
    }
}

#[test]
fn the_scrub_of_the_active_segment_covers_its_written_batches_and_ends_with_a_truncation_or_a_roll() {
    let mut replica = Replica::new();
    let base_offset = replica.log.segments().active_base_offset();
    let path = Path::new(DIR).join(format!("{:020}.log", base_offset.0));
    let append = |log: &mut PartitionLog| log.append_from_client(&mut batch(0, NOW.0)).unwrap();
    let written_bytes = replica.log.segments().size_bytes() - replica.log.segments().sealed_bytes();
    let mut earlier = Scrub::start_active(&replica.log).unwrap();
    let appended_at = replica.log.log_end_offset();
    append(&mut replica.log);
    replica.disk.flip_bits(&path, written_bytes + 65, 1).unwrap();
    assert_eq!(earlier.advance(1 << 20).unwrap(), ScrubStep::Intact);
    assert!(earlier.is_current(&replica.log));

    let mut later = Scrub::start_active(&replica.log).unwrap();
    let step = later.advance(1 << 20).unwrap();
    assert!(
        matches!(&step, ScrubStep::CorruptBatch(found) if u64::from(found.position) == written_bytes),
        "{step:?}"
    );
    let reason = TruncationReason::LeaderEnd(appended_at);
    replica.log.truncate_to(appended_at, reason).unwrap();
    append(&mut replica.log);
    assert!(!later.is_current(&replica.log));

    let last = Scrub::start_active(&replica.log).unwrap();
    replica.log.roll().unwrap();
    assert!(!last.is_current(&replica.log));
    assert!(Scrub::start_active(&replica.log).is_none());
}

#[test]
fn records_before_a_corrupt_batch_are_served() {
    let replica = Replica::new();
    let Some(scrub) = Scrub::start(&replica.log, Offset(1)) else {
        panic!()
    };
    let segment = scrub.base_offset();
    let end = scrub.end();
    let path = Path::new(DIR).join(format!("{:020}.log", segment.0));
    replica.inject(
        &path,
        InjectedFault::Flip {
            position: 5000,
            mask: 1,
        },
    );
    for (_, result) in replica.scrub() {
        if let ScrubStep::CorruptBatch(corruption) = result {
            assert!(replica.log.segments().mark_corrupt(&corruption));
            assert!(!replica.log.segments().mark_corrupt(&corruption));
        }
    }
    let read = |from| replica.log.read(from, 1 << 20, FetchIsolation::HighWatermark, true);
    let before = read(segment).unwrap().region.unwrap();
    assert!((4000..=5000).contains(&before.len), "{}", before.len);
    assert_eq!(before.find_corruption().unwrap(), None);
    assert!(read(end - 1).is_err());
    assert!(read(end).is_ok());
}

#[test]
fn a_repair_of_an_uncompacted_log_detects_that_the_other_replica_lacks_the_segment() {
    let replica = Replica::new();
    let log = &replica.log;
    for is_missing in [false, true] {
        let mut repair = Repair::start(log, Offset::ZERO, None).unwrap().unwrap();
        let from = if is_missing { repair.end() } else { Offset::ZERO };
        let read = log.read(from, 1 << 20, FetchIsolation::LogEnd, true).unwrap();
        assert!(repair.add(&read.region.unwrap().read(Path::new(DIR)).unwrap()).unwrap());
        assert_eq!(repair.loses_records(log), is_missing);
        repair.abandon().unwrap();
    }
}

#[test]
fn a_repair_rejects_batches_from_another_log() {
    let replica = Replica::new();
    let mut repair = Repair::start(&replica.log, Offset::ZERO, None).unwrap().unwrap();
    let mut stray = BatchBuilder::new(BatchSpec {
        base_offset: repair.end() - 1,
        ..BatchSpec::default()
    });
    (0..2).for_each(|_| stray.push(NOW, None, Some(b"a")));
    assert!(repair.add(&stray.build()).is_err());
    repair.abandon().unwrap();
    assert!(replica.scrub().iter().all(|(_, result)| *result == ScrubStep::Intact));
}

/// Creates a replica whose log has transactions in several segments. Every third transaction is aborted.
fn transactions() -> Replica {
    let config = LogConfig {
        segment_bytes: 2000,
        is_transaction_verification_enabled: false,
        ..LogConfig::default()
    };
    let (mut log, disk, _) = new_log(Path::new(DIR), NOW, config);
    let mut sequences = [0; 4];
    for number in 0..60 {
        let producer = number % 4;
        let spec = batches::transactional(producer as i64, 0, sequences[producer]);
        let mut builder = BatchBuilder::new(spec);
        builder.push(NOW, None, Some(b"of a transaction"));
        log.append_from_client(&mut builder.build()).unwrap();
        sequences[producer] += 1;
        if number % 5 == 4 {
            let mut marker = batches::marker(producer as i64, 0, number % 15 != 4, NOW);
            log.append_from_coordinator(&mut marker).unwrap();
        }
    }
    log.set_high_watermark(log.log_end_offset());
    Replica { disk, log }
}

/// Returns the paths and contents of the files with this extension.
fn files(disk: &SimDisk, extension: &str) -> Vec<(PathBuf, Vec<u8>)> {
    let entries = disk.list(Path::new(DIR)).unwrap().into_iter();
    let paths = entries.map(|entry| Path::new(DIR).join(entry.name));
    let matching = paths.filter(|path| path.extension().is_some_and(|found| found == extension));
    matching.map(|path| (path.clone(), disk.read(&path).unwrap())).collect()
}

#[test]
fn corrupt_transaction_indexes_and_snapshots_are_rebuilt() {
    let random = SimRandom::new(7);
    for round in 0..120 {
        let mut replica = transactions();
        let end = replica.log.log_end_offset();
        let aborted = |log: &PartitionLog| log.reader().collect_aborted_txns(Offset(0), end).unwrap();
        let expected = aborted(&replica.log);
        let producers = replica.log.producers().describe();
        assert!(expected.len() >= 4, "{expected:?}");
        let is_open = round % 2 == 0;
        if !is_open {
            replica.log.close().unwrap();
        }
        let extension = if round % 3 == 0 { "snapshot" } else { "txnindex" };
        let before = files(&replica.disk, extension);
        let sealed = replica.log.segments().active_base_offset();
        let is_sealed = |path: &Path| path.file_stem().unwrap().to_str().unwrap().parse::<i64>().unwrap() < sealed.0;
        let candidates: Vec<_> = before.iter().filter(|(path, _)| is_sealed(path)).collect();
        let (path, bytes) = candidates[random.below(candidates.len() as u64) as usize];
        match random.below(4) {
            0 => replica.disk.remove_file(path).unwrap(),
            1 => replica.inject(
                path,
                InjectedFault::Truncate {
                    len: random.below(bytes.len() as u64),
                },
            ),
            _ => {
                let position = random.below(bytes.len() as u64);
                let mask = 1 << random.below(8);
                replica.inject(path, InjectedFault::Flip { position, mask });
            }
        }
        if is_open {
            let other = transactions();
            replica.repair_from(&other);
            assert!(replica.scrub().iter().all(|(_, result)| *result == ScrubStep::Intact));
        }
        replica.disk.restart();
        let state = OpenState {
            is_clean: !is_open,
            recovery_point: end,
            ..OpenState::default()
        };
        let config = replica.log.config().clone();
        let env = simulated::env(&replica.disk, &SimClock::manual(NOW));
        let log = PartitionLog::open(env, Path::new(DIR), Arc::new(config), state).unwrap();
        assert_eq!(aborted(&log), expected, "round {round}: {}", path.display());
        assert_eq!(
            log.producers().describe(),
            producers,
            "round {round}: {}",
            path.display()
        );
        if extension == "txnindex" {
            assert!(
                files(&replica.disk, extension) == before,
                "round {round}: {}",
                path.display()
            );
        }
    }
}

#[test]
fn a_segment_swap_invalidates_a_scrub() {
    let mut replica = Replica::new();
    let other = Replica::new();
    let scrub = Scrub::start(&replica.log, Offset::ZERO).unwrap();
    assert!(scrub.is_current(&replica.log));
    let mut repair = Repair::start(&replica.log, scrub.base_offset(), None).unwrap().unwrap();
    copy_batches(&other.log, &mut repair);
    assert!(replica.log.replace_segments(repair.finish().unwrap()).unwrap());
    assert!(!scrub.is_current(&replica.log));
}

fn copy_batches(source: &PartitionLog, repair: &mut Repair) {
    loop {
        let found = source.read(repair.next_offset(), 1500, FetchIsolation::HighWatermark, true);
        let region = found.unwrap().region.unwrap();
        if repair.add(&region.read(Path::new(DIR)).unwrap()).unwrap() {
            break;
        }
    }
}
