//! Election timeouts and backoffs, which keep voters from running for election at the same time.

use crate::random::Random;
use crate::{RaftConfig, ReplicaKey, Timeouts};

#[derive(Debug)]
pub(crate) struct ElectionTimer {
    timeouts: Timeouts,
    random: Random,
    /// The number of elections that this node has started before its fetch timeout, since it last had a responsive leader.
    /// The average backoff doubles with each of them.
    failovers: u32,
}

impl ElectionTimer {
    pub(crate) fn new(config: &RaftConfig) -> Self {
        Self {
            timeouts: config.timeouts,
            random: Random::new(config.seed),
            failovers: 0,
        }
    }

    /// Returns a random deadline between one and two election timeouts from now.
    pub(crate) fn random_deadline(&mut self, now: u64) -> u64 {
        let timeout = self.timeouts.election_timeout_ms;
        now.saturating_add(timeout).saturating_add(self.random.below(timeout))
    }

    /// Counts a failed election, and returns the backoff before the next one.
    pub(crate) fn split_vote_backoff_ms(&mut self) -> u64 {
        self.failovers = self.failovers.saturating_add(1);
        self.failover_backoff_ms()
    }

    /// Returns the backoff before an election that a closed connection triggers, and counts that election.
    pub(crate) fn disconnect_backoff_ms(&mut self) -> u64 {
        let backoff_ms = self.failover_backoff_ms();
        self.failovers = self.failovers.saturating_add(1);
        backoff_ms
    }

    /// Returns this node's backoff before it starts an election. The first preferred candidate starts immediately, the
    /// backoff doubles with each later position, and a voter that is not in the list waits longest.
    pub(crate) fn succession_backoff_ms(&self, local: ReplicaKey, candidates: &[ReplicaKey]) -> u64 {
        let backoff_max_ms = self.timeouts.election_backoff_max_ms;
        match candidates.iter().position(|key| key.matches(local)) {
            Some(0) => 0,
            Some(position) => {
                let shift = |by: usize| u32::try_from(by).unwrap_or(u32::MAX);
                let base = backoff_max_ms.checked_shr(shift(candidates.len() - 1)).unwrap_or(0);
                let factor = 1_u64.checked_shl(shift(position - 1)).unwrap_or(u64::MAX);
                base.saturating_mul(factor).min(backoff_max_ms)
            }
            None => backoff_max_ms,
        }
    }

    pub(crate) fn reset_backoff(&mut self) {
        self.failovers = 0;
    }

    /// Returns the node's only random number generator, which leader discovery also uses.
    pub(crate) fn random(&mut self) -> &mut Random {
        &mut self.random
    }

    fn failover_backoff_ms(&mut self) -> u64 {
        let backoff_max_ms = self.timeouts.election_backoff_max_ms.max(1);
        let span = FAILOVER_JITTER_MS
            .checked_shl(self.failovers)
            .unwrap_or(backoff_max_ms)
            .clamp(1, backoff_max_ms);
        self.random.below(span)
    }
}

/// The upper bound of the first random backoff before an election that a closed connection triggers. All voters see the
/// disconnect at the same time, so the range must be wide enough to make simultaneous candidates rare.
const FAILOVER_JITTER_MS: u64 = 30;
