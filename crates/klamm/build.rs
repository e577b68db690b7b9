//! Determines the commit that `klamm --version` shows: `KLAMM_COMMIT` if it is set, and otherwise the checkout's HEAD.
//!
//! Debug builds do not query git, because the crate and its tests would be recompiled after every commit.
//! Release builds also let the linker merge identical functions, because each crate has its own copies of generic code.

use std::path::{Path, PathBuf};
use std::process::Command;

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rerun-if-env-changed=KLAMM_COMMIT");
    let is_release = std::env::var("PROFILE").is_ok_and(|profile| profile == "release");
    let commit = match std::env::var("KLAMM_COMMIT") {
        Ok(commit) if !commit.trim().is_empty() => Some(commit),
        _ if is_release => read_head(),
        _ => None,
    };
    let commit = commit.as_deref().map_or("unknown", str::trim);
    println!("cargo::rustc-env=KLAMM_BUILD_COMMIT={commit}");
    if is_release && try_linker_option(MERGE_FUNCTIONS).is_some() {
        println!("cargo::rustc-link-arg-bins={MERGE_FUNCTIONS}");
    }
}

/// Links an empty program with `option`, and returns `None` if that fails.
fn try_linker_option(option: &str) -> Option<()> {
    let directory = PathBuf::from(std::env::var_os("OUT_DIR")?);
    let mut rustc = Command::new(std::env::var_os("RUSTC")?);
    // Standard input is empty, so the library's test harness supplies the main function.
    rustc.args(["--test", "-", "--target", &std::env::var("TARGET").ok()?]);
    rustc
        .arg("--out-dir")
        .arg(directory)
        .arg(format!("-Clink-arg={option}"));
    rustc.args(std::env::var("RUSTC_LINKER").map(|linker| format!("-Clinker={linker}")));
    let flags = std::env::var("CARGO_ENCODED_RUSTFLAGS").unwrap_or_default();
    rustc.args(flags.split('\x1f').filter(|flag| !flag.is_empty()));
    rustc.output().ok()?.status.success().then_some(())
}

/// Returns the abbreviated HEAD commit, and makes cargo rerun this script when HEAD changes.
fn read_head() -> Option<String> {
    // A source archive may be unpacked inside an unrelated repository, which does not track this file.
    git(&["ls-files", "--error-unmatch", "build.rs"])?;
    let branch = git(&["symbolic-ref", "--quiet", "HEAD"]).unwrap_or_else(|| "HEAD".to_owned());
    for name in ["HEAD", "logs/HEAD", &branch] {
        // Cargo treats a missing file as changed in every build.
        if let Some(path) = git(&["rev-parse", "--git-path", name]).filter(|path| Path::new(path).exists()) {
            println!("cargo::rerun-if-changed={path}");
        }
    }
    git(&["rev-parse", "--short=12", "HEAD"])
}

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim().to_owned())
}

/// LLD and mold have this option, whereas GNU ld does not.
const MERGE_FUNCTIONS: &str = "-Wl,--icf=all";
