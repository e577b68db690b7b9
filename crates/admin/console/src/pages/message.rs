//! `/topics/NAME/messages/PARTITION/OFFSET`: the details of one message, and its value as a download.

use std::time::Duration;

use axum::extract::{Path, Query};
use axum::http::header::{CONTENT_DISPOSITION, CONTENT_TYPE};
use axum::response::IntoResponse;
use klamm_record_text::{Format, TopicFormats};
use klamm_schema::SchemaId;
use maud::{Html, html};
use serde::Deserialize;

use super::{FormResult, PageResult, Visit, confirmation, select_field, topic};
use crate::cluster::message::{Message, MessageKind, RecordLimits};
use crate::failure::Failure;
use crate::render::{PayloadStyle, PayloadView, count, figure, name, or_dash, plural, time, topic_url, url};
use crate::visitor::Permission;

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Params {
    done: String,
    #[serde(flatten)]
    formats: FormatParams,
}

/// The names of the formats in which a page shows keys and values. An empty name selects automatic detection.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct FormatParams {
    key_format: String,
    value_format: String,
}

impl FormatParams {
    pub(super) fn formats(&self) -> Result<TopicFormats, Failure> {
        Ok(TopicFormats {
            key: parse_format(&self.key_format)?,
            value: parse_format(&self.value_format)?,
        })
    }

    pub(super) fn query(&self) -> [(&str, &str); 2] {
        [("key_format", &self.key_format), ("value_format", &self.value_format)]
    }

    pub(super) fn fields(&self) -> Html {
        let options = Format::ALL.map(|format| match format {
            Format::Auto => ("", "automatic"),
            format => (format.name(), format.name()),
        });
        html! {
            (select_field("Key format", "key_format", &self.key_format, &options))
            (select_field("Value format", "value_format", &self.value_format, &options))
        }
    }
}

pub(super) fn parse_format(name: &str) -> Result<Format, Failure> {
    let format = if name.is_empty() {
        Ok(Format::Auto)
    } else {
        name.parse()
    };
    format.map_err(|reason| Failure::invalid(format!("The request is invalid: {reason}.")))
}

pub(super) type MessagePath = Path<(String, i32, i64)>;

pub(crate) async fn page(
    Visit(console, visitor): Visit,
    Path((name, partition, offset)): MessagePath,
    Query(params): Query<Params>,
) -> PageResult {
    visitor.require(Permission::ReadMessages(&name))?;
    let topic = console.cluster.topic(&name)?;
    let cluster = console.cluster.for_visitor(&visitor);
    let formats = params.formats.formats()?;
    let mut message = cluster
        .message(&topic, partition, offset, DETAIL_LIMITS, formats)
        .await?;
    message
        .decode(&mut cluster.decoder(&topic, formats, Duration::ZERO), DETAIL_LIMITS)
        .await;
    let lacks_registry =
        !console.cluster.has_schema_registry() && !cluster.is_internal(&name) && formats.value == Format::Auto;
    let schema_id = message
        .value
        .as_ref()
        .filter(|_| lacks_registry)
        .and_then(|value| SchemaId::from_prefix(&value.bytes));
    let resend_url = url(
        &(message_url(&name, partition, offset) + "/resend"),
        &params.formats.query(),
    );
    let body = html! {
        (confirmation(&params.done))
        div.title {
            h2 { "Offset " (count(offset)) " of partition " (partition) }
            @if has_content(&message) && !visitor.is_read_only && !cluster.is_internal(&name) { a.button href=(resend_url) { "Resend or edit" } }
        }
        p { (kind(&message)) }
        dl.figures.small {
            (figure(if message.is_append_time { "Appended" } else { "Created" }, time(message.timestamp)))
            (figure("Compression", or_dash(message.compression.map(|compression| compression.name()))))
            (figure("Producer ID", or_dash(message.producer_id)))
        }
        @if has_content(&message) {
            h2 { "Key" }
            (PayloadView(message.key.as_ref(), PayloadStyle::Block))
            div.title {
                h2 { "Value" }
                @if message.value.is_some() { a.button href={ (message_url(&name, partition, offset)) "/value" } download { "Download" } }
            }
            (PayloadView(message.value.as_ref(), PayloadStyle::Block))
            @if let Some((id, _)) = schema_id {
                p.faint { "This value may start with " (id) ". Set klamm.console.schema.registry.url or klamm.schema.registry.listeners to decode it." }
            }
            h2 { (plural(message.headers_count, "header")) }
            (headers(&message))
            form.row { (params.formats.fields()) button { "Decode" } }
        }
    };
    Ok(topic::topic_layout(&cluster, &visitor, &topic, "/messages", body))
}

/// Serves the value as an attachment, so that a browser never renders or executes it.
pub(crate) async fn value(Visit(console, visitor): Visit, Path((name, partition, offset)): MessagePath) -> FormResult {
    visitor.require(Permission::ReadMessages(&name))?;
    let topic = console.cluster.topic(&name)?;
    let whole = RecordLimits {
        value_bytes: usize::MAX,
        key_bytes: 0,
        header_bytes: 0,
        all_headers_bytes: 0,
        headers: 0,
    };
    let message = console
        .cluster
        .for_visitor(&visitor)
        .message(&topic, partition, offset, whole, TopicFormats::default())
        .await?;
    let value = message
        .value
        .ok_or_else(|| Failure::not_found("This message has no value."))?;
    let file = format!("attachment; filename=\"{}-{partition}-{offset}.bin\"", topic.name);
    Ok((
        [(CONTENT_TYPE, "application/octet-stream"), (CONTENT_DISPOSITION, &file)],
        value.bytes,
    )
        .into_response())
}

pub(super) fn message_url(topic: &str, partition: i32, offset: i64) -> String {
    topic_url(topic, &format!("/messages/{partition}/{offset}"))
}

/// Returns whether the message has a key, value and headers written by a client.
pub(super) fn has_content(message: &Message) -> bool {
    matches!(
        message.kind,
        MessageKind::Plain | MessageKind::Committed | MessageKind::Aborted | MessageKind::Unstable
    )
}

pub(super) fn headers(message: &Message) -> Html {
    html! {
        @if !message.headers.is_empty() {
            dl.headers {
                @for (key, value) in &message.headers {
                    dt { (PayloadView(Some(key), PayloadStyle::Line)) } dd { (PayloadView(value.as_ref(), PayloadStyle::Inline)) }
                }
            }
        }
        @if message.headers_count > message.headers.len() { p.faint { "The first " (message.headers.len()) " headers are shown." } }
    }
}

/// Renders a label that shows the kind of a message, if the message is not an ordinary record.
pub(super) fn kind(message: &Message) -> Html {
    let producer = message.producer_id.unwrap_or(-1);
    html! {
        @match &message.kind {
            MessageKind::Plain => {},
            MessageKind::Committed => span.tag.good { "committed" },
            MessageKind::Aborted => span.tag.bad { "aborted" },
            MessageKind::Unstable => span.tag.warn { "at or after an open transaction" },
            MessageKind::CommitMarker => { span.tag { "control record" } " Producer " (producer) " committed its transaction." },
            MessageKind::AbortMarker => { span.tag { "control record" } " Producer " (producer) " aborted its transaction." },
            MessageKind::OtherControl => span.tag { "control record" },
            MessageKind::Unreadable(reason) => { span.tag.bad { "not shown" } " Cannot decode the rest of this batch: " (name(reason)) },
        }
    }
}

const DETAIL_LIMITS: RecordLimits = RecordLimits {
    value_bytes: 64 << 10,
    key_bytes: 16 << 10,
    header_bytes: 16 << 10,
    all_headers_bytes: usize::MAX,
    headers: 100,
};
