//! The integration tests of this crate, linked into one binary.

mod acls;
mod brokers;
mod client_quotas;
mod cluster;
mod configs;
mod connections;
mod controllers;
mod delegation_tokens;
mod first_records;
mod invariants;
mod leaderless;
mod partitions;
mod reassignments;
mod requests;
mod scram;
mod self_healing;
mod topic_policy;
mod topics;
mod unclean_recovery;
mod unregistration;
