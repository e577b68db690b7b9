//! Decides which steps of a part run, and records them in the report.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use anyhow::{Result, ensure};

use super::report::{PartRun, ReleaseReport};
use crate::steps::Journal;
use crate::{checkout, dist};

/// Limits a run to some of its steps.
#[derive(Clone, Default)]
pub(super) struct Piece {
    /// A step runs only if its name contains one of these, unless there are none.
    pub(super) words: Vec<String>,
    /// No step starts after this time.
    pub(super) deadline: Option<Instant>,
}

impl Piece {
    pub(super) fn has_ended(&self) -> bool {
        self.deadline.is_some_and(|deadline| Instant::now() >= deadline)
    }

    pub(super) fn names(&self, step: &str) -> bool {
        self.words.is_empty() || self.words.iter().any(|word| step.contains(word))
    }

    fn includes(&self, step: &str) -> bool {
        self.names(step) && !self.has_ended()
    }
}

/// The steps of one run of a part.
pub(super) struct PartJournal {
    report: ReleaseReport,
    run: PartRun,
    /// The steps that need not run again.
    passed: BTreeSet<String>,
    piece: Piece,
    has_omitted_steps: AtomicBool,
}

impl PartJournal {
    pub(super) fn new(report: &ReleaseReport, run: &PartRun, passed: BTreeSet<String>, piece: &Piece) -> Self {
        Self {
            report: report.clone(),
            run: run.clone(),
            passed,
            piece: piece.clone(),
            has_omitted_steps: AtomicBool::new(false),
        }
    }

    pub(super) fn has_omitted_steps(&self) -> bool {
        self.has_omitted_steps.load(Ordering::Relaxed)
    }

    /// Returns the current commit. Fails unless it has the product and the packages with which the run started.
    pub(super) fn check_inputs(&self) -> Result<String> {
        if let Some(packages) = &self.run.packages {
            ensure!(
                dist::hash_packages()? == *packages,
                "the packages have changed since the check started; continue with --resume"
            );
        }
        let commit = checkout::head()?;
        ensure!(
            checkout::is_clean()? && checkout::product_commit(&commit)? == self.run.product,
            "the working tree has changed since the check started; commit or restore it, and continue with --resume"
        );
        Ok(commit)
    }
}

impl Journal for PartJournal {
    fn has_passed(&self, step: &str) -> bool {
        self.passed.contains(step)
    }

    fn omits(&self, step: &str) -> bool {
        let is_omitted = !self.piece.includes(step);
        self.has_omitted_steps.fetch_or(is_omitted, Ordering::Relaxed);
        is_omitted
    }

    fn record_start(&self, step: &str) -> Result<()> {
        self.report.record_step(&self.run, &self.check_inputs()?, step, None)
    }

    fn record(&self, step: &str, has_passed: bool) -> Result<()> {
        let unchanged = self.check_inputs();
        let result = Some(has_passed && unchanged.is_ok());
        self.report.record_step(&self.run, &checkout::head()?, step, result)?;
        unchanged.map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_piece_has_the_named_steps_that_start_before_its_deadline() {
        let mut piece = Piece::default();
        assert!(piece.includes("compat: acls"));
        piece.words = vec!["tls".to_owned(), "sasl".to_owned()];
        assert!(piece.includes("compat: sasl-mixed") && !piece.includes("compat: acls"));
        piece.deadline = Some(Instant::now());
        assert!(!piece.includes("compat: sasl-mixed"));
    }
}
