//! Finds the records that `klamm produce --tombstone` must write.

use bytes::Bytes;
use klamm_client::{IsolationLevel, ProducerRecord};
use klamm_record_text::{Format, KeyOccurrences, NoSingleKey, RecordFilter, StoredKey, TopicFormats};
use klamm_registry_client::RecordPart;

use super::destination::Destination;
use super::line_encoder::EncodingArgs;
use super::printer::{Layout, Printer};
use super::scan::Scan;
use super::selection::list_ranges;
use crate::failure::{Failure, failure};
use crate::terminal::{Terminal, printable};

/// Returns the tombstones for `--key`, which matches like `klamm consume --key` unless its exact `bytes` are known.
pub(super) async fn find_tombstones(
    destination: &Destination<'_>,
    partition: Option<i32>,
    args: &EncodingArgs,
    bytes: Option<Bytes>,
    terminal: &mut Terminal<'_>,
) -> Result<Vec<ProducerRecord>, Failure> {
    let key = args.key.as_deref().unwrap_or_default();
    let client = &destination.session.admin.client;
    let ranges = list_ranges(
        client,
        &destination.list_partitions(partition),
        IsolationLevel::ReadUncommitted,
    )
    .await?;
    let (filter, format) = match &bytes {
        Some(bytes) => (RecordFilter::for_key_bytes(bytes), Format::Text),
        None if key.is_empty() => (RecordFilter::for_key_bytes(b""), Format::Text),
        None => (RecordFilter::for_key_versions(key), Format::Auto),
    };
    let formats = TopicFormats {
        key: format,
        value: Format::Text,
    };
    let mut matcher = Printer::new(destination.session, formats, filter, Layout::Nothing, terminal);
    let mut scan = Scan::new(client, &ranges, IsolationLevel::ReadUncommitted, terminal);
    let mut occurrences = KeyOccurrences::new(bytes.is_none().then_some(key), args.message_name(RecordPart::Key));
    while let Some(records) = scan.next(terminal).await? {
        for record in &records {
            let (view, warning) = matcher.select(record).await?;
            view.map(|view| occurrences.add(&view));
            warning.into_iter().for_each(|reason| occurrences.add_undecoded(reason));
        }
    }
    let key = printable(key);
    let stored_keys = occurrences.finish().map_err(|reason| match reason {
        NoSingleKey::Absent => failure!(
            "No record has the key {key}, so no tombstone was sent. To see the keys, run klamm consume with --json."
        ),
        NoSingleKey::Several => failure!(
            "Different keys match {key}, so no tombstone was sent. Select one with --key-format, --key-schema or --key-message."
        ),
        NoSingleKey::Undecoded(reason) => failure!("No tombstone was sent. {reason}"),
    })?;
    let to_tombstone = |key: StoredKey| {
        let header = key
            .schema_header
            .map(|id| (RecordPart::Key.header_name().into(), Some(id.into())));
        ProducerRecord {
            topic: destination.topic.to_owned(),
            partition: Some(key.partition),
            key: Some(key.bytes.into()),
            headers: header.into_iter().chain(args.headers().iter().cloned()).collect(),
            ..ProducerRecord::default()
        }
    };
    Ok(stored_keys.into_iter().map(to_tombstone).collect())
}
