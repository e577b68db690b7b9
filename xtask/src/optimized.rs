//! The build of the node and the simulator that continuous integration tests. It optimizes the workspace's crates once for both
//! binaries, and shares all dependencies with the Rust tests.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context, Result};

use crate::background::Background;
use crate::{command, target, test};

pub(crate) const NODE: &str = "klamm";
pub(crate) const SIMULATOR: &str = "klamm-sim";
pub(crate) const COST: &str = "klamm-cost";

const BUILD_SIMULATOR: [&str; 5] = ["build", "--config", ".cargo/optimized.toml", "--bin", SIMULATOR];

/// Starts most of [`build`] at the lowest priority. It omits the node's binary, which would replace the unoptimized one
/// while tests use it. The simulator needs the same libraries.
pub(crate) fn start_build() -> Result<Background> {
    let mut cargo = Background::command("cargo");
    Background::start("optimized-build", cargo.args(BUILD_SIMULATOR).args(test::TEST_FEATURES))
}

pub(crate) fn build() -> Result<()> {
    let mut cargo = command::cargo();
    cargo.args(BUILD_SIMULATOR).args(["--bin", NODE, "--bin", COST]);
    command::execute(cargo.args(test::TEST_FEATURES))?;
    // Keep copies, because the next cargo command puts the unoptimized binaries back into `target/debug`.
    fs::create_dir_all(target().join("xtask"))?;
    for name in [NODE, SIMULATOR, COST] {
        fs::copy(target().join("debug").join(name), path(name)).with_context(|| format!("cannot copy {name}"))?;
    }
    Ok(())
}

pub(crate) fn path(binary: &str) -> PathBuf {
    target().join("xtask").join(binary)
}
