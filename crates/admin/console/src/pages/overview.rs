//! `/`: the cluster overview. Problems come first, then traffic, brokers, controllers and disks.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use axum::Extension;
use axum::extract::State;
use klamm_channels::Rates;
use klamm_metadata::{BrokerRegistration, MetadataImage};
use klamm_server::TRAFFIC_PERIOD;
use klamm_types::NodeId;
use maud::{Html, html};

use super::{ConsoleState, Page, Section, acl_note, unhealthy};
use crate::cluster::Cluster;
use crate::cluster::disks::{BrokerDirectories, BrokerProblems, Directory};
use crate::cluster::quorum::{Quorum, Replica};
use crate::cluster::traffic::Traffic;
use crate::render::{
    Chart, Series, broker_link, bytes, count, duration, endpoint_host, figure, freshness, list, name, or_dash, plural,
    rate, table, topic_link,
};
use crate::visitor::{Permission, Visitor, VisitorExtension};

pub(crate) async fn page(State(console): ConsoleState, Extension(visitor): VisitorExtension) -> Page {
    let cluster = &console.cluster;
    let surveys = &console.surveys;
    let (quorum, disks, traffic, is_current) = tokio::join!(
        surveys.quorum.get(),
        surveys.disks.get(),
        console.traffic(&visitor),
        console.has_current_metadata()
    );
    let published = cluster.published();
    let image = &published.image;
    let unhealthy = unhealthy::find(cluster, image, &visitor);
    let topics = image.topics.iter().filter(|topic| visitor.sees_topic(&topic.name));
    let (topics, partitions) = topics.fold((0, 0), |(topics, partitions), topic| {
        (topics + 1, partitions + topic.partitions.len())
    });
    let describes_cluster = visitor.may(Permission::DescribeCluster);
    let current = quorum
        .as_ref()
        .filter(|quorum| !quorum.is_stale() && cluster.has_controller());
    let current_quorum = current.and_then(|quorum| quorum.as_ref().ok());
    let fresh_disks = disks.as_ref().filter(|disks| !disks.is_stale());
    let problems = fresh_disks.map(|disks| disks.broker_problems()).unwrap_or_default();
    let is_serving =
        |broker: &&Arc<BrokerRegistration>| broker.is_active() && !problems.unresponsive.contains(&broker.id);
    let serving = image.cluster.brokers.values().filter(is_serving).count();
    let down = find_down_nodes(image, current_quorum, &problems);
    let latest = traffic.as_ref().and_then(|traffic| traffic.latest());
    let body = html! {
        h1 { "Cluster" }
        p.faint {
            (cluster.id) " · metadata version " (image.metadata_version()) " · viewed from broker " (cluster.config().node_id())
        }
        div #cluster data-live {
            dl.figures {
                (figure("Active brokers", format!("{serving} of {}", image.cluster.brokers.len())))
                (figure("Topics", count(topics)))
                (figure("Partitions", count(partitions)))
                (figure("Records in", or_dash(latest.map(|rates| format!("{}/s", rate(rates.records_in.into()))))))
            }
            section {
                @for broker in problems.impairments.keys() { (impairment_notice(&visitor, *broker, &problems)) }
                @if !down.is_empty() { p.notice.warn { "The cluster is not healthy, because these nodes are down or do not respond: " (list(&down)) "." } }
                @if !unhealthy.is_empty() {
                    (unhealthy::summary(image, &unhealthy))
                } @else if down.is_empty() && problems.impairments.is_empty() {
                    (unhealthy::verdict(&visitor, is_current))
                }
                (acl_note(&visitor, "topics"))
            }
            @if visitor.may(Permission::ViewActivity) {
                section { h2 { "Traffic" } (freshness("Traffic", traffic.as_ref())) @if let Some(traffic) = &traffic { (chart(cluster, traffic)) } }
            }
            section { h2 { "Brokers" } (brokers(cluster, &visitor, image, current_quorum.filter(|_| describes_cluster), &problems)) }
            @if describes_cluster {
                section {
                    h2 { "Controllers" }
                    @match (current_quorum, quorum.as_deref()) {
                        (Some(current_quorum), _) => (controllers(current_quorum)),
                        (None, Some(Err(failure))) => (failure),
                        (None, _) => p.faint { "The active controller has not responded yet." },
                    }
                }
                section { h2 { "Disks" } (freshness("Disks", disks.as_ref())) @if let Some(disks) = &disks { (directories(&disks.brokers, &visitor)) } }
            }
        }
    };
    Page::new(Section::Cluster, "Cluster", body).live()
}

fn find_down_nodes(image: &MetadataImage, quorum: Option<&Quorum>, problems: &BrokerProblems) -> BTreeSet<i32> {
    let fenced = image
        .cluster
        .brokers
        .values()
        .filter(|broker| broker.is_fenced)
        .map(|broker| broker.id);
    let silent = quorum.into_iter().flat_map(|quorum| {
        let followers = quorum.voters.iter().filter(|voter| voter.id != quorum.leader);
        followers.filter(|voter| voter.last_fetch_age_ms.is_none_or(|ms| ms >= UNRESPONSIVE_MS))
    });
    let brokers = fenced.chain(problems.unresponsive.iter().copied());
    brokers
        .map(|broker| broker.0)
        .chain(silent.map(|voter| voter.id))
        .collect()
}

fn chart(cluster: &Cluster, traffic: &Traffic) -> Html {
    let series = |name, value: fn(&Rates) -> f32| Series {
        name,
        points: traffic
            .history
            .iter()
            .map(|(end, rates)| (*end, value(rates).into()))
            .collect(),
    };
    let chart = Chart {
        series: &[
            series("Produced", |rates| rates.bytes_in),
            series("Consumed", |rates| rates.bytes_out),
        ],
        now: cluster.now(),
        span_ms_max: 3_600_000,
        gap_ms: 3 * TRAFFIC_PERIOD.as_millis() as i64,
        show: |value| format!("{}/s", bytes(value)),
    };
    html! { (chart) (unreported_brokers_notice(traffic)) }
}

pub(super) fn unreported_brokers_notice(traffic: &Traffic) -> Html {
    html! {
        @if !traffic.unreported_brokers.is_empty() {
            p.faint {
                "Not included: broker " (list(&traffic.unreported_brokers)) ". Only Klamm brokers with klamm.console.listeners set report "
                "their traffic and the clients that requested changes."
            }
        }
    }
}

fn brokers(
    cluster: &Cluster,
    visitor: &Visitor,
    image: &MetadataImage,
    quorum: Option<&Quorum>,
    problems: &BrokerProblems,
) -> Html {
    // The leader count and replica count of each broker.
    let mut loads: BTreeMap<NodeId, (usize, usize)> = BTreeMap::new();
    let topics = image.topics.iter().filter(|topic| visitor.sees_topic(&topic.name));
    for partition in topics.flat_map(|topic| topic.partitions.values()) {
        for replica in partition.replicas.iter() {
            let load = loads.entry(*replica).or_default();
            *load = (load.0 + usize::from(*replica == partition.leader), load.1 + 1);
        }
    }
    let config = cluster.config();
    let row = |broker: &BrokerRegistration| {
        let (leaders, replicas) = loads.get(&broker.id).copied().unwrap_or_default();
        let metadata_replica = quorum.and_then(|quorum| {
            quorum
                .voters
                .iter()
                .chain(&quorum.observers)
                .find(|replica| replica.id == broker.id.0)
        });
        let address = broker
            .listener(config.listeners().inter_broker().0)
            .or(broker.listeners.first())
            .filter(|_| visitor.sees_listeners());
        html! {
            tr {
                td { (broker_link(broker.id)) }
                td { (broker_state(broker, problems)) }
                td { (or_dash(address.map(|address| html! { (endpoint_host(&address.host)) ":" (address.port) }))) }
                td { (or_dash(broker.rack.as_deref().map(name))) }
                td.n { (count(leaders)) }
                td.n { (count(replicas)) }
                td.n { (or_dash(metadata_replica.and_then(|metadata_replica| metadata_replica.lag).map(count))) }
            }
        }
    };
    table(
        "Brokers",
        html! {
            th { "Broker" } th { "State" } th { "Address" } th { "Rack" } th.n { "Leaders" } th.n { "Replicas" }
            th.n { "Metadata lag" }
        },
        html! { @for broker in image.cluster.brokers.values() { (row(broker)) } },
    )
}

pub(super) fn broker_state(broker: &BrokerRegistration, problems: &BrokerProblems) -> Html {
    html! {
        @if broker.is_fenced { span.tag.bad { "fenced" } }
        @else if broker.in_controlled_shutdown { span.tag.warn { "shutting down" } }
        @else if problems.impairments.contains_key(&broker.id) { span.tag.bad { "impaired" } }
        @else if problems.unresponsive.contains(&broker.id) { span.tag.bad { "not responding" } }
        @else { span.tag.good { "active" } }
    }
}

/// Renders a notice if the broker is impaired. The reasons name log directories, so they need a permission.
pub(super) fn impairment_notice(visitor: &Visitor, broker: NodeId, problems: &BrokerProblems) -> Html {
    html! {
        @if let Some(reasons) = problems.impairments.get(&broker) {
            p.notice.warn {
                "Broker " (broker) " is impaired"
                @if visitor.may(Permission::DescribeCluster) { ": " (reasons.join("; ")) }
                "."
            }
        }
    }
}

fn controllers(quorum: &Quorum) -> Html {
    let row = |voter: &Replica| {
        html! {
            tr {
                td { "Controller " (voter.id) }
                td {
                    @if voter.id == quorum.leader { span.tag.good { "active" } " in epoch " (quorum.epoch) }
                    @else if voter.last_fetch_age_ms.is_some_and(|ms| ms < UNRESPONSIVE_MS) { span.tag { "standby" } }
                    @else { span.tag.bad { "not responding" } }
                }
                td.n { (or_dash(voter.lag.map(|lag| plural(lag, "record")))) }
                td.n { (or_dash(voter.last_fetch_age_ms.filter(|_| voter.id != quorum.leader).map(|ms| format!("{} ago", duration(ms as f64 / 1000.0))))) }
            }
        }
    };
    table(
        "Controllers",
        html! { th { "Controller" } th { "State" } th.n { "Lag" } th.n { "Last fetch" } },
        html! { @for voter in &quorum.voters { (row(voter)) } },
    )
}

pub(super) fn directories(brokers: &[BrokerDirectories], visitor: &Visitor) -> Html {
    let rows = html! {
        @for (broker, result) in brokers {
            @match result {
                Ok(log_dirs) => @for log_dir in log_dirs { (directory(*broker, log_dir, visitor)) },
                Err(failure) => tr { td { (broker) } td.prose colspan="4" { (failure.reason) } },
            }
        }
    };
    let head =
        html! { th { "Broker" } th { "Directory" } th { "File system" } th.n { "Log size" } th { "Largest topics" } };
    table("Disks", head, rows)
}

fn directory(broker: NodeId, directory: &Directory, visitor: &Visitor) -> Html {
    html! {
        tr {
            td { (broker) }
            td.name {
                (name(&directory.path))
                @if directory.has_failed { " " span.tag.bad { "failed" } }
                @if directory.is_cordoned { " " span.tag.warn { "cordoned" } }
            }
            td {
                (or_dash(directory.space.map(|(total, free)| html! {
                    @let percent = 100.0 - free as f64 * 100.0 / total as f64;
                    meter value={ (percent.round()) } max="100" low="80" high="90" optimum="0" aria-label="Used" {}
                    " " (percent.round()) " % used, " (bytes(free as f64)) " free"
                })))
            }
            td.n { (bytes(directory.log_bytes as f64)) }
            td.prose {
                @for (topic, size) in directory.largest.iter().filter(|(topic, _)| visitor.sees_topic(topic)) { div { (topic_link(topic)) " " span.faint { (bytes(*size as f64)) } } }
            }
        }
    }
}

/// The time without a fetch after which a voter is no longer shown as a standby. A healthy voter fetches twice a second,
/// and starts an election after two seconds without a response.
const UNRESPONSIVE_MS: i64 = 5_000;
