//! Installs Apache Kafka from Maven Central, using the jars in `kafka/pom.xml`, and runs it without its shell scripts.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

use anyhow::{Context, Result, ensure};

use super::{copy_dependencies, install_once, kerberos, require, require_jdk, write_command};
use crate::node::{Implementation, Node};
use crate::program::Program;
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

/// The releases whose output the scenarios record.
pub(crate) const VERSIONS: [&str; 2] = ["4.3.1", NEWEST];
pub(crate) const NEWEST: &str = "4.4.0";
/// The releases that run only the migration cases.
pub(crate) const OLDER_VERSIONS: [&str; 8] = ["3.3.2", "3.6.2", "3.7.2", "3.8.1", "3.9.1", "4.0.0", "4.1.1", "4.2.0"];

/// The Maven properties that select the logging library of Kafka 3.x.
const RELOAD4J: &[&str] = &[
    "-Dlogger.group=org.slf4j",
    "-Dlogger.artifact=slf4j-reload4j",
    "-Dlogger.version=1.7.36",
];

/// A major and a minor version number.
pub(crate) type Release = (u8, u8);

static VERSION: OnceLock<String> = OnceLock::new();

/// Selects the release for this run. Call it before any other function of this module.
pub(crate) fn select_version(version: &str) {
    VERSION.get_or_init(|| version.to_owned());
}

pub(crate) fn version() -> &'static str {
    VERSION.get().map_or(VERSIONS[0], String::as_str)
}

pub(crate) fn release() -> Release {
    let mut numbers = version().split('.').filter_map(|number| number.parse::<u8>().ok());
    (numbers.next().unwrap_or_default(), numbers.next().unwrap_or_default())
}

pub(crate) fn is_kafka_3() -> bool {
    release() < (4, 0)
}

/// Returns whether the selected release supports `kraft.version` 1 (KIP-853).
pub(crate) fn has_dynamic_quorum() -> bool {
    release() >= (3, 9)
}

pub(crate) fn is_newest() -> bool {
    version() == NEWEST
}

/// Returns a tool's main class in the selected release. Releases before 3.9 run only `storage` and `dump-log`.
fn class(name: &'static str) -> &'static str {
    match name {
        "kafka.admin.ConfigCommand" if is_newest() => "org.apache.kafka.tools.ConfigCommand",
        "org.apache.kafka.tools.DumpLogSegments" if release() < (4, 3) => "kafka.tools.DumpLogSegments",
        name => name,
    }
}

pub(super) fn install() -> Result<()> {
    require_jdk()?;
    let pom = layout::sources("kafka/pom.xml");
    let inputs = fs::read_to_string(&pom).with_context(|| format!("read {}", pom.display()))?;
    let home = home();
    install_once(&home.join("installed"), &inputs, || {
        require("mvn", "maven")?;
        eprintln!("compat: fetching Apache Kafka from Maven Central");
        let version = format!("-Dkafka.version={}", version());
        let logger = if is_kafka_3() { RELOAD4J } else { &[] };
        copy_dependencies(&pom, &home.join("libs"))
            .arguments(&[&version, "-DincludeScope=runtime"])
            .arguments(logger)
            .run_installer()?;
        // The class data sharing archive becomes invalid when the jars change.
        if class_archive().exists() {
            fs::remove_file(class_archive())?;
        }
        Ok(())
    })?;
    write_if_changed(&log4j_path("server"), &log4j("out", "INFO"))?;
    // Suppress the tools' logging, which contains timestamps and stack traces, because their output is compared.
    write_if_changed(&log4j_path("tools"), &log4j("err", "FATAL"))?;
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
    command.args(SERVER_OPTIONS).args(class_path("server"));
    if !class_archive().exists() {
        command.arg(format!("-XX:ArchiveClassesAtExit={}", class_archive().display()));
    }
    command.arg("kafka.Kafka").arg(properties);
    Ok(command)
}

/// Returns the command that starts the ZooKeeper server of Kafka 3.x with a properties file.
pub(crate) fn zookeeper(properties: &Path) -> Command {
    let mut command = Command::new("java");
    command.args(TOOL_OPTIONS).args(class_path("server"));
    command.arg("-Dzookeeper.admin.enableServer=false");
    command.arg("org.apache.zookeeper.server.quorum.QuorumPeerMain");
    command.arg(properties);
    command
}

/// Runs `Facts.java`, which prints information from the jars to stdout.
pub(crate) fn print_facts(kind: &str) -> Result<()> {
    super::Tool::ApacheKafka.install()?;
    let mut command = Command::new("java");
    command.args(SERVER_OPTIONS).args(class_path("tools"));
    let status = command.arg(layout::sources("kafka/Facts.java")).arg(kind).status();
    ensure!(status.context("start java")?.success(), "Facts.java failed");
    Ok(())
}

fn tool_options() -> Vec<String> {
    let base_options = TOOL_OPTIONS.iter().map(|option| (*option).to_owned());
    base_options.chain(class_path("tools")).collect()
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
    let prefix = if is_kafka_3() {
        "-Dlog4j.configuration=file:"
    } else {
        "-Dlog4j2.configurationFile="
    };
    let mut options = vec![
        format!("{prefix}{}", log4j_path(logging).display()),
        "-cp".to_owned(),
        class_path_of_jars(),
        identities::java_option(),
        kerberos::java_option(),
        // Without these options, the JVM warns about the compression libraries on stderr.
        "--enable-native-access=ALL-UNNAMED".to_owned(),
        "--sun-misc-unsafe-memory-access=allow".to_owned(),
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

fn log4j_path(name: &str) -> PathBuf {
    let extension = if is_kafka_3() { "properties" } else { "yaml" };
    home().join(format!("{name}.{extension}"))
}

/// Returns a logging configuration for the selected release. `stream` is `out` or `err`.
fn log4j(stream: &str, level: &str) -> String {
    if is_kafka_3() {
        return format!(
            "log4j.rootLogger={level}, C\nlog4j.appender.C=org.apache.log4j.ConsoleAppender\n\
             log4j.appender.C.Target=System.{stream}\nlog4j.appender.C.layout=org.apache.log4j.PatternLayout\n\
             log4j.appender.C.layout.ConversionPattern=[%d] %p %m (%c)%n\n"
        );
    }
    let target = format!("SYSTEM_{}", stream.to_uppercase());
    format!(
        "Configuration:\n  Appenders:\n    Console: {{name: C, target: {target}, PatternLayout: {{pattern: \"[%d] %p %m (%c)%n\"}}}}\n  \
         Loggers:\n    Root: {{level: {level}, AppenderRef: [{{ref: C}}]}}\n"
    )
}
