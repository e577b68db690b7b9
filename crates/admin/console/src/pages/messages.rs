//! `/topics/NAME/messages`: browses messages from the newest, the oldest, an offset or a time, searches by key,
//! text or fields, follows new messages, and downloads the results.

use std::collections::BTreeSet;
use std::time::Duration;

use axum::extract::{Path, Query};
use axum::http::header::{CONTENT_DISPOSITION, CONTENT_TYPE};
use axum::response::{IntoResponse, Redirect};
use klamm_metadata::TopicImage;
use klamm_record_text::{RecordFilter, SearchScope, parse_partitions};
use maud::{Html, html};
use serde::Deserialize;

use super::message::FormatParams;
use super::{FormResult, Visit, field, message, parse_number, select_field, topic};
use crate::cluster::download::Download;
use crate::cluster::message::{Message, Payload};
use crate::cluster::messages::{MessagePage, PAGE_PARTITIONS_MAX, PAGE_TIME_MAX};
use crate::cluster::offsets::{ByPartition, all_partitions};
use crate::cluster::search::{DOWNLOAD_MESSAGES, Search, Start};
use crate::failure::Failure;
use crate::render::{Name, PayloadStyle, PayloadView, count, parse_time, plural, table, time, topic_url, url};
use crate::visitor::Permission;

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Params {
    /// Where the search starts: `newest`, `oldest`, `offset` or `time`.
    from: String,
    /// The offset or time to start at, if `from` is `offset` or `time`.
    at: String,
    /// Offsets by partition, such as `0:17,2:40`. They give the start of a later page, or the end offsets at the time when
    /// the user started following new messages.
    offsets: String,
    partition: String,
    /// The first partition to read if the topic has more partitions than one search covers.
    first: String,
    key: String,
    /// The text to search for.
    q: String,
    /// Where to search for the text: `keys`, `values` or `headers`. Otherwise all three are searched.
    scope: String,
    /// The time limit of a search, as one of [`TIME_LIMITS`].
    seconds: String,
    follow: Option<String>,
    /// Conditions on fields, such as `value.total > 10`.
    filter: String,
    #[serde(flatten)]
    formats: FormatParams,
}

pub(crate) async fn page(
    Visit(console, visitor): Visit,
    Path(name): Path<String>,
    Query(params): Query<Params>,
) -> FormResult {
    visitor.require(Permission::ReadMessages(&name))?;
    let topic = console.cluster.topic(&name)?;
    if params.follow.is_some() && params.offsets.is_empty() {
        let ends = console.cluster.bounds(&topic, &all_partitions(&topic)).await;
        let ends = ends.into_iter().map(|(partition, bounds)| (partition, bounds.end));
        let ends = ends
            .filter(|(partition, end)| *end > 0 || *partition == 0)
            .take(FOLLOWED_MAX);
        // The redirect URL must contain at least one offset, because a URL without offsets would be redirected again.
        let offsets = Some(format_offsets(&ends.collect())).filter(|offsets| !offsets.is_empty());
        let position = [("follow", "1"), ("offsets", offsets.as_deref().unwrap_or("0:0"))];
        return Ok(Redirect::to(&params.url_at(&topic, &position)).into_response());
    }
    let found = async {
        console
            .cluster
            .for_visitor(&visitor)
            .messages(&topic, &params.search(&topic, console.cluster.now())?)
            .await
    }
    .await;
    let is_following = params.follow.is_some();
    let body = html! {
        (search_form(&params, found.is_err()))
        @if is_following {
            p.faint { "New messages appear at the top. The list pauses while a row is expanded." noscript { " JavaScript is disabled: reload the page to see them." } }
        }
        div #messages data-live {
            @match &found { Ok(found) => (listing(&topic, &params, found)), Err(failure) => (failure) }
        }
    };
    let page = topic::topic_layout(&console.cluster, &visitor, &topic, "/messages", body);
    Ok(page
        .live_every(is_following.then_some(1000))
        .failed(found.as_ref().err())
        .into_response())
}

/// Serves the results as an attachment, so that a browser never renders or executes them.
pub(crate) async fn download(
    Visit(console, visitor): Visit,
    Path(name): Path<String>,
    Query(params): Query<Params>,
) -> FormResult {
    visitor.require(Permission::ReadMessages(&name))?;
    let topic = console.cluster.topic(&name)?;
    let search = Search {
        is_download: true,
        time_limit: DOWNLOAD_TIME_MAX,
        ..params.search(&topic, console.cluster.now())?
    };
    let download = Download::read(&console.cluster.for_visitor(&visitor), &topic, &search).await?;
    let suffix = if download.is_partial || search.first_partition > 0 {
        "-partial"
    } else {
        ""
    };
    let file = format!("attachment; filename=\"{}{suffix}.jsonl\"", topic.name);
    Ok((
        [(CONTENT_TYPE, "application/x-ndjson"), (CONTENT_DISPOSITION, &file)],
        download.lines,
    )
        .into_response())
}

/// Renders one search line, and the other fields folded away. They are unfolded after an error, which the user must correct.
fn search_form(params: &Params, has_failed: bool) -> Html {
    let from = if params.follow.is_some() {
        "newest"
    } else {
        &params.from
    };
    let filter = html! {
        div.grows { (field("Filter on fields", "filter", &params.filter, "value.total > 10 and header.source = shop")) }
    };
    html! {
        form.message-search role="search" {
            div.row {
                div.grows { (field("Contains text", "q", &params.q, "in a key, value or header")) }
                // A filter in use stays in view, because it is usually refined several times.
                @if !params.filter.is_empty() { (filter) }
                button.first { "Show" }
                button name="follow" value="1" { "Follow live" }
            }
            details open[has_failed] {
                summary { "More options" @for option in params.describe_options(from) { " " span.tag { (Name(&option, 36)) } } }
                div.row {
                    (select_field("From", "from", from, &STARTS))
                    (field("Offset or time", "at", &params.at, "42, 15m, 2026-03-01"))
                    (field("Partitions", "partition", &params.partition, "all, or 0,2-4"))
                    (field("Key", "key", &params.key, "ada, 42, 0x2a"))
                    (params.formats.fields())
                }
                div.row {
                    @if params.filter.is_empty() { (filter) }
                    (select_field("Search in", "scope", &params.scope, &SCOPES))
                    (select_field("Time limit", "seconds", &params.seconds, &TIME_LIMITS))
                }
            }
        }
    }
}

impl Params {
    fn search(&self, topic: &TopicImage, now: i64) -> Result<Search, Failure> {
        let start = match self.from.as_str() {
            _ if self.follow.is_some() => Start::NewSince(parse_offsets(&self.offsets, FOLLOWED_MAX)?),
            "oldest" => Start::Oldest,
            "offset" => Start::Offset(
                parse_number("The offset", &self.at)?.ok_or_else(|| Failure::invalid("Enter a start offset."))?,
            ),
            "time" => Start::Time(parse_time(&self.at, now).map_err(Failure::invalid)?),
            _ if self.at.trim().is_empty() => Start::Newest,
            _ => {
                return Err(Failure::invalid(
                    "Under From, select an offset or a time, or leave the Offset or time field empty.",
                ));
            }
        };
        let since_ms = if let Start::Time(ms) = start { Some(ms) } else { None };
        let start = match start {
            _ if self.offsets.is_empty() || self.follow.is_some() => start,
            Start::Newest => Start::Before(parse_offsets(&self.offsets, PAGE_PARTITIONS_MAX)?),
            _ => Start::From(parse_offsets(&self.offsets, PAGE_PARTITIONS_MAX)?),
        };
        if self.q.len().max(self.filter.len()) > TEXT_BYTES_MAX {
            return Err(Failure::invalid(format!(
                "The filter or search text is longer than {TEXT_BYTES_MAX} bytes."
            )));
        }
        let scope = match self.scope.as_str() {
            "keys" => SearchScope::Keys,
            "values" => SearchScope::Values,
            "headers" => SearchScope::Headers,
            _ => SearchScope::Everything,
        };
        // The live view repeats its search every second, so it keeps the shortest limit.
        let has_own_limit = self.is_search()
            && self.follow.is_none()
            && TIME_LIMITS.iter().any(|(seconds, _)| *seconds == self.seconds);
        let time_limit = self
            .seconds
            .parse()
            .ok()
            .filter(|_| has_own_limit)
            .map(Duration::from_secs);
        let mut filter = RecordFilter::new(self.key.trim(), self.q.trim(), scope);
        filter.select_times(since_ms, None);
        if !self.filter.trim().is_empty() {
            filter.add_conditions(&self.filter).map_err(Failure::invalid)?;
        }
        Ok(Search {
            partitions: parse_partitions(&self.partition, topic.partitions.len()).map_err(Failure::invalid)?,
            first_partition: parse_number("The first partition", &self.first)?.unwrap_or(0),
            filter,
            formats: self.formats.formats()?,
            is_download: false,
            time_limit: time_limit.unwrap_or(PAGE_TIME_MAX),
            start,
        })
    }

    /// Describes the folded fields that are in use, so that no hidden option changes the results unnoticed.
    fn describe_options(&self, from: &str) -> Vec<String> {
        let start = match from {
            "oldest" => "the oldest",
            "offset" | "time" => &self.at,
            _ => "",
        };
        let [(_, key_format), (_, value_format)] = self.formats.query();
        let options = [
            ("from", start),
            ("partition", self.partition.as_str()),
            ("key", self.key.as_str()),
            ("keys as", key_format),
            ("values as", value_format),
            ("only in", self.scope.as_str()),
            ("seconds:", self.seconds.as_str()),
        ];
        let used = options.into_iter().filter(|(_, value)| !value.is_empty());
        used.map(|(label, value)| format!("{label} {value}")).collect()
    }

    fn is_search(&self) -> bool {
        !self.key.is_empty() || !self.q.is_empty() || !self.filter.is_empty()
    }

    /// Builds the URL of the same search at another position.
    fn url_at(&self, topic: &TopicImage, position: &[(&str, &str)]) -> String {
        self.url_of(&topic_url(&topic.name, "/messages"), position)
    }

    fn download_url(&self, topic: &TopicImage) -> String {
        let position = [
            ("from", self.from.as_str()),
            ("at", &self.at),
            // The file starts with the first page.
            ("offsets", self.follow.as_ref().map_or("", |_| &self.offsets)),
            ("first", &self.first),
            ("follow", self.follow.as_deref().unwrap_or_default()),
        ];
        self.url_of(&topic_url(&topic.name, "/messages/download"), &position)
    }

    fn url_of(&self, path: &str, position: &[(&str, &str)]) -> String {
        let search = [
            ("filter", self.filter.as_str()),
            ("partition", self.partition.as_str()),
            ("key", &self.key),
            ("q", &self.q),
            ("scope", &self.scope),
            ("seconds", &self.seconds),
        ];
        url(path, &[position, &search, &self.formats.query()].concat())
    }
}

fn format_offsets(offsets: &ByPartition<i64>) -> String {
    let pairs = offsets
        .iter()
        .map(|(partition, offset)| format!("{partition}:{offset}"));
    pairs.collect::<Vec<_>>().join(",")
}

fn parse_offsets(text: &str, count_max: usize) -> Result<ByPartition<i64>, Failure> {
    let pair = |pair: &str| {
        pair.split_once(':')
            .and_then(|(partition, offset)| Some((partition.parse().ok()?, offset.parse().ok()?)))
    };
    let offsets: Option<_> = text.split(',').take(count_max).map(pair).collect();
    offsets.ok_or_else(|| Failure::invalid("The URL is invalid. Repeat the search."))
}

fn listing(topic: &TopicImage, params: &Params, messages: &MessagePage) -> Html {
    let next = match &messages.next {
        Some(Start::Before(offsets)) => Some(("Older", offsets)),
        Some(Start::From(offsets)) => Some(("Newer", offsets)),
        _ => None,
    };
    let head = html! { th { "Time" } th.n { "Partition" } th.n { "Offset" } th { "Key" } th { "Value" } };
    html! {
        @for (partition, failure) in messages.failures.iter().take(FAILURES_SHOWN) {
            p.notice.warn { "Partition " (partition) " cannot be read. " (failure.reason) }
        }
        @if messages.failures.len() > FAILURES_SHOWN {
            p.notice.warn { "Unreadable partitions not listed: " (count(messages.failures.len() - FAILURES_SHOWN)) "." }
        }
        @if let Some(first) = messages.first_omitted_partition {
            @let query = [("from", params.from.as_str()), ("at", &params.at), ("first", &first.to_string())];
            p.notice.warn {
                "A search covers at most " (PAGE_PARTITIONS_MAX) " partitions. "
                a href=(params.url_at(topic, &query)) { "Continue from partition " (first) "." }
            }
        }
        @if messages.is_budget_exhausted && !params.is_search() {
            p.notice.warn {
                "The records are too large, or arrive too slowly, to read all partitions on one page. "
                "Later pages may contain records from the same time range."
            }
        }
        (decoding_warnings(messages))
        @if !messages.messages.is_empty() {
            (table("Messages", head, html! { @for record in &messages.messages { (row(topic, params, record)) } }))
            p.faint {
                a href=(params.download_url(topic)) download { "Download the results" } " of all pages as JSON lines, up to "
                (plural(DOWNLOAD_MESSAGES, "record")) ". The name of an incomplete file ends in -partial."
            }
        } @else if next.is_none() {
            p.notice {
                @if params.follow.is_some() { "No new messages yet." }
                @else if params.is_search() { "No messages match. " (plural(messages.records_read, "record")) " searched." }
                @else { "No messages found." }
            }
        }
        @if let Some((label, offsets)) = next {
            @let query = [("from", params.from.as_str()), ("at", &params.at), ("first", &params.first), ("offsets", &format_offsets(offsets))];
            p.paging {
                @if messages.is_budget_exhausted {
                    span.faint { "Stopped at the limit for one page, after " (plural(messages.records_read, "record")) "." }
                }
                a.button rel="next" href=(params.url_at(topic, &query)) {
                    @if messages.is_budget_exhausted { "Continue" } @else { (label) }
                }
            }
        }
    }
}

/// Renders the distinct reasons why keys and values were not decoded.
fn decoding_warnings(page: &MessagePage) -> Html {
    let payloads = page
        .messages
        .iter()
        .flat_map(|message| [&message.key, &message.value])
        .flatten();
    let mut reasons: BTreeSet<&str> = payloads.filter_map(Payload::decoding_failure).collect();
    let search_reason = page.undecoded.first_reason.as_deref();
    reasons.retain(|reason| Some(*reason) != search_reason);
    html! {
        @if let Some(reason) = search_reason {
            p.notice.warn {
                "Keys and values that were searched as raw bytes, because they could not be decoded: " (count(page.undecoded.count))
                ". " (Name(reason, 1000))
            }
        }
        @for reason in reasons.iter().take(FAILURES_SHOWN) { p.notice.warn { (Name(reason, 1000)) } }
        @if reasons.len() > FAILURES_SHOWN { p.faint { "Open a message that is not decoded to see its own reason." } }
    }
}

fn row(topic: &TopicImage, params: &Params, record: &Message) -> Html {
    let link = url(
        &message::message_url(&topic.name, record.partition, record.offset),
        &params.formats.query(),
    );
    html! {
        tr {
            td { (time(record.timestamp)) }
            td.n data-label="Partition" { (record.partition) }
            td.n data-label="Offset" { a.wide href=(link) { (count(record.offset)) } }
            @if message::has_content(record) {
                td.name data-label="Key" { (PayloadView(record.key.as_ref(), PayloadStyle::Line)) }
                td.value {
                    // The ID keeps the row expanded during live updates.
                    details id={ "message-" (record.partition) "-" (record.offset) } {
                        summary {
                            (PayloadView(record.value.as_ref(), PayloadStyle::Line)) " " (message::kind(record))
                            @if record.headers_count > 0 { span.tag { (plural(record.headers_count, "header")) } }
                        }
                        (PayloadView(record.value.as_ref(), PayloadStyle::Excerpt))
                        (message::headers(record))
                        p { a href=(link) { "Open the message" } }
                    }
                }
            } @else {
                td.prose colspan="2" { (message::kind(record)) }
            }
        }
    }
}

/// The maximum number of partition end offsets in the URL for following new messages. In partitions beyond this limit,
/// every record counts as new.
const FOLLOWED_MAX: usize = 2000;
const TEXT_BYTES_MAX: usize = 1024;
/// The longest of [`TIME_LIMITS`], so that a download finds at least the results of its page.
const DOWNLOAD_TIME_MAX: Duration = Duration::from_secs(15);
const _: () =
    assert!(matches!(u64::from_str_radix(TIME_LIMITS[2].0, 10), Ok(last) if last == DOWNLOAD_TIME_MAX.as_secs()));
const _: () = assert!(
    DOWNLOAD_TIME_MAX.as_millis() + crate::decoding::TIME_MAX.as_millis()
        < klamm_http::FIRST_REQUEST_TIMEOUT.as_millis()
);
const FAILURES_SHOWN: usize = 3;
const STARTS: [(&str, &str); 4] = [
    ("newest", "the newest"),
    ("oldest", "the oldest"),
    ("offset", "an offset"),
    ("time", "a time"),
];
const SCOPES: [(&str, &str); 4] = [
    ("", "everything"),
    ("keys", "keys"),
    ("values", "values"),
    ("headers", "headers"),
];
/// The time limits of a search.
const TIME_LIMITS: [(&str, &str); 3] = [("", "2 seconds"), ("5", "5 seconds"), ("15", "15 seconds")];
