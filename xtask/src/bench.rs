//! `cargo xtask bench`: builds the release binary, then benchmarks both the node and Apache Kafka. A short run only checks
//! that every workload works. With `--render`, `--bootstrap-server` or `KLAMM_BINARY`, only the benchmark harness is built.

use std::process::Command;

use anyhow::Result;

use crate::variant::{self, Variant};
use crate::{command, lock};

/// The cargo arguments that select the benchmarks of the authorizer and of the planner.
const EXAMPLES: [&str; 4] = [
    "--package=klamm-authorizer",
    "--example=checks",
    "--package=klamm-planner",
    "--example=planning",
];

#[derive(clap::Args)]
pub(crate) struct Options {
    /// The arguments of the comparison; `cargo xtask bench -- --help` lists them
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    arguments: Vec<String>,
}

pub(crate) fn run(options: &Options) -> Result<()> {
    let arguments: Vec<&str> = options.arguments.iter().map(String::as_str).collect();
    measure(&arguments)
}

pub(crate) fn measure(arguments: &[&str]) -> Result<()> {
    let is_external = arguments.iter().any(|word| word.starts_with("--bootstrap-server"));
    if !is_external && !arguments.contains(&"--render") && std::env::var_os("KLAMM_BINARY").is_none() {
        let build = ["build", "--release"];
        command::execute(command::cargo().args(build).args(["--package", "klamm"]))?;
        command::execute(command::cargo().args(build).args(EXAMPLES))?;
    }
    build_harness()?;
    execute(harness().args(arguments))
}

/// Runs a command from [`harness`]. All runs use the same ports and directories, so they run one at a time.
pub(crate) fn execute(harness: &mut Command) -> Result<()> {
    let _lock = lock::acquire("bench")?;
    command::execute(harness)
}

/// Returns a command that runs the binary built by [`build_harness`].
pub(crate) fn harness() -> Command {
    command::new(Variant::Harness.binary("klamm-bench"))
}

/// Builds the benchmark harness, and the compatibility harness for the `gray-failures` workload.
pub(crate) fn build_harness() -> Result<()> {
    variant::build_harnesses(&["klamm-bench", "klamm-compat"])
}
