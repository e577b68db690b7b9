//! `klamm produce`, `klamm consume` and `klamm copy`.

pub(crate) mod consume;
pub(crate) mod copy;
mod copy_committer;
mod copy_sender;
mod decoder;
mod destination;
pub(crate) mod hot_keys;
mod line_encoder;
mod pipe;
mod printer;
pub(crate) mod produce;
pub(crate) mod scan;
mod schema_mapper;
mod segment_file;
mod selection;
mod stored_position;
mod subjects;
mod superseded;
mod tail;
mod template;
mod tombstone;

use clap::builder::{PossibleValuesParser, TypedValueParser};
use klamm_client::{Client, ClientError};
use klamm_record_text::{Format, TopicFormats};
use klamm_registry_client::RecordPart;
use klamm_types::ErrorCode;

use crate::balance::counted;
use crate::failure::{Failure, failure};
use crate::java;
use crate::record_source::count_partitions;
use crate::terminal::{Terminal, printable};

#[derive(Debug, clap::Args)]
struct FormatArgs {
    /// The format of the keys, with the same choices as for values
    #[arg(long, value_name = "FORMAT", default_value = "auto", value_parser = format_parser(), ignore_case = true, hide_possible_values = true)]
    key_format: Format,
    /// The format of the values
    #[arg(long, value_name = "FORMAT", default_value = "auto", value_parser = format_parser(), ignore_case = true)]
    value_format: Format,
}

impl FormatArgs {
    fn formats(&self) -> TopicFormats {
        TopicFormats {
            key: self.key_format,
            value: self.value_format,
        }
    }

    /// Returns the parts for which the user has selected no format.
    fn automatic_parts(&self) -> Vec<RecordPart> {
        let parts = [RecordPart::Key, RecordPart::Value].into_iter();
        parts.filter(|part| self.formats().of(*part) == Format::Auto).collect()
    }
}

fn format_parser() -> impl TypedValueParser<Value = Format> {
    PossibleValuesParser::new(Format::ALL.map(Format::name)).try_map(|name| name.parse::<Format>())
}

/// Accepts `\t` for a tab, which is hard to type in a shell.
fn parse_separator(text: &str) -> Result<String, &'static str> {
    if text.is_empty() {
        Err("the separator must not be empty")
    } else {
        Ok(text.replace("\\t", "\t"))
    }
}

/// Explains why a command continues after a signal, because a throttled destination can take minutes.
fn announce_flush<T>(outcome: &Result<T, Failure>, pending_count: usize, terminal: &mut Terminal<'_>) {
    if matches!(outcome, Err(Failure::Exit(_))) && pending_count > 0 {
        // A closed standard error must not prevent the flush.
        let _ = terminal.error_line(format!(
            "Waiting for the acknowledgement of {}. Press Ctrl-C again to stop waiting.",
            counted(pending_count, "record")
        ));
    }
}

/// Describes a failed delivery. An oversized record gets its size, by which the user can tell it from others in its batch.
fn describe_rejection(error: &ClientError, payload_bytes: usize) -> String {
    let reason = printable(&java::error_message(error));
    match error.code() {
        Some(ErrorCode::MESSAGE_TOO_LARGE | ErrorCode::RECORD_LIST_TOO_LARGE) => format!(
            "{reason} This record has {payload_bytes} bytes. Raise the limit, which for a topic is max.message.bytes, or \
             set compression.type."
        ),
        Some(ErrorCode::INVALID_RECORD | ErrorCode::INVALID_TIMESTAMP) => format!(
            "{reason} The broker rejects a whole batch, so the cause can be a later record. With batch.size=0, this \
             message names the invalid record itself."
        ),
        _ => reason,
    }
}

/// Returns the number of partitions, or `None` if the topic does not exist. With `creates`, the broker may create it.
async fn find_topic(client: &Client, topic: &str, creates: bool) -> Result<Option<usize>, Failure> {
    let count = count_partitions(client, topic, creates).await;
    let count = count.map_err(|error| match error.code() {
        Some(ErrorCode::TOPIC_AUTHORIZATION_FAILED | ErrorCode::INVALID_TOPIC_EXCEPTION) => {
            failure!("Cannot use topic {}: {}", printable(topic), java::error_message(&error))
        }
        _ => error.into(),
    })?;
    Ok((count > 0).then_some(count))
}
