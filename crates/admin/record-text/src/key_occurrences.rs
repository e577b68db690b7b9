//! Collects the tombstones that delete a key. Compaction compares the bytes of keys within one partition, so each stored form
//! of the key needs a tombstone in each partition that has it.

use std::collections::{BTreeMap, BTreeSet};

use klamm_registry_client::RecordPart;

use crate::RecordView;

#[derive(Default)]
pub struct KeyOccurrences {
    /// The only Protobuf message to accept, or `None` for all.
    message: Option<String>,
    found: BTreeMap<Reading, BTreeSet<StoredKey>>,
    /// The reason why a key of the topic could not be decoded.
    undecoded: Option<String>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub struct StoredKey {
    pub partition: i32,
    pub bytes: Vec<u8>,
    /// The value of the header that has the key's schema ID.
    pub schema_header: Option<Vec<u8>>,
}

#[derive(Debug, PartialEq, Eq)]
pub enum NoSingleKey {
    Absent,
    /// Different keys match, such as the text 42 and the number 42.
    Several,
    /// A key that could not be decoded, for this reason, may match.
    Undecoded(String),
}

/// The identity of a key. The versions of a schema encode the same key.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Reading {
    Bytes(Vec<u8>),
    /// The name of the Protobuf message or the Avro type.
    Schema(Option<String>),
}

impl KeyOccurrences {
    pub fn new(message: Option<&str>) -> Self {
        Self {
            message: message.map(|name| name.trim_start_matches('.').to_owned()),
            ..Self::default()
        }
    }

    /// Adds a record whose key matches, and is decoded if it has a schema. Returns whether it can have other stored forms.
    pub fn add(&mut self, record: &RecordView<'_>) -> bool {
        let bytes = record.key.bytes.unwrap_or_default().to_vec();
        let decoded = record.key.decoded.as_ref();
        let reading = match decoded.and_then(|decoded| decoded.schema.as_ref().zip(decoded.decoder.as_ref())) {
            None => Reading::Bytes(bytes.clone()),
            Some((link, _)) if self.message.is_some() && link.message != self.message => return true,
            Some((link, decoder)) => {
                Reading::Schema(link.message.clone().or(decoder.schema().name().map(String::from)))
            }
        };
        let has_versions = matches!(reading, Reading::Schema(_));
        self.found.entry(reading).or_default().insert(StoredKey {
            partition: record.partition,
            bytes,
            schema_header: record.schema_header(RecordPart::Key).map(<[u8]>::to_vec),
        });
        has_versions
    }

    pub fn add_undecoded(&mut self, reason: String) {
        self.undecoded.get_or_insert(reason);
    }

    /// Returns at least one stored key.
    pub fn finish(mut self) -> Result<Vec<StoredKey>, NoSingleKey> {
        match (self.found.pop_first(), self.undecoded) {
            _ if !self.found.is_empty() => Err(NoSingleKey::Several),
            // Binary keys, such as large numbers, can look like a schema ID.
            (Some((Reading::Bytes(_), keys)), _) | (Some((_, keys)), None) => Ok(Vec::from_iter(keys)),
            (_, Some(reason)) => Err(NoSingleKey::Undecoded(reason)),
            (None, None) => Err(NoSingleKey::Absent),
        }
    }
}
