//! Checks the identity, the permissions and the free space of the log directories, the audit file and the
//! directory of `server.log`.
//!
//! A starting node finds missing permissions by writing. This module asks the kernel with `access(2)` instead.

use std::path::{Path, PathBuf};

use klamm_config::{NodeConfig, keys};
use klamm_io::{DiskSpace, Io};
use klamm_node::{StartError, inspect_directories};
use rustix::fs::Access;

use super::configuration::CheckedNode;
use super::report::{Area, Report};

/// Checks the directories, and returns the ID of the cluster that they belong to.
pub(super) fn check_directories(io: &Io, node: &CheckedNode, report: &mut Report) -> Option<String> {
    let config = &node.config;
    let inspection = inspect_directories(io, config);
    for error in &inspection.errors {
        match error {
            StartError::NotFormatted { path, .. } if node.formats_at_startup => {
                let problem = format!(
                    "{} is not formatted, so the node will format it at startup.",
                    path.display()
                );
                report.warning(
                    Area::Directories,
                    problem,
                    Some("If the node has data, mount its disk there."),
                );
            }
            error => report.obstacle(Area::Directories, error, remedy(error)),
        }
    }
    if let (Some(configured), Some(stored)) = (&node.format_cluster_id, &inspection.cluster_id)
        && configured != stored
    {
        let problem =
            format!("The directories belong to cluster {stored}, but the node is configured for {configured}.");
        report.obstacle(Area::Directories, problem, &format!("Set CLUSTER_ID={stored}."));
    }
    for (path, error) in &inspection.skipped {
        let problem = format!("The partitions in {} would be offline: {error}", path.display());
        report.obstacle(
            Area::Directories,
            problem,
            "Repair the directory or its permissions, or remove it from log.dirs.",
        );
    }
    for (path, _) in &inspection.used {
        check_permissions(io, path, report);
        let is_log_dir = config.log_dirs().iter().any(|dir| Path::new(dir) == path);
        if let Some(space) = io.disk.space(path).ok().filter(|_| config.is_broker() && is_log_dir) {
            check_space(config, path, space, report);
        }
    }
    check_audit_file(io, config, report);
    check_server_log_directory(io, report);
    report.finish(Area::Directories);
    inspection.cluster_id.or_else(|| node.format_cluster_id.clone())
}

fn remedy(error: &StartError) -> &'static str {
    match error {
        StartError::NotFormatted { .. } => {
            "Check the path and the mount. Format only a new directory, with the existing cluster's ID."
        }
        StartError::Identity { .. } => "Correct node.id or log.dirs: the directory belongs to another node or cluster.",
        StartError::DuplicateLogDir(_) => "List each directory only once in log.dirs.",
        StartError::ReservedDirectoryId { .. } | StartError::DuplicateDirectoryId { .. } => {
            "Remove the copied directory from log.dirs, or empty it and format it again."
        }
        StartError::MisplacedMetadata { .. } => "Set metadata.log.dir to the directory that holds the metadata log.",
        StartError::ZooKeeperDirectory(_) => "See 'Migrating from Kafka 3.x or ZooKeeper' in the manual.",
        _ => "Repair the directory or its permissions.",
    }
}

/// Checks that this user can write a log directory, its lock file and its partition directories.
fn check_permissions(io: &Io, path: &Path, report: &mut Report) {
    let entries = io.disk.list(path).unwrap_or_default().into_iter();
    let written = entries.filter(|entry| entry.is_dir && entry.name != "lost+found" || entry.name == ".lock");
    let paths = std::iter::once(path.to_owned()).chain(written.map(|entry| path.join(entry.name)));
    let mut denied = paths.filter_map(|path| write_error(&path).map(|error| (path, error)));
    if let Some((first, error)) = denied.next() {
        let others = match denied.count() {
            0 => String::new(),
            count => format!(" and {count} other paths in {}", path.display()),
        };
        let problem = format!("This user cannot write {}{others}: {error}", first.display());
        report.obstacle(Area::Directories, problem, PERMISSION_REMEDY);
    } else if let Ok(stat) = rustix::fs::stat(path.join("meta.properties"))
        && stat.st_uid != rustix::process::geteuid().as_raw()
    {
        let problem = format!(
            "The files in {} belong to user {}, not to this user.",
            path.display(),
            stat.st_uid
        );
        let remedy = "Run the check and Klamm as that user. Otherwise Kafka may not be able to write the files after a rollback.";
        report.warning(Area::Directories, problem, Some(remedy));
    }
}

/// Returns the reason why this user cannot write `path`. A running node may have deleted the path, which is no error.
fn write_error(path: &Path) -> Option<std::io::Error> {
    let error = rustix::fs::access(path, Access::READ_OK | Access::WRITE_OK).err()?;
    (error != rustix::io::Errno::NOENT).then(|| error.into())
}

/// Applies the thresholds of the broker's disk guard, which Kafka does not have.
fn check_space(config: &NodeConfig, path: &Path, space: DiskSpace, report: &mut Report) {
    let reserve = space.total / 100 * u64::from(config.get(keys::KLAMM_DISK_RESERVE).unsigned_abs());
    let throttle_threshold = reserve.min(THROTTLE_THRESHOLD_BYTES_MAX);
    let free = format!("{} has only {} MB free", path.display(), space.usable / 1_000_000);
    let remedy = "Free disk space, or lower klamm.disk.reserve.";
    if space.usable < throttle_threshold {
        report.obstacle(
            Area::Directories,
            format!("{free}, so Klamm would throttle or reject producers."),
            remedy,
        );
    } else if space.usable < reserve {
        report.warning(
            Area::Directories,
            format!("{free}, which is less than the disk reserve."),
            Some(remedy),
        );
    }
}

fn check_audit_file(io: &Io, config: &NodeConfig, report: &mut Report) {
    let Some(file) = config.get(keys::KLAMM_AUDIT_FILE).map(PathBuf::from) else {
        return;
    };
    let file = io.disk.absolute(&file);
    let exists = io.disk.exists(&file).unwrap_or(true);
    let written = if exists { &*file } else { file.parent().unwrap_or(&file) };
    if let Err(error) = rustix::fs::access(written, Access::WRITE_OK) {
        let problem = format!("klamm.audit.file: cannot write to {}: {error}", file.display());
        report.obstacle(
            Area::Directories,
            problem,
            "Create the file's directory, and let the node's user write to it.",
        );
    }
}

/// Checks `LOG_DIR`. A node runs without it, but `kafka-server-start.sh -daemon` fails before it starts the node.
fn check_server_log_directory(io: &Io, report: &mut Report) {
    let Some(directory) = io.environment.variable("LOG_DIR").filter(|path| !path.is_empty()) else {
        return;
    };
    let directory = io.disk.absolute(Path::new(directory));
    // The script creates the missing directories.
    let existing = directory.ancestors().find(|path| io.disk.exists(path).unwrap_or(true));
    if let Some(error) = existing.and_then(write_error) {
        let problem = format!(
            "This user cannot write LOG_DIR ({}), so kafka-server-start.sh -daemon would fail: {error}",
            directory.display()
        );
        report.warning(Area::Directories, problem, Some("Set LOG_DIR to a writable directory."));
    }
}

const PERMISSION_REMEDY: &str =
    "Run the check and Klamm as the user that runs Kafka, or correct the owner and permissions.";
/// The free space below which a broker throttles producers, unless its reserve is smaller.
const THROTTLE_THRESHOLD_BYTES_MAX: u64 = 1 << 30;

#[cfg(test)]
mod tests {
    use super::super::host::tests::config;
    use super::*;

    #[test]
    fn a_disk_that_would_throttle_producers_is_an_obstacle() {
        let check = |total: u64, usable: u64, expected: &str| {
            let mut report = Report::default();
            check_space(
                &config(""),
                Path::new("/data"),
                DiskSpace { total, usable },
                &mut report,
            );
            assert!(report.to_text().contains(expected), "{}", report.to_text());
        };
        check(1 << 40, 1 << 39, "0 obstacles, 0 warnings");
        check(1 << 40, 1 << 31, "0 obstacles, 1 warning");
        check(1 << 40, 1 << 29, "1 obstacle, 0 warnings");
        // Some file systems report no size.
        check(0, 0, "0 obstacles, 0 warnings");
    }
}
