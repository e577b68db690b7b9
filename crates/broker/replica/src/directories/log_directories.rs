//! This broker's log directories, with methods to find a directory and to query directory states.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use klamm_config::{NodeConfig, keys};
use klamm_io::LogRateLimiter;
use klamm_log::LogError;
use klamm_types::{BrokerEpoch, Uuid};

use crate::context::BrokerContext;
use crate::directories::directory::Directory;

#[derive(Debug)]
pub(crate) struct LogDirectories {
    context: Arc<BrokerContext>,
    /// The entries of `log.dirs` that were readable at startup, including those that have failed since.
    directories: Vec<Arc<Directory>>,
    /// The entries of `log.dirs` that could not be read at startup.
    unusable: Vec<PathBuf>,
    disk_full_warnings: LogRateLimiter,
}

impl LogDirectories {
    /// Creates the set from the usable entries of `log.dirs`.
    pub(crate) fn new(context: &Arc<BrokerContext>, directories: Vec<Arc<Directory>>) -> Arc<Self> {
        let config = context.config();
        for disk_guard in directories.iter().map(|directory| directory.disk_guard()) {
            disk_guard.set_reserve(config.get(keys::KLAMM_DISK_RESERVE));
            disk_guard.create_writers(&context.io);
        }
        Arc::new(Self {
            context: context.clone(),
            unusable: unusable(&config, &directories),
            directories,
            disk_full_warnings: LogRateLimiter::default(),
        })
    }

    /// Returns the online and the failed directories.
    pub(crate) fn all(&self) -> &[Arc<Directory>] {
        &self.directories
    }

    pub(crate) fn online(&self) -> impl Iterator<Item = &Arc<Directory>> {
        self.directories.iter().filter(|directory| directory.is_online())
    }

    /// Returns the entries of `log.dirs` that could not be read at startup.
    pub(crate) fn unusable(&self) -> &[PathBuf] {
        &self.unusable
    }

    /// Maps the offline alias of a log directory to the directory's ID, and returns any other ID unchanged.
    pub(crate) fn resolve_alias(&self, id: Uuid) -> Uuid {
        self.get(id.offline_alias()).map_or(id, |directory| directory.id())
    }

    pub(crate) fn get(&self, id: Uuid) -> Option<&Arc<Directory>> {
        self.directories.iter().find(|directory| directory.id() == id)
    }

    /// Returns the log directory that contains `file`.
    pub(crate) fn containing(&self, file: &Path) -> Option<&Arc<Directory>> {
        let mut directories = self.directories.iter();
        directories.find(|directory| file.starts_with(directory.log_dir().path()))
    }

    /// Returns whether any log directory is offline or unreadable, and could therefore hold a missing log.
    pub(crate) fn has_offline(&self) -> bool {
        !self.unusable.is_empty() || self.directories.iter().any(|directory| !directory.is_online())
    }

    /// Returns the cordoned log directories, which receive no new partitions (KIP-1066).
    pub(crate) fn cordoned(&self) -> BTreeSet<Uuid> {
        let absolute = |path: &Path| self.context.io.disk.absolute(path);
        let cordoned: Vec<_> = self
            .context
            .config()
            .cordoned_log_dirs()
            .iter()
            .map(|own| absolute(Path::new(own)))
            .collect();
        let directories = self.directories.iter();
        let is_cordoned = |directory: &&Arc<Directory>| cordoned.contains(&absolute(directory.log_dir().path()));
        directories
            .filter(is_cordoned)
            .map(|directory| directory.id())
            .collect()
    }

    /// Logs a rate-limited warning that the disk is full.
    pub(crate) fn warn_disk_full(&self, error: &LogError) {
        if self.disk_full_warnings.is_due(self.context.io.clock.monotonic()) {
            tracing::warn!(%error, "the disk is full; the write will be retried");
        }
    }

    /// Returns the broker epoch to present at registration (KIP-966). As in Kafka, it is `None` unless every log directory
    /// has a clean-shutdown marker with that epoch.
    ///
    /// The controller keeps a clean broker among the eligible leader replicas, and other replicas truncate to it when it is
    /// elected. A log that lost records after the shutdown is handled separately, by the `incomplete_logs` module.
    pub(crate) fn previous_broker_epoch(&self) -> Option<BrokerEpoch> {
        if self.has_offline() {
            return None;
        }
        let directories = self.directories.iter();
        let mut epochs = directories.map(|directory| directory.clean_shutdown()?.broker_epoch);
        let first = epochs.next()??;
        epochs.all(|epoch| epoch == Some(first)).then_some(first)
    }
}

fn unusable(config: &NodeConfig, directories: &[Arc<Directory>]) -> Vec<PathBuf> {
    let is_used = |path: &Path| directories.iter().any(|directory| directory.log_dir().path() == path);
    let all = config.log_dirs().into_iter().map(PathBuf::from);
    all.filter(|path| !is_used(path)).collect()
}
