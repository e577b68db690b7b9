//! The reasons why the registry cannot read or write its topic. None of them means that a schema does not exist.

use klamm_client::{ClientError, UnknownView};
use klamm_registry::{ApiError, code};
use klamm_types::ErrorCode;
use thiserror::Error;

#[derive(Clone, Debug, Error)]
pub enum StoreError {
    #[error("cannot start the thread of the schema registry: {0}")]
    Start(String),
    #[error("cannot access the schemas topic: {0}")]
    Client(ClientError),
    #[error(
        "the broker's own principal was denied ({0}), not the client's; remove its Deny ACL, and set \
         klamm.schema.registry.topic on the controllers too. Nodes that run Apache Kafka also require Describe on \
         the cluster, the registry's group and __consumer_offsets, and Create, Read, Write and DescribeConfigs on the schemas topic"
    )]
    Denied(ErrorCode),
    #[error("cannot confirm that this node's schemas are current: {0}")]
    NotCurrent(String),
    #[error("the write to the schemas topic was not confirmed and may still take effect: {0}")]
    Unconfirmed(String),
    #[error("too many requests are waiting for the schema registry; retry later")]
    Overloaded,
    #[error("the record exceeds max.message.bytes of the schemas topic")]
    TooLarge,
    #[error(
        "another schema registry is running, because the group {0} has members; send writes to it, or stop all its instances"
    )]
    ForeignRegistry(String),
    #[error(
        "broker {0} leads the schemas topic and runs Apache Kafka, where a delayed write could \
         overwrite a schema of another registry; move the leadership to a Klamm broker, or set \
         klamm.schema.registry.exclusive=true if no other registry will start"
    )]
    UnsupportedLeader(i32),
    #[error("cannot check the group {group} for another schema registry: {reason}")]
    UnknownGroup { group: String, reason: String },
    #[error("the schemas topic can lose schemas, because its cleanup.policy is {0}; set cleanup.policy=compact on it")]
    CleanupPolicy(String),
    #[error(
        "the schemas topic has {0} partitions instead of 1; export the schemas, then delete the topic, which the \
         brokers recreate from memory"
    )]
    PartitionCount(usize),
    #[error("the schemas topic was deleted; {RECOVERY_ADVICE}")]
    Deleted,
    #[error("the schemas topic lost committed records before offset {0}; {RECOVERY_ADVICE}")]
    Truncated(i64),
    #[error(
        "the schemas topic lost records, and now has other schemas under the same IDs or versions; save this node's \
         copy with klamm export --only schemas --schema-registry-url, then restart it"
    )]
    Diverged,
    #[error(
        "the schemas topic is a mirror, and lacks schemas that this node has; copy it again with klamm mirror resume, \
         or restart this node to discard them"
    )]
    IncompleteMirror,
    #[error(
        "the records of the schemas topic before offset {0} were deleted; set cleanup.policy=compact on it, and add \
         klamm.schema.registry.accepted.start.offset={0} to server.properties; {RECOVERY_ADVICE}"
    )]
    Expired(i64),
}

impl StoreError {
    pub(crate) fn to_api_error(&self, topic: &str) -> ApiError {
        let code = match self {
            Self::TooLarge => code::TOO_LARGE,
            Self::Unconfirmed(_) => code::TIMEOUT,
            _ => code::STORE_ERROR,
        };
        ApiError::new(code, format!("{topic}: {self}"))
    }

    /// Returns whether a retry within the same request may succeed.
    pub(crate) fn is_transient(&self) -> bool {
        match self {
            Self::Client(error) => error.is_retriable(),
            Self::NotCurrent(_) | Self::UnknownGroup { .. } => true,
            _ => false,
        }
    }
}

impl From<ClientError> for StoreError {
    fn from(error: ClientError) -> Self {
        match error.code() {
            Some(
                code @ (ErrorCode::CLUSTER_AUTHORIZATION_FAILED
                | ErrorCode::TOPIC_AUTHORIZATION_FAILED
                | ErrorCode::GROUP_AUTHORIZATION_FAILED),
            ) => Self::Denied(code),
            _ => Self::Client(error),
        }
    }
}

impl From<UnknownView> for StoreError {
    fn from(unknown: UnknownView) -> Self {
        match unknown {
            UnknownView::Denied { .. } => Self::Denied(ErrorCode::CLUSTER_AUTHORIZATION_FAILED),
            unknown => Self::NotCurrent(unknown.to_string()),
        }
    }
}

impl From<ErrorCode> for StoreError {
    fn from(code: ErrorCode) -> Self {
        ClientError::from_code(code).into()
    }
}

const RECOVERY_ADVICE: &str = "restart this node only after a broker has logged 'restored the schemas from memory', or \
                               after saving them with klamm export --only schemas --schema-registry-url";
