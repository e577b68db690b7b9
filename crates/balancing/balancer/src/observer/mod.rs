//! Builds the planner's snapshot from Kafka's admin APIs.
//!
//! A full observation covers all partitions and is expensive. While moves are running, a partial observation of the moving
//! partitions is enough.
//!
//! Every observation comes from a broker whose metadata is proven current. A full one also fails if ACLs hide a topic, which
//! would make a broker look empty.

mod assembly;
mod deletions;
mod outages;
mod requests;
mod traffic;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use klamm_channels::Cluster;
use klamm_client::{ClientError, LeaderCheck};
use klamm_planner::{Goal, Options, Partition, Plan, Snapshot};
use klamm_types::{TopicName, TopicPartition};

use self::deletions::PendingDeletions;
use self::outages::OutageTimers;
pub(crate) use self::requests::is_klamm_broker;
use self::traffic::TrafficMeter;
use crate::errors::is_transient;
use crate::journal::Journal;
use crate::throttle::{Latency, ThrottledReplicas};

pub(crate) use requests::list_reassignments;

pub struct Observer {
    pub(crate) cluster: Cluster,
    outages: OutageTimers,
    traffic: TrafficMeter,
    deletions: PendingDeletions,
}

/// The state of the cluster at one point in time.
#[derive(Clone, Debug, Default)]
pub struct Observation {
    pub snapshot: Arc<Snapshot>,
    pub journal: Journal,
    /// The lists of throttled replicas of each observed topic.
    pub(crate) throttled: BTreeMap<TopicName, ThrottledReplicas>,
    /// The latency of each broker that reported or allowed measuring one.
    pub(crate) latencies: BTreeMap<i32, Latency>,
}

/// The partitions that an observation covers, or `None` for all partitions.
type Selection<'a> = Option<&'a BTreeSet<TopicPartition>>;

impl Observer {
    pub fn new(cluster: Cluster) -> Self {
        Self {
            cluster,
            outages: OutageTimers::default(),
            traffic: TrafficMeter::default(),
            deletions: PendingDeletions::default(),
        }
    }

    /// Takes a first traffic sample and waits until the next full observation can compute rates from it. Returns
    /// immediately if there is no traffic, or if a broker cannot report it.
    pub async fn prepare_traffic(&mut self) -> Result<(), ClientError> {
        let registered = self.cluster.prove_current(LeaderCheck::Lease).await?.cluster.brokers;
        let live = registered
            .iter()
            .filter(|broker| !broker.is_fenced)
            .map(|broker| broker.broker_id);
        self.traffic.prepare(&self.cluster, live.collect()).await;
        Ok(())
    }

    /// Observes all partitions. The traffic is included only if `options` has a goal that needs it.
    pub async fn observe_all(&mut self, options: &Options) -> Result<Observation, ClientError> {
        let (mut snapshot, observation) = self.observe(None).await?;
        if options.has(Goal::Traffic) {
            self.traffic.fill_in(&self.cluster, &mut snapshot).await;
        }
        Ok(Observation {
            snapshot: Arc::new(snapshot),
            ..observation
        })
    }

    /// Observes all partitions, without their traffic.
    pub async fn observe_placement(&mut self) -> Result<Observation, ClientError> {
        let options = Options {
            goals: Vec::new(),
            ..Options::default()
        };
        self.observe_all(&options).await
    }

    /// Observes all brokers and the given partitions.
    pub async fn observe_partitions(
        &mut self,
        partitions: &BTreeSet<TopicPartition>,
    ) -> Result<Observation, ClientError> {
        let (snapshot, observation) = self.observe(Some(partitions)).await?;
        Ok(Observation {
            snapshot: Arc::new(snapshot),
            ..observation
        })
    }

    async fn observe(&mut self, selection: Selection<'_>) -> Result<(Snapshot, Observation), ClientError> {
        let cluster = &self.cluster;
        // A run's progress polls conclude nothing, so they do not wait for the voters.
        let is_poll = selection.is_some_and(|partitions| !partitions.is_empty());
        let check = if is_poll {
            LeaderCheck::Lease
        } else {
            LeaderCheck::Majority
        };
        // The proof follows this request, so that the metadata shows the result of every move that is no longer listed.
        let mut reassignments = list_reassignments(cluster, selection).await?;
        let current = cluster.prove_current(check).await?;
        let registered = &current.cluster.brokers;
        let journal = Journal::read_from_entry_broker(cluster).await?;
        let topics = requests::describe_topics(cluster, selection).await?;
        if selection.is_none() {
            // A reassignment that started in the meantime would otherwise look like a higher replication factor.
            reassignments.extend(list_reassignments(cluster, None).await?);
        }
        let names: Vec<&str> = topics.iter().filter_map(|topic| topic.name.as_deref()).collect();
        let configs = requests::describe_topic_configs(cluster, &names).await?;
        if selection.is_none() {
            current
                .prove_complete(cluster, |name: &str| configs.contains_key(name))
                .await?;
        }
        let mut builder = assembly::SnapshotBuilder::new(registered, current.lists_fenced);
        builder.add_topics(&topics, selection, &reassignments, &configs);
        drop(topics);
        let live = registered
            .iter()
            .filter(|broker| !broker.is_fenced)
            .map(|broker| broker.broker_id);
        let latencies = add_log_dirs(cluster, &mut builder, live.collect(), selection).await?;
        let mut snapshot = builder.finish(&journal);
        self.outages
            .fill_in(self.cluster.now(), &mut snapshot, selection.is_some());
        self.deletions
            .fill_in(self.cluster.now(), &mut snapshot, selection.is_some());
        let throttled = configs
            .into_iter()
            .map(|(topic, config)| (topic, config.throttled))
            .collect();
        Ok((
            snapshot,
            Observation {
                journal,
                throttled,
                latencies,
                ..Observation::default()
            },
        ))
    }
}

impl Observation {
    /// Returns whether the balancer started the partition's ongoing move.
    pub fn owns(&self, partition: &Partition) -> bool {
        self.throttled
            .get(&partition.name.topic)
            .is_some_and(|lists| lists.owns(partition))
    }

    /// Returns whether an earlier run left throttles that can be removed now or when its moves are complete.
    pub(crate) fn has_own_throttles(&self) -> bool {
        let is_up = |broker: i32| self.snapshot.broker(broker).is_some_and(|broker| broker.is_up());
        self.journal.throttles().any(|((broker, _), _)| is_up(broker))
            || self.throttled.values().any(ThrottledReplicas::has_own_entries)
    }

    /// Plans on a background thread, because a large cluster takes seconds.
    pub async fn plan(&self, cluster: &Cluster, options: &Options) -> Plan {
        let snapshot = self.snapshot.clone();
        let options = options.clone();
        cluster
            .io
            .disk_threads
            .search(move || klamm_planner::plan(&snapshot, &options))
            .await
    }

    /// Returns the shortest interval between full observations that keeps their cost low for a cluster of this size.
    pub(crate) fn full_interval_min(&self) -> Duration {
        INTERVAL_PER_PARTITION.saturating_mul(u32::try_from(self.snapshot.partitions.len()).unwrap_or(u32::MAX))
    }
}

/// Adds the log directories of the `live` brokers to the snapshot, and returns the brokers' latencies.
async fn add_log_dirs(
    cluster: &Cluster,
    builder: &mut assembly::SnapshotBuilder,
    live: Vec<i32>,
    selection: Selection<'_>,
) -> Result<BTreeMap<i32, Latency>, ClientError> {
    let mut latencies = BTreeMap::new();
    let mut is_any_unreachable = false;
    // A full response can be tens of megabytes, so only a few of them are in memory at a time.
    let concurrency = if selection.is_some() {
        usize::MAX
    } else {
        FULL_REPORTS_IN_FLIGHT_MAX
    };
    for brokers in live.chunks(concurrency) {
        let describe = |broker: &i32| requests::describe_log_dirs(cluster, *broker, selection, false);
        for (broker, outcome) in brokers.iter().zip(join_all(brokers.iter().map(describe)).await) {
            match outcome {
                Ok((response, round_trip)) => {
                    latencies.extend(
                        Latency::of(&response, selection.map(|_| round_trip)).map(|latency| (*broker, latency)),
                    );
                    builder.add_log_dirs(*broker, &response.log_dirs);
                }
                Err(error) if is_transient(&error) => is_any_unreachable = true,
                Err(error) => return Err(error),
            }
        }
    }
    if is_any_unreachable {
        cluster.refresh_addresses().await;
    }
    Ok(latencies)
}

const FULL_REPORTS_IN_FLIGHT_MAX: usize = 8;
/// This interval allows one full observation every ten minutes with two million partitions.
const INTERVAL_PER_PARTITION: Duration = Duration::from_micros(300);
