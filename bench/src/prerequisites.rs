//! Prepares the benchmark's prerequisites: the load generator, Apache Kafka's jars and the Python client.

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::{layout, program};

/// The timeout for installing a prerequisite. It is long because package registries can be slow.
const INSTALL_TIME_MAX: Duration = Duration::from_secs(600);

const CONFLUENT_KAFKA: &str = "confluent-kafka==2.16.2";

/// Builds the load generator and returns its path.
pub(crate) fn kload() -> Result<PathBuf> {
    let binary = layout::scratch("kload");
    let mut build = Command::new("go");
    build.args(["build", "-o"]).arg(&binary).arg(".");
    build.current_dir(layout::sources("kload"));
    program::output(&mut build, INSTALL_TIME_MAX).context("build bench/kload; it needs Go")?;
    Ok(binary)
}

pub(crate) fn klamm() -> Result<()> {
    let binary = layout::klamm();
    ensure!(
        binary.exists(),
        "{} is missing; `cargo xtask bench` builds it unless KLAMM_BINARY is set",
        binary.display()
    );
    Ok(())
}

/// Downloads the jars, unless they are already installed for the current `pom.xml`.
pub(crate) fn apache_kafka() -> Result<()> {
    let pom = layout::sources("kafka/pom.xml");
    let wanted = fs::read_to_string(&pom)?;
    let installed = kafka_home().join("installed.xml");
    if fs::read_to_string(&installed).is_ok_and(|contents| contents == wanted) {
        return Ok(());
    }
    fs::create_dir_all(kafka_home())?;
    let mut fetch = Command::new("mvn");
    fetch.args(["-B", "-q", "-f"]).arg(&pom);
    fetch.args(["dependency:copy-dependencies", "-DincludeScope=runtime"]);
    fetch.arg(format!("-DoutputDirectory={}", kafka_home().join("libs").display()));
    program::output(&mut fetch, INSTALL_TIME_MAX).context("fetch Apache Kafka; it needs Maven and a JDK")?;
    fs::write(kafka_home().join("log4j2.yaml"), LOG4J)?;
    fs::write(installed, wanted)?;
    Ok(())
}

/// Installs confluent-kafka in a virtual environment unless it is there, and returns that environment's interpreter.
pub(crate) fn confluent_kafka() -> Result<PathBuf> {
    let home = layout::scratch(&CONFLUENT_KAFKA.replace("==", "-"));
    let python = home.join("bin/python");
    let installed = home.join("installed");
    if !installed.exists() {
        let mut create = Command::new("python3");
        create.args(["-m", "venv"]).arg(&home);
        program::output(&mut create, INSTALL_TIME_MAX).context("create a virtual environment; it needs Python")?;
        let mut install = Command::new(&python);
        install.args(["-m", "pip", "install", "--only-binary=:all:", CONFLUENT_KAFKA]);
        program::output(&mut install, INSTALL_TIME_MAX).context("install confluent-kafka")?;
        fs::write(installed, "")?;
    }
    Ok(python)
}

/// Downloads the jar with Kafka's `LocalTieredStorage` for the installed release, and returns its directory.
pub(crate) fn local_tiered_storage() -> Result<PathBuf> {
    let jars = fs::read_dir(kafka_home().join("libs"))?
        .flatten()
        .map(|jar| jar.file_name());
    let mut versions = jars.filter_map(|name| {
        Some(
            name.to_str()?
                .strip_prefix("kafka-clients-")?
                .strip_suffix(".jar")?
                .to_owned(),
        )
    });
    let version = versions.next().context("Apache Kafka is not installed")?;
    let classifier = if version.starts_with("4.3.") {
        "test"
    } else {
        "test-fixtures"
    };
    let directory = kafka_home().join(format!("tiered-{version}"));
    if !directory.exists() {
        let mut fetch = Command::new("mvn");
        fetch.args(["-B", "-q", "dependency:copy"]).current_dir(kafka_home());
        fetch.arg(format!(
            "-Dartifact=org.apache.kafka:kafka-storage:{version}:jar:{classifier}"
        ));
        fetch.arg(format!("-DoutputDirectory={}", directory.display()));
        program::output(&mut fetch, INSTALL_TIME_MAX).context("fetch LocalTieredStorage")?;
    }
    Ok(directory)
}

pub(crate) fn kafka_home() -> PathBuf {
    layout::scratch("apache-kafka")
}

/// Matches the Kafka distribution's logging: level INFO, one line per event.
const LOG4J: &str = r#"Configuration:
  Appenders:
    Console: {name: C, target: SYSTEM_OUT, PatternLayout: {pattern: "[%d] %p %m (%c)%n"}}
  Loggers:
    Root: {level: INFO, AppenderRef: [{ref: C}]}
"#;
