//! `/quotas`: the client quotas in the cluster metadata, by user, client ID and IP address.

use axum::extract::Query;
use imbl::OrdMap;
use klamm_metadata::{CLIENT_ID, ClientQuotaEntity, IP, USER};
use maud::{Html, html};
use serde::Deserialize;

use super::quota_forms::edit_url;
use super::{Page, PageResult, Section, Visit, confirmation, field};
use crate::render::{Paging, bytes, name, or_dash, table};
use crate::visitor::Permission;

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Params {
    q: String,
    page: String,
    done: String,
}

pub(crate) async fn page(Visit(console, visitor): Visit, Query(params): Query<Params>) -> PageResult {
    Section::Quotas.require_access(&visitor)?;
    let published = console.cluster.published();
    let filter = params.q.trim().to_lowercase();
    let all = &published.image.client_quotas;
    // A default entity applies to every name, so it matches every search unless the entity also has a named part.
    let is_match = |entity: &ClientQuotaEntity| {
        let mut names = entity.0.iter().filter_map(|(_, name)| name.as_deref()).peekable();
        names.peek().is_none() || names.any(|name| name.to_lowercase().contains(&filter))
    };
    let quotas: Vec<_> = all.iter().filter(|(entity, _)| is_match(entity)).collect();
    let paging = Paging::new(&params.page, quotas.len());
    let may_edit = visitor.may(Permission::AlterQuotas);
    let head = html! {
        th { "User" } th { "Client ID" } th { "IP address" } th.n { "Produce" } th.n { "Consume" } th.n { "Request time" }
        th.n { "Partition changes" } th.n { "New connections" } @if may_edit { th.n { "Actions" } }
    };
    let body = html! {
        div.title { h1 { "Quotas" } @if may_edit { a.button.first href="/quotas/edit" { "Add a quota" } } }
        (confirmation(&params.done))
        form.row role="search" { (field("Name contains", "q", &params.q, "")) button { "Search" } }
        div.stacked #quotas data-live {
            @if quotas.is_empty() {
                p.notice { @if all.is_empty() { "No quotas yet." } @else { "No quotas match the search." } }
            } @else {
                (table("Quotas", head, html! { @for (entity, values) in paging.rows(&quotas) { (row(entity, values, may_edit)) } }))
                (paging.links("/quotas", &[("q", &params.q)], "page"))
            }
        }
        p.faint {
            "Each limit applies per broker. The most specific entry that sets a limit applies to a client. Request time is a "
            "percentage of one thread."
        }
    };
    Ok(Page::new(Section::Quotas, "Quotas", body).live())
}

fn row(entity: &ClientQuotaEntity, values: &OrdMap<String, f64>, may_edit: bool) -> Html {
    let part = |kind| {
        entity
            .name_of_type(kind)
            .map(|part| html! { @match part { Some(part) => (name(part)), None => span.tag { "default" } } })
    };
    let limit = |label: &str, key: &str, show: fn(f64) -> String| html! { td.n data-label=(label) { (or_dash(values.get(key).copied().map(show))) } };
    html! {
        tr {
            td.name data-label="User" { (or_dash(part(USER))) }
            td.name data-label="Client ID" { (or_dash(part(CLIENT_ID))) }
            td data-label="IP address" { (or_dash(part(IP))) }
            (limit("Produce", "producer_byte_rate", |rate| format!("{}/s", bytes(rate))))
            (limit("Consume", "consumer_byte_rate", |rate| format!("{}/s", bytes(rate))))
            (limit("Request time", "request_percentage", |percent| format!("{percent} %")))
            (limit("Partition changes", "controller_mutation_rate", |rate| format!("{rate}/s")))
            (limit("New connections", "connection_creation_rate", |rate| format!("{rate}/s")))
            @if may_edit { td.n { a href=(edit_url(entity)) { "Edit" } } }
        }
    }
}
