//! `klamm container prepare`: runs [`Founding`] against the peers' metrics listeners.
//!
//! The wait has no time limit, so the step responds to liveness probes as a starting node does.

use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use klamm_config::{HostPort, NodeConfig, Properties, parse_voters};
use klamm_config_loader::LocalSource;
use klamm_http::{HttpListener, Monitoring};
use klamm_http_client::HttpClient;
use klamm_io::{Io, ProcessEnvironment, block_on, time};
use klamm_logging as logging;
use klamm_node::{read_config, start_thread};
use klamm_quorum::{Founding, FoundingPeer};
use klamm_tls::SslSettings;

use super::installation_id::{self, InstallationId};

#[derive(clap::Args, Debug)]
pub struct PrepareOptions {
    #[arg(value_name = "FILE.properties")]
    file: PathBuf,
    #[arg(long, value_name = "ID", required_unless_present = "cluster_id_prefix")]
    cluster_id: Option<String>,
    /// Use the other nodes' cluster ID, or generate one for a new cluster. Either must start with this text
    #[arg(long, value_name = "TEXT", conflicts_with = "cluster_id", value_parser = installation_id::parse_prefix)]
    cluster_id_prefix: Option<String>,
    /// The metrics listeners of all controllers and brokers
    #[arg(long, value_name = "ID@HOST:PORT,...", value_delimiter = ',')]
    nodes: Vec<String>,
    /// The controller listeners of all controllers. Without them, the node never founds a quorum
    #[arg(long, value_name = "ID@HOST:PORT,...", value_delimiter = ',')]
    controllers: Vec<String>,
    /// Wait while this file exists, so that an operator can work on the volume
    #[arg(long, value_name = "FILE")]
    pause_file: Option<PathBuf>,
}

pub(super) fn run(options: &PrepareOptions) -> anyhow::Result<()> {
    let io = Io::real(1)?;
    logging::start_server(LocalSource::new(&io), Some(&options.file));
    let config = read_config(&io, &options.file)?;
    let addresses = parse_voters(&options.nodes)?;
    let controllers = parse_voters(&options.controllers)?;
    anyhow::ensure!(
        controllers.keys().all(|id| addresses.contains_key(id)),
        "--nodes must list every controller."
    );
    let nodes = Vec::from_iter(addresses.iter().map(|(id, address)| FoundingPeer {
        id: *id,
        host: controllers.get(id).unwrap_or(address).host.clone(),
        controller_port: controllers.get(id).map(|controller| controller.port),
    }));
    // The peers are never behind a proxy that the environment names.
    let direct = Io {
        environment: ProcessEnvironment::default(),
        ..io.clone()
    };
    let known_id = crate::cluster_id::read_stored(&config).or_else(|| options.cluster_id.clone());
    let reported_id = Arc::new(known_id.map_or_else(OnceLock::new, OnceLock::from));
    block_on(async {
        serve_probes(&io, &config, &reported_id).await?;
        if let Some(path) = &options.pause_file
            && io.disk.exists(path)?
        {
            tracing::warn!("the node does not start while {} exists", path.display());
            while io.disk.exists(path)? {
                time::sleep(PAUSE_POLL_INTERVAL).await;
            }
        }
        let search = InstallationId {
            config: &config,
            prefix: options.cluster_id_prefix.as_deref().unwrap_or_default(),
            nodes: &addresses,
            controllers: &controllers,
        };
        let cluster_id = match &options.cluster_id {
            Some(cluster_id) => cluster_id.clone(),
            None => search.find_or_generate(&direct).await,
        };
        let _ = reported_id.set(cluster_id.clone());
        let founding = Founding {
            config: &config,
            cluster_id: &cluster_id,
            nodes: &nodes,
        };
        founding
            .format(&io, |peer| scrape(&direct, addresses[&peer.id].clone()))
            .await?;
        anyhow::Ok(())
    })?
}

/// Serves the health checks, and the cluster ID for the peers that have none yet.
async fn serve_probes(io: &Io, config: &NodeConfig, cluster_id: &Arc<OnceLock<String>>) -> anyhow::Result<()> {
    let thread = start_thread(io, "klamm-metrics")?;
    let node_id = config.node_id();
    for address in config.metrics_listeners() {
        let monitoring = Monitoring::new(io);
        let cluster_id = cluster_id.clone();
        HttpListener::bind(io, address, None)
            .await?
            .open(thread.clone(), move |request, _| {
                let monitoring = monitoring.clone();
                let report = installation_id::format_report(node_id, &cluster_id);
                async move {
                    match request.uri().path() {
                        installation_id::PATH => hyper::Response::new(report.into()),
                        path => monitoring.respond(request.method(), path).await,
                    }
                }
            });
    }
    Ok(())
}

async fn scrape(io: &Io, address: HostPort) -> Result<String, String> {
    let metrics = http_get(io, &address, "/metrics").await?;
    metrics.ok_or_else(|| format!("{address} serves no metrics"))
}

/// Returns the text that a peer's metrics listener serves at `path`, or `None` if it has no such path.
pub(super) async fn http_get(io: &Io, address: &HostPort, path: &str) -> Result<Option<String>, String> {
    let uri = format!("http://{address}{path}")
        .parse()
        .map_err(|_| format!("{address} is not a valid address"))?;
    let client = HttpClient::new(io, uri, SslSettings::new(&Properties::new()), SCRAPE_TIMEOUT);
    let response = client.get_up_to(None, METRICS_BYTES_MAX).await?;
    match response.status() {
        hyper::StatusCode::NOT_FOUND => Ok(None),
        status if status.is_success() => Ok(Some(String::from_utf8_lossy(response.body()).into_owned())),
        status => Err(format!("{address} responds with {status}")),
    }
}

const PAUSE_POLL_INTERVAL: Duration = Duration::from_secs(1);
const SCRAPE_TIMEOUT: Duration = Duration::from_secs(20);
/// The limit is high, because a combined node reports metrics for each of its partitions.
const METRICS_BYTES_MAX: usize = 512 << 20;
