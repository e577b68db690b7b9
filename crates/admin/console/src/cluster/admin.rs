//! Admin operations: creating, extending, emptying and deleting topics, describing and altering configurations, and
//! producing one record.
//!
//! A method that makes a change waits, up to a short timeout, until this broker's metadata reflects the change, so that the
//! next page shows the new state.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use klamm_channels::BrokerChannels;
use klamm_client::{ClientError, PartitionClient, resource_type};
use klamm_config::keys;
use klamm_io::time;
use klamm_metadata::{ConfigResource, MetadataImage, ResourceType, TopicImage};
use klamm_protocol::ApiKey;
use klamm_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use klamm_protocol::messages::create_topics_request::CreatableTopic;
use klamm_protocol::messages::delete_records_request::{
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic,
};
use klamm_protocol::messages::describe_configs_response::DescribeConfigsResourceResult;
use klamm_record_text::{SampleDepth, SampledTopic, TopicSample};
use klamm_records::{BatchBuilder, BatchSpec, RecordHeader};
use klamm_server::AuditedConsoleChange;
use klamm_types::{ErrorCode, NodeId, PartitionId, Timestamp, Uuid};

use super::user::quota_exceeded;
use super::{Cluster, READ_TIMEOUT, TIMEOUT_MS};
use crate::failure::Failure;
use crate::render::count;
use crate::visitor::Permission;

pub(crate) struct NewRecord<'a> {
    /// The target partition. If it is `None`, the topic's partitioner chooses it, or chance if there is no key.
    pub(crate) partition: Option<i32>,
    pub(crate) key: Option<&'a [u8]>,
    pub(crate) value: Option<&'a [u8]>,
    pub(crate) headers: Vec<RecordHeader<'a>>,
}

impl Cluster {
    pub(crate) async fn create_topic(&self, topic: CreatableTopic) -> Result<(), Failure> {
        let name = topic.name.clone();
        self.controller_admin()?.create_topic(topic).await?;
        self.wait_for_metadata(|image| image.topics.get_by_name(&name).is_some())
            .await
    }

    pub(crate) async fn extend_topic(&self, name: &str, count: i32) -> Result<(), Failure> {
        let topic = CreatePartitionsTopic {
            name: name.to_owned(),
            count,
            assignments: None,
            ..Default::default()
        };
        self.controller_admin()?.create_partitions(vec![topic]).await?;
        let last = PartitionId(count.saturating_sub(1));
        self.wait_for_metadata(|image| {
            image
                .topics
                .get_by_name(name)
                .is_none_or(|topic| topic.partition(last).is_some())
        })
        .await
    }

    /// Deletes a topic by ID, so that a recreated topic of the same name is not deleted by mistake.
    pub(crate) async fn delete_topic(&self, topic_id: Uuid) -> Result<(), Failure> {
        self.controller_admin()?.delete_topic_by_id(topic_id).await?;
        self.wait_for_metadata(|image| image.topics.get(topic_id).is_none())
            .await
    }

    /// Deletes all records of a topic up to the current high watermarks. Returns the partitions for which that failed.
    pub(crate) async fn empty_topic(&self, topic: &TopicImage) -> BTreeMap<i32, Failure> {
        let mut by_leader = BTreeMap::<NodeId, Vec<i32>>::new();
        let mut failures = BTreeMap::new();
        for partition in topic.partitions.keys() {
            match leader_of(topic, partition.0) {
                Ok(leader) => by_leader.entry(leader).or_default().push(partition.0),
                Err(failure) => failures.extend([(partition.0, failure)]),
            }
        }
        let deletions = by_leader
            .into_iter()
            .map(|(leader, partitions)| self.delete_records(topic, leader, partitions));
        failures.extend(join_all(deletions).await.into_iter().flatten());
        failures
    }

    async fn delete_records(&self, topic: &TopicImage, leader: NodeId, partitions: Vec<i32>) -> Vec<(i32, Failure)> {
        let up_to_high_watermark = |index: &i32| DeleteRecordsPartition {
            partition_index: *index,
            offset: -1,
            ..Default::default()
        };
        let request = DeleteRecordsRequest {
            topics: vec![DeleteRecordsTopic {
                name: topic.name.to_string(),
                partitions: partitions.iter().map(up_to_high_watermark).collect(),
                ..Default::default()
            }],
            timeout_ms: TIMEOUT_MS,
            ..Default::default()
        };
        match self.brokers.send(leader, &request).await {
            Ok(response) => {
                let results = response.topics.iter().flat_map(|topic| &topic.partitions);
                results
                    .filter_map(|result| Some((result.partition_index, Failure::check(result.error_code, None).err()?)))
                    .collect()
            }
            Err(error) => {
                let failure = Failure::from(error);
                partitions.into_iter().map(|index| (index, failure.clone())).collect()
            }
        }
    }

    /// Describes a resource's configuration. A broker's configuration is requested from that broker.
    pub(crate) async fn configs(
        &self,
        resource: &ConfigResource,
    ) -> Result<Vec<DescribeConfigsResourceResult>, Failure> {
        let admin = match (resource.kind, resource.name.parse()) {
            (ResourceType::Broker, Ok(broker)) => self.admin_for(NodeId(broker)),
            _ => self.admin()?,
        };
        Ok(admin.describe_configs(resource.kind.id(), &resource.name, true).await?)
    }

    /// Sets a topic configuration key. `None` removes the override, so that the broker's default applies.
    pub(crate) async fn alter_config(&self, topic: &str, key: &str, value: Option<&str>) -> Result<(), Failure> {
        self.controller_admin()?
            .alter_config(resource_type::TOPIC, topic, key, value)
            .await?;
        let resource = ConfigResource::topic(topic);
        self.wait_for_metadata(|image| image.configs.get(&resource, key) == value)
            .await
    }

    /// Produces one record with acks=all and returns its partition and offset.
    pub(crate) async fn produce(&self, topic: &TopicImage, record: NewRecord<'_>) -> Result<(i32, i64), Failure> {
        let partitions = topic.partitions.len();
        let index = match (record.partition, record.key) {
            (Some(partition), _) => partition,
            (None, Some(key)) if partitions > 1 => {
                let placed = self
                    .sample(topic, SampleDepth::Keys)
                    .await?
                    .placement
                    .place(key, None, partitions);
                placed.map_err(|reason| {
                    Failure::invalid(format!(
                        "The key's partition in this topic is unknown: {reason}. Enter it."
                    ))
                })?
            }
            (None, _) => self.io.random.below(partitions as u64) as i32,
        };
        let client = self.partition_client(topic, index)?;
        let mut batch = BatchBuilder::new(BatchSpec::default());
        batch.push_with_headers(Timestamp(self.now()), record.key, record.value, &record.headers);
        let batch = batch.build();
        let batch_bytes = batch.len();
        if let Some(user) = &self.visitor.client {
            user.charge_produce(batch_bytes)
                .map_err(|throttle| quota_exceeded(keys::quota::PRODUCER_BYTE_RATE.name(), throttle))?;
        }
        let requester = self.visitor.requester();
        let event =
            requester.map(|requester| AuditedConsoleChange::produce(&self.audit, requester, &topic.name, index));
        let result = client.produce(batch, TIMEOUT_MS).await?;
        let result =
            result.ok_or_else(|| Failure::unavailable("The leader's response contains no result for the record."))?;
        if let Some(event) = event {
            event.complete_produce(ErrorCode(result.error_code), result.base_offset);
        }
        if result.error_code == ErrorCode::MESSAGE_TOO_LARGE.0
            && self.visitor.may(Permission::DescribeTopicConfigs(&topic.name))
        {
            return Err(Failure::invalid(format!(
                "The record is too large: it takes {} bytes, and the topic's max.message.bytes is {}. Nothing was written.",
                count(batch_bytes),
                count(self.topic_config(&topic.name).get(keys::topic::MAX_MESSAGE_BYTES))
            )));
        }
        let record_error = result
            .record_errors
            .first()
            .and_then(|error| error.batch_index_error_message.as_deref());
        Failure::check(result.error_code, record_error.or(result.error_message.as_deref()))?;
        Ok((index, result.base_offset))
    }

    /// Reads the topic's newest records, which show how its keys are partitioned and encoded.
    pub(crate) async fn sample(&self, topic: &TopicImage, depth: SampleDepth) -> Result<TopicSample, Failure> {
        let leaders = topic
            .partitions
            .values()
            .map(|partition| partition.has_leader().then_some(partition.leader.0));
        let sampled = SampledTopic {
            brokers: &self.brokers,
            name: &topic.name,
            id: topic.id,
            leaders: leaders.collect(),
        };
        let sample = time::timeout(READ_TIMEOUT, Box::pin(sampled.read(depth))).await;
        let sample = sample.unwrap_or(Err(ClientError::RequestTimeout { api: ApiKey::Fetch }));
        sample.map_err(|error| {
            let reason = Failure::from(error).reason;
            Failure::unavailable(format!(
                "Nothing was written, because the topic's keys cannot be read. {reason}"
            ))
        })
    }

    /// Returns a client for a partition, or an error if the partition does not exist or has no leader.
    pub(super) fn partition_client<'a>(
        &'a self,
        topic: &'a TopicImage,
        partition: i32,
    ) -> Result<PartitionClient<'a, BrokerChannels>, Failure> {
        Ok(PartitionClient {
            brokers: &self.brokers,
            leader: leader_of(topic, partition)?.0,
            topic: &topic.name,
            topic_id: topic.id,
            partition,
        })
    }

    pub(super) async fn wait_for_metadata(&self, has_change: impl Fn(&MetadataImage) -> bool) -> Result<(), Failure> {
        let _ = time::timeout(
            METADATA_WAIT_MAX,
            self.metadata.wait_until(|published| has_change(&published.image)),
        )
        .await;
        Ok(())
    }
}

pub(crate) fn leader_of(topic: &TopicImage, partition: i32) -> Result<NodeId, Failure> {
    let name = &topic.name;
    match topic.partition(PartitionId(partition)) {
        Some(registration) if registration.has_leader() => Ok(registration.leader),
        Some(_) => Err(Failure::unavailable(format!(
            "Partition {partition} of {name} has no leader."
        ))),
        None => Err(Failure::not_found(format!(
            "{name} has no partition {partition}; its highest partition is {}.",
            topic.partitions.len().saturating_sub(1)
        ))),
    }
}

const METADATA_WAIT_MAX: Duration = Duration::from_secs(2);
