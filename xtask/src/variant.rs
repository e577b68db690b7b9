//! Builds whose binaries go to `target/variants/NAME`, so that they neither replace those in `target/debug` under a running test
//! nor are replaced themselves. All of them share the compiled crates in `target`.

use std::path::PathBuf;
use std::process::Command;

use anyhow::Result;

use crate::{command, target, test};

#[derive(Clone, Copy)]
pub(crate) enum Variant {
    /// The programs that run the compatibility cases, the benchmark and the Kubernetes check.
    Harness,
    Portable,
}

impl Variant {
    pub(crate) fn cargo(self, subcommand: &str) -> Command {
        let mut cargo = command::cargo();
        cargo.args([subcommand, "--target-dir"]).arg(self.directory());
        cargo.env("CARGO_BUILD_BUILD_DIR", target());
        cargo
    }

    pub(crate) fn binary(self, name: &str) -> PathBuf {
        self.directory().join("debug").join(name)
    }

    fn directory(self) -> PathBuf {
        target().join("variants").join(match self {
            Self::Harness => "harness",
            Self::Portable => "portable",
        })
    }
}

/// Builds harnesses with the same features as the Rust tests, so that their compiled libraries are reused.
pub(crate) fn build_harnesses(names: &[&str]) -> Result<()> {
    let mut cargo = Variant::Harness.cargo("build");
    cargo.args(names.iter().map(|name| format!("--bin={name}")));
    command::execute(cargo.args(test::TEST_FEATURES))
}
