//! Derives the changes that a request made from the request and its response.
//!
//! A table specifies for every Kafka API whether it changes state; an API that is missing from the table causes a compile
//! error. Each state-changing request reports its resources one by one, with explicitly listed fields, so that neither a
//! secret nor a field added in a later version is logged by accident. Routine internal operations, such as a leader's ISR
//! updates, do not count as changes.

mod acls;
mod cluster;
mod configs;
mod data;
mod topics;
mod users;

use std::collections::BTreeMap;

use klamm_authorizer::Operation;
use klamm_protocol::messages::requests;
use klamm_protocol::{ApiKey, DecodeError, Decoder, Message, Request};
use klamm_types::ErrorCode;
use serde_json::Value;

pub use configs::BROKER_LOGGER;

/// One change that a request attempted.
#[derive(Clone, Debug, PartialEq)]
pub struct Change {
    pub activity: Activity,
    /// The resource type, such as `topic`.
    pub kind: &'static str,
    pub name: String,
    /// The state of the resource that the request specified, as JSON.
    pub details: Value,
    /// The error code in the response, or `None` if there was no response.
    pub error: Option<ErrorCode>,
}

/// The kind of operation performed on a resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Activity {
    Create,
    Read,
    Update,
    Delete,
    Other,
}

/// A request that changes state.
trait AuditedRequest: Request {
    /// Calls `emit` for each change in the request. A validate-only request has no changes. The changes are streamed
    /// because collecting them could take hundreds of times the request's size in memory.
    fn changes(&self, response: Option<&Self::Response>, emit: &mut dyn FnMut(Change));
}

macro_rules! apis {
    (changing { $($changing:ident)+ } others { $($other:ident)+ }) => {
        /// Returns whether requests of this API make changes that are audited.
        pub fn is_change(api: ApiKey) -> bool {
            match api {
                $(ApiKey::$changing)|+ => true,
                $(ApiKey::$other)|+ => false,
            }
        }

        /// Decodes a request body and its response body, and calls `emit` for each change.
        pub fn changes(
            api: ApiKey,
            version: i16,
            request: &[u8],
            response: Option<&[u8]>,
            emit: &mut dyn FnMut(Change),
        ) -> Result<(), DecodeError> {
            match api {
                $(ApiKey::$changing => decode_changes::<requests::$changing>(version, request, response, emit),)+
                $(ApiKey::$other)|+ => Ok(()),
            }
        }
    };
}

apis! {
    changing {
        CreateTopics DeleteTopics CreatePartitions ElectLeaders AlterPartitionReassignments AlterReplicaLogDirs
        AlterConfigs IncrementalAlterConfigs
        CreateAcls DeleteAcls
        AlterUserScramCredentials AlterClientQuotas CreateDelegationToken RenewDelegationToken ExpireDelegationToken
        UpdateFeatures BrokerRegistration UnregisterBroker ControllerRegistration UnregisterController AddRaftVoter
        RemoveRaftVoter
        DeleteRecords DeleteGroups OffsetDelete AlterShareGroupOffsets DeleteShareGroupOffsets
    }
    others {
        Produce Fetch ListOffsets Metadata OffsetCommit OffsetFetch FindCoordinator JoinGroup Heartbeat LeaveGroup SyncGroup
        DescribeGroups ListGroups SaslHandshake ApiVersions InitProducerId OffsetForLeaderEpoch AddPartitionsToTxn
        AddOffsetsToTxn EndTxn WriteTxnMarkers TxnOffsetCommit DescribeAcls DescribeConfigs DescribeLogDirs SaslAuthenticate
        DescribeDelegationToken ListPartitionReassignments DescribeClientQuotas DescribeUserScramCredentials Vote
        BeginQuorumEpoch EndQuorumEpoch DescribeQuorum AlterPartition Envelope FetchSnapshot DescribeCluster
        DescribeProducers BrokerHeartbeat DescribeTransactions ListTransactions AllocateProducerIds ConsumerGroupHeartbeat
        ConsumerGroupDescribe GetTelemetrySubscriptions PushTelemetry AssignReplicasToDirs ListConfigResources
        DescribeTopicPartitions UpdateRaftVoter ShareGroupHeartbeat ShareGroupDescribe ShareFetch ShareAcknowledge
        InitializeShareGroupState ReadShareGroupState WriteShareGroupState DeleteShareGroupState ReadShareGroupStateSummary
        StreamsGroupHeartbeat StreamsGroupDescribe DescribeShareGroupOffsets
        StreamsGroupTopologyDescriptionUpdate
    }
}

fn decode_changes<R: AuditedRequest>(
    version: i16,
    request: &[u8],
    response: Option<&[u8]>,
    emit: &mut dyn FnMut(Change),
) -> Result<(), DecodeError> {
    let request = R::decode(&mut Decoder::new(request), version)?;
    let response = response.map(|response| R::Response::decode(&mut Decoder::new(response), version));
    request.changes(response.transpose()?.as_ref(), emit);
    Ok(())
}

/// Splits a list into chunks that each fit in one audit event. The list is not truncated, because the omitted items would
/// go unaudited. An empty list yields one empty chunk.
fn chunks<T>(list: &[T]) -> impl Iterator<Item = &[T]> {
    let empty_chunk = list.is_empty().then_some(list);
    empty_chunk.into_iter().chain(list.chunks(ITEMS_PER_EVENT_MAX))
}

impl Activity {
    /// Maps an ACL operation to an activity.
    pub(crate) fn from_operation(operation: Operation) -> Self {
        match operation {
            Operation::CREATE | Operation::CREATE_TOKENS => Self::Create,
            Operation::READ | Operation::DESCRIBE | Operation::DESCRIBE_CONFIGS | Operation::DESCRIBE_TOKENS => {
                Self::Read
            }
            Operation::WRITE | Operation::ALTER | Operation::ALTER_CONFIGS => Self::Update,
            Operation::DELETE => Self::Delete,
            _ => Self::Other,
        }
    }

    /// Returns the OCSF activity ID and name.
    pub(crate) fn id_and_name(self) -> (u32, &'static str) {
        match self {
            Self::Create => (1, "Create"),
            Self::Read => (2, "Read"),
            Self::Update => (3, "Update"),
            Self::Delete => (4, "Delete"),
            Self::Other => (99, "Other"),
        }
    }
}

/// The error code that a response reports for each requested resource.
struct ResponseErrors<K> {
    /// The per-resource error codes, or `None` if there was no response.
    by_resource: Option<BTreeMap<K, ErrorCode>>,
    /// The top-level error code, which applies to resources that the response does not list.
    top_level: Option<ErrorCode>,
}

impl<K: Ord> ResponseErrors<K> {
    fn new<'a, R: Message, I: IntoIterator<Item = (K, i16)>>(
        response: Option<&'a R>,
        by_resource: impl FnOnce(&'a R) -> I,
    ) -> Self {
        let with_error_code = |(resource, code)| (resource, ErrorCode(code));
        Self {
            by_resource: response.map(|response| by_resource(response).into_iter().map(with_error_code).collect()),
            top_level: None,
        }
    }

    /// Adds the top-level error code, for responses that have one.
    fn with_top_level(self, top_level: Option<i16>) -> Self {
        Self {
            top_level: top_level.map(ErrorCode),
            ..self
        }
    }

    fn get(&self, resource: &K) -> Option<ErrorCode> {
        let resource_error = self
            .by_resource
            .as_ref()
            .and_then(|errors| errors.get(resource).copied());
        resource_error.or(self.top_level)
    }
}

/// The maximum number of items listed in one event.
const ITEMS_PER_EVENT_MAX: usize = 100;

#[cfg(test)]
mod tests;
