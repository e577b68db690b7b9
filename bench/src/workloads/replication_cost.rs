//! Measures what three replicas cost below saturation, next to the floor.

use std::process::Command;

use anyhow::Result;

use super::{Bench, replicas, steady};
use crate::implementation::Implementation;
use crate::journal::{Journal, figures};
use crate::layout;
use crate::node::Node;

const MIN_IN_SYNC: (&str, &str) = ("min.insync.replicas", "2");

pub(super) fn measure(bench: &Bench, journal: &mut Journal, implementation: Implementation) -> Result<()> {
    if implementation != Implementation::Klamm {
        return Ok(());
    }
    let load = steady::format_arguments(&bench.plan, bench.plan.steady_rate * 3 / 10) + " -rf 3";
    let directory = layout::scratch("").display().to_string();
    let mut nodes = replicas::start(implementation, "replication-cost", &[MIN_IN_SYNC])?;
    let run = |workload, more: &[&str]| {
        let arguments: Vec<&str> = load.split(' ').chain(more.iter().copied()).collect();
        steady::check_delivery(bench.kload.run_on(&nodes, workload, &arguments)?)
    };
    let floor_arguments = ["-m", "floor", "-interval", "0", "-dir", &directory];
    for number in 1..=bench.plan.steady_runs {
        journal.progress.step(&format!("replication-cost: run {number}"));
        let floor = run("floor", &floor_arguments)?;
        let mut own = run("replication-cost", if number == 1 { &[] } else { &["-keep"] })?;
        let factor = own.figure("cores")? / floor.figure("cores")?;
        own.figures.extend(figures([("floor_times", factor)]));
        journal.add(own);
        journal.add(floor);
    }
    if can_count_syscalls() {
        for (workload, arguments) in [("replication-cost", &["-keep"][..]), ("floor", &floor_arguments)] {
            let mut counted = run(workload, &[arguments, &["-syscalls"]].concat())?;
            // Counting distorts the other figures.
            counted.figures.retain(|name, _| name == "syscalls_per_record");
            journal.add(counted);
        }
    }
    measure_one_record(bench, journal, &nodes, &directory)?;
    nodes.iter_mut().try_for_each(Node::kill)?;
    measure_synchronous(bench, journal)
}

/// Sends records so rarely that each is consumed before the next, alternately to the floor and to the nodes.
fn measure_one_record(bench: &Bench, journal: &mut Journal, nodes: &[Node], directory: &str) -> Result<()> {
    let seconds = bench.plan.steady_seconds.div_ceil(3);
    let load = format!("-rf 3 -p 3 -c 1 -rate 500 -d {seconds}s");
    let run = |mode| {
        let arguments: Vec<&str> = load.split(' ').chain(["-m", mode, "-dir", directory]).collect();
        steady::check_delivery(bench.kload.run_on(nodes, "one-record", &arguments)?)
    };
    for number in 1..=bench.plan.steady_runs {
        journal.progress.step(&format!("one-record: run {number}"));
        let floor = run("floor")?.figure("p50_ms")?;
        let mut own = run("plain")?;
        let factor = own.figure("p50_ms")? / floor;
        own.figures
            .extend(figures([("floor_p50_ms", floor), ("floor_times", factor)]));
        journal.add(own);
    }
    Ok(())
}

fn measure_synchronous(bench: &Bench, journal: &mut Journal) -> Result<()> {
    let mut nodes = replicas::start(Implementation::Klamm, "synchronous", &[MIN_IN_SYNC])?;
    let load = format!(
        "-m synchronous -rf 3 -p 3 -c 16 -rate 800 -d {}s",
        bench.plan.steady_seconds.div_ceil(3)
    );
    for number in 1..=bench.plan.steady_runs {
        journal.progress.step(&format!("synchronous: run {number}"));
        journal.add(
            bench
                .kload
                .run_on(&nodes, "synchronous", &Vec::from_iter(load.split(' ')))?,
        );
    }
    nodes.iter_mut().try_for_each(Node::kill)
}

fn can_count_syscalls() -> bool {
    let perf = Command::new("perf")
        .args(["stat", "-e", "raw_syscalls:sys_enter", "true"])
        .output();
    perf.is_ok_and(|output| output.status.success())
}
