//! Newtypes for Kafka's basic concepts: offsets, epochs, IDs, topic partitions and error codes.
//!
//! This crate defines the types and their text forms. It never does I/O, reads a clock or allocates based on an
//! untrusted length. The types prevent mixing up an offset with a count, a position or a size.

mod coordinator_partition;
mod error_code;
mod number;
mod topic;
mod uuid;

pub use coordinator_partition::coordinator_partition;
pub use error_code::ErrorCode;
pub use number::{
    BrokerEpoch, LeaderEpoch, NodeId, Offset, PartitionEpoch, PartitionId, ProducerEpoch, ProducerId, Sequence,
    Timestamp,
};
pub use topic::{InvalidTopicName, TopicIdPartition, TopicName, TopicPartition, validate_topic_name};
pub use uuid::{InvalidUuid, Uuid};
