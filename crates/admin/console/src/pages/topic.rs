//! `/topics/NAME`: a topic's statistics, consumer groups and partitions, and the header shared by all its pages.

use axum::extract::{Path, Query};
use klamm_channels::Tiering;
use klamm_config::keys;
use klamm_metadata::TopicImage;
use klamm_registry_client::RecordPart;
use klamm_types::PartitionId;
use maud::{Html, html};
use serde::Deserialize;

use super::{Page, PageResult, Section, Tab, TabbedPage, Visit, confirmation, groups, mirrors, topics, unhealthy};
use crate::cluster::disks::Disks;
use crate::cluster::lags::Lags;
use crate::cluster::offsets::{ByPartition, OffsetRange, all_partitions};
use crate::cluster::{Cluster, health};
use crate::render::{
    Paging, bytes, count, duration, figure, freshness, group_link, lag_records, lag_time, list, or_dash, rate, table,
    topic_url, url,
};
use crate::visitor::{Permission, Visitor};

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Params {
    page: String,
    groups: String,
    done: String,
}

pub(crate) async fn page(
    Visit(console, visitor): Visit,
    Path(name): Path<String>,
    Query(params): Query<Params>,
) -> PageResult {
    visitor.require(Permission::DescribeTopic(&name))?;
    let cluster = &console.cluster;
    let topic = cluster.topic(&name)?;
    let all = all_partitions(&topic);
    let path = topic_url(&name, "");
    let paging = Paging::new(&params.page, all.len());
    let shown = paging.rows(&all);
    let (bounds, disks, traffic, lags) = tokio::join!(
        cluster.bounds(&topic, shown),
        console.disks(&visitor),
        console.traffic(&visitor),
        console.lags(&visitor)
    );
    let records = if shown.len() == all.len() {
        let counts = bounds.values().map(|bounds| bounds.end.saturating_sub(bounds.start));
        (bounds.len() == all.len()).then(|| counts.fold(0, i64::saturating_add))
    } else {
        let counts = console.surveys.record_counts.get().await;
        counts
            .filter(|counts| !counts.is_stale())
            .and_then(|counts| counts.of(&topic))
    };
    let rates = traffic.as_ref().map(|traffic| traffic.topic_rates(&name));
    let unreported = traffic
        .as_ref()
        .map(|traffic| super::overview::unreported_brokers_notice(traffic));
    let tiering = traffic.and_then(|traffic| traffic.tiered_topics.get(&name).copied());
    let body = html! {
        (confirmation(&params.done))
        div #topic data-live {
            (mirrors::topic_notice(cluster, &visitor, &topic))
            dl.figures {
                (figure("Records", topics::record_count(cluster, &visitor, &name, records)))
                (figure(if tiering.is_some() { "Local size" } else { "Size" }, or_dash(disks.as_ref().and_then(|disks| disks.topic_bytes(&topic)).map(|size| bytes(size as f64)))))
                @if let Some(tiering) = tiering { (figure("Remote size", bytes(tiering.bytes as f64))) (figure("Upload lag", upload_lag(tiering))) }
                (figure("Records in", or_dash(rates.map(|rates| format!("{}/s", rate(rates.records_in.into()))))))
                (figure("Produced", or_dash(rates.map(|rates| format!("{}/s", bytes(rates.bytes_in.into()))))))
                (figure("Consumed", or_dash(rates.map(|rates| format!("{}/s", bytes(rates.bytes_out.into()))))))
                (figure("Retention", topics::visible_retention(cluster, &visitor, &name)))
            }
            @if let Some(notice) = unreported { (notice) }
            @if records == Some(0) && bounds.values().any(|bounds| bounds.end > 0) {
                p.faint {
                    "All records are deleted. The size includes their files until the brokers remove them, and the lag of a group "
                    "includes them until the group reads again."
                }
            }
            @if cluster.has_schema_registry() && visitor.sees_subject(&RecordPart::Value.subject(&name)) {
                p { a.button href=(url("/subjects", &[("topic", &name)])) { "Schemas of this topic" } }
            }
            section { h2 { "Groups" } (freshness("Lag", lags.as_ref())) @if let Some(lags) = &lags { (consumer_groups(lags, &name, &params.groups)) } }
            section {
                h2 { "Partitions" }
                (partitions(cluster, &visitor, &topic, shown, &bounds, disks.as_deref()))
                (paging.links(&path, &[], "page"))
                p.faint { (topics::COUNT_NOTE) }
            }
        }
    };
    Ok(topic_layout(cluster, &visitor, &topic, "", body).live())
}

/// Wraps `body` in the topic's heading and tabs. `tab` is the suffix of the page's path.
pub(super) fn topic_layout(cluster: &Cluster, visitor: &Visitor, topic: &TopicImage, tab: &str, body: Html) -> Page {
    let name = topic.name.as_str();
    let tabs = [
        Tab::new("", "Overview", Permission::DescribeTopic(name)),
        Tab::new("/messages", "Messages", Permission::ReadMessages(name)),
        Tab::new("/configs", "Configuration", Permission::DescribeTopicConfigs(name)),
        Tab::new("/clients", "Clients", Permission::DescribeCluster),
        Tab::new("/produce", "Produce", Permission::Produce(name)),
        Tab::new("/extend", "Add partitions", Permission::AddPartitions(name)),
        Tab::new("/empty", "Empty", Permission::EmptyTopic(name)),
        Tab::new("/delete", "Delete", Permission::DeleteTopic(name)),
    ];
    let page = TabbedPage {
        section: Section::Topics,
        heading: name,
        // An internal topic has only the tabs that change nothing.
        tabs: if cluster.is_internal(name) { &tabs[..4] } else { &tabs },
        selected: tab,
    };
    page.render(visitor, |suffix| topic_url(name, suffix), body)
}

/// Formats the bytes that wait for their upload, and for how long uploads have been behind.
fn upload_lag(tiering: Tiering) -> String {
    match (bytes(tiering.lag_bytes as f64), tiering.lag_seconds) {
        (size, 0) => size,
        (size, seconds) => format!("{size} for {}", duration(seconds as f64)),
    }
}

fn consumer_groups(lags: &Lags, topic: &str, page: &str) -> Html {
    let mut consumer_groups: Vec<_> = lags.groups_of(topic).iter().collect();
    consumer_groups.sort_by_key(|(group, _)| group);
    let paging = Paging::new(page, consumer_groups.len());
    let rows = html! {
        @for (group, lag) in paging.rows(&consumer_groups) {
            tr { td.name { (group_link(group)) } td.n { (lag_records(Some(*lag))) } td.n { (lag_time(Some(*lag))) } }
        }
    };
    html! {
        (groups::missing_groups_notice(lags))
        @if consumer_groups.is_empty() {
            p.faint { "No groups with committed offsets for this topic were found." }
        } @else {
            (table("Groups", html! { th { "Group" } th.n { "Lag" } th.n { "Time lag" } }, rows))
            (paging.links(&topic_url(topic, ""), &[], "groups"))
        }
    }
}

fn partitions(
    cluster: &Cluster,
    visitor: &Visitor,
    topic: &TopicImage,
    shown: &[i32],
    bounds: &ByPartition<OffsetRange>,
    disks: Option<&Disks>,
) -> Html {
    let published = cluster.published();
    let image = &published.image;
    let unhealthy = health::unhealthy_partitions(image, topic, cluster.config().get(keys::MIN_INSYNC_REPLICAS));
    let unhealthy = unhealthy.map(|entry| entry.restrict(|permission| visitor.may(permission)));
    let unhealthy: ByPartition<_> = unhealthy.map(|entry| (entry.partition.0, entry)).collect();
    let registered = shown
        .iter()
        .filter_map(|index| Some((*index, topic.partition(PartitionId(*index))?)));
    let rows = html! {
        @for (index, partition) in registered {
            tr {
                td { a href=(url(&topic_url(&topic.name, "/messages"), &[("partition", &index.to_string())])) { "Partition " (index) } }
                td.n { (or_dash(partition.has_leader().then_some(partition.leader.0))) }
                td { (list(partition.replicas.iter())) }
                td {
                    (list(partition.isr.iter()))
                    @if let Some(entry) = unhealthy.get(&index) { " " (unhealthy::state(entry.problem)) div.faint.prose { (entry.reasons(image).join(" ")) } }
                }
                td.n { (or_dash(bounds.get(&index).map(|bounds| count(bounds.start)))) }
                td.n { (or_dash(bounds.get(&index).map(|bounds| count(bounds.end)))) }
                td.n { (or_dash(disks.and_then(|disks| disks.partition_bytes(&topic.name, index)).map(|size| bytes(size as f64)))) }
            }
        }
    };
    let head = html! {
        th { "Partition" } th.n { "Leader" } th { "Replicas" } th { "In sync" } th.n { "Start offset" }
        th.n { "End offset" } th.n { "Size" }
    };
    table("Partitions", head, rows)
}
