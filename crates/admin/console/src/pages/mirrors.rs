//! `/mirrors`: each mirror with its problems, and with the lag and progress of its topics.

use std::cmp::Reverse;

use axum::extract::Query;
use klamm_metadata::TopicImage;
use klamm_mirror::status::{Finding, Health, Lag, MirrorStatus, TopicStatus};
use maud::{Html, html};
use serde::Deserialize;

use super::{Page, PageResult, Section, Visit, acl_note};
use crate::cluster::Cluster;
use crate::render::{Name, Paging, count, duration, figure, freshness, name, or_dash, table, topic_link};
use crate::visitor::Visitor;

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Params {
    /// The mirror to whose topics `page` applies.
    mirror: String,
    page: String,
}

pub(crate) async fn page(Visit(console, visitor): Visit, Query(params): Query<Params>) -> PageResult {
    Section::Mirrors.require_access(&visitor)?;
    let result = console.surveys.mirrors.get().await;
    let age = freshness("Lag", result.as_ref());
    let reader = visitor.clone();
    // All pages share the console's thread, and a mirror can have 100,000 partitions.
    let render = move || {
        let statuses = result.map(|mirrors| mirrors.assess(&reader)).unwrap_or_default();
        html! { @for status in &statuses { (mirror_section(status, &params)) } }
    };
    let sections = console.cluster.io.disk_threads.compute(render).await;
    let state = console.cluster.mirror_state();
    let body = html! {
        h1 { "Mirrors" }
        div #mirrors data-live {
            @if state.is_empty() { p.notice { "No mirrors. " code { "klamm mirror create" } " copies topics from another cluster." } }
            @if state.unreadable_keys().next().is_some() { p.notice.bad { "Some mirror state is not shown, because this version cannot read it." } }
            (age) (sections)
        }
        (acl_note(&visitor, "topics and groups"))
    };
    Ok(Page::new(Section::Mirrors, "Mirrors", body).live())
}

/// Renders the explanation why a mirrored topic rejects writes, or nothing for another topic.
pub(super) fn topic_notice(cluster: &Cluster, visitor: &Visitor, topic: &TopicImage) -> Html {
    html! {
        @if cluster.is_mirrored(topic) {
            p.notice {
                "This topic is mirrored from another cluster, and is read-only until its promotion or failover."
                @if Section::Mirrors.is_open_to(visitor) { " " a href="/mirrors" { "Show the mirrors" } }
            }
        }
    }
}

fn mirror_section(status: &MirrorStatus, params: &Params) -> Html {
    let mirror = &status.mirror;
    let (class, word) = match status.health() {
        Health::Failed => ("bad", "failed"),
        Health::Unknown => ("warn", "unknown"),
        Health::Ok if mirror.is_closed && status.read_only_topics().next().is_none() => ("", "stopped"),
        Health::Ok if mirror.definition.is_paused => ("", "paused"),
        Health::Ok => ("good", "healthy"),
    };
    let mut topics: Vec<&TopicStatus> = status.topics.iter().collect();
    topics.sort_by_cached_key(|topic| {
        (
            topic.entry.state.is_stopped(),
            Reverse(topic.lag().records.unwrap_or(u64::MAX)),
        )
    });
    let paging = Paging::new(
        if params.mirror == mirror.name { &params.page } else { "" },
        topics.len(),
    );
    let head = html! { th { "Topic" } th { "State" } th.n { "Partitions" } th.n { "Lag" } th.n { "Time lag" } th { "Copied" } };
    let [records, time] = format_lag(status.lag());
    html! {
        section {
            h2 { (name(&mirror.name)) " " span class={ "tag " (class) } { (word) } }
            p.faint { "From " (name(&mirror.definition.source.to_string())) ", cluster " (name(&mirror.definition.source_cluster_id)) }
            dl.figures {
                (figure("Lag", records)) (figure("Time lag", time))
                (figure("Copied", or_dash(progress_bar(status.read_only_topics()))))
                (figure("Last metadata sync", or_dash(status.sync_age_ms.map(|age| format!("{} ago", duration(age as f64 / 1000.0))))))
            }
            (findings(&status.problems, class)) (findings(&status.notes, ""))
            (table(&format!("Topics of {}", mirror.name), head, html! { @for topic in paging.rows(&topics) { (topic_row(topic)) } }))
            (paging.links("/mirrors", &[("mirror", &mirror.name)], "page"))
        }
    }
}

fn topic_row(topic: &TopicStatus) -> Html {
    let [records, time] = format_lag(topic.lag());
    html! {
        tr {
            td.name { (topic_link(&topic.entry.name)) }
            td { (topic.state_name()) }
            td.n { (count(topic.partitions.len())) }
            td.n { (records) }
            td.n { (time) }
            td { (or_dash(progress_bar([topic].into_iter()))) }
        }
    }
}

fn format_lag(lag: Lag) -> [Html; 2] {
    [lag.records.map(count), lag.seconds().map(duration)].map(or_dash)
}

/// Renders the copied share of the offsets. Returns `None` if there is no topic, or if any partition's lag is unknown.
fn progress_bar<'a>(topics: impl Iterator<Item = &'a TopicStatus>) -> Option<Html> {
    let mut partitions = topics.flat_map(|topic| &topic.partitions).peekable();
    partitions.peek()?;
    let mut copied = 0_u128;
    let mut remaining = 0_u128;
    for partition in partitions {
        let report = partition.report.as_ref().ok()?;
        copied += u128::from(report.high_watermark.abs_diff(report.log_start_offset));
        remaining += u128::from(partition.lag.records?);
    }
    let percent = (copied * 100).checked_div(copied + remaining).unwrap_or(100);
    Some(html! { progress value=(percent) max="100" aria-label="Copied" {} " " (percent) "%" })
}

fn findings(findings: &[Finding], class: &str) -> Html {
    html! {
        @for finding in findings.iter().take(FINDINGS_MAX) {
            p class={ "notice " (class) } { (Name(&finding.to_string(), MESSAGE_LENGTH_MAX)) }
        }
        @if findings.len() > FINDINGS_MAX { p.faint { code { "klamm mirror status --json" } " lists " (count(findings.len() - FINDINGS_MAX)) " more." } }
    }
}

const FINDINGS_MAX: usize = 10;
const MESSAGE_LENGTH_MAX: usize = 1000;
