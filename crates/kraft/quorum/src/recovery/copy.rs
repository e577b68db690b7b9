//! One node's copy of the metadata, read to its end.
//!
//! The records after the high watermark count too, because the lost quorum may have committed and acknowledged them.

use std::fmt;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use klamm_io::Io;
use klamm_log::MetaProperties;
use klamm_metadata::{MetadataImage, MetadataLoader};
use klamm_raft::{ControlRecord, OffsetAndEpoch, ReplicaKey, VoterSet};
use klamm_records::Batch;
use klamm_types::{LeaderEpoch, NodeId, Offset, Timestamp, Uuid};

use super::RecoveryError;
use super::journal::Journal;
use crate::METADATA_LOG_DIR;
use crate::error::{QuorumError, RecordsError};
use crate::metadata_log::commit_file::CommitFile;
use crate::metadata_log::recovery_point::RecoveryPoint;
use crate::metadata_log::stored_log::StoredLog;
use crate::records::control_record::ControlMessage;
use crate::records::metadata_batch::MetadataBatch;
use crate::snapshot::SnapshotFile;

#[derive(Clone)]
pub struct MetadataCopy {
    /// The directory of the segments and snapshots.
    pub dir: PathBuf,
    pub cluster_id: String,
    pub position: CopyPosition,
    /// The time at which the last record was appended.
    pub timestamp: Timestamp,
    /// The last voter set, or `None` if the voters are static.
    pub voters: Option<VoterSet>,
    /// An offset after the readable records that the log is known to have reached.
    pub unreadable_end: Option<Offset>,
    pub(super) loader: MetadataLoader,
    /// The last position outside a metadata transaction, at which a snapshot can end, and the image at that position.
    pub(super) stable: (OffsetAndEpoch, MetadataImage),
    /// The batches after `stable`, with their epochs.
    pub(super) tail: Vec<(Vec<u8>, LeaderEpoch)>,
}

/// A node and the end of its copy, written as `NODE:DIRECTORY:EPOCH:OFFSET`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CopyPosition {
    pub node: ReplicaKey,
    pub end: OffsetAndEpoch,
}

impl MetadataCopy {
    /// Reads the copy in a node's metadata directory. Returns `None` if the node has no metadata. After a recovery that the
    /// node has not started from yet, this is the copy from before the recovery.
    pub fn read(io: &Io, metadata_dir: &Path) -> Result<Option<Self>, RecoveryError> {
        let dir = match Journal::read(&*io.disk, metadata_dir)? {
            Some(journal) if !journal.has_node_run(&*io.disk)? => journal.backup_dir(),
            _ => metadata_dir.to_owned(),
        };
        let log_dir = dir.join(METADATA_LOG_DIR);
        let log = StoredLog::list(&*io.disk, &log_dir)?;
        if log.segments.is_empty() && log.snapshots.is_empty() {
            return Ok(None);
        }
        let properties = MetaProperties::read(&*io.disk, &dir)?.ok_or(RecoveryError::NoMetadata(dir))?;
        let mut copy = Self {
            dir: log_dir,
            cluster_id: properties.cluster_id,
            position: CopyPosition {
                node: ReplicaKey::new(properties.node_id, properties.directory_id.unwrap_or(Uuid::ZERO)),
                end: OffsetAndEpoch::default(),
            },
            timestamp: Timestamp(0),
            voters: None,
            unreadable_end: None,
            loader: MetadataLoader::new(MetadataImage::default()),
            stable: Default::default(),
            tail: Vec::new(),
        };
        copy.load(io, &log)?;
        match (copy.stable.1.features.metadata_version, copy.unreadable_end) {
            (Some(_), _) => Ok(Some(copy)),
            (None, None) => Ok(None),
            (None, Some(_)) => Err(RecoveryError::Unreadable(copy.dir)),
        }
    }

    pub fn image(&self) -> &MetadataImage {
        self.loader.image()
    }

    /// Returns the incarnation IDs with which a node is registered as a broker and as a controller.
    pub(super) fn incarnations(&self, node: NodeId) -> Vec<Uuid> {
        let cluster = &self.image().cluster;
        let broker = cluster.broker(node).map(|broker| broker.incarnation_id);
        let controller = cluster
            .controllers
            .get(&node)
            .map(|controller| controller.incarnation_id);
        broker.into_iter().chain(controller).collect()
    }

    fn load(&mut self, io: &Io, log: &StoredLog) -> Result<(), QuorumError> {
        // Read these offsets first, because a running node raises them after it has appended the records.
        let recovery_point = RecoveryPoint::open(io.disk.clone(), &self.dir, false)?.end();
        let committed = CommitFile::read(io.disk.clone(), &self.dir)?.synced_end();
        for (id, path) in log.snapshots.iter().rev().filter(|(id, _)| id.offset > Offset::ZERO) {
            let mut loader = MetadataLoader::new(MetadataImage::default());
            match SnapshotFile::open(&*io.disk, path)?.read(|record| loader.replay(id.offset, &record)) {
                Ok(header) => {
                    (self.timestamp, self.voters) = (header.last_contained_log_timestamp, header.voters);
                    (self.position.end, self.stable) = (*id, (*id, loader.image().clone()));
                    self.loader = loader;
                    break;
                }
                // An older snapshot and the log may have the same records.
                Err(QuorumError::Snapshot { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        let after_gap = match log.read_from(&*io.disk, self.position.end.offset, |batch| self.replay(batch)) {
            Ok(()) => None,
            Err(QuorumError::Records {
                reason: RecordsError::OutOfOrder(_),
                ..
            }) => Some(self.position.end.offset + 1),
            Err(error) => return Err(error),
        };
        let known_ends = [
            Some(recovery_point.max(committed)),
            after_gap,
            log.snapshots.last().map(|(id, _)| id.offset),
            log.segments.last().map(|(base, _)| *base),
        ];
        self.unreadable_end = known_ends
            .into_iter()
            .flatten()
            .max()
            .filter(|end| *end > self.position.end.offset);
        Ok(())
    }

    fn replay(&mut self, batch: &Batch<'_>) -> Result<(), RecordsError> {
        let end = self.position.end;
        if batch.base_offset() > end.offset || batch.leader_epoch() < end.epoch {
            return Err(RecordsError::OutOfOrder(batch.base_offset()));
        }
        let decoded = MetadataBatch::decode(batch)?;
        let records = (decoded.base_offset.0..).map(Offset).zip(&decoded.records);
        for (offset, record) in records.filter(|(offset, _)| *offset >= end.offset) {
            self.loader.replay(offset, record).map_err(RecordsError::Replay)?;
        }
        for (_, message) in decoded.control {
            if let ControlMessage::Quorum(ControlRecord::Voters(voters)) = message {
                self.voters = Some(voters);
            }
        }
        self.timestamp = decoded.timestamp;
        self.position.end = OffsetAndEpoch::new(decoded.next_offset, decoded.epoch);
        if self.loader.transaction_start().is_some() {
            self.tail.push((batch.bytes().to_vec(), decoded.epoch));
        } else {
            self.stable = (self.position.end, self.image().clone());
            self.tail.clear();
        }
        Ok(())
    }
}

impl fmt::Display for CopyPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { node, end } = self;
        write!(
            f,
            "{}:{}:{}:{}",
            node.id,
            node.directory_id_or_zero(),
            end.epoch,
            end.offset
        )
    }
}

impl FromStr for CopyPosition {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parse = || {
            let [id, directory, epoch, offset] = <[&str; 4]>::try_from(Vec::from_iter(text.split(':'))).ok()?;
            Some(Self {
                node: ReplicaKey::new(NodeId(id.parse().ok()?), directory.parse().ok()?),
                end: OffsetAndEpoch::new(Offset(offset.parse().ok()?), LeaderEpoch(epoch.parse().ok()?)),
            })
        };
        parse().ok_or("expected NODE:DIRECTORY:EPOCH:OFFSET")
    }
}
