//! The benchmark workloads. Workloads that share a node are defined in the same file.

mod acls;
mod codecs;
mod cold_reader;
mod commits;
mod compaction;
mod console;
mod controller_scale;
pub(crate) mod external;
mod failover;
mod followers;
mod fsync;
pub(crate) mod gray_failures;
mod groups;
mod load;
mod many_partitions;
mod max_rate;
mod mirror;
mod monitoring;
mod neighbors;
mod planner;
mod replicas;
mod replication_cost;
mod resize;
mod schema_registry;
mod shares;
mod single_node;
mod start;
mod steady;
mod steal_time;
mod threads;
mod tiered;
mod tls;
mod topics;
mod transactions;
mod zones;

use std::time::Duration;

use anyhow::Result;
use klamm_testkit::{WAIT_TIMEOUT, poll};

use crate::implementation::Implementation;
use crate::journal::Journal;
use crate::kload::Kload;
use crate::plan::Plan;
use crate::server;

/// The settings and the load generator that workloads use.
#[derive(Debug)]
pub(crate) struct Bench {
    pub(crate) plan: Plan,
    /// The names of the selected workloads, from [`crate::plan::WORKLOADS`]. An empty list selects all workloads.
    pub(crate) only: Vec<String>,
    /// The faults that the `gray-failures` workload measures.
    pub(crate) faults: Vec<&'static str>,
    pub(crate) kload: Kload,
}

impl Bench {
    /// Runs each workload on the implementations back to back, because a machine's performance drifts over time.
    pub(crate) fn measure(&self, journal: &mut Journal, implementations: &[Implementation]) {
        for (names, measure) in GROUPS {
            if !names.iter().any(|name| self.is_selected(name)) {
                continue;
            }
            let first_run = journal.runs.len();
            let failures_before = journal.failures.len();
            for implementation in implementations.iter().copied() {
                let label = format!("{implementation} {}", names.join(", "));
                journal.progress.start_workload(&label);
                // Flush the previous workload's dirty pages, so that their writeback does not delay the next workload.
                rustix::fs::sync();
                steal_time::record_share(journal, |journal| {
                    journal.attempt(&label, |journal| measure(self, journal, implementation));
                });
            }
            if journal.failures.len() > failures_before {
                journal.mark_incomplete(first_run);
            }
            journal.attempt("remove the data", |_| server::remove_data());
        }
    }

    fn is_selected(&self, workload: &str) -> bool {
        is_selected(&self.only, workload)
    }
}

/// Returns how many workload groups [`Bench::measure`] runs for the workload names in `only`. An empty list selects all
/// workloads.
pub(crate) fn count(only: &[String]) -> usize {
    let runs = |names: &[&str]| names.iter().any(|name| is_selected(only, name));
    GROUPS.iter().filter(|(names, _)| runs(names)).count()
}

/// Returns whether `only` selects the workload. An empty list selects all workloads.
pub(crate) fn is_selected(only: &[String], workload: &str) -> bool {
    only.is_empty() || only.iter().any(|name| name == workload)
}

fn wait_until(description: &str, mut condition: impl FnMut() -> Result<bool>) -> Result<()> {
    let probe = || Ok(condition()?.then_some(()));
    poll(description, WAIT_TIMEOUT, Duration::from_millis(20), probe)
}

type MeasureFn = fn(&Bench, &mut Journal, Implementation) -> Result<()>;

/// The workloads, grouped by the node that they share.
const GROUPS: &[(&[&str], MeasureFn)] = &[
    (&["start"], start::measure),
    (&["produce", "fetch", "small", "e2e", "conns"], load::measure),
    (&["codecs"], codecs::measure),
    (&["topics", "restart"], topics::measure),
    (&["members"], groups::measure),
    (&["rolling-members"], groups::measure_restarts),
    (&["beats"], groups::measure_heartbeats),
    (&["member-scale"], groups::measure_scale),
    (&["commit"], commits::measure),
    (&["cold-reader"], cold_reader::measure),
    (&["catch-up"], cold_reader::measure_catch_up),
    (&["tiered"], tiered::measure),
    (&["tiered-distant"], tiered::measure_distant),
    (&["tiered-replica"], tiered::measure_new_replica),
    (&["compaction"], compaction::measure_cleaner),
    (&["coordinator-load"], compaction::measure_coordinator),
    (&["synced"], fsync::measure),
    (&["transactions"], transactions::measure),
    (&["shares"], shares::measure),
    (&["tls", "handshakes"], tls::measure),
    (&["acls"], acls::measure),
    (&["planner"], planner::measure),
    (&["resize"], resize::measure),
    (&["console"], console::measure),
    (&["unseen-console"], console::measure_idle),
    (&["schema-registry"], schema_registry::measure),
    (&["mirror"], mirror::measure),
    (&["monitoring"], monitoring::measure),
    (&["failover"], failover::measure),
    (&["replicas"], replicas::measure),
    (&["follower-cost"], followers::measure_cost),
    (&["takeover"], followers::measure_takeover),
    (&["gray-failures"], gray_failures::measure),
    (&["steady"], steady::measure),
    (&["open-messaging"], steady::measure_keyless),
    (&["replication-cost"], replication_cost::measure),
    (&["zones"], zones::measure),
    (&["steady-single", "fan-out", "max-rate"], single_node::measure),
    (&["secured"], single_node::measure_secured),
    (&["threads"], threads::measure),
    (&["listing"], neighbors::measure_listing),
    (&["handshake-storm"], neighbors::measure_handshakes),
    (&["sustained"], steady::measure_sustained),
    (&["idle-partitions"], many_partitions::measure_idle),
    (&["broker-million"], many_partitions::measure_million),
    (&["controller-scale"], controller_scale::measure),
    (&["controller-million"], controller_scale::measure_million),
];
