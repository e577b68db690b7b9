//! `cargo xtask kubernetes-check`: builds `testkit/kubernetes-check`, obtains the programs that it needs, and runs it in new
//! network, mount and PID namespaces. The logs and the unpacked image remain in `target/xtask/kubernetes`.

use std::fs;
use std::path::{Path, PathBuf};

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
    /// A directory with helm, etcd, kube-apiserver and kube-controller-manager, instead of an installation by micromamba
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
    for program in ["curl", "ip", "nsenter", "openssl", "unshare"] {
        ensure!(command::exists(program), "this check needs {program} on the PATH");
    }
    if logs().exists() {
        fs::remove_dir_all(logs())?;
    }
    fs::create_dir_all(logs())?;
    variant::build_harnesses(&[HARNESS])?;
    let mut isolated = command::new("unshare");
    isolated.args(["--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]);
    isolated.arg(Variant::Harness.binary(HARNESS));
    isolated.arg("--logs").arg(logs());
    isolated.arg("--programs").arg(install_programs(options)?);
    if options.packages {
        let image = logs().join("image");
        dist::unpack_image(&image)?;
        isolated.arg("--klamm").arg(image.join("opt/kafka/bin/klamm"));
        isolated.arg("--system").arg(image);
        isolated.arg("--chart").arg(dist::directory().join(dist::chart_name()));
        isolated.arg("--strimzi").arg(dist::directory().join("strimzi"));
    } else {
        isolated.arg("--klamm").arg(obtain_binary(options)?);
        isolated.args(["--system", "/", "--chart", "packaging/helm/klamm"]);
        isolated.arg("--strimzi").arg(root().join("packaging/strimzi"));
    }
    // Drop the caller's environment, which may name a proxy or a real cluster.
    isolated.env_clear().env("PATH", SYSTEM_PATH);
    command::execute(isolated.args(&options.words)).with_context(|| format!("the logs are in {}", logs().display()))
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

fn logs() -> PathBuf {
    target().join("xtask/kubernetes")
}

const HARNESS: &str = "klamm-kubernetes-check";
const PACKAGES: [&str; 3] = ["kubernetes-helm=4.2", "kubernetes-server=1.34", "etcd"];
const SYSTEM_PATH: &str = "/usr/sbin:/usr/bin:/sbin:/bin";
