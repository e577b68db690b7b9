//! What everybody in one run shares.

use std::sync::Arc;

use klamm_io::sim::SimRandom;

use crate::deliveries::Deliveries;
use crate::groups::Groups;
use crate::history::{History, Moment};
use crate::ledger::Ledger;
use crate::ownership::Ownership;
use crate::sometimes::Counters;
use crate::subscriptions::Subscriptions;
use crate::swarm::Swarm;
use crate::topics::Topics;
use crate::unpacked::Unpacked;
use crate::verdict::Verdict;
use crate::weather::Weather;

/// Clones are the same world.
#[derive(Clone, Debug)]
pub struct World {
    pub swarm: Arc<Swarm>,
    /// Forked by purpose.
    pub random: SimRandom,
    pub history: History,
    pub topics: Topics,
    pub groups: Groups,
    pub ledger: Ledger,
    pub deliveries: Deliveries,
    pub subscriptions: Subscriptions,
    pub ownership: Ownership,
    pub unpacked: Unpacked,
    pub weather: Weather,
    pub verdict: Verdict,
    pub counters: Counters,
}

impl World {
    /// Now, with what the coordinators of groups must still know: their log lies on all nodes and is never flushed on
    /// purpose.
    pub fn moment(&self) -> Moment {
        Moment {
            ms: self.verdict.now_ms(),
            tick: self.history.call(),
            holds_since: self.history.holds_since(),
        }
    }
}
