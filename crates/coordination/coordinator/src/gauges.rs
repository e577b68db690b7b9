//! The coordinator's gauges and rebalance counts, which the driver reports as metrics.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::group::classic::ClassicGroups;
use crate::group::streams::StreamsGroups;
use crate::group::type_and_state;
use crate::rebalance_history::RebalanceHistory;
use crate::store::GroupStore;
use crate::timers::Timers;

/// A snapshot of the gauges of one partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupGauges {
    /// The number of groups by type (`classic`, `consumer`, …) and state (`Stable`, …).
    pub groups: BTreeMap<(&'static str, &'static str), usize>,
    /// The number of member sessions in consumer, share and streams groups.
    pub sessions: usize,
    /// The number of classic groups whose rebalance is deferred.
    pub deferred_rebalances: usize,
    /// The number of JoinGroup requests that those groups hold.
    pub held_joins: usize,
    /// The number of entries in the history of rebalances.
    pub remembered_rebalances: usize,
    /// The number of committed offsets.
    pub offsets: usize,
    /// The total size of the stored topology descriptions.
    pub description_bytes: usize,
}

impl GroupGauges {
    /// Computes the gauges. The cost is proportional to the number of groups and topics, not members.
    pub(crate) fn count(
        store: &GroupStore,
        classic: &ClassicGroups,
        streams: &StreamsGroups,
        timers: &Timers,
        history: &RebalanceHistory,
    ) -> Self {
        let mut groups = BTreeMap::new();
        for (id, group) in store.groups() {
            *groups.entry(type_and_state(id, group, classic)).or_default() += 1;
        }
        let (deferred_rebalances, held_joins) = classic.count_deferrals();
        Self {
            groups,
            deferred_rebalances,
            held_joins,
            remembered_rebalances: history.len(),
            sessions: timers.session_count(),
            offsets: store.offsets().len(),
            description_bytes: streams.description_bytes(),
        }
    }
}

/// The rebalances in all coordinators of a broker. Clones share the counts, so they do not fall when a partition moves.
///
/// As in Kafka, a classic group's rebalance counts when its leader has sent the assignment. For the other types, each new
/// group epoch counts, unless the removal of a member or an administrator causes it.
#[derive(Clone, Debug, Default)]
pub struct RebalanceCounts(Arc<[AtomicU64; GROUP_TYPES.len()]>);

impl RebalanceCounts {
    /// Returns the count for a group type, such as `classic`.
    pub fn get(&self, group_type: &str) -> u64 {
        self.counter(group_type).load(Ordering::Relaxed)
    }

    pub(crate) fn count(&self, group_type: &str) {
        self.counter(group_type).fetch_add(1, Ordering::Relaxed);
    }

    fn counter(&self, group_type: &str) -> &AtomicU64 {
        let index = GROUP_TYPES.iter().position(|name| *name == group_type);
        &self.0[index.expect("the group type is known")]
    }
}

const GROUP_TYPES: [&str; 4] = ["classic", "consumer", "share", "streams"];
