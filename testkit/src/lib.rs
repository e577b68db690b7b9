//! The code that `compat`, `bench` and the process tests in `crates/klamm/tests` share to run nodes as real processes.
//!
//! A harness picks [`ports`], writes the properties, formats the node with [`format_storage`], starts it as a
//! [`NodeProcess`] or a [`PipedNode`], and sends requests over a [`Connection`]. Every process is killed on drop.
//! A [`ProcessCluster`] performs these steps for the nodes of a test.
//!
//! The caller supplies the commands and the timeouts, so the same code runs Klamm and Apache Kafka. This crate does not
//! depend on the `klamm` crate.

// The processes under test run in real time, never in the simulator.
#![allow(clippy::disallowed_methods)]

mod cluster;
mod cluster_node;
mod connection;
mod identity_provider;
#[cfg(feature = "json")]
mod json;
mod node_process;
mod oidc_provider;
mod piped_node;
pub mod ports;
mod process;
mod quorum;
mod registry_api;
mod runner;
mod schema_registry;
mod skipped_faults;
mod storage;
mod streams_member;
mod telemetry_client;
mod tool_output;
mod waiting;

pub use cluster::ProcessCluster;
pub use cluster_node::{CLUSTER_ID, ClusterNode};
pub use connection::{CORRELATION_ID, Connection, ConnectionOptions, Reply, decode_response};
pub use identity_provider::{AUDIENCE, ISSUER, IdentityProvider};
#[cfg(feature = "json")]
pub use json::decode_json_response;
pub use node_process::NodeProcess;
pub use oidc_provider::{OidcProfile, OidcProvider};
pub use piped_node::{NodeExit, PipedNode};
pub use process::{Process, send_signal, send_signal_to_group};
pub use quorum::QuorumStatus;
pub use registry_api::{RegistryApi, RegistryResponse};
pub use runner::{Output, Runner, command_line};
pub use rustix::process::Signal;
pub use schema_registry::{SchemaRegistry, SerializedRecord, serialized_records};
pub use skipped_faults::skip_fault;
pub use storage::{directory_id, format_storage, properties_text};
pub use streams_member::join_streams_group;
pub use telemetry_client::push_gauges;
pub use tool_output::{combined_output, failure_output, output, run_with_input, success_output};
pub use waiting::{WAIT_TIMEOUT, eventually, latency_limit, poll, retry, retry_with_backoff, wait_until, wait_while};
