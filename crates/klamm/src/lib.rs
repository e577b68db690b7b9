//! Assembles a node: starts its components in order, connects them, and stops them in reverse order.
//!
//! [`Node`] is a running node, on a real or simulated machine. [`command`] implements the command-line interface.

mod address_prefetch;
mod agent_server;
mod broker_listeners;
mod broker_metadata;
mod broker_server;
mod broker_threads;
mod broker_watchdog;
mod check;
pub mod command;
mod completions;
mod container;
mod controller_server;
mod dev;
mod dev_bucket;
mod dev_cluster;
mod directories;
mod http_server;
mod isolation_monitor;
mod load_bar;
mod logging;
mod membership;
mod node;
mod quorum_command;
mod remote_command;
mod remote_storage;
mod replication_monitor;
mod server;
mod shared_server;
mod start_error;
mod stop_signals;

pub use node::{Node, NodeOptions};
pub use remote_command::execute as execute_remote_command;
pub use start_error::StartError;
