//! Kafka's `raft-metrics`: this node's role in the metadata quorum, its log, and the rates and latency of replication.
//!
//! Brokers report them as well as controllers, because a broker replicates the metadata log as an observer.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use klamm_io::metrics::{Collect, Labels, Sample};
use klamm_io::{Clock, Io, Monotonic, RateWindow};
use klamm_raft::{Raft, RaftConfig, RoleName};
use klamm_records::BatchHeader;
use klamm_types::Offset;
use parking_lot::Mutex;

use crate::metrics;

/// The measurements of the quorum task.
pub(super) struct RaftMetrics {
    clock: Arc<dyn Clock>,
    identity: Labels,
    state: Mutex<MetricsState>,
    window: RateWindow<4>,
}

#[derive(Default)]
struct MetricsState {
    role: &'static str,
    leader: i64,
    vote: i64,
    epoch: i64,
    high_watermark: i64,
    log_end: i64,
    appended_records: u64,
    fetched_records: u64,
    commits: u64,
    commit_latency_us: u64,
    /// The end offset and the time of each uncommitted append. The controller limits their number.
    uncommitted: VecDeque<(Offset, Monotonic)>,
}

impl RaftMetrics {
    pub(super) fn register(io: &Io, config: &RaftConfig) -> Arc<Self> {
        let metrics = Arc::new(Self {
            clock: io.clock.clone(),
            identity: vec![
                ("cluster_id", config.cluster_id.clone()),
                ("node_id", config.local.key.id.to_string()),
                ("directory_id", config.local.key.directory_id_or_zero().to_string()),
            ],
            state: Mutex::default(),
            window: RateWindow::new(io.clock.monotonic()),
        });
        io.metrics.register(&metrics);
        metrics
    }

    /// Records that this node, as the leader, accepted `count` records that end at `end`.
    pub(super) fn record_append(&self, count: usize, end: Offset) {
        let mut state = self.state.lock();
        state.appended_records += count as u64;
        state.uncommitted.push_back((end, self.clock.monotonic()));
    }

    /// Records batches that this node fetched from the leader.
    pub(super) fn record_fetch(&self, batches: &[Bytes]) {
        let headers = batches.iter().filter_map(|batch| BatchHeader::parse(batch).ok()?);
        let counts = headers.map(|header| u64::try_from(header.records_count()).unwrap_or(0));
        self.state.lock().fetched_records += counts.sum::<u64>();
    }

    /// Records the current state, and the latency of the appends that it has committed.
    pub(super) fn record_state(&self, raft: &Raft) {
        let mut state = self.state.lock();
        state.role = role_label(raft.role(), raft.voted().is_some());
        state.leader = raft.leader_and_epoch().leader.map_or(-1, |leader| leader.0.into());
        let voted = raft.voted().map_or(-1, |candidate| candidate.id.0.into());
        // A leader has voted for itself, but no longer stores that vote.
        state.vote = if raft.is_leader() { state.leader } else { voted };
        state.epoch = raft.epoch().0.into();
        state.high_watermark = raft.log().high_watermark().map_or(-1, |offset| offset.0);
        state.log_end = raft.log().end().offset.0;
        if !raft.is_leader() {
            state.uncommitted.clear();
        }
        while let Some(&(end, appended_at)) = state.uncommitted.front()
            && end.0 <= state.high_watermark
        {
            state.uncommitted.pop_front();
            state.commits += 1;
            state.commit_latency_us += self.clock.monotonic().since(appended_at).as_micros() as u64;
        }
    }
}

impl Collect for RaftMetrics {
    fn collect(&self, samples: &mut Vec<Sample>) {
        let state = self.state.lock();
        if state.role.is_empty() {
            // The quorum task has not published its first state yet.
            return;
        }
        samples.push(Sample::gauge(&metrics::REPLICA_INFO, self.identity.clone(), 1));
        let role = vec![("current_state", state.role.to_owned())];
        samples.push(Sample::gauge(&metrics::STATE, role, 1));
        for (metric, value) in [
            (&metrics::LEADER, state.leader),
            (&metrics::VOTE, state.vote),
            (&metrics::EPOCH, state.epoch),
            (&metrics::HIGH_WATERMARK, state.high_watermark),
            (&metrics::LOG_END, state.log_end),
        ] {
            samples.push(Sample::gauge(metric, Vec::new(), value));
        }
        let counts = [
            state.appended_records,
            state.fetched_records,
            state.commits,
            state.commit_latency_us,
        ];
        let [appended, fetched, commits, latency_us] = self.window.per_second(self.clock.monotonic(), counts);
        let latency_ms = if commits > 0.0 { latency_us / commits / 1e3 } else { 0.0 };
        for (metric, value) in [
            (&metrics::APPEND_RATE, appended),
            (&metrics::FETCH_RATE, fetched),
            (&metrics::COMMIT_LATENCY, latency_ms),
        ] {
            samples.push(Sample::float_gauge(metric, Vec::new(), value));
        }
    }
}

/// Returns the value of Kafka's `current-state`, which reports a resigned leader as unattached.
fn role_label(role: RoleName, has_voted: bool) -> &'static str {
    match role {
        RoleName::Leader => "leader",
        RoleName::Candidate => "candidate",
        RoleName::Follower => "follower",
        RoleName::Observer => "observer",
        RoleName::Prospective if has_voted => "prospective-voted",
        RoleName::Prospective => "prospective",
        RoleName::Unattached if has_voted => "unattached-voted",
        RoleName::Unattached | RoleName::Resigned => "unattached",
    }
}
