//! The report of a stopped node: the end of its metadata log and of each partition's log.
//!
//! ```text
//! node 4
//! saved 1798562419822                           milliseconds since the Unix epoch
//! cluster MkU3OEVBNTcwNTJENDM2Qg                absent if the node is not formatted
//! metadata 4:zTvyNqEiRZ2Vt5HMo2jupQ:4:1812      absent if the node has no metadata
//! incarnation 8ibg_dI7TvyTHbS7aoOHwA            one for each of the node's registrations in its own metadata
//! log orders-0 Fpf4KgOPSGO6agQjKZDtbw 7 5050    topic ID, leader epoch of the last batch or -1, log end offset
//! end                                           reveals an incomplete copy of the file
//! ```

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};

use klamm_config::NodeConfig;
use klamm_io::{Disk, Io};
use klamm_log::{DirKind, DirName, LogDir, LogEnd, LogError, MetaProperties, OffsetCheckpoint, partition_metadata};
use klamm_types::{LeaderEpoch, NodeId, Offset, Timestamp, Uuid};

use super::{CopyPosition, MetadataCopy, RecoveryError, lock_directory};
use crate::METADATA_LOG_DIR;
use crate::metadata_log::stored_log::StoredLog;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeReport {
    pub node: NodeId,
    pub position: Option<CopyPosition>,
    pub log_ends: LogEnds,
    saved: Timestamp,
    cluster_id: Option<String>,
    incarnations: Vec<Uuid>,
}

/// The ends of a broker's logs, by directory name and topic ID. The ID is zero if a power loss has destroyed it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogEnds(BTreeMap<(String, Uuid), LogEnd>);

impl NodeReport {
    /// Reads the node's partitions. Fails on a running broker, because logs that still grow cannot be compared.
    pub fn collect(io: &Io, config: &NodeConfig, copy: Option<&MetadataCopy>) -> Result<Self, RecoveryError> {
        let position = copy.map(|copy| copy.position);
        let mut log_ends = LogEnds::default();
        let mut properties = MetaProperties::read(&*io.disk, Path::new(&config.metadata_log_dir()))?;
        let dirs = if config.is_broker() {
            config.log_dirs()
        } else {
            Vec::new()
        };
        for dir in dirs.into_iter().map(PathBuf::from) {
            if let Some(found) = MetaProperties::read(&*io.disk, &dir)? {
                properties = Some(found);
                log_ends.add_directory(&*io.disk, &lock_directory(io, &dir)?)?;
            } else if position.is_some() {
                return Err(RecoveryError::UnformattedDirectory(dir));
            }
        }
        Ok(Self {
            node: config.node_id(),
            position,
            log_ends,
            saved: io.clock.wall(),
            cluster_id: properties.map(|properties| properties.cluster_id),
            incarnations: copy.map(|copy| copy.incarnations(config.node_id())).unwrap_or_default(),
        })
    }

    /// Fails if the report is from another cluster, or if the logs may have changed since. A stopped broker's logs change only
    /// after a quorum has registered it again, so the report must be newer than the last metadata record, written at `last_write`.
    /// The age limit covers a source that is as outdated as the report, and one from a clock that was ahead.
    pub(super) fn check_current(
        &self,
        cluster_id: &str,
        last_write: Timestamp,
        now: Timestamp,
    ) -> Result<(), RecoveryError> {
        if self.cluster_id.as_deref().is_some_and(|own| own != cluster_id) {
            return Err(RecoveryError::ForeignReport(self.node));
        }
        let cause = if (self.saved..now).contains(&last_write) {
            "the last metadata record"
        } else if now.0.saturating_sub(self.saved.0) > AGE_MS_MAX {
            "six hours"
        } else {
            return Ok(());
        };
        Err(RecoveryError::OutdatedReport { node: self.node, cause })
    }

    /// Returns whether the report's metadata has the node's last registrations in `source`. Every start registers a new
    /// incarnation, so this proves without a clock that the node has not served since.
    pub(super) fn covers_last_start(&self, source: &MetadataCopy) -> bool {
        let registered = source.incarnations(self.node);
        registered.iter().all(|id| self.incarnations.contains(id))
    }

    /// Returns whether the node had neither metadata nor partitions.
    pub(super) fn is_empty(&self) -> bool {
        self.position.is_none() && self.log_ends.0.is_empty()
    }

    /// Writes the report to a file in `dir`, and returns the file's path.
    pub fn save(&self, disk: &dyn Disk, dir: &Path) -> Result<PathBuf, RecoveryError> {
        let path = dir.join(format!("node-{}{SUFFIX}", self.node));
        disk.create_dir_all(dir)?;
        disk.replace(&path, self.to_string().as_bytes())?;
        Ok(path)
    }

    /// Reads all reports in `dir`.
    pub fn load_all(disk: &dyn Disk, dir: &Path) -> Result<Vec<Self>, RecoveryError> {
        let mut reports = Vec::new();
        for entry in disk.list(dir)?.iter().filter(|entry| entry.name.ends_with(SUFFIX)) {
            let path = dir.join(&entry.name);
            let report = Self::parse(&String::from_utf8_lossy(&disk.read(&path)?));
            reports.push(report.ok_or(RecoveryError::InvalidReport(path))?);
        }
        Ok(reports)
    }

    fn parse(text: &str) -> Option<Self> {
        let mut lines = text.trim_end().strip_suffix("\nend")?.lines();
        let mut report = Self {
            node: NodeId(lines.next()?.strip_prefix("node ")?.parse().ok()?),
            saved: Timestamp(lines.next()?.strip_prefix("saved ")?.parse().ok()?),
            cluster_id: None,
            incarnations: Vec::new(),
            position: None,
            log_ends: LogEnds::default(),
        };
        for line in lines {
            // Kafka accepts any text as a cluster ID.
            if let Some(id) = line.strip_prefix("cluster ") {
                report.cluster_id = Some(id.to_owned());
                continue;
            }
            let words: Vec<&str> = line.split_whitespace().collect();
            match words[..] {
                ["metadata", position] => report.position = Some(position.parse().ok()?),
                ["incarnation", id] => report.incarnations.push(id.parse().ok()?),
                ["log", name, topic_id, epoch, offset] => {
                    let epoch: i32 = epoch.parse().ok()?;
                    let end = LogEnd {
                        offset: Offset(offset.parse().ok()?),
                        epoch: (epoch >= 0).then_some(LeaderEpoch(epoch)),
                    };
                    report.log_ends.0.insert((name.to_owned(), topic_id.parse().ok()?), end);
                }
                _ => return None,
            }
        }
        Some(report)
    }
}

impl LogEnds {
    /// Returns the end of a partition's log, or `None` if the broker has no directory for it.
    pub(super) fn get(&self, name: &str, topic_id: Uuid) -> Option<LogEnd> {
        [topic_id, Uuid::ZERO]
            .into_iter()
            .find_map(|id| self.0.get(&(name.to_owned(), id)).copied())
    }

    fn add_directory(&mut self, disk: &dyn Disk, dir: &LogDir) -> Result<(), RecoveryError> {
        let recovery_points = dir.read_checkpoint(OffsetCheckpoint::RecoveryPoint)?;
        for entry in disk.list(dir.path())? {
            let is_partition = entry.is_dir && entry.name != METADATA_LOG_DIR;
            let Some(name) = DirName::parse(&entry.name).filter(|name| is_partition && name.kind == DirKind::Current)
            else {
                continue;
            };
            let path = dir.path().join(&entry.name);
            let recovery_point = recovery_points
                .get(&name.topic_partition)
                .copied()
                .unwrap_or(Offset::ZERO);
            let end = read_verified_end(disk, &path, recovery_point)?;
            self.0.insert((entry.name, read_topic_id(disk, &path)?), end);
        }
        Ok(())
    }
}

impl fmt::Display for NodeReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "node {}\nsaved {}", self.node, self.saved.0)?;
        if let Some(id) = &self.cluster_id {
            writeln!(f, "cluster {id}")?;
        }
        if let Some(position) = self.position {
            writeln!(f, "metadata {position}")?;
        }
        for id in &self.incarnations {
            writeln!(f, "incarnation {id}")?;
        }
        for ((name, topic_id), end) in &self.log_ends.0 {
            writeln!(
                f,
                "log {name} {topic_id} {} {}",
                end.epoch.map_or(-1, |epoch| epoch.0),
                end.offset
            )?;
        }
        writeln!(f, "end")
    }
}

/// Returns the end of a log without the batches that crash recovery will truncate.
fn read_verified_end(disk: &dyn Disk, dir: &Path, recovery_point: Offset) -> Result<LogEnd, RecoveryError> {
    let end = LogEnd::read(disk, dir)?;
    if end.epoch.is_none() || end.offset <= recovery_point {
        return Ok(end);
    }
    let mut verified = LogEnd {
        offset: recovery_point,
        epoch: None,
    };
    // Include the last synced batch, for its epoch.
    StoredLog::list(disk, dir)?.read_from(disk, Offset(recovery_point.0.saturating_sub(1)), |batch| {
        verified = LogEnd {
            offset: batch.next_offset(),
            epoch: Some(batch.leader_epoch()),
        };
        Ok(())
    })?;
    Ok(verified)
}

fn read_topic_id(disk: &dyn Disk, dir: &Path) -> Result<Uuid, RecoveryError> {
    if !disk.exists(&dir.join(partition_metadata::FILE_NAME))? {
        return Ok(Uuid::ZERO);
    }
    match partition_metadata::read(disk, dir) {
        Err(LogError::Corrupt { .. }) => Ok(Uuid::ZERO),
        result => result.map_err(RecoveryError::from),
    }
}

const SUFFIX: &str = ".report";
const AGE_MS_MAX: i64 = 6 * 3_600_000;

#[cfg(test)]
mod tests {
    use klamm_io::RealDisk;

    use super::*;
    use crate::records::metadata_batch::encode_batches;

    #[test]
    fn only_a_complete_report_is_accepted() {
        let text = "node 4\nsaved 9\ncluster c\n\
                    metadata 4:zTvyNqEiRZ2Vt5HMo2jupQ:4:1812\nincarnation 8ibg_dI7TvyTHbS7aoOHwA\nlog a-0 Fpf4KgOPSGO6agQjKZDtbw 7 50\n\
                    log b-0 AAAAAAAAAAAAAAAAAAAAAA -1 9\nend\n";
        let report = NodeReport::parse(text).unwrap();
        assert_eq!(report.to_string(), text);
        let other_topic = Uuid::from_u64_pair(7, 7);
        assert_eq!(report.log_ends.get("a-0", other_topic), None);
        assert_eq!(report.log_ends.get("b-0", other_topic).unwrap().offset, Offset(9));
        for length in 0..text.len() - 1 {
            assert_eq!(NodeReport::parse(&text[..length]), None);
        }
    }

    #[test]
    fn only_a_current_report_of_the_same_cluster_is_accepted() {
        let report = NodeReport::parse("node 4\nsaved 100\ncluster c\nend\n").unwrap();
        for (cluster_id, last_write, now, expected) in [
            ("c", 50, 200, "Ok"),
            ("c", 900, 200, "Ok"),
            ("c", 150, 200, "the last metadata record"),
            ("c", 50, 200 + AGE_MS_MAX, "six hours"),
            ("drill", 50, 200, "ForeignReport"),
        ] {
            let result = report.check_current(cluster_id, Timestamp(last_write), Timestamp(now));
            assert!(format!("{result:?}").contains(expected), "{result:?}");
        }
    }

    #[test]
    fn a_torn_batch_does_not_count() {
        let batch =
            |offset, epoch| encode_batches(Offset(offset), LeaderEpoch(epoch), Timestamp(1), &[vec![1]]).concat();
        let dir = tempfile::tempdir().unwrap();
        let mut bytes = [batch(0, 3), batch(1, 4)].concat();
        *bytes.last_mut().unwrap() ^= 1;
        std::fs::write(dir.path().join("00000000000000000000.log"), bytes).unwrap();
        for recovery_point in [Offset(0), Offset(1)] {
            let end = read_verified_end(&RealDisk, dir.path(), recovery_point).unwrap();
            assert_eq!((end.offset, end.epoch), (Offset(1), Some(LeaderEpoch(3))));
        }
    }
}
