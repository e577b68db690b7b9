//! `cargo xtask test`: runs the static checks and all Rust tests. It needs no root, JVM or browser.
//!
//! Every cargo command selects `--workspace` and a test or example target, so that cargo resolves the same features each
//! time. As a result, clippy, the tests and the simulator share their build scripts, and the tests and the simulator also
//! share all compiled dependencies.

use std::process::Command;

use anyhow::Result;

use crate::background::Background;
use crate::steps::Steps;
use crate::{codegen, command, optimized, root, sim, test_binaries, tidy};

/// The cargo arguments that make `cargo build` resolve the same features as `cargo test`. Cargo does so if a selected
/// target can use dev-dependencies, and the example named here is the smallest target that can.
pub(crate) const TEST_FEATURES: [&str; 3] = ["--workspace", "--example", "checks"];

/// The seed of the property tests, and the first seed of the Raft simulator. Every run except a release check uses this seed.
pub(crate) const FIXED_SEED: u64 = 1;
/// The cluster simulator's seeds. They are fixed, because not every range of 200 reaches all the required states.
pub(crate) const SIMULATOR_SEEDS: [&str; 2] = ["--seed=1", "--seeds=200"];

/// With this variable, a test fails if the host cannot inject its fault, instead of being skipped.
pub(crate) const REQUIRE_FAULTS: (&str, &str) = ("KLAMM_REQUIRE_FAULTS", "1");

/// These targets include the simulator's binary, because the simulator's own tests enable the feature that it needs.
const CLIPPY: [&str; 6] = ["clippy", "--workspace", "--all-targets", "--", "-D", "warnings"];

#[derive(clap::Args)]
pub(crate) struct Options {
    /// Also run clippy and 200 seeds of the cluster simulator, which compile the tree twice more, and set KLAMM_LONG_TESTS
    #[arg(long)]
    full: bool,
    /// Also run the simulator's seeds, without clippy
    #[arg(long)]
    simulate: bool,
    /// Build the optimized node for `system-test` while the tests run
    #[arg(long)]
    build_optimized: bool,
}

pub(crate) fn run(options: &Options) -> Result<()> {
    Steps::run(|steps| run_steps(steps, options))
}

/// Runs the steps from the cheapest to the most expensive, and stops at the first failure.
fn run_steps(steps: &mut Steps, options: &Options) -> Result<()> {
    static_checks(steps)?;
    if options.full {
        clippy(steps)?;
    }
    let binaries = steps.require("build the tests", || test_binaries::build(cargo_test()))?;
    // The doctests need cargo's lock, so they precede the optimized build.
    steps.require("doctests", || doctests(cargo_test()))?;
    let simulates = options.full || options.simulate;
    let build = (simulates || options.build_optimized)
        .then(optimized::start_build)
        .transpose()?;
    steps.require("tests", || {
        test_binaries::run(binaries, &variables(&FIXED_SEED.to_string(), options.full), None)
    })?;
    if let Some(build) = build {
        steps.require("finish the optimized build", || {
            build.finish()?;
            optimized::build()
        })?;
    }
    if simulates {
        steps.require("the simulator's 200 seeds", || start_simulator()?.finish())?;
    }
    Ok(())
}

/// Runs the doctests and the test binaries of a `cargo test` command, as steps that a release check can resume.
pub(crate) fn attempt_all(steps: &mut Steps, cargo_test: fn() -> Command, variables: &[(&str, &str)]) {
    let journal = steps.journal();
    steps.attempt("tests", || {
        test_binaries::run(test_binaries::build(cargo_test())?, variables, journal.as_deref())
    });
    steps.attempt("doctests", || doctests(cargo_test()));
}

pub(crate) fn cargo_test() -> Command {
    let mut cargo = command::cargo();
    cargo.arg("test");
    cargo
}

/// Returns the environment variables of the test binaries.
pub(crate) fn variables(seed: &str, is_full: bool) -> Vec<(&str, &str)> {
    let mut variables = vec![("PROPTEST_RNG_SEED", seed), ("KLAMM_RAFT_FIRST_SEED", seed)];
    if is_full {
        variables.push(("KLAMM_LONG_TESTS", "1"));
    }
    variables
}

fn doctests(mut cargo: Command) -> Result<()> {
    cargo.args(["--quiet", "--workspace", "--doc"]);
    command::execute(cargo.env("RUSTDOC", root().join("xtask/rustdoc-if-needed.sh")))
}

/// Runs the checks that compile nothing.
pub(crate) fn static_checks(steps: &mut Steps) -> Result<()> {
    steps.require("tidy", tidy::run)?;
    steps.require("generated files", || codegen::run(&codegen::Options { check: true }))?;
    steps.require("rustfmt", || command::run("cargo", &["fmt", "--all", "--check"]))
}

pub(crate) fn clippy(steps: &mut Steps) -> Result<()> {
    steps.require("clippy", || command::run("cargo", &CLIPPY))
}

/// Starts clippy in the background. It holds cargo's lock, so other builds wait for it.
pub(crate) fn start_clippy() -> Result<Background> {
    Background::start("clippy", Background::command("cargo").args(CLIPPY))
}

/// Starts the built simulator in the background. It runs in virtual time, and its watchdog does not count the time spent
/// waiting for a CPU, so the tests next to it cannot change its result.
pub(crate) fn start_simulator() -> Result<Background> {
    let mut simulator = Background::command(optimized::path(optimized::SIMULATOR));
    simulator.args(SIMULATOR_SEEDS);
    Background::start("simulator", simulator.envs([sim::KEEP_FREED_MEMORY]))
}
