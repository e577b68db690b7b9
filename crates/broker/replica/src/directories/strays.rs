//! Stray partition directories, which belong to no replica of this broker.
//!
//! Strays are renamed, so that they neither fill a disk unnoticed nor become replicas again, and are kept for an
//! operator to inspect unless all replicas have their records. A duplicate that may hold the only copy of some records keeps
//! its name and is logged at each start.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use klamm_log::{DirKind, LogError, marked_dir_name};
use klamm_types::{TopicPartition, Uuid};

use crate::context::BrokerContext;
use crate::directories::copies::PartitionCopy;
use crate::directories::directory::{Directory, METADATA_TOPIC};
use crate::directories::directory_removal::StrayReason;
use crate::directories::failures::FailureHandler;
use crate::directories::log_directories::LogDirectories;
use crate::maintenance::Checkpointer;
use crate::metadata::metadata_state::MetadataState;
use crate::metadata::topic_table::TopicTable;

/// Finds and renames stray partition directories.
#[derive(Debug)]
pub(crate) struct StrayDirectories {
    context: Arc<BrokerContext>,
    table: Arc<TopicTable>,
    directories: Arc<LogDirectories>,
    metadata: Arc<MetadataState>,
    checkpointer: Arc<Checkpointer>,
    failures: Arc<FailureHandler>,
}

impl StrayDirectories {
    pub(crate) fn new(
        context: &Arc<BrokerContext>,
        table: &Arc<TopicTable>,
        directories: &Arc<LogDirectories>,
        metadata: &Arc<MetadataState>,
        checkpointer: &Arc<Checkpointer>,
        failures: &Arc<FailureHandler>,
    ) -> Arc<Self> {
        Arc::new(Self {
            context: context.clone(),
            table: table.clone(),
            directories: directories.clone(),
            metadata: metadata.clone(),
            checkpointer: checkpointer.clone(),
            failures: failures.clone(),
        })
    }

    /// Returns the partition directories found at startup that have no open log.
    pub(crate) fn unopened(&self) -> Vec<(Arc<Directory>, TopicPartition)> {
        let online = self.directories.online();
        let found = online.flat_map(|directory| {
            let names = directory.unopened_partitions().into_iter();
            names.map(move |name| (directory.clone(), name))
        });
        found
            .filter(|(_, name)| name.topic.as_str() != METADATA_TOPIC)
            .collect()
    }

    /// Renames the strays among `found` and returns all names that were checked. Their checkpoint entries are removed
    /// before a name is reused. After a crash, a new log would otherwise inherit the old log start offset and lose all
    /// earlier records.
    pub(crate) fn rename_strays(&self, found: Vec<(Arc<Directory>, TopicPartition)>) -> Vec<TopicPartition> {
        let mut free = Vec::with_capacity(found.len());
        let mut changed: BTreeMap<Uuid, Arc<Directory>> = BTreeMap::new();
        for (directory, name) in found {
            let path = directory.log_dir().partition_dir(&name);
            let copy = PartitionCopy::read(&*self.context.io.disk, directory.id(), &path);
            match copy.map(|copy| self.stray_reason(&name, &copy)) {
                Ok(Some(reason)) => {
                    self.rename_stray(&directory, &name, reason);
                    changed.insert(directory.id(), directory);
                }
                Ok(None) => {}
                Err(e) => {
                    tracing::error!(dir = %path.display(), error = %e, "cannot read an unused partition directory")
                }
            }
            free.push(name);
        }
        changed
            .values()
            .for_each(|directory| self.failures.sync_renames(directory));
        if !changed.is_empty() {
            self.checkpointer
                .checkpoint_removals(|directory| changed.contains_key(&directory.id()));
        }
        free
    }

    /// Returns why a directory is a stray: it belongs to another topic, the partition is not assigned to this
    /// broker, or it is a duplicate that never held a record.
    fn stray_reason(&self, name: &TopicPartition, copy: &PartitionCopy) -> Option<StrayReason> {
        let hosted = self.table.named(&name.topic, name.partition);
        let is_assigned = self
            .metadata
            .lock()
            .is_assigned(name, copy.topic_id, self.context.node_id);
        if !is_assigned {
            return Some(StrayReason::NotAssigned);
        }
        if let Some(hosted) = hosted {
            if !copy.was_written {
                let current = hosted.directory_id();
                return Some(StrayReason::Duplicate { current });
            }
            let path = |id| {
                let directory = self.directories.get(id);
                directory.map(|directory| directory.log_dir().partition_dir(name).display().to_string())
            };
            let [used, other] = [hosted.directory_id(), copy.directory].map(|id| path(id).unwrap_or_default());
            tracing::warn!(target: "kafka.log.LogManager",
                "Duplicate log directories for {name} are found. Using {used}; {other} also holds records and is left \
                 unchanged. To use that copy instead, stop this node and move {used} out of its log directory; \
                 otherwise remove {other}");
        }
        None
    }

    /// Renames the partition's directory to a stray name and makes that durable.
    pub(crate) fn rename_to_stray(&self, directory: &Directory, name: &TopicPartition, reason: StrayReason) {
        self.rename_stray(directory, name, reason);
        self.failures.sync_renames(directory);
        self.checkpointer
            .checkpoint_removals(|other| other.id() == directory.id());
    }

    fn rename_stray(&self, directory: &Directory, name: &TopicPartition, reason: StrayReason) {
        if let Err(error) = self.rename(directory, name, &directory.log_dir().partition_dir(name), reason) {
            self.failures.fail_directory(directory.id(), &error.to_string());
        }
        directory.clear_startup_state(name);
    }

    /// Gives the current or future log at `from` a stray name. The caller must sync the log directory.
    pub(crate) fn rename(
        &self,
        directory: &Directory,
        name: &TopicPartition,
        from: &Path,
        reason: StrayReason,
    ) -> Result<(), LogError> {
        let to = marked_dir_name(name, DirKind::Stray, self.context.io.random.uuid());
        tracing::warn!(
            target: "kafka.log.LogManager",
            "Found stray log dir {}; renaming it to {to} because {reason}", from.display()
        );
        self.context.removals().record(&reason);
        let to = from.with_file_name(to);
        Directory::rename(&*self.context.io.disk, from, &to)?;
        directory.add_stray(to);
        Ok(())
    }
}
