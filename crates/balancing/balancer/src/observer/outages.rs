//! Measures how long each broker has been down, or has been running with failed replicas.

use std::collections::BTreeMap;

use klamm_io::Monotonic;
use klamm_planner::Snapshot;

/// The current outage of each broker, with the time at which it was first observed.
#[derive(Default)]
pub(super) struct OutageTimers(BTreeMap<i32, (Outage, Monotonic)>);

/// The kind of an outage. Any change restarts the timer, so a broker has the full timeout after its maintenance.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Outage {
    is_down: bool,
    is_in_maintenance: bool,
}

impl OutageTimers {
    /// Sets `down_for` and `degraded_for` of the snapshot's brokers.
    pub(super) fn fill_in(&mut self, now: Monotonic, snapshot: &mut Snapshot, is_partial: bool) {
        let failed = snapshot.count_failed_replicas();
        if !is_partial {
            self.0.retain(|id, _| snapshot.broker(*id).is_some());
        }
        for broker in &mut snapshot.brokers {
            let outage = Outage {
                is_down: broker.is_down(),
                is_in_maintenance: broker.is_in_maintenance,
            };
            let known = self.0.remove(&broker.id).filter(|(known, _)| *known == outage);
            // Only a full observation of a broker that responds can show that it has no failed replicas.
            let may_continue = known.is_some() && (is_partial || !broker.is_up());
            if !outage.is_down && !failed.contains_key(&broker.id) && !may_continue {
                continue;
            }
            let since = known.map_or(now, |(_, since)| since);
            self.0.insert(broker.id, (outage, since));
            if outage.is_down {
                broker.down_for = now.since(since);
            } else {
                broker.degraded_for = now.since(since);
            }
        }
    }
}
