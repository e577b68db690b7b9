//! Reads `expected-failures.txt`, which lists the integration tests that are known to fail.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, ensure};

use super::results::{TestRun, Verdict};
use crate::layout;

const CATEGORIES: [&str; 2] = ["JVM internals: ", "Documented difference: "];

/// Entries of the form `CLASS#METHOD` or `CLASS#METHOD[VARIANT]`, each with the text that its failure must contain.
#[derive(Debug)]
pub(super) struct ExpectedFailures(BTreeMap<String, String>);

impl ExpectedFailures {
    pub(super) fn read() -> Result<Self> {
        let path = layout::sources("kafka-suite/expected-failures.txt");
        let text = std::fs::read_to_string(&path).with_context(|| format!("read {}", path.display()))?;
        Self::parse(&text).with_context(|| path.display().to_string())
    }

    fn parse(text: &str) -> Result<Self> {
        let mut tests = BTreeMap::new();
        let mut cause = "";
        let mut has_reason = false;
        for line in text.lines().filter(|line| !line.starts_with('#')) {
            if let Some(required) = line.strip_prefix("Cause: ") {
                cause = required;
            } else if line.starts_with(' ') {
                ensure!(has_reason, "`{}` has no reason", line.trim());
                tests.insert(line.trim().to_owned(), cause.to_owned());
            } else {
                cause = "";
                has_reason = CATEGORIES.iter().any(|category| line.starts_with(category));
                ensure!(
                    has_reason || line.is_empty(),
                    "`{line}` must start with `{}`",
                    CATEGORIES.join("` or `")
                );
            }
        }
        Ok(Self(tests))
    }

    /// Returns whether the run is listed and failed with the listed cause. A panic of a node is never expected.
    pub(super) fn contains(&self, run: &TestRun) -> bool {
        !run.has_panicked_node()
            && self
                .entry_of(run)
                .is_some_and(|entry| run.cause.contains(self.0[entry].as_str()))
    }

    fn entry_of(&self, run: &TestRun) -> Option<&String> {
        let method = format!("{}#{}", run.class, run.method());
        let found = self
            .0
            .get_key_value(&run.name())
            .or_else(|| self.0.get_key_value(&method));
        found.map(|(entry, _)| entry)
    }

    /// Returns the methods of `class` that fail in at least one variant.
    pub(super) fn methods_of(&self, class: &str) -> Vec<String> {
        let tests = self
            .0
            .keys()
            .filter_map(|entry| entry.strip_prefix(class)?.strip_prefix('#'));
        tests
            .filter_map(|test| test.split('[').next().map(str::to_owned))
            .collect()
    }

    /// Compares the test runs with the expected failures. Returns an error if a test failed that is not listed, or if all
    /// runs of a listed test passed.
    pub(super) fn check(&self, runs: &[TestRun]) -> Result<()> {
        let with_verdict = |verdict| runs.iter().filter(move |run| run.verdict == verdict);
        let entries =
            |verdict| -> BTreeSet<&String> { with_verdict(verdict).filter_map(|run| self.entry_of(run)).collect() };
        let unexpected = with_verdict(Verdict::Failed).filter(|run| !self.contains(run));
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

    #[test]
    fn unlisted_failures_and_obsolete_entries_are_errors() {
        let expected = ExpectedFailures::parse("JVM internals: metrics\n  a.B#all\n  a.B#one[2]\n").unwrap();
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
        assert!(ExpectedFailures::parse("flaky\n  a.B#c\n").is_err());
    }

    #[test]
    fn a_listed_test_must_fail_with_its_cause_and_without_a_panic() {
        let text = "JVM internals: a\nCause: RaftLog.\n  a.B#log\nJVM internals: b\n  a.B#any\n";
        let expected = ExpectedFailures::parse(text).unwrap();
        let is_expected = |test: &str, cause: &str| {
            expected.contains(&results::parse(&format!("a.B\t{test}\tfailed\t{cause}\t1.0")).unwrap())
        };
        assert!(is_expected("log[1]", "JVM internals: RaftLog.read"));
        assert!(!is_expected("log[1]", "TimeoutException"));
        assert!(is_expected("any", "TimeoutException"));
        assert!(!is_expected("any", "node 1 panicked; TimeoutException"));
    }

    #[test]
    fn every_entry_names_a_listed_class() {
        let classes: Vec<_> = RELEASES
            .iter()
            .flat_map(|release| class_list::read(release).unwrap())
            .collect();
        for entry in ExpectedFailures::read().unwrap().0.into_keys() {
            assert!(classes.iter().any(|class| class.matches(&entry)), "{entry}");
        }
    }
}
