//! The paths of project files, and of the files built, downloaded or written under `target`.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Result;

/// The root of the project.
pub(crate) fn project() -> PathBuf {
    sources("").parent().map(Path::to_path_buf).unwrap_or_default()
}

/// Returns a path in this crate, such as `kload`, `kafka` or a results file.
pub(crate) fn sources(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(name)
}

/// Returns `target/bench/NAME`, the location for downloads, builds and temporary data.
pub(crate) fn scratch(name: &str) -> PathBuf {
    target().join("bench").join(name)
}

/// Returns the path of the Klamm binary under test: [`given_binary`], or else the build of the cargo profile in
/// `KLAMM_PROFILE`, which defaults to `release`.
pub(crate) fn klamm() -> PathBuf {
    given_binary().unwrap_or_else(|| profile_directory().join("klamm"))
}

/// Returns the binary in `KLAMM_BINARY`. A relative path starts at the project root.
pub(crate) fn given_binary() -> Option<PathBuf> {
    std::env::var_os("KLAMM_BINARY").map(|path| project().join(path))
}

/// Returns the path of an example binary that was built with the same cargo profile as the Klamm binary under test.
pub(crate) fn example(name: &str) -> PathBuf {
    profile_directory().join("examples").join(name)
}

fn profile_directory() -> PathBuf {
    let profile = std::env::var_os("KLAMM_PROFILE").unwrap_or_else(|| "release".into());
    target().join(profile)
}

/// Rewrites the paths in `text` to be relative to the project root.
pub(crate) fn relative(text: &str) -> String {
    let root = project().display().to_string();
    text.replace(&format!("{root}/"), "")
}

fn target() -> PathBuf {
    std::env::var_os("CARGO_TARGET_DIR").map_or_else(|| project().join("target"), PathBuf::from)
}

/// Returns the segment files below a directory.
pub(crate) fn log_files(directory: &Path) -> Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        if path.is_dir() {
            found.extend(log_files(&path)?);
        } else if path.extension().is_some_and(|extension| extension == "log") {
            found.push(path);
        }
    }
    Ok(found)
}
