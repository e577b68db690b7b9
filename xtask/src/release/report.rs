//! The progress of a version's release checks, `target/release-check/VERSION.jsonl`. It lists the start and the result of every run
//! of a part and of each of its steps, in order. Only a success with the same seed resolves a failed or interrupted run. A step that
//! has passed after a failure also needs an entry with the cause. The report of a complete check has the results and the causes.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use crate::steps::Outcome;
use crate::target;

const FILE_NAME: &str = concat!(env!("CARGO_PKG_VERSION"), ".jsonl");

#[derive(Clone)]
pub(super) struct ReleaseReport {
    path: PathBuf,
}

/// A part, and the input that its result depends on.
#[derive(Clone)]
pub(super) struct PartRun {
    pub(super) part: String,
    pub(super) seed: u64,
    /// The last commit that changed the product.
    pub(super) product: String,
    /// The hash of the packages, if the part tests them or their binary.
    pub(super) packages: Option<String>,
    /// The results of a long check still count after a change to the product.
    pub(super) is_long: bool,
}

/// The latest results of a part's steps.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct PartSummary {
    pub(super) passed_steps: usize,
    /// The steps that have failed, were interrupted or are running.
    pub(super) failed_steps: BTreeSet<String>,
    /// The product commits with which the steps have passed.
    pub(super) products: BTreeSet<String>,
}

impl PartRun {
    /// Returns whether an entry counts for this part, with any seed.
    fn has_subject_of(&self, entry: &Value) -> bool {
        let has_same_input = entry["product"] == self.product && entry["packages"].as_str() == self.packages.as_deref();
        entry["part"] == self.part && (self.is_long || has_same_input)
    }

    fn entry(&self, mut fields: Value) -> Value {
        fields["part"] = json!(self.part);
        fields["seed"] = json!(self.seed);
        fields["product"] = json!(self.product);
        if let Some(packages) = &self.packages {
            fields["packages"] = json!(packages);
        }
        fields
    }
}

/// Returns the directory in which the simulators' steps store their coverage.
pub(super) fn seeds_directory() -> PathBuf {
    progress_file().with_extension("seeds")
}

fn progress_file() -> PathBuf {
    target().join("release-check").join(FILE_NAME)
}

impl ReleaseReport {
    pub(super) fn of_this_version() -> Self {
        Self { path: progress_file() }
    }

    /// Writes the results of the steps and the causes of their failures to a file in `directory`, and returns its path.
    pub(super) fn publish(&self, directory: &Path) -> Result<PathBuf> {
        let entries = self.read()?;
        let results = entries
            .iter()
            .filter(|entry| entry["step_passed"].is_boolean() || entry["cause"].is_string());
        let path = directory.join(FILE_NAME);
        let written = std::fs::write(&path, results.map(|entry| format!("{entry}\n")).collect::<String>());
        written.with_context(|| format!("cannot write {}", path.display()))?;
        Ok(path)
    }

    /// Returns the seeds whose latest run of the part did not pass, or the seed of `run` if the part has never run.
    pub(super) fn pending_seeds(&self, run: &PartRun) -> Result<Vec<u64>> {
        let mut latest = BTreeMap::new();
        for entry in self.entries_of(run)? {
            let seed = entry["seed"].as_u64().context("a run in the report has no seed")?;
            latest.insert(seed, entry["passed"].as_bool() == Some(true));
        }
        if latest.is_empty() {
            return Ok(vec![run.seed]);
        }
        latest.retain(|_, has_passed| !*has_passed);
        Ok(latest.into_keys().collect())
    }

    /// Returns the steps whose latest run with the seed of `run` has passed.
    pub(super) fn passed_steps(&self, run: &PartRun) -> Result<BTreeSet<String>> {
        let latest = self.latest_steps(run)?.into_iter();
        let passed = latest.filter(|(_, entry)| entry["seed"] == run.seed && entry["step_passed"] == true);
        Ok(passed.map(|((step, _), _)| step).collect())
    }

    pub(super) fn summarize(&self, run: &PartRun) -> Result<PartSummary> {
        let mut summary = PartSummary::default();
        for ((step, _), entry) in self.latest_steps(run)? {
            if entry["step_passed"] == true {
                summary.passed_steps += 1;
                summary.products.extend(entry["product"].as_str().map(str::to_owned));
            } else {
                summary.failed_steps.insert(step);
            }
        }
        Ok(summary)
    }

    /// Returns the steps that have passed after a failure or an interruption and have no recorded cause, each as `PART/STEP`.
    /// A new product does not explain a failure.
    pub(super) fn unexplained_steps(&self) -> Result<BTreeSet<String>> {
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
    pub(super) fn record_cause(&self, step: &str, cause: &str) -> Result<()> {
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
        self.append(&json!({"repeated_step": step, "cause": cause}))
    }

    /// Records the result of a step, or its start if there is no result. `commit` has the tests that the step runs.
    pub(super) fn record_step(&self, run: &PartRun, commit: &str, step: &str, has_passed: Option<bool>) -> Result<()> {
        self.append(&run.entry(json!({"commit": commit, "step": step, "step_passed": has_passed})))
    }

    pub(super) fn record_start(&self, run: &PartRun) -> Result<()> {
        self.append(&run.entry(json!({"started": true})))
    }

    /// Records the end of a run. The part has passed if the run `is_complete` and none of its steps has failed.
    pub(super) fn record(&self, run: &PartRun, steps: &[Outcome], is_complete: bool) -> Result<()> {
        let has_passed = is_complete && steps.iter().all(|step| step.has_passed);
        let steps: Vec<String> = steps.iter().map(ToString::to_string).collect();
        self.append(&run.entry(json!({"passed": has_passed, "steps": steps})))
    }

    /// Returns the latest entry of each step and seed.
    fn latest_steps(&self, run: &PartRun) -> Result<BTreeMap<(String, Option<u64>), Value>> {
        let key = |entry: &Value| Some((entry["step"].as_str()?.to_owned(), entry["seed"].as_u64()));
        let mut latest = BTreeMap::new();
        latest.extend(self.entries_of(run)?.filter_map(|entry| Some((key(&entry)?, entry))));
        Ok(latest)
    }

    fn entries_of(&self, run: &PartRun) -> Result<impl Iterator<Item = Value>> {
        Ok(self.read()?.into_iter().filter(|entry| run.has_subject_of(entry)))
    }

    fn append(&self, entry: &Value) -> Result<()> {
        let mut file = self.open_locked()?;
        let written = file.write_all(format!("{entry}\n").as_bytes());
        written.with_context(|| format!("cannot write {}", self.path.display()))
    }

    fn read(&self) -> Result<Vec<Value>> {
        let text = std::io::read_to_string(self.open_locked()?)?;
        let entries = serde_json::Deserializer::from_str(&text).into_iter();
        entries
            .collect::<Result<_, _>>()
            .with_context(|| format!("cannot parse {}; delete the damaged line", self.path.display()))
    }

    /// Other parts may run concurrently.
    fn open_locked(&self) -> Result<File> {
        std::fs::create_dir_all(self.path.with_file_name(""))?;
        let file = File::options().read(true).append(true).create(true).open(&self.path);
        let file = file.with_context(|| format!("cannot open {}", self.path.display()))?;
        file.lock()?;
        Ok(file)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use anyhow::anyhow;

    use super::*;
    use crate::steps::Steps;

    fn new_report(name: &str) -> ReleaseReport {
        let path = std::env::temp_dir().join(format!("klamm-release-{name}-{}.jsonl", std::process::id()));
        ReleaseReport { path }
    }

    fn run(part: &str, seed: u64) -> PartRun {
        PartRun {
            part: part.to_owned(),
            seed,
            product: "first".to_owned(),
            packages: None,
            is_long: false,
        }
    }

    fn cases_with(packages: &str) -> PartRun {
        PartRun {
            packages: Some(packages.to_owned()),
            ..run("cases", 1)
        }
    }

    fn record(report: &ReleaseReport, run: &PartRun, step: &str, has_passed: Option<bool>) {
        report.record_step(run, "head", step, has_passed).unwrap();
    }

    #[test]
    fn a_seed_is_pending_until_its_latest_run_has_passed() {
        let report = new_report("seeds");
        let mut failed = Steps::default();
        failed.attempt("step", || Err(anyhow!("injected")));
        report.record_start(&run("tests", 1)).unwrap();
        report.clone().record(&run("system", 2), &[], false).unwrap();
        report.record(&run("tests", 1), &[], true).unwrap();
        report.record(&run("soak", 2), failed.outcomes(), true).unwrap();
        report.record_start(&run("soak", 3)).unwrap();
        report.record(&run("soak", 4), &[], true).unwrap();
        let pending = ["tests", "soak", "system", "packages"].map(|part| report.pending_seeds(&run(part, 9)).unwrap());
        assert_eq!(report.read().unwrap().len(), 6);
        fs::remove_file(&report.path).unwrap();
        assert_eq!(pending, [vec![], vec![2_u64, 3], vec![2], vec![9]]);
    }

    #[test]
    fn a_default_part_counts_only_for_the_product_and_the_packages_that_were_tested() {
        let report = new_report("packages");
        record(&report, &cases_with("old"), "tls", Some(true));
        report.record(&cases_with("old"), &[], true).unwrap();
        let fixed = PartRun {
            product: "second".to_owned(),
            ..cases_with("old")
        };
        for (run, has_passed) in [
            (cases_with("old"), true),
            (cases_with("new"), false),
            (run("cases", 1), false),
            (fixed, false),
        ] {
            assert_eq!(report.pending_seeds(&run).unwrap().is_empty(), has_passed);
            assert_eq!(report.passed_steps(&run).unwrap().contains("tls"), has_passed);
        }
        fs::remove_file(&report.path).unwrap();
    }

    #[test]
    fn a_long_check_keeps_its_results_after_a_fix_and_names_their_commits() {
        let report = new_report("long");
        let [before, after] = ["first", "second"].map(|product| PartRun {
            product: product.to_owned(),
            packages: Some(product.to_owned()),
            is_long: true,
            ..run("compat", 1)
        });
        record(&report, &before, "tls", Some(true));
        record(&report, &before, "sasl", Some(false));
        record(&report, &before, "acls", Some(false));
        record(&report, &after, "sasl", Some(true));
        let passed = report.passed_steps(&after).unwrap();
        let summary = report.summarize(&after).unwrap();
        fs::remove_file(&report.path).unwrap();
        assert_eq!(Vec::from_iter(passed), ["sasl", "tls"]);
        assert_eq!(summary.passed_steps, 2);
        assert_eq!(Vec::from_iter(summary.failed_steps), ["acls"]);
        assert_eq!(Vec::from_iter(summary.products), ["first", "second"]);
    }

    #[test]
    fn a_step_needs_a_cause_each_time_it_passes_after_a_failure() {
        let report = new_report("causes");
        let check = |expected: &[&str]| assert_eq!(Vec::from_iter(report.unexplained_steps().unwrap()), expected);
        for _ in 0..2 {
            record(&report, &run("soak", 1), "load", Some(false));
            record(&report, &run("fuzz", 1), "load", Some(true));
            record(&report, &run("soak", 2), "load", Some(true));
            check(&[]);
            assert!(report.record_cause("soak/load", "it has not passed").is_err());
            record(&report, &run("soak", 1), "load", Some(true));
            report.record(&run("soak", 1), &[], true).unwrap();
            assert!(report.record_cause("soak/load", " ").is_err());
            check(&["soak/load"]);
            report.record_cause("soak/load", "the disk was full").unwrap();
            check(&[]);
            assert_eq!(report.pending_seeds(&run("soak", 9)).unwrap(), [2]);
        }
        fs::remove_file(&report.path).unwrap();
    }

    #[test]
    fn the_published_report_has_only_results_and_causes() {
        let report = new_report("published");
        report.record_start(&run("soak", 1)).unwrap();
        for has_passed in [None, Some(false), None, Some(true)] {
            record(&report, &run("soak", 1), "load", has_passed);
        }
        report.record_cause("soak/load", "the disk was full").unwrap();
        let directory = report.path.with_extension("published");
        fs::create_dir(&directory).unwrap();
        let published = ReleaseReport {
            path: report.publish(&directory).unwrap(),
        };
        assert_eq!(published.read().unwrap().len(), 3);
        assert_eq!(published.passed_steps(&run("soak", 1)).unwrap().len(), 1);
        assert!(published.unexplained_steps().unwrap().is_empty());
        fs::remove_file(&report.path).unwrap();
        fs::remove_dir_all(directory).unwrap();
    }

    #[test]
    fn an_interruption_and_a_failure_with_other_packages_need_a_cause() {
        let report = new_report("interruptions");
        for (step, has_passed) in [
            ("hung", None),
            ("failed", None),
            ("failed", Some(false)),
            ("sound", None),
            ("sound", Some(true)),
        ] {
            record(&report, &cases_with("old"), step, has_passed);
        }
        for step in ["hung", "failed", "sound"] {
            record(&report, &cases_with("new"), step, None);
            record(&report, &cases_with("new"), step, Some(true));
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
            record(&report, &run(part, seed), step, has_passed);
        }
        let passed = report.passed_steps(&run("soak", 1)).unwrap();
        let pending = report.pending_seeds(&run("soak", 9)).unwrap();
        fs::remove_file(&report.path).unwrap();
        assert_eq!(Vec::from_iter(passed), ["fixed"]);
        assert_eq!(pending, [1, 2]);
    }
}
