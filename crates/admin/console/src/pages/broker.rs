//! `/brokers/ID`: one broker's disks and partitions, and the header shared by all its pages.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::extract::{Path, Query};
use klamm_metadata::{BrokerRegistration, MetadataImage, PartitionRegistration};
use klamm_types::{NodeId, TopicPartition};
use maud::{Html, html};
use serde::Deserialize;

use super::{Page, PageResult, Section, Tab, TabbedPage, Visit, acl_note, field, overview, select_field};
use crate::cluster::Cluster;
use crate::cluster::broker::{self, ReplicaStorage};
use crate::cluster::disks::BrokerProblems;
use crate::failure::Failure;
use crate::render::{Paging, bytes, count, endpoint_host, figure, freshness, list, name, or_dash, table, topic_link};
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
            Tab::new("/clients", "Clients", Permission::DescribeCluster),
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

const ROLES: [(&str, &str); 5] = [
    ("", "any"),
    ("leader", "leader"),
    ("follower", "follower"),
    ("out of sync", "out of sync"),
    ("no leader", "no leader"),
];
