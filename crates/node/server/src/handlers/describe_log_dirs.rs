//! DescribeLogDirs, versions 1 to 5: returns the replicas and the disk usage of each log directory.
//!
//! Version 3 adds a top-level error, version 4 adds disk sizes, and version 5 reports whether a directory is cordoned. As
//! an extension to Kafka, the request can carry a [`BrokerQuery`].

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use klamm_channels::BrokerQuery;
use klamm_metadata::MetadataVersion;
use klamm_protocol::messages::describe_log_dirs_request::DescribeLogDirsRequest;
use klamm_protocol::messages::describe_log_dirs_response::{
    DescribeLogDirsPartition, DescribeLogDirsResponse, DescribeLogDirsResult, DescribeLogDirsTopic,
};
use klamm_replica::{Directory, MovingReplica, Partition, ReplicaManager};
use klamm_types::{ErrorCode, TopicPartition};

use super::broker_query;
use crate::broker::Broker;
use crate::request::ClusterAccess;
use crate::session::Session;

pub(crate) fn handle(
    session: &Session<'_>,
    access: ClusterAccess,
    request: DescribeLogDirsRequest,
) -> impl Future<Output = DescribeLogDirsResponse> + use<> {
    let broker = session.broker.clone();
    let replicas = session.replicas(&access).clone();
    let version = session.metadata().features().metadata_version;
    let supports_cordons = version.is_some_and(MetadataVersion::supports_cordoned_log_dirs);
    let query = BrokerQuery::from_request(&request);
    let describes_log_dirs = matches!(query, None | Some(BrokerQuery::Storage | BrokerQuery::Load { .. }));
    let pending = query.map(|query| broker_query::handle(session, replicas.clone(), query));
    async move {
        let mut response = match pending {
            Some(pending) => pending.await,
            None => DescribeLogDirsResponse::default(),
        };
        if describes_log_dirs {
            let io = broker.io.clone();
            // Querying file system usage may block.
            response.results = io
                .disk_threads
                .run(move || describe_all(&broker, &replicas, &request))
                .await;
            for result in &mut response.results {
                result.is_cordoned &= supports_cordons;
            }
        }
        response
    }
}

fn describe_all(
    broker: &Broker,
    replicas: &ReplicaManager,
    request: &DescribeLogDirsRequest,
) -> Vec<DescribeLogDirsResult> {
    let requested: Option<BTreeSet<TopicPartition>> = request.topics.as_ref().map(|topics| {
        let partitions = topics.iter().flat_map(|topic| {
            topic
                .partitions
                .iter()
                .map(|index| TopicPartition::new(&topic.topic, *index))
        });
        partitions.collect()
    });
    let is_requested = |name: &TopicPartition| requested.as_ref().is_none_or(|requested| requested.contains(name));
    let partitions = match &requested {
        Some(requested) => replicas.partitions_named(requested),
        None => replicas.partitions(),
    };
    let mut moving = replicas.moves().moving_replicas();
    moving.retain(|moving| is_requested(&moving.name));
    let describe = |directory: &Arc<Directory>| {
        let current = partitions
            .iter()
            .filter(|partition| partition.directory_id() == directory.id());
        let future = moving.iter().filter(|moving| moving.directory == directory.id());
        describe_directory(broker, directory, current, future)
    };
    let usable = replicas.directories().iter().map(describe);
    let unusable = replicas.unusable_directories().iter();
    usable
        .chain(unusable.map(|path| offline_result(broker, path)))
        .collect()
}

fn describe_directory<'a>(
    broker: &Broker,
    directory: &Directory,
    partitions: impl Iterator<Item = &'a Arc<Partition>>,
    future: impl Iterator<Item = &'a MovingReplica>,
) -> DescribeLogDirsResult {
    let path = directory.log_dir().path();
    let space = if directory.is_online() && !directory.has_lasting_hang() {
        broker.io.disk.space(path).ok()
    } else {
        None
    };
    let Some(space) = space else {
        return offline_result(broker, path);
    };
    let mut topics: BTreeMap<&str, Vec<DescribeLogDirsPartition>> = BTreeMap::new();
    for partition in partitions {
        let Some((size, lag)) = partition.size_and_lag() else {
            continue;
        };
        topics
            .entry(&partition.name().topic)
            .or_default()
            .push(DescribeLogDirsPartition {
                partition_index: partition.name().partition.0,
                partition_size: i64::try_from(size).unwrap_or(i64::MAX),
                offset_lag: lag,
                ..Default::default()
            });
    }
    for moving in future {
        topics
            .entry(&moving.name.topic)
            .or_default()
            .push(DescribeLogDirsPartition {
                partition_index: moving.name.partition.0,
                partition_size: i64::try_from(moving.size_bytes).unwrap_or(i64::MAX),
                offset_lag: moving.lag,
                is_future_key: true,
                ..Default::default()
            });
    }
    let topics = topics.into_iter().map(|(name, partitions)| DescribeLogDirsTopic {
        name: name.to_owned(),
        partitions,
        ..Default::default()
    });
    DescribeLogDirsResult {
        log_dir: absolute(broker, path),
        topics: topics.collect(),
        total_bytes: i64::try_from(space.total).unwrap_or(i64::MAX),
        usable_bytes: i64::try_from(space.usable).unwrap_or(i64::MAX),
        is_cordoned: is_cordoned(broker, path),
        ..Default::default()
    }
}

fn offline_result(broker: &Broker, path: &Path) -> DescribeLogDirsResult {
    DescribeLogDirsResult {
        error_code: ErrorCode::KAFKA_STORAGE_ERROR.0,
        log_dir: absolute(broker, path),
        ..Default::default()
    }
}

pub(super) fn absolute(broker: &Broker, path: &Path) -> String {
    broker.io.disk.absolute(path).display().to_string()
}

fn is_cordoned(broker: &Broker, path: &Path) -> bool {
    broker
        .configs
        .node()
        .cordoned_log_dirs()
        .iter()
        .any(|dir| Path::new(dir) == path)
}
