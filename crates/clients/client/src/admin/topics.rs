//! Creates, extends, deletes, lists and describes topics.

use std::collections::BTreeMap;

use klamm_protocol::messages::create_partitions_request::{CreatePartitionsRequest, CreatePartitionsTopic};
use klamm_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig, CreateTopicsRequest};
use klamm_protocol::messages::create_topics_response::CreatableTopicResult;
use klamm_protocol::messages::delete_topics_request::{DeleteTopicState, DeleteTopicsRequest};
use klamm_protocol::messages::describe_topic_partitions_request as partitions_request;
use klamm_protocol::messages::describe_topic_partitions_response::{
    DescribeTopicPartitionsResponsePartition, DescribeTopicPartitionsResponseTopic,
};
use klamm_protocol::messages::metadata_response::MetadataResponseTopic;
use klamm_protocol::messages::{CreatePartitionsResponse, CreateTopicsResponse, DeleteTopicsResponse};
use klamm_types::{ErrorCode, Uuid};

use super::{Admin, AdminTransport, first_error_code, single_result};
use crate::{ClientError, Target};

#[derive(Clone, Debug)]
pub struct TopicDescription {
    pub name: String,
    pub id: Uuid,
    /// The partitions, sorted by ID.
    pub partitions: Vec<PartitionDescription>,
}

#[derive(Clone, Debug)]
pub struct PartitionDescription {
    pub index: i32,
    pub leader: Option<i32>,
    pub replicas: Vec<i32>,
    pub isr: Vec<i32>,
    /// The eligible leader replicas (KIP-966), or `None` if the cluster does not report them.
    pub elr: Option<Vec<i32>>,
    pub last_known_elr: Option<Vec<i32>>,
}

/// The name of each topic with the outcome of its deletion.
type DeletionResults = Vec<(String, Result<(), ClientError>)>;

/// Returns the specification of a topic with the cluster's default partition count and replication factor.
pub fn new_topic(name: &str, configs: &[(&str, &str)]) -> CreatableTopic {
    let config = |(name, value): &(&str, &str)| CreatableTopicConfig {
        name: (*name).to_owned(),
        value: Some((*value).to_owned()),
        ..Default::default()
    };
    CreatableTopic {
        name: name.to_owned(),
        num_partitions: -1,
        replication_factor: -1,
        configs: configs.iter().map(config).collect(),
        ..Default::default()
    }
}

/// Returns the specification of a topic that stores a service's state in one partition with up to three replicas.
/// `brokers_count` must include fenced brokers, so that an outage does not reduce the replication factor permanently.
pub fn new_state_topic(name: &str, brokers_count: usize, configs: &[(&str, &str)]) -> CreatableTopic {
    let replicas = brokers_count.min(3);
    let shared = [
        ("cleanup.policy", "compact"),
        ("unclean.leader.election.enable", "false"),
        ("min.insync.replicas", if replicas == 3 { "2" } else { "1" }),
    ];
    CreatableTopic {
        num_partitions: 1,
        replication_factor: replicas as i16,
        ..new_topic(name, &[&shared, configs].concat())
    }
}

/// Builds a CreateTopics request. This function is public so that a broker can send the request over its own controller
/// channel.
pub fn create_topics_request(topics: Vec<CreatableTopic>, timeout_ms: i32) -> CreateTopicsRequest {
    CreateTopicsRequest {
        topics,
        timeout_ms,
        ..Default::default()
    }
}

impl<T: AdminTransport> Admin<T> {
    /// Creates a topic. [`new_topic`] builds the specification.
    pub async fn create_topic(&self, topic: CreatableTopic) -> Result<(), ClientError> {
        self.create_and_describe_topic(topic).await.map(drop)
    }

    /// Like [`Self::create_topic`], but returns the topic's size and configs. They are missing without DescribeConfigs on it.
    pub async fn create_and_describe_topic(&self, topic: CreatableTopic) -> Result<CreatableTopicResult, ClientError> {
        let request = create_topics_request(vec![topic], self.timeout_ms);
        let code = |r: &CreateTopicsResponse| first_error_code(&r.topics, |topic| topic.error_code);
        let response = self.call("createTopics", Target::Controller, &request, code).await?;
        let result = single_result(response.topics)?;
        ClientError::check(result.error_code, result.error_message.as_deref()).map(|()| result)
    }

    /// Creates a topic unless it exists. Returns whether this call created it.
    pub async fn create_topic_if_missing(&self, topic: CreatableTopic) -> Result<bool, ClientError> {
        match self.create_topic(topic).await {
            Err(error) if error.code() == Some(ErrorCode::TOPIC_ALREADY_EXISTS) => Ok(false),
            outcome => outcome.map(|()| true),
        }
    }

    /// Increases the partition counts of topics. Returns the first error if any topic fails.
    pub async fn create_partitions(&self, topics: Vec<CreatePartitionsTopic>) -> Result<(), ClientError> {
        if topics.is_empty() {
            return Ok(());
        }
        let request = CreatePartitionsRequest {
            topics,
            timeout_ms: self.timeout_ms,
            ..Default::default()
        };
        let code = |r: &CreatePartitionsResponse| first_error_code(&r.results, |topic| topic.error_code);
        let response = self
            .call("createPartitions", Target::Controller, &request, code)
            .await?;
        let mut results = response.results.iter();
        results.try_for_each(|result| ClientError::check(result.error_code, result.error_message.as_deref()))
    }

    /// Deletes topics by name and returns the outcome for each.
    pub async fn delete_topics(&self, names: &[String]) -> Result<DeletionResults, ClientError> {
        let topic = |name: &String| DeleteTopicState {
            name: Some(name.clone()),
            ..Default::default()
        };
        match self.send_topic_deletions(names.iter().map(topic).collect(), &[]).await {
            // Kafka before 2.8 has only a list of names (KIP-516).
            Err(ClientError::Encode { .. }) => self.send_topic_deletions(Vec::new(), names).await,
            result => result,
        }
    }

    /// Deletes a topic by ID, so that a recreated topic of the same name is not deleted by mistake.
    pub async fn delete_topic_by_id(&self, topic_id: Uuid) -> Result<(), ClientError> {
        let topic = DeleteTopicState {
            topic_id,
            ..Default::default()
        };
        let results = self.send_topic_deletions(vec![topic], &[]).await?;
        results.into_iter().try_for_each(|(_, outcome)| outcome)
    }

    async fn send_topic_deletions(
        &self,
        topics: Vec<DeleteTopicState>,
        names: &[String],
    ) -> Result<DeletionResults, ClientError> {
        let request = DeleteTopicsRequest {
            topics,
            topic_names: names.to_vec(),
            timeout_ms: self.timeout_ms,
            ..Default::default()
        };
        let code = |r: &DeleteTopicsResponse| first_error_code(&r.responses, |topic| topic.error_code);
        let response = self.call("deleteTopics", Target::Controller, &request, code).await?;
        let outcomes = response.responses.into_iter().map(|topic| {
            let outcome = ClientError::check(topic.error_code, topic.error_message.as_deref());
            (topic.name.unwrap_or_default(), outcome)
        });
        Ok(outcomes.collect())
    }
}

impl Admin {
    /// Returns all topics, sorted by name. Each entry also indicates whether the topic is internal.
    pub async fn list_topics(&self) -> Result<Vec<MetadataResponseTopic>, ClientError> {
        let mut topics = self
            .client
            .metadata(None)
            .await
            .map_err(|error| error.with_call_name("listTopics"))?
            .topics;
        topics.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(topics)
    }

    /// Describes topics with all their partitions, in the requested order. `page_size` limits the partitions per response.
    pub async fn describe_topics(
        &self,
        names: &[String],
        page_size: i32,
    ) -> Result<Vec<TopicDescription>, ClientError> {
        if names.is_empty() {
            return Ok(Vec::new());
        }
        match self.describe_topic_partitions(names, page_size).await {
            Err(ClientError::UnsupportedVersion { .. }) => {}
            result => return result,
        }
        let response = self.client.metadata(Some(names)).await?;
        let topics = response.topics.into_iter().map(|topic| {
            ClientError::check(topic.error_code, None)?;
            let mut partitions: Vec<PartitionDescription> = topic
                .partitions
                .into_iter()
                .map(|p| PartitionDescription {
                    index: p.partition_index,
                    leader: (p.leader_id >= 0).then_some(p.leader_id),
                    replicas: p.replica_nodes,
                    isr: p.isr_nodes,
                    elr: None,
                    last_known_elr: None,
                })
                .collect();
            partitions.sort_by_key(|p| p.index);
            Ok(TopicDescription {
                name: topic.name.unwrap_or_default(),
                id: topic.topic_id,
                partitions,
            })
        });
        topics.collect()
    }

    async fn describe_topic_partitions(
        &self,
        names: &[String],
        page_size: i32,
    ) -> Result<Vec<TopicDescription>, ClientError> {
        let mut descriptions: BTreeMap<String, TopicDescription> = BTreeMap::new();
        let topic = |name: &String| partitions_request::TopicRequest {
            name: name.clone(),
            ..Default::default()
        };
        let mut request = partitions_request::DescribeTopicPartitionsRequest {
            topics: names.iter().map(topic).collect(),
            response_partition_limit: page_size,
            ..Default::default()
        };
        loop {
            let response = self
                .call("describeTopics", Target::Any, &request, |_| ErrorCode::NONE)
                .await?;
            for topic in response.topics {
                ClientError::check(topic.error_code, None)?;
                add_partitions(&mut descriptions, topic);
            }
            let Some(cursor) = response.next_cursor else { break };
            request.topics.retain(|topic| topic.name >= cursor.topic_name);
            request.cursor = Some(partitions_request::Cursor {
                topic_name: cursor.topic_name,
                partition_index: cursor.partition_index,
                ..Default::default()
            });
        }
        Ok(names.iter().filter_map(|name| descriptions.remove(name)).collect())
    }
}

fn add_partitions(descriptions: &mut BTreeMap<String, TopicDescription>, topic: DescribeTopicPartitionsResponseTopic) {
    let name = topic.name.unwrap_or_default();
    let description = descriptions.entry(name.clone()).or_insert_with(|| TopicDescription {
        name,
        id: topic.topic_id,
        partitions: Vec::new(),
    });
    let describe = |p: DescribeTopicPartitionsResponsePartition| PartitionDescription {
        index: p.partition_index,
        leader: (p.leader_id >= 0).then_some(p.leader_id),
        replicas: p.replica_nodes,
        isr: p.isr_nodes,
        elr: Some(p.eligible_leader_replicas.unwrap_or_default()),
        last_known_elr: Some(p.last_known_elr.unwrap_or_default()),
    };
    description
        .partitions
        .extend(topic.partitions.into_iter().map(describe));
    description.partitions.sort_by_key(|p| p.index);
}
