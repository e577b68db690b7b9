//! Authorizes and executes the [`BrokerQuery`] of a DescribeLogDirs request.

use std::sync::Arc;

use klamm_channels::{
    BrokerQuery, BrokerQueryResponse, HealthReport, LoadReport, StorageReport, StrayData, UsageQuery,
};
use klamm_client::{ConnectionConfig, Endpoint, PeerCheck, ReachabilityProbe, VoterProbe};
use klamm_config::keys;
use klamm_io::BoxFuture;
use klamm_mirror::SourceLocation;
use klamm_mirror_runtime::source::{Source, TokenCache};
use klamm_protocol::messages::DescribeLogDirsResponse;
use klamm_replica::{Arrivals, ReplicaManager};
use klamm_types::NodeId;

use super::describe_log_dirs::absolute;
use crate::authorization::{Operation, Resource};
use crate::broker::Broker;
use crate::session::Session;

type PendingResponse = BoxFuture<'static, DescribeLogDirsResponse>;

/// Returns the response without its log directories. The dispatcher has already checked Describe on the cluster.
pub(super) fn handle(session: &Session<'_>, replicas: Arc<ReplicaManager>, query: BrokerQuery) -> PendingResponse {
    let broker = session.broker.clone();
    let allows = |operation| session.allows(operation, Resource::Cluster);
    let mut response = BrokerQueryResponse::default();
    match query {
        BrokerQuery::Health => {
            response.health = Some(health_report(&broker, &replicas));
            Box::pin(async { response.into_response() })
        }
        BrokerQuery::Storage => {
            let has_peers = session.metadata().cluster().brokers.len() > 1;
            build_on_disk_thread(broker, move |broker, response| {
                response.storage = Some(storage_report(broker, &replicas, has_peers));
            })
        }
        BrokerQuery::Load { includes_traffic } => build_on_disk_thread(broker, move |broker, response| {
            response.load = Some(load_report(broker, &replicas, includes_traffic));
        }),
        BrokerQuery::Activity | BrokerQuery::Telemetry(_) if !allows(Operation::ClusterAction) => {
            Box::pin(async { response.into_response() })
        }
        BrokerQuery::Activity => build_on_disk_thread(broker, move |broker, response| {
            response.activity = broker
                .traffic
                .as_ref()
                .map(|meter| meter.activity(&broker.audit, &replicas));
        }),
        BrokerQuery::Usage(query) => report_usage(session, &replicas, query),
        BrokerQuery::Telemetry(query) => build_on_disk_thread(broker, move |broker, response| {
            response.telemetry = broker.group_telemetry(&query);
        }),
        BrokerQuery::Mirrors => report_mirrors(session),
        BrokerQuery::BrokerProbe { broker: id, .. } => {
            let probe = broker_probe(session, NodeId(id));
            Box::pin(async move {
                if let Some(probe) = probe {
                    response.is_reachable = Some(probe.run(&broker.io).await);
                }
                response.into_response()
            })
        }
        BrokerQuery::VoterProbe { voter } => Box::pin(async move {
            if let Some(probe) = voter_probe(&broker, NodeId(voter)) {
                response.is_reachable = Some(probe.run(&broker.io).await);
            }
            response.into_response()
        }),
        BrokerQuery::SourceProbe(location) => {
            let is_allowed = allows(Operation::AlterConfigs);
            Box::pin(async move {
                response.source_cluster_id = Some(if is_allowed {
                    probe_source(&broker, &location).await
                } else {
                    Err("creating a mirror needs the AlterConfigs permission on the cluster".to_owned())
                });
                response.into_response()
            })
        }
    }
}

/// Builds and encodes a report that can be large or wait for a lock, so that it does not stall a network thread.
fn build_on_disk_thread(
    broker: Arc<Broker>,
    add_report: impl FnOnce(&Broker, &mut BrokerQueryResponse) + Send + 'static,
) -> PendingResponse {
    let io = broker.io.clone();
    let build = move || {
        let mut response = BrokerQueryResponse::default();
        add_report(&broker, &mut response);
        response.into_response()
    };
    Box::pin(async move { io.disk_threads.run(build).await })
}

fn report_usage(session: &Session<'_>, replicas: &ReplicaManager, query: UsageQuery) -> PendingResponse {
    let (broker, access) = (session.broker.clone(), session.call.access());
    let partitions = match &query.topics[..] {
        [name] if access.allows(Operation::Describe, Resource::Topic(name)) => replicas.partitions_of(name),
        _ => Vec::new(),
    };
    let threads = broker.io.disk_threads.clone();
    let build = move || {
        let mut report = broker.usage.report(&query, |topic| {
            access.allows(Operation::Describe, Resource::Topic(topic))
        });
        let now = broker.io.clock.wall();
        let window_ms = (query.window.min(UsageQuery::WINDOW_MAX).as_millis() as i64)
            .min(now.0 - report.since)
            .max(1000);
        for partition in partitions.into_iter().filter(|partition| partition.is_leader()) {
            let rate = Arrivals(&partition).count_since(now.plus_ms(-window_ms)) as f64 * 1000.0 / window_ms as f64;
            report.partitions.insert(partition.name().partition.0, rate);
        }
        let response = BrokerQueryResponse {
            usage: Some(report),
            ..Default::default()
        };
        response.into_response()
    };
    Box::pin(async move { threads.compute(build).await })
}

/// Does not use the disk threads, because a failover must work while a disk hangs.
fn report_mirrors(session: &Session<'_>) -> PendingResponse {
    let shows_topic = |topic: &str| session.allows(Operation::Describe, Resource::Topic(topic));
    let shows_group = |group: &str| session.allows(Operation::Describe, Resource::Group(group));
    let report = session.broker.mirrors.select(&shows_topic, &shows_group);
    let io = session.broker.io.clone();
    let clock = io.clock.clone();
    let build = move || {
        let response = BrokerQueryResponse {
            mirrors: Some(report(clock.wall().0)),
            ..Default::default()
        };
        response.into_response()
    };
    Box::pin(async move { io.disk_threads.compute(build).await })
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

fn storage_report(broker: &Broker, replicas: &ReplicaManager, has_peers: bool) -> StorageReport {
    let strays = replicas.stray_usage().into_iter().map(|usage| {
        let directories = usage.directories as u64;
        let bytes = usage.bytes;
        (absolute(broker, &usage.log_dir), StrayData { directories, bytes })
    });
    let mut missing_segments = replicas.missing_segments();
    missing_segments.truncate(MISSING_SEGMENTS_MAX);
    let mut notes = replicas.storage_notes();
    notes.extend(describe_slow_failover(broker).filter(|_| has_peers));
    let limit = broker.producer_limit.as_ref();
    notes.extend(limit.and_then(|limit| limit.describe(replicas.producer_count())));
    StorageReport {
        remote_problems: replicas.remote_tier().map(|tier| tier.problems()).unwrap_or_default(),
        corrupt_segments: replicas.corrupt_segment_count() as u64,
        missing_segments,
        strays: strays.collect(),
        notes,
    }
}

/// Returns a clause whose subject is the broker, if a client's `acks` keeps other brokers from replacing it early.
fn describe_slow_failover(broker: &Broker) -> Option<String> {
    let write = broker.lifecycle.session().early_failover().blocking_write()?;
    Some(format!(
        "has recently taken writes with {write}, so a pause or a hung disk fails over only after Kafka's timeouts; use \
         acks=all for a faster failover"
    ))
}

fn load_report(broker: &Broker, replicas: &ReplicaManager, includes_traffic: bool) -> LoadReport {
    let mut report = LoadReport {
        produce_p99: broker.metrics.commit_latency.recent_p99(broker.io.clock.monotonic()),
        ..LoadReport::default()
    };
    if includes_traffic {
        for (name, bytes) in replicas.client_bytes_by_partition() {
            let topic = report.traffic.entry(name.topic.to_string()).or_default();
            topic.insert(name.partition.0, bytes);
        }
    }
    report
}

/// The address comes from the metadata, never from the request.
fn broker_probe(session: &Session<'_>, id: NodeId) -> Option<ReachabilityProbe> {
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

/// The address comes from the voter set, never from the request.
fn voter_probe(broker: &Broker, id: NodeId) -> Option<VoterProbe> {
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

/// Connects to a source, and returns its cluster ID.
async fn probe_source(broker: &Broker, location: &SourceLocation) -> Result<String, String> {
    let directory = broker.configs.node().get(keys::KLAMM_MIRROR_SOURCES_DIR);
    let source = Source::open(&broker.io, location, &directory, &TokenCache::default(), None).await;
    Ok(source.map_err(|error| error.to_string())?.cluster_id().to_owned())
}

const MISSING_SEGMENTS_MAX: usize = 10_000;
