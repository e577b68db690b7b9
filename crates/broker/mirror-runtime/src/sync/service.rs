//! Takes the lease when it is free, and then syncs all mirrors and maintains their write barriers.
//!
//! Each mirror has its own loop and the barriers have another, so an unresponsive source delays only its own mirror.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join, join_all};
use klamm_client::Client;
use klamm_config::{NodeConfig, keys};
use klamm_io::{LogRateLimiter, Monotonic, time};
use klamm_mirror::sync::{SyncFinding, SyncFindingKind, SyncOutcome};
use klamm_mirror::{Mirror, MirrorId, SyncReport};
use klamm_quorum::MetadataCache;
use klamm_types::NodeId;
use parking_lot::Mutex;

use super::leaders::KafkaLeaderCheck;
use super::lease::LeaseView;
use super::ledger_backup::LedgerBackup;
use super::metrics::SyncMetrics;
use super::offsets::OffsetSync;
use super::round::{Role, Round, SyncResult};
use super::upkeep::Upkeep;
use super::{acls, configs, topics};
use crate::source::{Source, TokenCache};
use crate::store::{HistoryReader, Store};

/// The dependencies of the metadata sync.
pub struct SyncParts {
    pub node_id: NodeId,
    pub metadata: MetadataCache,
    pub store: Store,
    /// Returns the node's current configuration.
    pub config: Arc<dyn Fn() -> Arc<NodeConfig> + Send + Sync>,
    pub reports: SyncReports,
}

/// The latest report of each mirror. It is empty unless this broker holds the lease.
#[derive(Clone, Debug, Default)]
pub struct SyncReports(Arc<Mutex<BTreeMap<MirrorId, SyncReport>>>);

struct Service {
    parts: SyncParts,
    lease: LeaseView,
    barrier_problems: Mutex<BTreeMap<MirrorId, Vec<SyncFinding>>>,
    /// The findings of each mirror's last complete sync. They are kept for as long as its report has the time of that sync.
    known_findings: Mutex<BTreeMap<MirrorId, Vec<SyncFinding>>>,
}

/// The state of one mirror's sync between rounds. Losing it only repeats work, unless the history is lost too.
#[derive(Default)]
struct MirrorLoop {
    source: Option<Source>,
    tokens: TokenCache,
    history: HistoryReader,
    backup: LedgerBackup,
    offsets: OffsetSync,
    kafka_leaders: KafkaLeaderCheck,
    renewed_at: Option<Monotonic>,
    /// The topics that the current pass over the configs has not reached yet.
    unchecked_topics: Vec<String>,
    /// The findings of each topic's last config sync.
    config_findings: SyncOutcome,
    /// Whether the last round added topics or partitions, whose next step should follow without delay.
    has_added_topics: bool,
}

/// Runs on every broker, and never returns.
pub async fn run_service(parts: SyncParts) {
    let lease = LeaseView::new(parts.node_id, parts.metadata.clone());
    let service = Service {
        parts,
        lease,
        barrier_problems: Mutex::default(),
        known_findings: Mutex::default(),
    };
    let log_limiter = LogRateLimiter::new();
    let SyncParts {
        node_id,
        metadata,
        store,
        ..
    } = &service.parts;
    loop {
        let state = service.lease.state();
        if state.mirrors().next().is_some()
            && let Err(error) = Box::pin(store.acquire_lease(&metadata.load().image, &state, *node_id)).await
            && log_limiter.is_due(store.cluster().now())
        {
            tracing::warn!(%error, "cannot take the lease of the mirrors' metadata sync; retrying");
        }
        drop(state);
        Box::pin(service.sync_mirrors()).await;
        time::sleep(POLL_INTERVAL).await;
    }
}

impl SyncReports {
    pub fn all(&self) -> Vec<SyncReport> {
        self.0.lock().values().cloned().collect()
    }
}

impl Service {
    /// Syncs until this broker loses the lease, or a mirror is created, changed or deleted.
    async fn sync_mirrors(&self) {
        let mirrors = self.leased_mirrors();
        let is_leased = |id: &MirrorId| mirrors.iter().any(|mirror| mirror.id == *id);
        self.parts.reports.0.lock().retain(|id, _| is_leased(id));
        self.known_findings.lock().retain(|id, _| is_leased(id));
        self.barrier_problems.lock().clear();
        let mut loops = Vec::new();
        for mirror in &mirrors {
            loops.push(self.sync_periodically(mirror));
        }
        let changed = async {
            while !mirrors.is_empty() && self.leased_mirrors() == mirrors {
                time::sleep(POLL_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            () = changed => {}
            () = self.maintain_barriers(&mirrors) => {}
            _ = join(join_all(loops), self.prune_history()) => {}
        }
    }

    fn leased_mirrors(&self) -> Vec<Mirror> {
        self.lease
            .state_if_held()
            .map(|state| state.mirrors().cloned().collect())
            .unwrap_or_default()
    }

    fn interval(&self) -> Duration {
        Duration::from_millis(
            (self.parts.config)()
                .get(keys::KLAMM_MIRROR_SYNC_INTERVAL_MS)
                .unsigned_abs(),
        )
    }

    async fn sync_periodically(&self, mirror: &Mirror) {
        let cluster = self.parts.store.cluster();
        let metrics = SyncMetrics::new(&cluster.io.metrics, &mirror.name);
        let log_limiter = LogRateLimiter::new();
        let mut state = MirrorLoop::default();
        let mut failures = 0_u32;
        loop {
            let started_at_ms = cluster.wall_ms();
            let mut outcome = Box::pin(state.run_round(self, mirror)).await;
            // A new topic or coordinator is briefly unavailable, which is not yet a problem of the mirror.
            failures = if outcome.has_problem(SyncFindingKind::Broker) {
                failures.saturating_add(1)
            } else {
                0
            };
            if (1..=QUIET_RETRIES_MAX).contains(&failures) {
                time::sleep(POLL_INTERVAL).await;
                continue;
            }
            if !mirror.definition.is_paused {
                outcome.carry_over(self.known_findings.lock().entry(mirror.id).or_default());
            }
            outcome.problems.extend(
                self.barrier_problems
                    .lock()
                    .get(&mirror.id)
                    .into_iter()
                    .flatten()
                    .cloned(),
            );
            if let Some(first) = outcome.problems.first()
                && log_limiter.is_due(cluster.now())
            {
                let problems = outcome.problems.len();
                tracing::warn!(
                    mirror = mirror.name,
                    problems,
                    first = first.message,
                    "the metadata sync is incomplete; see klamm mirror status"
                );
            }
            metrics.rounds.add(1);
            metrics.problems.set(outcome.problems.len() as i64);
            metrics.history_bytes.set(state.history.history().size_bytes() as i64);
            // The status lists a new topic only after a further round.
            self.publish(mirror, &outcome, (!state.has_added_topics).then_some(started_at_ms));
            let finished_at = cluster.now();
            while !state.has_added_topics && cluster.now().since(finished_at) < self.interval() {
                time::sleep(POLL_INTERVAL.min(self.interval())).await;
            }
        }
    }

    fn publish(&self, mirror: &Mirror, outcome: &SyncOutcome, started_at_ms: Option<i64>) {
        let mut reports = self.parts.reports.0.lock();
        let synced_at_ms = started_at_ms
            .filter(|_| !outcome.is_incomplete() && !mirror.definition.is_paused)
            .or_else(|| reports.get(&mirror.id)?.synced_at_ms);
        reports.insert(mirror.id, outcome.to_report(mirror.id, synced_at_ms));
    }

    async fn maintain_barriers(&self, mirrors: &[Mirror]) {
        loop {
            for mirror in mirrors {
                let problems = Box::pin(self.upkeep().repair_topics(mirror)).await;
                self.barrier_problems.lock().insert(mirror.id, problems);
            }
            time::sleep(self.interval().min(BARRIER_INTERVAL_MAX)).await;
        }
    }

    async fn prune_history(&self) {
        if let Err(error) = Box::pin(self.upkeep().prune_history()).await {
            tracing::info!(%error, "cannot remove the history of deleted mirrors; the next lease holder retries");
        }
    }

    fn upkeep(&self) -> Upkeep<'_> {
        Upkeep {
            store: &self.parts.store,
            lease: &self.lease,
        }
    }
}

impl MirrorLoop {
    async fn run_round(&mut self, service: &Service, mirror: &Mirror) -> SyncOutcome {
        let mut round = Round::new(&service.parts.store, mirror, Role::LeaseHolder(&service.lease));
        self.has_added_topics = false;
        let is_finished = mirror.is_closed
            && service
                .lease
                .state()
                .topics_of(mirror.id)
                .all(|entry| !entry.state.is_active());
        if !is_finished {
            let result = self.sync(&mut round, &(service.parts.config)()).await;
            round.report(result);
            self.kafka_leaders.run(&mut round).await;
        }
        // Reconnecting reads the source's file again, which may have new addresses or credentials.
        if is_finished
            || round.outcome.has_problem(SyncFindingKind::Source)
            || round.outcome.has_problem(SyncFindingKind::Permission)
        {
            self.source = None;
        }
        round.outcome
    }

    async fn sync(&mut self, round: &mut Round<'_>, config: &NodeConfig) -> SyncResult {
        let mut source = None;
        if !round.mirror.definition.is_paused {
            let result = Box::pin(self.connect(round, config)).await;
            source = round.report(result);
        }
        round.list_local().await?;
        if let Some(source) = &source {
            let mut results = vec![
                Box::pin(topics::add_partitions(round)).await,
                Box::pin(topics::add_topics(round, source, &mut self.history)).await,
                Box::pin(self.sync_configs(round, source)).await,
            ];
            self.has_added_topics = round.has_changes;
            if round.mirror.definition.syncs_acls {
                results.push(Box::pin(acls::sync(round, source, &mut self.history)).await.map(drop));
            }
            round
                .outcome
                .problems
                .extend(results.into_iter().filter_map(Result::err));
        }
        let now = round.store.cluster().now();
        let retention = Duration::from_secs(60) * config.get(keys::OFFSETS_RETENTION_MINUTES).unsigned_abs();
        let renewal_interval = (retention / RENEWALS_PER_RETENTION).min(RENEWAL_INTERVAL_MAX);
        self.offsets.is_renewal_due = self.renewed_at.is_none_or(|at| now.since(at) >= renewal_interval);
        Box::pin(self.offsets.sync(round, source.as_ref(), &mut self.history)).await?;
        if self.offsets.is_renewal_due && !round.outcome.has_problem(SyncFindingKind::Broker) {
            self.renewed_at = Some(now);
        }
        Box::pin(self.backup.refresh(round, &mut self.history)).await
    }

    async fn connect(&mut self, round: &mut Round<'_>, config: &NodeConfig) -> SyncResult<Client> {
        let source = match self.source.take() {
            Some(source) => source,
            None => {
                let definition = &round.mirror.definition;
                let directory = config.get(keys::KLAMM_MIRROR_SOURCES_DIR);
                let io = &round.store.cluster().io;
                let opened = Source::open(
                    io,
                    &definition.source,
                    &directory,
                    &self.tokens,
                    Some(&definition.source_cluster_id),
                )
                .await;
                opened.map_err(|error| SyncFindingKind::Source.finding(format!("cannot sync metadata: {error}")))?
            }
        };
        round.list_source(source.client()).await?;
        Ok(self.source.insert(source).client().clone())
    }

    /// Syncs the configs of the next topics. The limit keeps the load on the source independent of the number of topics.
    async fn sync_configs(&mut self, round: &mut Round<'_>, source: &Client) -> SyncResult {
        if self.unchecked_topics.is_empty() {
            self.unchecked_topics.extend(round.followed_topics());
        }
        let mut topics = self
            .unchecked_topics
            .split_off(self.unchecked_topics.len().saturating_sub(CONFIGS_PER_ROUND_MAX));
        topics.retain(|topic| round.follows(topic));
        let checked: BTreeSet<&String> = topics.iter().collect();
        for findings in [&mut self.config_findings.problems, &mut self.config_findings.notes] {
            findings.retain(|finding| {
                finding
                    .topic
                    .as_ref()
                    .is_some_and(|topic| !checked.contains(topic) && round.follows(topic))
            });
        }
        let earlier = std::mem::take(&mut round.outcome);
        let result = configs::sync(round, source, &topics).await;
        self.config_findings
            .append(std::mem::replace(&mut round.outcome, earlier));
        round.outcome.append(self.config_findings.clone());
        result
    }
}

const POLL_INTERVAL: Duration = Duration::from_millis(250);
const BARRIER_INTERVAL_MAX: Duration = Duration::from_secs(5);
const QUIET_RETRIES_MAX: u32 = 3;
const CONFIGS_PER_ROUND_MAX: usize = 400;
const RENEWALS_PER_RETENTION: u32 = 8;
const RENEWAL_INTERVAL_MAX: Duration = Duration::from_secs(3600);
