//! Runs the steps of a task, prints the duration of each, and ends with the line `N passed, M failed, K skipped`.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

/// Remembers the results of steps across runs.
pub(crate) trait Journal: Send + Sync {
    /// Returns whether the step need not run again.
    fn has_passed(&self, step: &str) -> bool;
    /// Returns whether this run leaves a step to a later one.
    fn omits(&self, step: &str) -> bool;
    /// A step that has started and has no result counts as failed.
    fn record_start(&self, step: &str) -> Result<()>;
    fn record(&self, step: &str, has_passed: bool) -> Result<()>;
}

/// Runs a step, and records its start and its result in the journal. The step fails if either cannot be recorded.
pub(crate) fn run_recorded<T>(
    journal: Option<&dyn Journal>,
    name: &str,
    step: impl FnOnce() -> Result<T>,
) -> Result<T> {
    let Some(journal) = journal else { return step() };
    journal.record_start(name)?;
    let result = step();
    let recorded = journal.record(name, result.is_ok());
    result.and_then(|value| recorded.map(|()| value))
}

/// Returns the file in which this task's tests list the faults that the host cannot inject.
pub(crate) fn skipped_faults_path() -> PathBuf {
    std::env::temp_dir().join(format!("klamm-skipped-faults-{}", std::process::id()))
}

/// Returns the lines of that file, and removes it. It exists only if a fault was skipped.
pub(crate) fn take_skipped_faults(path: &Path) -> Vec<String> {
    let text = std::fs::read_to_string(path).unwrap_or_default();
    let _ = std::fs::remove_file(path);
    text.lines().map(str::to_owned).collect()
}

/// The outcomes of the steps that have run.
#[derive(Default)]
pub(crate) struct Steps {
    outcomes: Vec<Outcome>,
    skipped: Vec<String>,
    journal: Option<Arc<dyn Journal>>,
}

pub(crate) struct Outcome {
    name: String,
    duration: Duration,
    pub(crate) has_passed: bool,
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mark = if self.has_passed { "ok" } else { "FAILED" };
        write!(f, "{mark:6} {:5} s  {}", self.duration.as_secs(), self.name)
    }
}

impl Steps {
    /// Runs a task and prints its summary. Fails if the task or any of its steps failed.
    pub(crate) fn run(task: impl FnOnce(&mut Self) -> Result<()>) -> Result<()> {
        let start = Instant::now();
        let mut steps = Self::default();
        let result = task(&mut steps);
        steps.skipped.extend(take_skipped_faults(&skipped_faults_path()));
        eprintln!("== summary");
        for outcome in &steps.outcomes {
            eprintln!("{outcome}");
        }
        for name in &steps.skipped {
            eprintln!("skipped         {name}");
        }
        eprintln!("total  {:5} s", start.elapsed().as_secs());
        let failed = steps.outcomes.iter().filter(|outcome| !outcome.has_passed).count();
        let passed = steps.outcomes.len() - failed;
        // If the task failed outside of any step, count one failure, so that the summary does not report `0 failed`.
        let failed = failed.max(usize::from(result.is_err()));
        println!("{passed} passed, {failed} failed, {} skipped", steps.skipped.len());
        result?;
        ensure!(failed == 0, "{failed} of {} steps failed", passed + failed);
        Ok(())
    }

    pub(crate) fn outcomes(&self) -> &[Outcome] {
        &self.outcomes
    }

    /// Sets the journal for the following steps. Required steps always run, because others use their output.
    pub(crate) fn set_journal(&mut self, journal: Option<Arc<dyn Journal>>) {
        self.journal = journal;
    }

    /// Returns the journal, for a step that records its own progress.
    pub(crate) fn journal(&self) -> Option<Arc<dyn Journal>> {
        self.journal.clone()
    }

    /// Counts a step that this run omits.
    pub(crate) fn skip(&mut self, name: &str) {
        self.skipped.push(name.to_owned());
    }

    /// Runs a step that later steps depend on, and returns its result.
    pub(crate) fn require<T>(&mut self, name: &str, step: impl FnOnce() -> Result<T>) -> Result<T> {
        let start = Instant::now();
        eprintln!("== {name}");
        let result = run_recorded(self.journal.as_deref(), name, step);
        let duration = start.elapsed();
        eprintln!("== {name} took {} s", duration.as_secs());
        self.outcomes.push(Outcome {
            name: name.to_owned(),
            duration,
            has_passed: result.is_ok(),
        });
        result.with_context(|| format!("the step `{name}` failed"))
    }

    /// Runs a step that later steps do not depend on. If the step fails, the task continues and is reported as failed at
    /// the end.
    pub(crate) fn attempt(&mut self, name: &str, step: impl FnOnce() -> Result<()>) {
        if self.journal.as_ref().is_some_and(|journal| journal.has_passed(name)) {
            return self.skip(&format!("{name}, which has passed"));
        }
        if self.journal.as_ref().is_some_and(|journal| journal.omits(name)) {
            return self.skip(name);
        }
        if let Err(e) = self.require(name, step) {
            eprintln!("xtask: {e:#}");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Sender, channel};

    use anyhow::anyhow;

    use super::*;

    #[test]
    fn the_faults_that_tests_could_not_inject_are_reported_once() {
        let path = skipped_faults_path().with_extension("test");
        std::fs::write(&path, "a full disk\na hung disk\n").unwrap();
        assert_eq!(take_skipped_faults(&path), ["a full disk", "a hung disk"]);
        assert!(take_skipped_faults(&path).is_empty());
    }

    #[test]
    fn a_failed_attempt_fails_the_task_after_the_remaining_steps() {
        let mut has_continued = false;
        let result = Steps::run(|steps| {
            steps.attempt("first", || Err(anyhow!("injected")));
            has_continued = true;
            steps.require("second", || Ok(()))
        });
        assert!(has_continued);
        assert_eq!(result.unwrap_err().to_string(), "1 of 2 steps failed");
    }

    impl Journal for Sender<String> {
        fn has_passed(&self, step: &str) -> bool {
            step.starts_with("old")
        }

        fn omits(&self, step: &str) -> bool {
            step.starts_with("later")
        }

        fn record_start(&self, _: &str) -> Result<()> {
            Ok(())
        }

        fn record(&self, step: &str, has_passed: bool) -> Result<()> {
            Ok(self.send(format!("{step}: {has_passed}"))?)
        }
    }

    #[test]
    fn a_journal_skips_only_the_attempts_that_have_passed_or_that_it_omits() {
        let (journal, recorded) = channel::<String>();
        let mut steps = Steps::default();
        steps.set_journal(Some(Arc::new(journal)));
        assert_eq!(steps.require("old build", || Ok(7)).unwrap(), 7);
        steps.attempt("old case", || panic!("the step ran again"));
        steps.attempt("later case", || panic!("the step was not omitted"));
        steps.attempt("first", || Err(anyhow!("injected")));
        steps.attempt("second", || Ok(()));
        assert_eq!(
            recorded.try_iter().collect::<Vec<_>>(),
            ["old build: true", "first: false", "second: true"]
        );
    }

    #[test]
    fn a_step_fails_if_its_result_cannot_be_recorded() {
        let (journal, _) = channel::<String>();
        let mut steps = Steps::default();
        steps.set_journal(Some(Arc::new(journal)));
        assert!(steps.require("build", || Ok(())).is_err());
        assert!(!steps.outcomes()[0].has_passed);
    }
}
