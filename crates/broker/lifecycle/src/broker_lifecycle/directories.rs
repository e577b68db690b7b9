//! Tracks failed log directories and decides when a directory failure must stop the broker.
//!
//! The controller moves leadership away from a failed directory only if a heartbeat reports the failure and the metadata
//! records which replicas the directory holds (KIP-858). Otherwise the broker has to stop, so that it is fenced and other
//! replicas are elected.

use std::collections::BTreeMap;

use klamm_io::Monotonic;
use klamm_metadata::MetadataVersion;
use klamm_types::Uuid;
use tracing::warn;

use super::{BrokerLifecycleError, TARGET};

#[derive(Debug, Default)]
pub(super) struct FailedDirectories {
    /// The deadline for reporting each directory to the controller; `None` once it was reported.
    deadlines: BTreeMap<Uuid, Option<Monotonic>>,
    /// Whether the finalized `metadata.version` supports assigning replicas to log directories, or `None` until that
    /// version is known.
    supports_assignment: Option<bool>,
}

impl FailedDirectories {
    pub(super) fn add(&mut self, failed: &[Uuid], deadline: Monotonic) {
        for directory in failed {
            self.deadlines.entry(*directory).or_insert(Some(deadline));
        }
    }

    pub(super) fn mark_reported(&mut self, reported: &[Uuid]) {
        self.deadlines
            .extend(reported.iter().map(|directory| (*directory, None)));
    }

    pub(super) fn ids(&self) -> Vec<Uuid> {
        self.deadlines.keys().copied().collect()
    }

    pub(super) fn next_deadline(&self) -> Option<Monotonic> {
        self.deadlines.values().flatten().copied().min()
    }

    /// Records the finalized `metadata.version`, and warns once if it is too low for several log directories.
    pub(super) fn set_version(&mut self, version: Option<MetadataVersion>, directories_count: usize) {
        let supports = version.map(MetadataVersion::supports_directory_assignment);
        if supports == Some(false) && supports != self.supports_assignment && directories_count > 1 {
            warn!(
                target: TARGET,
                "This broker has {directories_count} log directories, but metadata.version is below 3.7-IV2, so it will shut \
                 down if one of them fails. Upgrade metadata.version to keep the other directories online."
            );
        }
        self.supports_assignment = supports;
    }

    /// Returns an error if the broker has to stop.
    pub(super) fn check(&self, now: Monotonic) -> Result<(), BrokerLifecycleError> {
        for (directory, deadline) in &self.deadlines {
            if self.supports_assignment == Some(false) {
                return Err(BrokerLifecycleError::DirectoryFailureUnsupported(*directory));
            }
            if deadline.is_some_and(|deadline| now >= deadline) {
                return Err(BrokerLifecycleError::DirectoryFailureTimeout(*directory));
            }
        }
        Ok(())
    }
}
