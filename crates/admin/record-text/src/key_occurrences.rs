//! Collects the tombstones that delete a key. Compaction compares the bytes of keys within one partition, so each stored form
//! of the key needs a tombstone in each partition that has it.

use std::collections::{BTreeMap, BTreeSet};

use klamm_registry_client::RecordPart;

use crate::{DecodedPayload, RecordFilter, RecordView, SearchScope};

pub struct KeyOccurrences {
    filter: RecordFilter,
    /// The only Protobuf message to accept, or `None` for all.
    message: Option<String>,
    found: BTreeMap<Reading, BTreeSet<StoredKey>>,
    /// The reason why a key of the topic could not be decoded.
    undecoded: Option<String>,
    /// A matching key with a schema.
    example: Option<DecodedPayload>,
    /// The keys that lack members of the wanted one, with their content. They match if those members have their defaults.
    shorter: BTreeMap<StoredKey, String>,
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
    /// `key` is the text that the user has typed, or `None` if the caller compares exact bytes.
    pub fn new(key: Option<&str>, message: Option<&str>) -> Self {
        Self {
            filter: RecordFilter::new(key.unwrap_or_default(), "", SearchScope::Keys),
            message: message.map(|name| name.trim_start_matches('.').to_owned()),
            found: BTreeMap::new(),
            undecoded: None,
            example: None,
            shorter: BTreeMap::new(),
        }
    }

    /// Adds a record that [`RecordFilter::for_key_versions`] accepts, with its key decoded. Returns whether it can have other stored forms.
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
        let stored = StoredKey {
            partition: record.partition,
            bytes,
            schema_header: record.schema_header(RecordPart::Key).map(<[u8]>::to_vec),
        };
        match decoded.filter(|_| has_versions) {
            Some(decoded) if !self.filter.accepts_key(&record.key) => {
                drop(self.shorter.insert(stored, decoded.to_text()))
            }
            decoded => {
                self.example = self
                    .example
                    .take()
                    .or_else(|| decoded.map(|decoded| (**decoded).clone()));
                self.found.entry(reading).or_default().insert(stored);
            }
        }
        has_versions
    }

    pub fn add_undecoded(&mut self, reason: String) {
        self.undecoded.get_or_insert(reason);
    }

    /// Returns at least one stored key.
    pub fn finish(mut self) -> Result<Vec<StoredKey>, NoSingleKey> {
        if let Some((example, keys)) = self.example.as_ref().zip(self.found.values_mut().next()) {
            let is_same = |(_, json): &(StoredKey, String)| example.normalize(json).as_ref() == Some(&example.content);
            keys.extend(self.shorter.into_iter().filter(is_same).map(|(key, _)| key));
        }
        match (self.found.pop_first(), self.undecoded) {
            _ if !self.found.is_empty() => Err(NoSingleKey::Several),
            // Binary keys, such as large numbers, can look like a schema ID.
            (Some((Reading::Bytes(_), keys)), _) | (Some((_, keys)), None) => Ok(Vec::from_iter(keys)),
            (_, Some(reason)) => Err(NoSingleKey::Undecoded(reason)),
            (None, None) => Err(NoSingleKey::Absent),
        }
    }
}
