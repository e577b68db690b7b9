//! `klamm status`: reports the health of a cluster, waits for it, and decides whether a node can be stopped.
//!
//! Kafka has no such tool. It uses only Kafka's APIs, so it also works with Apache Kafka and mixed clusters. Without
//! current and complete metadata a verdict is unknown, so a script never continues because of missing information.

mod brokers;
mod gaps;
mod notes;
mod partitions;
mod probe;
mod quorum;
mod report;
mod screen;
mod verdict;

use std::time::Duration;

use klamm_client::{ClientConfig, ClientError, EndpointKind};
use klamm_config::Properties;
use klamm_io::time;

use self::report::{ClusterStatus, StopRequest};
use self::verdict::Verdict;
use crate::failure::{Failure, Outcome};
use crate::options::{Opt, Options, flag, integer, text};
use crate::terminal::{Terminal, printable};
use crate::{admin, client_properties, java, json_output, properties};

pub use probe::{ClusterProbe, ClusterSettings};

pub(crate) const OPTIONS: &[Opt] = &[
    text(
        "bootstrap-server",
        "HOST1:PORT1,...",
        "The brokers to connect to. (default: the selected profile, or localhost:9092)",
    ),
    text(
        "command-config",
        "config file",
        "A properties file for the admin client.",
    ),
    flag(
        "wait-healthy",
        "Wait until the cluster is healthy and, with --safe-to-stop, until the node is safe to stop.",
    ),
    integer("timeout", "seconds", "How long --wait-healthy waits. (default: 600)"),
    integer(
        "safe-to-stop",
        "node ID",
        "Exit with 0 only if every partition and the quorum stay writable without this node.",
    ),
    flag(
        "accept-downtime",
        "With --safe-to-stop, accept outages that are unavoidable because there are too few replicas or voters.",
    ),
    integer(
        "in-sync",
        "node ID",
        "Exit with 0 only if this node is running and all its replicas are in sync, whatever the state of other nodes.",
    ),
    flag("json", "Print the status as JSON."),
];

const ABOUT: &str = "Shows the brokers, the quorum, the partitions and the disks of a cluster. Exits with 0 if the cluster \
                     is healthy or the node is safe to stop, with 2 if not or if that is unknown, and with 1 after an error.";

pub(crate) async fn run(args: &[String], terminal: &mut Terminal<'_>) -> Outcome {
    let options = Options::parse_own(OPTIONS, args)?;
    // Unlike Kafka's tools, this tool also runs without arguments.
    if !args.is_empty() {
        options.handle_help_and_version(ABOUT, terminal)?;
    }
    if let Some(operand) = options.operands().first() {
        return Err(Failure::usage(format!("Unexpected argument '{operand}'")));
    }
    for (option, required) in [("timeout", "wait-healthy"), ("accept-downtime", "safe-to-stop")] {
        if options.has(option) && !options.has(required) {
            return Err(Failure::message(format!("--{option} requires --{required}.")));
        }
    }
    let in_sync_node: Option<i32> = options.number("in-sync")?;
    if in_sync_node.is_some() && (options.has("wait-healthy") || options.has("safe-to-stop")) {
        let message = "--in-sync cannot be combined with --wait-healthy or --safe-to-stop.";
        return Err(Failure::message(message));
    }
    let stop = options.number("safe-to-stop")?.map(|node| StopRequest {
        node,
        accepts_downtime: options.has("accept-downtime"),
    });
    let timeout = Duration::from_secs(options.number::<u32>("timeout")?.map_or(WAIT_SECONDS, u64::from));
    let servers = options.value("bootstrap-server")?.unwrap_or_default();
    let properties = properties::from_option(&options, "command-config", terminal)?;
    let config = client_config(terminal, servers, &properties)?;
    let waits = options.has("wait-healthy");
    let status = if waits {
        wait_until_healthy(&config, stop, timeout, terminal).await
    } else {
        ClusterStatus::read(&terminal.io, &config, stop).await
    };
    let status = status.map_err(|error| {
        let reason = java::error_message(&error);
        Failure::message(format!("Cannot read the cluster status from {servers}: {reason}"))
    })?;
    if let Some(stop) = stop.filter(|_| status.is_stop_of_unknown_node()) {
        return Err(Failure::message(format!(
            "Node {} is neither a registered broker nor a member of the quorum.",
            stop.node
        )));
    }
    if options.has("json") {
        json_output::print(&serde_json::to_value(&status).map_err(std::io::Error::from)?, terminal)?;
    } else {
        terminal.print_checked(screen::render(&status))?;
    }
    if let Some(node) = in_sync_node {
        return report_in_sync(&status, node, terminal);
    }
    let needs_health = waits || stop.is_none();
    if status.is_stop_allowed() && (status.healthy || !needs_health) {
        Ok(())
    } else {
        Err(Failure::Exit(NOT_HEALTHY))
    }
}

fn report_in_sync(status: &ClusterStatus, node: i32, terminal: &mut Terminal<'_>) -> Outcome {
    let line = match status.in_sync_verdict(node) {
        (Verdict::Yes, _) => return Ok(()),
        (Verdict::No, reason) => format!("Node {node} is not in sync: {reason}."),
        (Verdict::Unknown, cause) => format!("The verdict is unknown, so treat node {node} as not in sync. {cause}."),
    };
    terminal.error_line(printable(&line))?;
    Err(Failure::Exit(NOT_HEALTHY))
}

/// Builds a client configuration whose default timeouts are short, because the tool often runs while nodes are down.
fn client_config(terminal: &Terminal<'_>, servers: &str, properties: &Properties) -> Result<ClientConfig, Failure> {
    let mut properties = client_properties::prepare(terminal, properties)?;
    for (key, default) in [("request.timeout.ms", "10000"), ("default.api.timeout.ms", "3000")] {
        if !properties.contains(key) {
            properties.set(key, default);
        }
    }
    let mut config = admin::client_config(&terminal.io, servers, EndpointKind::Brokers, &properties)?;
    // The status itself reports the brokers that do not respond.
    config.on_outage = None;
    Ok(config)
}

/// Polls until no problem is left that waiting can resolve, or until `timeout` has expired, and returns the last result.
/// Each new problem is reported on standard error.
async fn wait_until_healthy(
    config: &ClientConfig,
    stop: Option<StopRequest>,
    timeout: Duration,
    terminal: &mut Terminal<'_>,
) -> Result<ClusterStatus, ClientError> {
    let io = terminal.io.clone();
    let deadline = io.clock.monotonic().plus(timeout);
    let mut reported = String::new();
    loop {
        let started_at = io.clock.monotonic();
        let result = ClusterStatus::read(&io, config, stop).await;
        let problems = match &result {
            Ok(status) if status.pending_problem().is_none() => return result,
            Ok(status) => status.pending_problem().cloned().unwrap_or_default(),
            Err(error) if error.is_retriable() || matches!(error, ClientError::Timeout(_)) => error.to_string(),
            Err(_) => return result,
        };
        let now = io.clock.monotonic();
        // A closed standard error does not stop the wait.
        if now >= deadline {
            let seconds = timeout.as_secs();
            let outcome = if result.as_ref().is_ok_and(|status| status.healthy) {
                "The node did not become safe to stop"
            } else {
                "The cluster did not become healthy"
            };
            let _ = terminal.error_line(format!("{outcome} within {seconds} seconds."));
            return result;
        }
        if problems != reported {
            let _ = terminal.error_line(format!("Waiting: {}", printable(&problems)));
            reported = problems;
        }
        // Pause for as long as the poll took, so that polling a large cluster does not keep a broker busy.
        let pause = now.since(started_at).clamp(POLL_INTERVAL_MIN, POLL_INTERVAL_MAX);
        time::sleep(pause.min(deadline.since(now))).await;
    }
}

/// The exit code for a cluster that is not healthy, a node that is not safe to stop, and an unknown verdict.
const NOT_HEALTHY: u8 = 2;
const WAIT_SECONDS: u64 = 600;
const POLL_INTERVAL_MIN: Duration = Duration::from_secs(1);
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(10);
