//! Runs many seeds on all cores, repeats a sample to check determinism, and reports progress, violations and coverage.

use std::io::{IsTerminal, Write};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::coverage::{Counters, Coverage};
use crate::scenario::{self, Report};
use crate::watchdog::Watchdog;

#[derive(Clone, Copy, Debug)]
pub struct Run<'a> {
    pub first_seed: u64,
    /// The number of seeds, or `u64::MAX` if only `time_max` ends the run.
    pub seeds: u64,
    /// No new seed starts after this time.
    pub time_max: Option<Duration>,
    /// Whether to print a trace; intended for a single seed.
    pub is_verbose: bool,
    /// The texts that a swarm's description must contain. A seed is skipped if any of them is missing.
    pub required_texts: &'a [String],
}

/// The overall result of all seeds. Its value is the exit code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Conclusion {
    Clean = 0,
    /// A node violated an invariant.
    Violated = 1,
    /// The simulator failed: it was nondeterministic, could not run the nodes, or missed a required coverage state.
    HarnessFailed = 2,
}

#[derive(Default)]
struct Totals {
    done: u64,
    simulated: Duration,
    events: u64,
    conclusion: Option<Conclusion>,
}

/// Runs the seeds and prints a report.
pub fn run(run: Run<'_>) -> Conclusion {
    let (start, commit) = (now(), commit());
    let (next, counters) = (AtomicU64::new(run.first_seed), Counters::default());
    let totals = Mutex::new(Totals::default());
    let threads = std::thread::available_parallelism()
        .map_or(1, usize::from)
        .min(run.seeds as usize);
    let is_over = || run.time_max.is_some_and(|limit| start.elapsed() > limit);
    let watchdog = Watchdog::default();
    let run_seeds = || {
        loop {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= run.first_seed.saturating_add(run.seeds) || is_over() {
                return;
            }
            let swarm = || format!("{:#?}", scenario::swarm_of(seed));
            if !run.required_texts.iter().all(|text| swarm().contains(text)) {
                continue;
            }
            let is_repeated = run.seeds > 1 && (seed - run.first_seed).is_multiple_of(REPEAT_EVERY);
            let outcome = watchdog.watch(seed, now(), || run_seed(seed, &run, is_repeated));
            record_outcome(&totals, &counters, outcome, seed, &commit, &run, start);
        }
    };
    std::thread::scope(|scope| {
        // A single seed has no time limit, because it may run in a debugger.
        if run.seeds > 1 {
            scope.spawn(|| exit_if_stuck(&watchdog, &commit));
        }
        let workers: Vec<_> = (0..threads.max(1)).map(|_| scope.spawn(run_seeds)).collect();
        for worker in workers {
            if worker.join().is_err() {
                totals.lock().conclusion = Some(Conclusion::HarnessFailed);
            }
        }
        watchdog.stop();
    });
    let totals = totals.into_inner();
    conclude(&totals, &counters, start.elapsed(), run.required_texts.is_empty())
}

/// Ends the process if a seed does not end, because its thread cannot be interrupted.
fn exit_if_stuck(watchdog: &Watchdog, commit: &str) {
    if let Some(seed) = watchdog.wait_for_stuck_seed(Duration::from_mins(SEED_MINUTES_MAX)) {
        clear_line();
        let reproduce = reproduction(seed, commit);
        println!("HARNESS the seed has not ended after {SEED_MINUTES_MAX} minutes\n  {reproduce}");
        std::process::exit(Conclusion::HarnessFailed as i32);
    }
}

fn reproduction(seed: u64, commit: &str) -> String {
    format!("cargo xtask sim --seed {seed}   (commit {commit})")
}

/// Runs a seed, twice if `is_repeated`. An error is a failure of the simulator itself.
fn run_seed(seed: u64, run: &Run<'_>, is_repeated: bool) -> Result<Report, String> {
    let run_once = || {
        let report = catch_unwind(AssertUnwindSafe(|| scenario::run(seed, run.is_verbose)));
        match report {
            Ok(Ok(report)) => Ok(report),
            Ok(Err(e)) => Err(format!("{e:#}")),
            Err(_) => Err("the simulator panicked".to_owned()),
        }
    };
    let report = run_once()?;
    if is_repeated {
        let second = run_once()?;
        if (second.trace, second.events) != (report.trace, report.events) {
            return Err(format!(
                "not deterministic: trace {:016x} of {} events, then {:016x} of {}",
                report.trace, report.events, second.trace, second.events
            ));
        }
    }
    Ok(report)
}

fn record_outcome(
    totals: &Mutex<Totals>,
    counters: &Counters,
    outcome: Result<Report, String>,
    seed: u64,
    commit: &str,
    run: &Run<'_>,
    start: Instant,
) {
    let mut totals = totals.lock();
    totals.done += 1;
    let reproduce = reproduction(seed, commit);
    match outcome {
        Ok(report) => {
            totals.simulated += report.simulated;
            totals.events += report.events;
            counters.merge(&report.counters);
            if let Some(first) = report.violations.first() {
                totals.conclusion = totals.conclusion.or(Some(Conclusion::Violated));
                clear_line();
                println!("VIOLATION {first}\n  {reproduce}");
            }
            if run.seeds == 1 {
                println!("seed {seed}: trace {:016x}, {} events", report.trace, report.events);
            }
        }
        Err(reason) => {
            totals.conclusion = Some(Conclusion::HarnessFailed);
            clear_line();
            println!("HARNESS {reason}\n  {reproduce}");
        }
    }
    progress(totals.done, run.seeds, start);
}

fn progress(done: u64, seeds: u64, start: Instant) {
    let total = match seeds {
        u64::MAX => String::new(),
        _ => format!(" of {seeds}"),
    };
    let line = format!("{done}{total} seeds, {:.0} s", start.elapsed().as_secs_f64());
    if std::io::stderr().is_terminal() {
        eprint!("\r{line}");
        // Ignore a flush error, because a closed terminal must not stop the run.
        let _ = std::io::stderr().flush();
    } else if done.is_multiple_of(LOG_EVERY) {
        eprintln!("{line}");
    }
}

fn clear_line() {
    if std::io::stderr().is_terminal() {
        eprint!("\r\x1b[K");
    }
}

fn conclude(totals: &Totals, counters: &Counters, elapsed: Duration, is_unfiltered: bool) -> Conclusion {
    clear_line();
    let mut unreached = Vec::new();
    for state in Coverage::ALL {
        println!("{:>9}  {}", counters.get(*state), state.text());
        if counters.get(*state) == 0 {
            unreached.push(state.text());
        }
    }
    println!(
        "{} seeds, {:.0} simulated seconds, {} events in {:.0} s",
        totals.done,
        totals.simulated.as_secs_f64(),
        totals.events,
        elapsed.as_secs_f64()
    );
    match totals.conclusion {
        Some(conclusion) => conclusion,
        None if is_unfiltered && totals.done >= SEEDS_FOR_FULL_COVERAGE && !unreached.is_empty() => {
            println!("HARNESS never reached: {}", unreached.join(", "));
            Conclusion::HarnessFailed
        }
        None => Conclusion::Clean,
    }
}

/// Reads the real clock, for progress and the time limit only. Simulated runs never see it.
#[allow(clippy::disallowed_methods)]
fn now() -> Instant {
    Instant::now()
}

fn commit() -> String {
    let output = Command::new("git").args(["rev-parse", "--short=12", "HEAD"]).output();
    output.ok().filter(|output| output.status.success()).map_or_else(
        || "unknown".to_owned(),
        |output| String::from_utf8_lossy(&output.stdout).trim().to_owned(),
    )
}

/// The determinism check runs one seed twice out of every `REPEAT_EVERY` seeds.
const REPEAT_EVERY: u64 = 50;
/// The real time after which a seed counts as stuck. A seed normally takes seconds.
const SEED_MINUTES_MAX: u64 = 15;
const LOG_EVERY: u64 = 25;
/// A run with at least this many seeds must reach every state in [`Coverage`].
const SEEDS_FOR_FULL_COVERAGE: u64 = 200;
