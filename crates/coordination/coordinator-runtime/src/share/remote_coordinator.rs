//! Converts share coordinator calls into protocol requests, and sends the requests to a remote broker.

use std::collections::BTreeMap;
use std::sync::Arc;

use klamm_channels::BrokerChannels;
use klamm_client::ClientError;
use klamm_io::BoxFuture;
use klamm_protocol::messages::{
    DeleteShareGroupStateRequest, InitializeShareGroupStateRequest, ReadShareGroupStateRequest,
    ReadShareGroupStateSummaryRequest, WriteShareGroupStateRequest, delete_share_group_state_request as delete,
    delete_share_group_state_response as deleted, initialize_share_group_state_request as initialize,
    initialize_share_group_state_response as initialized, read_share_group_state_request as read,
    read_share_group_state_response as state, read_share_group_state_summary_request as summarize,
    read_share_group_state_summary_response as summary, write_share_group_state_request as write,
    write_share_group_state_response as written,
};
use klamm_share::{ShareCall, ShareResponse, ShareState, StateBatch};
use klamm_types::{ErrorCode, LeaderEpoch, NodeId, Offset, Timestamp, Uuid};

use super::persister::ShareStateError;

type CallResult = Result<ShareResponse, ShareStateError>;
/// The results of a response, by topic id and partition.
type CallResults = BTreeMap<(Uuid, i32), CallResult>;

/// Sends a share state request. All five request types have the same structure: partitions grouped by topic, with a result
/// for each partition.
macro_rules! send_request {
    ($channels:ident $to:ident $calls:ident; $request:ident $module:ident::$topic:ident $data:expr => $convert:expr) => {{
        let topics = by_topic($calls, $data).map(|(topic_id, partitions)| $module::$topic {
            topic_id,
            partitions,
            ..Default::default()
        });
        let request = $request {
            group_id: group_id($calls),
            topics: topics.collect(),
            ..Default::default()
        };
        let response = $channels.send($to, &request).await?;
        let results = response.results.into_iter().flat_map(|topic| {
            let partitions = topic.partitions.into_iter();
            partitions.map(move |result| ((topic.topic_id, result.partition), $convert(result)))
        });
        Ok(results.collect())
    }};
}

/// Sends calls to a remote broker. All calls must be of the same kind and for the same group. The results are in the order
/// of the calls.
pub(super) fn call_remote<'a>(
    channels: &'a BrokerChannels,
    to: NodeId,
    calls: &'a [ShareCall],
) -> BoxFuture<'a, Vec<CallResult>> {
    Box::pin(async move { order_results(calls, send_calls(channels, to, calls).await) })
}

fn order_results(calls: &[ShareCall], results: Result<CallResults, ClientError>) -> Vec<CallResult> {
    let unavailable = |reason: &str| Err(ShareStateError::NoCoordinator(reason.to_owned()));
    match results {
        Ok(results) => {
            let result_of = |call: &ShareCall| {
                let key = call.key().map(|key| (key.topic_id, key.partition.0));
                let result = key.and_then(|key| results.get(&key).cloned());
                result
                    .unwrap_or_else(|| unavailable("the share coordinator's response has no result for the partition"))
            };
            calls.iter().map(result_of).collect()
        }
        Err(error) => calls.iter().map(|_| unavailable(&error.to_string())).collect(),
    }
}

async fn send_calls(channels: &BrokerChannels, to: NodeId, calls: &[ShareCall]) -> Result<CallResults, ClientError> {
    match calls.first() {
        None => Ok(CallResults::new()),
        Some(ShareCall::Initialize { .. }) => send_request!(channels to calls;
            InitializeShareGroupStateRequest initialize::InitializeStateData initialize_data
            => |result: initialized::PartitionResult| empty_result(result.error_code, result.error_message)),
        Some(ShareCall::Read { .. }) => send_request!(channels to calls;
            ReadShareGroupStateRequest read::ReadStateData read_data => read_result),
        Some(ShareCall::Write { .. }) => send_request!(channels to calls;
            WriteShareGroupStateRequest write::WriteStateData write_data
            => |result: written::PartitionResult| empty_result(result.error_code, result.error_message)),
        Some(ShareCall::Delete(_)) => send_request!(channels to calls;
            DeleteShareGroupStateRequest delete::DeleteStateData delete_data
            => |result: deleted::PartitionResult| empty_result(result.error_code, result.error_message)),
        Some(ShareCall::Summarize(_)) => send_request!(channels to calls;
            ReadShareGroupStateSummaryRequest summarize::ReadStateSummaryData summarize_data => summary_result),
        Some(ShareCall::MetadataChanged(_) | ShareCall::Activate(_) | ShareCall::Tick) => {
            panic!("an internal share coordinator event must not be sent to another broker")
        }
    }
}

fn initialize_data(call: &ShareCall) -> Option<initialize::PartitionData> {
    let ShareCall::Initialize {
        key,
        state_epoch,
        start,
    } = call
    else {
        return None;
    };
    Some(initialize::PartitionData {
        partition: key.partition.0,
        state_epoch: *state_epoch,
        start_offset: start.0,
        ..Default::default()
    })
}

fn read_data(call: &ShareCall) -> Option<read::PartitionData> {
    let ShareCall::Read { key, leader_epoch } = call else {
        return None;
    };
    Some(read::PartitionData {
        partition: key.partition.0,
        leader_epoch: leader_epoch.0,
        ..Default::default()
    })
}

fn delete_data(call: &ShareCall) -> Option<delete::PartitionData> {
    Some(delete::PartitionData {
        partition: call.key()?.partition.0,
        ..Default::default()
    })
}

fn summarize_data(call: &ShareCall) -> Option<summarize::PartitionData> {
    Some(summarize::PartitionData {
        partition: call.key()?.partition.0,
        leader_epoch: -1,
        ..Default::default()
    })
}

fn write_data(call: &ShareCall) -> Option<write::PartitionData> {
    let ShareCall::Write {
        key,
        state_epoch,
        change,
    } = call
    else {
        return None;
    };
    let batches = change.batches.iter().map(|batch| write::StateBatch {
        first_offset: batch.first.0,
        last_offset: batch.last.0,
        delivery_state: batch.delivery_state,
        delivery_count: batch.delivery_count,
        ..Default::default()
    });
    Some(write::PartitionData {
        partition: key.partition.0,
        state_epoch: *state_epoch,
        leader_epoch: change.leader_epoch.0,
        start_offset: change.start.0,
        delivery_complete_count: change.delivery_complete_count,
        state_batches: batches.collect(),
        ..Default::default()
    })
}

fn read_result(result: state::PartitionResult) -> CallResult {
    check_error_code(result.error_code, result.error_message)?;
    let batches = result.state_batches.iter().map(|batch| StateBatch {
        first: Offset(batch.first_offset),
        last: Offset(batch.last_offset),
        delivery_state: batch.delivery_state,
        delivery_count: batch.delivery_count,
    });
    Ok(ShareResponse::State(Some(Arc::new(ShareState {
        state_epoch: result.state_epoch,
        batches: batches.collect(),
        ..state_starting_at(result.start_offset)
    }))))
}

fn summary_result(result: summary::PartitionResult) -> CallResult {
    check_error_code(result.error_code, result.error_message)?;
    Ok(ShareResponse::State(Some(Arc::new(ShareState {
        state_epoch: result.state_epoch,
        leader_epoch: LeaderEpoch(result.leader_epoch),
        delivery_complete_count: result.delivery_complete_count,
        ..state_starting_at(result.start_offset)
    }))))
}

/// Returns a state with placeholders for the fields that a response does not carry.
pub(super) fn state_starting_at(start: i64) -> ShareState {
    ShareState {
        snapshot_epoch: 0,
        state_epoch: 0,
        leader_epoch: LeaderEpoch::NONE,
        start: Offset(start),
        delivery_complete_count: -1,
        batches: Vec::new(),
        created_at: Timestamp::NONE,
        written_at: Timestamp::NONE,
    }
}

fn empty_result(code: i16, message: Option<String>) -> CallResult {
    check_error_code(code, message).map(|()| ShareResponse::Done)
}

fn check_error_code(code: i16, message: Option<String>) -> Result<(), ShareStateError> {
    let code = ErrorCode(code);
    let message = message.unwrap_or_else(|| code.to_string());
    match code {
        ErrorCode::NONE => Ok(()),
        ErrorCode::NOT_COORDINATOR | ErrorCode::COORDINATOR_NOT_AVAILABLE | ErrorCode::COORDINATOR_LOAD_IN_PROGRESS => {
            Err(ShareStateError::NoCoordinator(message))
        }
        _ => Err(ShareStateError::Rejected { code, message }),
    }
}

fn group_id(calls: &[ShareCall]) -> String {
    let key = calls.first().and_then(ShareCall::key);
    key.map(|key| key.group.to_string()).unwrap_or_default()
}

/// Groups the calls' partition data by topic.
fn by_topic<P>(
    calls: &[ShareCall],
    partition: impl Fn(&ShareCall) -> Option<P>,
) -> impl Iterator<Item = (Uuid, Vec<P>)> {
    let mut topics: BTreeMap<Uuid, Vec<P>> = BTreeMap::new();
    for call in calls {
        if let (Some(key), Some(partition_data)) = (call.key(), partition(call)) {
            topics.entry(key.topic_id).or_default().push(partition_data);
        }
    }
    topics.into_iter()
}
