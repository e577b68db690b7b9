//! Runs the first steps of Apache Kafka's quickstart verbatim with the project's own `bin` and `config`.
//!
//! Only the log directory differs: the properties file is copied and its `log.dirs` replaced. The ports are unchanged,
//! so this case cannot run while another node listens on 9092.

use std::fs;
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use klamm_testkit::NodeProcess;

use crate::case::CaseContext;
use crate::program::Program;
use crate::{layout, slot};

const START_TIMEOUT: Duration = Duration::from_secs(30);
const STOP_TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) fn check(context: &CaseContext<'_>) -> Result<()> {
    let _ports = slot::lock(slot::DEFAULT_PORTS)?;
    for port in [9092, 9093] {
        let free = TcpListener::bind((Ipv4Addr::UNSPECIFIED, port));
        free.with_context(|| format!("port {port} of config/server.properties is in use"))?;
    }
    let distribution = Distribution::build(context.directory)?;
    distribution.shell(
        "KAFKA_CLUSTER_ID=$(bin/kafka-storage.sh random-uuid)\n\
         bin/kafka-storage.sh format --standalone --cluster-id $KAFKA_CLUSTER_ID --config config/server.properties",
    )?;
    let mut server = distribution.start("bin/kafka-server-start.sh config/server.properties")?;
    server.wait_until_ready(START_TIMEOUT, || {
        TcpStream::connect((Ipv4Addr::LOCALHOST, 9092)).is_ok()
    })?;
    let status =
        distribution.shell("bin/kafka-metadata-quorum.sh --bootstrap-controller localhost:9093 describe --status")?;
    ensure!(status.contains("LeaderId:               1\n"), "{status}");
    let created = distribution.shell(
        "bin/kafka-topics.sh --bootstrap-server localhost:9092 --create --topic test-topic --partitions 3 --replication-factor 1",
    )?;
    ensure!(created == "Created topic test-topic.\n", "{created}");
    let listed = distribution.shell("bin/kafka-topics.sh --bootstrap-server localhost:9092 --list")?;
    ensure!(listed == "test-topic\n", "{listed}");
    let described =
        distribution.shell("bin/kafka-topics.sh --bootstrap-server localhost:9092 --describe --topic test-topic")?;
    ensure!(described.starts_with("Topic: test-topic\tTopicId: "), "{described}");
    let read = distribution.shell("confluent-kafka-python -m walk_through localhost:9092 test-topic")?;
    ensure!(read.ends_with("read 1000 of 1000\n"), "{read}");
    server.stop(STOP_TIMEOUT)
}

/// A directory that looks like an unpacked distribution.
struct Distribution<'a> {
    directory: &'a Path,
}

impl<'a> Distribution<'a> {
    fn build(directory: &'a Path) -> Result<Self> {
        std::os::unix::fs::symlink(layout::project().join("bin"), directory.join("bin"))?;
        fs::create_dir(directory.join("config"))?;
        let properties = fs::read_to_string(layout::project().join("config/server.properties"))?;
        let log_dirs = format!("log.dirs={}", directory.join("logs").display());
        let replaced = properties.replace("log.dirs=/tmp/kraft-combined-logs", &log_dirs);
        ensure!(
            replaced != properties,
            "config/server.properties has an unexpected log.dirs"
        );
        fs::write(directory.join("config/server.properties"), replaced)?;
        Ok(Self { directory })
    }

    /// Runs shell commands and returns their stdout.
    fn shell(&self, commands: &str) -> Result<String> {
        let output = Program::new("bash", &["-e", "-c", commands])
            .directory(self.directory)
            .variable("PATH", path())
            .variable("KLAMM_BIN", layout::klamm())
            .run_checked()?;
        Ok(output.stdout)
    }

    /// Starts a server with a shell command.
    fn start(&self, command: &str) -> Result<NodeProcess> {
        let mut shell = Command::new("bash");
        shell.args(["-c", &format!("exec {command}")]);
        shell
            .current_dir(self.directory)
            .env("PATH", path())
            .env("KLAMM_BIN", layout::klamm());
        NodeProcess::spawn("the server", &mut shell, &self.directory.join("node.log"))
    }
}

/// Returns the `PATH` with the test's scripts appended.
fn path() -> String {
    let path = std::env::var("PATH").unwrap_or_default();
    format!("{}:{path}", crate::external_tools::commands().display())
}
