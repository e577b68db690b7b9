//! `/group/offsets?id=ID`: resets a group's offsets in three steps: form, preview and change.
//!
//! The change sets exactly the previewed offsets, and only if the group's offsets have not moved since the preview.

use std::collections::BTreeSet;

use axum::extract::{Form, Query};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Redirect};
use klamm_metadata::TopicImage;
use maud::{Html, html};
use serde::Deserialize;

use super::{FieldList, FormResult, Page, PageResult, Visit, field, group, parse_number, select_field};
use crate::cluster::Cluster;
use crate::cluster::groups::Group;
use crate::cluster::offsets::{ByPartition, OffsetRange, all_partitions};
use crate::failure::Failure;
use crate::render::{Paging, count, name, or_dash, parse_time, plural, table, time, url};
use crate::visitor::{Permission, Visitor};

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Params {
    id: String,
    topic: String,
    page: String,
}

/// A group with its offsets in one topic.
struct GroupOffsets<'a> {
    visitor: &'a Visitor,
    group: Group,
    topic: std::sync::Arc<TopicImage>,
    committed: ByPartition<i64>,
    bounds: ByPartition<OffsetRange>,
}

/// The planned offset change for one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct OffsetChange {
    from: Option<i64>,
    to: i64,
    bounds: OffsetRange,
    /// Whether the requested offset was outside the log's range.
    is_clamped: bool,
}

pub(crate) async fn page(Visit(console, visitor): Visit, Query(params): Query<Params>) -> PageResult {
    let group = load_group(&console.cluster, &visitor, &params.id).await?;
    let topics: BTreeSet<&str> = group
        .positions
        .iter()
        .map(|position| position.partition.topic.as_str())
        .collect();
    let topic = match (params.topic.trim(), topics.first()) {
        ("", Some(only)) if topics.len() == 1 => (*only).to_owned(),
        ("", _) => return Ok(reset_layout(&visitor, &group, topic_choice(&group.id, &topics))),
        (topic, _) => topic.to_owned(),
    };
    let current = GroupOffsets::load(&console.cluster, &visitor, group, &topic).await?;
    Ok(current.form(&params.page, &FieldList::default(), None))
}

pub(crate) async fn preview(
    Visit(console, visitor): Visit,
    Query(params): Query<Params>,
    Form(fields): Form<FieldList>,
) -> PageResult {
    let cluster = &console.cluster;
    let group = load_group(cluster, &visitor, &params.id).await?;
    let current = GroupOffsets::load(cluster, &visitor, group, &params.topic).await?;
    if !fields.get("page").is_empty() {
        return Ok(current.form(fields.get("page"), &fields, None));
    }
    Ok(match current.moves(cluster, &fields).await {
        Ok(moves) => current.preview(&moves, parse_time(fields.get("time"), cluster.now()).ok()),
        Err(failure) => current.form(&params.page, &fields, Some(&failure)),
    })
}

pub(crate) async fn set(
    Visit(console, visitor): Visit,
    Query(params): Query<Params>,
    Form(fields): Form<FieldList>,
) -> FormResult {
    let cluster = &console.cluster;
    let group = load_group(cluster, &visitor, &params.id).await?;
    let current = GroupOffsets::load(cluster, &visitor, group, &params.topic).await?;
    let changed = |reason| Failure::new(StatusCode::CONFLICT, format!("{reason} No offsets were changed."));
    if !current.group.members.is_empty() {
        return Err(changed(
            "The group has active members, which would overwrite the new offsets.",
        ));
    }
    let mut offsets = ByPartition::new();
    for change in fields.get("moves").split(',') {
        let numbers: Result<Vec<i64>, _> = change.split(':').map(str::parse).collect();
        let Ok(&[partition @ 0..=0x7fff_ffff, from, to @ 0..=i64::MAX]) = numbers.as_deref() else {
            return Err(Failure::invalid(
                "The form data is invalid. Go back and reload the page.",
            ));
        };
        let is_same_topic = fields.get("topic-id") == current.topic.id.to_string();
        if !is_same_topic || current.committed.get(&(partition as i32)).copied().unwrap_or(-1) != from {
            return Err(changed("The group or the topic has changed since the preview."));
        }
        offsets.insert(partition as i32, to);
    }
    cluster
        .on_behalf_of(&visitor)
        .set_offsets(&current.group, &current.topic.name, &offsets)
        .await?;
    // Log the reset, because an offset commit leaves no metadata record, and auditing is off by default.
    tracing::info!(
        user = visitor.user,
        group = ?params.id,
        topic = %current.topic.name,
        partitions = offsets.len(),
        "offsets reset from the console"
    );
    Ok(Redirect::to(&url("/group", &[("id", &params.id), ("done", "moved")])).into_response())
}

async fn load_group(cluster: &Cluster, visitor: &Visitor, id: &str) -> Result<Group, Failure> {
    visitor.require(Permission::ResetOffsets(id))?;
    group::load(cluster, visitor, id).await
}

impl<'a> GroupOffsets<'a> {
    async fn load(cluster: &Cluster, visitor: &'a Visitor, group: Group, topic: &str) -> Result<Self, Failure> {
        // As in Kafka, committing an offset requires Read on both the group and the topic.
        visitor.require(Permission::ReadMessages(topic))?;
        let topic = cluster.topic(topic)?;
        let positions = group
            .positions
            .iter()
            .filter(|position| position.partition.topic == topic.name);
        Ok(Self {
            committed: positions
                .map(|position| (position.partition.partition.0, position.offset))
                .collect(),
            bounds: cluster.bounds(&topic, &all_partitions(&topic)).await,
            visitor,
            group,
            topic,
        })
    }

    fn form_url(&self, path: &str, page: &str) -> String {
        url(
            path,
            &[("id", &self.group.id), ("topic", &self.topic.name), ("page", page)],
        )
    }

    fn form(&self, page: &str, fields: &FieldList, failure: Option<&Failure>) -> Page {
        let all = all_partitions(&self.topic);
        let paging = Paging::new(page, all.len());
        let rows = html! {
            @for partition in paging.rows(&all) {
                @let key = format!("p{partition}");
                @let bounds = self.bounds.get(partition);
                tr {
                    td.n { (partition) }
                    td.n { (or_dash(bounds.map(|bounds| count(bounds.start)))) }
                    td.n { (or_dash(bounds.map(|bounds| count(bounds.end)))) }
                    td.n { (or_dash(self.committed.get(partition).map(count))) }
                    td {
                        input name=(key) value=(fields.get(&key)) inputmode="numeric" autocomplete="off"
                            aria-label={ "New offset for partition " (partition) };
                    }
                }
            }
        };
        let head = html! {
            th.n { "Partition" } th.n { "Start offset" } th.n { "End offset" } th.n { "Committed offset" } th { "New offset" }
        };
        let options = [
            ("", "keep the current offset"),
            ("start", "reset to earliest"),
            ("end", "reset to latest"),
            ("time", "reset to a time"),
        ];
        let body = html! {
            h2 { "In " (self.topic.name) }
            @if let Some(failure) = failure { (failure) }
            form method="post" action=(self.form_url("/group/offsets", page)) {
                (table("Offsets", head, rows))
                @for (partition, text) in entered_offsets(fields) {
                    @if !text.is_empty() && !paging.rows(&all).contains(&partition) { input type="hidden" name={ "p" (partition) } value=(text); }
                }
                div.row {
                    (select_field("Partitions without a new offset", "others", fields.get("others"), &options))
                    (field("Time", "time", fields.get("time"), "15m, 2026-03-01 14:30"))
                    button.first { "Preview" }
                }
                (paging.buttons("page"))
            }
        };
        reset_layout(self.visitor, &self.group, body).failed(failure)
    }

    async fn moves(&self, cluster: &Cluster, fields: &FieldList) -> Result<ByPartition<OffsetChange>, Failure> {
        let all = all_partitions(&self.topic);
        let others = fields.get("others");
        let at_time = match others {
            "time" => {
                let time = parse_time(fields.get("time"), cluster.now()).map_err(Failure::invalid)?;
                cluster.offsets_at(&self.topic, &all, time).await
            }
            _ if fields.get("time").trim().is_empty() => ByPartition::new(),
            _ => {
                return Err(Failure::invalid("Select “reset to a time”, or leave the time empty."));
            }
        };
        let entered = entered_offsets(fields);
        let mut moves = ByPartition::new();
        for partition in all {
            let entered = parse_number(
                &format!("The offset of partition {partition}"),
                entered.get(&partition).unwrap_or(&""),
            )?;
            if entered.is_none() && others.is_empty() {
                continue;
            }
            let unresponsive =
                || Failure::unavailable(format!("The leader of partition {partition} is not responding."));
            let bounds = *self.bounds.get(&partition).ok_or_else(unresponsive)?;
            let requested = match (entered, others) {
                (Some(offset), _) => offset,
                (None, "start") => bounds.start,
                (None, "time") => at_time.get(&partition).ok_or_else(unresponsive)?.unwrap_or(bounds.end),
                (None, _) => bounds.end,
            };
            let from = self.committed.get(&partition).copied();
            let to = requested.clamp(bounds.start, bounds.end);
            moves.insert(
                partition,
                OffsetChange {
                    from,
                    to,
                    bounds,
                    is_clamped: to != requested,
                },
            );
        }
        if moves.is_empty() {
            Err(Failure::invalid(
                "Enter a new offset for at least one partition, or select a reset option for all of them.",
            ))
        } else {
            Ok(moves)
        }
    }

    /// Renders the preview of an offset reset. `at` is the parsed timestamp if the user requested a reset to a time.
    fn preview(&self, moves: &ByPartition<OffsetChange>, at: Option<i64>) -> Page {
        let steps = || moves.values().filter_map(OffsetChange::step);
        let skipped = steps().filter(|step| *step > 0).sum::<i64>();
        let reprocessed = -steps().filter(|step| *step < 0).sum::<i64>();
        let encoded = moves
            .iter()
            .map(|(partition, change)| format!("{partition}:{}:{}", change.from.unwrap_or(-1), change.to));
        let rows = html! {
            @for (partition, change) in moves.iter().take(ROWS_SHOWN) {
                tr {
                    td.n { (partition) }
                    td.n { (or_dash(change.from.map(count))) }
                    td.n { (count(change.to)) }
                    td.n { (count(change.bounds.end - change.to)) }
                    td.prose {
                        (change.effect()) @if change.is_clamped { " " span.tag.warn { "adjusted to the nearest valid offset" } }
                    }
                }
            }
        };
        let head = html! {
            th.n { "Partition" } th.n { "Current offset" } th.n { "New offset" } th.n { "New lag" } th { "Effect" }
        };
        let body = html! {
            h2 { "Preview for " (self.topic.name) @if let Some(at) = at { ", at " (time(at)) " " (crate::time_zone::current_name()) } }
            p.notice.warn[skipped > 0] {
                "The group will skip " (plural(skipped, "record")) " and reprocess " (plural(reprocessed, "record"))
                ". No offsets have been changed yet."
            }
            (table("Preview", head, rows))
            @if moves.len() > ROWS_SHOWN { p.faint { "And " (plural(moves.len() - ROWS_SHOWN, "more partition")) "." } }
            p.faint {
                "Record counts are offset differences, so they include transaction markers and records removed by compaction."
            }
            form.row method="post" action=(self.form_url("/group/offsets/set", "")) {
                input type="hidden" name="topic-id" value=(self.topic.id);
                input type="hidden" name="moves" value=(encoded.collect::<Vec<_>>().join(","));
                button.danger disabled[!self.group.members.is_empty()] { "Apply these offsets" }
                a.button href=(self.form_url("/group/offsets", "")) { "Start over" }
            }
        };
        reset_layout(self.visitor, &self.group, body)
    }
}

impl OffsetChange {
    /// Returns the number of records that the reset skips. A negative number counts records that the group will read again.
    /// Records that retention has deleted are not counted.
    fn step(&self) -> Option<i64> {
        Some(self.to - self.from?.clamp(self.bounds.start, self.bounds.end))
    }

    fn effect(&self) -> String {
        match self.step() {
            None => "starts here".to_owned(),
            Some(0) => "none".to_owned(),
            Some(skipped @ 1..) => format!("skips {}", plural(skipped, "record")),
            Some(reprocessed) => format!("reprocesses {}", plural(-reprocessed, "record")),
        }
    }
}

fn entered_offsets(fields: &FieldList) -> ByPartition<&str> {
    let fields = fields.0.iter();
    fields
        .filter_map(|(key, text)| Some((key.strip_prefix('p')?.parse().ok()?, text.as_str())))
        .collect()
}

fn topic_choice(group: &str, topics: &BTreeSet<&str>) -> Html {
    html! {
        h2 { "Select a topic" }
        ul { @for topic in topics.iter().take(ROWS_SHOWN) { li { a href=(url("/group/offsets", &[("id", group), ("topic", topic)])) { (name(topic)) } } } }
        form.row { input type="hidden" name="id" value=(group); (field("Topic name", "topic", "", "")) button { "Continue" } }
    }
}

fn reset_layout(visitor: &Visitor, group: &Group, body: Html) -> Page {
    let body = html! {
        @if !group.members.is_empty() {
            p.notice.warn {
                "The group has " (super::group_forms::describe_members(group))
                ". You can preview a reset, but must stop all members to apply it."
            }
        }
        (body)
    };
    group::group_layout(visitor, &group.id, "/offsets", body)
}

const ROWS_SHOWN: usize = 200;
