//! Tests the portable platform variant, and type-checks the node for macOS.

use std::process::Command;

use anyhow::Result;

use crate::steps::Steps;
use crate::variant::Variant;
use crate::{command, programs, target, test};

const MACOS: &str = "aarch64-apple-darwin";
/// The compiler from conda-forge for a machine on which rustup cannot add the target.
const FALLBACK_PACKAGES: [&str; 2] = ["rust=1.94.0", "rust-std-aarch64-apple-darwin=1.94.0"];

pub(crate) fn run_steps(steps: &mut Steps) {
    steps.attempt("type check for macOS", check_for_macos);
    test::attempt_all(
        steps,
        cargo_test,
        &test::variables(&test::FIXED_SEED.to_string(), false),
    );
}

fn cargo_test() -> Command {
    let mut cargo = Variant::Portable.cargo("test");
    cargo.args(["--features", "klamm-io/portable"]);
    cargo
}

fn check_for_macos() -> Result<()> {
    let mut cargo = command::cargo();
    cargo.args(["check", "--package", "klamm", "--target", MACOS]);
    cargo.args(["--config", "xtask/macos-check.toml"]);
    if !programs::has_rust_target(MACOS)? {
        eprintln!("xtask: using conda-forge's Rust; to use this toolchain instead, run `rustup target add {MACOS}`");
        let home = programs::install_conda_packages("rust-macos", &FALLBACK_PACKAGES)?;
        cargo.env("RUSTC", home.join("bin/rustc")).arg("--ignore-rust-version");
        cargo.arg("--target-dir").arg(target().join("macos-check"));
    }
    command::execute(&mut cargo)
}
