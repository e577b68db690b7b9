//! Finds the stored forms of a key, because a tombstone deletes only the same bytes in the same partition.

use std::collections::BTreeSet;
use std::time::Duration;

use klamm_metadata::TopicImage;
use klamm_record_text::{Format, KeyOccurrences, NoSingleKey, RecordFilter, StoredKey, TopicFormats};

use super::Cluster;
use super::search::{Search, Start};
use crate::decoding::{RecordPart, UndecodedPayloads};
use crate::failure::Failure;
use crate::visitor::Permission;

pub(crate) enum WantedKey<'a> {
    Bytes(&'a [u8]),
    /// A key that matches as in a search, in this Protobuf message or in any.
    Text(&'a str, Option<&'a str>),
}

/// Searches the `selected` partition, or else the whole topic. It fails unless exactly one key matches.
pub(crate) async fn find_key(
    cluster: &Cluster,
    topic: &TopicImage,
    key: WantedKey<'_>,
    selected: Option<i32>,
) -> Result<Vec<StoredKey>, Failure> {
    cluster.visitor.require(Permission::ReadMessages(&topic.name))?;
    let (filter, format, mut occurrences) = match key {
        WantedKey::Bytes(bytes) => (
            RecordFilter::for_key_bytes(bytes),
            Format::Text,
            KeyOccurrences::new(None, None),
        ),
        WantedKey::Text(text, message) => (
            RecordFilter::for_key_versions(text),
            Format::Auto,
            KeyOccurrences::new(Some(text), message),
        ),
    };
    let mut search = Search {
        partitions: selected.into_iter().collect(),
        first_partition: 0,
        start: Start::Newest,
        filter,
        formats: TopicFormats {
            key: format,
            value: Format::Text,
        },
        is_download: true,
        time_limit: TIME_MAX,
    };
    let deadline = cluster.io.clock.monotonic().plus(TIME_MAX);
    let mut decoder = cluster.decoder(topic, search.formats, 2 * TIME_MAX);
    let mut finished = BTreeSet::new();
    loop {
        let page = cluster.messages(topic, &search).await?;
        let mut undecoded: UndecodedPayloads = page.undecoded;
        for message in &page.messages {
            let mut record = message.view(&topic.name);
            decoder.decode_part(&mut record, RecordPart::Key, &mut undecoded).await;
            let has_versions = occurrences.add(&record);
            finished.extend((!has_versions).then_some(message.partition));
        }
        undecoded
            .first_reason
            .into_iter()
            .for_each(|reason| occurrences.add_undecoded(reason));
        let mut unread = match page.next {
            Some(Start::Before(offsets)) => offsets,
            _ => Default::default(),
        };
        unread.retain(|partition, _| !finished.contains(partition));
        let is_late = !unread.is_empty() && cluster.io.clock.monotonic() >= deadline;
        if is_late || page.has_dropped_messages || !page.failures.is_empty() || page.first_omitted_partition.is_some() {
            return Err(Failure::unavailable(
                "The search for the key is incomplete, so no tombstone was sent. Enter its partition, or use klamm produce --tombstone.",
            ));
        }
        if unread.is_empty() {
            return occurrences.finish().map_err(explain);
        }
        search.start = Start::Before(unread);
    }
}

fn explain(reason: NoSingleKey) -> Failure {
    Failure::invalid(match reason {
        NoSingleKey::Absent => "No record has this key, so no tombstone was sent.".to_owned(),
        NoSingleKey::Several => {
            "Different keys match, so no tombstone was sent. Select the key's format or its Protobuf message."
                .to_owned()
        }
        NoSingleKey::Undecoded(reason) => format!("No tombstone was sent, because a key cannot be decoded. {reason}"),
    })
}

const TIME_MAX: Duration = Duration::from_secs(5);
