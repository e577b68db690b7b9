//! The external tools that cases need. They are installed from package registries on first use and cached under `target/compat`.

pub(crate) mod apache_kafka;
mod chromium;
mod confluent_kafka;
mod go_clients;
mod java_clients;
pub(crate) mod kafka_suite;
mod kafkajs;
pub(crate) mod kerberos;
pub(crate) mod keycloak;
pub(crate) mod klamm;
pub(crate) mod object_stores;
pub(crate) mod previous_klamm;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};

use crate::program::Program;
use crate::{program, slot};

pub(crate) use java_clients::JavaClient;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Tool {
    /// Server and tools of Apache Kafka, from Maven Central.
    ApacheKafka,
    /// Programs that use Apache Kafka's clients and Kafka Streams, compiled locally.
    JavaClients,
    /// Apache Kafka's compiled integration tests, from Maven Central, and the code that runs them against Klamm.
    KafkaSuite,
    /// Debian's kcat, which uses librdkafka.
    Kcat,
    /// A key distribution center.
    Kerberos,
    /// Python's confluent-kafka from PyPI, which uses a newer librdkafka.
    ConfluentKafka,
    /// Go's franz-go, from the module proxy.
    FranzGo,
    /// Go's sarama, from the module proxy.
    Sarama,
    /// Segment's kafka-go, from the Go module proxy.
    KafkaGo,
    /// JavaScript's kafkajs, from npm.
    Kafkajs,
    /// Debian's Chromium, with Playwright and axe-core from npm.
    Chromium,
    /// An OpenID Connect provider, from Maven Central.
    Keycloak,
    /// Debian's Prometheus, with promtool.
    Prometheus,
    /// An S3 server, from conda-forge.
    SeaweedFs,
    /// An emulator of Azure Blob Storage, from npm.
    Azurite,
    /// The remote storage manager of Apache Kafka's own tests, from Maven Central.
    LocalTieredStorage,
    /// Debian's nftables, which drops packets.
    Nftables,
    /// Debian's VDE switch and wirefilter, which delay packets on kernels without netem.
    Wirefilter,
    /// The previous release of Klamm, built from the git history.
    PreviousKlamm,
}

impl Tool {
    /// Installs the tool unless it is already installed.
    pub(crate) fn install(self) -> Result<()> {
        // A build of Klamm takes too long to block the cases of other slots.
        let is_build = matches!(self, Self::PreviousKlamm);
        let _lock = (!is_build).then(|| slot::lock(slot::INSTALLATION)).transpose()?;
        let installed = match self {
            Self::ApacheKafka => apache_kafka::install(),
            Self::JavaClients => java_clients::install(),
            Self::KafkaSuite => kafka_suite::install(),
            Self::Kcat => require("kcat", "kcat"),
            Self::Kerberos => kerberos::install(),
            Self::ConfluentKafka => confluent_kafka::install(),
            Self::FranzGo => go_clients::install("franz-go"),
            Self::Sarama => go_clients::install("sarama"),
            Self::KafkaGo => go_clients::install("kafka-go"),
            Self::Kafkajs => kafkajs::install(),
            Self::Chromium => chromium::install(),
            Self::Keycloak => keycloak::install(),
            // Older Debian releases ship both programs in one package.
            Self::Prometheus => require("prometheus", "prometheus").and_then(|()| require("promtool", "promtool")),
            Self::SeaweedFs => object_stores::install_seaweedfs(),
            Self::Azurite => object_stores::install_azurite(),
            Self::LocalTieredStorage => object_stores::install_local_tiered_storage(),
            Self::PreviousKlamm => previous_klamm::install(),
            Self::Nftables => require("nft", "nftables"),
            Self::Wirefilter => {
                require("vde_switch", "vde-switch").and_then(|()| require("wirefilter", "vde-wirefilter"))
            }
        };
        installed.with_context(|| format!("cannot install {self:?}"))
    }
}

/// Returns the directory of the commands that scenarios use, with one script per tool.
pub(crate) fn commands() -> PathBuf {
    slot::directory("bin")
}

/// Writes a script that scenarios call by `name`.
fn write_command(name: &str, line: &str) -> Result<()> {
    program::write_script(
        &commands().join(name),
        &format!("#!/usr/bin/env bash\nexec {line} \"$@\"\n"),
    )
}

/// Ensures that a program is on the `PATH`. As root on Debian, installs its package; otherwise fails with installation
/// instructions.
pub(crate) fn require(program: &str, package: &str) -> Result<()> {
    let present = || {
        let path = std::env::var_os("PATH").unwrap_or_default();
        std::env::split_paths(&path).any(|directory| directory.join(program).is_file())
    };
    if !present() {
        install_package(package)?;
    }
    if !present() {
        bail!("`{program}` is missing; install it (Debian: apt-get install {package})");
    }
    Ok(())
}

fn require_jdk() -> Result<()> {
    require_release("javac", "a JDK", 25)
}

fn require_node() -> Result<()> {
    require_release("node", "Node.js", 26)
}

/// Ensures that a program has at least this major version. Debian's packages of these programs are too old to install.
fn require_release(program: &str, name: &str, oldest: u32) -> Result<()> {
    let remedy = format!("install {name} of release {oldest} or later, and put it on the PATH");
    let output = Command::new(program).arg("--version").output();
    let output = output.with_context(|| format!("cannot run `{program}`; {remedy}"))?;
    let version = String::from_utf8_lossy(&output.stdout);
    ensure!(
        major_version(&version) >= Some(oldest),
        "`{program} --version` prints `{}`; {remedy}",
        version.trim()
    );
    Ok(())
}

fn major_version(text: &str) -> Option<u32> {
    let mut numbers = text.split(|character: char| !character.is_ascii_digit());
    numbers.find_map(|number| number.parse().ok())
}

/// Installs a Debian package. Does nothing unless the user is root and `apt-get` exists.
fn install_package(package: &str) -> Result<()> {
    let apt = Path::new("/usr/bin/apt-get");
    if apt.is_file() && rustix::process::getuid().is_root() {
        eprintln!("compat: installing Debian's {package}");
        let noninteractive = |arguments: &[&str]| {
            Program::new(apt, arguments)
                .variable("DEBIAN_FRONTEND", "noninteractive")
                .run_installer()
        };
        noninteractive(&["update", "-q"])?;
        noninteractive(&["install", "-y", "-q", "--no-install-recommends", package])?;
    }
    Ok(())
}

/// Returns the Maven command that copies the dependencies of `pom` to `directory`.
fn copy_dependencies(pom: &Path, directory: &Path) -> Program {
    let output = format!("-DoutputDirectory={}", directory.display());
    let maven = Program::new("mvn", &["-B", "-q", "-f", &pom.display().to_string()]);
    maven.arguments(&["dependency:copy-dependencies", &output])
}

/// Installs the packages from the `package-lock.json` of `sources` into `home`, and returns the `node_modules` path.
fn node_packages(sources: &Path, home: &Path) -> Result<PathBuf> {
    require_node()?;
    let manifest = fs::read_to_string(sources.join("package.json"))?;
    let lock = fs::read_to_string(sources.join("package-lock.json"))?;
    install_once(&home.join("installed"), &format!("{manifest}{lock}"), || {
        eprintln!("compat: fetching packages from npm");
        fs::write(home.join("package.json"), &manifest)?;
        fs::write(home.join("package-lock.json"), &lock)?;
        Program::new("npm", &["ci", "--silent", "--ignore-scripts"])
            .directory(home)
            .run_installer()
    })?;
    Ok(home.join("node_modules"))
}

/// Runs `install` unless an earlier installation used the same `inputs`. The file `stamp` records the inputs of the last
/// installation.
fn install_once(stamp: &Path, inputs: &str, install: impl FnOnce() -> Result<()>) -> Result<()> {
    if fs::read_to_string(stamp).is_ok_and(|previous_inputs| previous_inputs == inputs) {
        return Ok(());
    }
    if let Some(parent) = stamp.parent() {
        fs::create_dir_all(parent)?;
    }
    install()?;
    fs::write(stamp, inputs).with_context(|| format!("write {}", stamp.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_major_version_is_the_first_number() {
        assert_eq!(major_version("javac 25.0.3\n"), Some(25));
        assert_eq!(major_version("v26.15.1\n"), Some(26));
        assert_eq!(major_version(""), None);
    }
}
