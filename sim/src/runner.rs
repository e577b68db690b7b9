//! Runs many seeds on all cores, repeats a sample to check determinism, and reports progress, violations and coverage.

use std::io::{IsTerminal, Write};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use clap::ValueEnum;
use parking_lot::Mutex;

use crate::coverage::{Counters, Coverage};
use crate::operator::{self, Feature, Plan};
use crate::scenario::{self, Report};
use crate::watchdog::Watchdog;
use crate::{mirror, registry};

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
    /// The only run of each seed to execute, or `None` for the client and operator runs.
    pub only: Option<RunKind>,
    pub disabled_features: &'a [Feature],
    /// The real time after which a seed counts as stuck. A seed normally takes seconds.
    pub seed_timeout: Duration,
}

/// The runs of a seed, each with a cluster of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum RunKind {
    /// Many clients, with fixed settings
    Clients,
    /// An operator who changes settings and runs commands; only some seeds have this run
    Operator,
    /// Clients of the schema registry; runs only if selected
    Registry,
    /// Two clusters, one of which mirrors the other; runs only if selected
    Mirror,
}

/// One run of a seed.
struct Job {
    seed: u64,
    kind: RunKind,
    /// The plan of an operator run.
    plan: Option<Plan>,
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
    run_with(run, |job| match &job.plan {
        Some(plan) => operator::run(job.seed, plan, run.is_verbose),
        None if job.kind == RunKind::Registry => registry::run(job.seed, run.is_verbose),
        None if job.kind == RunKind::Mirror => mirror::run(job.seed, run.is_verbose),
        None => scenario::run(job.seed, run.is_verbose),
    })
}

fn run_with(run: Run<'_>, simulate: impl Fn(&Job) -> anyhow::Result<Report> + Sync) -> Conclusion {
    let start = now();
    let commit = commit();
    let next = AtomicU64::new(run.first_seed);
    let counters = Counters::default();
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
            let jobs = select_jobs(seed, &run);
            for job in &jobs {
                let is_repeated = run.seeds > 1 && seed.is_multiple_of(REPEAT_EVERY);
                let outcome = watchdog.watch(seed, now(), || run_job(|| simulate(job), is_repeated));
                let reproduce = reproduction(seed, Some(job.kind), &run, &commit);
                record_outcome(&mut totals.lock(), &counters, outcome, &reproduce, &run);
            }
            if !jobs.is_empty() {
                let mut totals = totals.lock();
                totals.done += 1;
                progress(totals.done, run.seeds, start);
            }
        }
    };
    std::thread::scope(|scope| {
        scope.spawn(|| exit_if_stuck(&watchdog, &run, &commit));
        let workers: Vec<_> = (0..threads.max(1)).map(|_| scope.spawn(run_seeds)).collect();
        for worker in workers {
            if worker.join().is_err() {
                totals.lock().conclusion = Some(Conclusion::HarnessFailed);
            }
        }
        watchdog.stop();
    });
    let totals = totals.into_inner();
    conclude(&totals, &counters, start.elapsed(), &run)
}

fn select_jobs(seed: u64, run: &Run<'_>) -> Vec<Job> {
    let is_selected = |kind: RunKind, choices: &dyn std::fmt::Debug| {
        run.only.is_none_or(|only| only == kind)
            && run
                .required_texts
                .iter()
                .all(|text| format!("{choices:#?}").contains(text))
    };
    let mut jobs = Vec::new();
    if is_selected(RunKind::Clients, &scenario::swarm_of(seed)) {
        jobs.push(Job {
            seed,
            kind: RunKind::Clients,
            plan: None,
        });
    }
    let plan = Plan::draw(seed, run.disabled_features);
    if plan.as_ref().is_some_and(|plan| is_selected(RunKind::Operator, plan)) {
        jobs.push(Job {
            seed,
            kind: RunKind::Operator,
            plan,
        });
    }
    let optional = run.only.filter(|kind| match kind {
        RunKind::Clients | RunKind::Operator => false,
        RunKind::Registry => is_selected(*kind, &registry::swarm_of(seed)),
        RunKind::Mirror => is_selected(*kind, &mirror::Plan::draw(seed)),
    });
    jobs.extend(optional.map(|kind| Job { seed, kind, plan: None }));
    jobs
}

/// Ends the process if a seed does not end, because its thread cannot be interrupted.
fn exit_if_stuck(watchdog: &Watchdog, run: &Run<'_>, commit: &str) {
    if let Some(seed) = watchdog.wait_for_stuck_seed(run.seed_timeout) {
        clear_line();
        let reproduce = reproduction(seed, run.only, run, commit);
        println!(
            "HARNESS the seed has not ended after {:?}\n  {reproduce}",
            run.seed_timeout
        );
        std::process::exit(Conclusion::HarnessFailed as i32);
    }
}

fn reproduction(seed: u64, only: Option<RunKind>, run: &Run<'_>, commit: &str) -> String {
    let only = only.iter().filter_map(ValueEnum::to_possible_value);
    let disabled = run.disabled_features.iter().filter_map(ValueEnum::to_possible_value);
    let mut command = format!("cargo xtask sim --seed {seed}");
    command.extend(only.map(|kind| format!(" --only {}", kind.get_name())));
    command.extend(disabled.map(|feature| format!(" --without {}", feature.get_name())));
    format!("{command}   (commit {commit})")
}

/// Executes a run, twice if `is_repeated`. An error is a failure of the simulator itself.
fn run_job(simulate: impl Fn() -> anyhow::Result<Report>, is_repeated: bool) -> Result<Report, String> {
    let run_once = || {
        let report = catch_unwind(AssertUnwindSafe(&simulate));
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
    totals: &mut Totals,
    counters: &Counters,
    outcome: Result<Report, String>,
    reproduce: &str,
    run: &Run<'_>,
) {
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
                println!(
                    "seed {}: trace {:016x}, {} events",
                    report.seed, report.trace, report.events
                );
            }
        }
        Err(reason) => {
            totals.conclusion = Some(Conclusion::HarnessFailed);
            clear_line();
            println!("HARNESS {reason}\n  {reproduce}");
        }
    }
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

fn conclude(totals: &Totals, counters: &Counters, elapsed: Duration, run: &Run<'_>) -> Conclusion {
    let kind = run.only.unwrap_or(RunKind::Clients);
    let is_partial = matches!(run.only, Some(RunKind::Clients | RunKind::Operator));
    let is_unfiltered = run.required_texts.is_empty() && !is_partial && run.disabled_features.is_empty();
    clear_line();
    let mut unreached = Vec::new();
    for state in Coverage::ALL.iter().filter(|state| state.is_required(kind)) {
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
const LOG_EVERY: u64 = 25;
/// A run with at least this many seeds must reach every state in [`Coverage`].
const SEEDS_FOR_FULL_COVERAGE: u64 = 200;

#[cfg(test)]
mod tests {
    use super::*;

    /// The test starts itself as a child process, because the watchdog ends the whole process.
    #[test]
    fn the_watchdog_ends_a_seed_that_spins() {
        const IS_CHILD: &str = "KLAMM_SIM_TEST_SPINS";
        if std::env::var_os(IS_CHILD).is_some() {
            let run = Run {
                first_seed: 7,
                seeds: 1,
                time_max: None,
                is_verbose: false,
                required_texts: &[],
                only: None,
                disabled_features: &[],
                seed_timeout: Duration::from_millis(100),
            };
            run_with(run, |job| {
                klamm_io::sim::run(job.seed, |_| async {
                    let start = now();
                    while start.elapsed() < Duration::from_secs(60) {
                        std::hint::spin_loop();
                    }
                    anyhow::bail!("the watchdog did not end the process")
                })
            });
            return;
        }
        let mut child = Command::new(std::env::current_exe().unwrap());
        child.args(["the_watchdog_ends_a_seed_that_spins", "--nocapture"]);
        let output = child.env(IS_CHILD, "1").output().unwrap();
        let printed = String::from_utf8_lossy(&output.stdout);
        assert_eq!(output.status.code(), Some(2), "{printed}");
        assert!(
            printed.contains("has not ended after 100ms\n  cargo xtask sim --seed 7 "),
            "{printed}"
        );
    }
}
