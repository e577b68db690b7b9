//! `cargo xtask check`: runs the static checks, and the tests of the changed crates.
//!
//! `cargo test --package` would resolve different features than the workspace build and recompile the dependencies. This
//! task builds with `--workspace` instead and runs the test binaries of the changed crates itself.

use std::path::{Path, PathBuf};
use std::process::Stdio;

use anyhow::{Context, Result};
use serde_json::Value;

use crate::steps::Steps;
use crate::workspace::{self, Package};
use crate::{command, root, test};

#[derive(clap::Args)]
pub(crate) struct Options {
    /// Test the crates that differ from the common ancestor of HEAD and this revision, such as `main`
    #[arg(long, value_name = "REVISION", default_value = "HEAD", conflicts_with = "crates")]
    since: String,
    /// Test these crates instead of the changed ones, such as `log` or `klamm-log`
    crates: Vec<String>,
}

struct TestBinary {
    target: String,
    path: PathBuf,
    package_directory: PathBuf,
}

pub(crate) fn run(options: &Options) -> Result<()> {
    let packages = workspace::packages()?;
    let selected = if options.crates.is_empty() {
        containing(&packages, &changed_files(&options.since)?)
    } else {
        let named = options.crates.iter().map(|name| find(&packages, name));
        named.collect::<Result<_>>()?
    };
    Steps::run(|steps| {
        test::static_checks(steps)?;
        test::clippy(steps)?;
        if selected.is_empty() {
            let since = &options.since;
            eprintln!("no tests ran: no crate has changed since {since}; name a crate, or use --since REVISION");
            return Ok(());
        }
        for binary in steps.require("build the tests", || build(&selected))? {
            steps.attempt(&format!("tests in {}", binary.target), || binary.run());
        }
        Ok(())
    })
}

fn find<'a>(packages: &'a [Package], name: &str) -> Result<&'a Package> {
    let mut packages = packages.iter();
    let package = packages.find(|package| package.name == name || package.directory.ends_with(name));
    package.with_context(|| format!("the workspace has no crate `{name}`"))
}

/// Returns the absolute paths of the changed files, including uncommitted and untracked ones.
fn changed_files(since: &str) -> Result<Vec<PathBuf>> {
    let base = command::output("git", &["merge-base", "HEAD", since])?;
    let changed = command::output("git", &["diff", "-z", "--name-only", "--no-renames", base.trim()])?;
    let untracked = command::output("git", &["ls-files", "-z", "--others", "--exclude-standard"])?;
    let paths = changed.split_terminator('\0').chain(untracked.split_terminator('\0'));
    Ok(paths.map(|path| root().join(path)).collect())
}

fn containing<'a>(packages: &'a [Package], files: &[PathBuf]) -> Vec<&'a Package> {
    let has_file = |package: &&Package| files.iter().any(|file| file.starts_with(&package.directory));
    packages.iter().filter(has_file).collect()
}

fn build(packages: &[&Package]) -> Result<Vec<TestBinary>> {
    let mut cargo = command::cargo();
    cargo.args([
        "test",
        "--workspace",
        "--no-run",
        "--message-format=json-render-diagnostics",
    ]);
    let messages = command::capture(cargo.args(target_options(packages)).stderr(Stdio::inherit()))?;
    let mut binaries: Vec<TestBinary> = messages.lines().filter_map(TestBinary::from_message).collect();
    binaries.retain(|binary| {
        packages
            .iter()
            .any(|package| package.directory == binary.package_directory)
    });
    binaries.sort_by(|a, b| a.target.cmp(&b.target));
    Ok(binaries)
}

/// Returns the cargo options that select the test targets of `packages`. Binaries and integration tests are selected by
/// name. `--lib` takes no name, so it builds the unit tests of all libraries.
fn target_options(packages: &[&Package]) -> Vec<String> {
    let targets = packages.iter().flat_map(|package| &package.targets);
    let options = targets.filter_map(|target| match target.kind.as_str() {
        "lib" => Some("--lib".to_owned()),
        "bin" | "test" => Some(format!("--{}={}", target.kind, target.name)),
        _ => None,
    });
    let mut options: Vec<String> = options.collect();
    options.sort_unstable();
    options.dedup();
    options
}

impl TestBinary {
    /// Parses one of cargo's JSON messages. Returns `None` unless it reports a test binary.
    fn from_message(line: &str) -> Option<Self> {
        let message: Value = serde_json::from_str(line).ok()?;
        if message["profile"]["test"] != true {
            return None;
        }
        let source = Path::new(message["target"]["src_path"].as_str()?);
        Some(Self {
            target: source.strip_prefix(root()).unwrap_or(source).display().to_string(),
            path: message["executable"].as_str()?.into(),
            package_directory: Path::new(message["manifest_path"].as_str()?).parent()?.to_owned(),
        })
    }

    /// Runs the tests in their package's directory, as cargo does.
    fn run(&self) -> Result<()> {
        let mut tests = command::new(&self.path);
        tests.arg("--quiet").current_dir(&self.package_directory);
        command::execute(tests.env("CARGO_MANIFEST_DIR", &self.package_directory))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_selects_the_test_targets_of_its_crate() {
        let packages = workspace::packages().unwrap();
        let check = |files: &[&str], expected: &[&str]| {
            let files: Vec<PathBuf> = files.iter().map(|file| root().join(file)).collect();
            assert_eq!(target_options(&containing(&packages, &files)), expected);
        };
        check(&["README.md", "crates/logging/src/lib.rs"], &[]);
        check(&["xtask/src/main.rs"], &["--bin=xtask"]);
        check(
            &["crates/storage/log/src/lib.rs", "crates/kraft/raft/Cargo.toml"],
            &["--lib", "--test=log", "--test=raft"],
        );
    }
}
