//! Runs a node as a process: builds its configuration, formats its directories, starts its log and handles signals.
//!
//! [`server`] does so for a properties file, [`dev`] for a developer's machine, and [`container`] for the container image.

mod cluster_id;
pub mod container;
pub mod dev;
mod dev_bucket;
mod dev_cluster;
mod dev_fixture;
mod dev_member;
mod dev_mirror;
mod dev_overrides;
mod dev_ports;
pub mod server;
mod stop_signals;
