//! Obtains the cluster ID of a node that formats its own directories and has no `CLUSTER_ID`.
//!
//! Kafka's images use a constant, with which no client or tool can distinguish two clusters. Here, a node joins the cluster that
//! a controller reports, and the voter with the lowest ID generates a random ID once the other voters report that they are
//! unformatted.
//!
//! A formatted controller reports the ID in DescribeCluster, even without a quorum. Until an unformatted voter has its ID, it
//! serves its controller port itself, with this exchange:
//! ```text
//! voter:  unformatted NODE_ID [CLUSTER_ID]   only to a silent caller; every Kafka and TLS client sends first
//! caller: NODE_ID                            only if it has received a cluster ID
//! ```
//! The exchange has no authentication, because a cluster ID is no credential, and a running node never changes its ID.

use std::cell::{OnceCell, RefCell};
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail};
use futures_util::stream::{FuturesUnordered, StreamExt};
use klamm_client::{ClientError, Connection, ConnectionConfig};
use klamm_config::{HostPort, NodeConfig};
use klamm_io::{ConnectOptions, Io, ListenOptions, Listener, OsRandom, Part, Random, RealDisk, Stream, block_on, time};
use klamm_log::MetaProperties;
use klamm_logging::print_progress;
use klamm_protocol::messages::describe_cluster_request::DescribeClusterRequest;
use klamm_server::NodeSecurity;
use klamm_types::{NodeId, Uuid};

use crate::stop_signals::StopSignals;

/// Returns the stored cluster ID, the ID that a controller reports, or the ID of a new cluster. Waits without a time limit.
pub(crate) fn find_or_generate(config: &NodeConfig) -> anyhow::Result<String> {
    if let Some(stored) = read_stored(config) {
        return Ok(stored);
    }
    let cluster_id = if config.voters().keys().eq([&config.node_id()]) {
        OsRandom.uuid().to_string()
    } else {
        let io = Io::real(1)?;
        block_on(async {
            // The first process of a container ignores a signal unless it has a handler.
            let mut signals = StopSignals::listen()?;
            let outcome = tokio::select! {
                biased;
                () = signals.recv() => bail!("Stopped while waiting for the cluster ID."),
                outcome = Box::pin(agree(&io, config)) => outcome,
            };
            io.tasks.shutdown(TIMEOUT).await;
            outcome
        })??
    };
    print_progress(&format!("CLUSTER_ID is not set, so it is {cluster_id}"));
    Ok(cluster_id)
}

/// Returns the cluster ID of the first formatted directory. Formatting reports the directories that cannot be read.
pub(crate) fn read_stored(config: &NodeConfig) -> Option<String> {
    let mut directories = std::iter::once(config.metadata_log_dir()).chain(config.log_dirs());
    let stored = directories.find_map(|directory| MetaProperties::read(&RealDisk, Path::new(&directory)).ok()?)?;
    Some(stored.cluster_id)
}

/// The state of an unformatted node.
struct Agreement<'a> {
    io: &'a Io,
    config: &'a NodeConfig,
    connection: ConnectionConfig,
    generated: OnceCell<String>,
    /// The voters that have the generated ID.
    informed: RefCell<BTreeSet<NodeId>>,
}

/// The result of querying one controller.
enum Report {
    ClusterId(String),
    Unformatted,
    /// No process accepts connections at the address.
    Absent(String),
    /// A process accepts connections but reports no ID, so it may belong to an existing cluster.
    Unknown(String),
}

async fn agree(io: &Io, config: &NodeConfig) -> anyhow::Result<String> {
    let listener_name = config.listeners().controller_names().first().map_or("", String::as_str);
    let security = NodeSecurity::new(io, &Arc::new(config.clone()));
    security.load_listener(config, listener_name).await?;
    let agreement = Agreement {
        io,
        config,
        connection: ConnectionConfig {
            client_id: "klamm-formatting".to_owned(),
            connect_timeout: TIMEOUT,
            security: security.client(listener_name),
            ..ConnectionConfig::default()
        },
        generated: OnceCell::new(),
        informed: RefCell::new(BTreeSet::from([config.node_id()])),
    };
    let is_voter = config.voters().contains_key(&config.node_id());
    let mut endpoints = config.listeners().bound_for_controllers();
    let Some(endpoint) = endpoints.find(|endpoint| is_voter && endpoint.listener == listener_name) else {
        return Ok(agreement.wait_for_id().await);
    };
    let host = endpoint.host.as_deref().unwrap_or("0.0.0.0");
    let reserved = io
        .net
        .reserve_host(host, endpoint.port, &ListenOptions::default())
        .await;
    let listener = reserved
        .and_then(|reserved| reserved.listen())
        .with_context(|| format!("Socket server failed to bind to port {}", endpoint.port))?;
    tokio::select! {
        biased;
        cluster_id = agreement.wait_for_id() => Ok(cluster_id),
        never = agreement.serve(&listener) => match never {},
    }
}

impl Agreement<'_> {
    async fn wait_for_id(&self) -> String {
        let voters = self.config.voters();
        let own_id = self.config.node_id();
        let is_founder = voters.keys().next() == Some(&own_id);
        let others = voters.iter().filter(|(id, _)| **id != own_id);
        let mut controllers = Vec::from_iter(others.map(|(id, address)| (Some(*id), address)));
        if voters.is_empty() {
            controllers.extend(self.config.bootstrap_servers().iter().map(|address| (None, address)));
        }
        let started_at = self.io.clock.monotonic();
        let mut logged = None;
        loop {
            let mut obstacles = Vec::new();
            let mut has_unknown = false;
            for (id, address) in &controllers {
                let report = self.query(*id, address).await;
                has_unknown |= matches!(report, Report::Unknown(_));
                match report {
                    Report::ClusterId(cluster_id) => return cluster_id,
                    Report::Unformatted => {}
                    Report::Absent(reason) | Report::Unknown(reason) => {
                        obstacles.push(format!(" {address}: {}.", reason.trim_end_matches('.')))
                    }
                }
            }
            // A majority of unformatted voters proves that no quorum is left, but an absent voter may just be starting.
            let is_majority = !has_unknown && obstacles.len() * 2 < voters.len();
            let has_waited = self.io.clock.monotonic().since(started_at) >= ABSENT_VOTER_WAIT;
            if is_founder && (obstacles.is_empty() || is_majority && has_waited) {
                return self.generate().await;
            }
            if logged.as_ref() != Some(&obstacles) {
                print_progress(&format!(
                    "CLUSTER_ID is not set, so this node waits for the controllers' ID. Start all voters, or set CLUSTER_ID on \
                     every node. If a node is formatted already, use the cluster.id in its meta.properties.{}",
                    obstacles.concat()
                ));
                logged = Some(obstacles);
            }
            time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Generates the ID, and waits until enough voters have it to form the quorum, from which the other nodes get it.
    async fn generate(&self) -> String {
        let cluster_id = self.generated.get_or_init(|| self.io.random.uuid().to_string());
        while self.informed.borrow().len() * 2 <= self.config.voters().len() {
            time::sleep(POLL_INTERVAL).await;
        }
        cluster_id.clone()
    }

    /// Queries the controller at `address`, which must be the voter `id` if that is known.
    async fn query(&self, id: Option<NodeId>, address: &HostPort) -> Report {
        let mut stream = match self.connect(address).await {
            Ok(stream) => stream,
            Err(error) => return Report::Absent(error.to_string()),
        };
        let line = read_line(&mut stream, REPORT_WAIT).await.unwrap_or_default();
        let is_expected = |node: &str| id.is_none_or(|id| id.to_string() == node);
        match line.split_whitespace().collect::<Vec<_>>()[..] {
            [UNFORMATTED, node] if is_expected(node) => Report::Unformatted,
            [UNFORMATTED, node, cluster_id] if is_expected(node) && cluster_id.parse::<Uuid>().is_ok() => {
                send_line(&mut stream, &self.config.node_id().to_string()).await;
                Report::ClusterId(cluster_id.to_owned())
            }
            _ => match self.describe_cluster(address).await {
                Ok(cluster_id) => Report::ClusterId(cluster_id),
                Err(error) => Report::Unknown(error.to_string()),
            },
        }
    }

    async fn connect(&self, address: &HostPort) -> std::io::Result<Stream> {
        let addresses = self.io.net.resolve(&address.host, address.port).await?;
        let options = ConnectOptions {
            timeout: TIMEOUT,
            ..ConnectOptions::default()
        };
        self.io.net.connect_any(&addresses, &options).await
    }

    async fn describe_cluster(&self, address: &HostPort) -> Result<String, ClientError> {
        let connection = Connection::open(self.io, &address.host, address.port, self.connection.clone()).await?;
        let request = DescribeClusterRequest {
            endpoint_type: CONTROLLER_ENDPOINT_TYPE,
            ..DescribeClusterRequest::default()
        };
        let response = connection.send(&request).await?;
        if response.cluster_id.is_empty() {
            ClientError::check(response.error_code, response.error_message.as_deref())?;
        }
        Ok(response.cluster_id)
    }

    /// Reports this voter's state to the callers that send nothing. A caller that gets no report in time calls again.
    async fn serve(&self, listener: &Listener) -> Infallible {
        let mut callers = FuturesUnordered::new();
        loop {
            tokio::select! {
                biased;
                Some(()) = callers.next() => {}
                accepted = listener.accept(), if callers.len() < CALLERS_MAX => {
                    match accepted.and_then(|accepted| accepted.into_stream()) {
                        Ok(stream) => callers.push(self.report_to(stream)),
                        Err(_) => time::sleep(POLL_INTERVAL).await,
                    }
                }
            }
        }
    }

    async fn report_to(&self, mut stream: Stream) {
        if time::timeout(SILENCE, stream.read_buf(&mut Vec::with_capacity(1)))
            .await
            .is_ok()
        {
            return;
        }
        let cluster_id = self.generated.get().map_or("", String::as_str);
        send_line(
            &mut stream,
            &format!("{UNFORMATTED} {} {cluster_id}", self.config.node_id()),
        )
        .await;
        let caller = read_line(&mut stream, TIMEOUT)
            .await
            .and_then(|line| line.trim().parse().ok());
        let voter = caller.map(NodeId).filter(|id| self.config.voters().contains_key(id));
        self.informed
            .borrow_mut()
            .extend(voter.filter(|_| !cluster_id.is_empty()));
    }
}

/// Returns the first line, or `None` if the peer sends none in time.
async fn read_line(stream: &mut Stream, timeout: Duration) -> Option<String> {
    let mut bytes = Vec::with_capacity(LINE_BYTES_MAX);
    let read = async {
        while !bytes.ends_with(b"\n") {
            stream
                .read_buf(&mut bytes)
                .await
                .ok()
                .filter(|count| *count > 0 && bytes.len() < LINE_BYTES_MAX)?;
        }
        Some(())
    };
    time::timeout(timeout, read).await.ok()??;
    String::from_utf8(bytes).ok()
}

/// Sends a line. A failure needs no handling, because the peer treats a missing line as no report.
async fn send_line(stream: &mut Stream, line: &str) {
    let _ = stream.send(&[Part::Bytes(format!("{line}\n").as_bytes())]).await;
}

const UNFORMATTED: &str = "unformatted";
const CONTROLLER_ENDPOINT_TYPE: i8 = 2;
const LINE_BYTES_MAX: usize = 128;
const CALLERS_MAX: usize = 64;
/// The time after which a caller that has sent nothing counts as silent.
const SILENCE: Duration = Duration::from_millis(300);
/// The time after which a controller that has sent nothing counts as a running node.
const REPORT_WAIT: Duration = Duration::from_secs(1);
const _: () = assert!(REPORT_WAIT.as_millis() > SILENCE.as_millis());
const TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The time for which the first voter waits for a minority of the voters. It covers the start of a JVM.
const ABSENT_VOTER_WAIT: Duration = Duration::from_secs(15);
