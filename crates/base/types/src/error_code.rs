//! Kafka's error codes, defined in one table. `ErrorCode` is a newtype, not an enum, so that an unknown code from a
//! newer node is preserved.

use std::fmt;

/// An error code as it appears on the wire.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct ErrorCode(pub i16);

macro_rules! error_codes {
    ($($code:literal $name:ident $retriable:literal)*) => {
        impl ErrorCode {
            $(pub const $name: Self = Self($code);)*

            /// Returns the name in Kafka's `Errors` enum, or `None` for an unknown code.
            pub fn name(self) -> Option<&'static str> {
                match self.0 {
                    $($code => Some(stringify!($name)),)*
                    _ => None,
                }
            }

            /// Returns whether a client may retry the request unchanged.
            pub fn is_retriable(self) -> bool {
                match self.0 {
                    $($code => $retriable,)*
                    _ => false,
                }
            }

            fn message_with_name(self) -> &'static str {
                match self.0 {
                    $($code => concat!("The request failed with ", stringify!($name), "."),)*
                    _ => "The request failed with an unknown error code.",
                }
            }

            /// All known error codes, in ascending order.
            pub const ALL: &[Self] = &[$(Self($code)),*];
        }
    };
}

error_codes! {
    -1 UNKNOWN_SERVER_ERROR false
    0 NONE false
    1 OFFSET_OUT_OF_RANGE false
    2 CORRUPT_MESSAGE true
    3 UNKNOWN_TOPIC_OR_PARTITION true
    4 INVALID_FETCH_SIZE false
    5 LEADER_NOT_AVAILABLE true
    6 NOT_LEADER_OR_FOLLOWER true
    7 REQUEST_TIMED_OUT true
    8 BROKER_NOT_AVAILABLE false
    9 REPLICA_NOT_AVAILABLE true
    10 MESSAGE_TOO_LARGE false
    11 STALE_CONTROLLER_EPOCH false
    12 OFFSET_METADATA_TOO_LARGE false
    13 NETWORK_EXCEPTION true
    14 COORDINATOR_LOAD_IN_PROGRESS true
    15 COORDINATOR_NOT_AVAILABLE true
    16 NOT_COORDINATOR true
    17 INVALID_TOPIC_EXCEPTION false
    18 RECORD_LIST_TOO_LARGE false
    19 NOT_ENOUGH_REPLICAS true
    20 NOT_ENOUGH_REPLICAS_AFTER_APPEND true
    21 INVALID_REQUIRED_ACKS false
    22 ILLEGAL_GENERATION false
    23 INCONSISTENT_GROUP_PROTOCOL false
    24 INVALID_GROUP_ID false
    25 UNKNOWN_MEMBER_ID false
    26 INVALID_SESSION_TIMEOUT false
    27 REBALANCE_IN_PROGRESS false
    28 INVALID_COMMIT_OFFSET_SIZE false
    29 TOPIC_AUTHORIZATION_FAILED false
    30 GROUP_AUTHORIZATION_FAILED false
    31 CLUSTER_AUTHORIZATION_FAILED false
    32 INVALID_TIMESTAMP false
    33 UNSUPPORTED_SASL_MECHANISM false
    34 ILLEGAL_SASL_STATE false
    35 UNSUPPORTED_VERSION false
    36 TOPIC_ALREADY_EXISTS false
    37 INVALID_PARTITIONS false
    38 INVALID_REPLICATION_FACTOR false
    39 INVALID_REPLICA_ASSIGNMENT false
    40 INVALID_CONFIG false
    41 NOT_CONTROLLER true
    42 INVALID_REQUEST false
    43 UNSUPPORTED_FOR_MESSAGE_FORMAT false
    44 POLICY_VIOLATION false
    45 OUT_OF_ORDER_SEQUENCE_NUMBER false
    46 DUPLICATE_SEQUENCE_NUMBER false
    47 INVALID_PRODUCER_EPOCH false
    48 INVALID_TXN_STATE false
    49 INVALID_PRODUCER_ID_MAPPING false
    50 INVALID_TRANSACTION_TIMEOUT false
    51 CONCURRENT_TRANSACTIONS true
    52 TRANSACTION_COORDINATOR_FENCED false
    53 TRANSACTIONAL_ID_AUTHORIZATION_FAILED false
    54 SECURITY_DISABLED false
    55 OPERATION_NOT_ATTEMPTED false
    56 KAFKA_STORAGE_ERROR true
    57 LOG_DIR_NOT_FOUND false
    58 SASL_AUTHENTICATION_FAILED false
    59 UNKNOWN_PRODUCER_ID false
    60 REASSIGNMENT_IN_PROGRESS false
    61 DELEGATION_TOKEN_AUTH_DISABLED false
    62 DELEGATION_TOKEN_NOT_FOUND false
    63 DELEGATION_TOKEN_OWNER_MISMATCH false
    64 DELEGATION_TOKEN_REQUEST_NOT_ALLOWED false
    65 DELEGATION_TOKEN_AUTHORIZATION_FAILED false
    66 DELEGATION_TOKEN_EXPIRED false
    67 INVALID_PRINCIPAL_TYPE false
    68 NON_EMPTY_GROUP false
    69 GROUP_ID_NOT_FOUND false
    70 FETCH_SESSION_ID_NOT_FOUND true
    71 INVALID_FETCH_SESSION_EPOCH true
    72 LISTENER_NOT_FOUND true
    73 TOPIC_DELETION_DISABLED false
    74 FENCED_LEADER_EPOCH true
    75 UNKNOWN_LEADER_EPOCH true
    76 UNSUPPORTED_COMPRESSION_TYPE false
    77 STALE_BROKER_EPOCH false
    78 OFFSET_NOT_AVAILABLE true
    79 MEMBER_ID_REQUIRED false
    80 PREFERRED_LEADER_NOT_AVAILABLE true
    81 GROUP_MAX_SIZE_REACHED false
    82 FENCED_INSTANCE_ID false
    83 ELIGIBLE_LEADERS_NOT_AVAILABLE true
    84 ELECTION_NOT_NEEDED true
    85 NO_REASSIGNMENT_IN_PROGRESS false
    86 GROUP_SUBSCRIBED_TO_TOPIC false
    87 INVALID_RECORD false
    88 UNSTABLE_OFFSET_COMMIT true
    89 THROTTLING_QUOTA_EXCEEDED true
    90 PRODUCER_FENCED false
    91 RESOURCE_NOT_FOUND false
    92 DUPLICATE_RESOURCE false
    93 UNACCEPTABLE_CREDENTIAL false
    94 INCONSISTENT_VOTER_SET false
    95 INVALID_UPDATE_VERSION false
    96 FEATURE_UPDATE_FAILED false
    97 PRINCIPAL_DESERIALIZATION_FAILURE false
    98 SNAPSHOT_NOT_FOUND false
    99 POSITION_OUT_OF_RANGE false
    100 UNKNOWN_TOPIC_ID true
    101 DUPLICATE_BROKER_REGISTRATION false
    102 BROKER_ID_NOT_REGISTERED false
    103 INCONSISTENT_TOPIC_ID true
    104 INCONSISTENT_CLUSTER_ID false
    105 TRANSACTIONAL_ID_NOT_FOUND false
    106 FETCH_SESSION_TOPIC_ID_ERROR true
    107 INELIGIBLE_REPLICA false
    108 NEW_LEADER_ELECTED false
    109 OFFSET_MOVED_TO_TIERED_STORAGE false
    110 FENCED_MEMBER_EPOCH false
    111 UNRELEASED_INSTANCE_ID false
    112 UNSUPPORTED_ASSIGNOR false
    113 STALE_MEMBER_EPOCH false
    114 MISMATCHED_ENDPOINT_TYPE false
    115 UNSUPPORTED_ENDPOINT_TYPE false
    116 UNKNOWN_CONTROLLER_ID false
    117 UNKNOWN_SUBSCRIPTION_ID false
    118 TELEMETRY_TOO_LARGE false
    119 INVALID_REGISTRATION false
    120 TRANSACTION_ABORTABLE false
    121 INVALID_RECORD_STATE false
    122 SHARE_SESSION_NOT_FOUND true
    123 INVALID_SHARE_SESSION_EPOCH true
    124 FENCED_STATE_EPOCH false
    125 INVALID_VOTER_KEY false
    126 DUPLICATE_VOTER false
    127 VOTER_NOT_FOUND false
    128 INVALID_REGULAR_EXPRESSION false
    129 REBOOTSTRAP_REQUIRED false
    130 STREAMS_INVALID_TOPOLOGY false
    131 STREAMS_INVALID_TOPOLOGY_EPOCH false
    132 STREAMS_TOPOLOGY_FENCED false
    133 SHARE_SESSION_LIMIT_REACHED true
    134 GROUP_DELETION_FAILED false
    135 STREAMS_TOPOLOGY_DESCRIPTION_UPDATE_FAILED false
    136 CONTROLLER_ID_NOT_REGISTERED false
}

impl ErrorCode {
    pub fn is_none(self) -> bool {
        self == Self::NONE
    }

    pub fn is_error(self) -> bool {
        self != Self::NONE
    }

    /// Returns the message for an error that has no more specific text. The errors that appear in responses and in the
    /// output of Kafka's tools have Kafka's message, and the message of any other error names its code.
    pub fn default_message(self) -> &'static str {
        match self {
            Self::NONE => "The request succeeded.",
            Self::UNKNOWN_SERVER_ERROR => "The server experienced an unexpected error when processing the request.",
            Self::OFFSET_OUT_OF_RANGE => {
                "The requested offset is not within the range of offsets maintained by the server."
            }
            Self::UNKNOWN_TOPIC_OR_PARTITION => "This server does not host this topic-partition.",
            Self::LEADER_NOT_AVAILABLE => {
                "There is no leader for this topic-partition as we are in the middle of a leadership election."
            }
            Self::REQUEST_TIMED_OUT => "The request timed out.",
            Self::MESSAGE_TOO_LARGE => {
                "The request included a message larger than the max message size the server will accept."
            }
            Self::INVALID_TOPIC_EXCEPTION => "The request attempted to perform an operation on an invalid topic.",
            Self::NOT_ENOUGH_REPLICAS => "Messages are rejected since there are fewer in-sync replicas than required.",
            Self::TOPIC_AUTHORIZATION_FAILED => "Topic authorization failed.",
            Self::GROUP_AUTHORIZATION_FAILED => "Group authorization failed.",
            Self::CLUSTER_AUTHORIZATION_FAILED => "Cluster authorization failed.",
            Self::TOPIC_ALREADY_EXISTS => "Topic with this name already exists.",
            Self::COORDINATOR_LOAD_IN_PROGRESS => "The coordinator is loading and hence can't process requests.",
            Self::COORDINATOR_NOT_AVAILABLE => "The coordinator is not available.",
            Self::NOT_COORDINATOR => "This is not the correct coordinator.",
            Self::INVALID_GROUP_ID => "The group id is invalid.",
            Self::UNKNOWN_MEMBER_ID => "The coordinator is not aware of this member.",
            Self::NON_EMPTY_GROUP => "The group is not empty.",
            Self::GROUP_ID_NOT_FOUND => "The group id does not exist.",
            Self::GROUP_SUBSCRIBED_TO_TOPIC => {
                "Deleting offsets of a topic is forbidden while the consumer group is actively subscribed to it."
            }
            Self::NOT_CONTROLLER => "This is not the correct controller for this cluster.",
            Self::SECURITY_DISABLED => "Security features are disabled.",
            Self::DELEGATION_TOKEN_AUTH_DISABLED => "Delegation Token feature is not enabled.",
            Self::DELEGATION_TOKEN_NOT_FOUND => "Delegation Token is not found on server.",
            Self::DELEGATION_TOKEN_OWNER_MISMATCH => "Specified Principal is not valid Owner/Renewer.",
            Self::DELEGATION_TOKEN_REQUEST_NOT_ALLOWED => {
                "Delegation Token requests are not allowed on PLAINTEXT/1-way SSL channels and on delegation token \
                 authenticated channels."
            }
            Self::DELEGATION_TOKEN_AUTHORIZATION_FAILED => "Delegation Token authorization failed.",
            Self::DELEGATION_TOKEN_EXPIRED => "Delegation Token is expired.",
            Self::INVALID_PRINCIPAL_TYPE => "Supplied principalType is not supported.",
            Self::KAFKA_STORAGE_ERROR => "Disk error when trying to access log file on the disk.",
            Self::REPLICA_NOT_AVAILABLE => {
                "The replica is not available for the requested topic-partition. Produce/Fetch requests and other requests \
                 intended only for the leader or follower return NOT_LEADER_OR_FOLLOWER if the broker is not a replica of the \
                 topic-partition."
            }
            Self::LOG_DIR_NOT_FOUND => "The user-specified log directory is not found in the broker config.",
            Self::PREFERRED_LEADER_NOT_AVAILABLE => "The preferred leader was not available.",
            Self::ELIGIBLE_LEADERS_NOT_AVAILABLE => "Eligible topic partition leaders are not available.",
            Self::ELECTION_NOT_NEEDED => "Leader election not needed for topic partition.",
            Self::NO_REASSIGNMENT_IN_PROGRESS => "No partition reassignment is in progress.",
            Self::TOPIC_DELETION_DISABLED => "Topic deletion is disabled.",
            Self::RESOURCE_NOT_FOUND => "A request illegally referred to a resource that does not exist.",
            Self::UNKNOWN_TOPIC_ID => "This server does not host this topic ID.",
            Self::BROKER_ID_NOT_REGISTERED => "The given broker ID was not registered.",
            Self::MISMATCHED_ENDPOINT_TYPE => "The request was sent to an endpoint of the wrong type.",
            Self::TRANSACTIONAL_ID_AUTHORIZATION_FAILED => "Transactional Id authorization failed.",
            _ => self.message_with_name(),
        }
    }
}

impl fmt::Debug for ErrorCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl fmt::Display for ErrorCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.name() {
            Some(name) => write!(f, "{name}"),
            None => write!(f, "error code {}", self.0),
        }
    }
}

impl From<ErrorCode> for i16 {
    fn from(code: ErrorCode) -> i16 {
        code.0
    }
}

impl From<i16> for ErrorCode {
    fn from(code: i16) -> Self {
        Self(code)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_code_has_its_own_message() {
        let messages: std::collections::BTreeSet<_> =
            ErrorCode::ALL.iter().map(|code| code.default_message()).collect();
        assert_eq!(messages.len(), ErrorCode::ALL.len());
        let check = |code: ErrorCode, expected: &str| assert_eq!(code.default_message(), expected);
        check(ErrorCode::TOPIC_AUTHORIZATION_FAILED, "Topic authorization failed.");
        check(ErrorCode::POLICY_VIOLATION, "The request failed with POLICY_VIOLATION.");
    }

    #[test]
    fn codes_are_consecutive_from_minus_one() {
        for (i, code) in ErrorCode::ALL.iter().enumerate() {
            assert_eq!(code.0, i as i16 - 1);
        }
        assert_eq!(ErrorCode::NOT_LEADER_OR_FOLLOWER.to_string(), "NOT_LEADER_OR_FOLLOWER");
        assert!(ErrorCode::REQUEST_TIMED_OUT.is_retriable());
        assert_eq!(ErrorCode(999).name(), None);
    }
}
