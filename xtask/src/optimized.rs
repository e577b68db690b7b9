//! The build of the node and the simulator that continuous integration tests. It optimizes the workspace's crates once for both
//! binaries, and shares all dependencies with the Rust tests.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context, Result};

use crate::{command, target, test};

pub(crate) const NODE: &str = "klamm";
pub(crate) const SIMULATOR: &str = "klamm-sim";

pub(crate) fn build() -> Result<()> {
    let build = [
        "build",
        "--config",
        ".cargo/optimized.toml",
        "--bin",
        NODE,
        "--bin",
        SIMULATOR,
    ];
    command::execute(command::cargo().args(build).args(test::TEST_FEATURES))?;
    // Keep copies, because the next cargo command puts the unoptimized binaries back into `target/debug`.
    fs::create_dir_all(target().join("xtask"))?;
    for name in [NODE, SIMULATOR] {
        fs::copy(target().join("debug").join(name), path(name)).with_context(|| format!("cannot copy {name}"))?;
    }
    Ok(())
}

pub(crate) fn path(binary: &str) -> PathBuf {
    target().join("xtask").join(binary)
}
