//! A small async Kafka client for nodes, tools and tests.
//!
//! [`Connection`] is one socket with pipelined requests and negotiated API versions. [`Client`] discovers brokers or
//! controllers through bootstrap servers and sends typed requests to them. [`Admin`], [`Producer`],
//! [`PartitionConsumer`], [`GroupConsumer`] and [`ShareConsumer`] are built on it. A broker already knows the leaders, so
//! it uses [`PartitionClient`] and [`Admin::for_broker`] over its own connections. Verdicts and deletions rely on a
//! [`ClusterView`] or a [`CurrentBroker`], because the metadata of an arbitrary broker may be stale.
//!
//! All I/O goes through [`klamm_io::Io`], so everything runs in the simulator. Every queue is bounded, and no response
//! allocates more than the bytes that arrived.

pub mod acl_requests;
mod admin;
mod authentication_retry;
mod authenticator;
mod batch;
mod broker_sender;
mod client;
mod close_time;
mod cluster_id_pin;
mod connection;
mod connection_config;
mod connector;
mod consumer;
mod coordinator;
mod error;
mod fetch;
mod framing;
mod group_consumer;
mod group_positions;
mod in_flight;
mod leader_cache;
mod missing_segment;
mod offset_commit;
mod offsets;
mod other_protocol;
mod outage;
mod partition_client;
mod partitioner;
mod peer_check;
mod producer;
mod reachability_probe;
mod read_buffer;
mod refusal_deadline;
pub mod requests;
mod restrictions;
mod retry;
mod sasl_probe;
mod security;
mod sender;
mod share_consumer;
mod software_version;
mod transaction;
mod unread;
mod view;
mod voter_probe;

pub use admin::{
    Admin, AdminTransport, CommittedOffset, GroupDescription, MemberDescription, PartitionDescription,
    QuorumDescription, Reassignment, Rebalance, Replica, ReplicaDirectories, ShareOffset, SingleBroker,
    TopicDescription, create_topics_request, new_state_topic, new_topic, resource_type, scram_salt, scram_upsertion,
};
pub use authentication_retry::open_with_retries;
pub use broker_sender::BrokerSender;
pub use client::{Client, ClientConfig, ClusterNode, Endpoint, EndpointKind, Target};
pub use close_time::CloseTime;
pub use cluster_id_pin::ClusterIdPin;
pub use connection::Connection;
pub use connection_config::{ConnectionConfig, ConnectionCounters};
pub use consumer::{
    AbortedTransactions, ConsumedRecord, ConsumerConfig, IsolationLevel, PartitionConsumer, StartOffset,
};
pub use coordinator::CoordinatorKey;
pub use error::ClientError;
pub use fetch::{fetch_partition, fetch_request, fetch_topic, fetched_bytes, fetched_partition};
pub use group_consumer::{Assignor, GroupConfig, GroupConsumer, GroupProtocol, RebalanceEvent};
pub use group_positions::{
    GroupPosition, decode_assignment, fetch_group_positions, fetch_positions, list_coordinator_groups,
};
pub use klamm_sasl::ClientSasl;
pub use klamm_tls::ClientTls;
pub use leader_cache::{LeaderCache, PartitionLeader, TopicLeaders};
pub use missing_segment::MissingSegment;
pub use offsets::{EARLIEST_TIMESTAMP, LATEST_TIMESTAMP, ListedOffset, ListedOffsets};
pub use outage::OutageCallback;
pub use partition_client::PartitionClient;
pub use partitioner::{Partitioner, murmur2, partition_for_key};
pub use peer_check::PeerCheck;
pub use producer::{Delivery, Producer, ProducerConfig, ProducerRecord, RecordMetadata};
pub use reachability_probe::ReachabilityProbe;
pub use read_buffer::TRUSTED_BYTES_MAX;
pub use refusal_deadline::RefusalDeadline;
pub use retry::Retry;
pub use security::ClientSecurity;
pub use share_consumer::{
    AcknowledgeType, AcknowledgementMode, AcknowledgementResult, AcquireMode, AcquiredRecord, ShareConfig,
    ShareConsumer,
};
pub use software_version::{read_software_version, software_version_field, software_version_request};
pub use unread::{
    ReadPositions, UnreadByPosition, UnreadRecords, WaitTime, find_unread, list_at_leader, positions_by_leader,
};
pub use view::{ClusterView, CurrentBroker, LeaderCheck, UnknownView};
pub use voter_probe::VoterProbe;
