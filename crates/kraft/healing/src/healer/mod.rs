//! The state machine of one broker. Each submodule has the state and the rules of one kind of fault.

mod context;
mod delays;
mod hangs;
mod isolation;
mod reachability;
mod replication;
mod stalls;
#[cfg(test)]
mod tests;

use std::time::Duration;

use klamm_config::SelfHealingConfig;

use self::context::Context;
use self::hangs::Hangs;
use self::isolation::Isolation;
use self::reachability::Reachability;
use self::replication::Replication;
use crate::{Action, BrokerHealth, Observation, Tick};

/// The interval between two calls of [`Healer::tick`]. Missed ticks must not be made up for.
pub const TICK_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Debug)]
pub struct Healer {
    context: Context,
    hangs: Hangs,
    replication: Replication,
    reachability: Reachability,
    isolation: Isolation,
}

impl Healer {
    pub fn new(config: SelfHealingConfig) -> Self {
        Self {
            context: Context::new(config),
            hangs: Hangs::default(),
            replication: Replication::default(),
            reachability: Reachability::default(),
            isolation: Isolation::default(),
        }
    }

    /// Advances the healer's time by [`TICK_INTERVAL`].
    pub fn tick(&mut self, tick: Tick) -> Vec<Action> {
        let context = &mut self.context;
        context.now += TICK_INTERVAL;
        context.tick = tick;
        if context.config.is_enabled {
            self.hangs.tick(context);
        }
        self.replication.tick(context);
        self.isolation.tick(context);
        self.finish_step()
    }

    /// Completes a query. Panics if no such query is in flight.
    pub fn observe(&mut self, observation: Observation) -> Vec<Action> {
        let context = &mut self.context;
        context.complete(&observation);
        match observation {
            Observation::Threads => {}
            Observation::PeerHealth(peers) => self.hangs.on_peer_health(&peers),
            Observation::DiskPlan(result) => self.hangs.on_plan(result),
            Observation::Lags(samples) => self.replication.on_lags(context, &samples),
            Observation::Progress(progress) => self.replication.on_progress(context, &progress),
            Observation::LargePackets(lost) => self.replication.on_large_packets(context, lost),
            Observation::Handover { followers, controller } => {
                self.reachability
                    .on_handover_check(context, &self.replication, &followers, controller);
            }
            Observation::Probes(results) => self.reachability.on_probes(context, &results),
            Observation::Contact { best, is_fenced } => self.isolation.on_contact(context, best, is_fenced),
        }
        self.finish_step()
    }

    pub fn health(&self) -> BrokerHealth {
        BrokerHealth {
            is_hung: self.hangs.is_hung(),
            is_handing_over: self.reachability.is_handing_over(),
            is_demoted: self.reachability.is_demoted(),
            is_isolated: self.isolation.is_isolated(),
            has_stalled_disk: self.context.tick.disks.iter().any(|disk| disk.is_stalled),
        }
    }

    fn finish_step(&mut self) -> Vec<Action> {
        self.reachability.advance(&mut self.context, &self.replication);
        assert!(
            self.context.config.is_enabled || self.health().impairment().is_none(),
            "a broker must not request fencing while self-healing is off"
        );
        self.context.take_actions()
    }
}

/// Adds one tick to `elapsed` if the condition holds, and resets it otherwise.
fn count_while(condition: bool, elapsed: Duration) -> Duration {
    if condition {
        elapsed + TICK_INTERVAL
    } else {
        Duration::ZERO
    }
}
