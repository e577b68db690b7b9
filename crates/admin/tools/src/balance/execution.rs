//! Drives a run to its end, and shows its progress: as a bar on a terminal, and otherwise as occasional lines on standard
//! error.

use std::time::Duration;

use indicatif::{ProgressBar, ProgressStyle};
use klamm_balancer::{Run, RunHolder, RunState, RunStatus};
use klamm_io::{Monotonic, time};
use klamm_planner::{ByteSize, Obstacle, Plan, Reason, Scope, TimeSpan};
use klamm_types::TopicPartition;

use super::screen::{counted, first_lines, printable, warn_about_throttles};
use super::session::Session;
use crate::failure::{Failure, Outcome};
use crate::terminal::Terminal;

struct ProgressDisplay {
    bar: Option<ProgressBar>,
    started_at: Monotonic,
    /// The last line about the progress, and the time at which it was printed.
    line: (String, Monotonic),
    /// The last explanation of a delay, and the time at which it was printed.
    delay: (String, Monotonic),
}

/// Fails with the reasons if some of a plan's required moves can never be made, so that nothing moves.
pub(crate) fn reject_impossible(plan: &Plan, scope: Scope, session: &Session, terminal: &mut Terminal<'_>) -> Outcome {
    let impossible = plan.blocked.iter().filter(|blocked| {
        // A failed replica that cannot be replaced must not prevent the replacement of the others. It fails the run at its end.
        let is_reported_later = match blocked.obstacle {
            Obstacle::FailedReplica { .. } => blocked.reason == Reason::FailedReplica,
            _ => blocked.reason == Reason::FailedReplica && scope == Scope::Cluster,
        };
        let is_relevant = (blocked.reason == Reason::Maintenance) == (scope == Scope::Leaders) && !is_reported_later;
        let is_stranded =
            scope == Scope::Drain && blocked.obstacle == Obstacle::NoLeader && !session.request.ignores_offline;
        is_relevant && blocked.obstacle != Obstacle::NoOtherLeader && (blocked.obstacle.is_permanent() || is_stranded)
    });
    let lines: Vec<String> = impossible.map(|blocked| format!("- {blocked}")).collect();
    if lines.is_empty() {
        return Ok(());
    }
    terminal.out.flush()?;
    let heading = format!(
        "The request is impossible for {}, so nothing was changed:",
        counted(lines.len(), "partition")
    );
    Err(Failure::message(
        [vec![heading], first_lines(lines, session.is_verbose)]
            .concat()
            .join("\n"),
    ))
}

/// Runs the session's request to its end, and returns the last status. With `is_cancellation`, the run cancels the balancer's
/// moves instead.
pub(crate) async fn execute(
    session: &mut Session,
    is_cancellation: bool,
    terminal: &mut Terminal<'_>,
) -> Result<RunStatus, Failure> {
    terminal.out.flush()?;
    let create = if is_cancellation { Run::cancellation } else { Run::new };
    let mut run = create(&mut session.observer, session.request.clone());
    let signals = Session::signals(&mut session.signals, terminal)?;
    let limit = session
        .deadline
        .map_or(NO_LIMIT, |deadline| deadline.since(terminal.io.clock.monotonic()));
    let outcome = signals
        .run_until_signal(async {
            let ended = time::timeout(limit, Box::pin(drive(&mut run, terminal))).await;
            ended.unwrap_or(Err(Failure::Exit(TIMED_OUT)))
        })
        .await;
    match outcome {
        Ok(RunState::Impossible) => {
            let lines = run
                .status()
                .waiting
                .iter()
                .map(|(partition, obstacle)| format!("- {partition}: {obstacle}"));
            let heading = format!("{} cannot be moved:", counted(run.status().waiting.len(), "partition"));
            Err(Failure::message(
                [vec![heading], first_lines(lines.collect(), session.is_verbose)]
                    .concat()
                    .join("\n"),
            ))
        }
        Ok(RunState::Cancelled) if !is_cancellation => Err(Failure::message("Stopped by klamm balance cancel.")),
        Ok(RunState::Superseded) => Err(Failure::message(
            "Another run has taken over the moves. Repeat this command if you still want this assignment.",
        )),
        Ok(_) => Ok(run.status().clone()),
        Err(failure) => {
            let problem = match time::timeout(ABANDON_TIMEOUT, run.abandon()).await {
                Ok(outcome) => outcome.err().map(|error| error.to_string()),
                Err(_) => Some("the cluster did not respond in time".to_owned()),
            };
            for line in problem.iter().flat_map(|problem| problem.lines()) {
                terminal.error_line(printable(&format!("Warning: throttles may remain: {line}")))?;
            }
            warn_about_throttles(run.status(), terminal)?;
            let cause = if matches!(failure, Failure::Exit(TIMED_OUT)) {
                "Timed out"
            } else {
                "Stopped"
            };
            terminal.error_line(format!("{cause} with {}", describe_interruption(run.status())))?;
            Err(failure)
        }
    }
}

/// Describes the moves of a run that has stopped early, and the commands that continue or cancel them.
fn describe_interruption(status: &RunStatus) -> String {
    let mut obstacles = status.waiting.values();
    let is_blocked = obstacles.any(|obstacle| *obstacle == Obstacle::AlreadyMoving);
    let mut text = format!(
        "{} in progress. Repeat the command to continue",
        counted(status.active_moves, "move")
    );
    if status.active_moves > 0 || !is_blocked {
        text += ", or run klamm balance cancel";
    }
    if is_blocked {
        text += ". It waits for a reassignment of another tool, which klamm reassign-partitions --cancel cancels";
    }
    text + "."
}

async fn drive(run: &mut Run<'_>, terminal: &mut Terminal<'_>) -> Result<RunState, Failure> {
    let mut display = ProgressDisplay::new(terminal);
    loop {
        let state = run.step().await?;
        let Some(delay) = state.delay() else { return Ok(state) };
        // A closed standard error must not interrupt the moves.
        let _ = display.update(&state, run.status(), terminal);
        time::sleep(delay).await;
    }
}

impl ProgressDisplay {
    fn new(terminal: &Terminal<'_>) -> Self {
        let now = terminal.io.clock.monotonic();
        let bar = terminal.is_interactive.then(|| {
            let style = ProgressStyle::with_template("{bar:24} {percent:>3}% {wide_msg}");
            ProgressBar::new(BAR_STEPS).with_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()))
        });
        Self {
            bar,
            started_at: now,
            line: (String::new(), now),
            delay: (String::new(), now),
        }
    }

    fn update(&mut self, state: &RunState, status: &RunStatus, terminal: &mut Terminal<'_>) -> std::io::Result<()> {
        let now = terminal.io.clock.monotonic();
        let delay = describe_delay(state, status);
        // The explanation of a stall contains a duration, so it changes at every step.
        if !delay.is_empty()
            && delay != self.delay.0
            && (self.delay.0.is_empty() || now.since(self.delay.1) >= DELAY_INTERVAL)
        {
            match &self.bar {
                Some(bar) => bar.println(&delay),
                None => terminal.error_line(&delay)?,
            }
            self.delay = (delay, now);
        }
        let copied = status.completed_bytes + status.active_bytes;
        let moves = status.completed_moves + status.active_moves + status.queued_moves;
        let total = copied + status.remaining_bytes;
        let line = format!(
            "{} of {} done, {} of {} copied",
            status.completed_moves,
            counted(moves, "move"),
            ByteSize(copied),
            ByteSize(total)
        );
        let elapsed = now.since(self.started_at);
        let left = Duration::try_from_secs_f64(elapsed.as_secs_f64() * status.remaining_bytes as f64 / copied as f64);
        let left = left
            .ok()
            .filter(|left| left.as_secs() > 0)
            .map(|left| format!(", about {} left", TimeSpan(left)));
        let message = format!(
            "{line}{}, throttle {}/s",
            left.unwrap_or_default(),
            ByteSize(status.throttle)
        );
        if let Some(bar) = &self.bar {
            // Each move counts for some bytes, so that the bar also advances while empty partitions move.
            let weigh = |bytes: u64, moves: usize| bytes as f64 + moves as f64 * BYTES_PER_MOVE;
            bar.set_position(
                (BAR_STEPS as f64 * weigh(copied, status.completed_moves) / weigh(total, moves).max(1.0)) as u64,
            );
            bar.set_message(message);
        } else if line != self.line.0 && moves > 0 && now.since(self.line.1) >= LINE_INTERVAL {
            terminal.error_line(message)?;
            self.line = (line, now);
        }
        Ok(())
    }
}

impl Drop for ProgressDisplay {
    fn drop(&mut self) {
        if let Some(bar) = &self.bar {
            bar.finish_and_clear();
        }
    }
}

/// Explains why the run does not advance, or returns an empty string if nothing delays it.
fn describe_delay(state: &RunState, status: &RunStatus) -> String {
    let describe = |label: &str, count: usize, (partition, obstacle): (&TopicPartition, &Obstacle)| {
        let others = if count > 1 {
            format!(" (klamm balance status lists {} more)", count - 1)
        } else {
            String::new()
        };
        format!("{label}: {partition}: {obstacle}{others}")
    };
    let text = match state {
        RunState::Retrying(error) => Some(format!("Retrying: {error}")),
        RunState::Displaced(RunHolder::Tool) => Some("Waiting: another command has taken over the moves.".to_owned()),
        RunState::Displaced(RunHolder::Controller) => {
            Some("Waiting: the controller has taken over the moves.".to_owned())
        }
        _ => None,
    };
    let text = text.or_else(|| Some(format!("Paused while {}.", status.pause.as_ref()?)));
    let text = text.or_else(|| {
        Some(describe(
            "Stalled",
            status.stalled.len(),
            status.stalled.first_key_value()?,
        ))
    });
    let is_waiting = *state == RunState::Waiting;
    let text = text.or_else(|| {
        Some(describe(
            "Waiting",
            status.waiting.len(),
            status.waiting.first_key_value().filter(|_| is_waiting)?,
        ))
    });
    let text = text.or_else(|| status.deferral.as_ref().filter(|_| is_waiting).map(ToString::to_string));
    let deletion = "Waiting for the brokers to delete the files of the moved replicas.";
    let text = text.or_else(|| status.awaits_deletion.then(|| deletion.to_owned()));
    printable(&text.unwrap_or_default())
}

/// The exit code after `--timeout`.
pub(crate) const TIMED_OUT: u8 = 2;
pub(super) const NO_LIMIT: Duration = Duration::from_secs(365 * 24 * 3600);
const ABANDON_TIMEOUT: Duration = Duration::from_secs(10);
const LINE_INTERVAL: Duration = Duration::from_secs(10);
const DELAY_INTERVAL: Duration = Duration::from_secs(30);
const BAR_STEPS: u64 = 1000;
const BYTES_PER_MOVE: f64 = 1e6;
