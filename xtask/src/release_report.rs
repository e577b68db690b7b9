//! The report of a commit's release checks, `target/release-check/COMMIT.json`. It lists the start and the result of
//! every run of a part in order, and between them the result of each step. Only a success with the same seed
//! resolves a failed or interrupted run. A step that has passed after a failure also needs an entry with the cause.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use crate::steps::{Journal, Outcome};
use crate::{command, target};

#[derive(Clone)]
pub(crate) struct ReleaseReport {
    path: PathBuf,
}

/// Returns the path of the current commit's report, or `None` if the working tree differs from that commit.
pub(crate) fn current_path() -> Result<Option<PathBuf>> {
    let is_clean = command::output("git", &["status", "--porcelain"])?.is_empty();
    let commit = command::output("git", &["rev-parse", "HEAD"])?;
    Ok(is_clean.then(|| target().join(format!("release-check/{}.json", commit.trim()))))
}

impl ReleaseReport {
    pub(crate) fn new(path: PathBuf) -> Self {
        Self { path }
    }

    /// Returns the seeds whose latest run of the part did not pass, or `fresh_seed` if the part has never run.
    pub(crate) fn pending_seeds(&self, part: &str, fresh_seed: u64) -> Result<Vec<u64>> {
        let mut latest = BTreeMap::new();
        for entry in self.read()?.iter().filter(|entry| entry["part"].as_str() == Some(part)) {
            let seed = entry["seed"].as_u64().context("a run in the report has no seed")?;
            latest.insert(seed, entry["passed"].as_bool() == Some(true));
        }
        if latest.is_empty() {
            return Ok(vec![fresh_seed]);
        }
        latest.retain(|_, has_passed| !*has_passed);
        Ok(latest.into_keys().collect())
    }

    /// Returns the journal for a run of a part. Unless it `resumes`, the run repeats every step.
    pub(crate) fn journal(&self, part: &str, seed: u64, resumes: bool) -> Result<PartJournal> {
        let entries = if resumes { self.read()? } else { Vec::new() };
        let earlier = entries
            .iter()
            .filter(|entry| entry["part"] == part && entry["seed"] == seed)
            .filter_map(|entry| Some((entry["step"].as_str()?.to_owned(), entry["step_passed"] == true)))
            .collect();
        Ok(PartJournal {
            report: self.clone(),
            part: part.to_owned(),
            seed,
            earlier,
        })
    }

    /// Returns the steps that have passed after a failure and have no recorded cause, each as `PART/STEP`.
    pub(crate) fn unexplained_steps(&self) -> Result<BTreeSet<String>> {
        let mut failed = BTreeSet::new();
        let mut unexplained = BTreeSet::new();
        for entry in self.read()? {
            if let Some(name) = entry["repeated_step"].as_str() {
                unexplained.remove(name);
            } else if let Some((part, step)) = entry["part"].as_str().zip(entry["step"].as_str()) {
                let name = format!("{part}/{step}");
                let run = (name.clone(), entry["seed"].as_u64());
                if entry["step_passed"] != true {
                    failed.insert(run);
                } else if failed.remove(&run) {
                    unexplained.insert(name);
                }
            }
        }
        Ok(unexplained)
    }

    /// Records why one of the [unexplained steps](Self::unexplained_steps) had failed.
    pub(crate) fn record_cause(&self, step: &str, cause: &str) -> Result<()> {
        ensure!(
            !cause.trim().is_empty(),
            "the cause is empty; describe why the step failed"
        );
        let unexplained = self.unexplained_steps()?;
        ensure!(
            unexplained.contains(step),
            "`{step}` is not among the steps that need a cause: {:?}",
            Vec::from_iter(&unexplained)
        );
        self.append(json!({"repeated_step": step, "cause": cause}))
    }

    fn record_step(&self, part: &str, seed: u64, step: &str, has_passed: bool) -> Result<()> {
        self.append(json!({"part": part, "seed": seed, "step": step, "step_passed": has_passed}))
    }

    pub(crate) fn record_start(&self, part: &str, seed: u64) -> Result<()> {
        self.append(json!({"part": part, "seed": seed, "started": true}))
    }

    pub(crate) fn record(&self, part: &str, seed: u64, steps: &[Outcome], result: &Result<()>) -> Result<()> {
        let has_passed = result.is_ok() && steps.iter().all(|step| step.has_passed);
        let steps: Vec<String> = steps.iter().map(ToString::to_string).collect();
        self.append(json!({"part": part, "seed": seed, "passed": has_passed, "steps": steps}))
    }

    /// Replaces the file atomically. It reads the file again under a lock, because other parts may run concurrently.
    fn append(&self, entry: Value) -> Result<()> {
        let directory = self.path.parent().context("the report has no directory")?;
        fs::create_dir_all(directory)?;
        let lock = File::create(directory.join("report.lock"))?;
        lock.lock()?;
        let mut entries = self.read()?;
        entries.push(entry);
        let temporary = self.path.with_extension("tmp");
        fs::write(&temporary, serde_json::to_vec_pretty(&entries)?)?;
        fs::rename(&temporary, &self.path).with_context(|| format!("cannot write {}", self.path.display()))
    }

    fn read(&self) -> Result<Vec<Value>> {
        if !self.path.try_exists()? {
            return Ok(Vec::new());
        }
        serde_json::from_slice(&fs::read(&self.path)?)
            .with_context(|| format!("cannot parse {}; delete it to start again", self.path.display()))
    }
}

/// The steps of one part with one seed.
pub(crate) struct PartJournal {
    report: ReleaseReport,
    part: String,
    seed: u64,
    /// The latest result of each step before this run.
    earlier: BTreeMap<String, bool>,
}

impl Journal for PartJournal {
    fn has_passed(&self, step: &str) -> bool {
        self.earlier.get(step) == Some(&true)
    }

    fn record(&self, step: &str, has_passed: bool) -> Result<()> {
        ensure!(
            current_path()?.as_ref() == Some(&self.report.path),
            "the step `{step}` is not recorded, because the working tree has changed"
        );
        self.report.record_step(&self.part, self.seed, step, has_passed)
    }
}

#[cfg(test)]
mod tests {
    use anyhow::anyhow;

    use super::*;
    use crate::steps::Steps;

    #[test]
    fn a_seed_is_pending_until_its_latest_run_has_passed() {
        let path = target().join(format!("tmp/release-report-{}.json", std::process::id()));
        let report = ReleaseReport::new(path.clone());
        let concurrent = ReleaseReport::new(path.clone());
        let mut failed = Steps::default();
        failed.attempt("step", || Err(anyhow!("injected")));
        report.record_start("tests", 1).unwrap();
        concurrent.record("system", 2, &[], &Err(anyhow!("injected"))).unwrap();
        report.record("tests", 1, &[], &Ok(())).unwrap();
        report.record("soak", 2, failed.outcomes(), &Ok(())).unwrap();
        report.record_start("soak", 3).unwrap();
        report.record("soak", 4, &[], &Ok(())).unwrap();
        let pending = ["tests", "soak", "system", "packages"].map(|part| report.pending_seeds(part, 9).unwrap());
        assert_eq!(report.read().unwrap().len(), 6);
        fs::remove_file(&path).unwrap();
        assert_eq!(pending, [vec![], vec![2_u64, 3], vec![2], vec![9]]);
    }

    #[test]
    fn a_step_needs_a_cause_each_time_it_passes_after_a_failure() {
        let path = target().join(format!("tmp/release-causes-{}.json", std::process::id()));
        let report = ReleaseReport::new(path.clone());
        let check = |expected: &[&str]| assert_eq!(Vec::from_iter(report.unexplained_steps().unwrap()), expected);
        for _ in 0..2 {
            report.record_step("soak", 1, "load", false).unwrap();
            report.record_step("fuzz", 1, "load", true).unwrap();
            report.record_step("soak", 2, "load", true).unwrap();
            check(&[]);
            assert!(report.record_cause("soak/load", "it has not passed").is_err());
            report.record_step("soak", 1, "load", true).unwrap();
            report.record("soak", 1, &[], &Ok(())).unwrap();
            assert!(report.record_cause("soak/load", " ").is_err());
            check(&["soak/load"]);
            report.record_cause("soak/load", "the disk was full").unwrap();
            check(&[]);
            assert_eq!(report.pending_seeds("soak", 9).unwrap(), [2]);
        }
        fs::remove_file(&path).unwrap();
    }

    #[test]
    fn a_resumed_part_skips_the_steps_whose_latest_run_with_its_seed_has_passed() {
        let path = target().join(format!("tmp/release-steps-{}.json", std::process::id()));
        let report = ReleaseReport::new(path.clone());
        for (part, seed, step, has_passed) in [
            ("soak", 1, "broken", true),
            ("soak", 1, "broken", false),
            ("soak", 1, "fixed", false),
            ("soak", 1, "fixed", true),
            ("soak", 2, "other seed", true),
            ("fuzz", 1, "other part", true),
        ] {
            report.record_step(part, seed, step, has_passed).unwrap();
        }
        let resumed = report.journal("soak", 1, true).unwrap();
        let repeated = report.journal("soak", 1, false).unwrap();
        let pending = report.pending_seeds("soak", 9).unwrap();
        fs::remove_file(&path).unwrap();
        let skipped = ["broken", "fixed", "other seed", "other part"].map(|step| resumed.has_passed(step));
        assert_eq!(skipped, [false, true, false, false]);
        assert!(!repeated.has_passed("fixed"));
        assert_eq!(pending, [1, 2]);
    }
}
