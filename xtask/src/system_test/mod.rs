//! `cargo xtask system-test`: runs the checks that need a JVM, a browser, root or tools other than cargo.
//!
//! Each step installs its prerequisites from the package registries. Only a failed build or installation ends the run
//! early.

mod cases;
mod deny;
mod examples;

use std::path::Path;

use anyhow::Result;
use clap::ValueEnum;

pub(crate) use self::cases::{Against, SWAP_VERSIONS, VERSIONS};
use self::cases::{Group, Scope, Selection};
use crate::steps::Steps;
use crate::{bench, command, compat, cost, fuzz, lint, lock, optimized, sim, target, test};

pub(crate) const README_TEST: &str = "documentation::every_command_works_as_written";

#[derive(clap::Args)]
pub(crate) struct Options {
    /// Run only these groups of cases [default: all]
    #[arg(long, value_delimiter = ',', value_name = "GROUPS")]
    only: Vec<Group>,
    /// Run the fixed list of continuous integration: the group `safety`, and a part of `security` and of `suite`
    #[arg(long, conflicts_with = "only")]
    ci: bool,
    /// Also run 200 seeds of the cluster simulator, at the lowest priority
    #[arg(long)]
    simulate: bool,
    /// Also run clippy, at the lowest priority
    #[arg(long)]
    clippy: bool,
}

pub(crate) fn run(options: &Options) -> Result<()> {
    let scope = if options.ci {
        Scope::Ci
    } else if options.only.is_empty() {
        Scope::Groups(Group::value_variants())
    } else {
        Scope::Groups(&options.only)
    };
    Steps::run(|steps| run_steps(steps, scope, options))
}

/// Runs the short form of the cases in `scope`, against Klamm only.
fn run_steps(steps: &mut Steps, scope: Scope<'_>, options: &Options) -> Result<()> {
    let node = &optimized::path(optimized::NODE);
    let selection = Selection { scope, node };
    steps.require("build the node", optimized::build)?;
    steps.attempt("the cost per record", cost::check);
    let simulator = options.simulate.then(test::start_simulator).transpose()?;
    steps.require("build the compat harness", compat::build_harness)?;
    steps.require("install Apache Kafka, clients and tools", || selection.install())?;
    run_common_checks(steps, node);
    // The cases mostly wait, and none of them runs cargo.
    let clippy = options.clippy.then(test::start_clippy).transpose()?;
    selection.run(steps);
    selection.run_remaining(steps)?;
    if scope.includes(Group::Applications) {
        examples::run(steps, node);
    } else {
        examples::skip(steps);
    }
    if let Some(clippy) = clippy {
        steps.attempt("wait for clippy", || clippy.finish());
    }
    if scope.includes(Group::Builds) {
        steps.attempt("fuzz targets", fuzz::check);
    } else {
        steps.skip("fuzz targets");
    }
    if let Some(simulator) = simulator {
        steps.attempt("wait for the simulator's 200 seeds", || simulator.finish());
    }
    Ok(())
}

/// Runs the short form of every case except the upgrade. The cases mostly wait, so clippy and the simulator's build use the idle
/// time, and later parts of the release check reuse their output.
pub(crate) fn run_short_cases(steps: &mut Steps, node: &Path) -> Result<()> {
    let selection = Selection {
        scope: Scope::Release,
        node,
    };
    let simulator = sim::start_build()?;
    let clippy = test::start_clippy()?;
    steps.require("install Apache Kafka, clients and tools", || selection.install())?;
    selection.run(steps);
    selection.run_remaining(steps)?;
    examples::run(steps, node);
    steps.attempt("wait for clippy", || clippy.finish());
    steps.attempt("wait for the simulator's build", || simulator.finish());
    Ok(())
}

/// Runs the checks that are not cases. Other parts of a release check run the cases and build the fuzz targets.
pub(crate) fn run_for_release(steps: &mut Steps, node: &Path) -> Result<()> {
    steps.require("install Apache Kafka, clients and tools", || {
        let scope = Scope::Groups(Group::value_variants());
        Selection { scope, node }.install()
    })?;
    run_common_checks(steps, node);
    steps.attempt("bench --short", || bench::run_short(node));
    Ok(())
}

fn run_common_checks(steps: &mut Steps, node: &Path) {
    steps.attempt("lint other languages", lint::run);
    steps.attempt("cargo-deny", deny::run);
    steps.attempt("the documented commands, with the real cargo", documents);
    steps.attempt("other hosts, kernels and file systems", || hosts(node));
}

/// Runs the full form of every compatibility case, with each of these versions of Apache Kafka.
pub(crate) fn run_all_cases(steps: &mut Steps, node: &Path, against: Against, versions: &[&str]) -> Result<()> {
    for version in versions {
        cases::run_all(steps, node, against, version)?;
    }
    Ok(())
}

/// Runs the node in Linux namespaces that imitate other host environments. The data is stored under `target`,
/// because `/tmp` may be an in-memory file system.
fn hosts(node: &Path) -> Result<()> {
    let mut python = command::new("python3");
    python.arg("compat/hosts/check.py").arg(node);
    command::execute(python.arg(target()))
}

/// Tests the README by running `cargo xtask dev` and the commands that follow it exactly as a reader would type
/// them. `cargo xtask test` runs the same test with the debug binary in place of cargo.
fn documents() -> Result<()> {
    let selection = ["test", "--workspace", "--test", "klamm"];
    command::execute(command::cargo().args(selection).arg("--no-run"))?;
    let _ports = lock::acquire(lock::DEFAULT_PORTS)?;
    let arguments = [&selection[..], &["--", "--exact", README_TEST]].concat();
    command::run_with("cargo", &arguments, &[("KLAMM_TEST_CARGO", "real")])
}
