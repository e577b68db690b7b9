//! A node's HTTP side: the listener, and the endpoints for Prometheus metrics and health checks.
//!
//! The console serves its pages on the same kind of listener. Nothing here runs on a thread that serves Kafka clients.

mod group_lags;
mod listener;
mod metadata_progress;
mod metrics;
mod monitoring;
mod node_metrics;
mod prometheus;
mod strimzi_agent;
mod strimzi_reporter;

pub use group_lags::{DiskHangCheck, GroupLags};
pub use listener::{HttpBindError, HttpListener};
pub use monitoring::{ImpairmentCheck, Monitoring, Readiness};
pub use node_metrics::NodeMetrics;
pub use strimzi_agent::{BrokerProgress, StrimziAgent};
