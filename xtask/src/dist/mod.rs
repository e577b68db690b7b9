//! `cargo xtask dist`: builds the release packages into `target/dist`.
//!
//! Every package of an architecture is derived from one directory tree, which is the content of the archive. The files in
//! the packages have the time of the last commit, so the same binary and Debian packages give the same checksums.

mod archive;
mod binary;
mod debian;
mod dependencies;
mod files;
mod go;
mod image;
mod licenses;
mod manual;
mod maven;
mod npm;
mod packages;
mod sbom;
mod toolchain;
mod wheel;

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use clap::ValueEnum;

use self::archive::ReleaseTree;
pub(crate) use self::binary::Architecture;
use self::binary::Binary;
pub(crate) use self::image::native_name as image_name;
pub(crate) use self::npm::declare_types;
pub(crate) use self::packages::{Packages, hash_packages, packaged_architectures};
pub(crate) use self::toolchain::Toolchain;
use crate::steps::Steps;
use crate::{checkout, command, lock, root, target};

const VERSION: &str = env!("CARGO_PKG_VERSION");
const CHECKSUMS: &str = "SHA256SUMS";
/// The name of the directory for intermediate files, and of its lock.
const STAGING: &str = "dist-staging";

#[derive(clap::Args)]
pub(crate) struct Options {
    /// Package this binary instead of building one; repeat the option for a second architecture
    #[arg(long, value_name = "FILE", conflicts_with = "arch")]
    binary: Vec<PathBuf>,
    /// The architectures to build [default: those whose Rust standard library is installed]
    #[arg(long, value_delimiter = ',')]
    arch: Vec<Architecture>,
    /// The packages to build in addition to the archive [default: all]
    #[arg(long, value_delimiter = ',', value_name = "PACKAGES")]
    only: Vec<Package>,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Package {
    Archive,
    Deb,
    Wheel,
    /// The JUnit extension and the jar of the binary
    Maven,
    /// The module for Node.js and the package of the binary
    Npm,
    Go,
    Image,
    /// The Helm chart and the Strimzi layer
    Kubernetes,
}

/// The properties that all packages of a run share.
struct Release {
    /// See [`describe_commit`].
    commit: String,
    /// The modification time of the packaged files, in seconds since the epoch.
    time: u64,
    /// The directory in which the packages are collected until all of them are built.
    output: PathBuf,
    /// The directory for intermediate files.
    staging: PathBuf,
}

pub(crate) fn run(options: &Options) -> Result<()> {
    Steps::run(|steps| run_steps(steps, options))
}

/// Returns the directory of the finished packages.
pub(crate) fn directory() -> PathBuf {
    target().join("dist")
}

/// Returns the file name of the packaged Helm chart.
pub(crate) fn chart_name() -> String {
    format!("klamm-{VERSION}.tgz")
}

/// Builds only the image of `binary`, and leaves the finished packages unchanged.
pub(crate) fn build_image(binary: &Path, output: &Path) -> Result<()> {
    let _lock = lock::acquire(STAGING)?;
    let release = Release::start()?;
    let binary = Binary::inspect(binary)?;
    image::build(&release, &binary, &ReleaseTree::build(&release, &binary)?)?;
    files::copy(&release.output.join(image_name()?), output)?;
    files::remove(&release.staging)
}

fn run_steps(steps: &mut Steps, options: &Options) -> Result<()> {
    let _lock = lock::acquire(STAGING)?;
    let release = Release::start()?;
    let is_selected = |package| options.only.is_empty() || options.only.contains(&package);
    if is_selected(Package::Kubernetes) {
        steps.require("Helm chart and Strimzi layer", || package_kubernetes(&release))?;
    }
    if is_selected(Package::Maven) {
        steps.require("JUnit extension", || maven::build_extension(&release))?;
    }
    if is_selected(Package::Npm) {
        steps.require("npm module", || npm::build_module(&release))?;
    }
    if is_selected(Package::Go) {
        steps.require("Go module", || go::build(&release))?;
    }
    for binary in obtain_binaries(steps, options, &release)? {
        let step = |name: &str| format!("{name} for {}", binary.architecture.name());
        let tree = steps.require(&step("archive"), || ReleaseTree::build(&release, &binary))?;
        if is_selected(Package::Deb) {
            steps.require(&step("Debian package"), || debian::build(&release, &binary, &tree))?;
        }
        if is_selected(Package::Wheel) {
            steps.require(&step("wheel"), || wheel::build(&release, &binary, &tree))?;
        }
        if is_selected(Package::Maven) {
            steps.require(&step("jar"), || maven::build_binary(&release, &binary, &tree))?;
        }
        if is_selected(Package::Npm) {
            steps.require(&step("npm package"), || npm::build_binary(&release, &binary, &tree))?;
        }
        if is_selected(Package::Image) {
            steps.require(&step("image"), || image::build(&release, &binary, &tree))?;
        }
    }
    steps.require("checksums", || {
        ensure!(
            describe_commit()? == release.commit,
            "the checkout has changed during the build; run it again"
        );
        release.finish()?;
        packages::record_origin(options.binary.is_empty().then_some(&release.commit))
    })
}

fn obtain_binaries(steps: &mut Steps, options: &Options, release: &Release) -> Result<Vec<Binary>> {
    let mut binaries: Vec<Binary> = Vec::new();
    for path in &options.binary {
        let binary = Binary::inspect(path)?;
        let is_repeated = binaries.iter().any(|other| other.architecture == binary.architecture);
        ensure!(
            !is_repeated,
            "--binary names two files for {}",
            binary.architecture.name()
        );
        if let Err(error) = binary.check_portable() {
            eprintln!("xtask: warning: {error}");
        }
        binaries.push(binary);
    }
    if !binaries.is_empty() {
        return Ok(binaries);
    }
    let selected = toolchain::select_architectures(&options.arch)?;
    for architecture in Architecture::ALL {
        let step = format!("binary for {}", architecture.name());
        if !selected.contains(&architecture) {
            steps.skip(&step);
            continue;
        }
        binaries.push(steps.require(&step, || {
            let path = Toolchain::install(architecture)?.build(&release.commit)?;
            let binary = Binary::inspect(&path)?;
            binary.check_portable()?;
            Ok(binary)
        })?);
    }
    Ok(binaries)
}

/// Packs the Helm chart as `helm package` does, and copies the build context of the Strimzi image.
fn package_kubernetes(release: &Release) -> Result<()> {
    let charts = release.staging.join("charts");
    files::copy_tracked("packaging/helm/klamm", &charts.join("klamm"))?;
    let chart = files::read(&charts.join("klamm/Chart.yaml"))?;
    let version = chart.lines().find_map(|line| line.strip_prefix("version:"));
    ensure!(
        version.is_some_and(|version| version.trim().trim_matches('"') == VERSION),
        "set the version in packaging/helm/klamm/Chart.yaml to {VERSION}"
    );
    files::pack(release, &charts, &["klamm"], &release.output.join(chart_name()))?;
    files::copy_tracked("packaging/strimzi", &release.output.join("strimzi"))
}

/// Returns the abbreviated commit, with the suffix `-dirty` if the checkout has uncommitted changes.
fn describe_commit() -> Result<String> {
    Ok(checkout::head()? + if checkout::is_clean()? { "" } else { "-dirty" })
}

impl Release {
    fn start() -> Result<Self> {
        let time = match std::env::var("SOURCE_DATE_EPOCH") {
            Ok(time) => time,
            Err(_) => checkout::git(&["log", "-1", "--format=%ct"])?,
        };
        let staging = target().join(STAGING);
        files::remove(&staging)?;
        let output = staging.join("output");
        fs::create_dir_all(&output)?;
        Ok(Self {
            commit: describe_commit()?,
            time: time.parse().context("SOURCE_DATE_EPOCH must be a number of seconds")?,
            output,
            staging,
        })
    }

    /// Formats the release's time in UTC with a format of `date`.
    fn format_time(&self, format: &str) -> Result<String> {
        let mut date = command::new("date");
        date.env("LC_ALL", "C")
            .args(["--utc", &format!("--date=@{}", self.time), format]);
        Ok(command::capture(&mut date)?.trim().to_owned())
    }

    /// Writes the checksums, and replaces the packages of the previous run with the new ones.
    fn finish(&self) -> Result<()> {
        let names = files::list(&self.output)?;
        let sums = command::capture(command::new("sha256sum").current_dir(&self.output).args(&names))?;
        files::write(&self.output.join(CHECKSUMS), &sums)?;
        // Remove only the listed files, because `cargo build --profile dist` writes to the same directory.
        let previous = fs::read_to_string(directory().join(CHECKSUMS)).unwrap_or_default();
        for (_, name) in previous.lines().filter_map(|line| line.split_once("  ")) {
            files::remove(&directory().join(name))?;
        }
        for name in names.iter().map(PathBuf::as_path).chain([Path::new(CHECKSUMS)]) {
            let path = directory().join(name);
            files::create_parent(&path)?;
            fs::rename(self.output.join(name), &path)?;
            let megabytes = path.metadata()?.len() as f64 / 1e6;
            eprintln!(
                "{megabytes:7.1} MB  {}",
                path.strip_prefix(root()).unwrap_or(&path).display()
            );
        }
        files::remove(&self.staging)
    }
}
