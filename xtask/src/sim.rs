//! `cargo xtask sim`: builds the simulator in its own profile and forwards the arguments. The exit code is 1 for an
//! invariant violation, 2 for a simulator failure and 101 for a build failure.

use std::process::{Command, ExitCode};

use anyhow::Result;
use clap::Args;

use crate::background::Background;
use crate::{command, raft_sim};

/// The environment variable that makes mimalloc keep freed memory for the next seed. Returning the memory to the kernel
/// would cost a tenth of the run time.
pub(crate) const KEEP_FREED_MEMORY: (&str, &str) = ("MIMALLOC_PURGE_DELAY", "-1");

const SELECTION: [&str; 3] = ["--profile=sim", "--package=klamm-sim", "--features=simulator"];

#[derive(Args)]
pub(crate) struct Options {
    /// Simulate only the quorum, with 20,000 seeds of ten simulated minutes; see `--raft -- --help`
    #[arg(long)]
    raft: bool,
    /// `--seeds N`, `--seed S`, `--minutes M`, `--verbose`; see `--help`
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    arguments: Vec<String>,
}

pub(crate) fn run(options: &Options) -> ExitCode {
    if options.raft {
        return match raft_sim::run(&options.arguments) {
            Ok(()) => ExitCode::SUCCESS,
            Err(e) => {
                eprintln!("xtask: {e:#}");
                ExitCode::FAILURE
            }
        };
    }
    let status = command().args(&options.arguments).status();
    match status.map(|status| status.code()) {
        Ok(Some(code)) => ExitCode::from(u8::try_from(code).unwrap_or(u8::MAX)),
        Ok(None) => ExitCode::from(2),
        Err(e) => {
            eprintln!("xtask: cannot start cargo: {e}");
            ExitCode::from(2)
        }
    }
}

/// Returns the command that builds the cluster simulator in its optimized profile and runs it.
pub(crate) fn command() -> Command {
    let mut cargo = command::cargo();
    cargo.args(["run", "--quiet"]).args(SELECTION);
    cargo.arg("--").envs([KEEP_FREED_MEMORY]);
    cargo
}

/// Starts the build that [`command()`] needs, at the lowest priority.
pub(crate) fn start_build() -> Result<Background> {
    Background::start(
        "simulator-build",
        Background::command("cargo").arg("build").args(SELECTION),
    )
}
