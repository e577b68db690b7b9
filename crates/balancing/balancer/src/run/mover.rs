//! Starts, throttles, follows and cancels the moves of one run. It never touches a move that the balancer did not start.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use klamm_channels::Cluster;
use klamm_client::ClientError;
use klamm_planner::{BrokerState, Move, Obstacle, Partition, Snapshot, safety};
use klamm_types::{ErrorCode, TopicPartition};

use super::requests::{self, Rejections};
use crate::decommission;
use crate::errors::combine_errors;
use crate::observer::{Observation, list_reassignments};
use crate::progress::ProgressTracker;
use crate::throttle::{ListWriter, MovingReplicas, Pace, RateKey, RateKind, RateWriter};

pub(super) struct Mover {
    cluster: Cluster,
    /// The moves that are in progress.
    pub(super) active: BTreeMap<TopicPartition, MovingReplicas>,
    pub(super) progress: ProgressTracker,
    pub(super) pace: Pace,
    lists: ListWriter,
    rates: RateWriter,
}

/// The moves that ended since the previous observation.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct EndedMoves {
    pub(super) completed: usize,
    pub(super) bytes: u64,
}

impl Mover {
    pub(super) fn new(cluster: Cluster, throttle: u64) -> Self {
        Self {
            cluster,
            active: BTreeMap::new(),
            progress: ProgressTracker::default(),
            pace: Pace::new(throttle),
            lists: ListWriter::default(),
            rates: RateWriter::default(),
        }
    }

    /// Adopts the ongoing moves that an earlier run started.
    pub(super) fn adopt(&mut self, observation: &Observation) {
        let moving = observation
            .snapshot
            .partitions
            .iter()
            .filter(|partition| partition.is_moving());
        for partition in moving.filter(|partition| observation.owns(partition)) {
            self.active
                .entry(partition.name.clone())
                .or_insert_with(|| MovingReplicas::of_ongoing(partition));
        }
    }

    /// Removes the moves that have ended, and elects the preferred leaders of those that completed.
    pub(super) async fn follow(&mut self, observation: &Observation) -> Result<EndedMoves, ClientError> {
        let snapshot = &*observation.snapshot;
        let now = self.cluster.now();
        self.pace.update(now, &observation.latencies, !self.active.is_empty());
        self.progress.update(now, snapshot);
        let mut ended = EndedMoves::default();
        let mut elections = Vec::new();
        self.active.retain(|name, moving| {
            let Some(partition) = snapshot.partition(name) else {
                return false;
            };
            if is_in_progress(snapshot, partition, moving) {
                moving.update_caught_up(partition, self.progress.write_rate(name));
                return true;
            }
            if !partition.is_reassigning() && moving.added.iter().all(|broker| partition.replica(*broker).is_some()) {
                ended.completed += 1;
                ended.bytes += partition.copy_bytes() * moving.targets().count() as u64;
                let preferred = partition
                    .replicas
                    .first()
                    .and_then(|replica| snapshot.broker(replica.broker));
                let needs_election =
                    preferred.is_some_and(|broker| broker.accepts_leaders() && partition.leader != Some(broker.id));
                elections.extend((needs_election && !moving.added.is_empty()).then(|| name.clone()));
            }
            false
        });
        requests::elect_preferred_leaders(&self.cluster, &elections).await?;
        Ok(ended)
    }

    /// Cancels the moves whose target will not complete them, so that the next plan can choose another target.
    pub(super) async fn cancel_hopeless(&self, snapshot: &Snapshot) -> Result<(), ClientError> {
        let is_hopeless = |partition: &&Partition| {
            partition.adding_replicas().any(|replica| {
                snapshot.broker(replica.broker).is_some_and(|broker| {
                    broker.is_leaving
                        || broker.down_for >= TARGET_DOWNTIME_MAX
                        || (broker.is_up() && replica.is_offline)
                })
            })
        };
        let hopeless: Vec<&Partition> = self.partitions(snapshot).filter(is_hopeless).collect();
        self.cancel(snapshot, &hopeless).await.map(drop)
    }

    /// Returns the partitions of the active moves.
    pub(super) fn partitions<'a>(&self, snapshot: &'a Snapshot) -> impl Iterator<Item = &'a Partition> {
        self.active.keys().filter_map(|name| snapshot.partition(name))
    }

    /// Cancels the moves of `partitions`, and returns the reasons for those that must continue.
    pub(super) async fn cancel(
        &self,
        snapshot: &Snapshot,
        partitions: &[&Partition],
    ) -> Result<BTreeMap<TopicPartition, Obstacle>, ClientError> {
        let mut obstacles = BTreeMap::new();
        let mut targets = BTreeMap::new();
        let mut directories: BTreeMap<i32, Vec<(&str, &TopicPartition)>> = BTreeMap::new();
        for partition in partitions {
            match safety::check_cancellation(partition) {
                _ if !partition.is_reassigning() => {}
                Ok(()) => drop(targets.insert(partition.name.clone(), None)),
                Err(obstacle) => drop(obstacles.insert(partition.name.clone(), obstacle)),
            }
            // Requesting a replica's current log directory cancels its move to another one.
            for replica in partition.replicas.iter().filter(|replica| replica.future.is_some()) {
                let current = snapshot.broker(replica.broker).zip(replica.directory);
                let path = current.map(|(broker, directory)| broker.directories[directory].path.as_str());
                directories
                    .entry(replica.broker)
                    .or_default()
                    .extend(path.map(|path| (path, &partition.name)));
            }
        }
        let mut rejections = requests::reassign(&self.cluster, &targets, false).await?;
        for (broker, replicas) in directories {
            rejections.extend(self.cancel_directory_moves(snapshot, broker, &replicas).await?);
        }
        rejections.retain(|_, error| error.code() != Some(ErrorCode::NO_REASSIGNMENT_IN_PROGRESS));
        obstacles.extend(rejections.into_iter().map(|(name, error)| (name, rejected(&error))));
        Ok(obstacles)
    }

    /// Requests the current log directories of `replicas`. A broker rejects that for a cordoned directory, so the cordon of a
    /// directory that is being decommissioned is lifted for the request.
    async fn cancel_directory_moves(
        &self,
        snapshot: &Snapshot,
        broker: i32,
        replicas: &[(&str, &TopicPartition)],
    ) -> Result<Rejections, ClientError> {
        let mut cordoned = Vec::new();
        for directory in snapshot.broker(broker).map_or(&[][..], |broker| &broker.directories) {
            if directory.is_leaving && directory.is_cordoned && replicas.iter().any(|(path, _)| *path == directory.path)
            {
                decommission::uncordon_directory(&self.cluster, broker, &directory.path).await?;
                cordoned.push(directory.path.as_str());
            }
        }
        let outcome = requests::assign_directories(&self.cluster, broker, replicas).await;
        for path in cordoned {
            decommission::cordon(&self.cluster, broker, Some(path)).await?;
        }
        outcome
    }

    /// Starts moves that have passed the safety checks, and returns the reasons for those that the cluster rejected. The
    /// throttles are in place before any data is copied.
    pub(super) async fn start(
        &mut self,
        observation: &mut Observation,
        moves: &[Move],
    ) -> Result<BTreeMap<TopicPartition, Obstacle>, ClientError> {
        for planned in moves.iter().filter(|planned| !planned.copies.is_empty()) {
            self.active
                .insert(planned.partition.clone(), MovingReplicas::of_planned(planned));
        }
        // After an error, the next observation shows that the moves have not started.
        self.throttle(observation).await?;
        self.submit(&observation.snapshot, moves).await
    }

    /// Sends the requests for `moves`. Only moves without copies may be submitted without [`Self::start`].
    pub(super) async fn submit(
        &mut self,
        snapshot: &Snapshot,
        moves: &[Move],
    ) -> Result<BTreeMap<TopicPartition, Obstacle>, ClientError> {
        if moves.is_empty() {
            return Ok(BTreeMap::new());
        }
        // Setting the throttles takes time, and a new reassignment would replace one that another client has started since
        // the observation.
        let names: BTreeSet<TopicPartition> = moves.iter().map(|planned| planned.partition.clone()).collect();
        let foreign = list_reassignments(&self.cluster, Some(&names)).await?;
        let mut moves: Vec<&Move> = moves.iter().collect();
        moves.retain(|planned| !foreign.contains_key(&planned.partition));
        self.active.retain(|name, _| !foreign.contains_key(name));
        let mut directories: BTreeMap<i32, Vec<(&str, &TopicPartition)>> = BTreeMap::new();
        for planned in &moves {
            let has_choice = |id: i32| snapshot.broker(id).is_some_and(|broker| broker.directories.len() > 1);
            for copy in planned.copies.iter().filter(|copy| has_choice(copy.target)) {
                directories
                    .entry(copy.target)
                    .or_default()
                    .push((&copy.directory, &planned.partition));
            }
        }
        let mut rejections = Rejections::new();
        for (broker, replicas) in directories {
            rejections.extend(requests::assign_directories(&self.cluster, broker, &replicas).await?);
        }
        for planned in moves.iter().filter(|planned| planned.added_brokers().next().is_some()) {
            // A broker rejects a directory for a topic whose name is too long for a future replica. It can still receive a
            // new replica, and then chooses the directory itself.
            let code = rejections.get(&planned.partition).and_then(ClientError::code);
            if code == Some(ErrorCode::INVALID_TOPIC_EXCEPTION) {
                rejections.remove(&planned.partition);
            }
        }
        let reassigned = moves
            .iter()
            .filter(|planned| planned.from != planned.to && !rejections.contains_key(&planned.partition));
        let targets = reassigned
            .map(|planned| (planned.partition.clone(), Some(planned.to.clone())))
            .collect();
        let changes_factor = moves.iter().any(|planned| planned.from.len() != planned.to.len());
        rejections.extend(requests::reassign(&self.cluster, &targets, changes_factor).await?);
        // A reassignment that adds no broker is complete immediately.
        let reordered = moves.iter().filter(|planned| planned.added_brokers().next().is_none());
        let elected = reordered.filter(|planned| planned.copies.is_empty() || planned.from != planned.to);
        let elections: Vec<TopicPartition> = elected
            .map(|planned| planned.partition.clone())
            .filter(|name| !rejections.contains_key(name))
            .collect();
        requests::elect_preferred_leaders(&self.cluster, &elections).await?;
        self.active.retain(|name, _| !rejections.contains_key(name));
        let mut obstacles: BTreeMap<_, _> = foreign
            .into_keys()
            .map(|name| (name, Obstacle::AlreadyMoving))
            .collect();
        obstacles.extend(rejections.into_iter().map(|(name, error)| (name, rejected(&error))));
        Ok(obstacles)
    }

    /// Throttles exactly the active moves.
    async fn throttle(&mut self, observation: &mut Observation) -> Result<(), ClientError> {
        let wanted = self.wanted_rates(&observation.snapshot);
        self.rates
            .apply(&self.cluster, &observation.snapshot, &mut observation.journal, &wanted)
            .await?;
        self.update_lists(observation).await
    }

    /// Lists exactly the replicas of the active moves as throttled, and leaves the rates as they are.
    async fn update_lists(&mut self, observation: &Observation) -> Result<(), ClientError> {
        self.lists
            .update(&self.cluster, &observation.throttled, &self.active)
            .await
    }

    /// Removes the balancer's throttles, except that the active moves keep theirs unchanged. Returns the brokers that keep
    /// a rate because they are down.
    pub(super) async fn remove_unused_throttles(
        &mut self,
        observation: &mut Observation,
    ) -> Result<BTreeSet<i32>, ClientError> {
        let used: BTreeSet<RateKey> = self.wanted_rates(&observation.snapshot).into_keys().collect();
        // Restore the rates even if a topic rejects its change, because they also limit other clients' reassignments.
        let lists = self.update_lists(observation).await;
        let snapshot = &observation.snapshot;
        let journal = &mut observation.journal;
        let rates = self.rates.restore(&self.cluster, snapshot, journal, &used).await;
        combine_errors(lists.err().into_iter().chain(rates.clone().err()).collect()).and(rates)
    }

    /// Returns the pace plus the writes to the moving partitions. A throttle below the write rate would never let a new
    /// replica catch up.
    fn wanted_rates(&self, snapshot: &Snapshot) -> BTreeMap<RateKey, u64> {
        let mut rates = BTreeMap::new();
        for (name, moving) in &self.active {
            let writes = self.progress.write_rate(name).saturating_mul(WRITE_HEADROOM_PERCENT) / 100;
            let leader = snapshot.partition(name).and_then(|partition| partition.leader);
            // A leader's throttle also counts the bytes that it sends to the in-sync followers.
            let followers = (moving.sources.len() + moving.added.len()).saturating_sub(1) as u64;
            let sent = |broker: i32| {
                if Some(broker) == leader {
                    writes.saturating_mul(followers)
                } else {
                    0
                }
            };
            let sources = moving
                .sources
                .iter()
                .map(|broker| ((*broker, RateKind::Leader), sent(*broker)));
            let added = moving
                .added
                .iter()
                .map(|broker| ((*broker, RateKind::Follower), writes));
            let within_brokers = moving
                .within_brokers
                .iter()
                .map(|broker| ((*broker, RateKind::Directory), writes));
            for (key, writes) in sources.chain(added).chain(within_brokers) {
                let rate = rates.entry(key).or_insert(self.pace.rate());
                *rate = rate.saturating_add(writes).min(RATE_MAX);
            }
        }
        rates
    }
}

/// Returns whether the partition is still doing the move `moving`. Another client may have replaced or cancelled it.
fn is_in_progress(snapshot: &Snapshot, partition: &Partition, moving: &MovingReplicas) -> bool {
    let ongoing = MovingReplicas::of_ongoing(partition);
    let is_unknown = |broker: &i32| {
        snapshot
            .broker(*broker)
            .is_some_and(|broker| broker.state == BrokerState::Unreachable)
    };
    let is_reassigning = !moving.added.is_empty()
        && ongoing.added == moving.added
        && ongoing.replication_factor_change == moving.replication_factor_change;
    let is_moving_within_broker = moving
        .within_brokers
        .iter()
        .any(|broker| ongoing.within_brokers.contains(broker) || is_unknown(broker));
    is_reassigning || (is_moving_within_broker && !partition.is_reassigning())
}

fn rejected(error: &ClientError) -> Obstacle {
    Obstacle::Rejected {
        message: error.to_string(),
    }
}

/// The downtime of a move's target after which the move is cancelled. It is long enough for a restart.
const TARGET_DOWNTIME_MAX: Duration = Duration::from_secs(120);
/// The share of the measured write rate that is added to a throttle. The surplus absorbs fluctuations.
const WRITE_HEADROOM_PERCENT: u64 = 150;
/// A rate that is unlimited in practice, and that Kafka can parse.
const RATE_MAX: u64 = 1 << 60;
