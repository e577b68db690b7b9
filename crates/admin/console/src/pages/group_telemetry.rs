//! `/group/metrics?id=ID`: the latest values that a group's clients have pushed through client telemetry (KIP-714).

use axum::extract::Query;
use klamm_channels::{ClientReport, GroupTelemetry, ReportedValue, TelemetryQuery};
use maud::{Html, html};
use serde::Deserialize;

use super::group::{group_layout, load};
use super::{PageResult, Visit, field};
use crate::cluster::telemetry;
use crate::render::{Paging, count, list, name, table};
use crate::visitor::Permission;

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Params {
    id: String,
    q: String,
    page: String,
}

pub(crate) async fn page(Visit(console, visitor): Visit, Query(params): Query<Params>) -> PageResult {
    visitor.require(Permission::ViewActivity)?;
    let group = load(&console.cluster, &visitor, &params.id).await?;
    let query = TelemetryQuery {
        group_id: group.id.clone(),
        search: params.q.trim().to_owned(),
    };
    let telemetry = telemetry::query(&console.cluster, &query).await;
    let rows: Vec<(&ClientReport, &ReportedValue)> = telemetry
        .clients
        .iter()
        .flat_map(|client| client.values.iter().map(move |value| (client, value)))
        .filter(|(_, value)| value.labels.get("topic").is_none_or(|topic| visitor.sees_topic(topic)))
        .collect();
    let paging = Paging::new(&params.page, rows.len());
    let body = html! {
        form.row role="search" {
            input type="hidden" name="id" value=(group.id);
            (field("Client ID, metric or label contains", "q", &params.q, ""))
            button { "Search" }
        }
        div #metrics data-live {
            @if !telemetry.unreported_brokers.is_empty() {
                p.notice { "Values are missing from brokers that sent no report: " (list(&telemetry.unreported_brokers)) "." }
            }
            @if telemetry.is_truncated {
                p.notice { "Each broker returns at most " (count(GroupTelemetry::VALUES_MAX)) " values. Search to see the others." }
            }
            @if !telemetry.is_enabled {
                p.notice { "Client telemetry is off. Set klamm.client.telemetry.enable=true on the brokers to collect it." }
            } @else if rows.is_empty() {
                p.notice { "No values found. A client pushes metrics only if it matches a subscription of kafka-client-metrics.sh." }
            } @else {
                (values(paging.rows(&rows)))
                (paging.links("/group/metrics", &[("id", &group.id), ("q", &params.q)], "page"))
                p.faint { "The clients report these values and their group ID themselves." }
            }
        }
    };
    Ok(group_layout(&visitor, &group.id, "/metrics", body).live())
}

fn values(rows: &[(&ClientReport, &ReportedValue)]) -> Html {
    let head = html! { th { "Client" } th { "Metric" } th { "Labels" } th.n { "Value" } th.n { "Age" } };
    let rows = html! {
        @for (client, value) in rows {
            tr {
                td.name { (name(client.labels.get("client_id").map_or("", String::as_str))) div.faint { (client.client_instance_id) } }
                td.name { (name(value.metric.trim_start_matches("org.apache.kafka."))) }
                td.name { @for (label, text) in &value.labels { div { (label) "=" (name(text)) } } }
                td.n { @if value.value.fract() == 0.0 { (count(value.value as i64)) } @else { (format!("{:.3}", value.value)) } }
                td.n { (client.age_ms / 1000) " s" }
            }
        }
    };
    table("Client metrics", head, rows)
}
