//! The state shared by all clients and checkers of one run.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use klamm_io::sim::{SimRandom, Simulation};

use crate::batch_cache::BatchCache;
use crate::coverage::Counters;
use crate::deliveries::Deliveries;
use crate::groups::Groups;
use crate::history::{History, Moment};
use crate::operator::Timeline;
use crate::ownership::Ownership;
use crate::phase::Phase;
use crate::subscriptions::Subscriptions;
use crate::swarm::Swarm;
use crate::topics::Topics;
use crate::transaction_history::TransactionHistory;
use crate::verdict::Verdict;

/// Handles to the state of one run. Clones share the same state.
#[derive(Clone, Debug)]
pub struct World {
    pub swarm: Arc<Swarm>,
    /// The root generator, which is forked for each purpose.
    pub random: SimRandom,
    pub history: History,
    pub topics: Topics,
    pub groups: Groups,
    pub transactions: TransactionHistory,
    pub deliveries: Deliveries,
    pub subscriptions: Subscriptions,
    pub ownership: Ownership,
    pub batch_cache: BatchCache,
    pub phase: Phase,
    /// Whether producers also use `acks=0` and `acks=1`, which prevents early failovers. In half of the runs, they start to do so
    /// only during the first long pause.
    pub has_mixed_acks: Arc<AtomicBool>,
    pub verdict: Verdict,
    pub counters: Counters,
    /// `None` in a client run.
    pub timeline: Option<Timeline>,
}

impl World {
    pub fn new(simulation: &Simulation, swarm: Swarm, verbose: bool) -> Self {
        Self {
            swarm: Arc::new(swarm),
            random: simulation.random.fork("world"),
            history: History::default(),
            topics: Topics::default(),
            groups: Groups::default(),
            transactions: TransactionHistory::default(),
            deliveries: Deliveries::default(),
            subscriptions: Subscriptions::default(),
            ownership: Ownership::default(),
            batch_cache: BatchCache::default(),
            phase: Phase::default(),
            has_mixed_acks: Arc::new(simulation.random.fork("acks").one_in(2).into()),
            verdict: Verdict::new(verbose),
            counters: Counters::default(),
            timeline: None,
        }
    }

    /// Returns the current moment, together with the tick since which group coordinators must have kept their state. The
    /// coordinators' log is stored on all nodes and is never explicitly flushed, so a power loss on any node may discard
    /// coordinator state.
    pub fn moment(&self) -> Moment {
        Moment {
            ms: self.verdict.now_ms(),
            tick: self.history.call(),
            valid_since: self.history.valid_since(),
        }
    }
}
