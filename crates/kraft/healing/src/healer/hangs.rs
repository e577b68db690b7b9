//! Hung disks and threads, which do not stop a broker's heartbeats (decision 30).
//!
//! A hung disk normally loses only its own replicas. The whole broker requests to be fenced if that fails, or if a background
//! thread is blocked. A snapshot of a storage array often stops the disks of all brokers together, so both remedies need
//! healthy peers.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use klamm_types::NodeId;

use super::context::{Context, Kind};
use super::count_while;
use crate::backoff::Backoff;
use crate::outlier::is_outlier;
use crate::{Action, DiskOrders, DiskSample, DiskState, Event, PeerStatus, PlanResult, Query, STALL_PATIENCE};

#[derive(Debug, Default)]
pub(super) struct Hangs {
    disks: Vec<Disk>,
    /// The brokers that were healthy at the last query of the current hang.
    last_healthy: BTreeSet<NodeId>,
    /// The brokers that were healthy at the last two queries. Disks that stop together do not all return in the same second.
    healthy_peers: BTreeSet<NodeId>,
    plan: PlanResult,
    /// The time for which [`PlanResult::leads_unopened`] has been true.
    unopened_for: Duration,
    is_hung: bool,
    /// The highest number of leaderships since the last tick without a hang.
    leaderships_max: usize,
}

#[derive(Debug, Default)]
struct Disk {
    suspension: Backoff<3>,
    /// The time for which the current hang has justified a suspension.
    timed_out_for: Duration,
}

impl Hangs {
    pub(super) fn is_hung(&self) -> bool {
        self.is_hung
    }

    pub(super) fn tick(&mut self, context: &mut Context) {
        let hangs = context.tick.disks.iter().map(|disk| disk.hung_for);
        let disk_hung_for = hangs.max().unwrap_or_default();
        if disk_hung_for.is_zero() {
            self.on_peer_health(&BTreeMap::new());
        } else {
            context.query(Kind::PeerHealth, |context| {
                Query::PeerHealth(context.tick.active_peers())
            });
        }
        context.query(Kind::Threads, |_| Query::Threads);
        self.check_disks(context);
        self.check_broker(context, disk_hung_for);
        self.release_clients(context, disk_hung_for);
    }

    pub(super) fn on_peer_health(&mut self, peers: &BTreeMap<NodeId, PeerStatus>) {
        let is_healthy = |id: &NodeId| peers.get(id) == Some(&PeerStatus::Healthy);
        self.healthy_peers = std::mem::take(&mut self.last_healthy);
        self.healthy_peers.retain(is_healthy);
        self.last_healthy.extend(peers.keys().copied().filter(is_healthy));
    }

    pub(super) fn on_plan(&mut self, result: PlanResult) {
        self.plan = result;
    }

    fn check_disks(&mut self, context: &mut Context) {
        let now = context.now;
        self.disks.resize_with(context.tick.disks.len(), Disk::default);
        for (disk, sample) in self.disks.iter_mut().zip(&context.tick.disks) {
            let has_timed_out = sample.hung_for >= disk_timeout(context) && !self.healthy_peers.is_empty();
            disk.update(now, *sample, has_timed_out);
        }
        if self.plan.has_offline_replicas || self.disks.iter().any(|disk| disk.suspension.is_running(now)) {
            context.query(Kind::DiskPlan, |context| {
                Query::DiskPlan(DiskOrders {
                    disks: self.disks.iter().map(|disk| disk.state(now)).collect(),
                    healthy_peers: self.healthy_peers.clone(),
                    suspends_followers: context.heals_replication(),
                })
            });
        }
    }

    /// Clients on a blocked network thread do not learn of a new leader. Disconnecting them discards their requests, which is
    /// harmless if they retry safely, or if this broker would reject their writes anyway.
    fn release_clients(&mut self, context: &mut Context, disk_hung_for: Duration) {
        let leaderships = context.tick.leaderships;
        if disk_hung_for.is_zero() || leaderships >= self.leaderships_max {
            self.leaderships_max = leaderships;
        } else {
            context.apply_remedy(Action::DisconnectBlocked {
                includes_all: leaderships == 0,
            });
        }
    }

    fn check_broker(&mut self, context: &mut Context, disk_hung_for: Duration) {
        self.unopened_for = count_while(self.plan.leads_unopened, self.unopened_for);
        let thread_blocked_for = context.in_flight_for(Kind::Threads);
        let timeout = disk_timeout(context);
        let is_blocked_by_disk = disk_hung_for.min(thread_blocked_for + Kind::Threads.interval()) >= timeout;
        let is_blocked = is_blocked_by_disk || thread_blocked_for >= context.tick.session_timeout.max(timeout);
        let is_outlier =
            disk_hung_for.is_zero() || is_outlier(self.healthy_peers.len(), context.tick.active_peers().len() + 1);
        let is_hung = (is_blocked && is_outlier) || self.plan.needs_fencing || self.unopened_for >= ASSIGNMENT_TIMEOUT;
        if is_hung && !self.is_hung {
            self.is_hung = true;
            context.log(Event::HangStarted {
                disk_hung_for,
                thread_blocked_for,
            });
        } else if self.is_hung && !is_hung && disk_hung_for.max(thread_blocked_for).is_zero() {
            self.is_hung = false;
            context.log(Event::HangEnded);
        }
    }
}

impl Disk {
    fn update(&mut self, now: Duration, sample: DiskSample, has_timed_out: bool) {
        self.timed_out_for = count_while(has_timed_out, self.timed_out_for);
        let is_suspended = self.suspension.is_running(now);
        if is_suspended && sample.is_stalled {
            self.suspension.extend(now);
        } else if !is_suspended && has_timed_out {
            self.suspension.start_incident(now);
        }
    }

    fn state(&self, now: Duration) -> DiskState {
        if !self.suspension.is_running(now) {
            DiskState::InService
        } else if self.timed_out_for < ASSIGNMENT_TIMEOUT {
            DiskState::Suspended
        } else {
            DiskState::Overdue
        }
    }
}

/// Returns the duration of a hang after which a disk is suspended.
fn disk_timeout(context: &Context) -> Duration {
    let minimum = if context.tick.allows_early_failover {
        DISK_TIMEOUT_MIN
    } else {
        STALL_PATIENCE
    };
    (context.tick.session_timeout / 2).max(minimum)
}

const DISK_TIMEOUT_MIN: Duration = Duration::from_secs(4);
/// The time that directory assignments get to move the leaderships, before the whole broker requests to be fenced.
const ASSIGNMENT_TIMEOUT: Duration = Duration::from_secs(4);
