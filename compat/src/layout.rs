//! Paths of the project's files and of everything that is built or downloaded under `target`.

use std::path::{Path, PathBuf};

/// Returns the root directory of the project.
pub(crate) fn project() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .parent()
        .map(Path::to_path_buf)
        .unwrap_or_default()
}

/// Returns a path among this crate's non-Rust sources, such as `kafka`, `clients` or `scenarios`.
pub(crate) fn sources(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(name)
}

/// Returns `target/compat/NAME`, which holds downloads and build output.
pub(crate) fn cache(name: &str) -> PathBuf {
    target().join("compat").join(name)
}

/// Returns the path of the binary under test.
pub(crate) fn klamm() -> PathBuf {
    klamm_override().unwrap_or_else(|| target().join("release/klamm"))
}

/// Returns the binary that `KLAMM_COMPAT_BINARY` names. The path is absolute because cases change directories.
fn klamm_override() -> Option<PathBuf> {
    std::path::absolute(std::env::var_os("KLAMM_COMPAT_BINARY")?).ok()
}

pub(crate) fn target() -> PathBuf {
    std::env::var_os("CARGO_TARGET_DIR").map_or_else(|| project().join("target"), PathBuf::from)
}
