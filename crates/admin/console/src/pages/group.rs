//! `/group?id=ID`: one group with its lag over time, its partitions and its members, and the header shared by all its
//! pages.

use std::collections::BTreeMap;

use axum::extract::Query;
use klamm_client::{GroupPosition, Rebalance, UnreadByPosition};
use klamm_types::TopicPartition;
use maud::{Html, html};
use serde::Deserialize;

use super::{Page, PageResult, Section, Tab, TabbedPage, Visit, confirmation, groups, streams};
use crate::cluster::Cluster;
use crate::cluster::groups::{Group, Member};
use crate::cluster::lags::{Lag, TREND_MS};
use crate::failure::Failure;
use crate::render::{
    Chart, Name, Paging, Series, count, duration, figure, first_few, freshness, lag_records, lag_time, list, name,
    or_dash, plural, table, time, topic_link, topic_url, url,
};
use crate::visitor::{Permission, Visitor};

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Params {
    id: String,
    page: String,
    members: String,
    topology: String,
    done: String,
}

/// A partition that has a committed offset, is assigned to a member, or has records and belongs to one of the group's topics.
#[derive(Default)]
struct Row<'a> {
    position: Option<&'a GroupPosition>,
    /// The members that the partition is assigned to. In a share group, a partition can be assigned to several members.
    owners: Vec<&'a Member>,
}

pub(crate) async fn page(Visit(console, visitor): Visit, Query(params): Query<Params>) -> PageResult {
    let (group, lags) = tokio::join!(load(&console.cluster, &visitor, &params.id), console.lags(&visitor));
    let mut group = group?;
    if group.has_hidden_members {
        (group.members, group.details) = Default::default();
    }
    let mut uncommitted = console.cluster.find_uncommitted(&group.positions);
    let (ends, rebalances) = tokio::join!(console.cluster.unread(&uncommitted), console.cluster.rebalances(&group));
    uncommitted.retain(|position| position.may_have_records(&ends));
    let rows = rows_of(&group, &uncommitted);
    let paging = Paging::new(&params.page, rows.len());
    let shown: Vec<GroupPosition> = paging
        .rows(&rows)
        .iter()
        .filter_map(|(_, row)| row.position.cloned())
        .collect();
    let mut unread = console.cluster.unread(&shown).await;
    unread.extend(ends);
    let now = console.cluster.now();
    let surveyed = lags.as_ref().and_then(|lags| lags.groups.get(group.id.as_str()));
    let lag = if paging.is_single_page() {
        (!shown.is_empty()).then(|| shown.iter().map(|position| Lag::at_position(position, &unread)).sum())
    } else {
        surveyed.and_then(|surveyed| surveyed.lag)
    };
    // The lag is incomplete if a partition has no committed offset, because its position is unknown.
    let is_uncommitted = rows.iter().any(|(_, row)| row.position.is_none());
    let lag = lag.map(|lag: Lag| Lag {
        is_partial: lag.is_partial || is_uncommitted,
        ..lag
    });
    let series = [Series {
        name: "Lag",
        points: surveyed.map_or_else(Vec::new, |surveyed| groups::points(&surveyed.trend)),
    }];
    let show = |records: f64| plural(records as i64, "record");
    let body = html! {
        (confirmation(&params.done))
        div #group data-live {
            (description(&group))
            dl.figures {
                (figure("Lag", lag_records(lag)))
                (figure("Time lag", lag_time(lag)))
                (figure("Trend", or_dash(surveyed.map(|surveyed| groups::trend(lag, &surveyed.trend)))))
                (figure("Members", or_dash((!group.has_hidden_members).then(|| count(group.members.len())))))
            }
            section {
                @if !series[0].points.is_empty() { (Chart { series: &series, now, span_ms_max: TREND_MS, gap_ms: i64::MAX, show }) }
                (freshness("Trend", lags.as_ref()))
            }
            section {
                h2 { "Partitions" }
                (partitions(&group, paging.rows(&rows), &unread))
                (paging.links("/group", &[("id", &group.id)], "page"))
            }
            section { h2 { "Members" } (members(&group, &params.members)) }
            section { h2 { "Recent rebalances" } @match &rebalances { Ok(all) => (rebalance_table(all.as_deref())), Err(failure) => (failure) } }
            @if group.kind == "streams" { (streams::sections(&group, &params.members, &params.topology)) }
        }
    };
    Ok(group_layout(&visitor, &group.id, "", body).live())
}

/// Describes a group, without the topics that the visitor may not see.
pub(super) async fn load(cluster: &Cluster, visitor: &Visitor, id: &str) -> Result<Group, Failure> {
    visitor.require(Permission::DescribeGroup(id))?;
    let mut group = cluster.group(id).await?;
    group.hide_topics_from(visitor);
    Ok(group)
}

/// Wraps `body` in the group's heading and tabs. `tab` is the suffix of the page's path.
pub(super) fn group_layout(visitor: &Visitor, id: &str, tab: &str, body: Html) -> Page {
    let page = TabbedPage {
        section: Section::Groups,
        heading: id,
        tabs: &[
            Tab::new("", "Overview", Permission::DescribeGroup(id)),
            Tab::new("/metrics", "Client metrics", Permission::ViewActivity),
            Tab::new("/configs", "Configuration", Permission::DescribeGroupConfigs(id)),
            Tab::new("/offsets", "Reset offsets", Permission::ResetOffsets(id)),
            Tab::new("/delete", "Delete", Permission::DeleteGroup(id)),
        ],
        selected: tab,
    };
    page.render(visitor, |suffix| url(&format!("/group{suffix}"), &[("id", id)]), body)
}

fn description(group: &Group) -> Html {
    let details = &group.details;
    html! {
        p.faint {
            (groups::state(&group.state)) " " (name(&group.kind)) " group, coordinated by broker " (group.coordinator)
            @if let Some(assignor) = details.assignor.as_deref().filter(|assignor| !assignor.is_empty()) { " · assignor " (name(assignor)) }
            @if let Some(epoch) = details.epoch { " · group epoch " (epoch) }
            @if let Some(epoch) = details.assignment_epoch { " · assignment epoch " (epoch) }
        }
        @if group.has_hidden_topics { p.notice { "This group also uses topics that your ACLs do not allow you to describe. They are not shown." } }
    }
}

fn rows_of<'a>(group: &'a Group, uncommitted: &'a [GroupPosition]) -> Vec<(&'a TopicPartition, Row<'a>)> {
    let mut rows = BTreeMap::from_iter(uncommitted.iter().map(|position| (&position.partition, Row::default())));
    for position in &group.positions {
        rows.entry(&position.partition).or_default().position = Some(position);
    }
    for member in &group.members {
        member
            .assignment
            .iter()
            .for_each(|partition| rows.entry(partition).or_default().owners.push(member));
    }
    rows.into_iter().collect()
}

fn partitions(group: &Group, rows: &[(&TopicPartition, Row<'_>)], unread: &UnreadByPosition) -> Html {
    let is_share_group = group.kind == "share";
    let row = |partition: &TopicPartition, row: &Row<'_>| {
        let lag = row.position.map(|position| Lag::at_position(position, unread));
        let offset = row.position.map_or(i64::MAX, |position| position.offset);
        let found = unread.get(&(partition.clone(), offset)).and_then(|found| found.ok());
        let warning = match (row.position, found) {
            (None, _) if is_share_group => Some("no start offset"),
            (None, _) => Some("no committed offset"),
            (Some(position), Some(found)) if position.offset > found.end_offset => Some("beyond the end offset"),
            (_, found) => found
                .filter(|found| offset < found.start_offset)
                .map(|_| "unread records deleted"),
        };
        let next = |position: &GroupPosition| {
            let query = [
                ("from", "offset"),
                ("at", &position.offset.to_string()),
                ("partition", &partition.partition.to_string()),
            ];
            html! { a.wide href=(url(&topic_url(&partition.topic, "/messages"), &query)) { (count(position.offset)) } }
        };
        html! {
            tr {
                td.name { (topic_link(&partition.topic)) }
                td.n { (partition.partition) }
                td.n { (lag_records(lag)) }
                td.n { (lag_time(lag)) }
                td.n { @if let Some(warning) = warning { span.tag.warn { (warning) } " " } (or_dash(row.position.map(next))) }
                td.n { (or_dash(found.map(|found| count(found.end_offset)))) }
                td.name { (first_few(&row.owners, OWNERS_SHOWN, |owner| html! { (name(&owner.client_id)) })) }
            }
        }
    };
    let head = html! {
        th { "Topic" } th.n { "Partition" } th.n { "Lag" } th.n { "Time lag" }
        th.n { @if is_share_group { "Start offset" } @else { "Committed offset" } } th.n { "End offset" } th { "Client" }
    };
    html! {
        @if rows.is_empty() {
            p.faint { "The group has no assigned partitions and no committed offsets." }
        } @else {
            (table("Partitions", head, html! { @for (partition, one) in rows { (row(partition, one)) } }))
            @if is_share_group { p.faint { "All records before the start offset are finished. Lag counts the later records that are not." } }
        }
    }
}

fn members(group: &Group, page: &str) -> Html {
    let paging = Paging::new(page, group.members.len());
    let has_epochs = group.details.epoch.is_some();
    let has_subscriptions = group.members.iter().any(|member| !member.subscription.is_empty());
    let head = html! {
        th { "Client" } th { "Host" } th { "Member ID" } @if has_epochs { th.n { "Epoch" } }
        @if has_subscriptions { th { "Subscription" } } th { "Assignment" }
    };
    let rows = html! {
        @for member in paging.rows(&group.members) {
            tr {
                td.name { (name(&member.client_id)) }
                td { (name(member.host.trim_start_matches('/'))) @if let Some(rack) = &member.rack { div.faint { "rack " (name(rack)) } } }
                td.name { (name(&member.id)) @if let Some(instance) = &member.instance_id { div.faint { "instance " (name(instance)) } } }
                @if has_epochs { td.n { (or_dash(member.epoch)) } }
                @if has_subscriptions { td.name { (first_few(&member.subscription, SUBSCRIBED_SHOWN, |topic| topic_link(topic))) } }
                td.prose { (assignment(&member.assignment)) }
            }
        }
    };
    html! {
        @if group.has_hidden_members {
            p.faint { "To see the members, you need the Describe permission on all their topics." }
        } @else if group.members.is_empty() {
            p.faint { "The group has no active members." }
        } @else {
            (table("Members", head, rows))
            (paging.links("/group", &[("id", &group.id)], "members"))
        }
    }
}

fn rebalance_table(rebalances: Option<&[Rebalance]>) -> Html {
    let Some(rebalances) = rebalances else {
        return html! { p.faint { "The coordinator runs Apache Kafka or an earlier release, and keeps no history." } };
    };
    let rows = html! {
        @for rebalance in rebalances {
            tr {
                td { (time(rebalance.started_at)) }
                td.n { @match rebalance.duration_ms { Some(ms) => (duration(ms as f64 / 1000.0)), None => span.tag.warn { "in progress" } } }
                td.name { (name(&rebalance.client_id)) div.faint { (name(&rebalance.member_id)) } }
                td.prose { (Name(&rebalance.cause, 256)) }
            }
        }
    };
    html! {
        @if !rebalances.is_empty() { (table("Rebalances", html! { th { "Start" } th.n { "Duration" } th { "Member" } th { "Cause" } }, rows)) }
        p.faint { "The history is in the coordinator's memory, so it starts again when the coordinator changes." }
    }
}

fn assignment(partitions: &[TopicPartition]) -> Html {
    let shown = &partitions[..partitions.len().min(ASSIGNED_SHOWN)];
    html! {
        @for topic_partitions in shown.chunk_by(|a, b| a.topic == b.topic) {
            div { (topic_link(&topic_partitions[0].topic)) " " (list(topic_partitions.iter().map(|one| one.partition))) }
        }
        @if partitions.is_empty() { span.faint { "none" } }
        @if shown.len() < partitions.len() { div.faint { "and " (count(partitions.len() - shown.len())) " more" } }
    }
}

const ASSIGNED_SHOWN: usize = 40;
const OWNERS_SHOWN: usize = 3;
const SUBSCRIBED_SHOWN: usize = 10;
