//! The controller's requests and responses, with one variant per protocol message. Each request also carries a context, in
//! which the driver supplies the inputs that the state machine cannot look up itself.

use std::collections::BTreeSet;
use std::time::Duration;

use klamm_protocol::messages::allocate_producer_ids_request::AllocateProducerIdsRequest;
use klamm_protocol::messages::allocate_producer_ids_response::AllocateProducerIdsResponse;
use klamm_protocol::messages::alter_client_quotas_request::AlterClientQuotasRequest;
use klamm_protocol::messages::alter_client_quotas_response::AlterClientQuotasResponse;
use klamm_protocol::messages::alter_configs_request::AlterConfigsRequest;
use klamm_protocol::messages::alter_configs_response::AlterConfigsResponse;
use klamm_protocol::messages::alter_partition_reassignments_request::AlterPartitionReassignmentsRequest;
use klamm_protocol::messages::alter_partition_reassignments_response::AlterPartitionReassignmentsResponse;
use klamm_protocol::messages::alter_partition_request::AlterPartitionRequest;
use klamm_protocol::messages::alter_partition_response::AlterPartitionResponse;
use klamm_protocol::messages::alter_user_scram_credentials_request::AlterUserScramCredentialsRequest;
use klamm_protocol::messages::alter_user_scram_credentials_response::AlterUserScramCredentialsResponse;
use klamm_protocol::messages::assign_replicas_to_dirs_request::AssignReplicasToDirsRequest;
use klamm_protocol::messages::assign_replicas_to_dirs_response::AssignReplicasToDirsResponse;
use klamm_protocol::messages::broker_heartbeat_request::BrokerHeartbeatRequest;
use klamm_protocol::messages::broker_heartbeat_response::BrokerHeartbeatResponse;
use klamm_protocol::messages::broker_registration_request::BrokerRegistrationRequest;
use klamm_protocol::messages::broker_registration_response::BrokerRegistrationResponse;
use klamm_protocol::messages::controller_registration_request::ControllerRegistrationRequest;
use klamm_protocol::messages::controller_registration_response::ControllerRegistrationResponse;
use klamm_protocol::messages::create_acls_request::CreateAclsRequest;
use klamm_protocol::messages::create_acls_response::CreateAclsResponse;
use klamm_protocol::messages::create_delegation_token_request::CreateDelegationTokenRequest;
use klamm_protocol::messages::create_delegation_token_response::CreateDelegationTokenResponse;
use klamm_protocol::messages::create_partitions_request::CreatePartitionsRequest;
use klamm_protocol::messages::create_partitions_response::CreatePartitionsResponse;
use klamm_protocol::messages::create_topics_request::CreateTopicsRequest;
use klamm_protocol::messages::create_topics_response::CreateTopicsResponse;
use klamm_protocol::messages::delete_acls_request::DeleteAclsRequest;
use klamm_protocol::messages::delete_acls_response::DeleteAclsResponse;
use klamm_protocol::messages::delete_topics_request::DeleteTopicsRequest;
use klamm_protocol::messages::delete_topics_response::DeleteTopicsResponse;
use klamm_protocol::messages::elect_leaders_request::ElectLeadersRequest;
use klamm_protocol::messages::elect_leaders_response::ElectLeadersResponse;
use klamm_protocol::messages::expire_delegation_token_request::ExpireDelegationTokenRequest;
use klamm_protocol::messages::expire_delegation_token_response::ExpireDelegationTokenResponse;
use klamm_protocol::messages::incremental_alter_configs_request::IncrementalAlterConfigsRequest;
use klamm_protocol::messages::incremental_alter_configs_response::IncrementalAlterConfigsResponse;
use klamm_protocol::messages::list_partition_reassignments_request::ListPartitionReassignmentsRequest;
use klamm_protocol::messages::list_partition_reassignments_response::ListPartitionReassignmentsResponse;
use klamm_protocol::messages::renew_delegation_token_request::RenewDelegationTokenRequest;
use klamm_protocol::messages::renew_delegation_token_response::RenewDelegationTokenResponse;
use klamm_protocol::messages::unregister_broker_request::UnregisterBrokerRequest;
use klamm_protocol::messages::unregister_broker_response::UnregisterBrokerResponse;
use klamm_protocol::messages::unregister_controller_request::UnregisterControllerRequest;
use klamm_protocol::messages::unregister_controller_response::UnregisterControllerResponse;
use klamm_protocol::messages::update_features_request::UpdateFeaturesRequest;
use klamm_protocol::messages::update_features_response::UpdateFeaturesResponse;
use klamm_types::{NodeId, Offset, Timestamp};

/// A request with its context.
#[derive(Clone, Debug)]
pub struct ControllerRequest {
    pub context: RequestContext,
    pub call: ControllerCall,
}

/// The inputs to a decision other than the request and the state.
#[derive(Clone, Debug)]
pub struct RequestContext {
    /// The API version of the request, on which some responses depend.
    pub api_version: i16,
    /// The client's user name, which selects its quotas together with `client_id`.
    pub user: String,
    pub client_id: String,
    /// The client's principal, such as `User:alice`. It determines which delegation tokens the client can own and
    /// change.
    pub principal: String,
    /// Whether a broker forwarded the request on behalf of a client.
    pub is_forwarded: bool,
    /// The topics whose configuration the client may describe, or `None` if the client may describe all topics.
    pub describable_topics: Option<BTreeSet<String>>,
    /// The host names in the request that could not be resolved.
    pub unknown_hosts: BTreeSet<String>,
    /// The wall-clock time, set by the driver. Unlike the timestamp that is passed to each decision, the wall-clock time
    /// jumps when the system clock is adjusted.
    pub wall_time: Timestamp,
    /// The log offset that the first record written for this request will get. Set by the driver.
    pub next_offset: Offset,
    /// The finalized `kraft.version`, which the quorum keeps. Set by the driver.
    pub kraft_version: i16,
    /// The quorum's voters as they are now. Set by the driver.
    pub voters: Vec<NodeId>,
    /// The seed for random choices, such as topic IDs and replica placement. Set by the driver.
    pub seed: u64,
}

/// A change in the connectivity between another node and this controller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConnectivityChange {
    pub node: NodeId,
    pub connectivity: Connectivity,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Connectivity {
    /// The node has reconnected after having no connection.
    Connected,
    /// The node or the network has closed the node's last connection.
    Disconnected,
    /// Nothing listens on the node's controller endpoint. For a combined node, this means that its broker is also down.
    Unreachable,
    /// The node runs Klamm and has sent a metadata fetch.
    Fetching,
    /// The node runs Klamm and was the previous active controller.
    Replaced,
}

macro_rules! calls {
    ($($(#[$doc:meta])* $name:ident($request:ident) -> $response:ident;)*) => {
        /// A request to the controller, or an internal event from its driver.
        #[derive(Clone, Debug)]
        pub enum ControllerCall {
            $($(#[$doc])* $name($request),)*
            /// This controller has become active and must bring the log into a valid state. Precedes all other calls.
            Activate(crate::Activation),
            /// A deadline has passed ([`klamm_machine::Machine::next_deadline`]).
            Deadline,
            /// Another node has connected, disconnected or become unreachable.
            ConnectivityChange(crate::ConnectivityChange),
        }

        /// The response to a [`ControllerCall`], in the variant of the same name.
        #[derive(Clone, Debug, PartialEq)]
        pub enum ControllerResponse {
            $($name($response),)*
            Activate,
            Deadline,
            ConnectivityChange,
        }

        $(
            impl From<$request> for ControllerCall {
                fn from(request: $request) -> Self {
                    Self::$name(request)
                }
            }

            /// Fails with the original response if it is of another type.
            impl TryFrom<ControllerResponse> for $response {
                type Error = ControllerResponse;

                fn try_from(response: ControllerResponse) -> Result<Self, ControllerResponse> {
                    match response {
                        ControllerResponse::$name(response) => Ok(response),
                        other => Err(other),
                    }
                }
            }
        )*
    };
}

calls! {
    RegisterBroker(BrokerRegistrationRequest) -> BrokerRegistrationResponse;
    BrokerHeartbeat(BrokerHeartbeatRequest) -> BrokerHeartbeatResponse;
    UnregisterBroker(UnregisterBrokerRequest) -> UnregisterBrokerResponse;
    UnregisterController(UnregisterControllerRequest) -> UnregisterControllerResponse;
    RegisterController(ControllerRegistrationRequest) -> ControllerRegistrationResponse;
    CreateTopics(CreateTopicsRequest) -> CreateTopicsResponse;
    DeleteTopics(DeleteTopicsRequest) -> DeleteTopicsResponse;
    CreatePartitions(CreatePartitionsRequest) -> CreatePartitionsResponse;
    AlterConfigs(AlterConfigsRequest) -> AlterConfigsResponse;
    IncrementalAlterConfigs(IncrementalAlterConfigsRequest) -> IncrementalAlterConfigsResponse;
    AlterPartition(AlterPartitionRequest) -> AlterPartitionResponse;
    AlterPartitionReassignments(AlterPartitionReassignmentsRequest) -> AlterPartitionReassignmentsResponse;
    ListPartitionReassignments(ListPartitionReassignmentsRequest) -> ListPartitionReassignmentsResponse;
    ElectLeaders(ElectLeadersRequest) -> ElectLeadersResponse;
    AllocateProducerIds(AllocateProducerIdsRequest) -> AllocateProducerIdsResponse;
    UpdateFeatures(UpdateFeaturesRequest) -> UpdateFeaturesResponse;
    AssignReplicasToDirs(AssignReplicasToDirsRequest) -> AssignReplicasToDirsResponse;
    CreateAcls(CreateAclsRequest) -> CreateAclsResponse;
    DeleteAcls(DeleteAclsRequest) -> DeleteAclsResponse;
    AlterClientQuotas(AlterClientQuotasRequest) -> AlterClientQuotasResponse;
    AlterUserScramCredentials(AlterUserScramCredentialsRequest) -> AlterUserScramCredentialsResponse;
    CreateDelegationToken(CreateDelegationTokenRequest) -> CreateDelegationTokenResponse;
    RenewDelegationToken(RenewDelegationTokenRequest) -> RenewDelegationTokenResponse;
    ExpireDelegationToken(ExpireDelegationTokenRequest) -> ExpireDelegationTokenResponse;
}

impl RequestContext {
    /// Creates a context with default values for the server and the driver to fill in.
    pub fn new(api_version: i16) -> Self {
        Self {
            api_version,
            user: String::new(),
            client_id: String::new(),
            principal: String::new(),
            is_forwarded: false,
            describable_topics: None,
            unknown_hosts: BTreeSet::new(),
            wall_time: Timestamp::default(),
            next_offset: Offset::ZERO,
            kraft_version: 0,
            voters: Vec::new(),
            seed: 0,
        }
    }

    pub(crate) fn may_describe(&self, topic: &str) -> bool {
        self.describable_topics
            .as_ref()
            .is_none_or(|topics| topics.contains(topic))
    }
}

impl ControllerCall {
    /// Returns how long the client waits for the response, or `None` for internal requests and requests without a
    /// timeout.
    pub fn client_timeout(&self) -> Option<Duration> {
        let timeout_ms = match self {
            Self::CreateTopics(request) => request.timeout_ms,
            Self::DeleteTopics(request) => request.timeout_ms,
            Self::CreatePartitions(request) => request.timeout_ms,
            Self::ElectLeaders(request) => request.timeout_ms,
            Self::AlterPartitionReassignments(request) => request.timeout_ms,
            Self::UpdateFeatures(request) => request.timeout_ms,
            Self::AlterConfigs(_)
            | Self::IncrementalAlterConfigs(_)
            | Self::CreateAcls(_)
            | Self::DeleteAcls(_)
            | Self::AlterClientQuotas(_)
            | Self::AlterUserScramCredentials(_)
            | Self::CreateDelegationToken(_)
            | Self::RenewDelegationToken(_)
            | Self::ExpireDelegationToken(_)
            | Self::UnregisterBroker(_)
            | Self::UnregisterController(_) => FORWARDING_MS_MAX,
            _ => return None,
        };
        // Tools that do not wait for the response send a timeout of zero or less.
        let timeout_ms = u64::try_from(timeout_ms).ok().filter(|ms| *ms > 0);
        timeout_ms.map(Duration::from_millis)
    }
}

/// The client timeout assumed for requests that have no timeout field. No broker keeps forwarding a request for longer than
/// this timeout.
const FORWARDING_MS_MAX: i32 = 60_000;
