//! Queries every broker directly for its version and its disks. A broker that has just crashed is still unfenced in the
//! metadata, so only a direct request shows that it is down. The same holds for a broker that has just stopped applying
//! metadata.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use klamm_channels::BrokerQuery;
use klamm_client::{
    Admin, ClientError, Connection, Endpoint, MissingSegment, ReachabilityProbe, read_software_version,
    software_version_request,
};
use klamm_io::time;
use klamm_metadata::{METADATA_VERSION, MetadataVersion};
use klamm_protocol::messages::describe_cluster_response::DescribeClusterBroker;
use klamm_protocol::messages::{ApiVersionsResponse, DescribeClusterResponse};
use klamm_types::NodeId;
use serde::Serialize;

use crate::java;

#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct BrokerStatus {
    pub(super) id: i32,
    pub(super) address: String,
    pub(super) rack: Option<String>,
    pub(super) state: BrokerState,
    /// The implementation and its version, such as `Klamm 0.5.0` or `Kafka 4.3`.
    pub(super) version: Option<String>,
    pub(super) disks: Vec<DiskStatus>,
    /// The reason why the broker or its disks could not be queried.
    pub(super) error: Option<String>,
    pub(super) maintenance: bool,
    pub(super) decommissioning: bool,
    /// The number of records that the broker has failed to apply although they were committed before this check, or
    /// `None` if that is unknown.
    pub(super) metadata_lag: Option<i64>,
    /// The reasons why the broker cannot lead all its partitions, or `None` if the broker does not report them.
    pub(super) impairments: Option<Vec<String>>,
    /// The problems of remote storage, or `None` if the broker does not report them.
    pub(super) remote_storage_problems: Option<Vec<String>>,
    /// Whether the broker may use remote storage, but does not report its health.
    pub(super) remote_storage_unknown: bool,
    /// The number of unrepaired corrupt segments, or `None` if the broker does not report it.
    pub(super) corrupt_segments: Option<u64>,
    /// The set-aside records, which become notes of the status.
    #[serde(skip)]
    pub(super) storage_notes: Vec<String>,
    #[serde(skip)]
    pub(super) missing_segments: Vec<MissingSegment>,
    /// Whether the broker runs a release of Klamm that does not support this tool's queries.
    #[serde(skip)]
    pub(super) is_other_release: bool,
    /// Whether the broker is fenced and its address has neither responded nor refused the connection.
    #[serde(skip)]
    pub(super) has_timed_out: bool,
    #[serde(flatten)]
    pub(super) load: ReplicaCounts,
    /// The address at which the broker has responded while it was unfenced.
    #[serde(skip)]
    pub(super) endpoint: Option<Endpoint>,
    /// The finalized feature levels as this broker reports them.
    #[serde(skip)]
    pub(super) features: BTreeMap<String, i16>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum BrokerState {
    Up,
    #[default]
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

#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct DiskStatus {
    pub(super) path: String,
    pub(super) online: bool,
    pub(super) cordoned: bool,
    pub(super) decommissioning: bool,
    /// The size of the file system, or `None` if the broker does not report it.
    pub(super) total_bytes: Option<u64>,
    pub(super) free_bytes: Option<u64>,
    /// The number of stray partition directories, or `None` if the broker does not report it.
    pub(super) stray_directories: Option<u64>,
    pub(super) stray_bytes: Option<u64>,
}

impl BrokerStatus {
    pub(super) fn is_stale(&self) -> bool {
        self.metadata_lag.is_some_and(|lag| lag > 0)
    }

    pub(super) fn is_impaired(&self) -> bool {
        self.impairments.as_ref().is_some_and(|reasons| !reasons.is_empty())
    }

    /// Returns whether the broker can take over a partition. A stale broker would not notice its election.
    pub(super) fn is_live(&self) -> bool {
        self.state == BrokerState::Up && !self.is_stale()
    }

    /// Returns whether the stop of another node may rely on the replicas of this broker. That node may have the only intact copy of
    /// a corrupt segment, and a failed query may hide any problem.
    pub(super) fn is_reliable(&self) -> bool {
        // Without a health report, a hung disk shows only as an offline log directory.
        let may_hang = self.is_other_release && self.disks.iter().any(|disk| !disk.online);
        !(self.is_impaired() || self.corrupt_segments > Some(0) || self.error.is_some() || may_hang)
    }

    /// Returns whether this is a healthy Klamm broker, whose failed probe is evidence against another node.
    pub(super) fn can_probe(&self) -> bool {
        self.is_live() && self.impairments.is_some() && !self.is_impaired()
    }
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

/// Queries all brokers concurrently, and returns them in the order of their IDs. `barrier` is the metadata offset that
/// every broker must have applied, if one is proven.
pub(super) async fn query_all(
    admin: &Admin,
    registered: &[DescribeClusterBroker],
    barrier: Option<i64>,
) -> Vec<BrokerStatus> {
    let queries = registered
        .iter()
        .map(|broker| query(admin, broker, registered, barrier));
    let mut brokers = join_all(queries).await;
    brokers.sort_by_key(|broker| broker.id);
    report_shared_addresses(&mut brokers);
    brokers
}

/// Marks the responding brokers that advertise the same address as impaired, because one of them has responded for all.
fn report_shared_addresses(brokers: &mut [BrokerStatus]) {
    let mut counts: BTreeMap<String, usize> = BTreeMap::new();
    for broker in brokers.iter().filter(|broker| broker.state == BrokerState::Up) {
        *counts.entry(broker.address.clone()).or_default() += 1;
    }
    for broker in brokers {
        if broker.state == BrokerState::Up && counts[&broker.address] > 1 {
            let reason = format!(
                "another broker also advertises {}; correct advertised.listeners",
                broker.address
            );
            broker.impairments.get_or_insert_default().push(reason);
        }
    }
}

/// Marks the brokers whose inter-broker listener is unreachable as impaired. A follower fetches over its own connections,
/// so it stays in sync although it could not lead.
pub(super) async fn probe_listeners(admin: &Admin, brokers: &mut [BrokerStatus]) {
    let mut probes = Vec::new();
    for index in 0..brokers.len() {
        probes.push(fails_probes(admin, brokers, index));
    }
    let results = join_all(probes).await;
    for (broker, has_failed) in brokers.iter_mut().zip(results) {
        if has_failed {
            let reason = "other brokers cannot reach its inter-broker listener; check its address, the firewall, and their logs for failed authentication";
            broker.impairments.get_or_insert_default().push(reason.to_owned());
        }
    }
}

/// Requests probes of the broker at `index` from the brokers after it. Returns whether one fails and none succeeds.
async fn fails_probes(admin: &Admin, brokers: &[BrokerStatus], index: usize) -> bool {
    let target = &brokers[index];
    if !target.is_live() || target.is_impaired() {
        return false;
    }
    let ring = brokers[index + 1..].iter().chain(&brokers[..index]);
    let peers: Vec<&BrokerStatus> = ring.filter(|peer| peer.can_probe()).take(PROBES_MAX).collect();
    let mut has_failed = false;
    for peer in peers {
        let query = BrokerQuery::broker_probe(NodeId(target.id));
        let request = Box::pin(request_probe(admin, peer, &query));
        match time::timeout(ReachabilityProbe::TIMEOUT * 2, request).await {
            Ok(Some(true)) => return false,
            Ok(Some(false)) => has_failed = true,
            Ok(None) | Err(_) => {}
        }
    }
    has_failed
}

/// Returns whether the probe of `query` succeeds from `peer`, or `None` if the peer runs none.
pub(super) async fn request_probe(admin: &Admin, peer: &BrokerStatus, query: &BrokerQuery) -> Option<bool> {
    let connection = connect(admin, peer.endpoint.as_ref()?).await.ok()?;
    query.send(&connection, peer.id).await.ok()?.is_reachable
}

async fn query(
    admin: &Admin,
    registered: &DescribeClusterBroker,
    all: &[DescribeClusterBroker],
    barrier: Option<i64>,
) -> BrokerStatus {
    let endpoint = Endpoint::new(&registered.host, u16::try_from(registered.port).unwrap_or(0));
    let mut broker = BrokerStatus {
        id: registered.broker_id,
        address: endpoint.to_string(),
        rack: registered.rack.clone(),
        state: BrokerState::Fenced,
        ..BrokerStatus::default()
    };
    // A replacement at the same address would respond instead of a removed broker.
    let is_replacement = |other: &DescribeClusterBroker| {
        !other.is_fenced && other.host == registered.host && other.port == registered.port
    };
    if !registered.is_fenced {
        broker.state = BrokerState::Unreachable;
        let timeout = admin.client.config().connection.request_timeout;
        broker.error =
            match time::timeout(timeout, read_version_and_disks(admin, &endpoint, &mut broker, barrier)).await {
                Ok(result) => result.err().map(|error| java::error_message(&error)),
                Err(_) => Some(format!("no response within {} ms", timeout.as_millis())),
            };
    } else if !all.iter().any(is_replacement) {
        // A failure is no error, because most fenced brokers are stopped.
        let result = time::timeout(FENCED_TIMEOUT, Box::pin(read_fenced(admin, &endpoint, &mut broker))).await;
        broker.has_timed_out = result.is_err();
    }
    broker
}

async fn read_fenced(admin: &Admin, endpoint: &Endpoint, broker: &mut BrokerStatus) -> Result<(), ClientError> {
    let connection = connect(admin, endpoint).await?;
    let versions = read_versions_at(admin, &connection, None).await?;
    broker.version = Some(describe_version(&versions));
    read_health(&connection, &versions, broker).await
}

/// Opens a separate connection, so that a slow response does not block the metadata requests to the same broker.
async fn connect(admin: &Admin, endpoint: &Endpoint) -> Result<Connection, ClientError> {
    let config = admin.client.config().connection.clone();
    Connection::open(admin.client.io(), &endpoint.host, endpoint.port, config).await
}

async fn read_health(
    connection: &Connection,
    versions: &ApiVersionsResponse,
    broker: &mut BrokerStatus,
) -> Result<(), ClientError> {
    if read_software_version(versions).is_some() {
        let health = BrokerQuery::Health.send(connection, broker.id).await?.health;
        broker.is_other_release = health.is_none();
        broker.impairments = health.map(|report| report.problems());
    }
    Ok(())
}

async fn read_version_and_disks(
    admin: &Admin,
    endpoint: &Endpoint,
    broker: &mut BrokerStatus,
    barrier: Option<i64>,
) -> Result<(), ClientError> {
    let connection = connect(admin, endpoint).await?;
    let versions = read_versions_at(admin, &connection, barrier).await?;
    broker.metadata_lag = barrier.map(|barrier| barrier.saturating_sub(versions.finalized_features_epoch).max(0));
    broker.state = BrokerState::Up;
    broker.endpoint = Some(endpoint.clone());
    broker.version = Some(describe_version(&versions));
    broker.features = finalized_levels(&versions);
    // Read the health first, because the next request may wait for a hung disk.
    read_health(&connection, &versions, broker).await?;
    let response = BrokerQuery::Storage.send(&connection, broker.id).await?;
    let report = response.storage;
    if let Some(report) = &report {
        broker.storage_notes.clone_from(&report.notes);
        broker.missing_segments.clone_from(&report.missing_segments);
        broker.remote_storage_problems = Some(report.remote_problems.clone());
        broker.corrupt_segments = Some(report.corrupt_segments);
    }
    let disks = response.log_dirs.into_iter().map(|directory| {
        let total_bytes = u64::try_from(directory.total_bytes).ok().filter(|total| *total > 0);
        let report = report.as_ref().filter(|_| directory.error_code == 0);
        let strays = report.map(|report| report.strays_in(&directory.log_dir));
        DiskStatus {
            path: directory.log_dir,
            online: directory.error_code == 0,
            cordoned: directory.is_cordoned,
            decommissioning: false,
            total_bytes,
            free_bytes: total_bytes.and(u64::try_from(directory.usable_bytes).ok()),
            stray_directories: strays.map(|strays| strays.directories),
            stray_bytes: strays.map(|strays| strays.bytes),
        }
    });
    broker.disks = disks.collect();
    Ok(())
}

/// Polls ApiVersions until the broker has applied the metadata up to `barrier`, for at most half the request timeout.
async fn read_versions_at(
    admin: &Admin,
    connection: &Connection,
    barrier: Option<i64>,
) -> Result<ApiVersionsResponse, ClientError> {
    let clock = &admin.client.io().clock;
    let config = admin.client.config();
    let deadline = clock.monotonic().plus(config.connection.request_timeout / 2);
    loop {
        let versions = connection.send(&software_version_request()).await?;
        ClientError::check(versions.error_code, None)?;
        if barrier.is_none_or(|barrier| versions.finalized_features_epoch >= barrier) || clock.monotonic() >= deadline {
            return Ok(versions);
        }
        time::sleep(POLL_INTERVAL).await;
    }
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

/// A second broker must confirm a failure, because the fault may be at the first.
pub(super) const PROBES_MAX: usize = 2;
const FENCED_TIMEOUT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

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

    #[test]
    fn a_stop_does_not_rely_on_a_broker_whose_disk_may_hang() {
        let is_reliable = |is_other_release, online, error: Option<&str>| {
            let disk = DiskStatus {
                online,
                ..DiskStatus::default()
            };
            let broker = BrokerStatus {
                is_other_release,
                disks: vec![disk],
                error: error.map(str::to_owned),
                ..BrokerStatus::default()
            };
            broker.is_reliable()
        };
        assert!(is_reliable(true, true, None));
        assert!(is_reliable(false, false, None));
        assert!(!is_reliable(true, false, None));
        assert!(!is_reliable(false, true, Some("no response")));
    }

    #[test]
    fn running_brokers_that_share_an_address_are_impaired() {
        use BrokerState::{Fenced, Up};
        let mut brokers =
            [("a:1", Up), ("a:1", Fenced), ("b:1", Up), ("b:1", Up)].map(|(address, state)| BrokerStatus {
                address: address.to_owned(),
                state,
                ..BrokerStatus::default()
            });
        report_shared_addresses(&mut brokers);
        assert_eq!(brokers.map(|broker| broker.is_impaired()), [false, false, true, true]);
    }
}
