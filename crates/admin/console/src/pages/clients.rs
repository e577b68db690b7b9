//! `/clients`, `/topics/NAME/clients` and `/brokers/ID/clients`: the table of usage of the cluster, a topic or a broker.

use axum::extract::{Path, Query};
use klamm_channels::{ClusterUsage, Grouping, Usage, UsageKey, UsageQuery};
use maud::{Html, html};
use serde::Deserialize;

use super::{Page, PageResult, Section, Visit, broker, field, select_field, sortable_header, topic};
use crate::cluster::Cluster;
use crate::cluster::traffic::query_usage;
use crate::render::{Paging, bytes, count, duration, name, or_dash, rate, table, time, topic_link, topic_url, url};
use crate::visitor::{Permission, Visitor};

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Params {
    q: String,
    by: String,
    sort: String,
    page: String,
}

/// The part of the cluster that a page shows.
struct Scope<'a> {
    path: String,
    topic: Option<&'a str>,
    broker: Option<i32>,
}

/// The heading, the sort key and the value of a column.
type Column = (&'static str, &'static str, fn(&Usage) -> f64);

pub(crate) async fn page(Visit(console, visitor): Visit, Query(params): Query<Params>) -> PageResult {
    Section::Clients.require_access(&visitor)?;
    let scope = Scope {
        path: "/clients".to_owned(),
        topic: None,
        broker: None,
    };
    let body = html! { h1 { "Clients" } (scope.render(&console.cluster, &visitor, &params).await) };
    Ok(Page::new(Section::Clients, "Clients", body).live())
}

pub(crate) async fn topic_page(
    Visit(console, visitor): Visit,
    Path(name): Path<String>,
    Query(params): Query<Params>,
) -> PageResult {
    visitor.require(Permission::DescribeTopic(&name))?;
    Section::Clients.require_access(&visitor)?;
    let topic = console.cluster.topic(&name)?;
    let scope = Scope {
        path: topic_url(&name, "/clients"),
        topic: Some(&name),
        broker: None,
    };
    let body = scope.render(&console.cluster, &visitor, &params).await;
    Ok(topic::topic_layout(&console.cluster, &visitor, &topic, "/clients", body).live())
}

pub(crate) async fn broker_page(
    Visit(console, visitor): Visit,
    Path(id): Path<i32>,
    Query(params): Query<Params>,
) -> PageResult {
    Section::Clients.require_access(&visitor)?;
    let broker = broker::registration(&console.cluster, id)?;
    let scope = Scope {
        path: format!("/brokers/{id}/clients"),
        topic: None,
        broker: Some(id),
    };
    let body = scope.render(&console.cluster, &visitor, &params).await;
    Ok(broker::broker_layout(&visitor, broker.id, "/clients", body).live())
}

impl Scope<'_> {
    async fn render(&self, cluster: &Cluster, visitor: &Visitor, params: &Params) -> Html {
        let named = Grouping::NAMED.into_iter().find(|(name, _)| *name == params.by);
        let grouping = named.map_or(Grouping::Instance, |(_, grouping)| grouping);
        let query = UsageQuery::new(grouping, Vec::from_iter(self.topic.map(str::to_owned)));
        let mut usage = query_usage(cluster, &query, self.broker).await;
        let filter = params.q.trim().to_lowercase();
        usage.rows.retain(|(key, _)| {
            let names = [&key.client_id, &key.user, &key.address, &key.software, &key.topic];
            (key.topic.is_empty() || visitor.sees_topic(&key.topic))
                && names.iter().any(|text| text.to_lowercase().contains(&filter))
        });
        if let Some((.., value)) = COLUMNS.iter().find(|(_, key, _)| *key == params.sort) {
            usage.rows.sort_by(|(_, a), (_, b)| value(b).total_cmp(&value(a)));
        }
        let choices = Vec::from_iter(
            [("", "client and address")]
                .into_iter()
                .chain(Grouping::NAMED.map(|(name, _)| (name, name))),
        );
        html! {
            form.row role="search" {
                (field("Name contains", "q", &params.q, "")) (select_field("One row per", "by", &params.by, &choices)) button { "Search" }
            }
            div #clients data-live {
                @for sentence in usage.describe_uncounted() { p.notice.warn { (sentence) } }
                @if let Some(since) = usage.since {
                    @if usage.rows.is_empty() { p.notice { "No clients found." } } @else { (self.listing(&usage, grouping, params, cluster.now())) }
                    p.faint {
                        "The rates cover about " (UsageQuery::WINDOW_MAX.as_secs()) " seconds, without replication. Clients are known since "
                        (time(since)) ", whether they have a group or not."
                    }
                }
            }
        }
    }

    fn listing(&self, usage: &ClusterUsage, grouping: Grouping, params: &Params, now: i64) -> Html {
        let paging = Paging::new(&params.page, usage.rows.len());
        let query = [("q", params.q.as_str()), ("by", &params.by), ("sort", &params.sort)];
        let has_connections = self.topic.is_none() && grouping != Grouping::Topic;
        let head = html! {
            th { @if grouping == Grouping::Topic { "Topic" } @else { "Client" } }
            @for (label, key, _) in COLUMNS {
                (sortable_header(label, true, params.sort == key, &url(&self.path, &[query[0], query[1], ("sort", key)])))
            }
            @if has_connections { th.n { "Connections" } }
        };
        let age =
            |ms: Option<i64>| or_dash(ms.map(|ms| format!("{} ago", duration(((now - ms).max(0) / 1000) as f64))));
        let rows = html! {
            @for (key, usage) in paging.rows(&usage.rows) {
                tr {
                    td.name { (describe(key)) }
                    td.n { (bytes(usage.bytes_in)) "/s" }
                    td.n { (bytes(usage.bytes_out)) "/s" }
                    @for value in [usage.records_in, usage.requests, usage.errors] { td.n { (rate(value)) "/s" } }
                    td.n { span.late[usage.throttled > 0.0] { ((100.0 * usage.throttled).round()) " %" } }
                    td.n { (age(usage.last_write)) }
                    td.n { (age(usage.last_read)) }
                    @if has_connections { td.n { (count(usage.connections)) } }
                }
            }
        };
        html! { (table("Clients", head, rows)) (paging.links(&self.path, &query, "page")) }
    }
}

fn describe(key: &UsageKey) -> Html {
    let mut parts = [&key.client_id, &key.user, &key.address, &key.software]
        .into_iter()
        .filter(|text| !text.is_empty());
    html! {
        @if key.is_other { span.tag { "other light clients" } }
        @else if !key.topic.is_empty() { (topic_link(&key.topic)) }
        @else { (or_dash(parts.next().map(|text| name(text)))) div.faint { @for (index, text) in parts.enumerate() { @if index > 0 { " · " } (name(text)) } } }
    }
}

const COLUMNS: [Column; 8] = [
    ("Produced", "in", |usage| usage.bytes_in),
    ("Consumed", "out", |usage| usage.bytes_out),
    ("Records in", "records", |usage| usage.records_in),
    ("Requests", "requests", |usage| usage.requests),
    ("Errors", "errors", |usage| usage.errors),
    ("Throttled", "throttled", |usage| usage.throttled),
    ("Last write", "write", |usage| usage.last_write.unwrap_or(0) as f64),
    ("Last read", "read", |usage| usage.last_read.unwrap_or(0) as f64),
];
