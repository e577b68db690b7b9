//! The goals and limits of a plan.

use std::time::Duration;

/// A goal that the operator can select. Decommissioning and maintenance always apply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Goal {
    /// Relieves the disks that are above the usage limit.
    Capacity,
    /// Spreads the replicas of each partition over the racks.
    Racks,
    /// Equalizes the replica counts, per topic and in total.
    Replicas,
    /// Equalizes the disk usage.
    Disk,
    /// Equalizes the leader counts, and elects the preferred leaders.
    Leaders,
    /// Equalizes the client traffic by exchanging leaders.
    Traffic,
}

/// The copies that a plan may contain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// All copies that the goals need.
    Cluster,
    /// The copies that decommissioning needs. The goals add copies only if that makes the plan barely more expensive. A
    /// balanced cluster then stays balanced, and an unbalanced one is not rebalanced as a side effect.
    Drain,
    /// No copies: only leaders change.
    Leaders,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    pub goals: Vec<Goal>,
    pub scope: Scope,
    /// Whether the plan continues an earlier plan. The soft goals then aim for their target even if the remaining
    /// imbalance would be too small to start a plan.
    pub is_continuation: bool,
    /// The only broker whose disks [`Goal::Capacity`] relieves, or `None` for all brokers.
    pub relieved_broker: Option<i32>,
    /// The disk usage that no move may exceed.
    pub disk_limit_percent: u8,
    /// The difference between two brokers, relative to the mean, above which a soft goal starts to move replicas.
    pub tolerance_percent: u8,
    /// The smallest difference in disk usage that is worth a move.
    pub imbalance_bytes_min: u64,
    /// The topics that move only if their broker or log directory is removed. A trailing `*` matches any suffix.
    pub excluded_topics: Vec<String>,
    /// The downtime after which a broker's replicas are replaced, or `None` to wait for a decommissioning.
    pub dead_after: Option<Duration>,
    /// The time after which the failed replicas of a running broker are replaced, or `None` to wait for a decommissioning.
    pub failed_after: Option<Duration>,
    /// Whether decommissioning may leave a partition in fewer racks than before.
    pub allows_fewer_racks: bool,
}

impl Goal {
    pub const ALL: [Self; 6] = [
        Self::Capacity,
        Self::Racks,
        Self::Replicas,
        Self::Disk,
        Self::Leaders,
        Self::Traffic,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Self::Capacity => "capacity",
            Self::Racks => "racks",
            Self::Replicas => "replicas",
            Self::Disk => "disk",
            Self::Leaders => "leaders",
            Self::Traffic => "traffic",
        }
    }
}

impl Default for Options {
    fn default() -> Self {
        Self {
            goals: Goal::ALL.to_vec(),
            scope: Scope::Cluster,
            is_continuation: false,
            relieved_broker: None,
            disk_limit_percent: 85,
            tolerance_percent: 10,
            imbalance_bytes_min: 1 << 30,
            excluded_topics: Vec::new(),
            dead_after: None,
            failed_after: None,
            allows_fewer_racks: false,
        }
    }
}

impl Options {
    pub fn has(&self, goal: Goal) -> bool {
        self.goals.contains(&goal)
    }

    /// Returns the disk usage up to which optional moves fill a disk, and down to which a full disk is relieved. The
    /// distance to the limit keeps a growing partition from moving back and forth.
    pub(crate) fn disk_target_percent(&self) -> u8 {
        self.disk_limit_percent.saturating_sub(DISK_MARGIN_PERCENT)
    }

    pub fn is_excluded(&self, topic: &str) -> bool {
        let matches = |pattern: &String| match pattern.strip_suffix('*') {
            Some(prefix) => topic.starts_with(prefix),
            None => topic == pattern,
        };
        self.excluded_topics.iter().any(matches)
    }
}

const DISK_MARGIN_PERCENT: u8 = 5;
