//! Builds the Java programs that use Apache Kafka's clients and Kafka Streams. Scenarios run them as `java-client CLASS`.

use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::process::{ChildStdin, ChildStdout, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use klamm_testkit::Process;

use super::{apache_kafka, commands, copy_dependencies, install_once, require, write_command};
use crate::layout;
use crate::program::Program;

const NAME: &str = "java-client";
const SOURCES: [&str; 16] = [
    "CertificateMatrix.java",
    "Clients.java",
    "Copy.java",
    "Der.java",
    "History.java",
    "HistoryConsumers.java",
    "HistoryProducers.java",
    "LineProducer.java",
    "MatrixCase.java",
    "Members.java",
    "Shares.java",
    "Streams.java",
    "TestCertificate.java",
    "Transactions.java",
    "Waves.java",
    "WordCount.java",
];

pub(super) fn install() -> Result<()> {
    apache_kafka::install()?;
    let sources = layout::sources("clients/java");
    let home = apache_kafka::home().join("clients");
    let libraries = home.join("libs");
    let classes = home.join("classes");
    let pom = sources.join("pom.xml");
    let inputs = fs::read_to_string(&pom).with_context(|| format!("read {}", pom.display()))?;
    install_once(&libraries.join("installed"), &inputs, || {
        require("mvn", "maven")?;
        eprintln!("compat: fetching Kafka Streams from Maven Central");
        // Copy only the Kafka Streams jar; its dependencies for in-memory stores are already installed.
        let version = format!("-Dkafka.version={}", apache_kafka::version());
        copy_dependencies(&pom, &libraries)
            .arguments(&["-DincludeArtifactIds=kafka-streams", &version])
            .run_installer()
    })?;

    let files = SOURCES.map(|name| sources.join(name).display().to_string());
    let texts: std::io::Result<String> = files.iter().map(fs::read_to_string).collect();
    let class_path = format!("{}/*", libraries.display());
    install_once(&classes.join("installed"), &texts?, || {
        let class_path = format!("{}:{class_path}", apache_kafka::class_path_of_jars());
        let options = ["-nowarn", "-d", &classes.display().to_string(), "-cp", &class_path];
        let files = files.each_ref().map(String::as_str);
        Program::new("javac", &options).arguments(&files).run_installer()
    })?;
    let options = apache_kafka::client_options(&format!("{class_path}:{}", classes.display()));
    write_command(NAME, &format!("java {options}"))
}

/// A Java client program that runs until it reads a line from stdin. It is killed on drop.
#[derive(Debug)]
pub(crate) struct JavaClient {
    child: Process,
    input: ChildStdin,
    output: BufReader<ChildStdout>,
}

impl JavaClient {
    pub(crate) fn start(arguments: &[&str]) -> Result<Self> {
        let mut command = Command::new(commands().join(NAME));
        let mut child = Process::spawn(command.args(arguments).stdin(Stdio::piped()).stdout(Stdio::piped()))?;
        Ok(Self {
            input: child.stdin.take().context("stdin")?,
            output: BufReader::new(child.stdout.take().context("stdout")?),
            child,
        })
    }

    /// Waits for the next line of output.
    pub(crate) fn next_line(&mut self) -> Result<String> {
        let mut line = String::new();
        self.output.read_line(&mut line)?;
        Ok(line.trim_end().to_owned())
    }

    /// Fails if the program has exited.
    pub(crate) fn check_alive(&mut self) -> Result<()> {
        ensure!(self.child.try_wait()?.is_none(), "the Java client exited unexpectedly");
        Ok(())
    }

    /// Sends the input line that makes the program exit, waits for the exit, and returns the program's remaining output.
    pub(crate) fn finish(mut self, timeout: Duration) -> Result<String> {
        writeln!(self.input)?;
        let status = self.child.wait_timeout(timeout)?;
        let status = status.context("the Java client did not exit in time")?;
        let mut rest = String::new();
        self.output.read_to_string(&mut rest)?;
        ensure!(status.success(), "the Java client failed ({status})\n{rest}");
        Ok(rest)
    }
}
