//! Assembles a node: starts its components in order, connects them, and stops them in reverse order.
//!
//! [`Node`] is a running node, on a real or simulated machine. The steps that validate it are public, so that `klamm check`
//! can run them without starting it.

mod address_prefetch;
mod agent_server;
mod blocked_threads;
mod broker_listeners;
mod broker_metadata;
mod broker_server;
mod broker_threads;
mod controller_server;
mod directories;
mod disk_wait;
mod http_server;
mod membership;
mod node;
mod properties;
mod registry_listeners;
mod remote_storage;
mod self_healing;
mod shared_server;
mod start_error;

pub use agent_server::AgentSettings;
pub use broker_listeners::dynamic_security_keys;
pub use directories::{DirectoryInspection, inspect as inspect_directories};
pub use disk_wait::run_disk_step;
pub use http_server::start_thread;
pub use node::{Node, NodeOptions, unsupported_settings};
pub use properties::{parse_override, read_config};
pub use remote_storage::open_storage;
pub use start_error::{StartError, is_locked, port_in_use};
