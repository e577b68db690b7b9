//! The controller's requests and responses, with one variant per protocol message. Each request also carries a context, in
//! which the driver supplies the inputs that the state machine cannot look up itself.

use std::collections::BTreeSet;
use std::time::Duration;

use klamm_protocol::messages::{
    AllocateProducerIdsRequest, AllocateProducerIdsResponse, AlterClientQuotasRequest, AlterClientQuotasResponse,
    AlterConfigsRequest, AlterConfigsResponse, AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse,
    AlterPartitionRequest, AlterPartitionResponse, AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse,
    AssignReplicasToDirsRequest, AssignReplicasToDirsResponse, BrokerHeartbeatRequest, BrokerHeartbeatResponse,
    BrokerRegistrationRequest, BrokerRegistrationResponse, ControllerRegistrationRequest,
    ControllerRegistrationResponse, CreateAclsRequest, CreateAclsResponse, CreateDelegationTokenRequest,
    CreateDelegationTokenResponse, CreatePartitionsRequest, CreatePartitionsResponse, CreateTopicsRequest,
    CreateTopicsResponse, DeleteAclsRequest, DeleteAclsResponse, DeleteTopicsRequest, DeleteTopicsResponse,
    ElectLeadersRequest, ElectLeadersResponse, ExpireDelegationTokenRequest, ExpireDelegationTokenResponse,
    IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse, ListPartitionReassignmentsRequest,
    ListPartitionReassignmentsResponse, RenewDelegationTokenRequest, RenewDelegationTokenResponse,
    UnregisterBrokerRequest, UnregisterBrokerResponse, UnregisterControllerRequest, UnregisterControllerResponse,
    UpdateFeaturesRequest, UpdateFeaturesResponse,
};
use klamm_types::{NodeId, Offset, Timestamp};

/// A request with its context.
#[derive(Clone, Debug)]
pub struct ControllerRequest {
    pub context: RequestContext,
    pub call: ControllerCall,
}

impl ControllerRequest {
    /// Creates a request with the default context for an API version.
    pub fn new(version: i16, call: impl Into<ControllerCall>) -> Self {
        Self {
            context: RequestContext::new(version),
            call: call.into(),
        }
    }
}

/// The inputs to a decision other than the request and the state.
#[derive(Clone, Debug)]
pub struct RequestContext {
    /// The API version of the request, on which some responses depend.
    pub api_version: i16,
    /// The client's user name, which selects its quotas together with `client_id`.
    pub user: String,
    pub client_id: String,
    /// Whether no quota applies, as for the requests of a node's own services.
    pub is_exempt_from_quotas: bool,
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
    /// Whether the response may be [`ControllerResponse::AwaitingLogs`]. Set by the driver.
    pub may_await_logs: bool,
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
    /// The node has opened a further connection. After a power loss, its earlier ones still seem to be open.
    ConnectionAdded,
    /// The node has closed its connections, because it has crashed or its requests have timed out.
    Disconnected,
    /// After a disconnect, the broker's listeners refuse connections, which proves that its process has exited.
    Exited,
    /// The node's connections were reset. A firewall may have done that without the node noticing.
    Reset,
    /// The node runs Klamm and has sent a metadata fetch.
    Fetching,
    /// The node was the previous active controller, and its broker has consented to early failover.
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
            /// An unclean election lacks the logs of running brokers, so the driver repeats the request.
            AwaitingLogs,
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
            is_exempt_from_quotas: false,
            principal: String::new(),
            is_forwarded: false,
            describable_topics: None,
            unknown_hosts: BTreeSet::new(),
            wall_time: Timestamp::default(),
            next_offset: Offset::ZERO,
            kraft_version: 0,
            voters: Vec::new(),
            seed: 0,
            may_await_logs: false,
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
pub const FORWARDING_MS_MAX: i32 = 60_000;
