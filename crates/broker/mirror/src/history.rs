//! The latest value of each key of `__klamm_mirror`.
//!
//! Values are parsed when they are read, so an unreadable one is an error for its own partition or object only.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::de::DeserializeOwned;

use crate::definition::MirrorId;
use crate::record::{CutoverPoint, Failure, Gap, HISTORY_TOPIC, PartitionKey, Progress, Record, RecordKey, SyncedKind};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct History {
    values: BTreeMap<RecordKey, Bytes>,
    size_bytes: usize,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PartitionHistory {
    /// The first copied offset of each leader epoch of the source.
    pub source_epochs: BTreeMap<i32, i64>,
    pub progress: Option<Progress>,
    /// The failures by the revision of the topic's entry in which they occurred.
    pub failures: BTreeMap<u32, Failure>,
    pub gaps: Vec<Gap>,
    /// The gaps that end at or before this offset are acknowledged.
    pub acknowledged_offset: Option<i64>,
    /// Whether the source may have compacted offsets before they were copied.
    pub has_holes: bool,
    /// Whether one of these holes may have been the marker of a copied transaction.
    pub may_lack_marker: bool,
    pub cutover: Option<CutoverPoint>,
}

impl History {
    pub fn apply(&mut self, record: Record) {
        let name_bytes = if let RecordKey::Synced(_, _, name) = &record.key {
            name.len()
        } else {
            0
        };
        let size = |value: &Bytes| size_of::<Record>() + name_bytes + value.len();
        self.size_bytes += record.value.as_ref().map_or(0, size);
        let previous = match record.value {
            Some(value) => self.values.insert(record.key, value),
            None => self.values.remove(&record.key),
        };
        self.size_bytes -= previous.as_ref().map_or(0, size);
    }

    /// Returns the approximate memory usage.
    pub fn size_bytes(&self) -> usize {
        self.size_bytes
    }

    pub fn keys(&self) -> impl Iterator<Item = &RecordKey> {
        self.values.keys()
    }

    pub fn contains(&self, key: &RecordKey) -> bool {
        self.values.contains_key(key)
    }

    /// Returns all records of a partition, or an error if one of them is unreadable.
    pub fn partition(&self, key: PartitionKey) -> Result<PartitionHistory, String> {
        let mut history = PartitionHistory {
            progress: self.get(&RecordKey::Progress(key))?,
            has_holes: self.values.contains_key(&RecordKey::Holes(key)),
            may_lack_marker: self.values.contains_key(&RecordKey::MarkerHole(key)),
            acknowledged_offset: self.get(&RecordKey::AcknowledgedGaps(key))?,
            cutover: self.cutover_point(key)?,
            ..Default::default()
        };
        let ranges = [
            RecordKey::SourceEpoch(key, i32::MIN)..=RecordKey::SourceEpoch(key, i32::MAX),
            RecordKey::Failure(key, 0)..=RecordKey::Failure(key, u32::MAX),
            RecordKey::Gap(key, i64::MIN)..=RecordKey::Gap(key, i64::MAX),
        ];
        for (key, value) in ranges.into_iter().flat_map(|range| self.values.range(range)) {
            match key {
                RecordKey::SourceEpoch(_, epoch) => {
                    history.source_epochs.insert(*epoch, parse(key, value)?);
                }
                RecordKey::Failure(_, revision) => {
                    history.failures.insert(*revision, parse(key, value)?);
                }
                _ => history.gaps.push(parse(key, value)?),
            }
        }
        Ok(history)
    }

    pub fn synced<T: DeserializeOwned>(
        &self,
        mirror: MirrorId,
        kind: SyncedKind,
        name: &str,
    ) -> Result<Option<T>, String> {
        self.get(&RecordKey::Synced(mirror, kind, name.to_owned()))
    }

    pub fn synced_names(&self, mirror: MirrorId, kind: SyncedKind) -> impl Iterator<Item = &str> {
        let following = self.values.range(RecordKey::Synced(mirror, kind, String::new())..);
        following.map_while(move |(key, _)| match key {
            RecordKey::Synced(owner, stored, name) if *owner == mirror && *stored == kind => Some(name.as_str()),
            _ => None,
        })
    }

    pub fn synced_records(&self, mirror: MirrorId, kind: SyncedKind) -> impl Iterator<Item = Record> {
        self.synced_names(mirror, kind).map(move |name| {
            let key = RecordKey::Synced(mirror, kind, name.to_owned());
            let value = self.values.get(&key).cloned();
            Record { key, value }
        })
    }

    /// Returns the point of the last attempt to promote, even if the delayed record of a cancelled one has followed it.
    fn cutover_point(&self, key: PartitionKey) -> Result<Option<CutoverPoint>, String> {
        let point: Option<CutoverPoint> = self.get(&RecordKey::Cutover(key))?;
        let Some(revision) = point.as_ref().and_then(|point| point.revision) else {
            return Ok(point);
        };
        let attempts = RecordKey::PromotionAttempt(key, revision)..=RecordKey::PromotionAttempt(key, u32::MAX);
        let last = self.values.range(attempts).next_back();
        last.map_or(Ok(point), |(key, value)| parse(key, value).map(Some))
    }

    fn get<T: DeserializeOwned>(&self, key: &RecordKey) -> Result<Option<T>, String> {
        self.values.get(key).map(|value| parse(key, value)).transpose()
    }
}

fn parse<T: DeserializeOwned>(key: &RecordKey, value: &[u8]) -> Result<T, String> {
    serde_json::from_slice(value).map_err(|error| {
        let key = key.encode();
        format!(
            "cannot parse the record {} of {HISTORY_TOPIC}: {error}",
            String::from_utf8_lossy(&key)
        )
    })
}
