//! StreamsGroupDescribe, versions 0 and 1 (KIP-1071).
//!
//! Version 1 adds the assignor and the topology description.

use klamm_coordinator::GroupCall;
use klamm_protocol::messages::StreamsGroupDescribeRequest;
use klamm_protocol::messages::streams_group_describe_response::{
    DescribedGroup, StreamsGroupDescribeResponse, TopologyDescription,
};
use klamm_types::ErrorCode;

use crate::authorization::{Access, Operation, Resource};
use crate::handlers::group_describe::describe_groups;
use crate::session::Session;

pub(crate) fn handle(
    session: &Session<'_>,
    mut request: StreamsGroupDescribeRequest,
) -> impl Future<Output = StreamsGroupDescribeResponse> + use<> {
    let is_served = session.serves_streams_groups();
    let with_description = request.include_topology_description;
    let call = |ids| GroupCall::StreamsGroupDescribe { ids, with_description };
    describe_groups!(session, request, is_served, call, StreamsGroupDescribe => StreamsGroupDescribeResponse)
}

/// Replaces a group's description with an error if the group uses a topic that the client may not describe.
fn hide_topics(access: &Access, group: &mut DescribedGroup) {
    let subtopologies = group.topology.iter().flat_map(|topology| &topology.subtopologies);
    let topics = subtopologies.flatten().flat_map(|subtopology| {
        let external = subtopology
            .source_topics
            .iter()
            .chain(&subtopology.repartition_sink_topics);
        let internal = subtopology.repartition_source_topics.iter();
        let internal = internal.chain(&subtopology.state_changelog_topics);
        external.chain(internal.map(|topic| &topic.name))
    });
    let described = group.topology_description.iter().flat_map(described_topics);
    if topics
        .chain(described)
        .any(|topic| !access.allows(Operation::Describe, Resource::Topic(topic)))
    {
        *group = DescribedGroup {
            group_id: std::mem::take(&mut group.group_id),
            error_code: ErrorCode::TOPIC_AUTHORIZATION_FAILED.0,
            error_message: Some(UNAUTHORIZED_TOPICS_MESSAGE.to_owned()),
            ..Default::default()
        };
    }
}

/// Returns the topics in a topology description, including sink topics, which the topology itself does not name.
fn described_topics(description: &TopologyDescription) -> impl Iterator<Item = &String> {
    let nodes = description
        .subtopologies
        .iter()
        .flat_map(|subtopology| &subtopology.nodes);
    let nodes = nodes.chain(description.global_stores.iter().map(|store| &store.source));
    nodes.flat_map(|node| node.source_topics.iter().chain(&node.sink_topic))
}

const UNAUTHORIZED_TOPICS_MESSAGE: &str =
    "The described group uses topics that the client is not authorized to describe.";

#[cfg(test)]
mod tests {
    use klamm_protocol::messages::streams_group_describe_response::{
        Subtopology, Topology, TopologyDescriptionNode, TopologyDescriptionSubtopology,
    };

    use super::*;

    #[test]
    fn a_group_with_an_unauthorized_topic_is_replaced_by_an_error() {
        let check = |access: Access, topics: &[&str], expected: ErrorCode| {
            let subtopology = Subtopology {
                source_topics: topics.iter().copied().map(str::to_owned).collect(),
                ..Default::default()
            };
            let mut described_group = DescribedGroup {
                group_id: "g".to_owned(),
                topology: Some(Topology {
                    subtopologies: Some(vec![subtopology]),
                    ..Default::default()
                }),
                ..Default::default()
            };
            hide_topics(&access, &mut described_group);
            assert_eq!(
                (described_group.group_id.as_str(), described_group.error_code),
                ("g", expected.0)
            );
            assert_eq!(described_group.topology.is_none(), expected != ErrorCode::NONE);
        };
        check(Access::Everything, &["secret"], ErrorCode::NONE);
        check(Access::Nothing, &[], ErrorCode::NONE);
        check(Access::Nothing, &["secret"], ErrorCode::TOPIC_AUTHORIZATION_FAILED);
    }

    #[test]
    fn an_unauthorized_topic_in_the_topology_description_hides_the_group() {
        let sink = TopologyDescriptionNode {
            sink_topic: Some("secret".to_owned()),
            ..Default::default()
        };
        let subtopology = TopologyDescriptionSubtopology {
            nodes: vec![sink],
            ..Default::default()
        };
        let mut described_group = DescribedGroup {
            topology_description: Some(TopologyDescription {
                subtopologies: vec![subtopology],
                ..Default::default()
            }),
            ..Default::default()
        };
        hide_topics(&Access::Nothing, &mut described_group);
        assert_eq!(
            ErrorCode(described_group.error_code),
            ErrorCode::TOPIC_AUTHORIZATION_FAILED
        );
        assert_eq!(described_group.topology_description, None);
    }
}
