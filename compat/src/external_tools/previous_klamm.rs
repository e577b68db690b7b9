//! Builds the previous release of Klamm from the git history.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::install_once;
use crate::program::Program;
use crate::{layout, slot};

/// The commit of the previous release, 0.5.0. Update it after each release.
const COMMIT: &str = "c0c9d190dbabfce71059fff63badac4a31cdb796";
const BINARY_VARIABLE: &str = "KLAMM_COMPAT_PREVIOUS";
const BUILD_TIMEOUT: Duration = Duration::from_secs(3600);
/// The build is not optimized, because that would take far longer than the case that runs it.
const PROFILE: [&str; 4] = [
    "--config=profile.dev.debug=false",
    "--config=profile.dev.debug-assertions=false",
    "--config=profile.dev.incremental=false",
    "--config=profile.dev.package.'*'.opt-level=0",
];

pub(crate) fn binary() -> PathBuf {
    std::env::var_os(BINARY_VARIABLE).map_or_else(|| home().join("klamm"), PathBuf::from)
}

/// Installs the binary, and prints the commit and the binary's path on one line each.
pub(crate) fn print_location() -> Result<()> {
    install()?;
    println!("{COMMIT}\n{}", binary().display());
    Ok(())
}

pub(super) fn install() -> Result<()> {
    if std::env::var_os(BINARY_VARIABLE).is_some() {
        ensure!(binary().is_file(), "{BINARY_VARIABLE} does not name a file");
        return Ok(());
    }
    let _lock = slot::lock("previous-klamm")?;
    install_once(&home().join("installed"), COMMIT, || {
        eprintln!("compat: building the previous release from commit {COMMIT}");
        // An interrupted build continues in the same directory.
        let sources = home().join(COMMIT);
        fs::create_dir_all(&sources)?;
        extract_sources(&sources)?;
        // A shared target directory would mix up the crates of both releases, which have the same names.
        let target = sources.join("target");
        Program::new("cargo", &["build", "--quiet", "--locked", "--package", "klamm"])
            .arguments(&PROFILE)
            .directory(&sources)
            .variable("CARGO_TARGET_DIR", &target)
            .timeout(BUILD_TIMEOUT)
            .run_checked()?;
        fs::rename(target.join("debug/klamm"), binary()).context("keep the binary")?;
        fs::remove_dir_all(&sources).context("remove the sources")
    })
}

fn extract_sources(directory: &Path) -> Result<()> {
    let archive = directory.join("sources.tar").display().to_string();
    Program::new("git", &["archive", "--output", &archive, COMMIT])
        .directory(&layout::project())
        .run_checked()
        .context("cannot read the previous release; in a shallow clone, run `git fetch --unshallow`")?;
    Program::new("tar", &["-xf", &archive])
        .directory(directory)
        .run_checked()?;
    Ok(())
}

fn home() -> PathBuf {
    layout::cache("previous-klamm")
}
