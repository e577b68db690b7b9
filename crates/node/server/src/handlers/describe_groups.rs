//! DescribeGroups, versions 0 to 6.
//!
//! Version 3 adds authorized operations, and version 4 adds static members. Up to version 5, a nonexistent group is
//! reported with the state Dead. From version 6, it is reported as GROUP_ID_NOT_FOUND with a message. This API finds only
//! groups that use the classic protocol. As an extension to Kafka, a request can ask for the rebalances of a group of any type.

use klamm_coordinator::{GroupCall, GroupResponse, Rebalance};
use klamm_protocol::messages::describe_groups_response::DescribedGroup;
use klamm_protocol::messages::{DescribeGroupsRequest, DescribeGroupsResponse};
use klamm_protocol::private_tags::REBALANCES_TAG;
use klamm_types::ErrorCode;

use crate::authorization::{Operation, Resource, authorized_operations};
use crate::session::Session;

pub(crate) fn handle(
    session: &Session<'_>,
    request: DescribeGroupsRequest,
) -> impl Future<Output = DescribeGroupsResponse> + use<> {
    let wants_rebalances = request
        .unknown_tagged_fields
        .iter()
        .any(|(tag, _)| *tag == REBALANCES_TAG);
    let first = request.groups.first().filter(|_| wants_rebalances).cloned();
    let pending = match &first {
        Some(id) => session.call_groups([id.clone()], Operation::Describe, |_| GroupCall::Rebalances(id.clone())),
        None => session.call_groups(request.groups, Operation::Describe, GroupCall::DescribeGroups),
    };
    let access = session.call.access();
    async move {
        let mut response = DescribeGroupsResponse::default();
        for pending in pending {
            match pending.response().await {
                GroupResponse::DescribeGroups(groups) => response.groups.extend(groups),
                GroupResponse::Rebalances(result) => return report_rebalances(first.unwrap_or_default(), result),
                _ => {}
            }
        }
        if request.include_authorized_operations {
            for group in response.groups.iter_mut().filter(|group| group.error_code == 0) {
                group.authorized_operations =
                    authorized_operations::for_resource(&access, Resource::Group(&group.group_id));
            }
        }
        response
    }
}

fn report_rebalances(group_id: String, result: Result<Vec<Rebalance>, ErrorCode>) -> DescribeGroupsResponse {
    let convert = |rebalance: Rebalance| klamm_client::Rebalance {
        started_at: rebalance.started_at.0,
        duration_ms: rebalance.finished_at.map(|end| (end.0 - rebalance.started_at.0).max(0)),
        cause: rebalance.cause,
        member_id: rebalance.member_id,
        client_id: rebalance.client_id,
    };
    let group = DescribedGroup {
        group_id,
        error_code: result.as_ref().map_or_else(|error| error.0, |_| 0),
        ..Default::default()
    };
    let json = result
        .ok()
        .and_then(|all| serde_json::to_vec(&Vec::from_iter(all.into_iter().map(convert))).ok());
    DescribeGroupsResponse {
        groups: vec![group],
        unknown_tagged_fields: Vec::from_iter(json.map(|json| (REBALANCES_TAG, json.into()))),
        ..Default::default()
    }
}
