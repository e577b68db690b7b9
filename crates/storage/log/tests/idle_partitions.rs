//! Tests that thousands of mostly idle partitions are cheap: files are created lazily, syncs are shared, and idle
//! partitions hold no file descriptors.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::simulated::{AppendFrom, after_shutdown, env, leader_in_epoch, read_region};
use klamm_builders::batches;
use klamm_io::sim::{DiskOp, Fault, FaultKind, SimClock, SimDisk};
use klamm_io::{Disk, OpenMode, RealDisk};
use klamm_log::{
    AppendOrigin, ClosePlan, EpochEntry, FetchIsolation, LogConfig, LogEnv, LogError, OpenFiles, OpenState,
    PartitionLog, Result, partition_metadata,
};
use klamm_records::BatchBuilder;
use klamm_types::{LeaderEpoch, Offset, Timestamp, Uuid};

const LOGS: &str = "/logs";
const NOW: Timestamp = Timestamp(1_700_000_000_000);
const ID: Uuid = Uuid([7; 16]);
const SEGMENT: [&str; 3] = [
    "00000000000000000000.index",
    "00000000000000000000.log",
    "00000000000000000000.timeindex",
];

#[test]
fn files_are_created_by_the_first_append() {
    let disk = SimDisk::new(1);
    let mut log = open(&disk, 0, OpenState::default()).unwrap();
    assert_eq!(names(&disk, 0), [""; 0]);
    log.assign_epoch_start_offset(LeaderEpoch(0), Offset(0));
    append(&mut log).unwrap();
    assert_eq!(names(&disk, 0), [&SEGMENT[..], &["partition.metadata"]].concat());
    drop(log);
    let log = open(&disk, 0, OpenState::default()).unwrap();
    assert_eq!(log.log_end_offset(), Offset(1));
}

#[test]
fn closing_an_empty_partition_writes_only_its_topic_id() {
    let disk = SimDisk::new(1);
    let mut log = open(&disk, 0, OpenState::default()).unwrap();
    log.assign_epoch_start_offset(LeaderEpoch(3), Offset(0));
    log.roll().unwrap();
    log.flush().unwrap();
    log.close().unwrap();
    assert_eq!(names(&disk, 0), ["partition.metadata"]);
    let clean = after_shutdown(Offset::ZERO);
    disk.lose_power();
    let mut log = open(&disk, 0, clean).unwrap();
    assert_eq!((log.topic_id(), log.log_end_offset()), (Some(ID), Offset(0)));
    // A second close has nothing to do.
    let before = disk.changes();
    log.close().unwrap();
    assert_eq!(disk.changes(), before);
}

/// Checks whether a directory whose `partition.metadata` has this content can be opened with the `expected` topic ID, and
/// which topic ID the opened log has.
fn check_topic_id(content: Option<&str>, expected: Option<Uuid>, opened: Option<Option<Uuid>>) {
    let disk = SimDisk::new(1);
    disk.create_dir_all(&dir(0)).unwrap();
    if let Some(content) = content {
        let path = dir(0).join(partition_metadata::FILE_NAME);
        let file = disk.open(&path, OpenMode::Create).unwrap();
        file.write_all_at(content.as_bytes(), 0).unwrap();
    }
    let state = OpenState {
        topic_id: expected,
        ..OpenState::default()
    };
    let log = open_as(&disk, 0, state, Arc::default());
    assert_eq!(
        log.as_ref().ok().map(PartitionLog::topic_id),
        opened,
        "{content:?} {expected:?}"
    );
    if let (Ok(mut log), Some(Some(id))) = (log, opened) {
        log.flush().unwrap();
        assert_eq!(partition_metadata::read(&disk, &dir(0)).unwrap(), id);
    }
}

#[test]
fn a_torn_topic_id_is_rewritten_and_a_different_one_is_rejected() {
    let ours = format!("version: 0\ntopic_id: {ID}");
    let other = format!("version: 0\ntopic_id: {}", Uuid([8; 16]));
    check_topic_id(None, None, Some(None));
    check_topic_id(None, Some(ID), Some(Some(ID)));
    check_topic_id(Some(&ours), None, Some(Some(ID)));
    check_topic_id(Some(&ours), Some(ID), Some(Some(ID)));
    check_topic_id(Some(&other), Some(ID), None);
    for torn in ["", "version: 0\n", "version: 0\ntopic_id: BwcHB", "\0\0\0\0"] {
        check_topic_id(Some(torn), Some(ID), Some(Some(ID)));
        check_topic_id(Some(torn), None, None);
    }
}

#[test]
fn a_shared_sync_leaves_every_topic_id_intact() {
    for (seed, appends) in [(1, false), (2, false), (3, true), (4, true)] {
        let disk = SimDisk::new(seed);
        disk.create_dir_all(Path::new(LOGS)).unwrap();
        disk.sync_file_system(Path::new("/")).unwrap();
        let mut logs: Vec<_> = (0..5).map(|n| open(&disk, n, OpenState::default()).unwrap()).collect();
        for log in &mut logs {
            assert!(log.start_topic_id_sync().unwrap().is_some());
        }
        disk.sync_file_system(Path::new(LOGS)).unwrap();
        for log in &mut logs {
            // An append between the start and the end of the sync rewrites `partition.metadata`, so the sync does not cover
            // the new contents.
            if appends {
                append(log).unwrap();
            }
            assert_eq!(log.finish_topic_id_sync().unwrap(), !appends);
            assert_eq!(log.start_topic_id_sync().unwrap().is_some(), appends);
        }
        disk.lose_power();
        for n in 0..5 {
            let path = dir(n).join(partition_metadata::FILE_NAME);
            // The `partition.metadata` file may be lost, but if it exists, its contents are intact.
            if !appends && disk.exists(&path).unwrap() {
                assert_eq!(partition_metadata::read(&disk, &dir(n)).unwrap(), ID, "seed {seed}");
            }
            match open(&disk, n, OpenState::default()) {
                Ok(log) => assert_eq!(log.topic_id(), Some(ID)),
                // Without `partition.metadata`, the records could belong to an earlier topic with the same name.
                Err(error) => assert!(
                    appends && matches!(error, LogError::InconsistentTopicId { .. }),
                    "{error}"
                ),
            }
        }
    }
}

#[test]
fn closing_many_logs_does_not_rely_on_a_sync_of_the_file_system() {
    // Closing a few logs does not sync the whole file system. Closing many logs does sync it, but must not rely on that
    // sync, which may report success without writing anything.
    for (count, kind) in [(3, FaultKind::Io), (40, FaultKind::Ignored)] {
        let disk = SimDisk::new(count);
        let mut logs: Vec<_> = (0..count)
            .map(|n| open(&disk, n, OpenState::default()).unwrap())
            .collect();
        for log in &mut logs {
            log.assign_epoch_start_offset(LeaderEpoch(2), Offset(0));
            append(log).unwrap();
        }
        let plans: Vec<ClosePlan> = logs.iter_mut().map(|log| log.start_close().unwrap()).collect();
        disk.inject(Fault::always(DiskOp::SyncFileSystem, kind));
        ClosePlan::run_all(&plans, Path::new(LOGS)).unwrap();
        for (log, plan) in logs.iter_mut().zip(&plans) {
            log.finish_close(plan, Ok(())).unwrap();
            assert_eq!(log.recovery_point(), Offset(1));
            assert!(matches!(append(log), Err(LogError::Failed(_))));
        }
        disk.lose_power();
        for n in 0..count {
            let clean = after_shutdown(Offset::ZERO);
            let log = open(&disk, n, clean).unwrap();
            assert_eq!(
                (log.log_end_offset(), log.epochs().latest_epoch()),
                (Offset(1), Some(LeaderEpoch(2)))
            );
            let expected = [
                "00000000000000000001.snapshot",
                "leader-epoch-checkpoint",
                "partition.metadata",
            ];
            assert_eq!(names(&disk, n), [&SEGMENT[..], &expected].concat(), "{count}");
        }
    }
}

#[test]
fn a_failing_sync_fails_the_close() {
    for (count, op) in [(2, DiskOp::Sync), (40, DiskOp::SyncFileSystem)] {
        let disk = SimDisk::new(1);
        let mut logs: Vec<_> = (0..count)
            .map(|n| open(&disk, n, OpenState::default()).unwrap())
            .collect();
        logs.iter_mut().try_for_each(append).unwrap();
        let plans: Vec<ClosePlan> = logs.iter_mut().map(|log| log.start_close().unwrap()).collect();
        disk.inject(Fault::once(op, FaultKind::Io));
        let outcome = ClosePlan::run_all(&plans, Path::new(LOGS));
        assert!(matches!(outcome, Err(LogError::Disk { .. })), "{op:?}");
        let first = logs.first_mut().unwrap();
        assert!(first.finish_close(&plans[0], outcome).is_err());
        assert_eq!(first.recovery_point(), Offset(0), "{op:?}");
    }
}

#[test]
fn an_append_without_file_descriptors_is_rejected_and_can_be_retried() {
    for after in 0..4 {
        let disk = SimDisk::new(1);
        let mut log = open(&disk, 0, OpenState::default()).unwrap();
        disk.inject(Fault {
            op: Some(DiskOp::Open),
            path_contains: String::new(),
            after,
            // If an idle file is open, it is closed to free a file descriptor and the open is retried once.
            times: 2,
            kind: FaultKind::OutOfDescriptors,
        });
        let rejected = append(&mut log);
        assert!(
            matches!(rejected, Err(LogError::OutOfDescriptors { .. })),
            "after {after}"
        );
        assert_eq!(log.health().failure_reason(), None);
        disk.clear_faults();
        append(&mut log).unwrap();
        assert_eq!(
            (log.log_end_offset(), count_batches(&log)),
            (Offset(1), 1),
            "after {after}"
        );
    }
}

#[test]
fn logs_share_the_open_file_limit() {
    let disk = SimDisk::new(1);
    let files = Arc::new(OpenFiles::new(4));
    let mut logs: Vec<_> = (0..20)
        .map(|n| open_as(&disk, n, OpenState::default(), files.clone()).unwrap())
        .collect();
    for round in 1..=3 {
        for log in &mut logs {
            append(log).unwrap();
            assert_eq!(count_batches(log), round);
            assert!(files.count() <= 4, "{}", files.count());
        }
    }
    for log in &mut logs {
        log.close().unwrap();
    }
}

fn open(disk: &SimDisk, number: u64, state: OpenState) -> Result<PartitionLog> {
    let state = OpenState {
        topic_id: Some(ID),
        ..state
    };
    open_as(disk, number, state, Arc::default())
}

fn open_as(disk: &SimDisk, number: u64, state: OpenState, files: Arc<OpenFiles>) -> Result<PartitionLog> {
    let env = LogEnv {
        files,
        ..env(disk, &SimClock::manual(NOW))
    };
    let config = LogConfig {
        segment_index_bytes: 1_000,
        ..LogConfig::default()
    };
    PartitionLog::open(env, &dir(number), Arc::new(config), state)
}

fn append(log: &mut PartitionLog) -> Result<()> {
    let mut batch = batches::keyless(NOW, b"value");
    let append = leader_in_epoch(LeaderEpoch(2), AppendOrigin::Client);
    log.append_as_leader(&mut batch, append).map(drop)
}

/// Returns the number of batches that a read returns.
fn count_batches(log: &PartitionLog) -> usize {
    let read = log.read(Offset(0), 1 << 20, FetchIsolation::LogEnd, true).unwrap();
    let region = read.region.unwrap();
    let bytes = read_region(&region);
    klamm_records::Batches::new(&bytes)
        .filter(|batch| batch.is_ok())
        .count()
}

fn names(disk: &SimDisk, number: u64) -> Vec<String> {
    let entries = disk.list(&dir(number)).unwrap().into_iter();
    entries.map(|entry| entry.name).collect()
}

fn dir(number: u64) -> PathBuf {
    Path::new(LOGS).join(format!("orders-{number}"))
}

#[test]
fn a_last_epoch_without_records_stays_in_the_checkpoint() {
    let disk = SimDisk::new(1);
    let mut log = open(&disk, 0, OpenState::default()).unwrap();
    log.assign_epoch_start_offset(LeaderEpoch(0), Offset(0));
    append(&mut log).unwrap();
    log.assign_epoch_start_offset(LeaderEpoch(1), Offset(1));
    for _ in 0..2 {
        log.close().unwrap();
        let written = EpochEntry::read_all(&disk, &dir(0)).unwrap();
        assert_eq!(written.last().map(|last| last.epoch), Some(LeaderEpoch(1)));
        let clean = after_shutdown(Offset(1));
        log = open(&disk, 0, clean).unwrap();
    }
}

#[test]
fn a_sealed_segment_holds_no_descriptor_for_its_aborted_transactions() {
    let log_dir = tempfile::tempdir().unwrap();
    let dir = log_dir.path().join("orders-0");
    let env = LogEnv {
        disk: Arc::new(RealDisk),
        ..env(&SimDisk::new(1), &SimClock::manual(NOW))
    };
    let config = LogConfig {
        is_transaction_verification_enabled: false,
        ..LogConfig::default()
    };
    let mut log = PartitionLog::open(env, &dir, Arc::new(config), OpenState::default()).unwrap();
    let mut builder = BatchBuilder::new(batches::transactional(1, 0, 0));
    builder.push(NOW, None, Some(b"value"));
    for mut batch in [builder.build(), batches::marker(1, 0, false, NOW)] {
        log.append_from_coordinator(&mut batch).unwrap();
    }
    log.roll().unwrap();
    let mut open_indexes = std::fs::read_dir("/proc/self/fd").unwrap().filter_map(|entry| {
        let file = std::fs::read_link(entry.ok()?.path()).ok()?;
        (file.starts_with(&dir) && file.extension()? == "txnindex").then_some(file)
    });
    assert_eq!(open_indexes.next(), None);
}
