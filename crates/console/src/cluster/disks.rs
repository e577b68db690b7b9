//! The log directories of all brokers, how full they are and of what (DescribeLogDirs).

use std::cmp::Reverse;
use std::collections::BTreeMap;

use klamm_metadata::TopicImage;
use klamm_protocol::messages::DescribeLogDirsRequest;
use klamm_protocol::messages::describe_log_dirs_response::{DescribeLogDirsResult, DescribeLogDirsTopic};
use klamm_types::NodeId;
use parking_lot::Mutex;

use super::Cluster;
use crate::failure::Failure;

pub(crate) struct Disks {
    pub(crate) brokers: Vec<(NodeId, Result<Vec<Directory>, Failure>)>,
    topics: Sizes,
}

pub(crate) struct Directory {
    pub(crate) path: String,
    pub(crate) has_failed: bool,
    pub(crate) is_cordoned: bool,
    /// Of the file system: all its bytes, and those that are free.
    pub(crate) space: Option<(i64, i64)>,
    pub(crate) log_bytes: i64,
    /// The topics with the most bytes here, the largest first.
    pub(crate) largest: Vec<(String, i64)>,
}

/// By topic and partition, the bytes of the largest replica.
type Sizes = BTreeMap<String, Vec<i64>>;

impl Disks {
    /// Those that did not answer, though they are not fenced.
    pub(crate) fn silent_brokers(&self) -> Vec<NodeId> {
        let is_silent = |told: &Result<_, Failure>| told.as_ref().is_err_and(Failure::is_passing);
        self.brokers
            .iter()
            .filter(|(_, told)| is_silent(told))
            .map(|(broker, _)| *broker)
            .collect()
    }

    /// Of one replica of each partition; nothing unless all of them are known.
    pub(crate) fn topic_bytes(&self, topic: &TopicImage) -> Option<i64> {
        let sizes = self.topics.get(topic.name.as_str())?;
        let are_all = sizes.len() >= topic.partitions.len() && !sizes.contains(&UNKNOWN);
        are_all.then(|| sizes.iter().sum())
    }

    pub(crate) fn partition_bytes(&self, topic: &str, partition: i32) -> Option<i64> {
        let size = self.topics.get(topic)?.get(usize::try_from(partition).ok()?);
        size.copied().filter(|size| *size != UNKNOWN)
    }
}

pub(super) async fn look(cluster: Cluster) -> Disks {
    let request = DescribeLogDirsRequest {
        topics: None,
        ..Default::default()
    };
    let topics = Mutex::new(Sizes::new());
    let brokers = cluster.ask_all(&request, |broker, response| {
        let directories = response.and_then(|response| {
            Failure::check(response.error_code, None)?;
            let results = response.results.into_iter();
            Ok(results.map(|result| directory(result, &mut topics.lock())).collect())
        });
        (broker, directories)
    });
    Disks {
        brokers: brokers.await,
        topics: topics.into_inner(),
    }
}

fn directory(result: DescribeLogDirsResult, sizes: &mut Sizes) -> Directory {
    let bytes_of = |topic: &DescribeLogDirsTopic| topic.partitions.iter().map(|one| one.partition_size).sum::<i64>();
    let mut largest: Vec<(&str, i64)> = result
        .topics
        .iter()
        .map(|topic| (topic.name.as_str(), bytes_of(topic)))
        .collect();
    let log_bytes = largest.iter().map(|(_, bytes)| bytes).sum();
    largest.sort_by_key(|(_, bytes)| Reverse(*bytes));
    let largest = largest
        .into_iter()
        .take_while(|(_, bytes)| *bytes > 0)
        .take(LARGEST_COUNT);
    let largest = largest.map(|(name, bytes)| (name.to_owned(), bytes)).collect();
    for topic in result.topics {
        let of_topic = sizes.entry(topic.name).or_default();
        for partition in topic.partitions {
            if let Ok(index @ ..PARTITIONS_MAX) = usize::try_from(partition.partition_index) {
                of_topic.resize(of_topic.len().max(index + 1), UNKNOWN);
                of_topic[index] = of_topic[index].max(partition.partition_size);
            }
        }
    }
    Directory {
        path: result.log_dir,
        has_failed: result.error_code != 0,
        is_cordoned: result.is_cordoned,
        space: (result.total_bytes > 0).then_some((result.total_bytes, result.usable_bytes)),
        log_bytes,
        largest,
    }
}

/// The size of a partition that no broker has told of.
const UNKNOWN: i64 = -1;
const LARGEST_COUNT: usize = 3;
/// Of one topic; an index from the wire allocates no more.
const PARTITIONS_MAX: usize = 1 << 20;
