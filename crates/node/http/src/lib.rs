//! A node's HTTP side: the listener, and the endpoints for Prometheus metrics and health checks.
//!
//! The console and the schema registry use the same kind of listener. Nothing here runs on a thread that serves Kafka clients.

mod connections;
mod cross_site;
mod group_lags;
mod listener;
mod metadata_progress;
mod metrics;
mod monitoring;
mod node_metrics;
mod prometheus;
mod strimzi_agent;
mod strimzi_reporter;

pub use connections::{ConnectionPolicy, FIRST_REQUEST_TIMEOUT};
pub use cross_site::{has_remote_host, is_cross_site};
pub use group_lags::{DiskHangCheck, GroupLags};
pub use listener::{HttpBindError, HttpListener};
pub use monitoring::{ImpairmentCheck, Monitoring, Readiness};
pub use node_metrics::NodeMetrics;
pub use strimzi_agent::{BrokerProgress, StrimziAgent};
