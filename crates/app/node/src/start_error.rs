//! Startup errors. Each message states what is wrong, where, and what to do.

use std::io;
use std::path::PathBuf;

use klamm_authorizer::InvalidPrincipal;
use klamm_http::HttpBindError;
use klamm_lifecycle::BrokerLifecycleError;
use klamm_log::LogError;
use klamm_quorum::QuorumError;
use klamm_remote::TieringError;
use klamm_server::{AuditFileError, BindError, SecurityError};
use klamm_types::Uuid;

#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error(
        "Failed to acquire lock on file .lock in {}. A Kafka instance in another process or thread is using this \
         directory.", .0.display()
    )]
    Locked(PathBuf),
    #[error(
        "zookeeper.metadata.migration.enable is true, but Klamm cannot migrate a cluster from ZooKeeper. Finalize the \
         migration with Kafka 3.9, which includes removing this key."
    )]
    ZooKeeperMigration,
    #[error(transparent)]
    Config(#[from] klamm_config::ConfigError),
    #[error(
        "{} belongs to a ZooKeeper-mode broker, so a new controller would start without its topics. Migrate the cluster with \
         Kafka 3.9, or use an empty directory. If it is already migrated, set version=1 and node.id in meta.properties.",
        .0.display()
    )]
    ZooKeeperDirectory(PathBuf),
    #[error(
        "No `meta.properties` found in {} (have you run `kafka-storage.sh` to format the directory?) The directory {}. Check \
         the path in log.dirs and metadata.log.dir. If its disk is not mounted, mount it. If it is new, run: {format}",
        .path.display(), if *.exists { "exists, but does not contain that file" } else { "does not exist" }
    )]
    NotFormatted {
        path: PathBuf,
        exists: bool,
        /// The command that formats the directory for this node.
        format: String,
    },
    #[error("Invalid {field} in: {}. Expected {expected}, but read {found}", .file.display())]
    Identity {
        field: &'static str,
        file: PathBuf,
        expected: String,
        found: String,
    },
    #[error("Duplicate log directory found: {0}. log.dirs lists the same directory twice: remove one entry.")]
    DuplicateLogDir(String),
    #[error("Invalid reserved directory ID {id} found in {}", .path.display())]
    ReservedDirectoryId { id: Uuid, path: PathBuf },
    #[error(
        "Duplicate directory ID {id} found. It was the ID of {}, but also of {}", .paths[0].display(), .paths[1].display()
    )]
    DuplicateDirectoryId { id: Uuid, paths: [PathBuf; 2] },
    #[error(
        "Found unexpected metadata location in data directory `{}` (the configured metadata directory is {}).",
        .found.display(), .metadata_dir.display()
    )]
    MisplacedMetadata { found: PathBuf, metadata_dir: PathBuf },
    #[error("super.users: {0}")]
    SuperUsers(#[from] InvalidPrincipal),
    #[error(transparent)]
    RemoteStorage(#[from] TieringError),
    #[error(
        "The topic {0} has remote.storage.enable=true, but tiered storage is disabled on this broker. Restore the broker's \
         tiered storage settings. To remove them, first disable tiered storage on all topics."
    )]
    RemoteStorageDisabled(String),
    #[error("The node was stopped during startup.")]
    Stopped,
    /// A critical task failed with this error.
    #[error("{0}")]
    Failed(String),
    /// Dynamic configs that concern listeners or security cannot be applied.
    #[error(
        "Cannot apply the dynamic configs in the metadata log. {0}. To start without some of them, list their names in \
         klamm.ignored.dynamic.configs, and then delete them with kafka-configs.sh."
    )]
    DynamicConfigs(String),
    #[error(transparent)]
    Lifecycle(#[from] BrokerLifecycleError),
    #[error(transparent)]
    Security(#[from] SecurityError),
    #[error(transparent)]
    Audit(#[from] AuditFileError),
    #[error(transparent)]
    Bind(#[from] BindError),
    #[error("klamm.strimzi.agent.config: {0}")]
    StrimziAgent(String),
    /// An HTTP listener could not be bound.
    #[error("{key}: {error}")]
    BindHttp { key: &'static str, error: HttpBindError },
    #[error("cannot use the log directory {}: {source}{}", .path.display(), permission_hint(.source))]
    LogDir { path: PathBuf, source: LogError },
    #[error("Shutdown broker because none of the specified log dirs from {0} can be created or validated")]
    NoLogDir(String),
    #[error(transparent)]
    Quorum(#[from] QuorumError),
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Returns whether startup failed because another process has locked the directory.
pub fn is_locked(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref(), Some(StartError::Locked(_)))
}

/// Returns the port if startup failed because it was already in use.
pub fn port_in_use(error: &anyhow::Error) -> Option<u16> {
    match error.downcast_ref() {
        Some(StartError::Bind(failure)) => failure.port_in_use(),
        _ => None,
    }
}

/// Returns the remedy for a directory that another user, usually root, has formatted.
fn permission_hint(error: &LogError) -> &'static str {
    match error {
        LogError::Disk { source, .. } if source.kind() == std::io::ErrorKind::PermissionDenied => {
            ". Use chown -R to give the directory to the user that runs the node."
        }
        _ => "",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_permission_error_advises_changing_the_owner() {
        for (kind, has_advice) in [
            (std::io::ErrorKind::PermissionDenied, true),
            (std::io::ErrorKind::NotFound, false),
        ] {
            let source = LogError::Disk {
                action: "lock",
                path: "/data/.lock".into(),
                source: kind.into(),
            };
            let error = StartError::LogDir {
                path: "/data".into(),
                source,
            };
            assert_eq!(error.to_string().contains("chown -R"), has_advice, "{error}");
        }
    }
}
