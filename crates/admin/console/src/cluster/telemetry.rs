//! The telemetry (KIP-714) that a group's clients have pushed, combined from all brokers.

use futures_util::future::join_all;
use klamm_channels::{BrokerQuery, ClientReport, GroupTelemetry, TelemetryQuery};
use klamm_types::NodeId;

use super::Cluster;
use crate::failure::Failure;

/// The responses of all unfenced brokers.
#[derive(Default)]
pub(crate) struct ClusterTelemetry {
    /// The latest report of each client instance, ordered by client ID.
    pub(crate) clients: Vec<ClientReport>,
    /// Whether any broker collects telemetry.
    pub(crate) is_enabled: bool,
    pub(crate) is_truncated: bool,
    pub(crate) unreported_brokers: Vec<NodeId>,
}

pub(crate) async fn query(cluster: &Cluster, query: &TelemetryQuery) -> ClusterTelemetry {
    let query = BrokerQuery::Telemetry(query.clone());
    let ask = async |broker: NodeId| Ok(query.send(&cluster.brokers, broker.0).await?.telemetry);
    let brokers = cluster.live_brokers();
    let responses = join_all(brokers.iter().copied().map(ask)).await;
    combine(brokers.into_iter().zip(responses))
}

fn combine(responses: impl Iterator<Item = (NodeId, Result<Option<GroupTelemetry>, Failure>)>) -> ClusterTelemetry {
    let mut combined = ClusterTelemetry::default();
    let mut without_telemetry = Vec::new();
    for (broker, response) in responses {
        match response {
            Ok(Some(telemetry)) => {
                combined.is_enabled = true;
                combined.is_truncated |= telemetry.is_truncated;
                combined.clients.extend(telemetry.clients);
            }
            Ok(None) => without_telemetry.push(broker),
            Err(_) => combined.unreported_brokers.push(broker),
        }
    }
    if combined.is_enabled {
        combined.unreported_brokers.append(&mut without_telemetry);
        combined.unreported_brokers.sort_unstable();
    }
    // A client that has moved to another broker still has older values on the previous one.
    let clients = &mut combined.clients;
    clients.sort_by_cached_key(|client| (client.client_instance_id.clone(), client.age_ms));
    clients.dedup_by(|older, latest| older.client_instance_id == latest.client_instance_id);
    clients.sort_by_cached_key(|client| client.labels.get("client_id").cloned());
    combined
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_latest_report_of_an_instance_wins() {
        let response = |age_ms| GroupTelemetry {
            clients: vec![ClientReport {
                age_ms,
                ..ClientReport::default()
            }],
            is_truncated: false,
        };
        let responses = [
            Ok(Some(response(900))),
            Ok(Some(response(20))),
            Ok(None),
            Err(Failure::unavailable("timed out")),
        ];
        let combined = combine((1..).map(NodeId).zip(responses));
        assert_eq!(combined.clients, response(20).clients);
        assert_eq!(combined.unreported_brokers, [NodeId(3), NodeId(4)]);
    }
}
