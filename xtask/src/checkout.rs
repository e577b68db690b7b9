//! The commits to which the results of a release check apply.

use anyhow::Result;

use crate::command;

/// The paths that determine the packages, apart from their manual and examples.
const PRODUCT_PATHS: [&str; 12] = [
    ".cargo/config.toml",
    "Cargo.lock",
    "Cargo.toml",
    "bin",
    "config",
    "crates",
    "packaging",
    "rust-toolchain.toml",
    "xtask/src/dist",
    ":(exclude,glob)crates/**/*.md",
    ":(exclude,glob)crates/**/tests/**",
    ":(exclude)packaging/tests",
];

/// The directory of the reports of complete release checks.
pub(crate) const REPORTS: &str = "xtask/release-reports";

/// Returns whether every change is committed, apart from the reports.
pub(crate) fn is_clean() -> Result<bool> {
    let without_reports = format!(":(exclude){REPORTS}");
    Ok(git(&["--no-optional-locks", "status", "--porcelain", "--", &without_reports])?.is_empty())
}

pub(crate) fn head() -> Result<String> {
    git(&["rev-parse", "--short=12", "HEAD"])
}

/// Returns the last commit up to `commit` that changed the product, and not only its tests or documentation.
pub(crate) fn product_commit(commit: &str) -> Result<String> {
    let log = [
        "log",
        "-1",
        "--abbrev=12",
        "--format=%h",
        "--end-of-options",
        commit,
        "--",
    ];
    git(&[&log[..], &PRODUCT_PATHS].concat())
}

pub(crate) fn git(arguments: &[&str]) -> Result<String> {
    command::output("git", arguments).map(|text| text.trim().to_owned())
}
