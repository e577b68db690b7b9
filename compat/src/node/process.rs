//! The commands and timeouts with which a node of either implementation is formatted, started and stopped.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::Result;
use klamm_testkit::NodeProcess;

use super::Implementation;
use crate::external_tools::{apache_kafka, kerberos};
use crate::program::Program;

/// The startup timeout, which allows for a JVM on a busy machine.
pub(super) const START_TIMEOUT: Duration = Duration::from_secs(180);
pub(super) const STOP_TIMEOUT: Duration = Duration::from_secs(60);

/// Formats a node's log directories with the implementation's own tool.
pub(super) fn format(
    implementation: Implementation,
    klamm_binary: &Path,
    cluster_id: &str,
    properties_path: &Path,
    options: &[&str],
) -> Result<()> {
    let tool = match implementation {
        Implementation::Kafka => apache_kafka::tool("storage", &[])?,
        Implementation::Klamm => Program::new(klamm_binary, &["storage"]),
    };
    tool.format_storage(cluster_id, properties_path, options)
}

/// Starts a node without waiting for it. `launcher` is a command line prefix.
pub(super) fn spawn(
    implementation: Implementation,
    klamm_binary: &Path,
    properties_path: &Path,
    log_path: &Path,
    launcher: &[String],
) -> Result<NodeProcess> {
    let mut command = match implementation {
        Implementation::Kafka => apache_kafka::server(properties_path)?,
        Implementation::Klamm => {
            let mut command = Command::new(klamm_binary);
            command.arg("server").arg(properties_path);
            command
        }
    };
    if let [program, arguments @ ..] = launcher {
        let server = std::mem::replace(&mut command, Command::new(program));
        command
            .args(arguments)
            .arg(server.get_program())
            .args(server.get_args());
    }
    command.env("KRB5_CONFIG", kerberos::configuration());
    NodeProcess::spawn(implementation, &mut command, log_path)
}
