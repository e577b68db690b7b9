//! `cargo xtask bench`: builds the release binary, then benchmarks both the node and Apache Kafka. A short run only checks
//! that every workload works. With `--render`, `--bootstrap-server` or `KLAMM_BINARY`, only the benchmark harness is built.
//! With `--packages`, the node is the binary of the release packages.

use std::path::Path;
use std::process::Command;

use anyhow::Result;

use crate::dist::Packages;
use crate::variant::{self, Variant};
use crate::{command, compat, lock};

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
    let arguments = &options.arguments;
    let needs_no_node = |word: &String| word.starts_with("--bootstrap-server") || word == "--render";
    let mut harness = harness();
    if arguments.iter().any(|word| word == "--packages") {
        harness.env("KLAMM_BINARY", Packages::open_current()?.node);
        build_examples()?;
    } else if !arguments.iter().any(needs_no_node) && std::env::var_os("KLAMM_BINARY").is_none() {
        compat::build_node()?;
        build_examples()?;
    }
    build_harness()?;
    execute(harness.args(arguments))
}

/// Runs every workload once at a small size with this binary.
pub(crate) fn run_short(node: &Path) -> Result<()> {
    build_examples()?;
    build_harness()?;
    execute(harness().arg("--short").env("KLAMM_BINARY", node))
}

fn build_examples() -> Result<()> {
    command::execute(command::cargo().args(["build", "--release"]).args(EXAMPLES))
}

/// Runs a command from [`harness`]. All runs use the same ports and directories, so they run one at a time.
fn execute(harness: &mut Command) -> Result<()> {
    let _lock = lock::acquire("bench")?;
    command::execute(harness)
}

/// Returns a command that runs the binary built by [`build_harness`].
fn harness() -> Command {
    command::new(Variant::Harness.binary("klamm-bench"))
}

/// Builds the benchmark harness, and the compatibility harness for the `gray-failures` workload.
fn build_harness() -> Result<()> {
    variant::build_harnesses(&["klamm-bench", "klamm-compat"])
}
