//! What is measured, one file for the works that share a node.

mod acls;
mod codecs;
mod cold_reader;
mod commits;
mod compacted;
mod console;
mod controller_scale;
mod failover;
mod followers;
mod groups;
mod load;
mod replicas;
mod secured;
mod shares;
mod start;
mod synced;
mod topics;
mod transactions;
mod undisturbed;

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use crate::implementation::Implementation;
use crate::journal::Journal;
use crate::kload::Kload;
use crate::plan::Plan;
use crate::server;

/// What a work needs to know.
#[derive(Debug)]
pub(crate) struct Bench {
    pub(crate) plan: Plan,
    /// Names of [`crate::plan::WORKS`]; empty for all.
    pub(crate) only: Vec<String>,
    pub(crate) kload: Kload,
}

impl Bench {
    /// Each work on one implementation right after the other: a machine is not the same half an hour later.
    pub(crate) fn measure(&self, journal: &mut Journal, implementations: &[Implementation]) {
        for (names, work) in NODES {
            if !names.iter().any(|name| self.wants(name)) {
                continue;
            }
            for implementation in implementations.iter().copied() {
                let what = format!("{implementation} {}", names.join(", "));
                journal.progress.work(&what);
                // What the work before has left would otherwise be written while this one waits for its own writes.
                rustix::fs::sync();
                journal.attempt(&what, |journal| work(self, journal, implementation));
            }
            journal.attempt("remove the data", |_| server::remove_data());
        }
    }

    fn wants(&self, work: &str) -> bool {
        is_wanted(&self.only, work)
    }
}

/// How many nodes [`Bench::measure`] starts for the works of these names, or for all of them if there are none.
pub(crate) fn count(only: &[String]) -> usize {
    let runs = |names: &[&str]| names.iter().any(|name| is_wanted(only, name));
    NODES.iter().filter(|(names, _)| runs(names)).count()
}

/// Whether a work is among these names, or there are none.
pub(crate) fn is_wanted(only: &[String], work: &str) -> bool {
    only.is_empty() || only.iter().any(|name| name == work)
}

fn wait_until(what: &str, mut is_so: impl FnMut() -> Result<bool>) -> Result<()> {
    let began = Instant::now();
    while !is_so()? {
        ensure!(began.elapsed().as_secs() < 120, "not within two minutes: {what}");
        thread::sleep(Duration::from_millis(20));
    }
    Ok(())
}

type Work = fn(&Bench, &mut Journal, Implementation) -> Result<()>;

/// The works that share a node.
const NODES: [(&[&str], Work); 23] = [
    (&["start"], start::measure),
    (&["produce", "fetch", "small", "e2e", "conns"], load::measure),
    (&["codecs"], codecs::measure),
    (&["topics", "restart"], topics::measure),
    (&["members"], groups::measure),
    (&["beats"], groups::measure_beats),
    (&["commit"], commits::measure),
    (&["cold-reader"], cold_reader::measure),
    (&["compaction"], compacted::measure_cleaner),
    (&["coordinator-load"], compacted::measure_coordinator),
    (&["synced"], synced::measure),
    (&["transactions"], transactions::measure),
    (&["shares"], shares::measure),
    (&["tls", "handshakes"], secured::measure),
    (&["acls"], acls::measure),
    (&["console"], console::measure),
    (&["unseen-console"], console::measure_unseen),
    (&["failover"], failover::measure),
    (&["replicas"], replicas::measure),
    (&["follower-cost"], followers::measure_cost),
    (&["takeover"], followers::measure_takeover),
    (&["controller-scale"], controller_scale::measure),
    (&["controller-million"], controller_scale::measure_million),
];
