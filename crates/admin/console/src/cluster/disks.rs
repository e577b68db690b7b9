//! The log directories of all brokers, with their disk usage by topic (DescribeLogDirs).

use std::cmp::Reverse;
use std::collections::BTreeMap;

use futures_util::future::join_all;
use klamm_channels::BrokerQuery;
use klamm_metadata::TopicImage;
use klamm_protocol::messages::describe_log_dirs_response::DescribeLogDirsResult;
use klamm_types::{NodeId, TopicPartition};
use parking_lot::Mutex;

use super::Cluster;
use crate::failure::Failure;

pub(crate) struct Disks {
    pub(crate) brokers: Vec<BrokerDirectories>,
    topics: Sizes,
    impairments: Impairments,
}

/// The problems of unfenced brokers, which the metadata does not show.
#[derive(Default)]
pub(crate) struct BrokerProblems {
    pub(crate) unresponsive: Vec<NodeId>,
    pub(crate) impairments: Impairments,
}

/// The impaired brokers, each with the reasons that it reports.
pub(crate) type Impairments = BTreeMap<NodeId, Vec<String>>;

/// A broker with its log directories, or with the reason why they are unknown.
pub(crate) type BrokerDirectories = (NodeId, Result<Vec<Directory>, Failure>);

#[derive(Default)]
pub(crate) struct Directory {
    pub(crate) path: String,
    pub(crate) has_failed: bool,
    pub(crate) is_cordoned: bool,
    /// The total and free bytes of the file system.
    pub(crate) space: Option<(i64, i64)>,
    pub(crate) log_bytes: i64,
    /// The topics that use the most space in this log directory, with their sizes in bytes, largest first.
    pub(crate) largest: Vec<(String, i64)>,
}

/// The size of the largest replica in bytes, by topic and partition.
type Sizes = BTreeMap<String, Vec<i64>>;

impl Disks {
    pub(crate) fn broker_problems(&self) -> BrokerProblems {
        BrokerProblems {
            unresponsive: self.unresponsive_brokers(),
            impairments: self.impairments.clone(),
        }
    }

    /// Returns the unfenced brokers that did not respond.
    fn unresponsive_brokers(&self) -> Vec<NodeId> {
        let is_unresponsive = |result: &Result<_, Failure>| result.as_ref().is_err_and(Failure::is_transient);
        self.brokers
            .iter()
            .filter(|(_, result)| is_unresponsive(result))
            .map(|(broker, _)| *broker)
            .collect()
    }

    /// Returns a broker's log directories, or `None` if the broker was fenced at the time of the query.
    pub(crate) fn of_broker(&self, broker: NodeId) -> Option<&BrokerDirectories> {
        self.brokers.iter().find(|(id, _)| *id == broker)
    }

    /// Returns the topic's size, counting one replica per partition, or `None` if any partition's size is unknown.
    pub(crate) fn topic_bytes(&self, topic: &TopicImage) -> Option<i64> {
        let sizes = self.topics.get(topic.name.as_str())?;
        let are_all_known = sizes.len() >= topic.partitions.len() && !sizes.contains(&UNKNOWN);
        are_all_known.then(|| sizes.iter().sum())
    }

    pub(crate) fn partition_bytes(&self, topic: &str, partition: i32) -> Option<i64> {
        let size = self.topics.get(topic)?.get(usize::try_from(partition).ok()?);
        size.copied().filter(|size| *size != UNKNOWN)
    }
}

pub(super) async fn query(cluster: Cluster) -> Disks {
    let topics = Mutex::new(Sizes::new());
    let impairments = Mutex::new(Impairments::new());
    let query_broker = async |broker| (broker, describe_broker(&cluster, broker, &topics, &impairments).await);
    Disks {
        brokers: join_all(cluster.live_brokers().into_iter().map(query_broker)).await,
        topics: topics.into_inner(),
        impairments: impairments.into_inner(),
    }
}

/// Reads a broker's health before its log directories, because describing those may wait for a hung disk.
async fn describe_broker(
    cluster: &Cluster,
    broker: NodeId,
    sizes: &Mutex<Sizes>,
    impairments: &Mutex<Impairments>,
) -> Result<Vec<Directory>, Failure> {
    let response = BrokerQuery::Health.send(&cluster.brokers, broker.0).await?;
    let problems = response.health.unwrap_or_default().problems();
    if !problems.is_empty() {
        impairments.lock().insert(broker, problems);
    }
    directories(cluster, broker, sizes).await
}

/// Describes a broker's log directories with one request per batch of topics. A single response for all topics could use
/// tens of megabytes of memory on both the sending and the receiving broker.
async fn directories(cluster: &Cluster, broker: NodeId, sizes: &Mutex<Sizes>) -> Result<Vec<Directory>, Failure> {
    let admin = cluster.admin_for(broker);
    let published = cluster.published();
    let mut topics = published.image.topics.iter().peekable();
    let mut directories: BTreeMap<String, Directory> = BTreeMap::new();
    loop {
        let partitions = next_partitions(&mut topics, broker);
        let partitions: Vec<&TopicPartition> = partitions.iter().collect();
        for result in admin.describe_log_dirs(broker.0, Some(&partitions)).await? {
            let directory = directories.entry(result.log_dir.clone()).or_default();
            directory.add(result, &mut sizes.lock());
        }
        if topics.peek().is_none() {
            return Ok(directories.into_values().collect());
        }
    }
}

/// Consumes topics from the iterator until they have enough partitions on `broker` to fill one request. Returns those
/// partitions.
fn next_partitions<'a>(topics: &mut impl Iterator<Item = &'a TopicImage>, broker: NodeId) -> Vec<TopicPartition> {
    let mut partitions = Vec::new();
    while partitions.len() < REQUEST_PARTITIONS
        && let Some(topic) = topics.next()
    {
        let hosted = topic
            .partitions
            .iter()
            .filter(|(_, registration)| registration.replicas.contains(&broker));
        partitions.extend(hosted.map(|(partition, _)| TopicPartition {
            topic: topic.name.clone(),
            partition: *partition,
        }));
    }
    partitions
}

impl Directory {
    fn add(&mut self, result: DescribeLogDirsResult, sizes: &mut Sizes) {
        self.path = result.log_dir;
        (self.has_failed, self.is_cordoned) = (result.error_code != 0, result.is_cordoned);
        self.space = (result.total_bytes > 0).then_some((result.total_bytes, result.usable_bytes));
        for topic in result.topics {
            let bytes: i64 = topic.partitions.iter().map(|partition| partition.partition_size).sum();
            self.log_bytes += bytes;
            self.largest.extend((bytes > 0).then(|| (topic.name.clone(), bytes)));
            let topic_sizes = sizes.entry(topic.name).or_default();
            for partition in topic.partitions {
                if let Ok(index @ ..PARTITIONS_MAX) = usize::try_from(partition.partition_index) {
                    topic_sizes.resize(topic_sizes.len().max(index + 1), UNKNOWN);
                    topic_sizes[index] = topic_sizes[index].max(partition.partition_size);
                }
            }
            topic_sizes.shrink_to_fit();
        }
        self.largest.sort_by_key(|(_, bytes)| Reverse(*bytes));
        self.largest.truncate(LARGEST_COUNT);
    }
}

const REQUEST_PARTITIONS: usize = 2_000;
/// The size of a partition that no broker has reported.
const UNKNOWN: i64 = -1;
const LARGEST_COUNT: usize = 3;
/// The maximum number of partitions per topic. It limits the memory that a large partition index in a response can make the
/// console allocate.
const PARTITIONS_MAX: usize = 1 << 20;
