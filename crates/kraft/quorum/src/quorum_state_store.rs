//! Reads and writes the `quorum-state` file in the metadata log's directory. Each write replaces and syncs the whole file.
//!
//! Strimzi deletes the file before every start, so a node would forget its vote and could vote twice in one epoch. With
//! `klamm.quorum.state.backup.enable`, every state is also written to `quorum-state.backup`, which Kafka ignores.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use klamm_io::Disk;
use klamm_raft::{ElectionState, KRaftVersion};
use klamm_types::LeaderEpoch;

use crate::QuorumError;

#[derive(Clone, Debug)]
pub(crate) struct QuorumStateStore {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    backup: Option<PathBuf>,
}

impl QuorumStateStore {
    pub(crate) fn new(disk: Arc<dyn Disk>, metadata_log_dir: &Path) -> Self {
        Self {
            disk,
            path: metadata_log_dir.join("quorum-state"),
            backup: None,
        }
    }

    /// Starts keeping a backup, and restores a missing file from it. `log_epoch` is the last epoch in the metadata log.
    pub(crate) fn enable_backup(&mut self, log_epoch: LeaderEpoch) -> Result<(), QuorumError> {
        let backup = self.path.with_extension("backup");
        if self.read()?.is_some() {
            self.copy(&self.path, &backup)?;
        } else if let Some(state) = self.read_file(&backup)?
            // A backup from before the log's last epoch is outdated, because Kafka has used the directory since then.
            && state.epoch >= log_epoch
        {
            self.copy(&backup, &self.path)?;
            tracing::info!(epoch = %state.epoch, "restored the deleted quorum-state file from its backup");
        }
        self.backup = Some(backup);
        Ok(())
    }

    /// Reads the state. Returns `None` if the file is missing, because the node is new or an operator deleted it.
    pub(crate) fn read(&self) -> Result<Option<ElectionState>, QuorumError> {
        self.read_file(&self.path)
    }

    /// Writes the state, which is durable on return.
    pub(crate) fn write(&self, state: &ElectionState, version: KRaftVersion) -> Result<(), QuorumError> {
        let text = state.encode(version);
        // Write the backup first, so that it is never older than the file, even after a crash between the two writes.
        for path in self.backup.iter().chain([&self.path]) {
            let replaced = self.disk.replace(path, text.as_bytes());
            replaced.map_err(QuorumError::writing(path))?;
        }
        Ok(())
    }

    fn read_file(&self, path: &Path) -> Result<Option<ElectionState>, QuorumError> {
        if !self.disk.exists(path)? {
            return Ok(None);
        }
        let bytes = self.disk.read(path)?;
        let state = ElectionState::decode(&String::from_utf8_lossy(&bytes));
        state.map(Some).map_err(|reason| QuorumError::ElectionState {
            path: path.to_owned(),
            reason,
        })
    }

    /// Copies a file unless the target already has its content, so that a restart usually needs no disk space.
    fn copy(&self, from: &Path, to: &Path) -> Result<(), QuorumError> {
        let bytes = self.disk.read(from)?;
        if self.disk.read(to).is_ok_and(|current| current == bytes) {
            return Ok(());
        }
        self.disk.replace(to, &bytes).map_err(QuorumError::writing(to))
    }
}

#[cfg(test)]
mod tests {
    use klamm_io::sim;
    use klamm_raft::ReplicaKey;
    use klamm_types::{NodeId, Uuid};

    use super::*;

    fn vote(epoch: i32) -> ElectionState {
        ElectionState {
            epoch: LeaderEpoch(epoch),
            voted: Some(ReplicaKey::new(NodeId(2), Uuid::ZERO)),
            ..ElectionState::default()
        }
    }

    #[test]
    fn a_vote_survives_the_deletion_of_quorum_state() {
        sim::run(1, |simulation| async move {
            let disk = simulation.host("node").io().disk;
            let dir = Path::new("/log");
            disk.create_dir_all(dir).unwrap();
            let start = |log_epoch| {
                let mut store = QuorumStateStore::new(disk.clone(), dir);
                store.enable_backup(LeaderEpoch(log_epoch)).map(|()| store)
            };
            let delete_and_start = |log_epoch| {
                disk.remove_file(&dir.join("quorum-state")).unwrap();
                start(log_epoch).map(|store| store.read().unwrap())
            };
            let store = start(0).unwrap();
            assert_eq!(store.read().unwrap(), None);
            store.write(&vote(5), KRaftVersion::V0).unwrap();
            assert_eq!(delete_and_start(4).unwrap(), Some(vote(5)));
            assert_eq!(delete_and_start(5).unwrap(), Some(vote(5)));

            // A file that Kafka wrote takes precedence over the backup, and replaces it.
            let kafka = QuorumStateStore::new(disk.clone(), dir);
            kafka.write(&vote(7), KRaftVersion::V0).unwrap();
            assert_eq!(start(6).unwrap().read().unwrap(), Some(vote(7)));
            assert_eq!(delete_and_start(6).unwrap(), Some(vote(7)));
            assert_eq!(delete_and_start(8).unwrap(), None);

            disk.replace(&dir.join("quorum-state.backup"), b"{").unwrap();
            assert!(matches!(start(8), Err(QuorumError::ElectionState { .. })));
        });
    }
}
