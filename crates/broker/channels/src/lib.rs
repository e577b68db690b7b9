//! The connections of a node's services to the brokers.
//!
//! [`BrokerChannels`] reaches the brokers in the node's metadata. The balancer and mirrors also run in tools, so they use
//! [`Cluster`], which works over these channels or over a client.

mod broker_channels;
mod cluster;
mod stored_names;

pub use broker_channels::{BrokerChannels, UNREAD_QUERY_TIMEOUT};
pub use cluster::{Cluster, check_action, no_error};
pub use stored_names::{NameChange, retriable_config_error};
