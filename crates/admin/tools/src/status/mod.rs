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
use klamm_io::time;

use self::report::{ClusterStatus, StopRequest};
use self::verdict::Verdict;
use crate::connection::{ClusterTarget, ConnectionArgs};
use crate::failure::{Failure, Outcome};
use crate::terminal::{Terminal, printable};
use crate::{admin, java, json_output, value_parsers};

pub use probe::{ClusterProbe, ClusterSettings};

#[derive(clap::Args)]
pub(crate) struct StatusArgs {
    /// Wait until the cluster is healthy and, with --safe-to-stop, until the node is safe to stop
    #[arg(long)]
    wait_healthy: bool,
    /// How long --wait-healthy waits
    #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = value_parsers::seconds, requires = "wait_healthy")]
    timeout: Duration,
    /// Exit with 0 only if every partition and the quorum stay writable without this node
    #[arg(long, value_name = "NODE_ID")]
    safe_to_stop: Option<i32>,
    /// With --safe-to-stop, accept outages that are unavoidable because there are too few replicas or voters
    #[arg(long, requires = "safe_to_stop")]
    accept_downtime: bool,
    /// Exit with 0 only if this node is running and all its replicas are in sync, whatever the state of other nodes
    #[arg(long, value_name = "NODE_ID", conflicts_with_all = ["wait_healthy", "timeout", "safe_to_stop", "accept_downtime"])]
    in_sync: Option<i32>,
    /// Print the status as JSON
    #[arg(long)]
    json: bool,
}

pub(crate) const NOTES: &str = "Exits with 0 if the cluster is healthy or the node is safe to stop, with 2 if not or if that is \
                                unknown, and with 1 after an error.";

pub(crate) async fn run(args: &StatusArgs, connection: &ConnectionArgs, terminal: &mut Terminal<'_>) -> Outcome {
    let stop = args.safe_to_stop.map(|node| StopRequest {
        node,
        accepts_downtime: args.accept_downtime,
    });
    let waits = args.wait_healthy;
    let target = connection.resolve(terminal)?;
    let servers = &target.servers;
    let config = client_config(&target, waits, terminal)?;
    let status = if waits {
        wait_until_healthy(&config, stop, args.timeout, terminal).await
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
    if args.json {
        json_output::print(&serde_json::to_value(&status).map_err(std::io::Error::from)?, terminal)?;
    } else {
        terminal.print_checked(screen::render(&status))?;
    }
    if let Some(node) = args.in_sync {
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
fn client_config(target: &ClusterTarget, waits: bool, terminal: &Terminal<'_>) -> Result<ClientConfig, Failure> {
    let mut properties = target.prepare_properties(waits, terminal)?;
    for (key, default) in [("request.timeout.ms", "10000"), ("default.api.timeout.ms", "3000")] {
        if !properties.contains(key) {
            properties.set(key, default);
        }
    }
    let mut config = admin::client_config(&terminal.io, &target.servers, EndpointKind::Brokers, &properties)?;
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
const POLL_INTERVAL_MIN: Duration = Duration::from_secs(1);
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(10);
