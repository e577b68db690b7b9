//! Installs what tiered storage runs against: SeaweedFS for S3, Azurite for Azure, and Apache Kafka's `LocalTieredStorage`.

use std::fs;
use std::path::PathBuf;

use anyhow::Result;

use super::{apache_kafka, install_once, require};
use crate::layout;
use crate::program::Program;

const SEAWEEDFS: &str = "seaweedfs=4.18";
const AZURITE: &str = "azurite@3.38.0";

pub(super) fn install_seaweedfs() -> Result<()> {
    require("curl", "curl")?;
    let home = layout::cache("seaweedfs");
    install_once(&home.join("installed"), SEAWEEDFS, || {
        eprintln!("compat: fetching SeaweedFS from conda-forge with micromamba");
        let prefix = home.join("env").display().to_string();
        let create = [
            "create",
            "-y",
            "-q",
            "--override-channels",
            "-c",
            "conda-forge",
            "-p",
            &prefix,
            SEAWEEDFS,
        ];
        Program::new("micromamba", &create).run_installer()
    })
}

pub(crate) fn seaweedfs() -> PathBuf {
    layout::cache("seaweedfs").join("env/bin/weed")
}

pub(super) fn install_azurite() -> Result<()> {
    super::require_node()?;
    let home = layout::cache("azurite");
    install_once(&home.join("installed"), AZURITE, || {
        eprintln!("compat: fetching Azurite from npm");
        fs::write(home.join("package.json"), "{}")?;
        let npm = Program::new(
            "npm",
            &["install", "--silent", "--ignore-scripts", "--no-audit", AZURITE],
        );
        npm.directory(&home).run_installer()
    })
}

pub(crate) fn azurite() -> PathBuf {
    layout::cache("azurite").join("node_modules/.bin/azurite-blob")
}

pub(super) fn install_local_tiered_storage() -> Result<()> {
    let classifier = if apache_kafka::is_newest() {
        "test-fixtures"
    } else {
        "test"
    };
    let artifact = format!(
        "-Dartifact=org.apache.kafka:kafka-storage:{}:jar:{classifier}",
        apache_kafka::version()
    );
    let home = local_tiered_storage();
    install_once(&home.join("installed"), &artifact, || {
        require("mvn", "maven")?;
        let output = format!("-DoutputDirectory={}", home.display());
        let maven = Program::new("mvn", &["-B", "-q", "dependency:copy", &artifact, &output]);
        maven.directory(&home).run_installer()
    })
}

/// Returns the directory with the jar that has `LocalTieredStorage`.
pub(crate) fn local_tiered_storage() -> PathBuf {
    apache_kafka::home().join("tiered")
}
