//! `/topics`: all topics with record count, size, rate, retention and lag, searchable by name and sortable by each column.

use std::cmp::Reverse;

use axum::extract::Query;
use klamm_config::{TopicConfig, keys};
use klamm_metadata::{MetadataImage, TopicImage};
use maud::{Html, html};
use serde::Deserialize;

use super::{Page, Section, Visit, acl_note, confirmation, field, groups, overview, sortable_header, unhealthy};
use crate::cluster::Cluster;
use crate::cluster::health::{self, PartitionProblem};
use crate::render::{
    Paging, bytes, count, duration, freshness, lag_records, lag_time, or_dash, rate, table, topic_link, url,
};
use crate::visitor::{Permission, Visitor};

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Params {
    q: String,
    sort: String,
    page: String,
    done: String,
}

pub(crate) async fn page(Visit(console, visitor): Visit, Query(params): Query<Params>) -> Page {
    let cluster = &console.cluster;
    let (counts, disks, traffic, lags) = tokio::join!(
        console.surveys.record_counts.get(),
        console.disks(&visitor),
        console.traffic(&visitor),
        console.lags(&visitor)
    );
    let count_of = |topic: &TopicImage| counts.as_ref()?.of(topic);
    let size_of = |topic: &TopicImage| disks.as_ref()?.topic_bytes(topic);
    let rates_of = |topic: &TopicImage| Some(traffic.as_ref()?.topic_rates(&topic.name));
    let tiering_of = |topic: &TopicImage| traffic.as_ref()?.tiered_topics.get(topic.name.as_str()).copied();
    let lag_of = |topic: &TopicImage| lags.as_ref()?.topic_lag(&topic.name);
    let published = cluster.published();
    let filter = params.q.trim().to_ascii_lowercase();
    let image = &published.image;
    let mut topics: Vec<&TopicImage> = image.topics.iter().collect();
    topics.retain(|topic| topic.name.to_ascii_lowercase().contains(&filter) && visitor.sees_topic(&topic.name));
    topics.sort_by_cached_key(|topic| (cluster.is_internal(&topic.name), topic.name.clone()));
    match params.sort.as_str() {
        "records" => topics.sort_by_cached_key(|topic| Reverse(count_of(topic))),
        "size" => topics.sort_by_cached_key(|topic| Reverse(size_of(topic))),
        "rate" => {
            topics.sort_by_cached_key(|topic| Reverse(rates_of(topic).map(|rates| (rates.records_in * 10.0) as i64)))
        }
        "lag" => topics.sort_by_cached_key(|topic| Reverse(lag_of(topic).map(|lag| lag.sort_key()))),
        _ => {}
    }
    let row = |topic: &TopicImage| {
        html! {
            tr {
                td.name { (topic_link(&topic.name)) (tags(cluster, image, &visitor, topic)) }
                td.n { (count(topic.partitions.len())) " × " (replication_factor(topic)) }
                td.n { (record_count(cluster, &visitor, &topic.name, count_of(topic))) }
                td.n {
                    (or_dash(size_of(topic).map(|size| bytes(size as f64))))
                    @if let Some(tiering) = tiering_of(topic) { div.faint { (bytes(tiering.bytes as f64)) " remote" } }
                }
                td.n { (or_dash(rates_of(topic).map(|rates| rate(rates.records_in.into())))) }
                td { (visible_retention(cluster, &visitor, &topic.name)) }
                td.n { (lag_records(lag_of(topic))) }
                td.n { (lag_time(lag_of(topic))) }
            }
        }
    };
    let paging = Paging::new(&params.page, topics.len());
    let body = html! {
        div.title { h1 { "Topics" } @if !visitor.is_read_only { a.button.first href="/new-topic" { "Create a topic" } } }
        (confirmation(&params.done))
        form.row role="search" { (field("Name contains", "q", &params.q, "")) button { "Search" } }
        div #topics data-live {
            @if topics.is_empty() {
                p.notice { @if filter.is_empty() { "No topics yet." } @else { "No topics match the search." } }
            } @else {
                (table("Topics", head(&params), html! { @for topic in paging.rows(&topics) { (row(topic)) } }))
                (paging.links("/topics", &[("q", &params.q), ("sort", &params.sort)], "page"))
                p.faint { (COUNT_NOTE) " Size is for one replica. Lag is for the group with the highest time lag." }
                (freshness("Record counts", counts.as_ref()))
                @if visitor.may(Permission::DescribeCluster) { (freshness("Sizes", disks.as_ref())) }
                (freshness("Lag", lags.as_ref()))
                @if let Some(lags) = &lags { (groups::missing_groups_notice(lags)) }
                @if let Some(traffic) = &traffic { (overview::unreported_brokers_notice(traffic)) }
            }
        }
        (acl_note(&visitor, "topics"))
    };
    Page::new(Section::Topics, "Topics", body).live()
}

fn head(params: &Params) -> Html {
    let header = |label, key: &str| {
        sortable_header(
            label,
            !key.is_empty(),
            params.sort == key,
            &url("/topics", &[("q", &params.q), ("sort", key)]),
        )
    };
    html! {
        (header("Topic", "")) th.n { "Partitions × replicas" } (header("Records", "records")) (header("Size", "size"))
        (header("Records/s", "rate")) th { "Retention" } th.n { "Lag" } (header("Time lag", "lag"))
    }
}

fn tags(cluster: &Cluster, image: &MetadataImage, visitor: &Visitor, topic: &TopicImage) -> Html {
    let min_isr = cluster.config().get(keys::MIN_INSYNC_REPLICAS);
    html! {
        @if cluster.is_internal(&topic.name) { " " span.tag { "internal" } }
        @if cluster.is_mirrored(topic) { " " span.tag { "mirrored" } }
        @if let Some(worst) = worst_problem(image, topic, min_isr, visitor) { " " (unhealthy::state(worst)) }
    }
}

/// Renders a topic's record count, which is only an upper limit if the topic is compacted.
pub(super) fn record_count(cluster: &Cluster, visitor: &Visitor, topic: &str, records: Option<i64>) -> Html {
    let is_compacted =
        visitor.may(Permission::DescribeTopicConfigs(topic)) && cluster.topic_config(topic).is_compacted();
    or_dash(records.map(|records| html! { @if is_compacted && records > 0 { "≤ " } (count(records)) }))
}

pub(super) fn replication_factor(topic: &TopicImage) -> usize {
    let first = topic.partitions.values().next();
    first.map_or(0, |first| {
        first.replicas.len().saturating_sub(first.adding_replicas.len())
    })
}

/// Renders a topic's retention if the visitor may read the topic's configuration.
pub(super) fn visible_retention(cluster: &Cluster, visitor: &Visitor, topic: &str) -> Html {
    or_dash(
        visitor
            .may(Permission::DescribeTopicConfigs(topic))
            .then(|| retention(&cluster.topic_config(topic))),
    )
}

/// Formats a topic's retention, such as `7 d or 1 GiB per partition` or `compacted`.
fn retention(config: &TopicConfig) -> String {
    let ms = config.get(keys::topic::RETENTION_MS);
    let size = config.get(keys::topic::RETENTION_BYTES);
    let limits = [
        (ms >= 0).then(|| duration(ms as f64 / 1000.0)),
        (size >= 0).then(|| format!("{} per partition", bytes(size as f64))),
    ];
    let limits: Vec<String> = limits
        .into_iter()
        .flatten()
        .filter(|_| config.has_delete_policy())
        .collect();
    match (config.is_compacted(), limits.join(" or ")) {
        (true, limits) if limits.is_empty() => "compacted".to_owned(),
        (true, limits) => format!("compacted, {limits}"),
        (false, limits) if limits.is_empty() => "unlimited".to_owned(),
        (false, limits) => limits,
    }
}

fn worst_problem(
    image: &MetadataImage,
    topic: &TopicImage,
    min_isr: i32,
    visitor: &Visitor,
) -> Option<PartitionProblem> {
    health::unhealthy_partitions(image, topic, min_isr)
        .map(|entry| entry.restrict(|permission| visitor.may(permission)).problem)
        .min()
}

pub(super) const COUNT_NOTE: &str = "Records are counted from the start offset to the end offset, which includes transaction markers, \
    aborted records and records that compaction has removed.";
