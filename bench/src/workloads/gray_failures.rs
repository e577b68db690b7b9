//! Measures the time without `acks=all` writes while one of three combined nodes has a fault.
//!
//! The compatibility harness takes each measurement on a new cluster, so that the benchmark and the tests share one fault
//! injector. It needs root.

use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};

use crate::implementation::Implementation;
use crate::journal::{Journal, Run, figures};
use crate::workloads::Bench;
use crate::{layout, program};

/// The harness's names of the faults. Each is also the name of a workload in the stored runs.
pub(crate) const FAULTS: &[&str] = &[
    "slow-lookups",
    "hung-data-disk",
    "hung-disks",
    "inbound-dropped",
    "peers-rejected",
    "large-packets-lost",
    "broken-link",
    "firewall-state-lost",
    "packet-loss",
    "flapping-link",
    "lost-host",
    "frozen-process",
    "lost-controller",
    "frozen-controller",
];
const SHORT_FAULT: &str = "frozen-process";
/// The timeout of one measurement, which may first install Apache Kafka.
const TIME_MAX: Duration = Duration::from_secs(1200);

/// Returns the faults in `names`, or the default faults if `names` is empty.
pub(crate) fn select(names: &[String], is_short: bool) -> Vec<&'static str> {
    if is_short && names.is_empty() {
        return vec![SHORT_FAULT];
    }
    FAULTS
        .iter()
        .copied()
        .filter(|fault| super::is_selected(names, fault))
        .collect()
}

pub(super) fn measure(bench: &Bench, journal: &mut Journal, implementation: Implementation) -> Result<()> {
    if bench.only.is_empty() && !rustix::process::getuid().is_root() {
        journal.progress.result("gray-failures: skipped, because it needs root");
        return Ok(());
    }
    for fault in bench.faults.iter().copied() {
        let label = format!("{implementation} {fault}");
        journal.progress.step(&label);
        journal.attempt(&label, |journal| {
            measure_fault(implementation, fault).map(|run| journal.add(run))
        });
    }
    Ok(())
}

fn measure_fault(implementation: Implementation, fault: &'static str) -> Result<Run> {
    let arguments = ["--against", implementation.name(), "--measure-outage", fault];
    let mut command = Command::new(std::env::current_exe()?.with_file_name("klamm-compat"));
    command.args(arguments).env("KLAMM_COMPAT_BINARY", layout::klamm());
    let output = program::output(&mut command, TIME_MAX)?;
    let seconds = output.lines().find_map(|line| line.strip_prefix("outage_s "));
    let seconds = seconds.context("klamm-compat printed no outage")?.parse()?;
    Ok(Run {
        implementation,
        workload: fault,
        command: format!("cargo xtask compat {}", arguments.join(" ")),
        figures: figures([("outage_s", seconds)]),
    })
}
