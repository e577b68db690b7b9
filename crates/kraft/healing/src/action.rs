//! The outputs of a [`crate::Healer`].

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use klamm_types::{BrokerEpoch, NodeId};

use crate::PartitionKey;

/// The state that a broker's heartbeats and health checks reflect. The default is a healthy broker.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BrokerHealth {
    /// A disk or a thread hangs, so the broker requests to be fenced.
    pub is_hung: bool,
    /// The followers cannot replicate, so the broker requests to be fenced.
    pub is_handing_over: bool,
    /// The broker has handed over or failed its probes, and no probe has succeeded since. Elections avoid it.
    pub is_demoted: bool,
    /// The broker reaches no other node. That requests no fencing, because a heartbeat that arrives ends the isolation.
    pub is_isolated: bool,
    /// A disk is stalled, so the broker may lack the newest `acks=1` records of the partitions that it follows.
    pub has_stalled_disk: bool,
}

impl BrokerHealth {
    /// Returns the reason why this broker cannot lead, or `None` if it can.
    pub fn impairment(self) -> Option<&'static str> {
        let hang = self.is_hung.then_some("a disk or a thread of this broker hangs");
        hang.or(self
            .is_handing_over
            .then_some("the followers cannot replicate from this broker"))
    }

    /// Returns the reason why this broker's leaderships must not return yet, or `None` if they may.
    pub fn demotion(self) -> Option<&'static str> {
        self.is_demoted
            .then_some("other brokers have failed to reach this broker's inter-broker listener")
    }

    /// Describes this broker's isolation, or returns `None` if it is not isolated.
    pub fn isolation(self) -> Option<&'static str> {
        self.is_isolated
            .then_some("this broker reaches neither an active controller nor another broker")
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    Query(Query),
    /// Remove these stalled followers from the ISRs of these partitions, as far as each ISR can spare them.
    RemoveStalled(BTreeSet<NodeId>, Vec<PartitionKey>),
    /// From now on, admit exactly these broker incarnations only to the ISRs that need them.
    Exclude(BTreeMap<NodeId, BrokerEpoch>),
    /// Remove each excluded follower from the ISR of the partition whose commits it delays.
    RemoveExcluded(Vec<(PartitionKey, NodeId)>),
    DisconnectClients,
    /// Close the connections of the blocked network threads. Unless `includes_all` is set, spare the producers without
    /// idempotence whose partitions this broker still leads.
    DisconnectBlocked {
        includes_all: bool,
    },
    Log(Event),
}

/// Work that takes time. Each query must yield exactly one [`crate::Observation`], and at most one of each kind is in flight.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Query {
    /// Wait until each background thread has run an empty task.
    Threads,
    PeerHealth(BTreeSet<NodeId>),
    /// Send the directory assignments that these orders require, and compare the metadata with them.
    DiskPlan(DiskOrders),
    Lags,
    Progress {
        reads_tcp_counters: bool,
        /// Listing the in-sync followers visits all partitions.
        lists_followers: bool,
    },
    /// Exchange small and large packets with some of these brokers, for at most this time.
    LargePackets(BTreeSet<NodeId>, Duration),
    /// Query the health of these followers, and the software of the active controller.
    Handover(BTreeSet<NodeId>),
    /// Request that these brokers connect to this one.
    Probes(Vec<NodeId>),
    /// Contact the other brokers.
    Contact,
}

/// The desired state of a broker's disks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DiskOrders {
    /// One state per log directory, in the order of [`crate::Tick::disks`].
    pub disks: Vec<DiskState>,
    /// The brokers that may take over.
    pub healthy_peers: BTreeSet<NodeId>,
    /// False if the operator's `replica.lag.time.max.ms` decides when a follower leaves the ISR.
    pub suspends_followers: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskState {
    InService,
    /// The disk hangs or has just recovered, so its replicas are reported as offline.
    Suspended,
    /// The disk is suspended, and directory assignments have had enough time to move its leaderships.
    Overdue,
}

/// A finding to log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    HangStarted {
        disk_hung_for: Duration,
        thread_blocked_for: Duration,
    },
    HangEnded,
    LargePacketsLost(BTreeSet<NodeId>),
    FollowerDisksBlocked(BTreeSet<NodeId>),
    HandoverStarted(BTreeSet<NodeId>),
    ProbesFailed(BTreeSet<NodeId>),
    DemotionEnded,
    ProbablyReplaced {
        is_isolated: bool,
        is_fenced: bool,
    },
}
