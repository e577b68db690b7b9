//! Tests the Helm chart and the Strimzi layer on a real Kubernetes cluster with one node.
//!
//! The check is the first process of its own namespaces, which `cargo xtask kubernetes-check` creates. It therefore reaches no
//! other host, and leaves no process or mount behind. The caller puts the programs of Kubernetes on the `PATH`.

// The processes under test run in real time, never in the simulator.
#![allow(clippy::disallowed_methods)]

mod certificates;
mod chart;
mod command;
mod control_plane;
mod helm;
mod host;
mod images;
mod isolation;
mod lifecycle;
mod namespace;
mod node;
mod pod_history;
mod pruning;
mod safety;
mod strimzi;
mod traffic;

use std::ffi::OsStr;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use clap::Parser;

use self::control_plane::ControlPlane;
use self::host::LOGS;

#[derive(Parser)]
struct Arguments {
    #[command(flatten)]
    programs: Programs,
    /// The existing directory for the logs
    #[arg(long)]
    logs: PathBuf,
    /// Run only the scenarios whose name contains one of these words
    words: Vec<String>,
}

/// The programs under test and the programs that test them.
#[derive(clap::Args)]
struct Programs {
    /// Klamm's image, as a tar file.
    #[arg(long)]
    image: PathBuf,
    /// A directory with the `chart` and `bin/klamm` of the previous release.
    #[arg(long)]
    previous: Option<PathBuf>,
    /// The chart's directory or archive.
    #[arg(long)]
    chart: PathBuf,
    /// The build context of the Strimzi layer.
    #[arg(long)]
    strimzi: PathBuf,
    /// The directory of the CNI plug-ins.
    #[arg(long)]
    cni: PathBuf,
}

/// A process with its output in a log file. Dropping the value kills the process.
struct Process {
    child: Child,
    log: PathBuf,
}

type Scenario = fn(&ControlPlane) -> Result<()>;

/// The first scenario runs alone.
const SCENARIOS: &[(&str, Scenario)] = &[
    (LIFECYCLE, lifecycle::run),
    ("helm lint and invalid values", chart::lint),
    ("chart with default values", chart::default_values),
    ("chart with dedicated controllers, TLS and SASL", chart::secured),
    ("chart with one node behind a load balancer", chart::load_balancer),
    ("chart scaling up and down", chart::scaling),
    ("chart under the rules of Argo CD", chart::argo_cd),
    ("chart under the pruning of Argo CD", pruning::run),
    ("chart expanding its volumes", chart::volume_expansion),
    ("chart installed twice under a ResourceQuota", isolation::run),
    ("chart with a lost quorum", safety::lost_quorum),
    ("chart deleting its last ready broker", safety::last_ready_broker),
    ("chart with an invalid property", safety::invalid_property),
    ("chart growing from one broker", safety::growth),
    ("strimzi layer", strimzi::run),
];

fn main() -> Result<()> {
    let Arguments {
        mut programs,
        logs,
        words,
    } = Arguments::parse();
    ensure!(
        std::process::id() == 1,
        "this program changes mounts and routes; run it with `cargo xtask kubernetes-check`"
    );
    let is_selected = |name: &str| words.is_empty() || words.iter().any(|word| name.contains(word.as_str()));
    let selected: Vec<_> = SCENARIOS.iter().filter(|(name, _)| is_selected(name)).collect();
    ensure!(!selected.is_empty(), "no scenario matches");
    host::prepare(&logs).context("cannot isolate the check from the host")?;
    // Copy the charts, because the path of the checkout may contain spaces, which separate Helm's arguments here.
    for path in std::iter::once(&mut programs.chart).chain(&mut programs.previous) {
        let copy = disk("").join(path.file_name().unwrap_or_default());
        fs::create_dir_all(disk(""))?;
        command::capture(Command::new("cp").arg("--recursive").arg(&*path).arg(&copy))?;
        *path = copy;
    }
    let mut plane = ControlPlane::start(programs).context("cannot start the control plane")?;
    node::start(&mut plane).context("cannot start the node")?;
    let (alone, parallel): (Vec<_>, Vec<_>) = selected.iter().partition(|(name, _)| *name == LIFECYCLE);
    let failed = [alone, parallel]
        .map(|scenarios| run_in_parallel(&plane, &scenarios))
        .concat();
    let passed = selected.len() - failed.len();
    println!(
        "{passed} passed, {} failed, {} skipped",
        failed.len(),
        SCENARIOS.len() - selected.len()
    );
    ensure!(failed.is_empty(), "these scenarios failed: {}", failed.join("; "));
    Ok(())
}

/// Runs a few scenarios at a time, because they mostly wait. Returns the names of those that failed.
fn run_in_parallel(plane: &ControlPlane, scenarios: &[&(&'static str, Scenario)]) -> Vec<&'static str> {
    let next = AtomicUsize::new(0);
    let work = || {
        let claimed = std::iter::from_fn(|| scenarios.get(next.fetch_add(1, Ordering::Relaxed)));
        let failed = claimed.filter(|(name, scenario)| !run_scenario(plane, name, *scenario));
        Vec::from_iter(failed.map(|(name, _)| *name))
    };
    thread::scope(|scope| {
        let workers = Vec::from_iter((0..PARALLEL_SCENARIOS).map(|_| scope.spawn(work)));
        while !workers.iter().all(|worker| worker.is_finished()) {
            pod_history::keep_logs();
            if let Err(error) = plane.check_running() {
                // The scenarios would only wait for their timeouts. The exit also ends all other processes in the namespace.
                eprintln!("a program of Kubernetes has exited: {error:#}");
                std::process::exit(1);
            }
            thread::sleep(Duration::from_millis(200));
        }
        let results = workers.into_iter().map(|worker| worker.join());
        Vec::from_iter(results.flat_map(|result| result.expect("a scenario has panicked")))
    })
}

/// Returns whether the scenario has passed.
fn run_scenario(plane: &ControlPlane, name: &str, scenario: Scenario) -> bool {
    let start = Instant::now();
    eprintln!("== {name}");
    let result = scenario(plane);
    let seconds = start.elapsed().as_secs();
    match &result {
        Ok(()) => eprintln!("== {name} passed in {seconds} s"),
        Err(error) => eprintln!("== {name} FAILED after {seconds} s: {error:#}"),
    }
    result.is_ok()
}

impl Process {
    /// Starts a command with its output in `NAME.log`.
    fn start(name: &str, command: &mut Command) -> Result<Self> {
        let log = Path::new(LOGS).join(format!("{name}.log"));
        let file = File::create(&log)?;
        let child = command
            .stdin(Stdio::null())
            .stdout(file.try_clone()?)
            .stderr(file)
            .spawn();
        let child = child.with_context(|| format!("cannot start {name}"))?;
        Ok(Self { child, log })
    }

    /// Returns whether the process has succeeded, or `None` while it runs.
    fn outcome(&mut self) -> Result<Option<bool>> {
        Ok(self.child.try_wait()?.map(|status| status.success()))
    }

    fn terminate(&self) -> Result<()> {
        run_quietly("sh", ["-c", &format!("kill -TERM {}", self.child.id())])
    }

    fn output(&self) -> String {
        String::from_utf8_lossy(&fs::read(&self.log).unwrap_or_default()).into_owned()
    }

    fn last_lines(&self) -> String {
        let output = self.output();
        let lines: Vec<&str> = output.lines().collect();
        lines[lines.len().saturating_sub(15)..].join("\n")
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // Errors are ignored, because killing and waiting are harmless if the process has already exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn run_quietly(program: &str, arguments: impl IntoIterator<Item: AsRef<OsStr>>) -> Result<()> {
    command::capture(Command::new(program).args(arguments)).map(drop)
}

fn expect_text(text: &str, expected: &str) -> Result<()> {
    ensure!(text.contains(expected), "expected `{expected}` in:\n{text}");
    Ok(())
}

fn expect_failure<T>(result: Result<T>, expected: &str) -> Result<()> {
    let error = result
        .err()
        .with_context(|| format!("expected a failure with `{expected}`"))?;
    expect_text(&format!("{error:#}"), expected)
}

/// Returns a path in the check's own temporary file system.
fn scratch(name: &str) -> PathBuf {
    Path::new("/run/check").join(name)
}

/// Returns a path on disk for images and other large files, which the caller deletes afterwards.
fn disk(name: &str) -> PathBuf {
    Path::new(LOGS).join("state").join(name)
}

const LIFECYCLE: &str = "lifecycle";
const PARALLEL_SCENARIOS: usize = 4;
