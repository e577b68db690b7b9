//! The state that all rules of a healer share: its time, the last tick, the schedule of its queries, and its pending actions.

use std::time::Duration;

use klamm_config::SelfHealingConfig;

use crate::{Action, Event, Observation, Query, Tick};

#[derive(Debug)]
pub(super) struct Context {
    pub(super) config: SelfHealingConfig,
    /// The sum of all tick intervals. It does not advance while the process is paused.
    pub(super) now: Duration,
    pub(super) tick: Tick,
    queries: [QueryState; Kind::Contact as usize + 1],
    actions: Vec<Action>,
}

/// The kind of a [`Query`].
#[derive(Clone, Copy, Debug)]
pub(super) enum Kind {
    Threads,
    PeerHealth,
    DiskPlan,
    Lags,
    Progress,
    LargePackets,
    Handover,
    Probes,
    Contact,
}

#[derive(Clone, Copy, Debug)]
enum QueryState {
    DueAt(Duration),
    InFlightSince(Duration),
}

impl Kind {
    /// Returns the minimum time from the result of one query to the start of the next.
    pub(super) const fn interval(self) -> Duration {
        Duration::from_secs(match self {
            Self::Lags => 0,
            Self::Threads | Self::PeerHealth | Self::DiskPlan | Self::Progress | Self::Handover => 1,
            Self::LargePackets => 2,
            Self::Contact => 3,
            Self::Probes => 5,
        })
    }
}

impl Context {
    pub(super) fn new(config: SelfHealingConfig) -> Self {
        Self {
            config,
            now: Duration::ZERO,
            tick: Tick::default(),
            queries: [QueryState::DueAt(Duration::ZERO); _],
            actions: Vec::new(),
        }
    }

    /// Returns whether faults of replication have remedies. Otherwise they are only reported.
    pub(super) fn heals_replication(&self) -> bool {
        self.config.stall_timeout.is_some()
    }

    /// Returns the time without progress after which replication counts as stalled.
    pub(super) fn stall_timeout(&self) -> Duration {
        self.config
            .stall_timeout
            .unwrap_or(self.config.fetch_period.max(Kind::Probes.interval()))
    }

    pub(super) fn is_due(&self, kind: Kind) -> bool {
        matches!(self.queries[kind as usize], QueryState::DueAt(at) if at <= self.now)
    }

    /// Returns zero if no query of this kind is in flight.
    pub(super) fn in_flight_for(&self, kind: Kind) -> Duration {
        match self.queries[kind as usize] {
            QueryState::InFlightSince(since) => self.now - since,
            QueryState::DueAt(_) => Duration::ZERO,
        }
    }

    /// Starts the query that `build` returns, if its kind is due.
    pub(super) fn query(&mut self, kind: Kind, build: impl FnOnce(&Self) -> Query) {
        if self.is_due(kind) {
            self.queries[kind as usize] = QueryState::InFlightSince(self.now);
            self.actions.push(Action::Query(build(self)));
        }
    }

    pub(super) fn complete(&mut self, observation: &Observation) {
        let kind = match observation {
            Observation::Threads => Kind::Threads,
            Observation::PeerHealth(_) => Kind::PeerHealth,
            Observation::DiskPlan(_) => Kind::DiskPlan,
            Observation::Lags(_) => Kind::Lags,
            Observation::Progress(_) => Kind::Progress,
            Observation::LargePackets(_) => Kind::LargePackets,
            Observation::Handover { .. } => Kind::Handover,
            Observation::Probes(_) => Kind::Probes,
            Observation::Contact { .. } => Kind::Contact,
        };
        let state = &mut self.queries[kind as usize];
        assert!(
            matches!(state, QueryState::InFlightSince(_)),
            "{kind:?} must be in flight"
        );
        *state = QueryState::DueAt(self.now + kind.interval());
    }

    pub(super) fn apply_remedy(&mut self, remedy: Action) {
        assert!(self.config.is_enabled, "{remedy:?} needs self-healing");
        self.actions.push(remedy);
    }

    pub(super) fn log(&mut self, event: Event) {
        self.actions.push(Action::Log(event));
    }

    pub(super) fn take_actions(&mut self) -> Vec<Action> {
        std::mem::take(&mut self.actions)
    }
}
