//! `/changes` follows the latest metadata changes from memory, and `/changes/history` searches the retained metadata log.

use axum::extract::Query;
use klamm_channels::RecentChange;
use klamm_types::Timestamp;
use maud::{Html, html};

use super::{FieldList, Page, PageResult, Section, Tab, TabbedPage, Visit, field, overview, select_field};
use crate::cluster::Cluster;
use crate::cluster::changes::{Change, TOPIC, with_requesters};
use crate::cluster::history::ChangeFilter;
use crate::console::Console;
use crate::failure::Failure;
use crate::render::{Name, name, parse_time, table, time, topic_link, url};
use crate::visitor::Visitor;

pub(crate) async fn page(Visit(console, visitor): Visit) -> PageResult {
    Section::Changes.require_access(&visitor)?;
    let mut changes = console.changes.newest_first();
    changes.retain(|change| change.is_visible_to(&visitor));
    let listing = listing(&console, &visitor, changes, "No changes yet.").await;
    let body = html! {
        p.faint {
            "The latest changes since this broker started at " (time(console.changes.since)) ". "
            a href="/changes/history" { "Search the whole metadata log" } " for earlier ones."
        }
        div #changes data-live { (listing) }
    };
    Ok(with_tabs(&visitor, "", body).live())
}

pub(crate) async fn history_page(Visit(console, visitor): Visit, Query(params): Query<FieldList>) -> PageResult {
    Section::Changes.require_access(&visitor)?;
    let results = search(&console, &visitor, &params).await;
    let body = html! {
        form.row role="search" {
            (select_field("Resource type", "kind", params.get("kind"), &KINDS))
            (field("Name contains", "name", params.get("name"), "orders"))
            (field("Change contains", "q", params.get("q"), "retention.ms"))
            (select_field("Cause", "cause", params.get("cause"), &[("", "any"), ("request", "a request"), ("controller", "the controller")]))
            (field("Until", "until", params.get("until"), "2h, 2026-03-01 14:30"))
            button { "Search" }
        }
        @match &results { Ok(results) => (results), Err(failure) => (failure) }
    };
    Ok(with_tabs(&visitor, "/history", body).failed(results.as_ref().err()))
}

async fn search(console: &Console, visitor: &Visitor, params: &FieldList) -> Result<Html, Failure> {
    let filter = parse_filter(params, console.cluster.now())?;
    let page = console
        .history
        .search(console.cluster.for_visitor(visitor), filter)
        .await?;
    let listing = listing(
        console,
        visitor,
        page.changes,
        "No changes match in the searched part of the log.",
    )
    .await;
    let query = ["kind", "name", "q", "cause", "until"].map(|key| (key, params.get(key)));
    let link = |before: &str| url("/changes/history", &[&query[..], &[("before", before)]].concat());
    Ok(html! {
        (listing)
        @if let Some(failure) = page.failure { (failure) }
        p.paging {
            @if page.older.is_none() { span.faint { "The search has reached the start of this broker's metadata log." } }
            @if !params.get("before").is_empty() { a.button href=(link("")) { "Newest" } }
            @if let Some((offset, index)) = page.older { a.button rel="next" href=(link(&format!("{offset}.{index}"))) { "Older" } }
        }
    })
}

fn parse_filter(params: &FieldList, now: i64) -> Result<ChangeFilter, Failure> {
    let invalid = |key: &str| Failure::invalid(format!("The URL has an invalid value for “{key}”. Search again."));
    let parse_position = |(offset, index): (&str, &str)| offset.parse().ok().zip(index.parse().ok());
    let (kind, _) = KINDS
        .into_iter()
        .find(|(kind, _)| *kind == params.get("kind"))
        .ok_or_else(|| invalid("kind"))?;
    Ok(ChangeFilter {
        kind: kind.to_owned(),
        name: params.get("name").to_lowercase(),
        text: params.get("q").to_lowercase(),
        is_automatic: match params.get("cause") {
            "" => None,
            "request" => Some(false),
            "controller" => Some(true),
            _ => return Err(invalid("cause")),
        },
        until: Timestamp(match params.get("until") {
            "" => i64::MAX,
            text => parse_time(text, now).map_err(Failure::invalid)?,
        }),
        before: match params.get("before") {
            "" => (i64::MAX, 0),
            text => text
                .split_once('.')
                .and_then(parse_position)
                .ok_or_else(|| invalid("before"))?,
        },
    })
}

fn with_tabs(visitor: &Visitor, selected: &str, body: Html) -> Page {
    let page = TabbedPage {
        section: Section::Changes,
        heading: "Changes",
        tabs: &[Tab::new("", "Live", None), Tab::new("/history", "History", None)],
        selected,
    };
    page.render(visitor, |suffix| format!("/changes{suffix}"), body)
}

async fn listing(console: &Console, visitor: &Visitor, changes: Vec<Change>, empty_notice: &str) -> Html {
    let traffic = console.traffic(visitor).await;
    let published = console.cluster.published();
    let changes = with_requesters(changes, traffic.as_ref().map_or(&[], |traffic| &traffic.changes));
    let rows = html! {
        @for (change, request) in &changes {
            tr {
                td { (time(change.at)) }
                td.name {
                    span.faint { (change.kind.replace('_', " ")) } " "
                    @if change.kind == TOPIC && published.image.topics.get_by_name(&change.name).is_some() { (topic_link(&change.name)) }
                    @else if !change.name.is_empty() { (name(&change.name)) }
                    @else if change.kind == "broker" { "defaults" }
                }
                td.prose { (Name(&change.sentence, 1000)) }
                td.prose { (requester_list(&console.cluster, change, request)) }
            }
        }
    };
    html! {
        @if changes.is_empty() {
            p.notice { (empty_notice) }
        } @else {
            div.stacked { (table("Changes", html! { th { "Time" } th { "Resource" } th { "Change" } th { "Requested by" } }, rows)) }
        }
        @if let Some(traffic) = &traffic { (overview::unreported_brokers_notice(traffic)) }
    }
}

/// Renders the requesters of a change. The principal is always shown, because a client can choose any client ID.
fn requester_list(cluster: &Cluster, change: &Change, requesters: &[&RecentChange]) -> Html {
    html! {
        @for (index, request) in requesters.iter().enumerate() {
            div { @if index > 0 { "or " } (name(&request.principal)) }
            div.faint { (name(&request.client_id)) " at " (name(&request.address)) }
        }
        @if requesters.is_empty() {
            span.faint {
                @if change.is_automatic { "the controller" } @else if cluster.is_internal(&change.name) { "a broker" } @else { "unknown" }
            }
        }
    }
}

const KINDS: [(&str, &str); 10] = [
    ("", "any"),
    (TOPIC, "topic"),
    ("broker", "broker"),
    ("group", "group"),
    ("acl", "ACL"),
    ("scram_credential", "user"),
    ("quota", "quota"),
    ("feature", "feature"),
    ("delegation_token", "delegation token"),
    ("client_metrics", "client metrics"),
];
