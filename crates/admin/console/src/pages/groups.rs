//! `/groups`: the groups of all types, with their lag in records and in time, and its trend.

use std::cmp::Reverse;

use axum::extract::Query;
use maud::{Html, html};
use serde::Deserialize;

use super::{Page, Section, Visit, acl_note, confirmation, field, sortable_header};
use crate::cluster::lags::{Lag, Lags, Trend};
use crate::render::{
    Paging, duration, freshness, group_link, lag_records, lag_time, name, or_dash, plural, rate, sparkline, table, url,
};

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Params {
    q: String,
    sort: String,
    page: String,
    done: String,
}

pub(crate) async fn page(Visit(console, visitor): Visit, Query(params): Query<Params>) -> Page {
    let lags = console.lags(&visitor).await;
    let body = html! {
        h1 { "Groups" }
        (confirmation(&params.done))
        form.row role="search" { (field("Name contains", "q", &params.q, "")) button { "Search" } }
        div #groups data-live { @if let Some(lags) = &lags { (listing(lags, &params)) } (freshness("Lag", lags.as_ref())) }
        (acl_note(&visitor, "groups"))
        @if console.cluster.has_authorizer() && !visitor.is_limited_by_acls() {
            p.faint { "Only groups that this broker's principal is authorized to describe are shown." }
        }
    };
    Page::new(Section::Groups, "Groups", body).live()
}

fn listing(lags: &Lags, params: &Params) -> Html {
    let filter = params.q.trim().to_lowercase();
    let mut groups: Vec<_> = lags
        .groups
        .iter()
        .filter(|(id, _)| id.to_lowercase().contains(&filter))
        .collect();
    match params.sort.as_str() {
        "records" => groups.sort_by_key(|(_, group)| Reverse(group.lag.map(|lag| lag.records))),
        "time" => groups.sort_by_key(|(_, group)| Reverse(group.lag.map(|lag| lag.sort_key()))),
        _ => {}
    }
    let paging = Paging::new(&params.page, groups.len());
    let header = |label, key: &str| {
        sortable_header(
            label,
            !key.is_empty(),
            params.sort == key,
            &url("/groups", &[("q", &params.q), ("sort", key)]),
        )
    };
    let head = html! {
        (header("Group", "")) th { "Type" } th { "State" } (header("Lag", "records")) (header("Time lag", "time")) th { "Trend" }
    };
    let rows = html! {
        @for (id, group) in paging.rows(&groups) {
            tr {
                td.name { (group_link(id)) }
                td { (name(&group.kind)) }
                td { (state(&group.state)) }
                td.n { (lag_records(group.lag)) }
                td.n { (lag_time(group.lag)) }
                td { (sparkline(&points(&group.trend))) " " (trend(group.lag, &group.trend)) }
            }
        }
    };
    html! {
        (missing_groups_notice(lags))
        @if groups.is_empty() {
            p.notice { @if filter.is_empty() { "No groups found." } @else { "No groups match the search." } }
        } @else {
            (table("Groups", head, rows))
            (paging.links("/groups", &[("q", &params.q), ("sort", &params.sort)], "page"))
            p.faint {
                "Lag is the number of unconsumed records. Time lag is how long the oldest one has waited in the broker. A dash means unknown, and ≥ marks a "
                "lower limit, for example if a partition has no committed offset."
            }
        }
    }
}

/// Renders warnings about groups that are missing from cluster-wide results.
pub(super) fn missing_groups_notice(lags: &Lags) -> Html {
    html! {
        @for (broker, failure) in &lags.failures {
            p.notice.warn { "Cannot list the groups on broker " (broker) ". " (failure.reason) }
        }
        @if lags.leaderless > 0 {
            p.notice.warn {
                "Some groups may be missing: " (plural(lags.leaderless, "partition")) " of __consumer_offsets without a leader."
            }
        }
    }
}

pub(super) fn state(state: &str) -> Html {
    let is_changing = !["Stable", "Empty", "Dead"].contains(&state);
    html! { span.tag.good[state == "Stable"].warn[is_changing] { (name(state)) } }
}

pub(super) fn points(trend: &Trend) -> Vec<(i64, f64)> {
    trend.0.iter().map(|(at, records)| (*at, *records as f64)).collect()
}

/// Renders the lag trend of a group whose current lag is `lag`.
pub(super) fn trend(lag: Option<Lag>, trend: &Trend) -> Html {
    let description = lag.filter(|lag| !lag.is_partial).and_then(|lag| match trend.slope() {
        _ if lag.records == 0 => Some("caught up".to_owned()),
        _ if !lag.is_time_partial && lag.seconds < COMMIT_SECONDS => Some("keeping up".to_owned()),
        Some(slope) if slope >= STEADY => Some(format!("growing by {}/s", rate(slope))),
        Some(slope) if slope <= -STEADY => Some(format!(
            "shrinking, caught up in {}",
            duration((lag.records as f64 / -slope).round())
        )),
        slope => slope.map(|_| "steady".to_owned()),
    });
    or_dash(description)
}

/// A consumer commits every five seconds by default, so a shorter lag rises and falls without a trend.
const COMMIT_SECONDS: f64 = 10.0;
/// The slope, in records per second, below which the lag counts as steady.
const STEADY: f64 = 0.05;
