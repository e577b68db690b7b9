//! Runs one partition in the state that the operator has requested, and retries after errors.
//!
//! The task can be aborted at any await. Its checkpoint is the log end offset, and every fact that a successor needs about
//! a batch is stored before that batch is appended.

use std::sync::Arc;
use std::time::Duration;

use klamm_io::{Backoff, LogRateLimiter, time};
use klamm_mirror::{Cutover, Failure, FailureKind, PartitionState, Record, TopicState};

use super::interruption::{Interruption, Result};
use super::local_copy::LocalCopy;
use super::router::Router;
use super::transfer::Transfer;
use super::validation::Validation;

pub(super) struct PartitionTask {
    pub(super) copy: LocalCopy,
    pub(super) router: Arc<Router>,
    /// Limits the mirror's warnings about retries, because all of its partitions can have the same problem.
    pub(super) warnings: Arc<LogRateLimiter>,
}

impl PartitionTask {
    pub(super) async fn run(mut self) {
        let io = self.copy.io.clone();
        let led = self.copy.led.clone();
        let backoff = Backoff::new(&io, BACKOFF_MIN, BACKOFF_MAX);
        let mut attempts = 0_u32;
        let mut suspected_since = None;
        while let Err(interruption) = self.attempt().await {
            if led.status.lock().state == PartitionState::Mirroring {
                led.status.lock().state = PartitionState::Validating;
                attempts = 0;
                suspected_since = None;
            }
            let now = io.clock.monotonic();
            match interruption {
                Interruption::Retry(problem) => self.report_problem(problem, attempts),
                Interruption::Suspect(_, problem)
                    if now.since(*suspected_since.get_or_insert(now)) < SUSPICION_PERIOD =>
                {
                    self.report_problem(problem, attempts);
                }
                Interruption::Suspect(kind, message) => drop(self.report_failure(kind, message)),
                Interruption::Fail(kind, message) => {
                    let failure = self.report_failure(kind, message);
                    self.copy
                        .journal
                        .queue(Record::failure(led.key(), led.entry.revision, &failure));
                    // The journal keeps retrying if this attempt fails.
                    let _ = self.copy.journal.sync(led.key()).await;
                    return;
                }
            }
            time::sleep(backoff.delay_after(attempts)).await;
            attempts = attempts.saturating_add(1);
        }
        led.status.lock().problem = None;
    }

    async fn attempt(&mut self) -> Result<()> {
        match self.copy.led.entry.state {
            TopicState::Mirroring => self.mirror().await,
            TopicState::Paused => {
                self.copy.load_history().await?;
                self.copy.store_progress();
                if let Some(failure) = self.copy.lasting_failure() {
                    self.copy.led.status.lock().failure = Some(failure.clone());
                }
                Ok(())
            }
            TopicState::Stopping(_) | TopicState::Stopped(_) => Box::pin(self.stop()).await,
        }
    }

    /// Copies until an error occurs. Returns `Ok` only if an earlier leader has stored a failure.
    async fn mirror(&mut self) -> Result<()> {
        self.copy.load_history().await?;
        let led = self.copy.led.clone();
        if let Some((_, failure)) = self.copy.failures.range(led.entry.revision..).next() {
            led.status.lock().failure = Some(failure.clone());
            return Ok(());
        }
        // Boxing the rare steps keeps the task of an idle partition small.
        let source = Box::pin(self.router.connect(&led.entry, led.leader.partition.name())).await?;
        let definition = &self.router.definition;
        let validation = Validation {
            copy: &mut self.copy,
            source: &source,
            definition,
        };
        let position = Box::pin(validation.find_position()).await?;
        match Transfer::new(&mut self.copy, &source, definition, position)
            .run()
            .await? {}
    }

    /// Aborts the mirrored transactions, and waits until the log is committed. A failover needs neither source nor history.
    /// Leaders repeat this after the cutover, because an unclean election can lose the markers.
    async fn stop(&mut self) -> Result<()> {
        let led = self.copy.led.clone();
        // In this order, the append fails if a predecessor on another thread has written the markers in the meantime.
        self.copy.end = led.leader.log()?.end;
        // A promotion can still be cancelled, so it must not append a marker that the source lacks.
        if !led.entry.state.is_promoting() {
            let open = led.mirrored_transactions()?;
            self.copy.abort_transactions(&open).await?;
        }
        if !led.entry.state.is_stopped() {
            self.copy.wait_for_commit(self.copy.end).await?;
        }
        led.status.lock().problem = None;
        led.status.lock().state = PartitionState::Stopped;
        // In a failover, the history only adds the gaps and the last known lag to the report.
        let loaded = self.copy.load_history().await;
        if led.entry.state == TopicState::Stopped(Cutover::Promotion) {
            loaded?;
            if let Some(start) = self.copy.promoted_start {
                self.copy.advance_log_start(start).await?;
            }
        }
        Ok(())
    }

    fn report_problem(&self, problem: String, attempts: u32) {
        let led = &self.copy.led;
        let now = self.copy.io.clock.monotonic();
        if attempts >= QUIET_ATTEMPTS && self.warnings.is_due(now) {
            tracing::warn!(
                mirror = %led.mirror_name, partition = %led.leader.partition.name(), problem,
                "mirroring is stalled and will be retried; `klamm mirror status` lists all affected partitions"
            );
        }
        led.status.lock().problem = Some(problem);
    }

    fn report_failure(&self, kind: FailureKind, message: String) -> Failure {
        let led = &self.copy.led;
        let mut status = led.status.lock();
        status.problem = None;
        status.failure.take_if(|failure| failure.message != message);
        let failure = status.failure.get_or_insert_with(|| {
            tracing::error!(
                mirror = %led.mirror_name, partition = %led.leader.partition.name(), reason = message,
                "mirroring has failed and the copy is kept; `klamm mirror status` shows the remedy"
            );
            Failure {
                kind,
                message,
                at_ms: self.copy.io.clock.wall().0,
            }
        });
        failure.clone()
    }
}

const BACKOFF_MIN: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_secs(2);
/// The time that the source's metadata gets to propagate before a missing topic counts as a failure.
const SUSPICION_PERIOD: Duration = Duration::from_secs(3);
/// The retries that an ordinary leader change may need.
const QUIET_ATTEMPTS: u32 = 3;
