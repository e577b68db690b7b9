//! Tests the portable platform variant, and type-checks the node for macOS.

use std::process::Command;

use anyhow::Result;

use crate::steps::Steps;
use crate::variant::Variant;
use crate::{command, programs, test};

const MACOS: &str = "aarch64-apple-darwin";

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
    if !programs::has_rust_target(MACOS)? {
        command::run("rustup", &["target", "add", MACOS])?;
    }
    let mut cargo = command::cargo();
    cargo.args(["check", "--package", "klamm", "--target", MACOS]);
    command::execute(cargo.args(["--config", "xtask/macos-check.toml"]))
}
