//! `cargo xtask sim`: runs seeds of the cluster simulator.

use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use klamm_sim::operator::Feature;
use klamm_sim::runner::{self, Run, RunKind};

#[global_allocator]
static ALLOCATOR: klamm_io::Allocator = klamm_io::Allocator;

#[derive(Parser)]
#[command(
    name = "cargo xtask sim",
    about = "Simulate a cluster under faults, one run per seed",
    after_help = "Exit codes: 0 no violation, 1 an invariant was violated, 2 the simulator itself failed."
)]
struct Arguments {
    /// The number of seeds; 1 if --seed is given, otherwise 200
    #[arg(long)]
    seeds: Option<u64>,
    /// The first seed; without --seeds or --minutes, run and report only this seed
    #[arg(long)]
    seed: Option<u64>,
    /// Start no new seed after this many minutes
    #[arg(long)]
    minutes: Option<f64>,
    /// Skip seeds whose configuration, as --verbose prints it, lacks this text, for example 'damage: true'
    #[arg(long, value_name = "TEXT")]
    with: Vec<String>,
    /// Execute only this run of each seed
    #[arg(long, value_name = "RUN")]
    only: Option<RunKind>,
    /// Turn these features of the operator runs off
    #[arg(long, value_name = "FEATURE,...", value_delimiter = ',')]
    without: Vec<Feature>,
    /// Exit with 2 if a seed takes more real time than this, not counting waits for a CPU; raise it for a debugger
    #[arg(long, value_name = "SECONDS", default_value_t = 900, value_parser = clap::value_parser!(u32).range(1..))]
    seed_timeout: u32,
    /// Print a trace; set KLAMM_LOG=debug to include the nodes' logs
    #[arg(long)]
    verbose: bool,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    if std::env::var_os("KLAMM_LOG").is_some() {
        let filter = tracing_subscriber::EnvFilter::from_env("KLAMM_LOG");
        tracing_subscriber::fmt()
            .with_env_filter(filter)
            .without_time()
            .with_writer(std::io::stderr)
            .init();
    }
    let unbounded = if arguments.minutes.is_some() { u64::MAX } else { SEEDS };
    let seeds = match (arguments.seeds, arguments.seed) {
        (Some(seeds), _) => seeds,
        (None, Some(_)) if arguments.minutes.is_none() => 1,
        (None, _) => unbounded,
    };
    let minutes = arguments
        .minutes
        .map(|minutes| Duration::try_from_secs_f64(minutes * 60.0).unwrap_or_default());
    let conclusion = runner::run(Run {
        first_seed: arguments.seed.unwrap_or(1),
        seeds,
        time_max: minutes,
        is_verbose: arguments.verbose,
        required_texts: &arguments.with,
        only: arguments.only,
        disabled_features: &arguments.without,
        seed_timeout: Duration::from_secs(arguments.seed_timeout.into()),
    });
    ExitCode::from(conclusion as u8)
}

const SEEDS: u64 = 200;
