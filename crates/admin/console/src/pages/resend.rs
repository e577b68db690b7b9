//! `/topics/NAME/messages/PARTITION/OFFSET/resend`: produces a copy of a message, with optional edits.
//!
//! A form cannot hold every byte, so each key, value and header that the user leaves unchanged is copied from the log.

use std::time::Duration;

use axum::extract::{Form, Path, Query};
use klamm_metadata::TopicImage;
use klamm_record_text::{Field, Format, as_text};
use serde::de::IgnoredAny;

use super::header_text::{Header, format_header};
use super::message::{self, FormatParams, MessagePath};
use super::produce::{self, Original, RecordForm};
use super::{FormResult, PageResult, Visit, finish_form};
use crate::cluster::Cluster;
use crate::cluster::message::RecordLimits;
use crate::decoding::{RecordPart, UndecodedPayloads};
use crate::failure::Failure;
use crate::render::indent_json;
use crate::visitor::Permission;

pub(crate) async fn page(
    Visit(console, visitor): Visit,
    Path((name, partition, offset)): MessagePath,
    Query(params): Query<FormatParams>,
) -> PageResult {
    visitor.require(Permission::ReadMessages(&name))?;
    let topic = console.cluster.topic(&name)?;
    let original = read(
        &console.cluster.for_visitor(&visitor),
        &topic,
        partition,
        offset,
        &params,
    )
    .await?;
    Ok(produce::form(
        &console.cluster,
        &visitor,
        &topic,
        &original.form,
        Some(&original),
        None,
    ))
}

pub(crate) async fn submit(
    Visit(console, visitor): Visit,
    Path((name, partition, offset)): MessagePath,
    Query(params): Query<FormatParams>,
    Form(edited): Form<RecordForm>,
) -> FormResult {
    visitor.require(Permission::ReadMessages(&name))?;
    let topic = console.cluster.topic(&name)?;
    let original = read(
        &console.cluster.for_visitor(&visitor),
        &topic,
        partition,
        offset,
        &params,
    )
    .await?;
    let produced = edited
        .produce(&console.cluster, &visitor, edited.topic.trim(), Some(&original))
        .await;
    finish_form(produced, |failure| {
        produce::form(&console.cluster, &visitor, &topic, &edited, Some(&original), failure)
    })
}

async fn read(
    cluster: &Cluster,
    topic: &TopicImage,
    partition: i32,
    offset: i64,
    params: &FormatParams,
) -> Result<Original, Failure> {
    let formats = params.formats()?;
    let message = cluster
        .message(topic, partition, offset, RecordLimits::WHOLE, formats)
        .await?;
    if !message::has_content(&message) {
        return Err(Failure::invalid(
            "This offset holds a control record or an unreadable batch, which cannot be resent.",
        ));
    }
    if message.headers.len() < message.headers_count || message.size_bytes() > RECORD_BYTES_MAX {
        return Err(Failure::invalid(
            "This message is too large for a form. Use klamm copy with --partition, --offset and --max-messages.",
        ));
    }
    let mut record = message.view(&topic.name);
    let mut decoder = cluster.decoder(topic, formats, Duration::ZERO);
    for part in [RecordPart::Key, RecordPart::Value] {
        decoder
            .decode_part(&mut record, part, &mut UndecodedPayloads::default())
            .await;
    }
    let headers = record.headers.iter();
    let headers: Vec<Header> = headers
        .map(|header| (header.key.to_vec(), header.value.map(<[u8]>::to_vec)))
        .collect();
    let [key, key_format, key_subject, key_message] = to_inputs(&record.key, RecordPart::Key);
    let [value, value_format, value_subject, value_message] = to_inputs(&record.value, RecordPart::Value);
    let is_value_indented = is_indentable(&value);
    let value = if is_value_indented { indent_json(&value) } else { value };
    let form = RecordForm {
        topic: topic.name.to_string(),
        tombstone: record.value.bytes.is_none().then(String::new),
        headers: headers.iter().map(|header| format_header(header) + "\n").collect(),
        partition: String::new(),
        key,
        key_format,
        key_subject,
        key_message,
        value,
        value_format,
        value_subject,
        value_message,
    };
    Ok(Original {
        form,
        headers,
        message,
        is_value_indented,
    })
}

/// Returns whether the text is a JSON object or array on one line. JSON with several lines keeps its own layout.
fn is_indentable(text: &str) -> bool {
    text.len() <= INDENTED_BYTES_MAX
        && text.starts_with(['{', '['])
        && !text.contains(['\n', '\r'])
        && serde_json::from_str::<IgnoredAny>(text).is_ok()
}

/// Returns the text, format, subject and Protobuf message with which the form shows a key or value.
fn to_inputs(field: &Field<'_>, part: RecordPart) -> [String; 4] {
    let bytes = field.bytes.unwrap_or_default();
    let plain = |text: String, format: &str| [text, format.to_owned(), String::new(), String::new()];
    if let Some(decoded) = &field.decoded {
        if let Some(schema) = &decoded.schema {
            return [
                decoded.to_dated_text(),
                String::new(),
                schema.subject.clone(),
                schema.message.clone().unwrap_or_default(),
            ];
        }
        // A UUID that is stored as text must remain text.
        if decoded
            .format
            .parse()
            .is_ok_and(|format: Format| format.encode(&decoded.to_text()).is_ok_and(|encoded| encoded == bytes))
        {
            return plain(decoded.to_text(), decoded.format);
        }
    }
    // The input for the key has only one line.
    match as_text(bytes).filter(|text| part == RecordPart::Value || !text.contains(['\n', '\r'])) {
        Some(text) => plain(text.to_owned(), ""),
        None => plain(const_hex::encode(bytes), Format::Hex.name()),
    }
}

const RECORD_BYTES_MAX: usize = 1 << 20;
/// Indentation multiplies the size of JSON, which must still fit into a submitted form.
const INDENTED_BYTES_MAX: usize = 64 << 10;
