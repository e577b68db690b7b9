//! Runs Apache Kafka's own integration tests from its published jars, with Klamm processes in place of the in-process
//! brokers.
//!
//! `compat/kafka-suite/README.md` describes the harness.

mod class_list;
mod expected_failures;
mod jvm;
mod results;

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hasher};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};

use self::class_list::TestClass;
use self::expected_failures::{CATEGORIES, ExpectedFailures};
use self::jvm::Jvm;
use self::results::{TestRun, Verdict};
use crate::case::CaseContext;
use crate::external_tools::kafka_suite::RELEASES;
use crate::layout;

/// The number of tests that run concurrently. Most tests spend their time waiting.
const PARALLELISM: usize = 6;
/// The parallelism for rerunning failed tests. It is lower because many tests have timeouts of a few seconds.
const RETRY_PARALLELISM: usize = 2;
const RETRY_DIRECTORY: &str = "retry";

pub(crate) fn check(context: &CaseContext<'_>) -> Result<()> {
    let expected = ExpectedFailures::read()?;
    let selection = select(context.options.short, &expected)?;
    let output = output_directory()?;
    let mut runs = Vec::new();
    let mut retried = 0;
    for (release, classes) in &selection {
        let mut first = run(release, classes, PARALLELISM, &output.join(release))?;
        let failed: Vec<&TestRun> = first.iter().filter(|run| expected.is_retriable(run)).collect();
        let again: Vec<TestClass> = classes.iter().filter_map(|class| class.narrowed_to(&failed)).collect();
        let second = run(
            release,
            &again,
            RETRY_PARALLELISM,
            &output.join(release).join(RETRY_DIRECTORY),
        )?;
        for run in first.iter_mut().filter(|run| expected.is_retriable(run)) {
            if second
                .iter()
                .any(|again| again.name() == run.name() && again.verdict == Verdict::Passed)
            {
                println!("  passed on the second attempt: {}", run.name());
                run.verdict = Verdict::Passed;
                retried += 1;
            }
        }
        runs.append(&mut first);
        // A second attempt also repeats the variants that have passed, and a node may crash in any of them.
        runs.extend(second.into_iter().filter(TestRun::has_crashed_node));
    }
    let count = |verdict| runs.iter().filter(|run| run.verdict == verdict).count();
    println!(
        "  {} runs passed ({retried} on the second attempt), {} failed, {} were skipped or started no node; results in {}",
        count(Verdict::Passed),
        count(Verdict::Failed),
        count(Verdict::NotApplicable),
        output.display()
    );
    let excluded: usize = selection.values().flatten().map(|class| class.excluded.len()).sum();
    println!("  {excluded} test methods were excluded");
    for category in CATEGORIES {
        let failed = runs.iter().filter(|run| expected.category_of(run) == Some(category));
        println!("  {category}: {} expected failures", failed.count());
    }
    expected.check(&runs)
}

/// Returns a directory that is named after the binary's hash, so that a run never resumes with another binary's results.
fn output_directory() -> Result<PathBuf> {
    let results = layout::cache("kafka-suite/results");
    if std::env::var_os("KAFKA_SUITE_REFERENCE").is_some() {
        return Ok(results.join("reference"));
    }
    let binary = layout::klamm();
    let mut hasher = DefaultHasher::new();
    hasher.write(&std::fs::read(&binary).with_context(|| format!("read {}", binary.display()))?);
    Ok(results.join(format!("{:016x}", hasher.finish())))
}

/// Returns the classes to run, by release. `KAFKA_SUITE_FILTER` lists classes or `CLASS#METHOD`, separated by spaces.
fn select(is_short: bool, expected: &ExpectedFailures) -> Result<BTreeMap<&'static str, Vec<TestClass>>> {
    let filter = std::env::var("KAFKA_SUITE_FILTER").unwrap_or_default();
    let filters: BTreeSet<&str> = filter.split_whitespace().collect();
    let mut selection = BTreeMap::new();
    for release in RELEASES {
        let mut classes = class_list::read(release)?;
        if !filters.is_empty() {
            classes.retain_mut(|class| class.apply_filters(&filters));
        } else if is_short {
            classes.retain(|class| class.is_in_ci);
            // A short run skips the expected failures, because most of them wait for a timeout.
            for class in &mut classes {
                class.excluded.extend(expected.methods_of(&class.name));
            }
        }
        selection.insert(release, classes);
    }
    for filter in filters {
        let mut classes = selection.values().flatten();
        ensure!(
            classes.any(|class| class.matches(filter)),
            "no classes.txt lists `{filter}`"
        );
    }
    Ok(selection)
}

/// Runs the test classes in two JVMs. One JVM runs the classes that change JVM-wide settings, one class at a time. The
/// other JVM runs all remaining classes concurrently. `KAFKA_SUITE_RESUME` skips the classes that have stored results.
fn run(release: &str, classes: &[TestClass], lanes: usize, output: &Path) -> Result<Vec<TestRun>> {
    let file_name = |class: &TestClass| format!("{}.tsv", class.name);
    let stored = |class: &TestClass| results::read(&output.join(file_name(class)), &class.plan_line());
    let resumes = std::env::var_os("KAFKA_SUITE_RESUME").is_some();
    let pending: Vec<&TestClass> = classes
        .iter()
        .filter(|class| !resumes || stored(class).is_err())
        .collect();
    for &class in &pending {
        for directory in [output.join(RETRY_DIRECTORY), output.to_owned()] {
            let outdated = directory.join(file_name(class));
            if outdated.exists() {
                std::fs::remove_file(&outdated).with_context(|| format!("remove {}", outdated.display()))?;
            }
        }
    }
    let (alone, shared): (Vec<&TestClass>, Vec<&TestClass>) =
        pending.into_iter().partition(|class| class.mode.runs_alone());
    let mut jvms = Vec::new();
    for (name, classes, lanes) in [("alone", alone, 1), ("shared", shared, lanes)] {
        if !classes.is_empty() {
            jvms.push(Jvm::start(release, &classes, lanes, &output.join(name))?);
        }
    }
    jvms.into_iter().try_for_each(Jvm::finish)?;
    let mut runs = Vec::new();
    for class in classes {
        runs.extend(stored(class)?);
    }
    Ok(runs)
}
