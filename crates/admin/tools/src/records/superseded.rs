//! Keeps `klamm produce --from-segment` from overwriting newer values in a compacted topic with the file's older ones.

use std::cmp::Ordering;
use std::collections::HashMap;

use bytes::Bytes;
use klamm_client::{Client, ConsumedRecord, IsolationLevel};
use klamm_types::TopicPartition;

use super::scan::Scan;
use super::segment_file::{Choice, SegmentFile, StoredRecord};
use super::selection::list_ranges;
use crate::failure::{Failure, bail};
use crate::terminal::Terminal;

/// The file's last record of each key.
pub(super) struct LastRecords(HashMap<Bytes, LastRecord>);

struct LastRecord {
    epoch: i32,
    offset: i64,
    timestamp: i64,
    value_checksum: Option<u32>,
    is_needed: Option<bool>,
}

impl LastRecords {
    /// Compares the file with the topic's `partitions`. `undated` decides for a key whose order is unknown.
    pub(super) async fn find(
        file: &mut SegmentFile,
        client: &Client,
        partitions: &[TopicPartition],
        undated: Option<Choice>,
        terminal: &mut Terminal<'_>,
    ) -> Result<Self, Failure> {
        let mut keys = HashMap::new();
        while let Some(records) = file.next_batch("")? {
            keys.extend(records.into_iter().filter_map(LastRecord::with_key));
        }
        file.rewind();
        let origin = file.partition();
        let ranges = list_ranges(client, partitions, IsolationLevel::ReadUncommitted).await?;
        let mut scan = Scan::new(client, &ranges, IsolationLevel::ReadCommitted, terminal);
        while let Some(records) = scan.next(terminal).await? {
            for record in records {
                if let Some(last) = record.key.as_ref().and_then(|key| keys.get_mut(key)) {
                    let is_needed = last.is_later_than(&record, origin.as_ref() == Some(&record.partition));
                    last.is_needed = is_needed.or(undated.map(|choice| choice == Choice::Include));
                }
            }
        }
        let unknown = keys.values().filter(|last| last.is_needed.is_none());
        if let Some(offset) = unknown.map(|last| last.offset).min() {
            bail!(
                "No records were sent, because the topic has another value for the key at offset {offset} of the file, and \
                 their offsets and timestamps do not show which is newer. Pass --undated include or --undated omit."
            );
        }
        Ok(Self(keys))
    }

    /// Returns whether the file or the topic has a later record of the same key.
    pub(super) fn is_superseded(&self, stored: &StoredRecord) -> bool {
        let last = stored.record.key.as_ref().and_then(|key| self.0.get(key));
        last.is_some_and(|last| last.offset != stored.offset || last.is_needed == Some(false))
    }
}

impl LastRecord {
    fn with_key(stored: StoredRecord) -> Option<(Bytes, Self)> {
        let last = Self {
            epoch: stored.epoch,
            offset: stored.offset,
            timestamp: stored.record.timestamp.unwrap_or(-1),
            value_checksum: stored.record.value.as_deref().map(crc_fast::crc32_iscsi),
            is_needed: Some(true),
        };
        Some((stored.record.key?, last))
    }

    /// Returns `None` if the order is unknown. Neither sign is enough alone, because producers choose the timestamps, and an
    /// earlier replay gives old records new offsets.
    fn is_later_than(&self, current: &ConsumedRecord, is_same_partition: bool) -> Option<bool> {
        let time = self.timestamp.cmp(&current.timestamp);
        if time.is_eq() && self.value_checksum == current.value.as_deref().map(crc_fast::crc32_iscsi) {
            return Some(false);
        }
        let position = if is_same_partition {
            (self.epoch, self.offset).cmp(&(current.leader_epoch, current.offset))
        } else {
            Ordering::Equal
        };
        (time != position.reverse()).then(|| time.then(position).is_gt())
    }
}
