//! `cargo xtask compat`: builds the node, then runs the tests of the `compat` crate with the arguments given.

use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::variant::{self, Variant};
use crate::{command, steps};

#[derive(clap::Args)]
pub(crate) struct Options {
    /// The arguments of the tests; `cargo xtask compat -- --help` lists them
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    arguments: Vec<String>,
}

pub(crate) fn run(options: &Options) -> Result<()> {
    let only_kafka = options
        .arguments
        .join(" ")
        .replace('=', " ")
        .contains("--against kafka");
    if !only_kafka {
        build_node()?;
    }
    build_harness()?;
    let status = harness().args(&options.arguments).status();
    let status = status.context("cannot start klamm-compat")?;
    // The harness's own summary counts only whole cases.
    let skipped = steps::take_skipped_faults(&steps::skipped_faults_path());
    if !skipped.is_empty() {
        println!(
            "{} faults were skipped, because this host cannot inject them",
            skipped.len()
        );
    }
    ensure!(status.success(), "klamm-compat failed ({status})");
    Ok(())
}

/// Builds the binary under test with the profile `release`.
pub(crate) fn build_node() -> Result<()> {
    command::run("cargo", &["build", "--release", "--package", "klamm"])
}

pub(crate) fn build_harness() -> Result<()> {
    variant::build_harnesses(&["klamm-compat"])
}

/// Returns a command that runs the binary built by [`build_harness`].
pub(crate) fn harness() -> Command {
    command::new(Variant::Harness.binary("klamm-compat"))
}
