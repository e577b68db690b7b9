//! Error responses that need no coordinator state: request validation that precedes the coordinator lookup, and the
//! conversion of a request-level error into the matching response type.

use klamm_protocol::ErrorResponder;
use klamm_protocol::messages::consumer_group_describe_response::DescribedGroup as DescribedConsumerGroup;
use klamm_protocol::messages::delete_groups_response::DeletableGroupResult;
use klamm_protocol::messages::describe_groups_response::DescribedGroup;
use klamm_protocol::messages::leave_group_response::{LeaveGroupResponse, MemberResponse};
use klamm_protocol::messages::offset_fetch_response::OffsetFetchResponseGroup;
use klamm_protocol::messages::share_group_describe_response::DescribedGroup as DescribedShareGroup;
use klamm_protocol::messages::streams_group_describe_response::DescribedGroup as DescribedStreamsGroup;
use klamm_protocol::messages::{HeartbeatResponse, JoinGroupResponse, LeaveGroupRequest, SyncGroupResponse};
use klamm_types::ErrorCode;

use crate::{GroupCall, GroupCoordinatorConfig, GroupResponse, StreamsHeartbeatResult};

/// Validates a request, and returns the error response if no coordinator would accept it. The driver calls this first,
/// because Kafka runs these checks before it looks up the coordinator.
pub fn reject_if_invalid(api_version: i16, call: &GroupCall, config: &GroupCoordinatorConfig) -> Option<GroupResponse> {
    let error = match call {
        GroupCall::JoinGroup(request) if request.group_id.is_empty() => ErrorCode::INVALID_GROUP_ID,
        GroupCall::JoinGroup(request) => {
            let limits = config.session_timeout_ms_min..=config.session_timeout_ms_max;
            if limits.contains(&request.session_timeout_ms) {
                return None;
            }
            ErrorCode::INVALID_SESSION_TIMEOUT
        }
        GroupCall::SyncGroup(request) if request.group_id.is_empty() => ErrorCode::INVALID_GROUP_ID,
        GroupCall::Heartbeat(request) if request.group_id.is_empty() => ErrorCode::INVALID_GROUP_ID,
        GroupCall::LeaveGroup(request) if request.group_id.is_empty() => ErrorCode::INVALID_GROUP_ID,
        GroupCall::TxnOffsetCommit(request) if request.group_id.is_empty() => ErrorCode::INVALID_GROUP_ID,
        GroupCall::OffsetDelete(request) if request.group_id.is_empty() => ErrorCode::INVALID_GROUP_ID,
        GroupCall::ConsumerGroupHeartbeat(request) => {
            return crate::group::consumer::reject_if_invalid(request, api_version, config);
        }
        GroupCall::ShareGroupHeartbeat(request) => return crate::group::share::reject_if_invalid(request),
        GroupCall::StreamsGroupHeartbeat(request) => return crate::group::streams::reject_if_invalid(request),
        GroupCall::StreamsTopologyDescription(request) => {
            return crate::group::streams::reject_description_if_invalid(request, config);
        }
        GroupCall::AlterShareGroupOffsets(request) if request.group_id.is_empty() => ErrorCode::INVALID_GROUP_ID,
        GroupCall::DeleteShareGroupOffsets(request) if request.group_id.is_empty() => ErrorCode::INVALID_GROUP_ID,
        _ => return None,
    };
    Some(error_response(call, error))
}

/// Builds the response to `call` that reports `error` for every item in the request.
pub fn error_response(call: &GroupCall, error: ErrorCode) -> GroupResponse {
    match call {
        GroupCall::JoinGroup(request) => GroupResponse::JoinGroup(Box::new(JoinGroupResponse {
            member_id: request.member_id.clone(),
            ..join_error(error)
        })),
        GroupCall::SyncGroup(_) => GroupResponse::SyncGroup(sync_error(error).into()),
        GroupCall::Heartbeat(_) => GroupResponse::Heartbeat(heartbeat_response(error)),
        GroupCall::LeaveGroup(request) => GroupResponse::LeaveGroup(leave_error(request, error)),
        GroupCall::ConsumerGroupHeartbeat(request) => {
            GroupResponse::ConsumerGroupHeartbeat(default_error(&**request, error).into())
        }
        GroupCall::ShareGroupHeartbeat(request) => {
            GroupResponse::ShareGroupHeartbeat(default_error(&**request, error).into())
        }
        GroupCall::StreamsGroupHeartbeat(request) => {
            let response = default_error(&**request, error);
            GroupResponse::StreamsGroupHeartbeat(Box::new(StreamsHeartbeatResult {
                response,
                ..Default::default()
            }))
        }
        GroupCall::StreamsTopologyDescription(request) => {
            GroupResponse::StreamsTopologyDescription(default_error(&**request, error).into())
        }
        GroupCall::Rebalances(_) => GroupResponse::Rebalances(Err(error)),
        GroupCall::SharePartitions(_) => GroupResponse::SharePartitions(Err(error)),
        GroupCall::AlterShareGroupOffsets(request) => {
            GroupResponse::AlterShareGroupOffsets(default_error(&**request, error).into())
        }
        GroupCall::DeleteShareGroupOffsets(request) => {
            GroupResponse::DeleteShareGroupOffsets(default_error(&**request, error).into())
        }
        GroupCall::OffsetCommit(request) => GroupResponse::OffsetCommit(default_error(&**request, error)),
        GroupCall::TxnOffsetCommit(request) => GroupResponse::TxnOffsetCommit(default_error(&**request, error)),
        GroupCall::OffsetFetch { group, .. } => GroupResponse::OffsetFetch(OffsetFetchResponseGroup {
            group_id: group.group_id.clone(),
            error_code: error.0,
            ..Default::default()
        }),
        GroupCall::OffsetDelete(request) => GroupResponse::OffsetDelete(default_error(&**request, error)),
        GroupCall::ListGroups(request) => GroupResponse::ListGroups(default_error(&**request, error)),
        GroupCall::DeleteGroups(ids) => {
            let results = ids.iter().map(|id| DeletableGroupResult {
                group_id: id.clone(),
                error_code: error.0,
                ..Default::default()
            });
            GroupResponse::DeleteGroups(results.collect())
        }
        GroupCall::ConsumerGroupDescribe(_)
        | GroupCall::ShareGroupDescribe(_)
        | GroupCall::StreamsGroupDescribe { .. }
        | GroupCall::DescribeGroups(_) => describe_error(call, error),
        GroupCall::ShareStateChanged(_)
        | GroupCall::MetadataChanged(_)
        | GroupCall::Activate { .. }
        | GroupCall::TransactionEnded
        | GroupCall::Tick => GroupResponse::Done,
    }
}

/// Builds a describe response that reports `error` for each requested group.
fn describe_error(call: &GroupCall, error: ErrorCode) -> GroupResponse {
    match call {
        GroupCall::ConsumerGroupDescribe(ids) => {
            let described = ids.iter().map(|id| DescribedConsumerGroup {
                group_id: id.clone(),
                error_code: error.0,
                ..Default::default()
            });
            GroupResponse::ConsumerGroupDescribe(described.collect())
        }
        GroupCall::ShareGroupDescribe(ids) => {
            let described = ids.iter().map(|id| DescribedShareGroup {
                group_id: id.clone(),
                error_code: error.0,
                ..Default::default()
            });
            GroupResponse::ShareGroupDescribe(described.collect())
        }
        GroupCall::StreamsGroupDescribe { ids, .. } => {
            let described = ids.iter().map(|id| DescribedStreamsGroup {
                group_id: id.clone(),
                error_code: error.0,
                ..Default::default()
            });
            GroupResponse::StreamsGroupDescribe(described.collect())
        }
        GroupCall::DescribeGroups(ids) => {
            let described = ids.iter().map(|id| DescribedGroup {
                group_id: id.clone(),
                error_code: error.0,
                ..Default::default()
            });
            GroupResponse::DescribeGroups(described.collect())
        }
        _ => GroupResponse::Done,
    }
}

pub(crate) fn join_error(error: ErrorCode) -> JoinGroupResponse {
    JoinGroupResponse {
        error_code: error.0,
        ..Default::default()
    }
}

/// Builds a failed SyncGroup response. Classic clients do not handle `COORDINATOR_LOAD_IN_PROGRESS` in this response, so
/// they receive `REBALANCE_IN_PROGRESS` and rejoin (KAFKA-21468).
pub(crate) fn sync_error(error: ErrorCode) -> SyncGroupResponse {
    let is_loading = error == ErrorCode::COORDINATOR_LOAD_IN_PROGRESS;
    SyncGroupResponse {
        error_code: if is_loading {
            ErrorCode::REBALANCE_IN_PROGRESS.0
        } else {
            error.0
        },
        ..Default::default()
    }
}

/// Builds a failed Heartbeat response. While the coordinator is loading, the response reports success instead, so that the
/// member keeps consuming.
pub(crate) fn heartbeat_response(error: ErrorCode) -> HeartbeatResponse {
    let is_loading = error == ErrorCode::COORDINATOR_LOAD_IN_PROGRESS;
    HeartbeatResponse {
        error_code: if is_loading { ErrorCode::NONE.0 } else { error.0 },
        ..Default::default()
    }
}

/// Builds a failed LeaveGroup response. An unknown group is reported as `UNKNOWN_MEMBER_ID` for each member.
pub(crate) fn leave_error(request: &LeaveGroupRequest, error: ErrorCode) -> LeaveGroupResponse {
    if error != ErrorCode::UNKNOWN_MEMBER_ID {
        return LeaveGroupResponse {
            error_code: error.0,
            ..Default::default()
        };
    }
    let members = request.members.iter().map(|member| MemberResponse {
        member_id: member.member_id.clone(),
        group_instance_id: member.group_instance_id.clone(),
        error_code: error.0,
        ..Default::default()
    });
    LeaveGroupResponse {
        members: members.collect(),
        ..Default::default()
    }
}

pub(crate) fn default_error<R: ErrorResponder>(request: &R, error: ErrorCode) -> R::Response {
    request.error_response(*R::VALID_VERSIONS.end(), error)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_that_syncs_with_a_loading_coordinator_rejoins() {
        for (error, expected) in [
            (
                ErrorCode::COORDINATOR_LOAD_IN_PROGRESS,
                ErrorCode::REBALANCE_IN_PROGRESS,
            ),
            (ErrorCode::NOT_COORDINATOR, ErrorCode::NOT_COORDINATOR),
        ] {
            assert_eq!(sync_error(error).error_code, expected.0);
        }
    }
}
