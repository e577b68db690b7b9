//! `/topics/NAME/messages`: the newest or oldest, from an offset or a time, with a key; and followed as they come.

use axum::extract::{Path, Query, State};
use klamm_metadata::TopicImage;
use maud::{Markup, html};
use serde::Deserialize;

use super::{Answer, With, choice, field, message, number, topic};
use crate::cluster::messages::{Message, Messages, PAGE_PARTITIONS_MAX, Search, Start};
use crate::cluster::offsets::ByPartition;
use crate::failure::Failure;
use crate::show::{Form, Shown, count, parse_time, plural, table, time, topic_url, url};

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Wanted {
    /// `newest`, `oldest`, `offset` or `time`; on later pages `before` or `after`.
    from: String,
    /// The offset or the time.
    at: String,
    /// On later pages, offsets by partition: `0:17,2:40`.
    offsets: String,
    partition: String,
    key: String,
    follow: Option<String>,
}

pub(crate) async fn page(State(console): With, Path(name): Path<String>, Query(wanted): Query<Wanted>) -> Answer {
    let topic = console.cluster.topic(&name)?;
    let found = async {
        console
            .cluster
            .messages(&topic, &wanted.search(console.cluster.now())?)
            .await
    }
    .await;
    let follows = wanted.follow.is_some();
    let from = match wanted.from.as_str() {
        _ if follows => "newest",
        "after" => "oldest",
        from => from,
    };
    let body = html! {
        form.row role="search" {
            (choice("From", "from", from, &[("newest", "the newest"), ("oldest", "the oldest"), ("offset", "an offset"), ("time", "a time")]))
            (field("Offset or time", "at", &wanted.at, "42, 15m, 2026-03-01"))
            (field("Partition", "partition", &wanted.partition, "all"))
            (field("Key", "key", &wanted.key, "any"))
            button.first { "Show" }
            button name="follow" value="1" { "Follow live" }
        }
        @if follows { p.faint { "New messages appear at the top." noscript { " Without scripts, load the page again for them." } } }
        div #messages data-live {
            @match &found { Ok(found) => (listing(&topic, &wanted, found)), Err(failure) => (failure) }
        }
    };
    let page = topic::within(&topic, "/messages", body);
    Ok(page.live_every(follows.then_some(1000)).failed(found.as_ref().err()))
}

impl Wanted {
    fn search(&self, now: i64) -> Result<Search, Failure> {
        let start = match self.from.as_str() {
            _ if self.follow.is_some() => Start::Newest,
            "oldest" => Start::Oldest,
            "offset" => Start::Offset(
                number("The offset", &self.at)?.ok_or_else(|| Failure::invalid("Say from which offset."))?,
            ),
            "time" => Start::Time(parse_time(&self.at, now).map_err(Failure::invalid)?),
            "before" => Start::Before(parse_offsets(&self.offsets)?),
            "after" => Start::From(parse_offsets(&self.offsets)?),
            _ if self.at.trim().is_empty() => Start::Newest,
            _ => {
                return Err(Failure::invalid(
                    "Choose under From whether this is an offset or a time, or leave the field empty.",
                ));
            }
        };
        Ok(Search {
            partition: number("The partition", &self.partition)?,
            key: (!self.key.is_empty()).then(|| self.key.clone().into_bytes()),
            start,
        })
    }
}

fn parse_offsets(text: &str) -> Result<ByPartition<i64>, Failure> {
    let pair = |pair: &str| {
        pair.split_once(':')
            .and_then(|(partition, offset)| Some((partition.parse().ok()?, offset.parse().ok()?)))
    };
    let offsets: Option<_> = text.split(',').take(PAGE_PARTITIONS_MAX).map(pair).collect();
    offsets.ok_or_else(|| Failure::invalid("This address is damaged. Search again."))
}

fn listing(topic: &TopicImage, wanted: &Wanted, messages: &Messages) -> Markup {
    let next = match &messages.next {
        Some(Start::Before(offsets)) => Some(("before", "Older", offsets)),
        Some(Start::From(offsets)) => Some(("after", "Newer", offsets)),
        _ => None,
    };
    let head = html! { th { "Time (UTC)" } th.n { "Partition" } th.n { "Offset" } th { "Key" } th { "Value" } };
    html! {
        @for (partition, failure) in messages.failures.iter().take(FAILURES_SHOWN) {
            p.notice.warn { "Partition " (partition) " is missing here. " (failure.reason) }
        }
        @if messages.failures.len() > FAILURES_SHOWN { p.notice.warn { "So are " (count(messages.failures.len() - FAILURES_SHOWN)) " more." } }
        @if messages.partitions_left_out > 0 {
            p.notice.warn { "One search reads " (PAGE_PARTITIONS_MAX) " partitions. Name a partition to see one of the other " (count(messages.partitions_left_out)) "." }
        }
        @if !messages.found.is_empty() {
            (table("Messages", head, html! { @for one in &messages.found { (row(topic, one)) } }))
        } @else if next.is_none() {
            p.notice { @if wanted.key.is_empty() { "There is no message here." } @else { "No message here has this key." } }
        }
        @if let Some((from, label, offsets)) = next {
            @let offsets: Vec<String> = offsets.iter().map(|(partition, offset)| format!("{partition}:{offset}")).collect();
            @let query = [("from", from), ("offsets", &offsets.join(",")), ("partition", &wanted.partition), ("key", &wanted.key)];
            p.paging {
                @if messages.is_cut_short { span.faint { (plural(messages.records_read, "record")) " read, which is as much as one page may." } }
                a.button rel="next" href=(url(&topic_url(&topic.name, "/messages"), &query)) { @if messages.is_cut_short { "Read on" } @else { (label) } }
            }
        }
    }
}

fn row(topic: &TopicImage, one: &Message) -> Markup {
    html! {
        tr {
            td { (time(one.timestamp)) }
            td.n { (one.partition) }
            td.n { a.wide href=(message::address(&topic.name, one.partition, one.offset)) { (count(one.offset)) } }
            @if message::has_content(one) {
                td.name { (Shown(one.key.as_ref(), Form::Line)) }
                td.prose {
                    (Shown(one.value.as_ref(), Form::Line)) " " (message::kind(one))
                    @for (key, value) in &one.headers { div.header { (Shown(Some(key), Form::Line)) ": " (Shown(value.as_ref(), Form::Line)) } }
                    @if one.headers_count > one.headers.len() { div.faint { "and " (plural(one.headers_count - one.headers.len(), "more header")) } }
                }
            } @else {
                td.prose colspan="2" { (message::kind(one)) }
            }
        }
    }
}

const FAILURES_SHOWN: usize = 3;
