//! Tests with the real Apache Kafka and real clients: `cargo xtask compat`.
//!
//! A case runs the same steps against either implementation and compares both with the same expectation, recorded from
//! Apache Kafka. Most cases are text files in `scenarios/` with shell commands and their output. Others are tables of
//! invalid requests ([`hostile`]), pass a directory from one implementation to the other ([`swap`]), or run both in one
//! cluster ([`mixed_quorum`], [`replication`]).
//!
//! All tools are installed from package registries and cached under `target/compat`. If a tool cannot be installed, the
//! case fails instead of being skipped.

// The programs under test run in real time, so the real clock is needed.
#![allow(clippy::disallowed_methods)]

mod case;
mod catalog;
mod coordination;
mod external_tools;
mod hostile;
mod identities;
mod kafka_suite;
mod layout;
mod mixed_quorum;
mod node;
mod normalize;
mod operations;
mod partition_log;
mod program;
mod replication;
mod run;
mod scenario;
mod security;
mod slot;
mod storage;
mod swap;
mod topic;
mod wire;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::builder::PossibleValuesParser;
use clap::{Parser, ValueEnum};

use crate::external_tools::{apache_kafka, previous_klamm};
use crate::node::Implementation;
use crate::replication::experiments::{self, ExperimentOptions};

#[derive(Debug, Parser)]
#[command(
    name = "cargo xtask compat",
    about = "Tests with the real Apache Kafka and real clients",
    after_help = "Environment:\n  \
        KLAMM_COMPAT_BINARY    Test this binary instead of target/release/klamm\n  \
        KLAMM_COMPAT_PREVIOUS  Use this binary as the previous release instead of building it\n  \
        KLAMM_CPU_COUNT        Run clusters with the default thread settings, and Klamm as on a host with this many cores\n  \
        KLAMM_COMPAT_SLOT      1 to 8: use separate ports and scripts, so that several runs can overlap"
)]
pub(crate) struct Options {
    /// Run fewer rounds in cases that repeat
    #[arg(long)]
    short: bool,
    /// Which implementation to test
    #[arg(long, value_enum, default_value_t = Against::Both)]
    against: Against,
    /// The Apache Kafka release to test with; the expectations were recorded from the first one listed, and releases
    /// before 4.3 run only the migration cases
    #[arg(long, value_name = "VERSION", default_value = apache_kafka::VERSIONS[0])]
    #[arg(value_parser = PossibleValuesParser::new(apache_kafka::VERSIONS.into_iter().chain(apache_kafka::OLDER_VERSIONS)))]
    kafka: String,
    /// Record Apache Kafka's output as the scenarios' expectation, and update the console screenshots in the docs
    #[arg(long)]
    record: bool,
    /// Keep the nodes' directories, which are otherwise deleted after a successful run
    #[arg(long)]
    keep: bool,
    /// Omit the case with this name
    #[arg(long, value_name = "NAME")]
    skip: Vec<String>,
    /// Only list the cases
    #[arg(long)]
    list: bool,
    /// List only the cases that run with the values of --against and --kafka
    #[arg(long, requires = "list")]
    runnable: bool,
    /// List the cases that share a node on one line
    #[arg(long, requires = "list")]
    grouped: bool,
    /// Match each filter against whole names
    #[arg(long)]
    exact: bool,
    /// Only install the tools that the cases need
    #[arg(long)]
    install: bool,
    /// Only print Apache Kafka's message or config definitions, for the fixtures of other crates
    #[arg(long, value_parser = ["messages", "configs"])]
    facts: Option<String>,
    /// Only build the previous release, and print its commit and the path of its binary
    #[arg(long)]
    previous_release: bool,
    /// Only run the network faults, in this directory; the process must have its own network namespace
    #[arg(long, hide = true)]
    network_faults_in: Option<PathBuf>,
    #[command(flatten)]
    experiments: ExperimentOptions,
    /// Run only the cases whose name contains one of these strings
    #[arg(value_name = "FILTER")]
    filters: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Against {
    Kafka,
    Klamm,
    Both,
}

impl Against {
    fn implementations(self) -> &'static [Implementation] {
        match self {
            Self::Kafka => &[Implementation::Kafka],
            Self::Klamm => &[Implementation::Klamm],
            Self::Both => &[Implementation::Kafka, Implementation::Klamm],
        }
    }
}

fn main() -> ExitCode {
    let options = Options::parse();
    apache_kafka::select_version(&options.kafka);
    if let Err(e) = slot::initialize() {
        eprintln!("compat: {e:#}");
        return ExitCode::FAILURE;
    }
    if let Some(kind) = &options.facts {
        return match apache_kafka::print_facts(kind) {
            Ok(()) => ExitCode::SUCCESS,
            Err(e) => {
                eprintln!("compat: {e:#}");
                ExitCode::FAILURE
            }
        };
    }
    let single_task = match &options.network_faults_in {
        Some(directory) => Some(replication::network_faults_inside(directory, options.short)),
        None if options.previous_release => Some(previous_klamm::print_location()),
        None => experiments::run_requested(&options),
    };
    if let Some(result) = single_task {
        return match result {
            Ok(()) => ExitCode::SUCCESS,
            Err(e) => {
                eprintln!("{e:#}");
                ExitCode::FAILURE
            }
        };
    }
    match run::run(&options) {
        Ok(0) => ExitCode::SUCCESS,
        Ok(_) => ExitCode::FAILURE,
        Err(e) => {
            eprintln!("compat: {e:#}");
            ExitCode::FAILURE
        }
    }
}
