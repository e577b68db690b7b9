//! ShareGroupDescribe, version 1 (KIP-932).

use klamm_coordinator::GroupCall;
use klamm_protocol::messages::ShareGroupDescribeRequest;
use klamm_protocol::messages::share_group_describe_response::{DescribedGroup, ShareGroupDescribeResponse};
use klamm_types::ErrorCode;

use crate::authorization::{Access, Operation, Resource};
use crate::handlers::consumer_group_describe::UNAUTHORIZED_TOPICS_MESSAGE;
use crate::handlers::group_describe::describe_groups;
use crate::session::Session;

pub(crate) fn handle(
    session: &Session<'_>,
    mut request: ShareGroupDescribeRequest,
) -> impl Future<Output = ShareGroupDescribeResponse> + use<> {
    let is_served = session.serves_share_groups();
    let call = GroupCall::ShareGroupDescribe;
    describe_groups!(session, request, is_served, call, ShareGroupDescribe => ShareGroupDescribeResponse)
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
