//! The coordinator's requests and responses: one variant per protocol message, plus the context that the driver
//! supplies because the state machine cannot look it up itself.

use std::sync::Arc;

use klamm_config::NodeConfig;
use klamm_metadata::MetadataImage;
use klamm_protocol::messages::consumer_group_describe_response::DescribedGroup as DescribedConsumerGroup;
use klamm_protocol::messages::delete_groups_response::DeletableGroupResult;
use klamm_protocol::messages::describe_groups_response::DescribedGroup;
use klamm_protocol::messages::offset_fetch_request::OffsetFetchRequestGroup;
use klamm_protocol::messages::offset_fetch_response::OffsetFetchResponseGroup;
use klamm_protocol::messages::share_group_describe_response::DescribedGroup as DescribedShareGroup;
use klamm_protocol::messages::streams_group_describe_response::DescribedGroup as DescribedStreamsGroup;
use klamm_protocol::messages::{
    AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsResponse, ConsumerGroupHeartbeatRequest,
    ConsumerGroupHeartbeatResponse, DeleteShareGroupOffsetsRequest, DeleteShareGroupOffsetsResponse, HeartbeatRequest,
    HeartbeatResponse, JoinGroupRequest, JoinGroupResponse, LeaveGroupRequest, LeaveGroupResponse, ListGroupsRequest,
    ListGroupsResponse, OffsetCommitRequest, OffsetCommitResponse, OffsetDeleteRequest, OffsetDeleteResponse,
    ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse, StreamsGroupHeartbeatRequest,
    StreamsGroupTopologyDescriptionUpdateRequest, StreamsGroupTopologyDescriptionUpdateResponse, SyncGroupRequest,
    SyncGroupResponse, TxnOffsetCommitRequest, TxnOffsetCommitResponse,
};
use klamm_types::{ErrorCode, Uuid};

use crate::{ShareStateChange, ShareStateOutcome, StreamsHeartbeatResult};

/// A request with its context.
#[derive(Clone, Debug)]
pub struct GroupRequest {
    pub context: RequestContext,
    pub call: GroupCall,
}

/// The inputs of a decision other than the request and the state.
#[derive(Clone, Debug, Default)]
pub struct RequestContext {
    /// The request's API version, on which some responses depend.
    pub api_version: i16,
    pub client_id: String,
    /// The client's address in Java's format: `/127.0.0.1`.
    pub client_host: Arc<str>,
    pub interval_support: IntervalSupport,
    /// The request's connection, or `None` for an internal request.
    pub connection: Option<Arc<dyn ClientConnection>>,
    /// Identifies the request if it is parked.
    pub token: Token,
    /// Fresh random bytes for generating a new member's ID.
    pub random: [u8; 16],
    /// Restricts regex subscriptions to the topics that the client may describe.
    pub describable: DescribableTopics,
    /// The fence of a mirror's commit. Such a commit may change the offsets of any topic to which no member subscribes.
    pub precondition: Option<Arc<dyn Precondition>>,
}

/// The group types in which a client is known to work with a shortened heartbeat interval.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum IntervalSupport {
    #[default]
    AllGroups,
    /// The client may use a consumer group's interval as a request timeout, as librdkafka does.
    ExceptConsumerGroups,
    NoGroup,
}

/// A client's connection, whose state the coordinator reads when it decides a later request.
pub trait ClientConnection: std::fmt::Debug + Send + Sync {
    fn is_closed(&self) -> bool;
}

/// A condition that is evaluated when the coordinator decides a request, however long the request was queued.
pub trait Precondition: std::fmt::Debug + Send + Sync {
    /// Returns the error with which to reject the request, if any.
    fn check(&self) -> Result<(), ErrorCode>;
}

/// A predicate for the topics that a client is authorized to describe; the default allows all. It may be evaluated
/// after the request has finished, and then uses the ACLs in effect at that time.
#[derive(Clone, Default)]
pub struct DescribableTopics(Option<Arc<IsDescribable>>);

type IsDescribable = dyn Fn(&str) -> bool + Send + Sync;

impl DescribableTopics {
    pub fn new(is_describable: impl Fn(&str) -> bool + Send + Sync + 'static) -> Self {
        Self(Some(Arc::new(is_describable)))
    }

    pub(crate) fn contains(&self, topic: &str) -> bool {
        self.0.as_ref().is_none_or(|is_describable| is_describable(topic))
    }
}

impl std::fmt::Debug for DescribableTopics {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(if self.0.is_some() { "some" } else { "all" })
    }
}

/// Identifies a request that is waiting for its response. The driver generates a unique token for each request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Token(pub u64);

/// The response to a [parked](GroupResponse::Parked) request. A completion may be part of the outcome of that same request.
#[derive(Clone, Debug, PartialEq)]
pub struct Completion {
    pub token: Token,
    pub response: GroupResponse,
}

/// A message that the coordinator sends once the preceding records are committed.
#[derive(Clone, Debug, PartialEq)]
pub enum GroupSend {
    Response(Completion),
    /// A request to the share coordinators. The driver must submit [`GroupCall::ShareStateChanged`] when the share
    /// coordinators have responded.
    ShareState(Arc<ShareStateChange>),
}

/// An operation on the group coordinator. Requests for several groups contain only the groups of this partition. Large
/// variants are boxed, because a call is moved many times.
#[derive(Clone, Debug)]
pub enum GroupCall {
    JoinGroup(Box<JoinGroupRequest>),
    SyncGroup(Box<SyncGroupRequest>),
    Heartbeat(Box<HeartbeatRequest>),
    /// A LeaveGroup request. The leaving members are always in `members`, regardless of the request version.
    LeaveGroup(Box<LeaveGroupRequest>),
    ConsumerGroupHeartbeat(Box<ConsumerGroupHeartbeatRequest>),
    ConsumerGroupDescribe(Vec<String>),
    ShareGroupHeartbeat(Box<ShareGroupHeartbeatRequest>),
    ShareGroupDescribe(Vec<String>),
    StreamsGroupHeartbeat(Box<StreamsGroupHeartbeatRequest>),
    StreamsGroupDescribe {
        ids: Vec<String>,
        /// Whether to include the topology descriptions.
        with_description: bool,
    },
    StreamsTopologyDescription(Box<StreamsGroupTopologyDescriptionUpdateRequest>),
    /// Lists the partitions for which a share group has offsets.
    SharePartitions(String),
    AlterShareGroupOffsets(Box<AlterShareGroupOffsetsRequest>),
    DeleteShareGroupOffsets(Box<DeleteShareGroupOffsetsRequest>),
    /// The share coordinators have responded to a [state change request](GroupSend::ShareState).
    ShareStateChanged(Box<ShareStateOutcome>),
    /// An OffsetCommit request. The topic names are filled in, even if the client sent only topic IDs.
    OffsetCommit(Arc<OffsetCommitRequest>),
    /// A transactional offset commit. It is processed like any other call, but its records must be written in a
    /// transactional batch of the request's producer.
    TxnOffsetCommit(Box<TxnOffsetCommitRequest>),
    /// An OffsetFetch request. The topic names are filled in, even if the client sent only topic IDs. A null topic list
    /// requests all topics.
    OffsetFetch {
        group: Box<OffsetFetchRequestGroup>,
        require_stable: bool,
    },
    OffsetDelete(Box<OffsetDeleteRequest>),
    DescribeGroups(Vec<String>),
    /// Lists the recent rebalances of a group of any type.
    Rebalances(String),
    ListGroups(Box<ListGroupsRequest>),
    DeleteGroups(Vec<String>),
    /// The cluster's metadata has changed.
    MetadataChanged(Box<MetadataChange>),
    /// Signals that the log is fully replayed and that this node leads the partition, so the coordinator starts the
    /// members' sessions. The driver submits this call once, before any other call.
    Activate {
        image: Arc<MetadataImage>,
        /// The metadata log offset of `image`.
        version: i64,
        /// The node's current dynamic configuration, as in [`MetadataChange`].
        config: Option<Arc<NodeConfig>>,
    },
    /// A transaction marker was just appended to the log. The call itself has no effect.
    TransactionEnded,
    /// A deadline has passed ([`klamm_machine::Machine::next_deadline`]).
    Tick,
}

impl GroupCall {
    /// Returns a minimal copy of the call, with only the fields that [`crate::error_response`] echoes in the response.
    pub fn minimal_copy(&self) -> Self {
        match self {
            Self::Heartbeat(_) => Self::Heartbeat(Box::default()),
            Self::SyncGroup(_) => Self::SyncGroup(Box::default()),
            Self::ConsumerGroupHeartbeat(_) => Self::ConsumerGroupHeartbeat(Box::default()),
            Self::ShareGroupHeartbeat(_) => Self::ShareGroupHeartbeat(Box::default()),
            Self::StreamsGroupHeartbeat(_) => Self::StreamsGroupHeartbeat(Box::default()),
            Self::StreamsTopologyDescription(_) => Self::StreamsTopologyDescription(Box::default()),
            Self::AlterShareGroupOffsets(_) => Self::AlterShareGroupOffsets(Box::default()),
            Self::DeleteShareGroupOffsets(_) => Self::DeleteShareGroupOffsets(Box::default()),
            Self::JoinGroup(request) => Self::JoinGroup(Box::new(JoinGroupRequest {
                member_id: request.member_id.clone(),
                ..Default::default()
            })),
            other => other.clone(),
        }
    }

    /// Returns whether the call may need random bytes to generate a member ID.
    pub fn may_generate_member_id(&self) -> bool {
        match self {
            Self::JoinGroup(_) => true,
            Self::ConsumerGroupHeartbeat(request) => request.member_id.is_empty(),
            _ => false,
        }
    }
}

/// A new metadata image and a summary of what changed.
#[derive(Clone, Debug)]
pub struct MetadataChange {
    pub image: Arc<MetadataImage>,
    /// The metadata log offset of `image`.
    pub version: i64,
    /// Topics that were created, or whose partitions or racks changed.
    pub changed_topics: Vec<Uuid>,
    pub deleted_topics: Vec<(String, Uuid)>,
    /// The node's current dynamic configuration (KIP-226), if it may have changed since the coordinator was created.
    pub config: Option<Arc<NodeConfig>>,
}

impl MetadataChange {
    /// Creates a change that lists no topics and keeps the configuration.
    pub fn new(image: Arc<MetadataImage>, version: i64) -> Self {
        Self {
            image,
            version,
            changed_topics: Vec::new(),
            deleted_topics: Vec::new(),
            config: None,
        }
    }
}

/// The response to a [`GroupCall`]. A response variant is named after its call variant, and large variants are boxed.
#[derive(Clone, Debug, PartialEq)]
pub enum GroupResponse {
    Rebalances(Result<Vec<crate::Rebalance>, ErrorCode>),
    JoinGroup(Box<JoinGroupResponse>),
    SyncGroup(Box<SyncGroupResponse>),
    Heartbeat(HeartbeatResponse),
    LeaveGroup(LeaveGroupResponse),
    ConsumerGroupHeartbeat(Box<ConsumerGroupHeartbeatResponse>),
    ConsumerGroupDescribe(Vec<DescribedConsumerGroup>),
    ShareGroupHeartbeat(Box<ShareGroupHeartbeatResponse>),
    ShareGroupDescribe(Vec<DescribedShareGroup>),
    StreamsGroupHeartbeat(Box<StreamsHeartbeatResult>),
    StreamsGroupDescribe(Vec<DescribedStreamsGroup>),
    StreamsTopologyDescription(Box<StreamsGroupTopologyDescriptionUpdateResponse>),
    SharePartitions(Result<Vec<(Uuid, Vec<i32>)>, ErrorCode>),
    AlterShareGroupOffsets(Box<AlterShareGroupOffsetsResponse>),
    DeleteShareGroupOffsets(Box<DeleteShareGroupOffsetsResponse>),
    OffsetCommit(OffsetCommitResponse),
    TxnOffsetCommit(TxnOffsetCommitResponse),
    OffsetFetch(OffsetFetchResponseGroup),
    OffsetDelete(OffsetDeleteResponse),
    DescribeGroups(Vec<DescribedGroup>),
    ListGroups(ListGroupsResponse),
    DeleteGroups(Vec<DeletableGroupResult>),
    /// The request is parked. Its response is delivered as a [`Completion`] in this outcome or in a later outcome.
    Parked,
    /// The response to an internal call from the driver.
    Done,
}
