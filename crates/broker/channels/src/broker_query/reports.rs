//! The health, the storage and the load of a broker.

use std::collections::BTreeMap;
use std::time::Duration;

use klamm_client::MissingSegment;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HealthReport {
    /// The reason why the broker should lead no partition, or `None` if there is none.
    pub impairment: Option<String>,
    /// Whether a disk is too slow or too full for appends at the moment. A brief block is normal under load.
    pub has_blocked_disk: bool,
    pub hung_directories: Vec<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StorageReport {
    /// One line for each current problem of remote storage, such as an outage.
    pub remote_problems: Vec<String>,
    /// The number of segments that are known to be corrupt and are not repaired yet.
    pub corrupt_segments: u64,
    pub missing_segments: Vec<MissingSegment>,
    /// The stray data by log directory. The paths are those of the response's log directories.
    pub strays: BTreeMap<String, StrayData>,
    /// The states that an operator should know about, as clauses whose subject is the broker.
    pub notes: Vec<String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StrayData {
    pub directories: u64,
    pub bytes: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoadReport {
    /// The recent 99th percentile of the time until produce requests are replicated, or `None` if there were too few.
    pub produce_p99: Option<Duration>,
    /// The bytes that clients have produced to and consumed from each partition since the broker opened it, by topic.
    pub traffic: BTreeMap<String, BTreeMap<i32, u64>>,
}

impl HealthReport {
    /// Returns one clause for each problem.
    pub fn problems(&self) -> Vec<String> {
        let hung = self.hung_directories.iter();
        let hung = hung.map(|path| format!("the disk of the log directory {path} hangs"));
        self.impairment.iter().cloned().chain(hung).collect()
    }
}

impl StorageReport {
    pub fn strays_in(&self, log_dir: &str) -> StrayData {
        self.strays.get(log_dir).copied().unwrap_or_default()
    }
}
