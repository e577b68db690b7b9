//! Builds and tests the `gssapi` feature. A debug build is used because it can reuse the crates below `klamm-gssapi` that
//! were compiled for the tests, and so takes a fraction of the time of a second release build.

use std::path::PathBuf;
use std::process::Command;

use anyhow::Result;

use crate::command;
use crate::variant::Variant;

/// The crates that only bindgen uses. bindgen runs only once, so optimizing these crates would cost more time than it
/// saves.
const BINDGEN_CRATES: [&str; 6] = ["bindgen", "cexpr", "clang-sys", "itertools", "nom", "prettyplease"];

/// Returns the path of the node that [`check`] builds.
pub(super) fn binary() -> PathBuf {
    Variant::Gssapi.binary("klamm")
}

/// Runs the integration tests that exist only with the feature.
pub(super) fn check() -> Result<()> {
    let mut cargo = Variant::Gssapi.cargo("test");
    select(&mut cargo).args(["--test", "klamm", "--", "kerberos::"]);
    command::execute(&mut cargo)
}

fn select(cargo: &mut Command) -> &mut Command {
    for name in BINDGEN_CRATES {
        cargo.arg(format!("--config=profile.dev.package.{name}.opt-level=0"));
    }
    cargo.args(["--workspace", "--features", "klamm/gssapi"])
}
