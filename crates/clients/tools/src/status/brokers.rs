//! Queries every broker directly for its version and its disks. A broker that has just crashed is still unfenced in the
//! metadata, so only a direct request shows that it is down.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use klamm_client::{Admin, ClientError, Endpoint, Target, read_software_version, software_version_request};
use klamm_io::time;
use klamm_metadata::{METADATA_VERSION, MetadataVersion};
use klamm_protocol::messages::describe_cluster_response::DescribeClusterBroker;
use klamm_protocol::messages::{ApiVersionsResponse, DescribeClusterResponse, DescribeLogDirsRequest};
use serde::Serialize;

use crate::java;

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct BrokerStatus {
    pub(super) id: i32,
    pub(super) address: String,
    pub(super) rack: Option<String>,
    pub(super) state: BrokerState,
    /// The implementation and its version, such as `Klamm 0.2.0` or `Kafka 4.3`.
    pub(super) version: Option<String>,
    pub(super) disks: Vec<DiskStatus>,
    /// The reason why the broker or its disks could not be queried.
    pub(super) error: Option<String>,
    #[serde(flatten)]
    pub(super) load: ReplicaCounts,
    /// The finalized feature levels as this broker reports them.
    #[serde(skip)]
    pub(super) features: BTreeMap<String, i16>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum BrokerState {
    Up,
    Fenced,
    /// The broker is not fenced, but did not respond.
    Unreachable,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct ReplicaCounts {
    pub(super) leaders: u64,
    pub(super) replicas: u64,
    pub(super) out_of_sync_replicas: u64,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct DiskStatus {
    pub(super) path: String,
    pub(super) online: bool,
    pub(super) cordoned: bool,
    /// The size of the file system, or `None` if the broker does not report it.
    pub(super) total_bytes: Option<u64>,
    pub(super) free_bytes: Option<u64>,
}

/// Describes the cluster. The fenced brokers are included if the cluster can list them, which needs Kafka 4.0.
pub(super) async fn describe_cluster(admin: &Admin) -> Result<DescribeClusterResponse, ClientError> {
    // Connect first, because an admin call replaces the cause of a connection failure with Kafka's timeout message.
    admin.client.nodes().await?;
    match admin.describe_cluster(true).await {
        Err(ClientError::Encode { .. }) => admin.describe_cluster(false).await,
        result => result,
    }
}

/// Queries all brokers concurrently, and returns them in the order of their IDs.
pub(super) async fn query_all(admin: &Admin, registered: &[DescribeClusterBroker]) -> Vec<BrokerStatus> {
    let mut brokers = join_all(registered.iter().map(|broker| query(admin, broker))).await;
    brokers.sort_by_key(|broker| broker.id);
    brokers
}

async fn query(admin: &Admin, registered: &DescribeClusterBroker) -> BrokerStatus {
    let mut broker = BrokerStatus {
        id: registered.broker_id,
        address: Endpoint::new(&registered.host, u16::try_from(registered.port).unwrap_or(0)).to_string(),
        rack: registered.rack.clone(),
        state: BrokerState::Fenced,
        version: None,
        disks: Vec::new(),
        error: None,
        load: ReplicaCounts::default(),
        features: BTreeMap::new(),
    };
    if !registered.is_fenced {
        broker.state = BrokerState::Unreachable;
        let timeout = admin.client.config().connection.request_timeout;
        broker.error = match time::timeout(timeout, read_version_and_disks(admin, &mut broker)).await {
            Ok(result) => result.err().map(|error| java::error_message(&error)),
            Err(_) => Some(format!("no response within {} ms", timeout.as_millis())),
        };
    }
    broker
}

async fn read_version_and_disks(admin: &Admin, broker: &mut BrokerStatus) -> Result<(), ClientError> {
    let connection = admin.client.connection(Target::Node(broker.id)).await?;
    let versions = connection.send(&software_version_request()).await?;
    ClientError::check(versions.error_code, None)?;
    broker.state = BrokerState::Up;
    broker.version = Some(describe_version(&versions));
    broker.features = finalized_levels(&versions);
    // An empty list of topics selects only the directories, so the response stays small with any number of partitions.
    let request = DescribeLogDirsRequest {
        topics: Some(Vec::new()),
        ..Default::default()
    };
    let response = connection.send(&request).await?;
    ClientError::check(response.error_code, None)?;
    let disks = response.results.into_iter().map(|directory| {
        let total_bytes = u64::try_from(directory.total_bytes).ok().filter(|total| *total > 0);
        DiskStatus {
            path: directory.log_dir,
            online: directory.error_code == 0,
            cordoned: directory.is_cordoned,
            total_bytes,
            free_bytes: total_bytes.and(u64::try_from(directory.usable_bytes).ok()),
        }
    });
    broker.disks = disks.collect();
    Ok(())
}

pub(super) fn finalized_levels(versions: &ApiVersionsResponse) -> BTreeMap<String, i16> {
    let features = versions.finalized_features.iter();
    let levels = features.map(|feature| (feature.name.clone(), feature.max_version_level));
    levels.collect()
}

/// Names a broker's software. Apache Kafka does not report its version, so its release is derived from the highest
/// `metadata.version` that it supports.
fn describe_version(versions: &ApiVersionsResponse) -> String {
    if let Some(version) = read_software_version(versions) {
        return format!("Klamm {version}");
    }
    let mut features = versions.supported_features.iter();
    let Some(feature) = features.find(|feature| feature.name == METADATA_VERSION) else {
        return "Kafka".to_owned();
    };
    let release = |version: MetadataVersion| version.name().split('-').next().unwrap_or_default();
    match MetadataVersion::from_level(feature.max_version) {
        Some(version) => format!("Kafka {}", release(version)),
        None => format!("Kafka (metadata.version {})", feature.max_version),
    }
}

#[cfg(test)]
mod tests {
    use klamm_protocol::messages::api_versions_response::SupportedFeatureKey;

    use super::*;

    #[test]
    fn the_kafka_release_follows_from_the_supported_metadata_version() {
        let check = |max_version: i16, expected: &str| {
            let feature = SupportedFeatureKey {
                name: METADATA_VERSION.to_owned(),
                max_version,
                ..Default::default()
            };
            let versions = ApiVersionsResponse {
                supported_features: vec![feature],
                ..Default::default()
            };
            assert_eq!(describe_version(&versions), expected);
        };
        check(21, "Kafka 3.9");
        check(30, "Kafka 4.3");
        check(999, "Kafka (metadata.version 999)");
        assert_eq!(describe_version(&ApiVersionsResponse::default()), "Kafka");
    }
}
