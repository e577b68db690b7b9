//! `cargo xtask kubernetes-check`: builds `testkit/kubernetes-check`, obtains the programs that it needs, and runs it in new
//! namespaces. The logs remain in `target/xtask/kubernetes`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use anyhow::{Context, Result, ensure};

use crate::variant::{self, Variant};
use crate::{command, compat, dist, programs, root, target};

#[derive(clap::Args, Default)]
pub(crate) struct Options {
    /// The binary to test, instead of a new release build
    #[arg(long, value_name = "FILE")]
    klamm: Option<PathBuf>,
    /// Test the image, the chart and the Strimzi layer that `cargo xtask dist` has built, instead of the checkout
    #[arg(long, conflicts_with = "klamm")]
    packages: bool,
    /// The binary of the previous release, instead of a build from the git history
    #[arg(long, value_name = "FILE")]
    previous: Option<PathBuf>,
    /// A directory with Helm, etcd, CoreDNS, kubectl and the servers of Kubernetes, instead of an installation by micromamba
    #[arg(long, value_name = "DIRECTORY")]
    programs: Option<PathBuf>,
    /// Run only the scenarios whose name contains one of these words
    words: Vec<String>,
}

/// Runs all scenarios with the packages in `target/dist`.
pub(crate) fn run_with_packages() -> Result<()> {
    run(&Options {
        packages: true,
        ..Options::default()
    })
}

pub(crate) fn run(options: &Options) -> Result<()> {
    let is_root = command::output("id", &["-u"])?.trim() == "0";
    ensure!(is_root, "this check creates namespaces, so it must run as root");
    for program in ["curl", "ip", "openssl", "unshare"] {
        ensure!(command::exists(program), "this check needs {program} on the PATH");
    }
    let is_hidden = HIDDEN_DIRECTORIES
        .iter()
        .any(|directory| root().starts_with(directory) || target().starts_with(directory));
    ensure!(
        !is_hidden,
        "this check hides {HIDDEN_DIRECTORIES:?}; move the checkout elsewhere"
    );
    programs::require("nft", "nftables")?;
    if logs().exists() {
        fs::remove_dir_all(logs())?;
    }
    fs::create_dir_all(inputs())?;
    variant::build_harnesses(&[HARNESS])?;
    let runtime = programs::unpack_debian_packages("containerd", &DEBIAN_PACKAGES)?;
    let mut isolated = command::new("unshare");
    isolated.args([
        "--net",
        "--mount",
        "--pid",
        "--uts",
        "--ipc",
        "--fork",
        "--kill-child",
        "--mount-proc",
    ]);
    isolated.arg(Variant::Harness.binary(HARNESS));
    isolated.arg("--logs").arg(logs());
    isolated.arg("--cni").arg(runtime.join("usr/lib/cni"));
    if options.packages {
        let image = dist::directory().join(dist::image_name()?);
        ensure!(image.exists(), "{} is missing; run `cargo xtask dist`", image.display());
        isolated.arg("--image").arg(image);
        isolated.arg("--chart").arg(dist::directory().join(dist::chart_name()));
        isolated.arg("--strimzi").arg(dist::directory().join("strimzi"));
    } else {
        let image = inputs().join("image.tar");
        dist::build_image(&obtain_binary(options)?, &image)?;
        isolated.arg("--image").arg(image);
        isolated.args(["--chart", "packaging/helm/klamm", "--strimzi", "packaging/strimzi"]);
    }
    if options.words.is_empty()
        || options
            .words
            .iter()
            .any(|word| UPGRADE_SCENARIO.contains(word.as_str()))
    {
        isolated.arg("--previous").arg(obtain_previous_release(options)?);
    }
    // Drop the caller's environment, which may name a proxy or a real cluster.
    let path = [install_programs(options)?, runtime.join("usr/bin")];
    let path = std::env::join_paths(path.into_iter().chain(SYSTEM_PATH.map(PathBuf::from)))?;
    isolated.env_clear().env("PATH", path).envs(VARIABLES);
    let result = command::execute(isolated.args(&options.words));
    // The images are large.
    for directory in [inputs(), logs().join("state")]
        .iter()
        .filter(|directory| directory.exists())
    {
        fs::remove_dir_all(directory)?;
    }
    result.with_context(|| format!("the logs are in {}", logs().display()))
}

/// Returns a directory with the chart and the binary of the release from which the compatibility suite upgrades.
fn obtain_previous_release(options: &Options) -> Result<PathBuf> {
    compat::build_harness()?;
    let mut harness = compat::harness();
    if let Some(binary) = &options.previous {
        harness.env("KLAMM_COMPAT_PREVIOUS", absolute(binary)?);
    }
    let location = command::capture(harness.arg("--previous-release").stderr(Stdio::inherit()))?;
    let (commit, binary) = location
        .trim_end()
        .split_once('\n')
        .context("klamm-compat has printed no binary")?;
    let directory = inputs().join("previous");
    fs::create_dir_all(directory.join("bin"))?;
    fs::copy(binary, directory.join("bin/klamm"))?;
    let archive = inputs().join("chart.tar");
    let mut git = command::new("git");
    git.args(["archive", "--prefix=chart/", &format!("{commit}:packaging/helm/klamm")]);
    command::execute(git.arg("--output").arg(&archive))?;
    command::execute(command::new("tar").arg("-xf").arg(archive).current_dir(&directory))?;
    Ok(directory)
}

fn install_programs(options: &Options) -> Result<PathBuf> {
    match &options.programs {
        Some(directory) => absolute(directory),
        None => Ok(programs::install_conda_packages("kubernetes", &CONDA_PACKAGES)?.join("bin")),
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

fn logs() -> PathBuf {
    target().join("xtask/kubernetes")
}

fn inputs() -> PathBuf {
    logs().join("inputs")
}

const HARNESS: &str = "klamm-kubernetes-check";
/// The only scenario that needs the previous release.
const UPGRADE_SCENARIO: &str = "lifecycle";
const CONDA_PACKAGES: [&str; 6] = [
    "kubernetes-helm=4.2",
    "kubernetes-server=1.34",
    "kubernetes-node=1.34",
    "kubernetes-client=1.34",
    "coredns",
    "etcd",
];
const DEBIAN_PACKAGES: [&str; 3] = ["containerd", "runc", "containernetworking-plugins"];
/// The directories over which the harness mounts empty file systems.
const HIDDEN_DIRECTORIES: [&str; 3] = ["/run", "/var/lib", "/var/log"];
/// Paths in the harness's temporary file system.
const VARIABLES: [(&str, &str); 3] = [
    ("HOME", "/run/check"),
    ("KUBECONFIG", "/run/check/kubeconfig"),
    ("TMPDIR", "/run/check"),
];
const SYSTEM_PATH: [&str; 4] = ["/usr/sbin", "/usr/bin", "/sbin", "/bin"];
