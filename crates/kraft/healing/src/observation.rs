//! The inputs of a [`crate::Healer`].

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use klamm_types::{BrokerEpoch, NodeId, Offset, PartitionId, Uuid};

/// A topic ID and a partition index.
pub type PartitionKey = (Uuid, PartitionId);

/// The measurements that need no partition lock and no request.
#[derive(Clone, Debug, Default)]
pub struct Tick {
    /// Whether this broker is neither fenced nor shutting down.
    pub is_active: bool,
    /// The other registered brokers, each with whether it is active.
    pub peers: BTreeMap<NodeId, bool>,
    /// Whether this broker has started, and reaches no active controller.
    pub has_lost_controller: bool,
    /// Whether this broker has started, and a blocked disk keeps it from storing new metadata.
    pub has_stale_metadata: bool,
    /// See [`crate::FailoverConsent`].
    pub allows_early_failover: bool,
    /// The longer of this broker's and the controller's `broker.session.timeout.ms`.
    pub session_timeout: Duration,
    /// One sample per log directory, always in the same order.
    pub disks: Vec<DiskSample>,
    /// The Klamm brokers that have fetched from this one. Kafka followers keep Kafka's timeouts.
    pub followers: BTreeMap<NodeId, FetchTiming>,
    pub leaderships: usize,
    /// The number of led partitions whose followers may lack records.
    pub unsettled_partitions: usize,
}

impl Tick {
    pub(crate) fn active_peers(&self) -> BTreeSet<NodeId> {
        let mut active = BTreeSet::new();
        active.extend(
            self.peers
                .iter()
                .filter(|(_, is_active)| **is_active)
                .map(|(id, _)| *id),
        );
        active
    }
}

#[derive(Clone, Copy, Debug, Default)]
pub struct DiskSample {
    /// The time for which the oldest job has been overdue.
    pub hung_for: Duration,
    /// Whether a job is overdue, or has recently returned late.
    pub is_stalled: bool,
}

/// The arrival times of one follower's fetches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FetchTiming {
    pub epoch: BrokerEpoch,
    /// Whether the incarnation with this epoch is still active.
    pub is_active: bool,
    /// The time by which the next fetch is overdue.
    pub overdue: Duration,
    /// Whether a recent fetch was as late as after a TCP retransmission.
    pub was_late: bool,
    /// The measured round-trip time, or the longest possible one until a measurement exists.
    pub round_trip: Duration,
}

/// The result of the [`crate::Query`] with the same name.
#[derive(Clone, Debug)]
pub enum Observation {
    Threads,
    /// Omits the brokers that did not respond.
    PeerHealth(BTreeMap<NodeId, PeerStatus>),
    DiskPlan(PlanResult),
    Lags(Vec<LagSample>),
    Progress(Progress),
    /// The brokers with which only small packets were exchanged. It is empty if any large exchange succeeded.
    LargePackets(BTreeSet<NodeId>),
    Handover {
        /// Omits the followers that did not respond.
        followers: BTreeMap<NodeId, PeerStatus>,
        /// `None` if the active controller did not respond.
        controller: Option<Software>,
    },
    /// Whether each broker that responded has reached this one.
    Probes(BTreeMap<NodeId, bool>),
    Contact {
        /// The best result of all active brokers, or `None` if there is no other.
        best: Option<PeerContact>,
        /// Whether a broker with newer metadata lists this one as fenced.
        is_fenced: bool,
    },
}

/// A broker's own report of its health. A Kafka broker sends none, and counts as healthy if it responds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerStatus {
    Healthy,
    /// A disk is too slow or too full for appends.
    BlockedDisk,
    Impaired,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Software {
    Klamm,
    Kafka,
}

/// The result of a request to another broker, ordered from worst to best.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PeerContact {
    Silent,
    /// The connection was refused or the name does not exist: the broker is down, or a firewall rejects the connection.
    Refused,
    Responsive,
}

/// The differences that remain between the [`crate::DiskOrders`] and the metadata.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PlanResult {
    /// Whether replicas may still be reported as offline.
    pub has_offline_replicas: bool,
    /// Whether a hung disk has a leadership that only a fencing can move.
    pub needs_fencing: bool,
    /// Whether this broker leads a partition that has healthy successors, and whose log it has not opened during a hang.
    pub leads_unopened: bool,
}

/// A follower that lacks records of a partition.
#[derive(Clone, Copy, Debug)]
pub struct LagSample {
    pub replica: NodeId,
    /// The partition, and the follower's log end offset.
    pub position: (Uuid, PartitionId, Offset),
    /// The estimated size of the missing records.
    pub bytes: u64,
    /// Whether the high watermark waits for this follower.
    pub blocks_commits: bool,
    pub is_in_isr: bool,
    /// Whether another in-sync follower has more records, which shows that the leader works.
    pub is_outlier: bool,
}

/// The state of replication from this broker. It omits the partitions on this broker's own slow disks.
#[derive(Clone, Debug, Default)]
pub struct Progress {
    pub samples: Vec<FollowerSample>,
    /// `None` unless the query requested the counters and the operating system provides them.
    pub tcp: Option<TcpCounters>,
    /// The in-sync followers of all partitions, each with whether it has fetched one of them. Empty unless requested.
    pub in_sync_followers: BTreeMap<NodeId, bool>,
}

/// The state of an in-sync follower of a partition that has uncommitted records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct FollowerSample {
    pub partition: PartitionKey,
    pub replica: NodeId,
    /// The follower's log end offset; `None` until it has fetched the partition.
    pub end: Option<Offset>,
    /// Whether the follower has all records and still fetches.
    pub is_current: bool,
}

/// The numbers of TCP segments that this network namespace has sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TcpCounters {
    pub sent: u64,
    pub retransmitted: u64,
}
