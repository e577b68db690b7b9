//! ShareGroupDescribe, version 1 (KIP-932).

use klamm_coordinator::{GroupCall, GroupResponse};
use klamm_protocol::ErrorResponder;
use klamm_protocol::messages::ShareGroupDescribeRequest;
use klamm_protocol::messages::share_group_describe_response::{DescribedGroup, ShareGroupDescribeResponse};
use klamm_types::ErrorCode;

use crate::authorization::{Access, Operation, Resource, authorized_operations};
use crate::handlers::consumer_group_describe::UNAUTHORIZED_TOPICS_MESSAGE;
use crate::request::EntryBudget;
use crate::session::Session;

pub(crate) fn handle(
    session: &Session<'_>,
    mut request: ShareGroupDescribeRequest,
) -> impl Future<Output = ShareGroupDescribeResponse> + use<> {
    let (mut response, mut pending) = (ShareGroupDescribeResponse::default(), Vec::new());
    if session.serves_share_groups() {
        let (invalid, valid): (Vec<_>, Vec<_>) = request.group_ids.drain(..).partition(String::is_empty);
        let invalid = invalid.into_iter().map(|group_id| DescribedGroup {
            group_id,
            error_code: ErrorCode::INVALID_GROUP_ID.0,
            ..Default::default()
        });
        response.groups = invalid.collect();
        pending = session.call_groups(valid, Operation::Describe, GroupCall::ShareGroupDescribe);
    } else {
        response = request.error_response(session.call.version, ErrorCode::UNSUPPORTED_VERSION);
    }
    let access = session.call.access();
    async move {
        for pending in pending {
            if let GroupResponse::ShareGroupDescribe(groups) = pending.response().await {
                response.groups.extend(groups);
            }
        }
        let mut budget = EntryBudget::default();
        for group in &mut response.groups {
            budget.spend(1 + group.members.len()).await;
            if !access.is_unrestricted() {
                hide_topics(&access, group);
            }
            if request.include_authorized_operations && group.error_code == 0 {
                group.authorized_operations =
                    authorized_operations::for_resource(&access, Resource::Group(&group.group_id));
            }
        }
        response
    }
}

/// Replaces a group's description with an error if the group is assigned a topic that the client may not describe.
fn hide_topics(access: &Access, group: &mut DescribedGroup) {
    let members = group.members.iter();
    let mut topics = members.flat_map(|member| &member.assignment.topic_partitions);
    if topics.any(|topic| !access.allows(Operation::Describe, Resource::Topic(&topic.topic_name))) {
        *group = DescribedGroup {
            group_id: std::mem::take(&mut group.group_id),
            error_code: ErrorCode::TOPIC_AUTHORIZATION_FAILED.0,
            error_message: Some(UNAUTHORIZED_TOPICS_MESSAGE.to_owned()),
            ..Default::default()
        };
    }
}
