//! The connections of a node's services to the brokers.
//!
//! [`BrokerChannels`] reaches the brokers in the node's metadata. The balancer and mirrors also run in tools, so they use
//! [`Cluster`], which works over these channels or over a client. A [`BrokerQuery`] reads the state that Kafka's protocol
//! cannot describe.

mod broker_channels;
mod broker_query;
mod cluster;
mod stored_names;

pub use broker_channels::{BrokerChannels, UNREAD_QUERY_TIMEOUT};
pub use broker_query::{
    Activity, BrokerQuery, BrokerQueryResponse, ClientReport, ClusterUsage, GroupTelemetry, Grouping, HealthReport,
    LoadReport, Rates, RecentChange, ReportedValue, StorageReport, StrayData, TelemetryQuery, Tiering, Usage, UsageKey,
    UsageQuery, UsageReport,
};
pub use cluster::{Cluster, check_action, no_error};
pub use stored_names::{NameChange, retriable_config_error};
