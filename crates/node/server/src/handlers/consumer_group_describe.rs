//! ConsumerGroupDescribe, versions 0 and 1 (KIP-848).
//!
//! Version 1 adds each member's type. This API finds only consumer groups; DescribeGroups describes classic groups.

use klamm_coordinator::GroupCall;
use klamm_protocol::messages::ConsumerGroupDescribeRequest;
use klamm_protocol::messages::consumer_group_describe_response::{
    Assignment, ConsumerGroupDescribeResponse, DescribedGroup,
};
use klamm_types::ErrorCode;

use crate::authorization::{Access, Operation, Resource};
use crate::handlers::group_describe::describe_groups;
use crate::session::Session;

pub(crate) fn handle(
    session: &Session<'_>,
    mut request: ConsumerGroupDescribeRequest,
) -> impl Future<Output = ConsumerGroupDescribeResponse> + use<> {
    let is_served = session.serves_consumer_groups();
    let call = GroupCall::ConsumerGroupDescribe;
    describe_groups!(session, request, is_served, call, ConsumerGroupDescribe => ConsumerGroupDescribeResponse)
}

/// Replaces a group's description with an error if the group is assigned a topic that the client may not describe.
fn hide_topics(access: &Access, group: &mut DescribedGroup) {
    let is_hidden = |topic: &str| !access.allows(Operation::Describe, Resource::Topic(topic));
    let has_hidden_topic = |assignment: &Assignment| {
        let mut topics = assignment.topic_partitions.iter();
        topics.any(|topic| is_hidden(&topic.topic_name))
    };
    let mut members = group.members.iter();
    if members.any(|member| has_hidden_topic(&member.assignment) || has_hidden_topic(&member.target_assignment)) {
        *group = DescribedGroup {
            group_id: std::mem::take(&mut group.group_id),
            error_code: ErrorCode::TOPIC_AUTHORIZATION_FAILED.0,
            error_message: Some(UNAUTHORIZED_TOPICS_MESSAGE.to_owned()),
            ..Default::default()
        };
    }
}

pub(super) const UNAUTHORIZED_TOPICS_MESSAGE: &str =
    "The group has described topic(s) that the client is not authorized to describe.";

#[cfg(test)]
mod tests {
    use klamm_protocol::messages::consumer_group_describe_response::{Member, TopicPartitions};

    use super::*;

    #[test]
    fn a_group_with_an_unauthorized_topic_is_replaced_by_an_error() {
        let group = |topics: Vec<TopicPartitions>| DescribedGroup {
            group_id: "g".to_owned(),
            members: vec![Member {
                target_assignment: Assignment {
                    topic_partitions: topics,
                    ..Default::default()
                },
                ..Default::default()
            }],
            ..Default::default()
        };
        let check = |access: Access, topics: Vec<TopicPartitions>, expected: ErrorCode| {
            let mut described_group = group(topics);
            hide_topics(&access, &mut described_group);
            assert_eq!(
                (described_group.group_id.as_str(), described_group.error_code),
                ("g", expected.0)
            );
            assert_eq!(described_group.members.is_empty(), expected != ErrorCode::NONE);
        };
        check(Access::Everything, vec![TopicPartitions::default()], ErrorCode::NONE);
        check(Access::Nothing, Vec::new(), ErrorCode::NONE);
        check(
            Access::Nothing,
            vec![TopicPartitions::default()],
            ErrorCode::TOPIC_AUTHORIZATION_FAILED,
        );
    }
}
