//! Tests metadata quorums that consist of several node processes.

#![expect(
    clippy::disallowed_methods,
    reason = "the nodes are separate processes that run in real time"
)]

mod bootstrap_snapshot;
mod cluster;
mod corruption;
mod dedicated_roles;
mod failover;
mod kraft_version;
mod lagging_broker;
mod recovery;
mod role_changes;
mod shutdown_order;
mod voters;

use cluster::{leader, output};
