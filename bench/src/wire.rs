//! Sends the Kafka requests that the benchmark needs but the load generator does not support.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use klamm_builders::requests;
use klamm_protocol::Request;
use klamm_protocol::messages::create_topics_request::{CreatableTopic, CreateTopicsRequest};
use klamm_protocol::messages::describe_cluster_request::DescribeClusterRequest;
use klamm_protocol::messages::describe_quorum_response;
use klamm_protocol::messages::produce_request::ProduceRequest;
use klamm_records::{BatchBuilder, BatchSpec};
use klamm_testkit::{ConnectionOptions, decode_response};
use klamm_types::{ErrorCode, Timestamp};

const OPTIONS: ConnectionOptions = ConnectionOptions {
    client_id: "bench",
    connect_timeout: None,
    // The timeout is long because a node that is loading many partitions may accept a connection long before it responds.
    request_timeout: Duration::from_secs(180),
};
/// A Produce version that identifies topics by name rather than by ID.
const PRODUCE_VERSION: i16 = 9;
const CREATE_TOPICS_VERSION: i16 = 7;
const DELETE_TOPICS_VERSION: i16 = 6;
const DESCRIBE_QUORUM_VERSION: i16 = 1;
const DESCRIBE_CONFIGS_VERSION: i16 = 4;
const ALTER_CONFIGS_VERSION: i16 = 1;
const FIND_COORDINATOR_VERSION: i16 = 4;
const TOPIC_RESOURCE: i8 = 2;

#[derive(Debug)]
pub(crate) struct Connection(klamm_testkit::Connection);

impl Connection {
    pub(crate) fn open(port: u16) -> Result<Self> {
        OPTIONS.connect(port).map(Self)
    }

    pub(crate) fn create_topic(&mut self, topic: &str, partitions: i32) -> Result<ErrorCode> {
        self.create_topics(&[topic.to_owned()], partitions, 1)
    }

    /// Creates topics in one request. Returns the first error code, or `NONE`.
    pub(crate) fn create_topics(&mut self, names: &[String], partitions: i32, replicas: i16) -> Result<ErrorCode> {
        let topic = |name: &String| requests::new_topic(name, partitions, replicas);
        self.create_topics_from_specs(names.iter().map(topic).collect())
    }

    /// Like [`Self::create_topics`], with a full specification of each topic.
    pub(crate) fn create_topics_from_specs(&mut self, topics: Vec<CreatableTopic>) -> Result<ErrorCode> {
        let request = CreateTopicsRequest {
            topics,
            timeout_ms: 60_000,
            ..CreateTopicsRequest::default()
        };
        let response = self.call(&request, CREATE_TOPICS_VERSION)?;
        ensure!(
            response.topics.len() == request.topics.len(),
            "the CreateTopics response has a different number of topics"
        );
        let codes = response.topics.iter().map(|topic| ErrorCode(topic.error_code));
        Ok(codes
            .into_iter()
            .find(|code| !code.is_none())
            .unwrap_or(ErrorCode::NONE))
    }

    pub(crate) fn delete_topic(&mut self, topic: &str) -> Result<ErrorCode> {
        let request = requests::delete_topic(topic, 30_000);
        let response = self.call(&request, DELETE_TOPICS_VERSION)?;
        let topic = response
            .responses
            .first()
            .context("the DeleteTopics response has no topic")?;
        Ok(ErrorCode(topic.error_code))
    }

    /// Returns the number of unfenced brokers.
    pub(crate) fn count_brokers(&mut self) -> Result<usize> {
        Ok(self.call(&DescribeClusterRequest::default(), 0)?.brokers.len())
    }

    /// Returns the quorum state, or `None` if the connected node is not the active controller.
    pub(crate) fn describe_quorum(&mut self) -> Result<Option<describe_quorum_response::PartitionData>> {
        let request = requests::describe_quorum("__cluster_metadata");
        let mut response = self.call(&request, DESCRIBE_QUORUM_VERSION)?;
        let partition = response.topics.pop().and_then(|mut topic| topic.partitions.pop());
        Ok(partition.filter(|partition| ErrorCode(partition.error_code).is_none()))
    }

    /// Returns a topic's configuration value, or `None` if the topic or key does not exist.
    pub(crate) fn topic_config(&mut self, topic: &str, name: &str) -> Result<Option<String>> {
        let mut request = requests::describe_configs(TOPIC_RESOURCE, topic);
        request.resources[0].configuration_keys = Some(vec![name.to_owned()]);
        let mut response = self.call(&request, DESCRIBE_CONFIGS_VERSION)?;
        let config = response.results.pop().and_then(|mut result| result.configs.pop());
        Ok(config.and_then(|config| config.value))
    }

    /// Sends FindCoordinator, which triggers the creation of `__consumer_offsets`.
    pub(crate) fn find_coordinator(&mut self, group: &str) -> Result<()> {
        let request = requests::find_coordinator(0, group);
        self.call(&request, FIND_COORDINATOR_VERSION).map(|_| ())
    }

    pub(crate) fn set_topic_configs(&mut self, topic: &str, configs: &[(&str, &str)]) -> Result<()> {
        let config = |(name, value): &(&str, &str)| requests::config_change(name, 0, Some(*value));
        let request = requests::alter_configs(TOPIC_RESOURCE, topic, configs.iter().map(config).collect());
        let response = self.call(&request, ALTER_CONFIGS_VERSION)?;
        let code = ErrorCode(
            response
                .responses
                .first()
                .context("the IncrementalAlterConfigs response has no topic")?
                .error_code,
        );
        ensure!(code.is_none(), "IncrementalAlterConfigs of {topic}: {code}");
        Ok(())
    }

    /// Sends a frame from [`produce_frame`] and returns the partition's error code.
    pub(crate) fn produce(&mut self, frame: &[u8]) -> Result<ErrorCode> {
        let response = decode_response::<ProduceRequest>(PRODUCE_VERSION, &self.0.exchange(frame)?)?;
        let partition = response
            .responses
            .first()
            .and_then(|topic| topic.partition_responses.first());
        Ok(ErrorCode(
            partition.context("the Produce response has no partition")?.error_code,
        ))
    }

    pub(crate) fn call<R: Request>(&mut self, request: &R, version: i16) -> Result<R::Response> {
        self.0.call(version, request)
    }
}

/// Builds a Produce request with acks=all and a single record.
pub(crate) fn produce_frame(topic: &str, partition: i32, value: &[u8]) -> Result<Vec<u8>> {
    let mut batch = BatchBuilder::new(BatchSpec::default());
    let now = SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis();
    batch.push(Timestamp(i64::try_from(now)?), None, Some(value));
    produce_batch_frame(topic, partition, batch.build())
}

/// Builds a Produce request with acks=all for an encoded batch.
pub(crate) fn produce_batch_frame(topic: &str, partition: i32, batch: Vec<u8>) -> Result<Vec<u8>> {
    let request = requests::produce(topic, partition, batch, -1, 30_000);
    OPTIONS.encode_request(PRODUCE_VERSION, &request)
}
