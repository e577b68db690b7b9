//! AlterReplicaLogDirs, versions 1 and 2: moves replicas of this broker to other log directories (KIP-113).
//!
//! Responds once copying has started; DescribeLogDirs shows the progress.

use std::collections::BTreeMap;

use klamm_io::Blocking;
use klamm_protocol::messages::alter_replica_log_dirs_request::AlterReplicaLogDirsRequest;
use klamm_protocol::messages::alter_replica_log_dirs_response::{
    AlterReplicaLogDirPartitionResult, AlterReplicaLogDirTopicResult, AlterReplicaLogDirsResponse,
};
use klamm_replica::{MoveError, ReplicaManager};
use klamm_types::{ErrorCode, TopicPartition};

use crate::error_code::map_log_error;
use crate::request::ClusterAccess;
use crate::session::Session;

pub(crate) fn handle(
    session: &Session<'_>,
    access: ClusterAccess,
    request: AlterReplicaLogDirsRequest,
) -> impl Future<Output = AlterReplicaLogDirsResponse> + use<> {
    let io = session.broker.io.clone();
    let replicas = session.replicas(&access).clone();
    async move {
        io.disk_threads
            .run_blocking(move |blocking| move_all(blocking, &replicas, request))
            .await
    }
}

fn move_all(
    blocking: Blocking,
    replicas: &ReplicaManager,
    request: AlterReplicaLogDirsRequest,
) -> AlterReplicaLogDirsResponse {
    // If a partition is listed twice, the last directory wins.
    let mut targets: BTreeMap<TopicPartition, String> = BTreeMap::new();
    for directory in request.dirs {
        for topic in directory.topics {
            for index in topic.partitions {
                targets.insert(TopicPartition::new(&topic.name, index), directory.path.clone());
            }
        }
    }
    let mut results: Vec<AlterReplicaLogDirTopicResult> = Vec::new();
    for (name, path) in targets {
        if results
            .last()
            .is_none_or(|topic| topic.topic_name != name.topic.as_str())
        {
            results.push(AlterReplicaLogDirTopicResult {
                topic_name: name.topic.to_string(),
                ..Default::default()
            });
        }
        let error = replicas
            .moves()
            .move_replica(blocking, &name, &path)
            .map_or_else(|error| map_move_error(&name, &error), |()| ErrorCode::NONE);
        if let Some(topic) = results.last_mut() {
            topic.partitions.push(AlterReplicaLogDirPartitionResult {
                partition_index: name.partition.0,
                error_code: error.0,
                ..Default::default()
            });
        }
    }
    AlterReplicaLogDirsResponse {
        results,
        ..Default::default()
    }
}

fn map_move_error(name: &TopicPartition, error: &MoveError) -> ErrorCode {
    // A reassignment names the directory of a new replica before the broker has that replica, so this is no failure.
    if matches!(error, MoveError::NoReplica) {
        tracing::debug!(target: "kafka.server.ReplicaManager", "Unable to alter log dirs for {name}: {error}");
    } else {
        tracing::warn!(target: "kafka.server.ReplicaManager", "Unable to alter log dirs for {name}: {error}");
    }
    match error {
        MoveError::NameTooLong => ErrorCode::INVALID_TOPIC_EXCEPTION,
        MoveError::UnknownDirectory(_) => ErrorCode::LOG_DIR_NOT_FOUND,
        MoveError::Cordoned(_) => ErrorCode::INVALID_REPLICA_ASSIGNMENT,
        MoveError::Offline => ErrorCode::KAFKA_STORAGE_ERROR,
        MoveError::NoReplica => ErrorCode::REPLICA_NOT_AVAILABLE,
        MoveError::UnknownPartition => ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
        MoveError::Log(error) => map_log_error(error).code,
    }
}
