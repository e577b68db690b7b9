//! `/brokers/ID` and `/brokers/ID/clients`: one broker's disks, partitions and connected clients, and the header shared by all
//! its pages.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::extract::{Path, Query};
use klamm_channels::{ClientList, ClientSummary};
use klamm_metadata::{BrokerRegistration, MetadataImage, PartitionRegistration};
use klamm_types::{NodeId, TopicPartition};
use maud::{Html, html};
use serde::Deserialize;

use super::{Page, PageResult, Section, Tab, TabbedPage, Visit, acl_note, field, overview, select_field};
use crate::cluster::Cluster;
use crate::cluster::broker::{self, ReplicaStorage};
use crate::cluster::disks::BrokerProblems;
use crate::failure::Failure;
use crate::render::{
    Paging, bytes, count, endpoint_host, figure, freshness, list, name, or_dash, plural, table, topic_link,
};
use crate::visitor::{Permission, Visitor};

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Params {
    q: String,
    /// The [`ReplicaRole`] of the partitions to list, or an empty string for all.
    role: String,
    page: String,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ReplicaRole {
    Leader,
    Follower,
    OutOfSync,
    /// The partition has no leader.
    Offline,
}

/// A replica on the broker.
struct Replica<'a> {
    name: TopicPartition,
    registration: &'a PartitionRegistration,
    role: ReplicaRole,
}

pub(crate) async fn page(
    Visit(console, visitor): Visit,
    Path(id): Path<i32>,
    Query(params): Query<Params>,
) -> PageResult {
    let cluster = &console.cluster;
    let published = cluster.published();
    let broker = registration(cluster, id)?;
    let describes_cluster = visitor.may(Permission::DescribeCluster);
    let filter = params.q.trim().to_ascii_lowercase();
    let is_selected = |replica: &Replica<'_>| {
        (params.role.is_empty() || params.role == replica.role.label())
            && replica.name.topic.to_ascii_lowercase().contains(&filter)
    };
    // Iterate twice instead of collecting, because a broker can have hundreds of thousands of replicas.
    let mut by_role = [0_usize; 4];
    let mut selected = 0;
    for replica in replicas(&published.image, broker.id, &visitor) {
        by_role[replica.role as usize] += 1;
        selected += usize::from(is_selected(&replica));
    }
    let paging = Paging::new(&params.page, selected);
    let shown: Vec<Replica<'_>> = paging.select(replicas(&published.image, broker.id, &visitor).filter(is_selected));
    let names: Vec<TopicPartition> = shown.iter().map(|replica| replica.name.clone()).collect();
    let storage = async {
        if broker.is_fenced || !describes_cluster {
            return BTreeMap::new();
        }
        // The section on disks reports a broker that does not respond.
        broker::replica_storage(cluster, broker.id, &names)
            .await
            .unwrap_or_default()
    };
    let (storage, disks) = tokio::join!(storage, console.surveys.disks.get());
    let fresh_disks = disks.as_ref().filter(|disks| !disks.is_stale());
    let problems = fresh_disks.map(|disks| disks.broker_problems()).unwrap_or_default();
    let directories = disks.as_ref().and_then(|disks| disks.of_broker(broker.id));
    let body = html! {
        div #broker data-live {
            (summary(&visitor, &broker, &problems, by_role))
            @if describes_cluster {
                h2 { "Disks" }
                (freshness("Disks", disks.as_ref()))
                @if broker.is_fenced { p.faint { "A fenced broker does not report its disks." } }
                @else if let Some(directories) = directories { (overview::directories(std::slice::from_ref(directories), &visitor)) }
            }
        }
        h2 { "Partitions" }
        form.row role="search" {
            (field("Topic contains", "q", &params.q, "")) (select_field("Role", "role", &params.role, &ROLES)) button { "Search" }
        }
        div #partitions data-live {
            @if shown.is_empty() { p.notice { "No partitions found." } } @else { (partitions(&shown, &storage)) }
            (paging.links(&format!("/brokers/{id}"), &[("q", &params.q), ("role", &params.role)], "page"))
        }
        (acl_note(&visitor, "topics"))
    };
    Ok(broker_layout(&visitor, broker.id, "", body).live())
}

pub(crate) async fn clients_page(
    Visit(console, visitor): Visit,
    Path(id): Path<i32>,
    Query(params): Query<Params>,
) -> PageResult {
    visitor.require(Permission::ViewActivity)?;
    let broker = registration(&console.cluster, id)?;
    let clients = if broker.is_fenced {
        Err(Failure::unavailable(
            "The broker is fenced, so its clients cannot be listed.",
        ))
    } else {
        broker::clients(&console.cluster, broker.id).await
    };
    let body = html! {
        form.row role="search" { (field("Client ID, principal or address contains", "q", &params.q, "")) button { "Search" } }
        div #clients data-live {
            @match &clients {
                Ok(Some(clients)) => (client_table(broker.id, clients, &params)),
                Ok(None) => p.notice {
                    "This broker does not report its clients. Only Klamm brokers with klamm.console.listeners set report them, "
                    "and only if the console's principal has ClusterAction."
                },
                Err(failure) => (failure),
            }
        }
    };
    Ok(broker_layout(&visitor, broker.id, "/clients", body).live())
}

pub(super) fn registration(cluster: &Cluster, id: i32) -> Result<Arc<BrokerRegistration>, Failure> {
    let broker = cluster.published().image.cluster.brokers.get(&NodeId(id)).cloned();
    broker.ok_or_else(|| Failure::not_found(format!("Broker {id} does not exist.")))
}

/// Wraps `body` in the broker's heading and tabs. `tab` is the suffix of the page's path.
pub(super) fn broker_layout(visitor: &Visitor, broker: NodeId, tab: &str, body: Html) -> Page {
    let page = TabbedPage {
        section: Section::Cluster,
        heading: &format!("Broker {broker}"),
        tabs: &[
            Tab::new("", "Overview", None),
            Tab::new("/clients", "Clients", Permission::ViewActivity),
            Tab::new("/configs", "Configuration", Permission::DescribeClusterConfigs),
        ],
        selected: tab,
    };
    page.render(visitor, |suffix| format!("/brokers/{broker}{suffix}"), body)
}

/// Yields the broker's replicas of the topics that the visitor may see, ordered by topic name and partition.
fn replicas<'a>(image: &'a MetadataImage, broker: NodeId, visitor: &Visitor) -> impl Iterator<Item = Replica<'a>> {
    let topics = image.topics.by_name.values().filter_map(|id| image.topics.get(*id));
    topics
        .filter(|topic| visitor.sees_topic(&topic.name))
        .flat_map(move |topic| {
            let hosted = topic
                .partitions
                .iter()
                .filter(move |(_, registration)| registration.replicas.contains(&broker));
            hosted.map(move |(partition, registration)| Replica {
                name: TopicPartition {
                    topic: topic.name.clone(),
                    partition: *partition,
                },
                role: ReplicaRole::of(broker, registration),
                registration,
            })
        })
}

impl ReplicaRole {
    fn of(broker: NodeId, registration: &PartitionRegistration) -> Self {
        if !registration.has_leader() {
            Self::Offline
        } else if registration.leader == broker {
            Self::Leader
        } else if registration.isr.contains(&broker) {
            Self::Follower
        } else {
            Self::OutOfSync
        }
    }

    fn label(self) -> &'static str {
        match self {
            Self::Leader => "leader",
            Self::Follower => "follower",
            Self::OutOfSync => "out of sync",
            Self::Offline => "no leader",
        }
    }
}

/// Renders the broker's state and addresses. `by_role` has the number of replicas with each [`ReplicaRole`].
fn summary(visitor: &Visitor, broker: &BrokerRegistration, problems: &BrokerProblems, by_role: [usize; 4]) -> Html {
    html! {
        p.faint {
            (overview::broker_state(broker, problems))
            @for listener in broker.listeners.iter().filter(|_| visitor.sees_listeners()) { " " (name(&listener.name)) "://" (endpoint_host(&listener.host)) ":" (listener.port) }
            @if let Some(rack) = &broker.rack { " · rack " (name(rack)) }
        }
        (overview::impairment_notice(visitor, broker.id, problems))
        dl.figures {
            (figure("Replicas", count(by_role.iter().sum::<usize>())))
            (figure("Leaders", count(by_role[ReplicaRole::Leader as usize])))
            (figure("Out of sync", count(by_role[ReplicaRole::OutOfSync as usize])))
            (figure("Without a leader", count(by_role[ReplicaRole::Offline as usize])))
        }
    }
}

fn partitions(replicas: &[Replica<'_>], storage: &BTreeMap<TopicPartition, ReplicaStorage>) -> Html {
    let head = html! {
        th { "Topic" } th.n { "Partition" } th { "Role" } th { "Replicas" } th { "In sync" } th.n { "Size" } th { "Directory" }
    };
    let rows = html! {
        @for Replica { name: partition, registration, role } in replicas {
            @let storage = storage.get(partition);
            tr {
                td.name { (topic_link(&partition.topic)) }
                td.n { (partition.partition) }
                td {
                    span.tag.good[*role == ReplicaRole::Leader].warn[*role == ReplicaRole::OutOfSync].bad[*role == ReplicaRole::Offline] { (role.label()) }
                }
                td { (list(registration.replicas.iter())) }
                td { (list(registration.isr.iter())) }
                td.n { (or_dash(storage.map(|storage| bytes(storage.bytes as f64)))) }
                td.name { (or_dash(storage.map(|storage| name(&storage.directory)))) }
            }
        }
    };
    table("Partitions", head, rows)
}

fn client_table(broker: NodeId, list: &ClientList, params: &Params) -> Html {
    let filter = params.q.trim().to_lowercase();
    let is_match = |client: &&ClientSummary| {
        [&client.client_id, &client.principal, &client.address]
            .iter()
            .any(|text| text.to_lowercase().contains(&filter))
    };
    let mut clients: Vec<&ClientSummary> = list.clients.iter().filter(is_match).collect();
    // Sort by name, so that the rows keep their places while the page refreshes.
    clients.sort();
    let paging = Paging::new(&params.page, clients.len());
    let head = html! {
        th { "Client ID" } th { "Principal" } th { "Address" } th.n { "Connections" } th.n { "Requests" } th.n { "Produce" }
        th.n { "Fetch" } th.n { "Received" }
    };
    let rows = html! {
        @for client in paging.rows(&clients) {
            tr {
                td.name { (name(&client.client_id)) @if !client.software.is_empty() { div.faint { (name(&client.software)) } } }
                td.name { (name(&client.principal)) }
                td { (name(&client.address)) div.faint { (name(&client.listener)) } }
                @for number in [client.connections, client.requests, client.produce_requests, client.fetch_requests] { td.n { (count(number)) } }
                td.n { (bytes(client.request_bytes as f64)) }
            }
        }
    };
    html! {
        @if list.total > list.clients.len() {
            p.notice.warn { "The broker has " (plural(list.total, "client")) ". Only the " (count(list.clients.len())) " with the most requests are listed." }
        }
        @if clients.is_empty() {
            p.notice { "No clients match the search." }
        } @else {
            (table("Clients", head, rows))
            (paging.links(&format!("/brokers/{broker}/clients"), &[("q", &params.q)], "page"))
            p.faint { "The counts cover the connections that are open now, since they were opened. Other brokers and the console are clients too." }
        }
    }
}

const ROLES: [(&str, &str); 5] = [
    ("", "any"),
    ("leader", "leader"),
    ("follower", "follower"),
    ("out of sync", "out of sync"),
    ("no leader", "no leader"),
];
