//! DescribeLogDirs, versions 1 to 5: returns the replicas and the disk usage of each log directory.
//!
//! Version 3 adds a top-level error, version 4 adds disk sizes, and version 5 reports whether a directory is cordoned. As
//! an extension to Kafka, a broker that sends the tag of [`Activity`], [`ClientList`] or [`TelemetryQuery`] also receives
//! this broker's activity, clients or client telemetry. The balancer requests a [`LoadReport`] in the same way,
//! and the tools request a [`StorageReport`] or a [`HealthReport`]. Brokers and tools request a [`ReachabilityProbe`].
//! Mirroring adds the [`BrokerReport`] and the [`SourceProbe`].

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;

use klamm_client::{
    ConnectionConfig, Endpoint, HealthReport, LoadQuery, LoadReport, PeerCheck, ReachabilityProbe, StorageReport,
    StrayData, VoterProbe,
};
use klamm_config::keys;
use klamm_metadata::MetadataVersion;
use klamm_mirror::{BrokerReport, SourceLocation, SourceProbe};
use klamm_mirror_runtime::source::{Source, TokenCache};
use klamm_protocol::messages::describe_log_dirs_request::DescribeLogDirsRequest;
use klamm_protocol::messages::describe_log_dirs_response::{
    DescribeLogDirsPartition, DescribeLogDirsResponse, DescribeLogDirsResult, DescribeLogDirsTopic,
};
use klamm_replica::{Directory, MovingReplica, Partition, ReplicaManager};
use klamm_types::{ErrorCode, TopicPartition};

use crate::authorization::{Operation, Resource};
use crate::broker::{Activity, Broker};
use crate::request::{ClientList, ClusterAccess};
use crate::session::Session;
use crate::telemetry::TelemetryQuery;

pub(crate) fn handle(
    session: &Session<'_>,
    access: ClusterAccess,
    request: DescribeLogDirsRequest,
) -> impl Future<Output = DescribeLogDirsResponse> + use<> {
    let broker = session.broker.clone();
    let replicas = session.replicas(&access).clone();
    let includes_activity =
        Activity::is_requested(&request) && session.allows(Operation::ClusterAction, Resource::Cluster);
    let includes_clients =
        ClientList::is_requested(&request) && session.allows(Operation::ClusterAction, Resource::Cluster);
    let telemetry_query =
        TelemetryQuery::from_request(&request).filter(|_| session.allows(Operation::ClusterAction, Resource::Cluster));
    let version = session.metadata().features().metadata_version;
    let supports_cordons = version.is_some_and(MetadataVersion::supports_cordoned_log_dirs);
    let has_peers = session.metadata().cluster().brokers.len() > 1;
    let probe = requested_probe(session, &request);
    let mirror_query = requested_mirror_query(session, &request);
    async move {
        if let Some(query) = mirror_query {
            return query.await;
        }
        if let Some(probe) = probe {
            return probe.run(&broker.io).await;
        }
        if HealthReport::is_requested(&request) {
            return health_report(&broker, &replicas).to_response();
        }
        if let Some(probe) = requested_voter_probe(&broker, &request) {
            return probe.run(&broker.io).await;
        }
        // Querying file system usage may block.
        let describe = {
            let broker = broker.clone();
            move || {
                let mut response = describe_all(&broker, &replicas, &request);
                for result in &mut response.results {
                    result.is_cordoned &= supports_cordons;
                }
                if includes_activity && let Some(traffic) = &broker.traffic {
                    response
                        .unknown_tagged_fields
                        .extend(traffic.to_tagged_field(&broker.audit, &replicas));
                }
                if includes_clients && let Some(clients) = &broker.clients {
                    response.unknown_tagged_fields.extend(clients.to_tagged_field());
                }
                if let Some(telemetry) = telemetry_query.and_then(|query| broker.group_telemetry(&query)) {
                    response.unknown_tagged_fields.extend(telemetry.to_tagged_field());
                }
                if let Some(query) = LoadQuery::of(&request) {
                    let report = load_report(&broker, &replicas, query);
                    response.unknown_tagged_fields.push(report.to_tagged_field());
                }
                if StorageReport::is_requested(&request) {
                    let mut notes = replicas.storage_notes();
                    notes.extend(describe_slow_failover(&broker).filter(|_| has_peers));
                    let limit = broker.producer_limit.as_ref();
                    notes.extend(limit.and_then(|limit| limit.describe(replicas.producer_count())));
                    response.unknown_tagged_fields.extend([
                        storage_report(&broker, &replicas).to_tagged_field(),
                        StorageReport::notes_to_tagged_field(&notes),
                        klamm_client::MissingSegment::to_tagged_field(&replicas.missing_segments()),
                    ]);
                }
                response
            }
        };
        broker.io.disk_threads.run(describe).await
    }
}

/// Returns the probe that a broker or a tool requests. The address comes from the metadata, never from the request.
fn requested_probe(session: &Session<'_>, request: &DescribeLogDirsRequest) -> Option<ReachabilityProbe> {
    let id = ReachabilityProbe::requested_broker(request)?;
    let config = session.broker.configs.node();
    let (listener, _) = config.listeners().inter_broker();
    let metadata = session.metadata();
    let address = metadata.cluster().broker(id)?.listener(listener)?;
    Some(ReachabilityProbe {
        endpoint: Endpoint::new(&address.host, address.port),
        config: ConnectionConfig {
            client_id: "klamm-self-healing".to_owned(),
            peer_check: PeerCheck::for_broker(Some(&session.broker.cluster_id.as_str().into()), id),
            security: session.broker.security.client(listener),
            ..ConnectionConfig::default()
        },
    })
}

/// Returns the pending response if the request is for the mirror report or for a probe of a mirror's source.
fn requested_mirror_query(
    session: &Session<'_>,
    request: &DescribeLogDirsRequest,
) -> Option<Pin<Box<dyn Future<Output = DescribeLogDirsResponse> + Send>>> {
    let broker = session.broker.clone();
    if BrokerReport::is_requested(request) {
        let shows_topic = |topic: &str| session.allows(Operation::Describe, Resource::Topic(topic));
        let shows_group = |group: &str| session.allows(Operation::Describe, Resource::Group(group));
        let report = broker.mirrors.select(&shows_topic, &shows_group);
        let clock = broker.io.clock.clone();
        let respond = move || report(clock.wall().0).to_response();
        return Some(Box::pin(async move { broker.io.disk_threads.compute(respond).await }));
    }
    let location = SourceProbe::requested(request)?;
    // The request chooses the address, so it needs the permission with which it could also create the mirror.
    let is_allowed = session.allows(Operation::AlterConfigs, Resource::Cluster);
    Some(Box::pin(async move {
        SourceProbe::to_response(&if is_allowed {
            probe_source(&broker, &location).await
        } else {
            Err("creating a mirror needs the AlterConfigs permission on the cluster".to_owned())
        })
    }))
}

/// Connects to a source, and returns its cluster ID.
async fn probe_source(broker: &Broker, location: &SourceLocation) -> Result<String, String> {
    let directory = broker.configs.node().get(keys::KLAMM_MIRROR_SOURCES_DIR);
    let source = Source::open(&broker.io, location, &directory, &TokenCache::default(), None).await;
    Ok(source.map_err(|error| error.to_string())?.cluster_id().to_owned())
}

/// Returns a clause whose subject is the broker, if a client's `acks` keeps other brokers from replacing it early.
fn describe_slow_failover(broker: &Broker) -> Option<String> {
    let write = broker.lifecycle.session().early_failover().blocking_write()?;
    Some(format!(
        "has recently taken writes with {write}, so a pause or a hung disk fails over only after Kafka's timeouts; use \
         acks=all for a faster failover"
    ))
}

fn health_report(broker: &Broker, replicas: &ReplicaManager) -> HealthReport {
    let health = broker.lifecycle.session().health();
    let impairment = health.impairment().or(health.isolation()).or(health.demotion());
    let hung = replicas.hung_directories();
    let paths = hung
        .iter()
        .map(|directory| absolute(broker, directory.log_dir().path()));
    HealthReport {
        impairment: impairment.map(str::to_owned),
        has_blocked_disk: replicas.has_blocked_disk(),
        hung_directories: paths.collect(),
    }
}

/// Returns the probe that a tool requests. The address comes from the voter set, never from the request.
fn requested_voter_probe(broker: &Broker, request: &DescribeLogDirsRequest) -> Option<VoterProbe> {
    let id = VoterProbe::requested_voter(request)?;
    let config = broker.configs.node();
    let quorum = broker.quorum.status();
    let listener = config.listeners().controller_names().first()?;
    let voter = quorum.voters.iter().find(|voter| voter.key.id == id)?;
    let address = voter.endpoints.iter().find(|endpoint| endpoint.listener == *listener)?;
    Some(VoterProbe {
        endpoint: Endpoint::new(&address.host, address.port),
        config: ConnectionConfig {
            client_id: "klamm-voter-probe".to_owned(),
            security: broker.security.client(listener),
            ..ConnectionConfig::default()
        },
    })
}

fn load_report(broker: &Broker, replicas: &ReplicaManager, query: LoadQuery) -> LoadReport {
    LoadReport {
        produce_p99: broker.metrics.commit_latency.recent_p99(broker.io.clock.monotonic()),
        traffic: match query {
            LoadQuery::Latency => Vec::new(),
            LoadQuery::LatencyAndTraffic => replicas.client_bytes_by_partition(),
        },
    }
}

fn storage_report(broker: &Broker, replicas: &ReplicaManager) -> StorageReport {
    let strays = replicas.stray_usage().into_iter().map(|usage| {
        let directories = usage.directories as u64;
        let bytes = usage.bytes;
        (absolute(broker, &usage.log_dir), StrayData { directories, bytes })
    });
    StorageReport {
        remote_problems: replicas.remote_tier().map(|tier| tier.problems()).unwrap_or_default(),
        corrupt_segments: replicas.corrupt_segment_count() as u64,
        strays: strays.collect(),
    }
}

fn describe_all(
    broker: &Broker,
    replicas: &ReplicaManager,
    request: &DescribeLogDirsRequest,
) -> DescribeLogDirsResponse {
    let requested: Option<BTreeSet<TopicPartition>> = request.topics.as_ref().map(|topics| {
        let partitions = topics.iter().flat_map(|topic| {
            topic
                .partitions
                .iter()
                .map(|index| TopicPartition::new(&topic.topic, *index))
        });
        partitions.collect()
    });
    let is_requested = |name: &TopicPartition| requested.as_ref().is_none_or(|requested| requested.contains(name));
    let partitions = match &requested {
        Some(requested) => replicas.partitions_named(requested),
        None => replicas.partitions(),
    };
    let mut moving = replicas.moves().moving_replicas();
    moving.retain(|moving| is_requested(&moving.name));
    let describe = |directory: &Arc<Directory>| {
        let current = partitions
            .iter()
            .filter(|partition| partition.directory_id() == directory.id());
        let future = moving.iter().filter(|moving| moving.directory == directory.id());
        describe_directory(broker, directory, current, future)
    };
    let usable = replicas.directories().iter().map(describe);
    let unusable = replicas.unusable_directories().iter();
    DescribeLogDirsResponse {
        results: usable
            .chain(unusable.map(|path| offline_result(broker, path)))
            .collect(),
        ..Default::default()
    }
}

fn describe_directory<'a>(
    broker: &Broker,
    directory: &Directory,
    partitions: impl Iterator<Item = &'a Arc<Partition>>,
    future: impl Iterator<Item = &'a MovingReplica>,
) -> DescribeLogDirsResult {
    let path = directory.log_dir().path();
    let space = if directory.is_online() && !directory.has_lasting_hang() {
        broker.io.disk.space(path).ok()
    } else {
        None
    };
    let Some(space) = space else {
        return offline_result(broker, path);
    };
    let mut topics: BTreeMap<&str, Vec<DescribeLogDirsPartition>> = BTreeMap::new();
    for partition in partitions {
        let Some((size, lag)) = partition.size_and_lag() else {
            continue;
        };
        topics
            .entry(&partition.name().topic)
            .or_default()
            .push(DescribeLogDirsPartition {
                partition_index: partition.name().partition.0,
                partition_size: i64::try_from(size).unwrap_or(i64::MAX),
                offset_lag: lag,
                ..Default::default()
            });
    }
    for moving in future {
        topics
            .entry(&moving.name.topic)
            .or_default()
            .push(DescribeLogDirsPartition {
                partition_index: moving.name.partition.0,
                partition_size: i64::try_from(moving.size_bytes).unwrap_or(i64::MAX),
                offset_lag: moving.lag,
                is_future_key: true,
                ..Default::default()
            });
    }
    let topics = topics.into_iter().map(|(name, partitions)| DescribeLogDirsTopic {
        name: name.to_owned(),
        partitions,
        ..Default::default()
    });
    DescribeLogDirsResult {
        log_dir: absolute(broker, path),
        topics: topics.collect(),
        total_bytes: i64::try_from(space.total).unwrap_or(i64::MAX),
        usable_bytes: i64::try_from(space.usable).unwrap_or(i64::MAX),
        is_cordoned: is_cordoned(broker, path),
        ..Default::default()
    }
}

fn offline_result(broker: &Broker, path: &Path) -> DescribeLogDirsResult {
    DescribeLogDirsResult {
        error_code: ErrorCode::KAFKA_STORAGE_ERROR.0,
        log_dir: absolute(broker, path),
        ..Default::default()
    }
}

fn absolute(broker: &Broker, path: &Path) -> String {
    broker.io.disk.absolute(path).display().to_string()
}

fn is_cordoned(broker: &Broker, path: &Path) -> bool {
    broker
        .configs
        .node()
        .cordoned_log_dirs()
        .iter()
        .any(|dir| Path::new(dir) == path)
}
