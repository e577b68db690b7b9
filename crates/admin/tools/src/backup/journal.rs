//! The output of an import: one line for each change as soon as the cluster has confirmed it, and a summary at the end.

use std::collections::BTreeMap;
use std::io;

use klamm_client::ClientError;

use super::section::Section;
use crate::java;
use crate::progress::Progress;
use crate::terminal::{Terminal, printable};
use crate::verbs::prompt;

pub(super) struct Journal<'a, 'b> {
    terminal: &'a mut Terminal<'b>,
    is_dry_run: bool,
    counts: BTreeMap<Section, Counts>,
    progress: Progress,
    done: usize,
    total: usize,
}

#[derive(Default)]
struct Counts {
    applied: usize,
    unchanged: usize,
    skipped: usize,
    failed: usize,
}

impl<'a, 'b> Journal<'a, 'b> {
    /// Creates a journal. `total` is the expected number of entries, for the progress bar.
    pub(super) fn new(terminal: &'a mut Terminal<'b>, is_dry_run: bool, total: usize) -> Self {
        Self {
            progress: Progress::new("entries processed", terminal),
            terminal,
            is_dry_run,
            counts: BTreeMap::new(),
            done: 0,
            total,
        }
    }

    /// Records the cluster's response to a change. `change` is an imperative phrase, such as `create topic t`.
    pub(super) fn record(&mut self, section: Section, change: &str, result: Result<(), ClientError>) -> io::Result<()> {
        if let Err(error) = result {
            return self.failed(section, change, &java::error_message(&error));
        }
        self.count(section).applied += 1;
        let label = if self.is_dry_run { "planned" } else { "applied" };
        self.print(&format!("{label}  {change}"))
    }

    pub(super) fn failed(&mut self, section: Section, change: &str, reason: &str) -> io::Result<()> {
        self.count(section).failed += 1;
        self.print(&format!("FAILED   {change}: {reason}"))
    }

    /// Records a difference between the file and the cluster that the import leaves as it is.
    pub(super) fn skipped(&mut self, section: Section, subject: &str, reason: &str) -> io::Result<()> {
        self.count(section).skipped += 1;
        self.print(&format!("skipped  {subject}: {reason}"))
    }

    /// Prints a difference that no import changes, and that the summary does not count.
    pub(super) fn kept(&mut self, subject: &str) -> io::Result<()> {
        self.print(&format!("kept     {subject}: only the cluster has it"))
    }

    /// Prints what a change deletes. Returns `false` if the user, who is asked only with a `question`, declines it.
    pub(super) fn confirm(&mut self, losses: &[String], question: Option<&str>) -> io::Result<bool> {
        losses.iter().try_for_each(|loss| self.terminal.error_line(loss))?;
        Ok(question.is_none_or(|question| {
            self.progress
                .suspend(|| prompt::confirm(question, self.terminal).is_ok())
        }))
    }

    /// Records an entry that the cluster already has.
    pub(super) fn unchanged(&mut self, section: Section) {
        self.count(section).unchanged += 1;
    }

    /// Prints the summary, and returns whether any entry failed.
    pub(super) fn finish(self) -> io::Result<bool> {
        self.progress.finish();
        let label = if self.is_dry_run { "planned" } else { "applied" };
        for (section, counts) in &self.counts {
            self.terminal.line(format!(
                "{}: {} {label}, {} unchanged, {} skipped, {} failed",
                section.name(),
                counts.applied,
                counts.unchanged,
                counts.skipped,
                counts.failed
            ))?;
        }
        self.terminal.out.flush()?;
        Ok(self.counts.values().any(|counts| counts.failed > 0))
    }

    fn count(&mut self, section: Section) -> &mut Counts {
        self.done += 1;
        self.counts.entry(section).or_default()
    }

    fn print(&mut self, line: &str) -> io::Result<()> {
        let done = self.done.min(self.total);
        self.progress.set(done, self.total, &printable(line), self.terminal)
    }
}

/// The reason for skipping a value that the cluster already has.
pub(super) const HAS_OTHER_VALUE: &str = "the cluster has another value; --overwrite replaces it";
