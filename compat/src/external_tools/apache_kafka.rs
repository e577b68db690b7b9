//! Installs Apache Kafka from Maven Central, using the jars in `kafka/pom.xml`, and runs it without its shell scripts.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

use anyhow::{Context, Result, ensure};

use super::{install_once, kerberos, require, write_command};
use crate::node::{Implementation, Node};
use crate::program::{INSTALL_TIMEOUT, Program};
use crate::{identities, layout};

/// The JVM options. Test servers and tools are too short-lived for the optimizing compiler to pay off.
const SERVER_OPTIONS: &[&str] = &["-Xmx512M", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1"];
const TOOL_OPTIONS: &[&str] = &["-Xmx128M", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1"];

/// The scripts in Apache Kafka's `bin`, without `kafka-` and `.sh`, and their main classes.
const TOOLS: &[(&str, &str)] = &[
    ("acls", "org.apache.kafka.tools.AclCommand"),
    ("broker-api-versions", "org.apache.kafka.tools.BrokerApiVersionsCommand"),
    ("cluster", "org.apache.kafka.tools.ClusterTool"),
    ("configs", "kafka.admin.ConfigCommand"),
    ("console-consumer", "org.apache.kafka.tools.consumer.ConsoleConsumer"),
    ("console-producer", "org.apache.kafka.tools.ConsoleProducer"),
    (
        "console-share-consumer",
        "org.apache.kafka.tools.consumer.ConsoleShareConsumer",
    ),
    (
        "consumer-groups",
        "org.apache.kafka.tools.consumer.group.ConsumerGroupCommand",
    ),
    ("delegation-tokens", "org.apache.kafka.tools.DelegationTokenCommand"),
    ("delete-records", "org.apache.kafka.tools.DeleteRecordsCommand"),
    ("dump-log", "org.apache.kafka.tools.DumpLogSegments"),
    ("features", "org.apache.kafka.tools.FeatureCommand"),
    ("get-offsets", "org.apache.kafka.tools.GetOffsetShell"),
    ("groups", "org.apache.kafka.tools.GroupsCommand"),
    ("log-dirs", "org.apache.kafka.tools.LogDirsCommand"),
    (
        "reassign-partitions",
        "org.apache.kafka.tools.reassign.ReassignPartitionsCommand",
    ),
    ("metadata-quorum", "org.apache.kafka.tools.MetadataQuorumCommand"),
    ("metadata-shell", "org.apache.kafka.shell.MetadataShell"),
    ("producer-perf-test", "org.apache.kafka.tools.ProducerPerformance"),
    (
        "share-consumer-perf-test",
        "org.apache.kafka.tools.ShareConsumerPerformance",
    ),
    (
        "share-groups",
        "org.apache.kafka.tools.consumer.group.ShareGroupCommand",
    ),
    ("storage", "kafka.tools.StorageTool"),
    ("streams-application-reset", "org.apache.kafka.tools.StreamsResetter"),
    ("streams-groups", "org.apache.kafka.tools.streams.StreamsGroupCommand"),
    ("topics", "org.apache.kafka.tools.TopicCommand"),
    ("transactions", "org.apache.kafka.tools.TransactionsCommand"),
    ("verifiable-consumer", "org.apache.kafka.tools.VerifiableConsumer"),
    ("verifiable-producer", "org.apache.kafka.tools.VerifiableProducer"),
    (
        "verifiable-share-consumer",
        "org.apache.kafka.tools.VerifiableShareConsumer",
    ),
];

/// The releases that [`select_version`] accepts.
pub(crate) const VERSIONS: [&str; 2] = ["4.3.1", NEWEST];
pub(crate) const NEWEST: &str = "4.4.0";

static VERSION: OnceLock<String> = OnceLock::new();

/// Selects the release for this run. Call it before any other function of this module.
pub(crate) fn select_version(version: &str) {
    VERSION.get_or_init(|| version.to_owned());
}

pub(super) fn version() -> &'static str {
    VERSION.get().map_or(VERSIONS[0], String::as_str)
}

pub(crate) fn is_newest() -> bool {
    version() == NEWEST
}

/// Returns a tool's main class in the selected release. Kafka 4.4 moved `ConfigCommand` to another package.
fn class(name: &'static str) -> &'static str {
    match name {
        "kafka.admin.ConfigCommand" if version() != VERSIONS[0] => "org.apache.kafka.tools.ConfigCommand",
        name => name,
    }
}

pub(super) fn install() -> Result<()> {
    require("java", "default-jdk-headless")?;
    let pom = layout::sources("kafka/pom.xml");
    let inputs = fs::read_to_string(&pom).with_context(|| format!("read {}", pom.display()))?;
    let home = home();
    install_once(&home.join("installed"), &inputs, || {
        require("mvn", "maven")?;
        eprintln!("compat: fetching Apache Kafka from Maven Central");
        let output = format!("-DoutputDirectory={}", home.join("libs").display());
        let version = format!("-Dkafka.version={}", version());
        let pom = pom.display().to_string();
        let goal = [
            "-B",
            "-q",
            "-f",
            &pom,
            "dependency:copy-dependencies",
            &output,
            &version,
            "-DincludeScope=runtime",
        ];
        Program::new("mvn", &goal).timeout(INSTALL_TIMEOUT).run_checked()?;
        // The class data sharing archive becomes invalid when the jars change.
        if class_archive().exists() {
            fs::remove_file(class_archive())?;
        }
        Ok(())
    })?;
    write_if_changed(&home.join("server.yaml"), &log4j("SYSTEM_OUT", "INFO"))?;
    // Suppress the tools' logging, which contains timestamps and stack traces, because their output is compared.
    write_if_changed(&home.join("tools.yaml"), &log4j("SYSTEM_ERR", "FATAL"))?;
    archive_classes()?;
    for (name, class) in TOOLS {
        let options = quoted(tool_options());
        write_command(
            &format!("kafka-{name}"),
            &format!("java {options}{}", self::class(class)),
        )?;
    }
    Ok(())
}

/// Writes `text` to the file only if the content differs, because a JVM of a concurrent test run may be reading the file.
fn write_if_changed(path: &Path, text: &str) -> Result<()> {
    if fs::read_to_string(path).is_ok_and(|current| current == text) {
        return Ok(());
    }
    fs::write(path, text).with_context(|| format!("write {}", path.display()))
}

/// Runs a server once to create a class data sharing archive, which halves the startup work of later JVMs.
fn archive_classes() -> Result<()> {
    if class_archive().exists() {
        return Ok(());
    }
    let directory = tempfile::tempdir()?;
    Node::create(Implementation::Kafka, directory.path())?.stop()?;
    ensure!(
        class_archive().exists(),
        "the JVM wrote no {}",
        class_archive().display()
    );
    Ok(())
}

/// Returns the program that runs one of Apache Kafka's tools.
pub(crate) fn tool(name: &str, arguments: &[&str]) -> Result<Program> {
    let (_, class) = TOOLS
        .iter()
        .find(|(known, _)| *known == name)
        .with_context(|| format!("no tool {name}"))?;
    let options = tool_options();
    let mut all: Vec<&str> = options.iter().map(String::as_str).collect();
    all.push(self::class(class));
    all.extend(arguments);
    Ok(Program::new("java", &all))
}

/// Returns the command that starts the server with a properties file.
pub(crate) fn server(properties: &Path) -> Result<Command> {
    let mut command = Command::new("java");
    command.args(SERVER_OPTIONS).args(class_path("server.yaml"));
    if !class_archive().exists() {
        command.arg(format!("-XX:ArchiveClassesAtExit={}", class_archive().display()));
    }
    command.arg("kafka.Kafka").arg(properties);
    Ok(command)
}

/// Runs `Facts.java`, which prints information from the jars to stdout.
pub(crate) fn print_facts(kind: &str) -> Result<()> {
    install()?;
    let mut command = Command::new("java");
    command.args(SERVER_OPTIONS).args(class_path("tools.yaml"));
    let status = command.arg(layout::sources("kafka/Facts.java")).arg(kind).status();
    ensure!(status.context("start java")?.success(), "Facts.java failed");
    Ok(())
}

fn tool_options() -> Vec<String> {
    let base_options = TOOL_OPTIONS.iter().map(|option| (*option).to_owned());
    base_options.chain(class_path("tools.yaml")).collect()
}

/// Returns the JVM options for a client program. `class_path` is placed after Kafka's jars, because the class data sharing
/// archive requires that order.
pub(super) fn client_options(class_path: &str) -> String {
    let jars = class_path_of_jars();
    let options = tool_options().into_iter().map(|option| {
        if option == jars {
            format!("{option}:{class_path}")
        } else {
            option
        }
    });
    quoted(options)
}

/// Quotes the options for a shell, so that Java and not the shell expands the asterisk in the class path.
fn quoted(options: impl IntoIterator<Item = String>) -> String {
    options.into_iter().map(|option| format!("'{option}' ")).collect()
}

pub(super) fn class_path_of_jars() -> String {
    home().join("libs/*").display().to_string()
}

fn class_path(logging: &str) -> Vec<String> {
    let mut options = vec![
        format!("-Dlog4j2.configurationFile={}", home().join(logging).display()),
        "-cp".to_owned(),
        class_path_of_jars(),
        identities::java_option(),
        kerberos::java_option(),
    ];
    if class_archive().exists() {
        // Disable JVM logging, because messages about the archive would mix with the tools' output.
        let archive = format!("-XX:SharedArchiveFile={}", class_archive().display());
        options.extend([archive, "-Xlog:disable".to_owned()]);
    }
    options
}

fn class_archive() -> PathBuf {
    home().join("classes.jsa")
}

/// Returns the directory with the selected release's jars and related files.
pub(super) fn home() -> PathBuf {
    match version() {
        first if first == VERSIONS[0] => layout::cache("apache-kafka"),
        other => layout::cache(&format!("apache-kafka-{other}")),
    }
}

fn log4j(target: &str, level: &str) -> String {
    format!(
        "Configuration:\n  Appenders:\n    Console: {{name: C, target: {target}, PatternLayout: {{pattern: \"[%d] %p %m (%c)%n\"}}}}\n  \
         Loggers:\n    Root: {{level: {level}, AppenderRef: [{{ref: C}}]}}\n"
    )
}
