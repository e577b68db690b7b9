//! Compares the results of commands with the true state of the cluster.

use std::time::Duration;

use klamm_io::time;
use klamm_metadata::MetadataImage;

use super::context::Context;
use super::timeline::Facts;
use crate::coverage::Coverage;
use crate::shell::Output;

pub(super) type Shell<'a> = crate::shell::Shell<'a, Context>;

impl Shell<'_> {
    /// Reports a violation if a command has succeeded although one of the `objections` was true all the time. A failure is
    /// always permitted, because it includes "cannot tell".
    pub(super) async fn check_success(
        &self,
        output: &Output,
        coverage: Coverage,
        objections: impl Fn(&MetadataImage) -> Facts,
    ) {
        if !output.is_success() {
            return;
        }
        time::sleep(PUBLICATION_DELAY).await;
        self.context.world.counters.hit(coverage);
        let since_ms = output.started_ms.saturating_sub(STALENESS_MS_MAX);
        if let Some(fact) = self.context.timeline.lasting_facts(since_ms, objections).first() {
            self.report(output, fact);
        }
    }

    pub(super) fn report(&self, output: &Output, fact: &str) {
        self.context
            .world
            .verdict
            .report("verdicts", format!("{fact}, but {output}"));
    }
}

/// The time between the controller's response to a change and the first publication of the change.
const PUBLICATION_DELAY: Duration = Duration::from_millis(200);
/// The permitted age of a command's view of the cluster when the command starts.
const STALENESS_MS_MAX: u64 = 500;
