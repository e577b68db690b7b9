//! Runs the workspace's test binaries concurrently. Cargo runs them one after another, although many tests only wait.

use std::cmp::Reverse;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::background::Background;
use crate::command;
use crate::steps::Journal;

const CONCURRENT_BINARIES: usize = 3;

pub(crate) struct TestBinary {
    /// The name and kind of the target, such as `klamm_log-lib`.
    name: String,
    executable: PathBuf,
    package_directory: PathBuf,
}

/// Builds the binaries of a `cargo test` command. Returns the process tests first, because they take longest, and then the
/// largest binaries.
pub(crate) fn build(mut cargo: Command) -> Result<Vec<TestBinary>> {
    cargo.args(["--workspace", "--no-run"]);
    cargo.arg("--message-format=json-render-diagnostics");
    let messages = command::capture(cargo.stderr(Stdio::inherit()))?;
    let mut binaries: Vec<TestBinary> = messages.lines().filter_map(TestBinary::parse).collect();
    ensure!(!binaries.is_empty(), "cargo reported no test binary");
    binaries.sort_by_cached_key(|binary| {
        let size = binary.executable.metadata().map_or(0, |file| file.len());
        Reverse((binary.has_process_tests(), size))
    });
    Ok(binaries)
}

/// Runs every binary that has not passed according to the journal, even after a failure. Prints each one's output when it exits,
/// and finally the number of tests.
pub(crate) fn run(
    mut binaries: Vec<TestBinary>,
    variables: &[(&str, &str)],
    journal: Option<&dyn Journal>,
) -> Result<()> {
    binaries.retain(|binary| !journal.is_some_and(|journal| journal.has_passed(&binary.file_name())));
    let next = AtomicUsize::new(0);
    let work = || {
        std::iter::from_fn(|| binaries.get(next.fetch_add(1, Ordering::Relaxed)))
            .map(|binary| (binary.name.as_str(), binary.run(variables, journal)))
            .collect::<Vec<_>>()
    };
    let outcomes: Vec<_> = std::thread::scope(|scope| {
        let workers: Vec<_> = (0..CONCURRENT_BINARIES).map(|_| scope.spawn(work)).collect();
        let results = workers.into_iter().map(|worker| worker.join());
        results
            .flat_map(|result| result.expect("a worker does not panic"))
            .collect()
    });
    let mut totals = [0; 3];
    let mut failures = Vec::new();
    for (name, outcome) in outcomes {
        match outcome {
            Ok((has_passed, counts)) => {
                for (total, count) in totals.iter_mut().zip(counts) {
                    *total += count;
                }
                if !has_passed {
                    failures.push(name.to_owned());
                }
            }
            Err(e) => failures.push(format!("{name} ({e:#})")),
        }
    }
    let [passed, failed, skipped] = totals;
    eprintln!(
        "tests in {} binaries: {passed} passed, {failed} failed, {skipped} skipped",
        binaries.len()
    );
    ensure!(
        failures.is_empty(),
        "these test binaries failed: {}",
        failures.join(", ")
    );
    Ok(())
}

impl TestBinary {
    /// Returns `None` unless cargo's message reports a test binary.
    fn parse(line: &str) -> Option<Self> {
        let message: Value = serde_json::from_str(line).ok()?;
        let target = &message["target"];
        let binary = Self {
            name: format!("{}-{}", target["name"].as_str()?, target["kind"][0].as_str()?),
            executable: message["executable"].as_str()?.into(),
            package_directory: Path::new(message["manifest_path"].as_str()?).parent()?.to_owned(),
        };
        message["profile"]["test"].as_bool()?.then_some(binary)
    }

    /// Returns whether the tests start real nodes, so that they mostly wait.
    fn has_process_tests(&self) -> bool {
        self.name == "klamm-test"
    }

    /// Returns the executable's name, which is unique because it includes cargo's hash of the package and its features.
    fn file_name(&self) -> String {
        self.executable.file_name().unwrap_or_default().display().to_string()
    }

    /// Returns whether the binary succeeded, and its [counts](parse_counts).
    fn run(&self, variables: &[(&str, &str)], journal: Option<&dyn Journal>) -> Result<(bool, [usize; 3])> {
        // The timeouts of real nodes must not expire because other tests occupy the cores.
        let niceness = if self.has_process_tests() { "0" } else { "5" };
        let mut test = command::new("nice");
        test.args(["-n", niceness]).arg(&self.executable);
        test.current_dir(&self.package_directory)
            .envs(variables.iter().copied());
        test.env("CARGO_MANIFEST_DIR", &self.package_directory);
        if self.has_process_tests() && std::env::var_os("RUST_TEST_THREADS").is_none() {
            let cores = std::thread::available_parallelism()?.get();
            test.arg(format!("--test-threads={}", cores + 2));
        }
        if let Some(journal) = journal {
            journal.record_start(&self.file_name())?;
        }
        let (status, output) = Background::start(&self.file_name(), &mut test)?.wait()?;
        eprint!("-- {}{output}", self.name);
        let counts = parse_counts(&output);
        if let Some(journal) = journal {
            journal.record(&self.file_name(), status.success() && counts.is_some())?;
        }
        let counts = counts.with_context(|| format!("no test result, {status}"))?;
        Ok((status.success(), counts))
    }
}

/// Returns the numbers of passed, failed and ignored tests in the last summary. Earlier ones belong to child processes.
fn parse_counts(output: &str) -> Option<[usize; 3]> {
    let (_, summary) = output.rsplit_once("test result: ")?;
    let mut numbers = summary.split(' ').filter_map(|word| word.parse::<usize>().ok());
    Some([numbers.next()?, numbers.next()?, numbers.next()?])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_binaries_that_have_not_passed_run_again() {
        let binaries = ["old-missing-test", "new-missing-test"].map(|name| TestBinary {
            name: name.to_owned(),
            executable: crate::target().join(name),
            package_directory: crate::root(),
        });
        // The tests of `steps` implement a journal for the sender, in which the steps named `old…` have passed.
        let (journal, recorded) = std::sync::mpsc::channel::<String>();
        assert!(run(binaries.into(), &[], Some(&journal)).is_err());
        assert_eq!(recorded.try_iter().collect::<Vec<_>>(), ["new-missing-test: false"]);
    }

    #[test]
    fn the_counts_come_from_the_last_summary() {
        let output =
            "test result: ok. 1 passed; 0 failed; 0 ignored\ntest result: FAILED. 7 passed; 2 failed; 1 ignored";
        assert_eq!(parse_counts(output), Some([7, 2, 1]));
        assert_eq!(parse_counts("running 3 tests\n"), None);
    }
}
