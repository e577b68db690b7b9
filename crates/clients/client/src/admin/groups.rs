//! Lists, describes and deletes groups of all types, and manages their offsets.

use std::collections::BTreeMap;

use klamm_protocol::messages::alter_share_group_offsets_request as alter;
use klamm_protocol::messages::alter_share_group_offsets_response::AlterShareGroupOffsetsResponse;
use klamm_protocol::messages::consumer_group_describe_request::ConsumerGroupDescribeRequest;
use klamm_protocol::messages::consumer_group_describe_response as consumer_response;
use klamm_protocol::messages::delete_groups_request::DeleteGroupsRequest;
use klamm_protocol::messages::delete_share_group_offsets_request as delete;
use klamm_protocol::messages::delete_share_group_offsets_response::DeleteShareGroupOffsetsResponse;
use klamm_protocol::messages::describe_groups_request::DescribeGroupsRequest;
use klamm_protocol::messages::describe_groups_response as classic_response;
use klamm_protocol::messages::describe_share_group_offsets_request as offsets;
use klamm_protocol::messages::describe_share_group_offsets_response::DescribeShareGroupOffsetsResponse;
use klamm_protocol::messages::list_groups_request::ListGroupsRequest;
use klamm_protocol::messages::list_groups_response::{ListGroupsResponse, ListedGroup};
use klamm_protocol::messages::offset_commit_request::OffsetCommitRequest;
use klamm_protocol::messages::offset_delete_request::{
    OffsetDeleteRequest, OffsetDeleteRequestPartition, OffsetDeleteRequestTopic,
};
use klamm_protocol::messages::share_group_describe_request::ShareGroupDescribeRequest;
use klamm_protocol::messages::share_group_describe_response::{DescribedGroup, ShareGroupDescribeResponse};
use klamm_protocol::messages::streams_group_describe_response as streams_response;
use klamm_protocol::messages::{
    ConsumerGroupDescribeResponse, DeleteGroupsResponse, DescribeGroupsResponse, OffsetDeleteResponse,
    StreamsGroupDescribeRequest, StreamsGroupDescribeResponse,
};
use klamm_protocol::private_tags::REBALANCES_TAG;
use klamm_types::{ErrorCode, TopicPartition};
use serde::{Deserialize, Serialize};

use super::offset_fetch::fetch_all_offsets;
use super::{Admin, AdminTransport, first_error_code, single_result};
use crate::consumer::EpochOffset;
use crate::offset_commit::{LAST_VERSION_BY_NAME, commit_error, commit_topics};
use crate::{ClientError, ClusterNode, CoordinatorKey, Target, decode_assignment};

/// A consumer group that uses either the classic or the consumer protocol.
#[derive(Clone, Debug)]
pub struct GroupDescription {
    pub coordinator: ClusterNode,
    pub state: String,
    /// The name of the assignor, or empty if none has been selected yet.
    pub assignor: String,
    pub members: Vec<MemberDescription>,
    /// The group epoch, or `None` for a classic group, which has no epochs.
    pub epoch: Option<i32>,
    pub assignment_epoch: Option<i32>,
}

#[derive(Clone, Debug)]
pub struct MemberDescription {
    pub id: String,
    pub instance_id: Option<String>,
    pub client_id: String,
    pub host: String,
    pub assignment: Vec<TopicPartition>,
    pub target_assignment: Vec<TopicPartition>,
    pub epoch: Option<i32>,
    /// Whether this member uses the KIP-848 consumer protocol rather than the classic protocol, or `None` if the broker
    /// does not report the member's protocol.
    pub is_upgraded: Option<bool>,
}

/// A committed offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CommittedOffset {
    pub offset: i64,
    pub leader_epoch: Option<i32>,
}

/// A share group's start offset and lag in one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShareOffset {
    pub start: i64,
    pub leader_epoch: Option<i32>,
    pub lag: Option<i64>,
}

/// A rebalance, which Klamm's coordinators report in a tagged field of DescribeGroups.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Rebalance {
    /// Milliseconds since the Unix epoch.
    pub started_at: i64,
    /// `None` while the rebalance is in progress.
    pub duration_ms: Option<i64>,
    pub cause: String,
    /// The member that has caused the rebalance, or an empty string.
    pub member_id: String,
    pub client_id: String,
}

impl Admin {
    /// Lists the groups on all brokers. The `states` and `types` filters are sent to the brokers and applied there.
    pub async fn list_groups(&self, states: &[String], types: &[String]) -> Result<Vec<ListedGroup>, ClientError> {
        let request = ListGroupsRequest {
            states_filter: states.to_vec(),
            types_filter: types.to_vec(),
            ..Default::default()
        };
        let mut groups = Vec::new();
        for node in self.client.nodes().await? {
            let code = |r: &ListGroupsResponse| ErrorCode(r.error_code);
            let response = self.call("listGroups", Target::Node(node.id), &request, code).await?;
            ClientError::check(response.error_code, None)?;
            groups.extend(response.groups);
        }
        Ok(groups)
    }

    /// Finds a group's coordinator.
    pub async fn group_coordinator(&self, group: &str) -> Result<ClusterNode, ClientError> {
        self.client.coordinator(CoordinatorKey::Group(group)).await
    }

    /// Describes a consumer group with ConsumerGroupDescribe, falling back to the classic protocol's DescribeGroups.
    pub async fn describe_group(&self, group: &str) -> Result<GroupDescription, ClientError> {
        let coordinator = self.group_coordinator(group).await?;
        match self.describe_consumer_group(group).await {
            Ok(described) => Ok(consumer_group_description(coordinator, described)),
            Err(
                ClientError::UnsupportedVersion { .. }
                | ClientError::Code {
                    code: ErrorCode::GROUP_ID_NOT_FOUND | ErrorCode::UNSUPPORTED_VERSION,
                    ..
                },
            ) => {
                let described = self.describe_classic_group(group).await?;
                Ok(classic_group_description(coordinator, described))
            }
            Err(error) => Err(error),
        }
    }
}

impl<T: AdminTransport> Admin<T> {
    /// Describes a group that uses the consumer protocol (KIP-848).
    pub async fn describe_consumer_group(&self, group: &str) -> Result<consumer_response::DescribedGroup, ClientError> {
        let request = ConsumerGroupDescribeRequest {
            group_ids: vec![group.to_owned()],
            ..Default::default()
        };
        let code = |r: &ConsumerGroupDescribeResponse| first_error_code(&r.groups, |group| group.error_code);
        let response = self.client.call_coordinator(group, &request, i16::MAX, code).await?;
        let described = single_result(response.groups)?;
        ClientError::check(described.error_code, described.error_message.as_deref())?;
        Ok(described)
    }

    /// Describes a group that uses the classic protocol.
    pub async fn describe_classic_group(&self, group: &str) -> Result<classic_response::DescribedGroup, ClientError> {
        let request = DescribeGroupsRequest {
            groups: vec![group.to_owned()],
            ..Default::default()
        };
        let code = |r: &DescribeGroupsResponse| first_error_code(&r.groups, |group| group.error_code);
        let response = self.client.call_coordinator(group, &request, i16::MAX, code).await?;
        let described = single_result(response.groups)?;
        ClientError::check(described.error_code, described.error_message.as_deref())?;
        Ok(described)
    }

    /// Returns the rebalances of a group of any type, newest first, or `None` if its coordinator keeps no history.
    pub async fn rebalances(&self, group: &str) -> Result<Option<Vec<Rebalance>>, ClientError> {
        let request = DescribeGroupsRequest {
            groups: vec![group.to_owned()],
            unknown_tagged_fields: vec![(REBALANCES_TAG, Default::default())],
            ..Default::default()
        };
        let code = |r: &DescribeGroupsResponse| first_error_code(&r.groups, |group| group.error_code);
        let response = self.client.call_coordinator(group, &request, i16::MAX, code).await?;
        let field = response
            .unknown_tagged_fields
            .iter()
            .find(|(tag, _)| *tag == REBALANCES_TAG);
        Ok(field.and_then(|(_, json)| serde_json::from_slice(json).ok()))
    }

    /// Describes a streams group. The topology description is included only if the caller requests it, because the broker
    /// has to get the description from a plugin.
    pub async fn describe_streams_group(
        &self,
        group: &str,
        include_topology: bool,
    ) -> Result<streams_response::DescribedGroup, ClientError> {
        let request = StreamsGroupDescribeRequest {
            group_ids: vec![group.to_owned()],
            include_topology_description: include_topology,
            ..Default::default()
        };
        let code = |r: &StreamsGroupDescribeResponse| first_error_code(&r.groups, |group| group.error_code);
        let response = self.client.call_coordinator(group, &request, i16::MAX, code).await?;
        let described = single_result(response.groups)?;
        ClientError::check(described.error_code, described.error_message.as_deref())?;
        Ok(described)
    }

    /// Returns all offsets that a group has committed. Partitions without a committed offset are omitted.
    pub async fn committed_offsets(
        &self,
        group: &str,
    ) -> Result<BTreeMap<TopicPartition, CommittedOffset>, ClientError> {
        let committed = self.committed_with_metadata(group).await?;
        Ok(committed
            .into_iter()
            .map(|(tp, (committed, _))| (tp, committed))
            .collect())
    }

    /// Like [`Self::committed_offsets`], but includes each offset's metadata.
    pub async fn committed_with_metadata(
        &self,
        group: &str,
    ) -> Result<BTreeMap<TopicPartition, (CommittedOffset, String)>, ClientError> {
        let fetched = fetch_all_offsets(&self.client, group).await?;
        ClientError::check(fetched.error_code, None)?;
        let mut committed = BTreeMap::new();
        for topic in fetched.topics {
            for partition in topic
                .partitions
                .into_iter()
                .filter(|partition| partition.committed_offset >= 0)
            {
                ClientError::check(partition.error_code, None)?;
                let epoch = partition.committed_leader_epoch;
                let offset = CommittedOffset {
                    offset: partition.committed_offset,
                    leader_epoch: (epoch >= 0).then_some(epoch),
                };
                committed.insert(
                    TopicPartition::new(&topic.name, partition.partition_index),
                    (offset, partition.metadata.unwrap_or_default()),
                );
            }
        }
        Ok(committed)
    }

    /// Commits offsets for a group without members.
    pub async fn alter_offsets(&self, group: &str, offsets: &BTreeMap<TopicPartition, i64>) -> Result<(), ClientError> {
        let offsets = offsets.iter().map(|(tp, offset)| (tp, *offset, String::new()));
        self.commit_offsets(group, offsets.collect(), None).await
    }

    /// Commits offsets with metadata for a group that has no members. The offsets are retained for `retention_ms`, which
    /// defaults to the brokers' offset retention time.
    pub async fn commit_offsets(
        &self,
        group: &str,
        offsets: Vec<(&TopicPartition, i64, String)>,
        retention_ms: Option<i64>,
    ) -> Result<(), ClientError> {
        let (retention_time_ms, version) = match retention_ms {
            Some(ms) => (ms, OFFSET_RETENTION_VERSION),
            None => (-1, LAST_VERSION_BY_NAME),
        };
        let offsets = offsets
            .into_iter()
            .map(|(tp, offset, metadata)| (tp, EpochOffset { offset, epoch: -1 }, metadata));
        let request = OffsetCommitRequest {
            group_id: group.to_owned(),
            retention_time_ms,
            topics: commit_topics(offsets.collect()),
            ..Default::default()
        };
        let response = self
            .client
            .call_coordinator(group, &request, version, commit_error)
            .await?;
        let mut partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
        partitions.try_for_each(|partition| ClientError::check(partition.error_code, None))
    }

    /// Deletes committed offsets and returns the outcome for each partition.
    pub async fn delete_offsets(
        &self,
        group: &str,
        partitions: &[TopicPartition],
    ) -> Result<BTreeMap<TopicPartition, ErrorCode>, ClientError> {
        let partition = |partition_index| OffsetDeleteRequestPartition { partition_index };
        let topics = TopicPartition::by_topic(partitions).into_iter();
        let topics = topics.map(|(name, indexes)| OffsetDeleteRequestTopic {
            name: name.to_string(),
            partitions: indexes.into_iter().map(partition).collect(),
        });
        let request = OffsetDeleteRequest {
            group_id: group.to_owned(),
            topics: topics.collect(),
        };
        let code = |r: &OffsetDeleteResponse| ErrorCode(r.error_code);
        let response = self.client.call_coordinator(group, &request, i16::MAX, code).await?;
        ClientError::check(response.error_code, None)?;
        let outcomes = response.topics.into_iter().flat_map(|topic| {
            let name = topic.name;
            topic.partitions.into_iter().map(move |partition| {
                let tp = TopicPartition::new(&name, partition.partition_index);
                (tp, ErrorCode(partition.error_code))
            })
        });
        Ok(outcomes.collect())
    }

    pub async fn delete_group(&self, group: &str) -> Result<(), ClientError> {
        let request = DeleteGroupsRequest {
            groups_names: vec![group.to_owned()],
            ..Default::default()
        };
        let code = |r: &DeleteGroupsResponse| first_error_code(&r.results, |result| result.error_code);
        let response = self.client.call_coordinator(group, &request, i16::MAX, code).await?;
        let result = single_result(response.results)?;
        ClientError::check(result.error_code, result.error_message.as_deref())
    }

    pub async fn describe_share_group(&self, group: &str) -> Result<DescribedGroup, ClientError> {
        let request = ShareGroupDescribeRequest {
            group_ids: vec![group.to_owned()],
            ..Default::default()
        };
        let code = |r: &ShareGroupDescribeResponse| first_error_code(&r.groups, |group| group.error_code);
        let response = self.client.call_coordinator(group, &request, i16::MAX, code).await?;
        let described = single_result(response.groups)?;
        ClientError::check(described.error_code, described.error_message.as_deref())?;
        Ok(described)
    }

    /// Returns the offsets of all partitions of a share group, with `None` for a partition that has no start offset yet.
    pub async fn share_group_offsets(
        &self,
        group: &str,
    ) -> Result<BTreeMap<TopicPartition, Option<ShareOffset>>, ClientError> {
        let request = offsets::DescribeShareGroupOffsetsRequest {
            groups: vec![offsets::DescribeShareGroupOffsetsRequestGroup {
                group_id: group.to_owned(),
                topics: None,
                ..Default::default()
            }],
            ..Default::default()
        };
        let code = |r: &DescribeShareGroupOffsetsResponse| first_error_code(&r.groups, |group| group.error_code);
        let response = self.client.call_coordinator(group, &request, i16::MAX, code).await?;
        let described = single_result(response.groups)?;
        ClientError::check(described.error_code, described.error_message.as_deref())?;
        let mut by_partition = BTreeMap::new();
        for topic in described.topics {
            for partition in topic.partitions {
                let offset = ShareOffset {
                    start: partition.start_offset,
                    leader_epoch: Some(partition.leader_epoch).filter(|epoch| *epoch >= 0),
                    lag: Some(partition.lag).filter(|lag| *lag >= 0),
                };
                let has_start_offset = partition.error_code == 0 && partition.start_offset >= 0;
                let tp = TopicPartition::new(&topic.topic_name, partition.partition_index);
                by_partition.insert(tp, has_start_offset.then_some(offset));
            }
        }
        Ok(by_partition)
    }

    /// Sets the start offsets of a share group that has no members.
    pub async fn alter_share_group_offsets(
        &self,
        group: &str,
        start_offsets: &BTreeMap<TopicPartition, i64>,
    ) -> Result<(), ClientError> {
        let mut topics: BTreeMap<&str, Vec<alter::AlterShareGroupOffsetsRequestPartition>> = BTreeMap::new();
        for (tp, start_offset) in start_offsets {
            let partitions = topics.entry(tp.topic.as_str()).or_default();
            partitions.push(alter::AlterShareGroupOffsetsRequestPartition {
                partition_index: tp.partition.0,
                start_offset: *start_offset,
                ..Default::default()
            });
        }
        let topics = topics
            .into_iter()
            .map(|(name, partitions)| alter::AlterShareGroupOffsetsRequestTopic {
                topic_name: name.to_owned(),
                partitions,
                ..Default::default()
            });
        let request = alter::AlterShareGroupOffsetsRequest {
            group_id: group.to_owned(),
            topics: topics.collect(),
            ..Default::default()
        };
        let code = |r: &AlterShareGroupOffsetsResponse| ErrorCode(r.error_code);
        let response = self.client.call_coordinator(group, &request, i16::MAX, code).await?;
        ClientError::check(response.error_code, response.error_message.as_deref())?;
        let mut partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
        partitions.try_for_each(|p| ClientError::check(p.error_code, p.error_message.as_deref()))
    }

    /// Deletes a share group's offsets for `topics`, and returns the outcome for each topic.
    pub async fn delete_share_group_offsets(
        &self,
        group: &str,
        topics: &[String],
    ) -> Result<BTreeMap<String, Result<(), ClientError>>, ClientError> {
        let topics = topics.iter().map(|name| delete::DeleteShareGroupOffsetsRequestTopic {
            topic_name: name.clone(),
            ..Default::default()
        });
        let request = delete::DeleteShareGroupOffsetsRequest {
            group_id: group.to_owned(),
            topics: topics.collect(),
            ..Default::default()
        };
        let code = |r: &DeleteShareGroupOffsetsResponse| ErrorCode(r.error_code);
        let response = self.client.call_coordinator(group, &request, i16::MAX, code).await?;
        ClientError::check(response.error_code, response.error_message.as_deref())?;
        let outcomes = response.responses.into_iter().map(|topic| {
            let outcome = ClientError::check(topic.error_code, topic.error_message.as_deref());
            (topic.topic_name, outcome)
        });
        Ok(outcomes.collect())
    }
}

fn classic_group_description(coordinator: ClusterNode, group: classic_response::DescribedGroup) -> GroupDescription {
    let members = group.members.into_iter().map(|member| MemberDescription {
        id: member.member_id,
        instance_id: member.group_instance_id,
        client_id: member.client_id,
        host: member.client_host,
        assignment: decode_assignment(&member.member_assignment),
        target_assignment: Vec::new(),
        epoch: None,
        is_upgraded: None,
    });
    GroupDescription {
        coordinator,
        state: group.group_state,
        assignor: group.protocol_data,
        members: members.collect(),
        epoch: None,
        assignment_epoch: None,
    }
}

fn consumer_group_description(coordinator: ClusterNode, group: consumer_response::DescribedGroup) -> GroupDescription {
    let partitions = |assignment: &consumer_response::Assignment| {
        let topics = assignment.topic_partitions.iter();
        topics
            .flat_map(|topic| {
                topic
                    .partitions
                    .iter()
                    .map(|p| TopicPartition::new(&topic.topic_name, *p))
            })
            .collect()
    };
    let members = group.members.iter().map(|member| MemberDescription {
        id: member.member_id.clone(),
        instance_id: member.instance_id.clone(),
        client_id: member.client_id.clone(),
        host: member.client_host.clone(),
        assignment: partitions(&member.assignment),
        target_assignment: partitions(&member.target_assignment),
        epoch: Some(member.member_epoch),
        is_upgraded: match member.member_type {
            CLASSIC_MEMBER => Some(false),
            CONSUMER_MEMBER => Some(true),
            _ => None,
        },
    });
    GroupDescription {
        coordinator,
        members: members.collect(),
        state: group.group_state,
        assignor: group.assignor_name,
        epoch: Some(group.group_epoch),
        assignment_epoch: Some(group.assignment_epoch),
    }
}

/// The last OffsetCommit version with a retention time.
const OFFSET_RETENTION_VERSION: i16 = 4;
const CLASSIC_MEMBER: i8 = 0;
const CONSUMER_MEMBER: i8 = 1;
