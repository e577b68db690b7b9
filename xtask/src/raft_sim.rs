//! `cargo xtask sim --raft`: runs the `raft` crate's simulator at full scale, with the seeds split across all CPUs.

use std::process::Child;

use anyhow::{Context, Result, ensure};
use clap::Parser;

use crate::command;

#[derive(Parser)]
#[command(
    name = "cargo xtask sim --raft",
    about = "Simulate only the Raft quorum under faults"
)]
struct Options {
    /// The number of seeds
    #[arg(long, default_value_t = 20_000)]
    seeds: u64,
    /// The first seed
    #[arg(long, default_value_t = 1)]
    first: u64,
    /// Simulated seconds of faults per seed
    #[arg(long, default_value_t = 600)]
    seconds: u64,
    /// Run each seed twice to check determinism
    #[arg(long)]
    twice: bool,
}

pub(crate) fn run(arguments: &[String]) -> Result<()> {
    let name = "cargo xtask sim --raft".to_owned();
    let options = Options::parse_from(std::iter::once(&name).chain(arguments));
    // Build the simulator once before starting the processes, so that the measured run time excludes the build.
    command::run("cargo", &[&TEST[..], &["--no-run"]].concat())?;
    let processes = std::thread::available_parallelism().map_or(1, |count| count.get() as u64);
    let seeds_per_process = options.seeds.div_ceil(processes);
    let start_time = std::time::Instant::now();
    let firsts = (0..processes).map(|number| number * seeds_per_process);
    let started = firsts.filter(|first| *first < options.seeds).map(|first| {
        let seeds = seeds_per_process.min(options.seeds - first);
        start(&options, options.first + first, seeds)
    });
    let children = started.collect::<Result<Vec<Child>>>()?;
    let mut failed = 0;
    for mut child in children {
        failed += usize::from(!child.wait()?.success());
    }
    ensure!(failed == 0, "{failed} of {processes} processes found a violation");
    eprintln!(
        "{} seeds in {} s: no violation",
        options.seeds,
        start_time.elapsed().as_secs()
    );
    Ok(())
}

fn start(options: &Options, first: u64, seeds: u64) -> Result<Child> {
    command::cargo()
        .args(TEST)
        .args(["--", "--exact", SEEDS_TEST])
        .env("KLAMM_RAFT_FIRST_SEED", first.to_string())
        .env("KLAMM_RAFT_SEEDS", seeds.to_string())
        .env("KLAMM_RAFT_SECONDS", options.seconds.to_string())
        .env("KLAMM_RAFT_REPEAT", u8::from(options.twice).to_string())
        .spawn()
        .context("cannot start cargo")
}

pub(crate) const SEEDS_TEST: &str = "simulator::no_seed_violates_an_invariant";
const TEST: [&str; 7] = [
    "test",
    "--quiet",
    "--profile",
    "sim",
    "--package",
    "klamm-raft",
    "--lib",
];
