//! Sends the ISR changes of this broker's partitions to the controller, like Kafka's `AlterPartitionManager`.
//!
//! At most one request is in flight. Changes that arrive in the meantime are batched into the next one.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use klamm_client::ClientError;
use klamm_io::{TaskKind, Tasks, time};
use klamm_protocol::messages::alter_partition_request::{AlterPartitionRequest, BrokerState, PartitionData, TopicData};
use klamm_protocol::messages::alter_partition_response::AlterPartitionResponse;
use klamm_protocol::{ApiKey, EncodeError};
use klamm_quorum::MetadataCache;
use klamm_replica::{IsrChange, ReplicaManager};
use klamm_types::{ErrorCode, PartitionEpoch, PartitionId, Uuid};
use tracing::{debug, warn};

use crate::controller_channel::ControllerChannel;

/// A partition that this broker leads.
type PartitionKey = (Uuid, PartitionId);
type PartitionResults = BTreeMap<PartitionKey, Result<PartitionEpoch, ErrorCode>>;

/// Starts the task that sends ISR changes to the controller. It runs until `tasks` is cancelled.
pub fn start_alter_partition_sender(
    replicas: Arc<ReplicaManager>,
    metadata: MetadataCache,
    channel: ControllerChannel,
    tasks: &Tasks,
) {
    let scope = tasks.clone();
    tasks.spawn(TaskKind::IsrMaintenance, async move {
        // Changes that await a response or a retry: at most one for each partition that this broker leads.
        let mut pending: BTreeMap<PartitionKey, IsrChange> = BTreeMap::new();
        while !scope.is_cancelled() {
            let changes = tokio::select! {
                biased;
                changes = replicas.isr().isr_changes() => changes,
                () = time::sleep(RETRY_BACKOFF), if !pending.is_empty() => Vec::new(),
            };
            changes.into_iter().for_each(|change| change.enqueue_in(&mut pending));
            let request = build_request(&replicas, &metadata, supports_broker_epochs(&channel), pending.values());
            let is_not_controller =
                |response: &AlterPartitionResponse| ErrorCode(response.error_code) == ErrorCode::NOT_CONTROLLER;
            handle_response(&replicas, &mut pending, channel.send(&request, is_not_controller).await);
        }
    });
}

fn build_request<'a>(
    replicas: &ReplicaManager,
    metadata: &MetadataCache,
    supports_broker_epochs: bool,
    changes: impl Iterator<Item = &'a IsrChange>,
) -> AlterPartitionRequest {
    let id = replicas.node_id();
    let broker_epoch = metadata.load().image.cluster.broker(id).map(|broker| broker.epoch);
    let mut request = AlterPartitionRequest {
        broker_id: id.0,
        broker_epoch: broker_epoch.map_or(-1, |epoch| epoch.0),
        ..AlterPartitionRequest::default()
    };
    for change in changes {
        let partition = partition_data(change, supports_broker_epochs);
        // The ISR changes are sorted by topic, so only the last topic entry of the request can match.
        match request.topics.last_mut() {
            Some(topic) if topic.topic_id == change.topic_id => topic.partitions.push(partition),
            _ => request.topics.push(TopicData {
                topic_id: change.topic_id,
                partitions: vec![partition],
                ..TopicData::default()
            }),
        }
    }
    request
}

/// Returns whether the controller accepts broker epochs, as Kafka's does since 3.5. The controller's API versions are known
/// only once the connection is open. The first request to an older controller therefore fails to encode, and the retry uses
/// the right format.
fn supports_broker_epochs(channel: &ControllerChannel) -> bool {
    let by_api = channel.controller_versions();
    let versions = by_api.and_then(|by_api| by_api.get(&(ApiKey::AlterPartition as i16)).copied());
    versions.is_none_or(|(_, newest)| newest >= 3)
}

fn partition_data(change: &IsrChange, supports_broker_epochs: bool) -> PartitionData {
    let mut partition = PartitionData {
        partition_index: change.partition.0,
        leader_epoch: change.leader_epoch.0,
        partition_epoch: change.partition_epoch.0,
        ..PartitionData::default()
    };
    if supports_broker_epochs {
        let isr = change.isr.iter().map(|(node, epoch)| BrokerState {
            broker_id: node.0,
            broker_epoch: epoch.0,
            ..BrokerState::default()
        });
        partition.new_isr_with_epochs = isr.collect();
    } else {
        partition.new_isr = change.isr.iter().map(|(node, _)| node.0).collect();
    }
    partition
}

/// Passes the results to the replica manager and keeps the changes that must be retried.
fn handle_response(
    replicas: &ReplicaManager,
    pending: &mut BTreeMap<PartitionKey, IsrChange>,
    result: Result<AlterPartitionResponse, ClientError>,
) {
    let results = match result {
        Ok(response) if response.error_code == 0 => partition_results(&response),
        Ok(response) => {
            let code = ErrorCode(response.error_code);
            return warn!(target: TARGET, "Failed to alter partitions: {code}. Retrying.");
        }
        Err(ClientError::Encode { error, .. }) if needs_older_format(&error) => {
            return debug!(target: TARGET, "the controller does not accept broker epochs; retrying without them");
        }
        Err(error) => return warn!(target: TARGET, "Failed to alter partitions: {error}. Retrying."),
    };
    pending.retain(|key, change| match results.get(key) {
        Some(result) if !result.is_err_and(is_retriable) => {
            let code = result.err().unwrap_or(ErrorCode::NONE);
            debug!(target: TARGET, partition = change.partition.0, %code, "received the AlterPartition response");
            replicas.isr().handle_isr_response(change, *result);
            false
        }
        Some(_) => {
            replicas.isr().count_failure();
            true
        }
        None => true,
    });
}

/// Returns whether a request was built before [`supports_broker_epochs`] knew the controller's versions.
fn needs_older_format(error: &EncodeError) -> bool {
    matches!(error, EncodeError::UnsupportedField { version: 2, .. })
}

fn partition_results(response: &AlterPartitionResponse) -> PartitionResults {
    let topics = response.topics.iter();
    let partitions = topics.flat_map(|topic| topic.partitions.iter().map(|partition| (topic.topic_id, partition)));
    let results = partitions.map(|(topic_id, partition)| {
        let result = match partition.error_code {
            0 => Ok(PartitionEpoch(partition.partition_epoch)),
            code => Err(ErrorCode(code)),
        };
        ((topic_id, PartitionId(partition.partition_index)), result)
    });
    results.collect()
}

/// Returns whether an ISR change that failed with this error should be retried. As in Kafka's broker, an error is not
/// retried if it means that the partition has changed or that the controller did not apply the ISR change.
fn is_retriable(error: ErrorCode) -> bool {
    !matches!(
        error,
        ErrorCode::OPERATION_NOT_ATTEMPTED
            | ErrorCode::INELIGIBLE_REPLICA
            | ErrorCode::UNKNOWN_TOPIC_OR_PARTITION
            | ErrorCode::UNKNOWN_TOPIC_ID
            | ErrorCode::FENCED_LEADER_EPOCH
            | ErrorCode::INVALID_UPDATE_VERSION
            | ErrorCode::INVALID_REQUEST
            | ErrorCode::NEW_LEADER_ELECTED
    )
}

const TARGET: &str = "org.apache.kafka.server.partition.AlterPartitionManager";
const RETRY_BACKOFF: Duration = Duration::from_millis(50);

#[cfg(test)]
mod tests {
    use klamm_protocol::{Encoder, Message};
    use klamm_types::{BrokerEpoch, LeaderEpoch, NodeId, Uuid};

    use super::*;

    #[test]
    fn requests_to_older_controllers_omit_the_broker_epochs() {
        let change = IsrChange {
            topic_id: Uuid::from_u64_pair(1, 1),
            partition: PartitionId(0),
            leader_epoch: LeaderEpoch(5),
            partition_epoch: PartitionEpoch(7),
            isr: vec![(NodeId(1), BrokerEpoch(10)), (NodeId(2), BrokerEpoch(11))],
            is_shrink: false,
        };
        for (version, supports_broker_epochs) in [(2, false), (3, true)] {
            let topic = TopicData {
                topic_id: change.topic_id,
                partitions: vec![partition_data(&change, supports_broker_epochs)],
                ..TopicData::default()
            };
            let request = AlterPartitionRequest {
                topics: vec![topic],
                ..AlterPartitionRequest::default()
            };
            assert!(
                request.encode(&mut Encoder::new(), version).is_ok(),
                "version {version}"
            );
            let for_old_controller = request.encode(&mut Encoder::new(), 2);
            assert_eq!(
                for_old_controller.is_err_and(|error| needs_older_format(&error)),
                supports_broker_epochs
            );
        }
    }
}
