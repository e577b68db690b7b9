//! Locks and validates the log directories at startup. All directories must belong to this node and to the same cluster,
//! and must have unique IDs. An unreadable directory is skipped as if it had failed, but an unreadable metadata log
//! directory prevents startup.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use klamm_config::{NodeConfig, Properties};
use klamm_io::Io;
use klamm_log::{LogDir, LogError, MetaProperties};
use klamm_quorum::{METADATA_LOG_DIR, restrict_metadata_access};
use klamm_types::Uuid;

use crate::disk_wait::run_disk_step;
use crate::start_error::StartError;

/// A locked log directory whose identity has been verified.
pub(crate) struct LockedDirectory {
    pub(crate) log_dir: Arc<LogDir>,
    pub(crate) id: Uuid,
}

/// The result of validating the log directories, which writes and locks nothing.
#[derive(Default)]
pub struct DirectoryInspection {
    /// The cluster ID of the first formatted directory.
    pub cluster_id: Option<String>,
    /// The formatted directories that the node's roles use. A dedicated controller does not touch data that a broker may
    /// have left in `log.dirs`.
    pub used: Vec<(PathBuf, MetaProperties)>,
    /// The unreadable directories without which the node can start.
    pub skipped: Vec<(PathBuf, LogError)>,
    /// The errors that prevent the node from starting.
    pub errors: Vec<StartError>,
}

/// Validates the log directories, and locks those that the node's roles use.
pub(crate) async fn lock_all(io: &Io, config: &Arc<NodeConfig>) -> Result<(String, Vec<LockedDirectory>), StartError> {
    let mut paths = config.log_dirs();
    if !paths.contains(&config.metadata_log_dir()) {
        paths.push(config.metadata_log_dir());
    }
    let job_io = io.clone();
    let job_config = config.clone();
    let inspection = run_disk_step(io, &paths.join(" or "), move || inspect(&job_io, &job_config)).await;
    for (path, error) in &inspection.skipped {
        log_skipped_directory(path, error);
    }
    if let Some(error) = inspection.errors.into_iter().next() {
        return Err(error);
    }
    let metadata_dir = PathBuf::from(config.metadata_log_dir());
    let mut directories = Vec::new();
    for (path, properties) in inspection.used {
        let job_io = io.clone();
        let job_path = path.clone();
        let name = path.display().to_string();
        match run_disk_step(io, &name, move || lock_and_identify(&job_io, &job_path, properties)).await {
            Err(StartError::LogDir { source, .. }) if path != metadata_dir => log_skipped_directory(&path, &source),
            directory => directories.push(directory?),
        }
    }
    Ok((inspection.cluster_id.unwrap_or_default(), directories))
}

/// Checks that every readable log directory belongs to this node.
pub fn inspect(io: &Io, config: &NodeConfig) -> DirectoryInspection {
    let mut inspection = DirectoryInspection::default();
    let errors = &mut inspection.errors;
    let mut paths: Vec<PathBuf> = Vec::new();
    for path in config.log_dirs().into_iter().map(PathBuf::from) {
        // Paths compare equal with and without a trailing slash.
        if paths.contains(&path) {
            errors.push(StartError::DuplicateLogDir(config.log_dirs().join(", ")));
        } else {
            paths.push(path);
        }
    }
    let metadata_dir = PathBuf::from(config.metadata_log_dir());
    if !paths.contains(&metadata_dir) {
        paths.push(metadata_dir.clone());
    }
    let mut paths_by_id: BTreeMap<Uuid, PathBuf> = BTreeMap::new();
    for path in paths.clone() {
        let is_optional = path != metadata_dir;
        let properties = match read_meta_properties(io, &path) {
            Ok(Some(properties)) => properties,
            Ok(None) => {
                errors.push(not_formatted_error(io, config, path, &paths));
                continue;
            }
            Err(StartError::LogDir { source, .. }) if is_optional => {
                inspection.skipped.push((path, source));
                continue;
            }
            Err(error) => {
                errors.push(error);
                continue;
            }
        };
        let invalid = |field, expected: &dyn ToString, found: &dyn ToString| StartError::Identity {
            field,
            file: path.join("meta.properties"),
            expected: expected.to_string(),
            found: found.to_string(),
        };
        if properties.node_id != config.node_id() {
            errors.push(invalid("node.id", &config.node_id(), &properties.node_id));
        }
        let cluster_id = inspection
            .cluster_id
            .get_or_insert_with(|| properties.cluster_id.clone());
        if *cluster_id != properties.cluster_id {
            errors.push(invalid("cluster.id", &*cluster_id, &properties.cluster_id));
        }
        if let Some(id) = properties.directory_id {
            errors.extend(check_directory_id(id, &path, &mut paths_by_id).err());
        }
        if is_optional {
            errors.extend(check_no_metadata_log(io, &path, &metadata_dir).err());
        }
        if config.is_broker() || !is_optional {
            if config.is_controller() && is_unmigrated(io, &path, &metadata_dir) {
                errors.push(StartError::ZooKeeperDirectory(path.clone()));
            }
            inspection.used.push((path, properties));
        }
    }
    inspection
}

/// Logs that an unreadable log directory is skipped. Its partitions are not recreated elsewhere, and clients receive a
/// storage error for them.
pub(crate) fn log_skipped_directory(path: &Path, error: &LogError) {
    let path = path.display();
    tracing::error!(target: "kafka.log.LogManager", "Not using the log directory {path}, which cannot be read: {error}");
}

fn lock_and_identify(io: &Io, path: &Path, properties: MetaProperties) -> Result<LockedDirectory, StartError> {
    let log_dir = lock(io, path)?;
    let log_dir_error = |source| StartError::LogDir {
        path: path.to_owned(),
        source,
    };
    if log_dir.prepare_reserve().map_err(log_dir_error)? {
        let path = path.display();
        tracing::warn!(target: "kafka.log.LogManager", "{path} is full: using the reserved disk space to start");
    }
    // A frozen file system blocks only writes, so write once while a delay is still reported. A later write reports any error.
    let _ = log_dir.touch_reserve();
    restrict_metadata_access(&*io.disk, path);
    let id = ensure_directory_id(io, &log_dir, properties).map_err(log_dir_error)?;
    Ok(LockedDirectory {
        log_dir: Arc::new(log_dir),
        id,
    })
}

/// Reads the directory's `meta.properties`. Returns `None` if the directory is missing or not formatted.
fn read_meta_properties(io: &Io, path: &Path) -> Result<Option<MetaProperties>, StartError> {
    MetaProperties::read(io.disk.as_ref(), path).map_err(|source| StartError::LogDir {
        path: path.to_owned(),
        source,
    })
}

/// Builds the error for an unformatted directory, with a format command that uses the cluster ID of the other
/// directories.
fn not_formatted_error(io: &Io, config: &NodeConfig, path: PathBuf, paths: &[PathBuf]) -> StartError {
    let mut formatted = paths
        .iter()
        .filter_map(|other| read_meta_properties(io, other).ok().flatten());
    let (cluster_id, note) = match formatted.next() {
        Some(properties) => (properties.cluster_id, ""),
        // Do not suggest a random cluster ID, which would start a separate cluster at an address that clients already know.
        None => ("CLUSTER_ID".to_owned(), EXISTING_CLUSTER_HINT),
    };
    // The format command needs an option for the initial voters only on a controller without statically configured voters.
    let voters = if config.is_controller() && config.voters().is_empty() {
        " --no-initial-controllers"
    } else {
        ""
    };
    StartError::NotFormatted {
        exists: io.disk.exists(&path).unwrap_or(true),
        path,
        format: format!(
            "klamm storage format --ignore-formatted{voters} --cluster-id {cluster_id} --config FILE{note}"
        ),
    }
}

const EXISTING_CLUSTER_HINT: &str = ", where CLUSTER_ID is the cluster.id in meta.properties of the existing cluster. Only \
    for a new cluster, generate an ID with klamm storage random-uuid, and format its first controllers with --standalone or \
    --initial-controllers instead";

fn lock(io: &Io, path: &Path) -> Result<LogDir, StartError> {
    LogDir::open(io.disk.clone(), path).map_err(|error| match error {
        LogError::Disk { source, .. } if source.kind() == std::io::ErrorKind::WouldBlock => {
            StartError::Locked(path.to_owned())
        }
        source => StartError::LogDir {
            path: path.to_owned(),
            source,
        },
    })
}

/// Rejects reserved and duplicate directory IDs. Two directories with one ID are copies, so a replica's location would
/// be ambiguous.
fn check_directory_id(id: Uuid, path: &Path, paths_by_id: &mut BTreeMap<Uuid, PathBuf>) -> Result<(), StartError> {
    if id.is_reserved() {
        let path = path.to_owned();
        return Err(StartError::ReservedDirectoryId { id, path });
    }
    match paths_by_id.insert(id, path.to_owned()) {
        Some(other) if other != path => Err(StartError::DuplicateDirectoryId {
            id,
            paths: [other, path.to_owned()],
        }),
        _ => Ok(()),
    }
}

/// Rejects a metadata log outside `metadata.log.dir`. After that setting changes, the node must not start with an empty
/// log and ignore its earlier quorum state.
fn check_no_metadata_log(io: &Io, path: &Path, metadata_dir: &Path) -> Result<(), StartError> {
    let found = path.join(METADATA_LOG_DIR);
    match io.disk.exists(&found) {
        Ok(true) => Err(StartError::MisplacedMetadata {
            found,
            metadata_dir: metadata_dir.to_owned(),
        }),
        // Ignore a read error here, because it is detected again when the directory is used.
        Ok(false) | Err(_) => Ok(()),
    }
}

/// Returns whether a ZooKeeper-mode broker wrote the directory, and the node has no metadata log. A controller would found an
/// empty cluster there, in which every partition is a stray. A migrated broker keeps version 0 of the file, but has that log.
fn is_unmigrated(io: &Io, path: &Path, metadata_dir: &Path) -> bool {
    // Formatting a separate `metadata.log.dir` may create this file, which is no evidence of a migration.
    const BOOTSTRAP_SNAPSHOT: &str = "00000000000000000000-0000000000.checkpoint";
    let Ok(bytes) = io.disk.read(&path.join("meta.properties")) else {
        return false;
    };
    if !Properties::parse(&bytes).is_ok_and(|properties| properties.get("version") == Some("0")) {
        return false;
    }
    match io.disk.list(&metadata_dir.join(METADATA_LOG_DIR)) {
        Ok(entries) => entries.iter().all(|entry| entry.name == BOOTSTRAP_SNAPSHOT),
        Err(error) => error.kind() == std::io::ErrorKind::NotFound,
    }
}

/// Returns the directory's ID. Assigns a new ID if the directory has none because an older Kafka version formatted it.
fn ensure_directory_id(io: &Io, log_dir: &LogDir, properties: MetaProperties) -> Result<Uuid, LogError> {
    if let Some(id) = properties.directory_id {
        return Ok(id);
    }
    let id = io.random.uuid();
    let properties = MetaProperties {
        directory_id: Some(id),
        ..properties
    };
    log_dir.write_meta_properties(&properties, io.clock.wall())?;
    Ok(id)
}
