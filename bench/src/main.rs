//! Benchmarks Klamm against Apache Kafka in one run on one machine.
//!
//! Results are compared as ratios, because absolute numbers mostly reflect the machine. [`report`] stores the runs
//! and generates the documents. The harness starts the servers that it measures and stops no other process.

// The harness measures the real machine and never runs in the simulator.
#![allow(clippy::disallowed_methods)]

mod implementation;
mod journal;
mod kload;
mod layout;
mod machine;
mod memory;
mod node;
mod plan;
mod prerequisites;
mod program;
mod progress;
mod quorum;
mod registrations;
mod relay;
mod report;
mod server;
mod slow_store;
mod wire;
mod workloads;

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Result, ensure};
use clap::Parser;

use crate::implementation::Implementation;
use crate::journal::Journal;
use crate::kload::Kload;
use crate::machine::Environment;
use crate::plan::{Plan, WORKLOADS};
use crate::progress::Progress;
use crate::workloads::external::ExternalCluster;
use crate::workloads::{Bench, gray_failures};

const HEADLINE_WORKLOADS: [&str; 3] = ["start", "replicas", "zones"];

#[derive(Parser)]
#[command(
    name = "cargo xtask bench",
    about = "Benchmark Klamm against Apache Kafka on this machine"
)]
struct Arguments {
    /// Smoke test: run every workload once at a small size, with Klamm only
    #[arg(long)]
    short: bool,
    /// Run only these workloads
    #[arg(long, value_delimiter = ',', value_name = "NAMES", value_parser = clap::builder::PossibleValuesParser::new(WORKLOADS))]
    only: Vec<String>,
    /// Run only the workloads of the README's table, without repeats for steal time
    #[arg(long, conflicts_with_all = ["only", "render", "bootstrap_server"])]
    headline: bool,
    /// Measure only these faults in the `gray-failures` workload
    #[arg(long, value_delimiter = ',', value_name = "NAMES", value_parser = clap::builder::PossibleValuesParser::new(gray_failures::FAULTS))]
    faults: Vec<String>,
    /// Measure the binary that `cargo xtask dist` has packaged, instead of a new build
    #[arg(long, conflicts_with_all = ["render", "bootstrap_server"])]
    packages: bool,
    /// Measure only this server
    #[arg(long, value_name = "SERVER", value_parser = ["kafka", "klamm"])]
    server: Option<String>,
    /// Measure this running cluster, whose implementation --server names, instead of starting nodes
    #[arg(long, value_name = "HOST:PORT", requires = "server", conflicts_with_all = ["render", "retries"])]
    bootstrap_server: Option<String>,
    /// A client properties file with the TLS and SASL settings for that cluster
    #[arg(long, value_name = "FILE", requires = "bootstrap_server")]
    command_config: Option<PathBuf>,
    /// The replication factor of the topics that are created on that cluster [default: 3]
    #[arg(long, value_name = "COUNT", requires = "bootstrap_server", value_parser = clap::value_parser!(i16).range(1..))]
    replication_factor: Option<i16>,
    /// Repeat at most this many runs per workload because of steal time [default: 5, or 0 with --short]
    #[arg(long, value_name = "COUNT")]
    retries: Option<usize>,
    /// Measure nothing; regenerate the tables and charts of the documents from bench/results.jsonl
    #[arg(long, conflicts_with_all = ["short", "only", "faults", "server", "retries"])]
    render: bool,
}

fn main() -> ExitCode {
    let mut arguments = Arguments::parse();
    if arguments.headline {
        arguments.only = HEADLINE_WORKLOADS.map(str::to_owned).to_vec();
        arguments.retries.get_or_insert(0);
    }
    match run(&arguments) {
        Ok(()) => ExitCode::SUCCESS,
        Err(e) => {
            eprintln!("bench: {e:#}");
            ExitCode::FAILURE
        }
    }
}

fn run(arguments: &Arguments) -> Result<()> {
    if arguments.render {
        return report::regenerate();
    }
    let wanted = |server: &Implementation| match &arguments.server {
        Some(name) => server.name() == name,
        None => !arguments.short || *server == Implementation::Klamm,
    };
    let servers: Vec<Implementation> = [Implementation::Kafka, Implementation::Klamm]
        .into_iter()
        .filter(wanted)
        .collect();
    if let Some(bootstrap) = &arguments.bootstrap_server {
        let cluster = ExternalCluster {
            implementation: servers[0],
            bootstrap: bootstrap.clone(),
            client_properties: arguments.command_config.clone(),
            replication_factor: arguments.replication_factor.unwrap_or(3),
        };
        return measure_external(arguments, &cluster);
    }
    let progress = Progress::new(servers.len() * workloads::count(&arguments.only));
    progress.step("prepare");
    let bench = prepare(arguments)?;
    let uses_java_producer = ["codecs", "zones"]
        .iter()
        .any(|name| workloads::is_selected(&arguments.only, name));
    if servers.contains(&Implementation::Kafka) || uses_java_producer {
        prerequisites::apache_kafka()?;
    }
    if servers.contains(&Implementation::Klamm) {
        prerequisites::klamm()?;
    }
    let mut environment = Environment::detect(servers.contains(&Implementation::Kafka));
    if arguments.packages {
        environment.profile = "dist".to_owned();
    }
    let mut journal = Journal::new(progress);
    bench.measure(&mut journal, &servers);
    write_results(&journal, &environment)?;
    // Publish results only if both servers ran back to back at full size, because otherwise their ratio is meaningless.
    // The page also names the build profile, which is unknown for a given binary other than that of the packages.
    if servers.len() == 2 && !arguments.short && (arguments.packages || layout::given_binary().is_none()) {
        report::publish(&journal, &environment)?;
        journal.progress.result(&format!("updated {}", report::PAGE));
    }
    check_failures(&journal)
}

fn measure_external(arguments: &Arguments, cluster: &ExternalCluster) -> Result<()> {
    let names = ExternalCluster::select(&arguments.only)?;
    let mut journal = Journal::new(Progress::new(names.len()));
    journal.progress.step("prepare");
    let bench = prepare(arguments)?;
    for name in names {
        journal.progress.start_workload(name);
        journal.attempt(name, |journal| cluster.measure(&bench, journal, name));
    }
    let environment = Environment::for_external_cluster(&cluster.bootstrap, cluster.replication_factor);
    write_results(&journal, &environment)?;
    check_failures(&journal)
}

/// Chooses the plan and builds the load generator.
fn prepare(arguments: &Arguments) -> Result<Bench> {
    let mut plan = if arguments.short { Plan::SHORT } else { Plan::FULL };
    plan.disturbed_runs = arguments.retries.unwrap_or(plan.disturbed_runs);
    Ok(Bench {
        plan,
        only: arguments.only.clone(),
        faults: gray_failures::select(&arguments.faults, arguments.short),
        kload: Kload {
            binary: prerequisites::kload()?,
        },
    })
}

fn write_results(journal: &Journal, environment: &Environment) -> Result<()> {
    let options: Vec<String> = std::env::args().skip(1).collect();
    let path = report::write_local_report(journal, environment, &options)?;
    let path = layout::relative(&path.display().to_string());
    journal.progress.result(&format!("results written to {path}"));
    Ok(())
}

fn check_failures(journal: &Journal) -> Result<()> {
    ensure!(
        journal.failures.is_empty(),
        "{} failed:\n{}",
        journal.failures.len(),
        journal.failures.join("\n")
    );
    Ok(())
}
