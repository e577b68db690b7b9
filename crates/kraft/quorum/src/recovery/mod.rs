//! Starts a new quorum from a surviving copy of the metadata, after a majority of the voters has lost its storage.
//!
//! The recovered log continues the copy: a snapshot at the copy's end, then one batch of control records and the records
//! of `changes` in a much higher epoch. Other nodes treat it as the log of a newly elected leader. A node with committed
//! records after the snapshot diverges from it, and stops instead of losing them.

mod changes;
mod copy;
mod election;
mod error;
mod journal;
mod report;

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use klamm_config::{HostPort, NodeConfig};
use klamm_io::{ConnectOptions, Io};
use klamm_log::{LogDir, LogError, MetaProperties};
use klamm_raft::{CommitPoint, ControlRecord, KRaftVersion, VoterSet};
use klamm_types::{LeaderEpoch, NodeId, Offset, Uuid};

pub(crate) use self::changes::SKIPPED_EPOCHS;
use self::changes::{Changes, skip_epochs};
pub use self::copy::{CopyPosition, MetadataCopy};
pub use self::error::RecoveryError;
use self::journal::Journal;
pub(crate) use self::journal::check_finished;
pub use self::report::{LogEnds, NodeReport};
use crate::config::local_voter;
use crate::metadata_log::MetadataLog;
use crate::records::control_record::ControlMessage;
use crate::records::metadata_batch::{encode_batches, encode_control};
use crate::snapshot::{SnapshotHeaderSpec, SnapshotStage, SnapshotWriter, snapshot_file_name};
use crate::{FormatOptions, METADATA_LOG_DIR, MetadataLogConfig, QuorumError, VersionedRecord, format};

#[derive(Clone)]
pub struct RecoveryOptions {
    /// The controller that starts the new quorum.
    pub config: Arc<NodeConfig>,
    /// The metadata directory to recover from. The default is the controller's own.
    pub source: Option<PathBuf>,
    pub survivors: Vec<CopyPosition>,
    pub reports: BTreeMap<NodeId, NodeReport>,
    pub lost: BTreeSet<NodeId>,
    /// The nodes of which the operator states that they have not run since their report.
    pub trusted_reports: BTreeSet<NodeId>,
    pub accept_incomplete: bool,
}

/// A recovery that has passed all checks.
pub struct Recovery {
    pub source: MetadataCopy,
    /// The epoch of the appended records.
    pub epoch: LeaderEpoch,
    /// The directory with the controller's previous metadata log, or `None` in a dry run.
    pub backup_dir: Option<PathBuf>,
    changes: Changes,
}

impl Recovery {
    /// Runs all checks, and writes nothing.
    pub async fn plan(io: &Io, options: &RecoveryOptions) -> Result<Self, RecoveryError> {
        let config = &options.config;
        let local = config.node_id();
        let metadata_dir = PathBuf::from(config.metadata_log_dir());
        if !config.is_controller() {
            return Err(RecoveryError::NotController(local));
        }
        if let Some(journal) = Journal::read(&*io.disk, &metadata_dir)?
            && journal.has_node_run(&*io.disk)?
        {
            return Err(RecoveryError::AlreadyRecovered(journal.path()));
        }
        let source_dir = options.source.as_ref().unwrap_or(&metadata_dir);
        let source =
            MetadataCopy::read(io, source_dir)?.ok_or_else(|| RecoveryError::NoMetadata(source_dir.clone()))?;
        let directory_ids = read_directory_ids(io, config, &source.cluster_id)?;
        check_no_controller_runs(io, config, &source).await?;
        if let Some(expected) = source.unreadable_end.filter(|_| !options.accept_incomplete) {
            return Err(RecoveryError::Incomplete {
                end: source.position.end.offset,
                expected,
            });
        }
        for report in options.reports.values() {
            report.check_current(&source.cluster_id, source.timestamp, io.clock.wall())?;
        }
        let mut survivors = options.survivors.clone();
        if options.source.is_some() && !options.lost.contains(&local) {
            survivors.extend(MetadataCopy::read(io, &metadata_dir)?.map(|own| own.position));
        }
        check_survivors(options, &source, &survivors)?;

        let mut lost = options.lost.clone();
        if let Some(broker) = source.image().cluster.broker(local)
            && !directory_ids.iter().any(|id| broker.has_online_directory(*id))
        {
            lost.insert(local);
        }
        for id in source.image().cluster.brokers.keys() {
            if !lost.contains(id) && !options.reports.contains_key(id) {
                return Err(RecoveryError::MissingReport(*id));
            }
        }
        check_reports_are_proven(options, &source, &lost)?;
        Ok(Self {
            epoch: LeaderEpoch(skip_epochs(source.position.end.epoch.0)?),
            changes: Changes::new(&source, &lost, &options.reports)?,
            backup_dir: None,
            source,
        })
    }

    /// Runs all checks, and replaces the controller's metadata log. The call can be interrupted and repeated, also with other
    /// options, until the node has run.
    pub async fn execute(io: &Io, options: &RecoveryOptions) -> Result<Self, RecoveryError> {
        let config = &options.config;
        let metadata_dir = PathBuf::from(config.metadata_log_dir());
        let locked = lock_directory(io, &metadata_dir)?;
        let mut recovery = Self::plan(io, options).await?;
        let mut journal = Journal::start(&*io.disk, &metadata_dir)?;
        format(io, &FormatOptions::for_node(config, &recovery.source.cluster_id))?;
        let directory_id = locked.meta_properties()?.and_then(|properties| properties.directory_id);
        let voter = local_voter(io, config, directory_id.unwrap_or(Uuid::ZERO));
        let voters = recovery.source.voters.as_ref().map(|_| VoterSet::new([voter]));
        recovery.write_snapshot(io, &metadata_dir, voters.clone())?;
        let end = recovery.write_log(io, config, voters)?;
        journal.store(&*io.disk, Some(end))?;
        recovery.backup_dir = Some(journal.backup_dir());
        Ok(recovery)
    }

    /// Returns the partitions of which no surviving replica is known to have all committed records.
    pub fn incomplete_partitions(&self) -> &[String] {
        &self.changes.incomplete_partitions
    }

    fn write_snapshot(&self, io: &Io, metadata_dir: &Path, voters: Option<VoterSet>) -> Result<(), QuorumError> {
        let (id, image) = &self.source.stable;
        let now = io.clock.wall();
        let header = SnapshotHeaderSpec {
            epoch: id.epoch,
            // Retention counts from this time, and the snapshot is the exact evidence that a node is ahead.
            last_contained_log_timestamp: now,
            kraft_version: if voters.is_some() {
                KRaftVersion::V1
            } else {
                KRaftVersion::V0
            },
            voters,
        };
        let path = |stage| metadata_dir.join(METADATA_LOG_DIR).join(snapshot_file_name(*id, stage));
        let partial = path(SnapshotStage::Partial);
        let complete = path(SnapshotStage::Complete);
        let mut writer = SnapshotWriter::create(io.disk.clone(), partial, complete, header, now)?;
        let version = image.metadata_version();
        writer.append(
            now,
            image
                .records()
                .map(|record| VersionedRecord::for_version(record, version)),
        )?;
        writer.freeze(now).map(drop)
    }

    /// Writes the log after the snapshot, and returns its end offset.
    fn write_log(&self, io: &Io, config: &NodeConfig, voters: Option<VoterSet>) -> Result<Offset, QuorumError> {
        let leader = config.node_id();
        let epoch = self.epoch;
        let now = io.clock.wall();
        let mut log = MetadataLog::open(
            io,
            Path::new(&config.metadata_log_dir()),
            MetadataLogConfig::new(config),
            true,
        )?;
        for (batch, epoch) in &self.source.tail {
            log.append(std::slice::from_ref(batch), *epoch)?;
        }
        let leader_change = ControlRecord::LeaderChange {
            leader,
            voters: vec![leader],
            granting_voters: vec![leader],
        };
        let control = [leader_change].into_iter().chain(voters.map(ControlRecord::Voters));
        let control = Vec::from_iter(control.map(ControlMessage::Quorum));
        log.append(
            &[encode_control(self.source.position.end.offset, epoch, now, &control)?],
            epoch,
        )?;
        log.append(
            &encode_batches(log.view().end().offset, epoch, now, &self.changes.records),
            epoch,
        )?;
        let end = log.view().end();
        log.record_commit(CommitPoint {
            end,
            observed_in: epoch,
        })?;
        log.close()?;
        Ok(end.offset)
    }
}

fn lock_directory(io: &Io, dir: &Path) -> Result<LogDir, RecoveryError> {
    LogDir::open(io.disk.clone(), dir).map_err(|error| match error {
        LogError::Disk { source, .. } if source.kind() == ErrorKind::WouldBlock => {
            RecoveryError::Locked(dir.to_owned())
        }
        error => error.into(),
    })
}

/// Returns the IDs of the node's formatted directories. Fails if one belongs to another node or cluster.
fn read_directory_ids(io: &Io, config: &NodeConfig, cluster_id: &str) -> Result<Vec<Uuid>, RecoveryError> {
    let mut ids = Vec::new();
    for dir in FormatOptions::for_node(config, cluster_id).directories {
        match MetaProperties::read(&*io.disk, &dir)? {
            Some(found) if found.cluster_id != cluster_id || found.node_id != config.node_id() => {
                return Err(RecoveryError::OtherIdentity {
                    dir,
                    node: found.node_id,
                    cluster_id: found.cluster_id,
                });
            }
            found => ids.extend(found.map(|found| found.directory_id.unwrap_or(Uuid::ZERO))),
        }
    }
    Ok(ids)
}

/// Checks that no node has run since its report. An empty report matters only for a broker whose partitions have survived.
fn check_reports_are_proven(
    options: &RecoveryOptions,
    source: &MetadataCopy,
    lost: &BTreeSet<NodeId>,
) -> Result<(), RecoveryError> {
    for (id, report) in &options.reports {
        let has_partitions = source.image().cluster.broker(*id).is_some() && !lost.contains(id);
        let is_relevant = has_partitions || !report.is_empty();
        if is_relevant && !report.covers_last_start(source) && !options.trusted_reports.contains(id) {
            return Err(RecoveryError::UnprovenReport(*id));
        }
    }
    Ok(())
}

/// Checks that every node is accounted for, that none is ahead of the source, and that the old quorum cannot return.
fn check_survivors(
    options: &RecoveryOptions,
    source: &MetadataCopy,
    others: &[CopyPosition],
) -> Result<(), RecoveryError> {
    let config = &options.config;
    let copy = source.position;
    let voter_ids = match &source.voters {
        Some(voters) => voters.ids(),
        None if config.voters().contains_key(&config.node_id()) => config.voters().keys().copied().collect(),
        None => return Err(RecoveryError::StaticVotersMissing),
    };
    if let Some(survivor) = others.iter().find(|survivor| options.lost.contains(&survivor.node.id)) {
        return Err(RecoveryError::LostSurvivor(survivor.node.id));
    }
    if let Some(&survivor) = others
        .iter()
        .filter(|survivor| survivor.end > copy.end)
        .max_by_key(|survivor| survivor.end)
    {
        return Err(RecoveryError::NewerSurvivor { survivor, copy });
    }
    let mut uncompared = BTreeSet::from_iter(source.image().cluster.brokers.keys().chain(&voter_ids).copied());
    let mut surviving_voters = BTreeSet::new();
    for node in others.iter().chain([&copy]).map(|survivor| survivor.node) {
        uncompared.remove(&node.id);
        let is_voter = source
            .voters
            .as_ref()
            .map_or(voter_ids.contains(&node.id), |voters| voters.is_voter(node));
        // This controller does not count, because the recovery replaces its log, which may be too corrupt to start from.
        if is_voter && node.id != config.node_id() && !options.lost.contains(&node.id) {
            surviving_voters.insert(node.id);
        }
    }
    uncompared.retain(|id| *id != config.node_id() && !options.lost.contains(id));
    let list = |ids: &BTreeSet<NodeId>| Vec::from_iter(ids.iter().map(NodeId::to_string)).join(", ");
    if !uncompared.is_empty() {
        return Err(RecoveryError::Uncompared(list(&uncompared)));
    }
    if surviving_voters.len() > voter_ids.len() / 2 {
        return Err(RecoveryError::MajoritySurvives(list(&surviving_voters)));
    }
    Ok(())
}

/// Fails if any controller in the configuration or in the metadata accepts a connection. An unreachable controller proves
/// nothing, which is why the operator must also account for every voter.
async fn check_no_controller_runs(io: &Io, config: &NodeConfig, source: &MetadataCopy) -> Result<(), RecoveryError> {
    let configured = config.voters().values().chain(config.bootstrap_servers());
    let mut addresses = BTreeSet::from_iter(configured.map(|address| (address.host.clone(), address.port)));
    for voter in source.voters.iter().flat_map(|voters| voters.iter()) {
        addresses.extend(
            voter
                .endpoints
                .iter()
                .map(|endpoint| (endpoint.host.clone(), endpoint.port)),
        );
    }
    if source.voters.is_none() {
        let registered = source
            .image()
            .cluster
            .controllers
            .values()
            .flat_map(|controller| &controller.listeners);
        addresses.extend(registered.map(|endpoint| (endpoint.host.clone(), endpoint.port)));
    }
    let options = ConnectOptions {
        timeout: CONNECT_TIMEOUT,
        ..ConnectOptions::default()
    };
    for (host, port) in addresses {
        let resolved = io.net.resolve(&host, port).await;
        if let Ok(resolved) = resolved
            && io.net.connect_any(&resolved, &options).await.is_ok()
        {
            return Err(RecoveryError::ControllerRuns(HostPort { host, port }.to_string()));
        }
    }
    Ok(())
}

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
