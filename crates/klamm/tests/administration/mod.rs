//! Tests the output and the completion of the administrative tools against a simulated cluster.

mod api_versions;
mod backup;
mod client_tools;
pub(crate) mod cluster;
mod cordons;
mod dead_letter_queues;
mod json_output;
mod leader_election;
mod leaderless;
mod log_dirs;
mod metrics;
mod network_faults;
mod new_topics;
mod producer_perf_test;
mod reassign_partitions;
mod replication_costs;
mod scrubbing;
mod self_healing;
mod share_coordinators;
mod status;
mod streams_applications;
mod tool_errors;
mod topics;
mod transactions;
