//! `cargo xtask cost`: counts the work per record in the optimized build, and compares it with the stored counts.

use anyhow::Result;

use crate::{command, optimized, programs};

const NO_INSTRUCTIONS: &str = "--no-instructions";

#[derive(clap::Args)]
pub(crate) struct Options {
    /// The arguments of the comparison; `cargo xtask cost -- --help` lists them
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    arguments: Vec<String>,
}

pub(crate) fn run(options: &Options) -> Result<()> {
    if !options.arguments.iter().any(|word| word == NO_INSTRUCTIONS) {
        programs::require("valgrind", "valgrind")?;
    }
    optimized::build()?;
    command::execute(command::new(optimized::path(optimized::COST)).args(&options.arguments))
}

/// Compares the counts that do not depend on the machine. The optimized build must exist.
pub(crate) fn check() -> Result<()> {
    command::execute(command::new(optimized::path(optimized::COST)).arg(NO_INSTRUCTIONS))
}
