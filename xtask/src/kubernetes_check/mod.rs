//! `cargo xtask kubernetes-check`: tests the Helm chart and the Strimzi layer against a real Kubernetes control plane.
//!
//! etcd, kube-apiserver, kube-controller-manager and Helm are the real programs. [`kubelet`] stands in for the scheduler,
//! the kubelet and the container runtime. The check runs in its own network, mount and PID namespaces, so it reaches no
//! other host and leaves no process or mount behind. Only its logs remain, in `target/xtask/kubernetes`.

mod certificates;
mod chart;
mod control_plane;
mod helm;
mod kubelet;
mod pod;
mod safety;
mod sandbox;
mod strimzi;
mod traffic;

use std::ffi::OsStr;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result, ensure};

use self::control_plane::ControlPlane;
use crate::steps::Steps;
use crate::{command, compat, dist, programs, root, target};

#[derive(clap::Args, Default)]
pub(crate) struct Options {
    /// The binary to test, instead of a new release build
    #[arg(long, value_name = "FILE")]
    klamm: Option<PathBuf>,
    /// Test the image, the chart and the Strimzi layer that `cargo xtask dist` has built, instead of the checkout
    #[arg(long, conflicts_with = "klamm")]
    packages: bool,
    /// A directory with helm, etcd, kube-apiserver and kube-controller-manager, instead of an installation by micromamba
    #[arg(long, value_name = "DIRECTORY")]
    programs: Option<PathBuf>,
    /// Run only the scenarios whose name contains one of these words
    words: Vec<String>,
    /// Set by the task when it restarts itself in new namespaces
    #[arg(long, hide = true)]
    isolated: bool,
}

/// The programs under test and the programs that test them.
struct Programs {
    klamm: PathBuf,
    /// The root directory whose programs and libraries the chart's pods use.
    system: PathBuf,
    /// The chart's directory or archive.
    chart: PathBuf,
    /// The build context of the Strimzi layer.
    strimzi: PathBuf,
    /// The directory of Helm, etcd and Kubernetes.
    directory: PathBuf,
}

/// A process with its output in a log file. Dropping the value kills the process.
struct Process {
    child: Child,
    log: PathBuf,
}

type Scenario = fn(&ControlPlane) -> Result<()>;

const SCENARIOS: &[(&str, Scenario)] = &[
    ("helm lint and invalid values", chart::lint),
    ("chart with default values", chart::default_values),
    ("chart with dedicated controllers, TLS and SASL", chart::secured),
    ("chart with one node behind a load balancer", chart::load_balancer),
    ("chart scaling up and down", chart::scaling),
    ("chart under the rules of Argo CD", chart::argo_cd),
    ("chart expanding its volumes", chart::volume_expansion),
    ("chart with a lost quorum", safety::lost_quorum),
    ("chart with an invalid property", safety::invalid_property),
    ("chart growing from one broker", safety::growth),
    ("chart rolling back to 0.2.0", safety::rollback),
    ("strimzi layer", strimzi::run),
];

/// Runs all scenarios with the packages in `target/dist`.
pub(crate) fn run_with_packages() -> Result<()> {
    run(&Options {
        packages: true,
        ..Options::default()
    })
}

pub(crate) fn run(options: &Options) -> Result<()> {
    if options.isolated {
        return run_scenarios(options);
    }
    let is_root = command::output("id", &["-u"])?.trim() == "0";
    ensure!(is_root, "this check creates namespaces, so it must run as root");
    for program in ["curl", "ip", "nsenter", "openssl", "unshare"] {
        ensure!(command::exists(program), "this check needs {program} on the PATH");
    }
    if logs().exists() {
        fs::remove_dir_all(logs())?;
    }
    fs::create_dir_all(logs())?;
    // An earlier step of `release-check` may have rebuilt this program, so its path no longer names the running file.
    let executable = logs().join("xtask");
    fs::copy("/proc/self/exe", &executable)?;
    let mut isolated = command::new("unshare");
    isolated.args(["--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]);
    isolated.arg(&executable).args(["kubernetes-check", "--isolated"]);
    isolated.arg("--programs").arg(install_programs(options)?);
    if options.packages {
        isolated.arg("--packages");
    } else {
        isolated.arg("--klamm").arg(obtain_binary(options)?);
    }
    // Drop the caller's environment, which may name a proxy or a real cluster.
    isolated
        .env_clear()
        .env("PATH", SYSTEM_PATH)
        .env("CARGO_TARGET_DIR", target());
    command::execute(isolated.args(&options.words)).with_context(|| format!("the logs are in {}", logs().display()))
}

fn run_scenarios(options: &Options) -> Result<()> {
    let words = &options.words;
    ensure!(std::process::id() == 1, "--isolated is only for the task's own use");
    let is_selected = |name: &str| words.is_empty() || words.iter().any(|word| name.contains(word));
    ensure!(
        SCENARIOS.iter().any(|(name, _)| is_selected(name)),
        "no scenario matches"
    );
    sandbox::prepare_host()?;
    Steps::run(|steps| {
        let control_plane = steps.require("control plane", || ControlPlane::start(Programs::locate(options)?))?;
        for (name, scenario) in SCENARIOS.iter().filter(|(name, _)| is_selected(name)) {
            steps.attempt(name, || scenario(&control_plane));
        }
        Ok(())
    })
}

fn install_programs(options: &Options) -> Result<PathBuf> {
    match &options.programs {
        Some(directory) => absolute(directory),
        None => Ok(programs::install_conda_packages("kubernetes", &PACKAGES)?.join("bin")),
    }
}

fn obtain_binary(options: &Options) -> Result<PathBuf> {
    match &options.klamm {
        Some(path) => absolute(path),
        None => compat::build_node().map(|()| target().join("release/klamm")),
    }
}

fn absolute(path: &Path) -> Result<PathBuf> {
    path.canonicalize()
        .with_context(|| format!("cannot find {}", path.display()))
}

impl Programs {
    /// Reads the options of the isolated task. With `--packages`, it unpacks the image and the chart.
    fn locate(options: &Options) -> Result<Self> {
        let directory = options.programs.clone().context("--isolated needs --programs")?;
        if let Some(klamm) = options.klamm.clone() {
            return Ok(Self {
                klamm,
                system: "/".into(),
                chart: "packaging/helm/klamm".into(),
                strimzi: root().join("packaging/strimzi"),
                directory,
            });
        }
        let (system, chart) = (scratch("image"), scratch("klamm.tgz"));
        dist::unpack_image(&system)?;
        // Copy the chart, because the path of the checkout may contain spaces, which separate Helm's arguments here.
        fs::copy(dist::directory().join(dist::chart_name()), &chart).context("cannot read the packaged chart")?;
        Ok(Self {
            klamm: system.join("opt/kafka/bin/klamm"),
            system,
            chart,
            strimzi: dist::directory().join("strimzi"),
            directory,
        })
    }

    fn command(&self, name: &str) -> Command {
        command::new(self.directory.join(name))
    }
}

impl Process {
    /// Starts a command with its output in `NAME.log`.
    fn start(name: &str, command: &mut Command) -> Result<Self> {
        let log = logs().join(format!("{name}.log"));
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
    command::capture(command::new(program).args(arguments)).map(drop)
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

fn logs() -> PathBuf {
    target().join("xtask/kubernetes")
}

/// Returns a path in the check's own temporary file system.
fn scratch(name: &str) -> PathBuf {
    Path::new("/run/check").join(name)
}

const PACKAGES: [&str; 3] = ["kubernetes-helm=4.2", "kubernetes-server=1.34", "etcd"];
const SYSTEM_PATH: &str = "/usr/sbin:/usr/bin:/sbin:/bin";
