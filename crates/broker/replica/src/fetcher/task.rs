//! A replica fetcher task: fetches from one leader in a loop and passes each partition its part of the response.
//!
//! The loop waits only for the leader, and briefly for jobs that have just started. A partition that has to wait for anything else
//! leaves the session, and a later request adds it again.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use klamm_client::{Connection, ConnectionConfig};
use klamm_config::keys;
use klamm_io::{Backoff, LogRateLimiter, Monotonic, Tasks, time};
use klamm_protocol::messages::fetch_request::FetchRequest;
use klamm_protocol::messages::fetch_response::{FetchResponse, PartitionData};
use klamm_types::{ErrorCode, PartitionId};

use super::Fetchers;
use super::awaited_commits::AwaitedCommits;
use super::failure::FetchFailure;
use super::fetch_size::Received;
use super::jobs::{Jobs, Outcome};
use super::leader_check::LeaderCheck;
use super::log_updater::LogUpdater;
use super::pacer::{FetchPacer, Turn};
use super::pause::{self, Conditions, Pause, PauseReason, THROTTLE_BACKOFF};
use super::session::{FetcherSession, Replica, ReplicaMap};
use super::stall_check::StallCheck;
use crate::context::BrokerContext;
use crate::fetcher::fetcher_table::{FetcherId, Inbox};
use crate::partition::{FetchPosition, FetcherKind, NextFetch, Partition};

pub(super) struct Fetcher {
    context: Arc<BrokerContext>,
    fetchers: Arc<Fetchers>,
    id: FetcherId,
    inbox: Arc<Inbox>,
    partitions: ReplicaMap<PartitionState>,
    /// The times at which paused partitions are checked again. An entry may outlast its pause.
    backoffs: BTreeSet<(Monotonic, Replica)>,
    jobs: Jobs,
    updater: LogUpdater,
    session: FetcherSession,
    awaited_commits: AwaitedCommits,
    /// Present only in a catch-up fetcher.
    pacer: Option<FetchPacer>,
    connection: Option<Connection>,
    leader_check: LeaderCheck,
    stall_check: StallCheck,
    /// When a fetch was last interrupted for newly added partitions.
    interrupted_at: Option<Monotonic>,
    /// How long newly added partitions wait for the first response on a connection.
    connect_grace: Duration,
    /// Whether the last fetch failed, so that an outage is logged only once.
    has_failed: bool,
    /// Rate-limits the log message about the leader rejecting fetches. The message repeats as long as the rejections
    /// continue, even if a fetch failure was already logged.
    rejection_logs: LogRateLimiter,
}

struct PartitionState {
    partition: Arc<Partition>,
    /// The number of consecutive errors.
    failures: u32,
    pause: Option<Pause>,
}

impl Fetcher {
    pub(super) fn new(fetchers: Arc<Fetchers>, id: FetcherId, inbox: Arc<Inbox>, scope: Tasks) -> Self {
        let is_catch_up = id.kind == FetcherKind::CatchUp;
        Self {
            stall_check: StallCheck::new(&fetchers, id.leader),
            pacer: is_catch_up.then(|| FetchPacer::new(&fetchers.throttles.copy_budget, &fetchers.catch_up_size)),
            context: fetchers.context.clone(),
            jobs: Jobs::new(&fetchers, scope),
            updater: LogUpdater::new(&fetchers, id),
            fetchers,
            id,
            inbox,
            partitions: ReplicaMap::default(),
            backoffs: BTreeSet::new(),
            session: FetcherSession::new(is_catch_up),
            awaited_commits: AwaitedCommits::default(),
            connection: None,
            leader_check: LeaderCheck::default(),
            interrupted_at: None,
            connect_grace: CONNECT_GRACE,
            has_failed: false,
            rejection_logs: LogRateLimiter::new(),
        }
    }

    pub(super) async fn run(mut self, scope: Tasks) {
        let backoff = Backoff::new(&self.context.io, RECONNECT_BACKOFF, RECONNECT_BACKOFF_MAX);
        let mut current_backoff = backoff.clone();
        loop {
            self.process_inbox();
            self.resume_partitions();
            self.jobs.start_group_commit();
            if self.partitions.is_empty() && self.jobs.is_empty() && self.fetchers.fetcher_table.end(self.id) {
                return;
            }
            let step = tokio::select! {
                biased;
                () = scope.cancelled() => return,
                step = self.step(&mut current_backoff) => step,
            };
            if step.is_ok() {
                current_backoff = backoff.clone();
            }
        }
    }

    /// Fetches once, or waits until there is something to fetch. Backs off before returning an error.
    async fn step(&mut self, current_backoff: &mut Backoff) -> Result<(), ()> {
        if self.fetchers.is_suspended(self.id) {
            self.poll_hung_disk().await;
            return Ok(());
        }
        let inbox = self.inbox.clone();
        if let Some(until) = self.idle_until() {
            tokio::select! {
                biased;
                () = inbox.has_partitions.notified() => {}
                () = self.jobs.wait() => {}
                () = time::sleep_until(&*self.context.io.clock, until) => {}
            }
            return Ok(());
        }
        let Some(max_bytes) = self.take_turn().await else {
            return Ok(());
        };
        // The leader responds to a connection's first fetch immediately, so new partitions interrupt that fetch only after
        // a grace period. Otherwise, if responses take longer than the interruption interval, a stream of new partitions
        // could prevent all fetching. The first fetch must still be interruptible, because the leader may have moved and
        // its old address may no longer respond.
        let is_first = self.connection.as_ref().is_none_or(Connection::is_closed);
        let interruption = self.interruption(if is_first { self.connect_grace } else { Duration::ZERO });
        let may_interrupt = is_first || (self.pacer.is_none() && self.partitions.len() <= INTERRUPTED_PARTITIONS_MAX);
        let response = tokio::select! {
            biased;
            response = self.fetch(is_first, max_bytes) => response,
            () = interruption, if may_interrupt => {
                self.interrupted_at = Some(self.context.io.clock.monotonic());
                if is_first {
                    self.connect_grace = self.connect_grace.saturating_mul(2).min(CONNECT_GRACE_MAX);
                }
                self.disconnect();
                return Ok(());
            }
        };
        if let Some(pacer) = &mut self.pacer {
            let received = response.as_ref().map(Received::of).unwrap_or_default();
            pacer.finish(received, self.context.io.clock.monotonic());
        }
        match response {
            Ok(response) => {
                self.has_failed = false;
                self.connect_grace = CONNECT_GRACE;
                self.process_response(response);
                self.reconnect_unless_leader();
                Ok(())
            }
            Err(failure) => {
                if self.should_log(&failure) {
                    self.report(&failure);
                }
                self.reset_connection();
                tokio::select! {
                    biased;
                    () = inbox.has_partitions.notified() => {}
                    () = current_backoff.wait() => {}
                }
                Err(())
            }
        }
    }

    /// Waits briefly. Once the disk responds, pauses the replicas that were assigned to its offline alias in the meantime.
    async fn poll_hung_disk(&mut self) {
        time::sleep(super::DISK_POLL_INTERVAL).await;
        if !self.fetchers.is_suspended(self.id) {
            self.refresh_all();
        }
    }

    /// Returns the time until which no fetch should be sent, unless a job finishes or a partition is added.
    fn idle_until(&self) -> Option<Monotonic> {
        if self.session.is_empty() {
            Some(self.backoffs.first().map_or(Monotonic(u64::MAX), |(until, _)| *until))
        } else {
            self.jobs.grace_end()
        }
    }

    /// Returns the size limit of a fetch that may be sent now. Otherwise, waits a short time for the throttle.
    async fn take_turn(&mut self) -> Option<i32> {
        let max_bytes = self.context.config().get(keys::REPLICA_FETCH_RESPONSE_MAX_BYTES);
        let Some(pacer) = &mut self.pacer else {
            return Some(max_bytes);
        };
        match pacer.turn(self.partitions.len(), max_bytes, self.context.io.clock.monotonic()) {
            Turn::Fetch { max_bytes } => return Some(max_bytes),
            Turn::Wait(wait) if wait < THROTTLE_BACKOFF => time::sleep(wait).await,
            Turn::Wait(_) => {
                time::sleep(THROTTLE_BACKOFF).await;
                // Hand over the replicas that are no longer throttled.
                self.refresh_all();
            }
        }
        None
    }

    /// Returns a future that completes when newly added partitions should interrupt the fetch in flight, because writes to
    /// those partitions wait for this follower. A response that arrives immediately, or within `connect_grace`, is
    /// processed first.
    fn interruption(&self, connect_grace: Duration) -> impl Future<Output = ()> + use<> {
        let inbox = self.inbox.clone();
        let clock = self.context.io.clock.clone();
        let grace_end = clock.monotonic().plus(connect_grace);
        let allowed_at = self.interrupted_at.map(|at| at.plus(INTERRUPTION_INTERVAL));
        let allowed_at = allowed_at.map_or(grace_end, |at| at.max(grace_end));
        async move {
            // The notification may refer to partitions that the fetch already includes.
            while inbox.partitions.lock().is_empty() {
                inbox.has_partitions.notified().await;
            }
            time::sleep(RESPONSE_GRACE).await;
            time::sleep_until(&*clock, allowed_at).await;
        }
    }

    fn process_inbox(&mut self) {
        let left = std::mem::take(&mut *self.inbox.left.lock());
        for partition in left {
            self.refresh((partition.topic_id(), partition.name().partition));
        }
        let added = std::mem::take(&mut *self.inbox.partitions.lock());
        for partition in added {
            let replica = (partition.topic_id(), partition.name().partition);
            let state = PartitionState {
                partition,
                failures: 0,
                pause: None,
            };
            if self
                .partitions
                .insert(replica, state)
                .is_some_and(|old| old.pause.is_some())
            {
                self.inbox.paused.remove(replica);
            }
            self.refresh(replica);
        }
    }

    /// Checks the partitions whose job has finished or whose backoff has ended.
    fn resume_partitions(&mut self) {
        for (replica, reason, outcome) in self.jobs.take_finished() {
            // A partition that has left the session receives its high watermark when it returns, and one with an error is
            // part of every response.
            let may_miss_offsets = reason != PauseReason::LeaderQuery && self.session.sent_position(&replica).is_some();
            if self.handle_outcome(replica, outcome) && may_miss_offsets {
                self.session.restart();
            }
        }
        let now = self.context.io.clock.monotonic();
        while let Some(&(_, replica)) = self.backoffs.first().filter(|(until, _)| *until <= now) {
            self.backoffs.pop_first();
            self.refresh(replica);
        }
    }

    /// Returns `true` if the partition has no job and still needs the leader's high watermark. The session must then restart,
    /// because a Kafka leader sends an unchanged value only once per session.
    fn handle_outcome(&mut self, replica: Replica, outcome: Outcome) -> bool {
        let is_committed = matches!(outcome, Outcome::Committed);
        match outcome {
            Outcome::Done | Outcome::Committed => {
                if let Some(state) = self.partitions.get_mut(&replica) {
                    state.failures = 0;
                }
            }
            Outcome::BackOff => self.back_off(replica),
            Outcome::Job(job) => self.jobs.start(replica, job),
        }
        if is_committed {
            self.awaited_commits.remove(replica);
            return false;
        }
        self.refresh(replica).is_some_and(|next| next.awaits_high_watermark) && self.jobs.reason_of(replica).is_none()
    }

    /// Updates the partition's fetch position and its pause, or drops the partition if it now belongs to another leader or
    /// fetcher.
    fn refresh(&mut self, replica: Replica) -> Option<NextFetch> {
        let state = self.partitions.get_mut(&replica)?;
        self.awaited_commits.remove(replica);
        let partition = &state.partition;
        let is_throttled = self.fetchers.throttles.follower.is_throttled(partition.name());
        let Some(next) = partition.next_fetch(self.id.leader, self.id.kind, is_throttled) else {
            self.remove(replica);
            return None;
        };
        if self.fetchers.fetcher_of(partition, self.id.leader, next.fetcher) != self.id {
            // Hand the partition over to its new fetcher, or both fetchers would fetch it.
            self.fetchers.fetch(partition);
            self.remove(replica);
            return None;
        }
        let job = self.jobs.reason_of(replica);
        if next.awaits_reconciliation && job.is_none() {
            self.fetchers.reconcile(partition, self.id);
        }
        let is_limited = is_throttled && next.fetcher == FetcherKind::Regular;
        let conditions = Conditions {
            job,
            current: state.pause,
            exceeds_throttle: is_limited && self.fetchers.exceeds_throttle(partition),
            next,
        };
        let now = || self.context.io.clock.monotonic();
        let pause = pause::choose(conditions, now);
        let was_paused = std::mem::replace(&mut state.pause, pause).is_some();
        if let Some(Pause { reason, until }) = pause {
            self.inbox.paused.insert(replica, partition, reason, now());
            self.backoffs.extend(until.map(|until| (until, replica)));
            if reason == PauseReason::GroupCommit && job.is_none() {
                self.jobs.request_group_commit(replica, partition.clone());
            }
        } else if was_paused {
            self.inbox.paused.remove(replica);
        }
        if pause.is_none() && next.delays_consumer {
            self.awaited_commits.insert(replica, now());
        }
        self.session.set(replica, pause.is_none().then_some(next.position));
        Some(next)
    }

    fn remove(&mut self, replica: Replica) {
        self.partitions.swap_remove(&replica);
        self.inbox.paused.remove(replica);
        self.session.set(replica, None);
    }

    fn back_off(&mut self, replica: Replica) {
        let backoff_max = self.context.config().duration(keys::REPLICA_FETCH_BACKOFF_MS);
        if let Some(state) = self.partitions.get_mut(&replica) {
            let backoff = Backoff::without_jitter(PARTITION_BACKOFF, backoff_max).delay_after(state.failures);
            state.failures += 1;
            state.pause = Some(Pause {
                reason: PauseReason::Error,
                until: Some(self.context.io.clock.monotonic().plus(backoff)),
            });
        }
    }

    /// Closes the connection and refreshes all fetch positions for the next connection.
    fn reset_connection(&mut self) {
        self.disconnect();
        self.refresh_all();
    }

    fn refresh_all(&mut self) {
        let all: Vec<Replica> = self.partitions.keys().copied().collect();
        for replica in all {
            self.refresh(replica);
        }
    }

    fn disconnect(&mut self) {
        self.connection = None;
        self.session.restart();
    }

    fn reconnect_unless_leader(&mut self) {
        let Some(code) = self.leader_check.failure(|| self.context.io.clock.monotonic()) else {
            return;
        };
        if let Some(connection) = self.connection.as_ref().filter(|_| self.is_rejection_log_due()) {
            self.report(&FetchFailure::NotLeader(connection.endpoint().to_owned(), code));
        }
        self.reset_connection();
    }

    fn should_log(&mut self, failure: &FetchFailure) -> bool {
        match failure {
            FetchFailure::NotRegistered => false,
            FetchFailure::Failed(error) if error.is_authentication_failure() => self.is_rejection_log_due(),
            _ => !std::mem::replace(&mut self.has_failed, true),
        }
    }

    fn is_rejection_log_due(&self) -> bool {
        self.rejection_logs.is_due(self.context.io.clock.monotonic())
    }

    fn report(&self, failure: &FetchFailure) {
        let FetcherId { leader, number, .. } = self.id;
        let Some(reason) = failure.message(leader) else { return };
        tracing::warn!(
            target: "kafka.server.ReplicaFetcherThread",
            "[ReplicaFetcher replicaId={}, leaderId={leader}, fetcherId={number}] {reason}",
            self.context.node_id
        );
    }

    async fn connect(&mut self) -> Result<Connection, FetchFailure> {
        if let Some(connection) = self.connection.as_ref().filter(|connection| !connection.is_closed()) {
            return Ok(connection.clone());
        }
        self.session.restart();
        let leader = self.id.leader;
        let fenced = self.fetchers.cluster.next_fencing(leader);
        let (host, port) = self.fetchers.cluster.address_of(leader).ok_or_else(|| {
            let missing = self.fetchers.cluster.missing_listener_of(leader);
            missing.map_or(FetchFailure::NotRegistered, FetchFailure::NoListener)
        })?;
        let config = ConnectionConfig {
            client_id: format!("broker-{}-fetcher-{}", self.context.node_id, self.id.number),
            request_timeout: self.context.config().duration(keys::REPLICA_SOCKET_TIMEOUT_MS),
            security: self.fetchers.cluster.client_security(),
            peer_check: self.fetchers.cluster.peer_check(leader),
            dead_peer_timeout: self.context.config().dead_peer_timeout(keys::REPLICA_SOCKET_TIMEOUT_MS),
            ..ConnectionConfig::default()
        };
        let connection = Connection::open_until_fenced(&self.context.io, &host, port, config, fenced).await;
        let connection = connection.map_err(FetchFailure::Failed)?;
        self.connection = Some(connection.clone());
        self.leader_check = LeaderCheck::default();
        Ok(connection)
    }

    /// Returns the time after which another request may be needed, even if the leader has no records to send.
    fn next_request_in(&self) -> Option<Duration> {
        let now = || self.context.io.clock.monotonic();
        if self.pacer.is_some() {
            // The leader's throttle may have ended by then.
            Some(THROTTLE_BACKOFF)
        } else if self
            .interrupted_at
            .is_some_and(|at| now().since(at) < INTERRUPTION_INTERVAL)
        {
            // Leader changes often come in a series, and this fetch cannot be interrupted for the next one yet.
            Some(Duration::ZERO)
        } else {
            self.backoffs.first().map(|(until, _)| until.since(now()))
        }
    }

    async fn fetch(&mut self, is_first: bool, max_bytes: i32) -> Result<FetchResponse, FetchFailure> {
        self.fetchers.cluster.own_epoch().ok_or(FetchFailure::NotRegistered)?;
        let connection = self.connect().await?;
        let identity = self.fetchers.replica_request(&connection)?;
        let config = self.context.config();
        let next = self.session.next_request(config.get(keys::REPLICA_FETCH_MAX_BYTES));
        let max_wait_ms = super::max_wait::choose(config.get(keys::REPLICA_FETCH_WAIT_MAX_MS), self.next_request_in());
        let max_wait_ms = max_wait_ms.min(self.awaited_commits.wait_ms_max(|| self.context.io.clock.monotonic()));
        self.jobs.record_fetch();
        let request = FetchRequest {
            max_wait_ms: if is_first {
                0
            } else {
                max_wait_ms.min(self.jobs.wait_ms_max())
            },
            min_bytes: config.get(keys::REPLICA_FETCH_MIN_BYTES).min(max_bytes),
            max_bytes,
            session_id: next.id,
            session_epoch: next.epoch,
            topics: next.topics,
            forgotten_topics_data: next.forgotten,
            ..identity
        };
        let wait = self.context.config().duration(keys::REPLICA_FETCH_WAIT_MAX_MS);
        tokio::select! {
            biased;
            response = connection.send_with_extra_timeout(&request, wait) => response.map_err(FetchFailure::Failed),
            error = self.stall_check.wait_for_stall(&connection) => Err(FetchFailure::Failed(error)),
        }
    }

    fn process_response(&mut self, response: FetchResponse) {
        if response.error_code != 0 {
            let code = ErrorCode(response.error_code);
            tracing::debug!(leader = %self.id.leader, %code, "the fetch session was closed by an error");
            return self.session.restart();
        }
        self.session.handle_response(response.session_id);
        let mut has_missed_high_watermark = false;
        for topic in response.responses {
            for data in topic.partitions {
                let replica = (topic.topic_id, PartitionId(data.partition_index));
                let (Some(state), Some(position)) =
                    (self.partitions.get(&replica), self.session.sent_position(&replica))
                else {
                    continue;
                };
                let now = || self.context.io.clock.monotonic();
                self.leader_check.record(ErrorCode(data.error_code), now);
                if data.records.as_ref().is_some_and(|records| !records.bytes().is_empty()) {
                    self.session.mark_served(replica);
                }
                let outcome = self.process_partition(&state.partition, position, &data);
                has_missed_high_watermark |= self.handle_outcome(replica, outcome) && data.error_code == 0;
            }
        }
        if has_missed_high_watermark {
            self.session.restart();
        }
    }

    fn process_partition(&self, partition: &Arc<Partition>, position: FetchPosition, data: &PartitionData) -> Outcome {
        if let ErrorCode::TOPIC_AUTHORIZATION_FAILED | ErrorCode::CLUSTER_AUTHORIZATION_FAILED =
            ErrorCode(data.error_code)
            && self.is_rejection_log_due()
        {
            self.report(&FetchFailure::NotAuthorized);
            return Outcome::BackOff;
        }
        self.updater.apply(partition, position, data, self.connection.as_ref())
    }
}

const RECONNECT_BACKOFF: Duration = Duration::from_millis(5);
const RECONNECT_BACKOFF_MAX: Duration = Duration::from_secs(1);
/// The initial backoff after a partition error. It is short because the error often means that the new leader has not yet
/// received the metadata about its election.
const PARTITION_BACKOFF: Duration = Duration::from_millis(5);
/// A leader that has records to send responds within this time.
const RESPONSE_GRACE: Duration = Duration::from_millis(2);
/// The minimum time between interruptions of a fetch in flight. Each interruption requires a new connection and a full
/// fetch request.
const INTERRUPTION_INTERVAL: Duration = Duration::from_millis(50);
/// The largest session whose fetch is interrupted for new partitions, because an interruption costs a full fetch. In a larger
/// session, new partitions wait for the response, as they always do in Kafka.
const INTERRUPTED_PARTITIONS_MAX: usize = 4000;
/// The initial time allowed for opening a connection. It doubles each time that it is exceeded.
const CONNECT_GRACE: Duration = Duration::from_millis(500);
const CONNECT_GRACE_MAX: Duration = Duration::from_secs(30);
