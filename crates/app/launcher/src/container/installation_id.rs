//! Obtains the cluster ID of a pod with an empty volume, if the Helm chart has no `clusterId`.
//!
//! A template cannot generate the ID, because `helm template` would render a new one every time. The pod takes the ID that any
//! other node reports, and the first controller generates one once all nodes report that they are unformatted. A running node
//! reports its ID in its metrics. A node that still prepares its volume serves `NODE_ID [CLUSTER_ID]` at [`PATH`].
//!
//! All IDs of a release start with one prefix, so that a pod never joins the cluster to which an outdated DNS record leads.

use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::time::Duration;

use klamm_config::{HostPort, NodeConfig};
use klamm_io::{Io, time};
use klamm_types::NodeId;

use super::preparation::http_get;
use crate::cluster_id;

pub(super) struct InstallationId<'a> {
    pub(super) config: &'a NodeConfig,
    pub(super) prefix: &'a str,
    /// The metrics listeners of all nodes.
    pub(super) nodes: &'a BTreeMap<NodeId, HostPort>,
    pub(super) controllers: &'a BTreeMap<NodeId, HostPort>,
}

impl InstallationId<'_> {
    /// Returns the stored ID, a peer's ID, or the ID of a new cluster. Waits without a time limit.
    pub(super) async fn find_or_generate(&self, io: &Io) -> String {
        let own_id = self.config.node_id();
        let is_founder = self.controllers.keys().next() == Some(&own_id);
        let mut peers = Vec::from_iter(self.nodes.iter().filter(|(id, _)| **id != own_id));
        peers.sort_by_key(|(id, _)| !self.controllers.contains_key(id));
        let mut logged = None;
        loop {
            // An operator may recover the quorum into this directory during the wait.
            if let Some(stored) = cluster_id::read_stored(self.config) {
                return stored;
            }
            let mut obstacles = Vec::new();
            for (id, address) in &peers {
                match query(io, **id, address).await {
                    Ok(Some(cluster_id)) if cluster_id.starts_with(self.prefix) => return cluster_id,
                    Ok(Some(other)) => obstacles.push(format!(
                        "; node {id} belongs to the cluster {other} (if that is this cluster, reinstall the chart with that \
                         clusterId, and otherwise check DNS)"
                    )),
                    Ok(None) => {}
                    Err(reason) => obstacles.push(format!("; the state of node {id} is unknown: {reason}")),
                }
            }
            if is_founder && obstacles.is_empty() {
                let random = io.random.uuid().to_string();
                return format!("{}{}", self.prefix, &random[self.prefix.len()..]);
            }
            if logged.as_ref() != Some(&obstacles) {
                tracing::info!("waiting for the cluster ID{}", obstacles.concat());
                logged = Some(obstacles);
            }
            time::sleep(POLL_INTERVAL).await;
        }
    }
}

/// Returns the response to a request for [`PATH`].
pub(super) fn format_report(id: NodeId, cluster_id: &OnceLock<String>) -> String {
    format!("{id} {}\n", cluster_id.get().map_or("", String::as_str))
}

/// Accepts a prefix that leaves at least 80 random bits in an ID.
pub(super) fn parse_prefix(text: &str) -> Result<String, &'static str> {
    let is_valid = text.len() <= 8 && text.bytes().all(|byte| byte.is_ascii_alphanumeric());
    is_valid
        .then(|| text.to_owned())
        .ok_or("expected at most 8 letters and digits")
}

/// Returns the cluster ID of node `id`, or `None` if that node is unformatted and has none yet.
async fn query(io: &Io, id: NodeId, address: &HostPort) -> Result<Option<String>, String> {
    if let Some(report) = http_get(io, address, PATH).await? {
        let mut words = report.split_whitespace();
        if words.next() != Some(&id.to_string()) {
            return Err("its address belongs to another node".to_owned());
        }
        return Ok(words.next().map(str::to_owned));
    }
    let metrics = http_get(io, address, "/metrics").await?.unwrap_or_default();
    let labels = metrics
        .lines()
        .find_map(|line| line.strip_prefix("klamm_quorum_replica_info{"));
    let cluster_id = labels.and_then(|labels| labels.split_once("cluster_id=\"")?.1.split_once('"'));
    let (cluster_id, _) = cluster_id.ok_or("it has not opened its metadata log yet")?;
    Ok(Some(cluster_id.to_owned()))
}

pub(super) const PATH: &str = "/cluster-id";
const POLL_INTERVAL: Duration = Duration::from_millis(500);
