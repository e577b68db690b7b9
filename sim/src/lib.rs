//! The deterministic cluster simulator: real nodes, started as in `klamm server`, on a simulated clock, disks and network.
//!
//! [`scenario`] executes one run. [`swarm`] derives the cluster, settings, faults and clients from the seed, and
//! [`cluster`] starts, kills and restarts the nodes. The [`actors`] send Kafka requests and record the responses in the
//! [`history`], which the [`checkers`] verify against the [`durability`] model. Some seeds also have an
//! [`operator`] run. The schema [`registry`] and the [`mirror`] have runs of their own. [`runner`] runs many seeds.
//! See `docs/internals/simulator.md` for the manual.

#![cfg(any(test, feature = "simulator"))]

pub mod actors;
pub mod batch_cache;
pub mod checkers;
pub mod cleaner;
pub mod cluster;
pub mod consumer_protocol;
pub mod coverage;
pub mod damage;
pub mod deliveries;
pub mod directories;
pub mod durability;
pub mod group_intervals;
pub mod groups;
pub mod history;
pub mod holes;
mod leader_move;
pub mod link;
pub mod mirror;
pub mod nemesis;
pub mod network_faults;
mod node_faults;
pub mod operations;
pub mod operator;
pub mod outages;
pub mod ownership;
pub mod phase;
pub mod power_cut;
pub mod registrations;
pub mod registry;
pub mod runner;
pub mod scenario;
pub mod server;
mod shell;
mod stale_copy;
pub mod subscriptions;
pub mod swarm;
pub mod tiering;
pub mod topics;
pub mod transaction_history;
pub mod value;
pub mod verdict;
mod watchdog;
pub mod world;
