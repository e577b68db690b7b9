//! Lists the third-party code that is linked into the binary: the crates, with the C libraries that they bundle, and Rust's
//! standard library. Build scripts, procedural macros and test dependencies are not part of the binary.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use serde_json::Value;

use super::binary::Architecture;
use super::files;
use crate::{command, root};

#[derive(Debug)]
pub(super) struct Dependency {
    pub(super) name: String,
    pub(super) version: String,
    /// An SPDX expression.
    pub(super) license: String,
    pub(super) authors: Vec<String>,
    pub(super) repository: Option<String>,
    /// The SHA-256 hash of the published crate. `None` for the standard library.
    pub(super) checksum: Option<String>,
    pub(super) license_files: Vec<PathBuf>,
}

pub(super) fn find(architecture: Architecture) -> Result<Vec<Dependency>> {
    let target = architecture.rust_target();
    // `cargo tree` resolves the features of one package, whereas `cargo metadata` unifies those of the whole workspace.
    let mut tree = command::cargo();
    tree.args(["tree", "--locked", "--package", "klamm", "--target", &target]);
    let tree = command::capture(tree.args(["--edges", "normal,no-proc-macro", "--prefix", "none"]))?;
    let linked: BTreeSet<(&str, &str)> = tree.lines().filter_map(parse_tree_line).collect();

    let arguments = [
        "metadata",
        "--locked",
        "--format-version",
        "1",
        "--filter-platform",
        &target,
    ];
    let metadata: Value = serde_json::from_str(&command::output("cargo", &arguments)?)?;
    let packages = metadata["packages"]
        .as_array()
        .context("cargo metadata lists no packages")?;
    let lock_file = files::read(&root().join("Cargo.lock"))?;
    let mut dependencies = Vec::new();
    for (name, version) in linked {
        let mut matching = packages.iter();
        let package = matching.find(|package| package["name"] == name && package["version"] == version);
        let package = package.with_context(|| format!("cargo metadata does not list {name} {version}"))?;
        if package["source"].is_null() {
            continue;
        }
        let license = package["license"].as_str();
        let manifest = Path::new(package["manifest_path"].as_str().unwrap_or_default());
        dependencies.push(Dependency {
            name: name.to_owned(),
            version: version.to_owned(),
            // Old manifests separate alternatives with a slash, which is not valid SPDX.
            license: (license
                .with_context(|| format!("{name} declares no license"))?
                .split('/'))
            .map(str::trim)
            .collect::<Vec<_>>()
            .join(" OR "),
            authors: serde_json::from_value(package["authors"].clone())?,
            repository: package["repository"].as_str().map(str::to_owned),
            checksum: find_checksum(&lock_file, name, version),
            license_files: find_license_files(manifest.parent().unwrap_or(manifest))?,
        });
    }
    dependencies.push(standard_library()?);
    Ok(dependencies)
}

fn parse_tree_line(line: &str) -> Option<(&str, &str)> {
    let mut words = line.split(' ');
    Some((words.next()?, words.next()?.strip_prefix('v')?))
}

fn find_checksum(lock_file: &str, name: &str, version: &str) -> Option<String> {
    let (_, rest) = lock_file.split_once(&format!("\nname = \"{name}\"\nversion = \"{version}\"\n"))?;
    let mut entry = rest.lines().take_while(|line| !line.is_empty());
    let checksum = entry.find_map(|line| line.strip_prefix("checksum = "))?;
    Some(checksum.trim_matches('"').to_owned())
}

/// Searches the whole crate, because a bundled C library has its license in its own directory.
fn find_license_files(directory: &Path) -> Result<Vec<PathBuf>> {
    let names = files::list(directory)?.into_iter();
    Ok(names
        .filter(|name| is_license_file(name))
        .map(|name| directory.join(name))
        .collect())
}

fn is_license_file(path: &Path) -> bool {
    let path = path.to_string_lossy().to_lowercase();
    let is_license_name = |name: &str| LICENSE_NAMES.iter().any(|prefix| name.starts_with(prefix));
    path.split('/').any(is_license_name) && ![".rs", ".c", ".h", ".go", ".py"].iter().any(|end| path.ends_with(end))
}

fn standard_library() -> Result<Dependency> {
    let version = command::output("rustc", &["--version"])?;
    Ok(Dependency {
        name: "rust-std".to_owned(),
        version: version.split(' ').nth(1).unwrap_or_default().to_owned(),
        license: "(MIT OR Apache-2.0) AND Unicode-3.0".to_owned(),
        authors: vec!["The Rust Project Contributors".to_owned()],
        repository: Some("https://github.com/rust-lang/rust".to_owned()),
        checksum: None,
        license_files: Vec::new(),
    })
}

const LICENSE_NAMES: [&str; 6] = ["copying", "copyright", "licence", "license", "notice", "unlicense"];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_checksum_belongs_to_one_version_of_one_crate() {
        let lock_file = "[[package]]\nname = \"a\"\nversion = \"1.0.0\"\n\n\
                         [[package]]\nname = \"a\"\nversion = \"2.0.0\"\nsource = \"s\"\nchecksum = \"2f\"\n";
        assert_eq!(find_checksum(lock_file, "a", "2.0.0").as_deref(), Some("2f"));
        assert_eq!(find_checksum(lock_file, "a", "1.0.0"), None);
        assert_eq!(find_checksum(lock_file, "b", "2.0.0"), None);
    }

    #[test]
    fn license_files_are_found_in_bundled_libraries() {
        for (path, expected) in [
            ("LICENSE-MIT", true),
            ("zstd/COPYING", true),
            ("LICENSES/Apache-2.0.txt", true),
            ("src/license.rs", false),
            ("README.md", false),
        ] {
            assert_eq!(is_license_file(Path::new(path)), expected, "{path}");
        }
    }
}
