//! `klamm dev --fixture`: a temporary cluster for one test. The packages for Java, Node.js, Go and Python only run this
//! command, so all logic of a test fixture belongs here.
//!
//! This process supervises the nodes. It prints one line of JSON when the cluster is ready, and one for each request on its
//! standard input. It removes the cluster on a stop signal, at the end of its input, and when its parent exits.

mod cluster;
mod directory;
mod node;
mod readiness;
mod settings;

use std::collections::BTreeMap;
use std::io::{BufRead, Write};
use std::os::unix::process::parent_id;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, bail};
use klamm_io::{block_on, time};
use serde_json::{Value, json};
use tokio::sync::mpsc;

use self::cluster::Cluster;
use self::readiness::Topic;
use crate::stop_signals::StopSignals;

#[derive(clap::Args, Debug)]
#[command(next_help_heading = "Test fixtures")]
pub(crate) struct FixtureOptions {
    /// Use free ports and a temporary directory, print the addresses as JSON, and exit with the parent process
    #[arg(long = "fixture", id = "fixture")]
    #[arg(conflicts_with_all = ["listen", "console_port", "schema_registry_port", "log_to_stdout", "tiered", "mirror"])]
    pub(crate) is_enabled: bool,
    /// Create this topic; can be repeated
    #[arg(long = "topic", value_name = "NAME[:PARTITIONS]", requires = "fixture", value_parser = Topic::parse)]
    topics: Vec<Topic>,
    /// Create the topics of groups and transactions at their first use, which the client must retry
    #[arg(long, requires = "fixture")]
    no_internal_topics: bool,
    /// Start no node before a start request
    #[arg(long, requires = "fixture")]
    stopped: bool,
    /// The time limit for starting or stopping nodes
    #[arg(long, value_name = "MS", default_value_t = 60_000, requires = "fixture")]
    timeout_ms: u32,
}

/// The options that a fixture shares with other runs of `klamm dev`.
pub(crate) struct SharedOptions<'a> {
    pub(crate) nodes_count: u16,
    /// The directory to use and keep, or `None` for a temporary one.
    pub(crate) data_dir: Option<&'a Path>,
    pub(crate) has_registry: bool,
    pub(crate) overrides: &'a [(String, String)],
}

/// A line of the standard input. A request without a node applies to all nodes.
#[derive(Debug, serde::Deserialize)]
#[serde(tag = "command", rename_all = "lowercase", deny_unknown_fields)]
enum Request {
    Start {
        node: Option<u16>,
        /// Replaces the `--override` options, for this start and later ones.
        settings: Option<BTreeMap<String, String>>,
    },
    Stop {
        node: Option<u16>,
    },
    Kill {
        node: Option<u16>,
    },
    Status {},
    Log {
        /// The number of last lines of each node.
        lines: Option<usize>,
    },
}

pub(crate) fn run(options: &FixtureOptions, shared: &SharedOptions<'_>) -> anyhow::Result<()> {
    let parent = parent_id();
    // Leave the parent's process group, so that this process can clean up after a SIGKILL to that group. The call fails
    // for a command of an interactive shell, which already has its own group.
    let _ = rustix::process::setsid();
    block_on(async {
        let mut signals = StopSignals::listen()?;
        let mut cluster = Cluster::new(options, shared)?;
        let outcome = tokio::select! {
            biased;
            () = signals.recv() => Ok(()),
            () = wait_for_parent_exit(parent) => Ok(()),
            outcome = Box::pin(serve(&mut cluster, options.stopped)) => outcome,
        };
        outcome.and(cluster.close().await)
    })?
}

/// Starts the cluster, and handles requests until the input ends.
async fn serve(cluster: &mut Cluster, is_stopped: bool) -> anyhow::Result<()> {
    if !is_stopped {
        cluster.start(None, None).await?;
    }
    respond(&cluster.describe())?;
    let mut lines = read_lines()?;
    while let Some(line) = lines.recv().await {
        let response = handle(cluster, &line.context("cannot read a request")?).await;
        respond(&response.unwrap_or_else(|error| json!({ "error": format!("{error:#}") })))?;
    }
    Ok(())
}

async fn handle(cluster: &mut Cluster, line: &[u8]) -> anyhow::Result<Value> {
    match serde_json::from_slice(line) {
        Ok(Request::Start { node, settings }) => cluster.start(node, settings.map(Vec::from_iter)).await?,
        Ok(Request::Stop { node }) => cluster.stop(node).await?,
        Ok(Request::Kill { node }) => cluster.kill(node)?,
        Ok(Request::Status {}) => {}
        Ok(Request::Log { lines }) => return Ok(json!({ "log": cluster.read_logs(lines.unwrap_or(usize::MAX)) })),
        Err(error) => bail!(r#"invalid request: {error}. Send one line, such as {{"command":"kill","node":1}}."#),
    }
    Ok(cluster.describe())
}

fn respond(response: &Value) -> anyhow::Result<()> {
    let line = format!("{response}\n");
    let written = std::io::stdout().write_all(line.as_bytes());
    written.context("cannot write to standard output")
}

/// Reads the standard input on its own thread, because the read cannot be canceled.
fn read_lines() -> std::io::Result<mpsc::Receiver<std::io::Result<Vec<u8>>>> {
    let (sender, receiver) = mpsc::channel(1);
    let forward = move || {
        std::io::stdin()
            .lock()
            .split(b'\n')
            .all(|line| sender.blocking_send(line).is_ok())
    };
    let thread = std::thread::Builder::new().name("klamm-requests".to_owned());
    thread.spawn(forward)?;
    Ok(receiver)
}

/// Polls the parent's ID. The end of the input is not enough, because a forked process can keep the pipe open. Linux's
/// parent-death signal does not work either, because it also fires when only the spawning thread exits.
async fn wait_for_parent_exit(parent: u32) {
    while parent_id() == parent {
        time::sleep(PARENT_POLL_INTERVAL).await;
    }
}

const PARENT_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The interval of the checks that delay a test.
const POLL_INTERVAL: Duration = Duration::from_millis(1);
