//! The in-memory representation of the cluster metadata.
//!
//! The metadata log is a sequence of records. A [`MetadataImage`] is the state that results from replaying them. It
//! uses persistent maps, so clones are cheap and a reader keeps a consistent view. A [`MetadataDelta`] replays records
//! on top of an image and tracks the changes. A [`MetadataLoader`] wraps the delta and buffers metadata transactions
//! until they end (KIP-868). [`MetadataImage::records`] converts an image back into the records of a snapshot.
//!
//! A [`LogRanking`] compares the replicas of a leaderless partition, for the controller and the tools alike.
//!
//! This crate reads no clock and does no file I/O.

mod client;
mod cluster;
mod config;
mod delta;
mod error;
mod feature;
mod image;
mod incarnation;
mod loader;
mod log_query;
mod log_summary;
mod node_list;
mod partition;
mod quota_limits;
mod snapshot;
mod topic;

pub use client::{CLIENT_ID, ClientQuotaEntity, ClientQuotas, DelegationToken, IP, USER, split_principal};
pub use cluster::{BrokerRegistration, ClusterImage, ControllerRegistration, Endpoint};
pub use config::{ConfigResource, ConfigsImage, ResourceType};
pub use delta::{MetadataDelta, TopicChange};
pub use error::ReplayError;
pub use feature::{
    ELIGIBLE_LEADER_REPLICAS_VERSION, FEATURES, Feature, FeatureLevel, GROUP_VERSION, KRAFT_VERSION, METADATA_VERSION,
    MetadataVersion, SHARE_VERSION, STREAMS_VERSION, TRANSACTION_VERSION, VersionRange,
};
pub use image::{FeaturesImage, MetadataImage};
pub use incarnation::{BOOT_ID_PATH, incarnation_id, is_same_boot, recognizes_every_retry};
pub use loader::MetadataLoader;
pub use log_query::{LogQuery, LogReport};
pub use log_summary::{LogRanking, LogSummary};
pub use node_list::{NodeList, UsuallyEmptyNodeList};
pub use partition::{CleanEpochs, LeaderRecoveryState, PartitionRegistration};
pub use quota_limits::{QuotaId, QuotaLimits};
pub use snapshot::{acl_record, client_quota_record, record_version, scram_record};
pub use topic::{PartitionCounts, TopicImage, TopicsImage};

/// The newest Apache Kafka version that the node and the tools are compatible with.
pub const KAFKA_VERSION: &str = "4.4.0";
