//! One file per API: authorize, validate, make one call to a lower layer, map errors, build the response.
//!
//! A handler cannot skip authorization, because a broker's partitions, coordinators and metadata are private to
//! [`crate::session`]. A handler that bypasses its session does not compile:
//!
//! ```compile_fail,E0616
//! #[path = "../lib.rs"]
//! mod server;
//! use server::*;
//!
//! fn handle(session: &session::Session<'_>) -> usize {
//!     session.broker.resources.replicas.partitions().len()
//! }
//! # fn main() {}
//! ```

pub(crate) mod add_offsets_to_txn;
pub(crate) mod add_partitions_to_txn;
pub(crate) mod alter_acls;
pub(crate) mod alter_client_quotas;
pub(crate) mod alter_configs;
pub(crate) mod alter_delegation_tokens;
pub(crate) mod alter_replica_log_dirs;
pub(crate) mod api_versions;
pub(crate) mod begin_quorum_epoch;
pub(crate) mod broker_heartbeat;
mod broker_query;
pub(crate) mod consumer_group_describe;
pub(crate) mod consumer_group_heartbeat;
mod current_leader;
pub(crate) mod delete_groups;
pub(crate) mod delete_records;
pub(crate) mod describe_acls;
pub(crate) mod describe_client_quotas;
pub(crate) mod describe_cluster;
pub(crate) mod describe_configs;
pub(crate) mod describe_delegation_token;
pub(crate) mod describe_groups;
pub(crate) mod describe_log_dirs;
pub(crate) mod describe_producers;
pub(crate) mod describe_quorum;
pub(crate) mod describe_topic_partitions;
pub(crate) mod describe_transactions;
pub(crate) mod describe_user_scram_credentials;
pub(crate) mod end_txn;
pub(crate) mod envelope;
pub(crate) mod fetch;
pub(crate) mod fetch_metadata_log;
pub(crate) mod find_coordinator;
pub(crate) mod get_telemetry_subscriptions;
mod group_describe;
pub(crate) mod heartbeat;
pub(crate) mod init_producer_id;
pub(crate) mod join_group;
pub(crate) mod leave_group;
pub(crate) mod list_config_resources;
pub(crate) mod list_groups;
pub(crate) mod list_offsets;
pub(crate) mod list_transactions;
pub(crate) mod metadata;
pub(crate) mod offset_commit;
pub(crate) mod offset_delete;
pub(crate) mod offset_fetch;
pub(crate) mod offset_for_leader_epoch;
mod partition_view;
pub(crate) mod produce;
pub(crate) mod push_telemetry;
pub(crate) mod raft_voters;
pub(crate) mod sasl_authenticate;
pub(crate) mod sasl_handshake;
pub(crate) mod share_acknowledge;
pub(crate) mod share_fetch;
pub(crate) mod share_group_describe;
pub(crate) mod share_group_heartbeat;
pub(crate) mod share_group_offsets;
pub(crate) mod share_group_state;
pub(crate) mod streams_group_describe;
pub(crate) mod streams_group_heartbeat;
pub(crate) mod streams_group_topology_description_update;
pub(crate) mod sync_group;
pub(crate) mod txn_offset_commit;
pub(crate) mod update_features;
pub(crate) mod write_txn_markers;
