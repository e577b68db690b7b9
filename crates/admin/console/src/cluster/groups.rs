//! Describes one group of any type through its coordinator: members, assignments, committed offsets and, for a streams
//! group, its topology. Also deletes groups.

use klamm_client::{
    ClientError, GroupPosition, Rebalance, UnreadByPosition, decode_assignment, fetch_positions,
    list_coordinator_groups,
};
use klamm_coordinator_runtime::{GROUP_METADATA_TOPIC, coordinator_partition};
use klamm_protocol::messages::streams_group_describe_response as streams;
use klamm_types::{ErrorCode, NodeId, TopicPartition};

use super::{BrokerAdmin, Cluster};
use crate::failure::Failure;
use crate::visitor::Visitor;

pub(crate) struct Group {
    pub(crate) id: String,
    pub(crate) coordinator: NodeId,
    /// The group type: `classic`, `consumer`, `share` or `streams`.
    pub(crate) kind: String,
    pub(crate) state: String,
    pub(crate) details: GroupDetails,
    pub(crate) members: Vec<Member>,
    /// The group's positions, sorted by topic and partition.
    pub(crate) positions: Vec<GroupPosition>,
    /// Whether topics were removed from this description because the visitor may not describe them.
    pub(crate) has_hidden_topics: bool,
    /// Whether the members use a hidden topic. The protocol then describes the members only for a classic group.
    pub(crate) has_hidden_members: bool,
}

/// The properties that only some group types have.
#[derive(Default)]
pub(crate) struct GroupDetails {
    pub(crate) epoch: Option<i32>,
    /// The group epoch for which the target assignment was computed.
    pub(crate) assignment_epoch: Option<i32>,
    pub(crate) assignor: Option<String>,
    pub(crate) topology: Option<streams::Topology>,
    /// The processors of the topology, if the application has sent them and the broker stores them (KIP-1331).
    pub(crate) topology_description: Option<streams::TopologyDescription>,
}

#[derive(Default)]
pub(crate) struct Member {
    pub(crate) id: String,
    pub(crate) instance_id: Option<String>,
    pub(crate) client_id: String,
    pub(crate) host: String,
    pub(crate) rack: Option<String>,
    pub(crate) epoch: Option<i32>,
    pub(crate) subscription: Vec<String>,
    pub(crate) assignment: Vec<TopicPartition>,
    /// The tasks and the process of a streams member.
    pub(crate) streams: Option<streams::Member>,
}

/// Builds a [`Member`] with the fields that all four group types have, in different structs, and with the given fields.
macro_rules! member {
    ($member:expr, $($field:ident: $value:expr),+ $(,)?) => {
        Member {
            id: $member.member_id.clone(),
            client_id: $member.client_id.clone(),
            host: $member.client_host.clone(),
            $($field: $value,)+
            ..Member::default()
        }
    };
}

impl Cluster {
    pub(crate) async fn group(&self, id: &str) -> Result<Group, Failure> {
        let missing = || Failure::not_found(format!("Group {id} does not exist."));
        // Avoid FindCoordinator, which would create the offsets topic if it does not exist.
        let offsets = self.topic(GROUP_METADATA_TOPIC).map_err(|_| missing())?;
        let partition = coordinator_partition(id, i32::try_from(offsets.partitions.len()).unwrap_or(i32::MAX));
        let registration = offsets
            .partition(partition)
            .filter(|registration| registration.has_leader());
        let coordinator = registration.map(|registration| registration.leader).ok_or_else(|| {
            Failure::unavailable(format!(
                "This group has no coordinator: partition {partition} of {GROUP_METADATA_TOPIC} has no leader."
            ))
        })?;
        let mut listed = list_coordinator_groups(&self.brokers, coordinator.0).await?.into_iter();
        let Some(listed) = listed.find(|group| group.group_id == id) else {
            // ListGroups silently omits groups that are not loaded or not authorized, so send DescribeGroups to find out
            // why the group is missing.
            return Err(match self.admin_for(coordinator).describe_classic_group(id).await {
                Err(ClientError::Code { code, .. })
                    if code.is_retriable() || code == ErrorCode::GROUP_AUTHORIZATION_FAILED =>
                {
                    code.into()
                }
                Ok(_) | Err(ClientError::Code { .. }) => missing(),
                Err(error) => error.into(),
            });
        };
        let kind = listed.group_type.to_lowercase();
        let admin = self.admin_for(coordinator);
        let (details, mut members) = describe(&admin, &kind, id).await?;
        members.sort_by(|a, b| a.id.cmp(&b.id));
        members.iter_mut().for_each(|member| member.assignment.sort());
        let mut positions = fetch_positions(&self.brokers, coordinator.0, std::slice::from_ref(&listed)).await?;
        positions.sort();
        Ok(Group {
            id: listed.group_id,
            state: listed.group_state,
            coordinator,
            kind,
            details,
            members,
            positions,
            has_hidden_topics: false,
            has_hidden_members: false,
        })
    }

    pub(crate) async fn unread(&self, positions: &[GroupPosition]) -> UnreadByPosition {
        self.brokers.find_unread_records(positions).await
    }

    /// Returns the partitions of the groups' topics that have no position.
    pub(crate) fn find_uncommitted(&self, positions: &[GroupPosition]) -> Vec<GroupPosition> {
        GroupPosition::find_uncommitted(positions, |name| {
            self.topic(name).map_or(0, |topic| topic.partitions.len())
        })
    }

    pub(crate) async fn rebalances(&self, group: &Group) -> Result<Option<Vec<Rebalance>>, Failure> {
        Ok(self.admin_for(group.coordinator).rebalances(&group.id).await?)
    }

    /// Deletes a group that has no members, with its offsets.
    pub(crate) async fn delete_group(&self, group: &Group) -> Result<(), Failure> {
        Ok(self.admin_for(group.coordinator).delete_group(&group.id).await?)
    }
}

impl Group {
    /// Removes the topics that the visitor may not describe. A topology is removed entirely if it has such a topic.
    pub(crate) fn hide_topics_from(&mut self, visitor: &Visitor) {
        let mut assigned = self.members.iter().flat_map(|member| &member.assignment);
        self.has_hidden_members = self.kind != "classic"
            && !(assigned.all(|partition| visitor.sees_topic(&partition.topic))
                && self.details.topics().all(|topic| visitor.sees_topic(topic)));
        let mut has_hidden_topics = false;
        let mut is_visible = |topic: &str| {
            let is_visible = visitor.sees_topic(topic);
            has_hidden_topics |= !is_visible;
            is_visible
        };
        self.positions.retain(|position| is_visible(&position.partition.topic));
        for member in &mut self.members {
            member.subscription.retain(|topic| is_visible(topic));
            member.assignment.retain(|partition| is_visible(&partition.topic));
        }
        if !self.details.topics().all(|topic| is_visible(topic)) {
            (self.details.topology, self.details.topology_description) = (None, None);
        }
        self.has_hidden_topics = has_hidden_topics;
    }
}

impl GroupDetails {
    pub(crate) fn subtopologies(&self) -> &[streams::Subtopology] {
        let topology = self.topology.as_ref();
        topology
            .and_then(|topology| topology.subtopologies.as_deref())
            .unwrap_or_default()
    }

    /// Yields every topic that the topology or its description names.
    fn topics(&self) -> impl Iterator<Item = &String> {
        let configured = self.subtopologies().iter().flat_map(|subtopology| {
            let internal = subtopology
                .repartition_source_topics
                .iter()
                .chain(&subtopology.state_changelog_topics);
            let named = subtopology
                .source_topics
                .iter()
                .chain(&subtopology.repartition_sink_topics);
            named.chain(internal.map(|topic| &topic.name))
        });
        let nodes = self.topology_description.iter().flat_map(|description| {
            let global_sources = description.global_stores.iter().map(|store| &store.source);
            description
                .subtopologies
                .iter()
                .flat_map(|subtopology| &subtopology.nodes)
                .chain(global_sources)
        });
        configured.chain(nodes.flat_map(|node| node.source_topics.iter().chain(&node.sink_topic)))
    }
}

type Description = Result<(GroupDetails, Vec<Member>), ClientError>;

pub(super) async fn describe(admin: &BrokerAdmin<'_>, kind: &str, id: &str) -> Description {
    match kind {
        "consumer" => describe_consumer_group(admin, id).await,
        "share" => describe_share_group(admin, id).await,
        "streams" => describe_streams_group(admin, id).await,
        _ => describe_classic_group(admin, id).await,
    }
}

async fn describe_classic_group(admin: &BrokerAdmin<'_>, id: &str) -> Description {
    let group = admin.describe_classic_group(id).await?;
    // Decode assignments only for consumers. Other protocol types, such as Kafka Connect, do not assign partitions.
    let is_consumer = group.protocol_type == "consumer";
    let members = group.members.iter().map(|member| {
        member!(member,
            instance_id: member.group_instance_id.clone(),
            assignment: decode_assignment(if is_consumer { &member.member_assignment } else { &[] }),
        )
    });
    let details = GroupDetails {
        assignor: Some(group.protocol_data.clone()),
        ..GroupDetails::default()
    };
    Ok((details, members.collect()))
}

async fn describe_consumer_group(admin: &BrokerAdmin<'_>, id: &str) -> Description {
    let group = admin.describe_consumer_group(id).await?;
    let members = group.members.iter().map(|member| {
        let topics = member.assignment.topic_partitions.iter();
        member!(member,
            instance_id: member.instance_id.clone(),
            rack: member.rack_id.clone(),
            epoch: Some(member.member_epoch),
            subscription: member.subscribed_topic_names.clone(),
            assignment: topics.flat_map(|topic| partitions(&topic.topic_name, &topic.partitions)).collect(),
        )
    });
    let details = GroupDetails {
        epoch: Some(group.group_epoch),
        assignment_epoch: Some(group.assignment_epoch),
        assignor: Some(group.assignor_name.clone()),
        ..GroupDetails::default()
    };
    Ok((details, members.collect()))
}

async fn describe_share_group(admin: &BrokerAdmin<'_>, id: &str) -> Description {
    let group = admin.describe_share_group(id).await?;
    let members = group.members.iter().map(|member| {
        let topics = member.assignment.topic_partitions.iter();
        member!(member,
            rack: member.rack_id.clone(),
            epoch: Some(member.member_epoch),
            subscription: member.subscribed_topic_names.clone(),
            assignment: topics.flat_map(|topic| partitions(&topic.topic_name, &topic.partitions)).collect(),
        )
    });
    let details = GroupDetails {
        epoch: Some(group.group_epoch),
        assignment_epoch: Some(group.assignment_epoch),
        assignor: Some(group.assignor_name.clone()),
        ..GroupDetails::default()
    };
    Ok((details, members.collect()))
}

async fn describe_streams_group(admin: &BrokerAdmin<'_>, id: &str) -> Description {
    let group = match admin.describe_streams_group(id, true).await {
        // A coordinator before Kafka 4.4 has no request version with topology descriptions.
        Err(ClientError::Encode { .. } | ClientError::UnsupportedVersion { .. }) => {
            admin.describe_streams_group(id, false).await?
        }
        described => described?,
    };
    let members = group.members.iter().map(|member| {
        member!(member,
            instance_id: member.instance_id.clone(),
            rack: member.rack_id.clone(),
            epoch: Some(member.member_epoch),
            assignment: task_partitions(&group, member),
            streams: Some(member.clone()),
        )
    });
    let members = members.collect();
    let details = GroupDetails {
        epoch: Some(group.group_epoch),
        assignment_epoch: Some(group.assignment_epoch),
        assignor: group.assignor_name,
        topology: group.topology,
        topology_description: group.topology_description,
    };
    Ok((details, members))
}

fn partitions<'a>(topic: &'a str, indexes: &'a [i32]) -> impl Iterator<Item = TopicPartition> + 'a {
    indexes.iter().map(move |index| TopicPartition::new(topic, *index))
}

/// Returns the partitions of a Streams member. Each task reads its partition of every source topic of its subtopology.
fn task_partitions(group: &streams::DescribedGroup, member: &streams::Member) -> Vec<TopicPartition> {
    let subtopologies = group
        .topology
        .iter()
        .flat_map(|topology| topology.subtopologies.iter().flatten());
    let mut assigned = Vec::new();
    for subtopology in subtopologies {
        let tasks = member.assignment.active_tasks.iter();
        for tasks in tasks.filter(|tasks| tasks.subtopology_id == subtopology.subtopology_id) {
            let repartitioned = subtopology.repartition_source_topics.iter().map(|topic| &topic.name);
            let sources = subtopology.source_topics.iter().chain(repartitioned);
            assigned.extend(sources.flat_map(|topic| partitions(topic, &tasks.partitions)));
        }
    }
    assigned
}
