//! A cluster's initial records, which its first active controller writes to the log.
//!
//! Klamm and Kafka up to 4.3 format them into `bootstrap.checkpoint`, which has the format of a snapshot with epoch 0.
//! Kafka 4.4 formats them into the bootstrap snapshot `0-0` of the metadata log (KIP-1170).

use std::path::Path;
use std::sync::Arc;

use klamm_io::Disk;
use klamm_metadata::{KRAFT_VERSION, METADATA_VERSION, MetadataVersion};
use klamm_protocol::MetadataRecord;
use klamm_raft::OffsetAndEpoch;
use klamm_types::{LeaderEpoch, Timestamp};

use crate::error::QuorumError;
use crate::metadata_log::METADATA_LOG_DIR;
use crate::records::metadata_batch::VersionedRecord;
use crate::snapshot::{SnapshotFile, SnapshotHeaderSpec, SnapshotStage, SnapshotWriter, snapshot_file_name};

/// The records that a cluster starts with.
#[derive(Clone, Debug, PartialEq)]
pub struct BootstrapMetadata {
    pub records: Vec<MetadataRecord>,
    /// The origin of the records, for logging: `the default bootstrap`, `the binary bootstrap metadata file: …`.
    pub source: String,
}

impl BootstrapMetadata {
    /// Builds one record for `metadata.version`, then one record for each other enabled feature, ordered by name.
    /// `kraft.version` gets no record, because the quorum stores that feature in control records.
    pub(crate) fn from_features<'a>(
        version: MetadataVersion,
        levels: impl IntoIterator<Item = (&'a String, &'a i16)>,
        source: &str,
    ) -> Self {
        let mut records = vec![MetadataRecord::feature_level(METADATA_VERSION, version.level())];
        for (name, level) in levels {
            if *level > 0 && name != METADATA_VERSION && name != KRAFT_VERSION {
                records.push(MetadataRecord::feature_level(name, *level));
            }
        }
        Self {
            records,
            source: source.to_owned(),
        }
    }

    /// Reads the bootstrap records of a formatted directory. If the directory has no bootstrap records, assumes the latest
    /// metadata version, as Kafka does.
    pub fn read(disk: &dyn Disk, dir: &Path) -> Result<Self, QuorumError> {
        let snapshot = snapshot_file_name(OffsetAndEpoch::default(), SnapshotStage::Complete);
        for path in [dir.join(METADATA_LOG_DIR).join(snapshot), dir.join(FILE_NAME)] {
            let mut records = Vec::new();
            if disk.exists(&path)? {
                SnapshotFile::open(disk, &path)?.read(|record| {
                    records.push(record);
                    Ok(())
                })?;
            }
            if !records.is_empty() {
                let source = format!("the binary bootstrap metadata file: {}", path.display());
                return Ok(Self { records, source });
            }
        }
        let version = MetadataVersion::LATEST_PRODUCTION;
        Ok(Self::from_features(version, [], DEFAULT_SOURCE))
    }

    pub(crate) fn write(&self, disk: &Arc<dyn Disk>, dir: &Path, now: Timestamp) -> Result<(), QuorumError> {
        let content = SnapshotHeaderSpec::without_voters(LeaderEpoch(0), Timestamp(0));
        let partial = dir.join(format!("{FILE_NAME}.tmp"));
        let mut writer = SnapshotWriter::create(disk.clone(), partial, dir.join(FILE_NAME), content, now)?;
        // All bootstrap record types have only version 0.
        let records = self.records.iter().cloned();
        writer.append(now, records.map(|record| VersionedRecord { record, version: 0 }))?;
        writer.freeze(now)?;
        Ok(())
    }
}

pub(crate) const DEFAULT_SOURCE: &str = "the default bootstrap";
pub(crate) const FILE_NAME: &str = "bootstrap.checkpoint";
