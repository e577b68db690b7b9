//! Checks the licenses, bans and sources of all dependencies with cargo-deny.
//!
//! The advisory database is not in a package registry, so `cargo deny check advisories` is a manual step.

use std::path::PathBuf;

use anyhow::Result;

use crate::{command, target};

const SOURCE_VERSION: &str = "0.20.2";
const CONDA_PACKAGE: &str = "cargo-deny=0.19.0";

pub(super) fn run() -> Result<()> {
    let arguments = ["--log-level", "error", "check", "bans", "licenses", "sources"];
    command::execute(command::new(install()?).args(arguments))
}

/// Returns the path of cargo-deny. Prefers conda-forge's binary, because a build from source takes minutes.
fn install() -> Result<PathBuf> {
    let tools = target().join("tools");
    let prefix = tools.join("cargo-deny");
    let prebuilt = prefix.join("bin/cargo-deny");
    let built = tools.join("bin/cargo-deny");
    if built.exists() {
        return Ok(built);
    }
    if !prebuilt.exists() && command::exists("micromamba") {
        let mut create = command::new("micromamba");
        create.args(["create", "--yes", "--quiet", "--override-channels"]);
        create.args(["--channel", "conda-forge", CONDA_PACKAGE]);
        if let Err(e) = command::execute(create.arg("--prefix").arg(&prefix)) {
            eprintln!("xtask: {e:#}; building cargo-deny from source instead");
        }
    }
    if prebuilt.exists() {
        return Ok(prebuilt);
    }
    // Use a debug build, because cargo-deny runs for only a second and optimizing it would not pay off.
    let mut cargo = command::cargo();
    cargo.args(["install", "--quiet", "--locked", "--debug", "--version", SOURCE_VERSION]);
    command::execute(cargo.arg("--root").arg(&tools).arg("cargo-deny"))?;
    Ok(built)
}
