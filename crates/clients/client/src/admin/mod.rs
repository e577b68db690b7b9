//! Admin operations, shared by the tools and the console.
//!
//! Each operation builds its request, names its destination and checks the error codes of the response. The
//! [`AdminTransport`] decides how the request gets there: a [`Client`] finds the destination and retries, and a
//! [`SingleBroker`] sends it once to a broker that the caller has chosen. Operations that need the cluster's metadata
//! exist only for a [`Client`].

mod configs;
mod groups;
mod offset_fetch;
mod replicas;
mod security;
mod topics;
mod transport;

use std::time::Duration;

use klamm_protocol::Request;
use klamm_protocol::messages::describe_quorum_request::{self, DescribeQuorumRequest};
use klamm_protocol::messages::describe_quorum_response::{self, DescribeQuorumResponse};
use klamm_protocol::messages::{
    ApiVersionsRequest, ApiVersionsResponse, DescribeClusterRequest, DescribeClusterResponse,
};
use klamm_protocol::private_tags::ELECTION_WAIT_TAG;
use klamm_types::ErrorCode;

use crate::{BrokerSender, Client, ClientError, EndpointKind, Target};

pub use configs::resource_type;
pub use groups::{CommittedOffset, GroupDescription, MemberDescription, Rebalance, ShareOffset};
pub use replicas::{Reassignment, Replica, ReplicaDirectories};
pub use security::{scram_salt, scram_upsertion};
pub use topics::{PartitionDescription, TopicDescription, create_topics_request, new_state_topic, new_topic};
pub use transport::{AdminTransport, SingleBroker};

/// An admin client, like Kafka's `Admin`.
#[derive(Clone, Debug)]
pub struct Admin<T = Client> {
    pub client: T,
    /// The time that the controller is given to complete a change.
    timeout_ms: i32,
}

/// The state of the metadata quorum, as its leader reports it.
#[derive(Clone, Debug)]
pub struct QuorumDescription {
    pub partition: describe_quorum_response::PartitionData,
    /// The endpoints of the voters.
    pub nodes: Vec<describe_quorum_response::Node>,
}

impl<'a, B: BrokerSender> Admin<SingleBroker<'a, B>> {
    /// Creates an admin client that sends every request to `broker`, without retries. `timeout_ms` is the time that the
    /// controller is given to complete a change.
    pub fn for_broker(brokers: &'a B, broker: i32, timeout_ms: i32) -> Self {
        Self {
            client: SingleBroker { brokers, broker },
            timeout_ms,
        }
    }
}

impl Admin {
    pub fn new(client: Client) -> Self {
        Self {
            client,
            timeout_ms: DEFAULT_TIMEOUT_MS,
        }
    }

    /// Returns a node's API versions and feature levels. `name` is the name of the call, as for [`Self::call`].
    pub async fn api_versions(&self, name: &str, target: Target) -> Result<ApiVersionsResponse, ClientError> {
        let request = ApiVersionsRequest {
            client_software_name: "klamm".to_owned(),
            client_software_version: env!("CARGO_PKG_VERSION").to_owned(),
            ..Default::default()
        };
        let response = self.call(name, target, &request, |r| ErrorCode(r.error_code)).await?;
        ClientError::check(response.error_code, None)?;
        Ok(response)
    }
}

impl<T: AdminTransport> Admin<T> {
    /// Sends a request for which `Admin` has no dedicated method. `name` is the name of the call in Kafka's admin client,
    /// and appears in the message of a timeout error. `error_code` extracts the response's error code, which determines
    /// whether the request is retried.
    pub async fn call<R: Request + Sync>(
        &self,
        name: &str,
        target: Target,
        request: &R,
        error_code: impl Fn(&R::Response) -> ErrorCode,
    ) -> Result<R::Response, ClientError> {
        let response = self.client.call_node(target, request, error_code).await;
        response.map_err(|error| error.with_call_name(name))
    }

    pub async fn describe_cluster(&self, include_fenced: bool) -> Result<DescribeClusterResponse, ClientError> {
        let request = DescribeClusterRequest {
            endpoint_type: match self.client.endpoint_kind() {
                EndpointKind::Brokers => 1,
                EndpointKind::Controllers => 2,
            },
            include_fenced_brokers: include_fenced,
            ..DescribeClusterRequest::default()
        };
        let code = |r: &DescribeClusterResponse| ErrorCode(r.error_code);
        let response = self.call("listNodes", Target::Any, &request, code).await?;
        ClientError::check(response.error_code, response.error_message.as_deref())?;
        Ok(response)
    }

    /// Describes the metadata quorum. Returns `None` if the response does not contain the metadata partition.
    pub async fn describe_quorum(&self) -> Result<Option<QuorumDescription>, ClientError> {
        let request = QuorumDescription::request();
        let code = |r: &DescribeQuorumResponse| {
            let partition = r.topics.first().and_then(|topic| topic.partitions.first());
            ErrorCode(partition.map_or(r.error_code, |p| p.error_code.max(r.error_code)))
        };
        let response = self
            .call("describeMetadataQuorum", Target::Controller, &request, code)
            .await?;
        QuorumDescription::from_response(response)
    }
}

impl QuorumDescription {
    pub(crate) fn request() -> DescribeQuorumRequest {
        let topic = describe_quorum_request::TopicData {
            topic_name: METADATA_TOPIC.to_owned(),
            partitions: vec![describe_quorum_request::PartitionData::default()],
            ..Default::default()
        };
        DescribeQuorumRequest {
            topics: vec![topic],
            ..Default::default()
        }
    }

    /// Returns the time until the last election that waits for logs takes place. Only a Klamm controller reports it.
    pub fn election_wait(&self) -> Option<Duration> {
        let mut fields = self.partition.unknown_tagged_fields.iter();
        let (_, field) = fields.find(|(tag, _)| *tag == ELECTION_WAIT_TAG)?;
        let ms = u64::try_from(i64::from_be_bytes(*field.first_chunk()?)).ok()?;
        Some(Duration::from_millis(ms))
    }

    pub(crate) fn from_response(response: DescribeQuorumResponse) -> Result<Option<Self>, ClientError> {
        ClientError::check(response.error_code, response.error_message.as_deref())?;
        let topic = response.topics.into_iter().next();
        let Some(partition) = topic.and_then(|topic| topic.partitions.into_iter().next()) else {
            return Ok(None);
        };
        ClientError::check(partition.error_code, partition.error_message.as_deref())?;
        Ok(Some(Self {
            partition,
            nodes: response.nodes,
        }))
    }

    /// Returns the leader's own entry, whose fetch timestamp is the time of the response. A leader that is being removed
    /// from the voters is an observer.
    pub fn leader_state(&self) -> Option<&describe_quorum_response::ReplicaState> {
        let mut replicas = self.partition.current_voters.iter().chain(&self.partition.observers);
        replicas.find(|replica| replica.replica_id == self.partition.leader_id)
    }

    /// Returns whether `voter` is the leader, or has fetched since an `earlier` response of the same leader.
    pub fn has_fetched_since(&self, voter: &describe_quorum_response::ReplicaState, earlier: &Self) -> bool {
        let since = earlier
            .leader_state()
            .map_or(i64::MAX, |leader| leader.last_fetch_timestamp);
        voter.replica_id == self.partition.leader_id || voter.last_fetch_timestamp > since
    }
}

/// Returns the error code of the first result in a response, or `NONE` if there is no result.
fn first_error_code<R>(results: &[R], error_code: impl Fn(&R) -> i16) -> ErrorCode {
    ErrorCode(results.first().map_or(0, error_code))
}

/// Returns the only result in the response to a single-item request.
fn single_result<R>(results: Vec<R>) -> Result<R, ClientError> {
    results.into_iter().next().ok_or(ClientError::Closed)
}

const DEFAULT_TIMEOUT_MS: i32 = 30_000;
const METADATA_TOPIC: &str = "__cluster_metadata";
