//! Reads `expected-failures.txt`, which lists the integration tests that are known to fail.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, bail, ensure};

use super::results::{TestRun, UNEXPECTED_EXIT, Verdict};
use crate::layout;

pub(super) const CATEGORIES: [&str; 3] = ["Java plug-in", "JVM internals", "Documented difference"];
const SECOND_ATTEMPT: &str = "Second attempt";

/// Entries of the form `CLASS#METHOD` or `CLASS#METHOD[VARIANT]`.
#[derive(Debug, Default)]
pub(super) struct ExpectedFailures {
    failures: BTreeMap<String, Reason>,
    /// The tests and whole classes that must pass, but may need a second attempt, with the causes that allow one.
    /// If none is listed, every cause does.
    retriable: BTreeMap<String, Vec<String>>,
}

#[derive(Clone, Debug, Default)]
struct Reason {
    category: String,
    /// The failure must contain one of these texts.
    causes: Vec<String>,
}

impl ExpectedFailures {
    pub(super) fn read() -> Result<Self> {
        let path = layout::sources("kafka-suite/expected-failures.txt");
        let text = std::fs::read_to_string(&path).with_context(|| format!("read {}", path.display()))?;
        Self::parse(&text).with_context(|| path.display().to_string())
    }

    fn parse(text: &str) -> Result<Self> {
        let mut expected = Self::default();
        let mut reason = Reason::default();
        for line in text.lines().map(str::trim_end).filter(|line| !line.starts_with('#')) {
            let test = line.trim_start();
            match line.split_once(": ") {
                Some(("Cause", cause)) => reason.causes.push(cause.to_owned()),
                Some(("Covered by", _)) => {}
                Some((category, _)) if category == SECOND_ATTEMPT || CATEGORIES.contains(&category) => {
                    reason = Reason {
                        category: category.to_owned(),
                        causes: Vec::new(),
                    };
                }
                _ if line.is_empty() => reason = Reason::default(),
                _ if !line.starts_with(' ') => {
                    bail!("`{line}` must start with {SECOND_ATTEMPT} or one of {CATEGORIES:?}")
                }
                _ if reason.category == SECOND_ATTEMPT => {
                    expected.retriable.insert(test.to_owned(), reason.causes.clone());
                }
                _ => {
                    ensure!(!reason.category.is_empty(), "`{test}` has no reason");
                    ensure!(!reason.causes.is_empty(), "`{test}` has no cause");
                    let previous = expected.failures.insert(test.to_owned(), reason.clone());
                    ensure!(previous.is_none(), "`{test}` is listed twice");
                }
            }
        }
        Ok(expected)
    }

    /// Returns the category of a run that is listed and failed with a listed cause. A panic of a node is never expected,
    /// and an exit only if the cause names it.
    pub(super) fn category_of(&self, run: &TestRun) -> Option<&str> {
        let reason = &self.failures[self.entry_of(run)?];
        let has_cause = reason.causes.iter().any(|cause| {
            run.cause.contains(cause.as_str()) && (!run.has_crashed_node() || cause.contains(UNEXPECTED_EXIT))
        });
        (run.verdict == Verdict::Failed && has_cause && !run.has_panicked_node()).then_some(reason.category.as_str())
    }

    /// Returns whether the run failed and gets a second attempt.
    pub(super) fn is_retriable(&self, run: &TestRun) -> bool {
        let is_listed = [run.name(), run.qualified_method(), run.class.clone()]
            .iter()
            .filter_map(|entry| self.retriable.get(entry))
            .any(|causes| causes.is_empty() || causes.iter().any(|cause| run.cause.contains(cause.as_str())));
        is_listed && run.verdict == Verdict::Failed && !run.has_crashed_node()
    }

    fn entry_of(&self, run: &TestRun) -> Option<&String> {
        let found = self
            .failures
            .get_key_value(&run.name())
            .or_else(|| self.failures.get_key_value(&run.qualified_method()));
        found.map(|(entry, _)| entry)
    }

    /// Returns the methods of `class` that fail in at least one variant.
    pub(super) fn methods_of(&self, class: &str) -> Vec<String> {
        let tests = self
            .failures
            .keys()
            .filter_map(|entry| entry.strip_prefix(class)?.strip_prefix('#'));
        tests
            .filter_map(|test| test.split('[').next().map(str::to_owned))
            .collect()
    }

    /// Compares the test runs with the expected failures. Returns an error if a test failed that is not listed, or if all
    /// runs of a listed test passed.
    pub(super) fn check(&self, runs: &[TestRun]) -> Result<()> {
        let has_used_node = runs.iter().any(|run| run.verdict != Verdict::NotApplicable);
        ensure!(has_used_node, "every test was skipped or started no node");
        let with_verdict = |verdict| runs.iter().filter(move |run| run.verdict == verdict);
        let entries =
            |verdict| -> BTreeSet<&String> { with_verdict(verdict).filter_map(|run| self.entry_of(run)).collect() };
        let unexpected = with_verdict(Verdict::Failed).filter(|run| self.category_of(run).is_none());
        let mut problems: Vec<String> = unexpected
            .map(|run| format!("{} failed: {}", run.name(), run.cause))
            .collect();
        for entry in entries(Verdict::Passed).difference(&entries(Verdict::Failed)) {
            problems.push(format!("{entry} passed; remove it from expected-failures.txt"));
        }
        ensure!(problems.is_empty(), "{}", problems.join("\n"));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::{class_list, results};
    use super::*;
    use crate::external_tools::kafka_suite::RELEASES;

    fn failure(test: &str, cause: &str) -> TestRun {
        results::parse(&format!("a.B\t{test}\tfailed\t{cause}\t1.0")).unwrap()
    }

    #[test]
    fn only_a_named_test_without_a_crash_gets_a_second_attempt() {
        let expected = ExpectedFailures::parse("Second attempt: a short timeout\n  a.B#named\n").unwrap();
        assert!(expected.is_retriable(&failure("named[2]", "timeout")));
        assert!(!expected.is_retriable(&failure("named[2]", "node 1 panicked")));
        assert!(!expected.is_retriable(&failure("other", "timeout")));
        assert!(expected.check(&[failure("named[2]", "timeout")]).is_err());
    }

    #[test]
    fn a_class_gets_a_second_attempt_only_for_its_listed_cause() {
        let expected = ExpectedFailures::parse("Second attempt: a race\nCause: timed out\n  a.B\n").unwrap();
        assert!(expected.is_retriable(&failure("any[2]", "it timed out")));
        assert!(!expected.is_retriable(&failure("any[2]", "wrong offset")));
    }

    #[test]
    fn every_covering_test_exists() {
        let text = include_str!("../../kafka-suite/expected-failures.txt");
        for name in text.lines().filter_map(|line| line.strip_prefix("Covered by: ")) {
            let mut grep = std::process::Command::new("grep");
            grep.args(["-rqF", "--include=*.rs", &format!("fn {name}()"), "crates"]);
            assert!(
                grep.current_dir(layout::project()).status().unwrap().success(),
                "{name}"
            );
        }
    }

    #[test]
    fn unlisted_failures_and_obsolete_entries_are_errors() {
        let expected =
            ExpectedFailures::parse("JVM internals: metrics\nCause: why\n  a.B#all\n  a.B#one[2]\n").unwrap();
        let check = |runs: &[(&str, &str)]| {
            let parse =
                |(test, verdict): &(&str, &str)| results::parse(&format!("a.B\t{test}\t{verdict}\twhy\t1.0")).unwrap();
            let runs: Vec<TestRun> = runs.iter().map(parse).collect();
            expected.check(&runs).map_err(|error| error.to_string())
        };
        assert_eq!(
            check(&[("all[1]", "failed"), ("one[1]", "passed"), ("one[2]", "failed")]),
            Ok(())
        );
        assert_eq!(check(&[("one[1]", "failed")]).unwrap_err(), "a.B#one[1] failed: why");
        assert!(check(&[("all[1]", "passed")]).unwrap_err().contains("a.B#all passed"));
        assert!(check(&[("all[1]", "no-node"), ("other", "skipped")]).is_err());
        assert!(ExpectedFailures::parse("flaky\n  a.B#c\n").is_err());
        assert!(ExpectedFailures::parse("JVM internals: no cause\n  a.B#c\n").is_err());
    }

    #[test]
    fn a_listed_test_must_fail_with_its_cause_and_without_a_panic() {
        let text =
            "JVM internals: a\nCause: RaftLog.\n  a.B#log\nJVM internals: b\nCause: Other\nCause: Timeout\n  a.B#any\n";
        let expected = ExpectedFailures::parse(text).unwrap();
        let is_expected = |test: &str, cause: &str| expected.category_of(&failure(test, cause)).is_some();
        assert!(is_expected("log[1]", "JVM internals: RaftLog.read"));
        assert!(!is_expected("log[1]", "TimeoutException"));
        assert!(is_expected("any", "TimeoutException"));
        assert!(!is_expected("any", "node 1 panicked; TimeoutException"));
    }

    #[test]
    fn the_exit_of_a_node_is_expected_only_as_a_listed_cause() {
        let text = "JVM internals: a\nCause: Timeout\nCause: exited unexpectedly with code 1:\n  a.B#c\n";
        let expected = ExpectedFailures::parse(text).unwrap();
        for (code, is_expected) in [(1, true), (139, false)] {
            let run = failure("c", &format!("node 1 exited unexpectedly with code {code}: x; Timeout"));
            assert_eq!(expected.category_of(&run).is_some(), is_expected);
        }
    }

    #[test]
    fn every_entry_names_a_listed_class() {
        let classes: Vec<_> = RELEASES
            .iter()
            .flat_map(|release| class_list::read(release).unwrap())
            .collect();
        let expected = ExpectedFailures::read().unwrap();
        for entry in expected.failures.into_keys().chain(expected.retriable.into_keys()) {
            assert!(classes.iter().any(|class| class.matches(&entry)), "{entry}");
        }
    }
}
