//! The report of a commit's release checks, `target/release-check/COMMIT.json`. It lists the start and the result of every run of
//! a part and of each of its steps, in order. Only a success with the same seed resolves a failed or interrupted run, and a success
//! counts only for the packages that it has tested. A step that has passed after a failure also needs an entry with the cause.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use crate::steps::{Journal, Outcome};
use crate::{command, dist, target};

#[derive(Clone)]
pub(crate) struct ReleaseReport {
    path: PathBuf,
}

/// A part, and the input that its result depends on besides the commit.
#[derive(Clone)]
pub(crate) struct PartRun {
    pub(crate) part: String,
    pub(crate) seed: u64,
    /// The hash of the packages, if the part tests them or their binary.
    pub(crate) packages: Option<String>,
}

impl PartRun {
    /// Returns whether an entry is about this part and these packages, with any seed.
    fn has_subject_of(&self, entry: &Value) -> bool {
        entry["part"] == self.part && entry["packages"].as_str() == self.packages.as_deref()
    }

    fn entry(&self, mut fields: Value) -> Value {
        fields["part"] = json!(self.part);
        fields["seed"] = json!(self.seed);
        if let Some(packages) = &self.packages {
            fields["packages"] = json!(packages);
        }
        fields
    }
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

    /// Fails unless the working tree is that of the report's commit.
    pub(crate) fn check_working_tree(&self) -> Result<()> {
        ensure!(
            current_path()?.as_ref() == Some(&self.path),
            "the working tree has changed since the check started; restore it, and continue with --resume"
        );
        Ok(())
    }

    /// Returns the seeds whose latest run of the part did not pass, or the seed of `run` if the part has never run.
    pub(crate) fn pending_seeds(&self, run: &PartRun) -> Result<Vec<u64>> {
        let mut latest = BTreeMap::new();
        for entry in self.read()?.iter().filter(|entry| run.has_subject_of(entry)) {
            let seed = entry["seed"].as_u64().context("a run in the report has no seed")?;
            latest.insert(seed, entry["passed"].as_bool() == Some(true));
        }
        if latest.is_empty() {
            return Ok(vec![run.seed]);
        }
        latest.retain(|_, has_passed| !*has_passed);
        Ok(latest.into_keys().collect())
    }

    pub(crate) fn has_started(&self, run: &PartRun) -> Result<bool> {
        Ok(self.read()?.iter().any(|entry| run.has_subject_of(entry)))
    }

    /// Returns the journal for a run of a part. Unless it `resumes`, the run repeats every step.
    pub(crate) fn journal(&self, run: &PartRun, resumes: bool) -> Result<PartJournal> {
        let entries = if resumes { self.read()? } else { Vec::new() };
        let earlier = entries
            .iter()
            .filter(|entry| run.has_subject_of(entry) && entry["seed"] == run.seed)
            .filter_map(|entry| Some((entry["step"].as_str()?.to_owned(), entry["step_passed"] == true)))
            .collect();
        Ok(PartJournal {
            report: self.clone(),
            run: run.clone(),
            earlier,
        })
    }

    /// Returns the steps that have passed after a failure or an interruption and have no recorded cause, each as `PART/STEP`.
    /// New packages do not explain a failure.
    pub(crate) fn unexplained_steps(&self) -> Result<BTreeSet<String>> {
        let mut running = BTreeSet::new();
        let mut failed = BTreeSet::new();
        let mut unexplained = BTreeSet::new();
        for entry in self.read()? {
            if let Some(name) = entry["repeated_step"].as_str() {
                unexplained.remove(name);
            } else if let Some((part, step)) = entry["part"].as_str().zip(entry["step"].as_str()) {
                let name = format!("{part}/{step}");
                let run = (name.clone(), entry["seed"].as_u64());
                let was_running = running.remove(&run);
                match entry["step_passed"].as_bool() {
                    Some(true) => unexplained.extend(failed.remove(&run).then_some(name)),
                    Some(false) => failed.extend([run]),
                    None => {
                        failed.extend(was_running.then(|| run.clone()));
                        running.insert(run);
                    }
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

    /// Records the result of a step, or its start if there is no result.
    fn record_step(&self, run: &PartRun, step: &str, has_passed: Option<bool>) -> Result<()> {
        self.append(run.entry(json!({"step": step, "step_passed": has_passed})))
    }

    pub(crate) fn record_start(&self, run: &PartRun) -> Result<()> {
        self.append(run.entry(json!({"started": true})))
    }

    pub(crate) fn record(&self, run: &PartRun, steps: &[Outcome], result: &Result<()>) -> Result<()> {
        let has_passed = result.is_ok() && steps.iter().all(|step| step.has_passed);
        let steps: Vec<String> = steps.iter().map(ToString::to_string).collect();
        self.append(run.entry(json!({"passed": has_passed, "steps": steps})))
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

/// The steps of one run of a part.
pub(crate) struct PartJournal {
    report: ReleaseReport,
    run: PartRun,
    /// The latest result of each step before this run.
    earlier: BTreeMap<String, bool>,
}

impl PartJournal {
    fn check_inputs(&self) -> Result<()> {
        if let Some(packages) = &self.run.packages {
            ensure!(
                dist::hash_packages()? == *packages,
                "the packages have changed since the check started; continue with --resume"
            );
        }
        self.report.check_working_tree()
    }
}

impl Journal for PartJournal {
    fn has_passed(&self, step: &str) -> bool {
        self.earlier.get(step) == Some(&true)
    }

    fn record_start(&self, step: &str) -> Result<()> {
        self.check_inputs()?;
        self.report.record_step(&self.run, step, None)
    }

    fn record(&self, step: &str, has_passed: bool) -> Result<()> {
        let unchanged = self.check_inputs();
        self.report
            .record_step(&self.run, step, Some(has_passed && unchanged.is_ok()))?;
        unchanged
    }
}

#[cfg(test)]
mod tests {
    use anyhow::anyhow;

    use super::*;
    use crate::steps::Steps;

    fn new_report(name: &str) -> ReleaseReport {
        ReleaseReport::new(target().join(format!("tmp/release-{name}-{}.json", std::process::id())))
    }

    fn run(part: &str, seed: u64) -> PartRun {
        PartRun {
            part: part.to_owned(),
            seed,
            packages: None,
        }
    }

    fn cases_with(packages: &str) -> PartRun {
        PartRun {
            packages: Some(packages.to_owned()),
            ..run("cases", 1)
        }
    }

    #[test]
    fn a_seed_is_pending_until_its_latest_run_has_passed() {
        let report = new_report("seeds");
        let concurrent = report.clone();
        let mut failed = Steps::default();
        failed.attempt("step", || Err(anyhow!("injected")));
        report.record_start(&run("tests", 1)).unwrap();
        concurrent
            .record(&run("system", 2), &[], &Err(anyhow!("injected")))
            .unwrap();
        report.record(&run("tests", 1), &[], &Ok(())).unwrap();
        report.record(&run("soak", 2), failed.outcomes(), &Ok(())).unwrap();
        report.record_start(&run("soak", 3)).unwrap();
        report.record(&run("soak", 4), &[], &Ok(())).unwrap();
        let pending = ["tests", "soak", "system", "packages"].map(|part| report.pending_seeds(&run(part, 9)).unwrap());
        assert_eq!(report.read().unwrap().len(), 6);
        fs::remove_file(&report.path).unwrap();
        assert_eq!(pending, [vec![], vec![2_u64, 3], vec![2], vec![9]]);
    }

    #[test]
    fn a_success_counts_only_for_the_packages_that_were_tested() {
        let report = new_report("packages");
        report.record_step(&cases_with("old"), "tls", Some(true)).unwrap();
        report.record(&cases_with("old"), &[], &Ok(())).unwrap();
        for (run, has_passed) in [
            (cases_with("old"), true),
            (cases_with("new"), false),
            (run("cases", 1), false),
        ] {
            assert_eq!(report.pending_seeds(&run).unwrap().is_empty(), has_passed);
            assert_eq!(report.has_started(&run).unwrap(), has_passed);
            assert_eq!(report.journal(&run, true).unwrap().has_passed("tls"), has_passed);
        }
        fs::remove_file(&report.path).unwrap();
    }

    #[test]
    fn a_step_needs_a_cause_each_time_it_passes_after_a_failure() {
        let report = new_report("causes");
        let check = |expected: &[&str]| assert_eq!(Vec::from_iter(report.unexplained_steps().unwrap()), expected);
        for _ in 0..2 {
            report.record_step(&run("soak", 1), "load", Some(false)).unwrap();
            report.record_step(&run("fuzz", 1), "load", Some(true)).unwrap();
            report.record_step(&run("soak", 2), "load", Some(true)).unwrap();
            check(&[]);
            assert!(report.record_cause("soak/load", "it has not passed").is_err());
            report.record_step(&run("soak", 1), "load", Some(true)).unwrap();
            report.record(&run("soak", 1), &[], &Ok(())).unwrap();
            assert!(report.record_cause("soak/load", " ").is_err());
            check(&["soak/load"]);
            report.record_cause("soak/load", "the disk was full").unwrap();
            check(&[]);
            assert_eq!(report.pending_seeds(&run("soak", 9)).unwrap(), [2]);
        }
        fs::remove_file(&report.path).unwrap();
    }

    #[test]
    fn an_interruption_and_a_failure_with_other_packages_need_a_cause() {
        let report = new_report("interruptions");
        for (packages, step, has_passed) in [
            ("old", "hung", None),
            ("old", "failed", None),
            ("old", "failed", Some(false)),
            ("old", "sound", None),
            ("old", "sound", Some(true)),
        ] {
            report.record_step(&cases_with(packages), step, has_passed).unwrap();
        }
        for step in ["hung", "failed", "sound"] {
            report.record_step(&cases_with("new"), step, None).unwrap();
            report.record_step(&cases_with("new"), step, Some(true)).unwrap();
        }
        let unexplained = report.unexplained_steps().unwrap();
        fs::remove_file(&report.path).unwrap();
        assert_eq!(Vec::from_iter(unexplained), ["cases/failed", "cases/hung"]);
    }

    #[test]
    fn a_resumed_part_skips_the_steps_whose_latest_run_with_its_seed_has_passed() {
        let report = new_report("steps");
        for (part, seed, step, has_passed) in [
            ("soak", 1, "broken", Some(true)),
            ("soak", 1, "broken", Some(false)),
            ("soak", 1, "fixed", Some(false)),
            ("soak", 1, "fixed", Some(true)),
            ("soak", 1, "hung", Some(true)),
            ("soak", 1, "hung", None),
            ("soak", 2, "other seed", Some(true)),
            ("fuzz", 1, "other part", Some(true)),
        ] {
            report.record_step(&run(part, seed), step, has_passed).unwrap();
        }
        let resumed = report.journal(&run("soak", 1), true).unwrap();
        let repeated = report.journal(&run("soak", 1), false).unwrap();
        let pending = report.pending_seeds(&run("soak", 9)).unwrap();
        fs::remove_file(&report.path).unwrap();
        let skipped = ["broken", "fixed", "hung", "other seed", "other part"].map(|step| resumed.has_passed(step));
        assert_eq!(skipped, [false, true, false, false, false]);
        assert!(!repeated.has_passed("fixed"));
        assert_eq!(pending, [1, 2]);
    }
}
