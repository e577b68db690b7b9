//! Runs the simulators of a release check in steps that can be resumed.
//!
//! Some required states occur only once in a hundred seeds, so the coverage is checked over all steps of a simulation.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use super::report;
use crate::steps::Steps;
use crate::{command, raft_sim, sim, test};

const SEEDS: u64 = 2000;
/// The simulator checks the coverage itself from 200 seeds on, so a step must have fewer.
const SEEDS_PER_STEP: u64 = 125;
const QUORUM_SEEDS: u64 = 20_000;
const QUORUM_SEEDS_PER_STEP: u64 = 5000;

/// The simulations of a short run, each with its number of seeds. `None` is the cluster simulation.
const SHORT_RUNS: [(Option<&str>, u64); 3] = [(None, SEEDS_PER_STEP), (Some("mirror"), 50), (Some("registry"), 50)];
const SHORT_QUORUM_SEEDS: u64 = 1000;

/// Runs a few seeds of each simulation. They are too few to reach every required state, so they check only the invariants.
pub(super) fn run_short_steps(steps: &mut Steps, first: u64) {
    for (run, count) in SHORT_RUNS {
        let step = format!("{} simulator, {count} seeds from {first}", run.unwrap_or("cluster"));
        steps.attempt(&step, || command::execute(&mut simulator(run, first, count)));
    }
    simulate_quorum(steps, first, SHORT_QUORUM_SEEDS);
}

/// Runs all seeds of the long check, and checks their coverage.
pub(super) fn run_steps(steps: &mut Steps, seed: u64) -> Result<()> {
    let directory = report::seeds_directory();
    fs::create_dir_all(&directory)?;
    steps.attempt("cluster simulator, the 200 fixed seeds", || {
        command::execute(sim::command().args(test::SIMULATOR_SEEDS))
    });
    for run in [Some("mirror"), Some("registry"), None] {
        let name = run.unwrap_or("cluster");
        let mut outputs = Vec::new();
        for first in (0..SEEDS / SEEDS_PER_STEP).map(|step| seed + step * SEEDS_PER_STEP) {
            let output = directory.join(format!("{name}-{first}.txt"));
            let step = format!("{name} simulator, {SEEDS_PER_STEP} seeds from {first}");
            steps.attempt(&step, || simulate(run, first, &output));
            outputs.push(output);
        }
        steps.attempt(&format!("{name} simulator, coverage"), || {
            check_coverage(&read_existing(&outputs)?)
        });
    }
    for first in (0..QUORUM_SEEDS / QUORUM_SEEDS_PER_STEP).map(|step| seed + step * QUORUM_SEEDS_PER_STEP) {
        simulate_quorum(steps, first, QUORUM_SEEDS_PER_STEP);
    }
    Ok(())
}

fn simulate_quorum(steps: &mut Steps, first: u64, count: u64) {
    let step = format!("quorum simulator, {count} seeds from {first}");
    let arguments = [format!("--first={first}"), format!("--seeds={count}")];
    steps.attempt(&step, || raft_sim::run(&arguments));
}

/// Runs one step, stores its standard output, and prints the lines that are not coverage counts.
fn simulate(run: Option<&str>, first: u64, output: &Path) -> Result<()> {
    let result = command::execute(simulator(run, first, SEEDS_PER_STEP).stdout(File::create(output)?));
    let text = fs::read_to_string(output)?;
    for line in text.lines().filter(|line| parse_count(line).is_none()) {
        println!("{line}");
    }
    result
}

fn simulator(run: Option<&str>, first: u64, count: u64) -> Command {
    let mut simulator = sim::command();
    simulator.args(run.into_iter().flat_map(|run| ["--only", run]));
    simulator.args([format!("--seed={first}"), format!("--seeds={count}")]);
    simulator
}

/// Omits the steps that ran on another machine, which can only make the coverage smaller.
fn read_existing(paths: &[PathBuf]) -> Result<String> {
    let read = |path: &PathBuf| fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()));
    paths.iter().filter(|path| path.exists()).map(read).collect()
}

fn check_coverage(outputs: &str) -> Result<()> {
    let mut totals = BTreeMap::<&str, u64>::new();
    for (count, state) in outputs.lines().filter_map(parse_count) {
        *totals.entry(state).or_default() += count;
    }
    ensure!(
        !totals.is_empty(),
        "no step has printed its coverage on this machine; repeat some with --steps"
    );
    for (state, count) in &totals {
        println!("{count:>9}  {state}");
    }
    totals.retain(|_, count| *count == 0);
    let unreached: Vec<&str> = totals.into_keys().collect();
    ensure!(unreached.is_empty(), "never reached: {}", unreached.join(", "));
    Ok(())
}

/// Parses a line of the simulator's coverage table.
fn parse_count(line: &str) -> Option<(u64, &str)> {
    let (count, state) = line.trim_start().split_once("  ")?;
    Some((count.parse().ok()?, state))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_state_must_be_reached_in_at_least_one_step() {
        let first = "        0  hung disks\n        7  kills\n125 seeds, 9 simulated seconds, 5 events in 1 s\n";
        let second = "        1  hung disks\n        0  kills\n";
        check_coverage(&format!("{first}{second}")).unwrap();
        assert_eq!(
            check_coverage(first).unwrap_err().to_string(),
            "never reached: hung disks"
        );
        assert!(check_coverage("").is_err());
    }
}
