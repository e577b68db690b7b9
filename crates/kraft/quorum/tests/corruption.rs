//! Tests that a voter with a corrupt disk detects the data loss at startup and refuses to start, with a clear error
//! message.

use std::path::Path;

use klamm_io::{Io, OpenMode, sim};
use klamm_quorum::Quorum;
use klamm_types::ErrorCode;

use crate::node::{Node, format_standalone, quorum_config};

/// Runs a node that writes several segments and, depending on `config`, snapshots. Then stops it, corrupts its disk and
/// restarts its quorum. Returns the startup error, if any.
fn restart_after(config: &'static str, corrupt: impl Fn(&Io, &Path)) -> Option<String> {
    sim::run(1, |simulation| async move {
        let dir = Path::new("/data");
        let mut host = simulation.host("node");
        format_standalone(&host.io(), dir);
        let node = Node::start(host.io(), dir, config).await;
        node.bring_up_broker(0).await;
        for topic in 0..40 {
            assert_eq!(node.create_topic(&format!("t-{topic}")).await, ErrorCode::NONE);
        }
        // Wait long enough for a snapshot and a retention check.
        klamm_io::time::sleep(std::time::Duration::from_secs(130)).await;
        node.stop().await;
        let io = host.kill();
        corrupt(&io, &dir.join("__cluster_metadata-0"));
        let started = Quorum::start(&io, quorum_config(dir, config)).await;
        started.err().map(|error| error.to_string())
    })
}

fn modify_file(io: &Io, path: &Path, edit: impl FnOnce(&mut Vec<u8>)) {
    let mut bytes = io.disk.read(path).unwrap();
    edit(&mut bytes);
    let file = io.disk.open(path, OpenMode::Create).unwrap();
    file.set_len(0).unwrap();
    file.write_all_at(&bytes, 0).unwrap();
}

fn flip_a_bit(bytes: &mut [u8]) {
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
}

/// Returns the files in the log directory with the given suffix, sorted.
fn files(io: &Io, dir: &Path, suffix: &str) -> Vec<std::path::PathBuf> {
    let mut names: Vec<String> = io.disk.list(dir).unwrap().into_iter().map(|entry| entry.name).collect();
    names.retain(|name| name.ends_with(suffix));
    names.sort();
    names.into_iter().map(|name| dir.join(name)).collect()
}

fn check(config: &'static str, corrupt: impl Fn(&Io, &Path), expected: Option<&str>) {
    let error = restart_after(config, corrupt);
    match expected {
        None => assert_eq!(error, None),
        Some(text) => assert!(error.as_ref().is_some_and(|error| error.contains(text)), "{error:?}"),
    }
}

#[test]
fn an_intact_directory_starts() {
    check(LOG, |_, _| {}, None);
    check(
        SNAPSHOTS,
        |io, dir| assert!(!files(io, dir, ".checkpoint").is_empty()),
        None,
    );
}

#[test]
fn a_corrupt_quorum_state_file_prevents_startup() {
    let garbage = |io: &Io, dir: &Path| modify_file(io, &dir.join("quorum-state"), |bytes| bytes.truncate(9));
    check(LOG, garbage, Some("quorum-state file is not valid JSON"));
    let empty = |io: &Io, dir: &Path| modify_file(io, &dir.join("quorum-state"), Vec::clear);
    check(LOG, empty, Some("quorum-state file is not valid JSON"));
    check(LOG, empty, Some("__cluster_metadata-0/quorum-state: "));
    check(LOG, empty, Some("format an empty directory"));
}

#[test]
fn a_corrupt_recovery_point_checkpoint_prevents_startup() {
    let garbage = |io: &Io, dir: &Path| {
        modify_file(io, &dir.join("recovery-point-offset-checkpoint"), |bytes| {
            bytes.fill(b'x')
        });
    };
    check(LOG, garbage, Some("recovery-point-offset-checkpoint"));
}

#[test]
fn the_loss_of_synced_records_prevents_startup() {
    let flip = |io: &Io, dir: &Path| {
        let segments = files(io, dir, ".log");
        assert!(segments.len() > 3, "{segments:?}");
        modify_file(io, &segments[1], |bytes| flip_a_bit(bytes));
    };
    check(LOG, flip, Some("is corrupt ("));
    let last_byte = |io: &Io, dir: &Path| {
        let full: Vec<_> = files(io, dir, ".log");
        let last = full
            .iter()
            .rfind(|path| !io.disk.read(path).unwrap().is_empty())
            .unwrap();
        modify_file(io, last, |bytes| bytes.truncate(bytes.len() - 1));
    };
    check(LOG, last_byte, Some("is corrupt ("));
    // The batch checksum covers neither the base offset (bytes 0 to 7) nor the leader epoch (bytes 12 to 15).
    for byte in [4, 7, 12, 15] {
        let first_batch =
            |io: &Io, dir: &Path| modify_file(io, &files(io, dir, ".log")[1], |bytes| bytes[byte] ^= 0x40);
        check(LOG, first_batch, Some("is corrupt ("));
    }
    // The first batch has no predecessor to compare its epoch with, so the leader epoch checkpoint must reveal the
    // corruption.
    let first_of_epoch = |io: &Io, dir: &Path| modify_file(io, &files(io, dir, ".log")[0], |bytes| bytes[15] ^= 1);
    check(LOG, first_of_epoch, Some("is corrupt ("));
    let missing = |io: &Io, dir: &Path| io.disk.remove_file(&files(io, dir, ".log")[1]).unwrap();
    check(LOG, missing, Some("are missing before this segment"));
    let shorter = |io: &Io, dir: &Path| {
        for segment in &files(io, dir, ".log")[2..] {
            io.disk.remove_file(segment).unwrap();
        }
    };
    check(LOG, shorter, Some("the log ends at offset"));
    // The error message advises removing the recovery point checkpoint. Without the checkpoint, the node accepts a log from
    // which Apache Kafka has truncated uncommitted records.
    let uncommitted = |io: &Io, dir: &Path| {
        shorter(io, dir);
        io.disk.remove_file(&dir.join("klamm-commit-point")).unwrap();
    };
    check(
        LOG,
        uncommitted,
        Some("without updating recovery-point-offset-checkpoint"),
    );
    let without_checkpoint = |io: &Io, dir: &Path| {
        uncommitted(io, dir);
        io.disk
            .remove_file(&dir.join("recovery-point-offset-checkpoint"))
            .unwrap();
    };
    check(LOG, without_checkpoint, None);
    let without_first_segment = |io: &Io, dir: &Path| io.disk.remove_file(&files(io, dir, ".log")[0]).unwrap();
    check(LOG, without_first_segment, Some("the log starts at"));
}

#[test]
fn committed_records_after_the_recovery_point_are_not_truncated() {
    let flip = |io: &Io, dir: &Path| {
        io.disk
            .remove_file(&dir.join("recovery-point-offset-checkpoint"))
            .unwrap();
        modify_file(io, &files(io, dir, ".log")[1], |bytes| flip_a_bit(bytes));
    };
    check(LOG, flip, Some("is corrupt ("));
}

#[test]
fn a_corrupt_commit_point_is_ignored() {
    check(
        LOG,
        |io, dir| modify_file(io, &dir.join("klamm-commit-point"), |bytes| bytes.fill(1)),
        None,
    );
}

#[test]
fn a_corrupt_leader_epoch_checkpoint_is_rebuilt() {
    let garbage = |io: &Io, dir: &Path| modify_file(io, &dir.join("leader-epoch-checkpoint"), |bytes| bytes.fill(b'x'));
    check(LOG, garbage, None);
}

#[test]
fn a_torn_write_after_the_recovery_point_is_truncated() {
    let torn = |io: &Io, dir: &Path| {
        let last = files(io, dir, ".log").pop().unwrap();
        modify_file(io, &last, |bytes| bytes.extend([0, 0, 0, 7, 1, 2, 3]));
    };
    check(LOG, torn, None);
}

#[test]
fn a_corrupt_or_missing_snapshot_prevents_startup_once_the_log_is_deleted() {
    // Retention may not have run since the last snapshot was written.
    let modify_snapshots = |io: &Io, dir: &Path, edit: fn(&mut Vec<u8>)| {
        let segments = files(io, dir, ".log");
        assert!(!segments[0].ends_with("00000000000000000000.log"), "{segments:?}");
        for snapshot in files(io, dir, ".checkpoint") {
            modify_file(io, &snapshot, edit);
        }
    };
    let flip = |io: &Io, dir: &Path| modify_snapshots(io, dir, |bytes| flip_a_bit(bytes));
    check(SNAPSHOTS, flip, Some(".checkpoint before position"));
    let truncate = |io: &Io, dir: &Path| modify_snapshots(io, dir, |bytes| bytes.truncate(bytes.len() / 2));
    check(SNAPSHOTS, truncate, Some(".checkpoint before position"));
    let missing = |io: &Io, dir: &Path| {
        for snapshot in files(io, dir, ".checkpoint") {
            io.disk.remove_file(&snapshot).unwrap();
        }
    };
    check(SNAPSHOTS, missing, Some("the log starts at"));
}

#[test]
fn a_corrupt_snapshot_is_deleted_if_the_log_still_has_its_records() {
    let flip = |io: &Io, dir: &Path| {
        assert!(!files(io, dir, "00000000000000000000.log").is_empty());
        let latest = files(io, dir, ".checkpoint").pop().unwrap();
        assert!(!latest.ends_with("00000000000000000000-0000000000.checkpoint"));
        modify_file(io, &latest, |bytes| flip_a_bit(bytes));
    };
    check(BOTH, flip, None);
}

/// Properties that produce many segments and no snapshots. The session timeout is long because fencing a broker would
/// produce a batch larger than a segment.
const LOG: &str = "broker.session.timeout.ms=1000000\ninternal.metadata.log.segment.bytes=3000\nmetadata.log.max.snapshot.interval.ms=0\n";
/// Properties that produce snapshots and retain as little of the log as possible.
const SNAPSHOTS: &str = "broker.session.timeout.ms=1000000\ninternal.metadata.log.segment.bytes=3000\nmetadata.log.max.record.bytes.between.snapshots=5000\n\
                         metadata.max.retention.bytes=1\n";
/// Properties that produce snapshots and retain the whole log.
const BOTH: &str = "broker.session.timeout.ms=1000000\ninternal.metadata.log.segment.bytes=3000\nmetadata.log.max.record.bytes.between.snapshots=5000\n";
