//! `cargo xtask dev`: runs `klamm dev` from the unoptimized build that the tests use, so that the tree is compiled once for both.

use std::os::unix::process::CommandExt;
use std::process::Command;

use anyhow::{Context, Result};

use crate::{command, target, test};

#[derive(clap::Args)]
#[command(disable_help_flag = true)]
pub(crate) struct Options {
    /// The arguments of `klamm dev`
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    arguments: Vec<String>,
}

pub(crate) fn run(options: &Options) -> Result<()> {
    command::execute(
        command::cargo()
            .args(["build", "--bin", "klamm"])
            .args(test::TEST_FEATURES),
    )?;
    // Replace this process, so that signals reach the node.
    let error = Command::new(target().join("debug/klamm"))
        .arg("dev")
        .args(&options.arguments)
        .exec();
    Err(error).context("cannot start klamm")
}
