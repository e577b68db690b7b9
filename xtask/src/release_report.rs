//! The report of a commit's release checks, `target/release-check/COMMIT.json`. It lists every run of a part in order, so a
//! later success does not erase a failure or its seed.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context, Result};
use serde_json::{Value, json};

use crate::steps::Outcome;
use crate::{command, target};

pub(crate) struct ReleaseReport {
    path: PathBuf,
    runs: Vec<Value>,
}

/// Returns the path of the current commit's report, or `None` if the working tree differs from that commit.
pub(crate) fn current_path() -> Result<Option<PathBuf>> {
    let is_clean = command::output("git", &["status", "--porcelain"])?.is_empty();
    let commit = command::output("git", &["rev-parse", "HEAD"])?;
    Ok(is_clean.then(|| target().join(format!("release-check/{}.json", commit.trim()))))
}

impl ReleaseReport {
    pub(crate) fn open(path: PathBuf) -> Result<Self> {
        let runs: Vec<Value> = if path.try_exists()? {
            serde_json::from_slice(&fs::read(&path)?)
                .with_context(|| format!("cannot parse {}; delete it to start again", path.display()))?
        } else {
            Vec::new()
        };
        Ok(Self { path, runs })
    }

    /// Returns whether the latest run of the part passed.
    pub(crate) fn has_passed(&self, part: &str) -> bool {
        self.latest(part).and_then(|run| run["passed"].as_bool()) == Some(true)
    }

    /// Returns the seed of the latest run of the part.
    pub(crate) fn seed(&self, part: &str) -> Option<u64> {
        self.latest(part)?["seed"].as_u64()
    }

    /// Adds a run and replaces the file atomically.
    pub(crate) fn record(&mut self, part: &str, seed: u64, steps: &[Outcome], result: &Result<()>) -> Result<()> {
        let has_passed = result.is_ok() && steps.iter().all(|step| step.has_passed);
        let steps: Vec<String> = steps.iter().map(ToString::to_string).collect();
        self.runs
            .push(json!({"part": part, "seed": seed, "passed": has_passed, "steps": steps}));
        let temporary = self.path.with_extension("tmp");
        fs::create_dir_all(self.path.parent().context("the report has no directory")?)?;
        fs::write(&temporary, serde_json::to_vec_pretty(&self.runs)?)?;
        fs::rename(&temporary, &self.path).with_context(|| format!("cannot write {}", self.path.display()))
    }

    fn latest(&self, part: &str) -> Option<&Value> {
        self.runs.iter().rfind(|run| run["part"].as_str() == Some(part))
    }
}

#[cfg(test)]
mod tests {
    use anyhow::anyhow;

    use super::*;
    use crate::steps::Steps;

    #[test]
    fn only_a_part_whose_latest_run_passed_is_complete() {
        let path = target().join(format!("tmp/release-report-{}.json", std::process::id()));
        let open = || ReleaseReport::open(path.clone()).unwrap();
        let mut failed = Steps::default();
        failed.attempt("step", || Err(anyhow!("injected")));
        open().record("tests", 1, &[], &Ok(())).unwrap();
        open().record("soak", 1, &[], &Ok(())).unwrap();
        open().record("soak", 2, failed.outcomes(), &Ok(())).unwrap();
        open().record("system", 2, &[], &Err(anyhow!("injected"))).unwrap();
        let report = open();
        fs::remove_file(&path).unwrap();
        let passed = ["tests", "soak", "system", "packages"].map(|part| report.has_passed(part));
        assert_eq!(passed, [true, false, false, false]);
        assert_eq!(report.seed("soak"), Some(2));
        assert_eq!(report.runs.len(), 4);
    }
}
