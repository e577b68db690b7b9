//! Finds the records that `klamm produce --tombstone` must write. Compaction compares the bytes of keys within one partition, so
//! each stored form of the key needs a tombstone in each partition that has it.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use klamm_client::{IsolationLevel, ProducerRecord};
use klamm_record_text::{Format, RecordFilter, SearchScope, TopicFormats};
use klamm_registry_client::RecordPart;
use klamm_types::TopicPartition;

use super::printer::{Layout, Printer};
use super::scan::Scan;
use super::selection::list_ranges;
use super::subjects::find_envelope;
use crate::failure::{Failure, bail};
use crate::terminal::{Terminal, printable};
use crate::verbs::Session;

/// Returns the tombstones for `key`, which matches like `klamm consume --key` unless its exact `bytes` are known.
pub(super) async fn find_tombstones(
    session: &Session,
    partitions: &[TopicPartition],
    key: &str,
    bytes: Option<Bytes>,
    terminal: &mut Terminal<'_>,
) -> Result<Vec<ProducerRecord>, Failure> {
    let client = &session.admin.client;
    let ranges = list_ranges(client, partitions, IsolationLevel::ReadUncommitted).await?;
    let (filter, format) = match &bytes {
        Some(bytes) => (RecordFilter::for_key_bytes(bytes), Format::Text),
        None if key.is_empty() => (RecordFilter::for_key_bytes(b""), Format::Text),
        None => (RecordFilter::new(key, "", SearchScope::Keys), Format::Auto),
    };
    let formats = TopicFormats {
        key: format,
        value: Format::Text,
    };
    let mut matcher = Printer::new(session, formats, filter, Layout::Nothing, terminal);
    let mut scan = Scan::new(client, &ranges, IsolationLevel::ReadUncommitted, terminal);
    let mut tombstones = BTreeMap::new();
    while let Some(records) = scan.next(terminal).await? {
        for mut record in records {
            if matcher.matches(&record).await? {
                record.headers.retain(|(name, _)| name == RecordPart::Key.header_name());
                let tombstone = ProducerRecord {
                    topic: record.partition.topic.to_string(),
                    partition: Some(record.partition.partition.0),
                    key: record.key.clone(),
                    headers: record.headers,
                    ..ProducerRecord::default()
                };
                tombstones.insert((tombstone.partition, record.key), tombstone);
            }
        }
    }
    // The versions of a schema encode one key, whereas the text 42 and the number 42 are two.
    let reading = |record: &ProducerRecord| {
        record
            .key
            .clone()
            .filter(|_| find_envelope(record, RecordPart::Key).is_none())
    };
    let key = printable(key);
    match BTreeSet::from_iter(tombstones.values().map(reading)).len() {
        0 => bail!(
            "No record has the key {key}, so no tombstone was sent. To see the keys, run klamm consume with --json."
        ),
        1 => Ok(tombstones.into_values().collect()),
        _ => {
            bail!("Different keys match {key}, so no tombstone was sent. Select one with --key-format or --key-schema.")
        }
    }
}
