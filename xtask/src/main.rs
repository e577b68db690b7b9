//! The entry point for the project's development tasks, which are run as `cargo xtask <task>`. Each task has its own
//! module.

// Allow direct use of the operating system, because these tasks work on the real machine and never run in the simulator.
#![allow(clippy::disallowed_methods)]

mod apis;
mod background;
mod bench;
mod check;
mod checkout;
mod codegen;
mod command;
mod compat;
mod configuration;
mod cost;
mod dev;
mod dist;
mod fuzz;
mod kubernetes_check;
mod lint;
mod lock;
mod metrics;
mod optimized;
mod package_tests;
mod portability;
mod programs;
mod raft_sim;
mod release;
mod sim;
mod steps;
mod system_test;
mod test;
mod test_binaries;
mod tidy;
mod variant;
mod workspace;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Parser, Subcommand};

#[derive(Parser)]
#[command(name = "cargo xtask", about = "Build, test and code generation tasks")]
struct Arguments {
    #[command(subcommand)]
    task: Task,
}

#[derive(Subcommand)]
enum Task {
    /// Generate docs/apis.md from the table of APIs
    Apis,
    /// Benchmark Klamm against Apache Kafka
    Bench(bench::Options),
    /// After an edit: tidy, rustfmt, clippy and the tests of the changed crates
    Check(check::Options),
    /// Generate crates/wire/protocol/src/generated from the schemas
    Codegen(codegen::Options),
    /// Test with the real Apache Kafka and real clients
    Compat(compat::Options),
    /// Generate docs/configuration.md from the tables of configuration keys
    Configuration,
    /// Count the allocations, system calls and instructions per record, and compare them with the stored counts
    Cost(cost::Options),
    /// Run `klamm dev` from the unoptimized build that the tests use
    Dev(dev::Options),
    /// Build the archive, Debian package, wheel, container image and Helm chart into target/dist
    Dist(dist::Options),
    /// Run the fuzz targets
    Fuzz(fuzz::Options),
    /// Test the Helm chart and the Strimzi layer against a real Kubernetes API server; needs root
    KubernetesCheck(kubernetes_check::Options),
    /// Lint the shell, Go, Python, JavaScript and Java files
    Lint,
    /// Generate the table in docs/reference/metrics.md from the definitions of the metrics
    Metrics,
    /// Before a release: the tests, fresh seeds, all short compatibility cases and the packages; `--only` selects long checks
    ReleaseCheck(release::Options),
    /// Simulate a node under faults: `--seeds N`, or `--seed S` for one
    Sim(sim::Options),
    /// The checks that need a JVM, a browser, root or tools other than cargo
    SystemTest(system_test::Options),
    /// Static checks and all Rust tests, with fixed seeds
    Test(test::Options),
    /// Check project rules: crate levels, purity, sizes, the spread of `impl` blocks, banned words, test files and the table of metrics
    Tidy,
}

fn main() -> ExitCode {
    let result = match Arguments::parse().task {
        Task::Apis => apis::run(),
        Task::Bench(options) => bench::run(&options),
        Task::Check(options) => check::run(&options),
        Task::Codegen(options) => codegen::run(&options),
        Task::Compat(options) => compat::run(&options),
        Task::Configuration => configuration::run(),
        Task::Cost(options) => cost::run(&options),
        Task::Dev(options) => dev::run(&options),
        Task::Dist(options) => dist::run(&options),
        Task::Fuzz(options) => fuzz::run(&options),
        Task::KubernetesCheck(options) => kubernetes_check::run(&options),
        Task::Lint => lint::run(),
        Task::Metrics => metrics::run(),
        Task::ReleaseCheck(options) => release::run(&options),
        // The simulator's exit code identifies the kind of failure.
        Task::Sim(options) => return sim::run(&options),
        Task::SystemTest(options) => system_test::run(&options),
        Task::Test(options) => test::run(&options),
        Task::Tidy => tidy::run(),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(e) => {
            eprintln!("xtask: {e:#}");
            ExitCode::FAILURE
        }
    }
}

/// The root of the workspace.
fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .parent()
        .map(Path::to_path_buf)
        .unwrap_or_default()
}

/// Cargo's target directory.
fn target() -> PathBuf {
    root().join(std::env::var_os("CARGO_TARGET_DIR").unwrap_or_else(|| "target".into()))
}
