//! Translates an exported offset into the log that the partition has now.
//!
//! A group must not skip a record that it has not read. It can have read only records that the exported topic had at the
//! time of the export, so an offset is lowered to the end of those records. It is never raised above an existing record.
//! Timestamps can only lower an offset, because producers may backdate records. Skipping any record also requires a
//! [`Fingerprint`] or the operator's statement.

use std::collections::{BTreeMap, BTreeSet};

use klamm_client::{ClientError, EARLIEST_TIMESTAMP, LATEST_TIMESTAMP, ListedOffset, ListedOffsets};
use klamm_types::{ErrorCode, TopicPartition};

use super::file::Backup;
use super::fingerprints::{Checksums, Fingerprint, read_checksums};
use super::import::Importer;
use super::inventory::{Origin, list_offsets, list_offsets_at, unfinished_restore};
use super::topics::PartitionCounts;

pub(super) struct OffsetTranslator<'a> {
    importer: &'a Importer,
    planned: &'a PartitionCounts,
    starts: ListedOffsets,
    ends: ListedOffsets,
    /// The first record of each partition with a timestamp after the export, or `None` if the file has no export time.
    newer: Option<ListedOffsets>,
    backup: &'a Backup,
    fingerprints: BTreeMap<TopicPartition, &'a Fingerprint>,
    /// The record that each partition now has at the timestamp of its fingerprint.
    at_fingerprints: ListedOffsets,
    /// The checksums of those records, where they have the position of a fingerprint with a checksum.
    checksums: Checksums,
}

/// The offset to commit, and a description of that position if the exported offset does not apply.
pub(super) type Translation = (i64, Option<&'static str>);

/// The offsets of a partition that existed before the import.
#[derive(Clone, Copy)]
struct LogOffsets {
    start: i64,
    end: i64,
    /// The offset of the first record that is newer than the export, or `end` if there is none. `None` without an export time.
    first_newer: Option<i64>,
}

impl<'a> OffsetTranslator<'a> {
    /// Reads the offsets of the partitions. `planned` has the partition counts after the import of the topics.
    pub(super) async fn read(
        importer: &'a Importer,
        backup: &'a Backup,
        planned: &'a PartitionCounts,
    ) -> Result<Self, ClientError> {
        let mut wanted = BTreeSet::new();
        for entry in backup.offsets.iter().filter(|_| !importer.options.keeps_exact_offsets) {
            let topic = importer.inventory.topics.get(&entry.topic);
            let count = topic
                .filter(|topic| topic.origin != Origin::Restoring)
                .map_or(0, |topic| topic.partitions);
            let indexes = entry.partitions.keys().filter(|index| **index < count);
            wanted.extend(indexes.map(|index| TopicPartition::new(&entry.topic, *index)));
        }
        let mut fingerprints = BTreeMap::new();
        let mut queries = Vec::new();
        for fingerprint in &backup.fingerprints {
            let partition = fingerprint.topic_partition();
            if wanted.contains(&partition) && !importer.options.assumes_same_records {
                queries.push((partition.clone(), fingerprint.timestamp.max(0)));
                fingerprints.insert(partition, fingerprint);
            }
        }
        let admin = &importer.admin;
        let at_fingerprints = list_offsets_at(admin, &queries).await?;
        let mut comparable = Vec::new();
        for (partition, fingerprint) in &fingerprints {
            let is_found =
                find_listed(&at_fingerprints, partition).is_ok_and(|found| fingerprint.has_position_of(&found));
            comparable.extend((is_found && fingerprint.checksum.is_some()).then_some(*fingerprint));
        }
        Ok(Self {
            importer,
            planned,
            starts: list_offsets(admin, &wanted, EARLIEST_TIMESTAMP).await?,
            // The ends are read before the newer records, so that a record that arrives in between is not taken for an old one.
            ends: list_offsets(admin, &wanted, LATEST_TIMESTAMP).await?,
            newer: match backup.first_timestamp_after_export() {
                Some(timestamp) => Some(list_offsets(admin, &wanted, timestamp).await?),
                None => None,
            },
            backup,
            fingerprints,
            at_fingerprints,
            checksums: read_checksums(admin, comparable).await,
        })
    }

    /// Translates one offset. Returns `None` if the records before it cannot be verified. The error is the reason why it cannot be
    /// imported now.
    pub(super) fn translate(&self, partition: &TopicPartition, offset: i64) -> Result<Option<Translation>, String> {
        let name = partition.topic.as_str();
        let index = partition.partition.0;
        let topic = self.importer.inventory.topics.get(name);
        if topic.is_some_and(|topic| topic.origin == Origin::Restoring) {
            return Err(unfinished_restore(name));
        }
        let existing = topic.filter(|topic| index < topic.partitions);
        if existing.is_none() && self.planned.get(name).is_none_or(|count| index >= *count) {
            return Err(format!("{partition} does not exist"));
        }
        if self.importer.options.keeps_exact_offsets {
            return Ok(Some((offset, None)));
        }
        let (limit, position) = match existing {
            Some(topic) => {
                let log = self.log_offsets(partition)?;
                let (limit, position) = offset_limit(&topic.origin, index, log, offset);
                if limit.min(offset) <= log.start || self.importer.options.assumes_same_records {
                    (limit, position)
                } else {
                    match self.verified_end(partition, &topic.origin, log.start)? {
                        Some(end) if end < limit => (end, VERIFIED_END),
                        Some(_) => (limit, position),
                        // A fingerprint verifies no record after its own, so a deleted one could not have allowed more.
                        None if self.is_fingerprint_deleted(partition, log.start) => (log.start, START),
                        None => return Ok(None),
                    }
                }
            }
            None => (0, START),
        };
        // An offset of another log may also be below the start, where `auto.offset.reset` would decide.
        let is_replaced = limit < offset || position == START && limit != offset;
        Ok(Some(if is_replaced {
            (limit, Some(position))
        } else {
            (offset, None)
        }))
    }

    /// Returns the offset up to which the partition has the exported log, or `None` if there is no evidence of that.
    fn verified_end(&self, partition: &TopicPartition, origin: &Origin, start: i64) -> Result<Option<i64>, String> {
        let Some(fingerprint) = self.fingerprints.get(partition) else {
            return Ok(None);
        };
        if let Origin::Restored { ends, sources } = origin
            && self.backup.topic_id(partition.topic.as_str()).is_some()
        {
            let end = ends.get(&partition.partition.0).copied().unwrap_or(0);
            let Some(source) = sources.get(&partition.partition.0) else {
                return Ok(None);
            };
            // If the bucket had only one lineage, it is the one that the exported log had uploaded to.
            let uploaded_end = fingerprint
                .uploaded_end
                .filter(|end| *end > start && !source.has_other_lineages);
            if (start..end).contains(&fingerprint.offset) {
                let is_same = self.find_record(partition, fingerprint)?.is_some();
                return Ok(is_same.then_some(uploaded_end.unwrap_or(0).max(fingerprint.offset + 1)));
            }
            // Within one log, a later record has at least the epoch of an earlier one.
            let is_replaced = fingerprint.offset >= end && (0..source.last_epoch).contains(&fingerprint.leader_epoch);
            return Ok(uploaded_end.filter(|_| !is_replaced));
        }
        let found = self.find_record(partition, fingerprint)?;
        let same = found.filter(|found| found.leader_epoch == fingerprint.leader_epoch);
        Ok(same.map(|found| found.offset.saturating_add(1)))
    }

    /// Returns the partition's record that has the position and the checksum of the fingerprint, in any leader epoch.
    fn find_record(
        &self,
        partition: &TopicPartition,
        fingerprint: &Fingerprint,
    ) -> Result<Option<ListedOffset>, String> {
        let found = find_listed(&self.at_fingerprints, partition)?;
        if found.offset < 0 || !fingerprint.has_position_of(&found) {
            return Ok(None);
        }
        match self.checksums.get(partition) {
            _ if fingerprint.checksum.is_none() => Ok(Some(found)),
            Some(Ok(checksum)) => Ok((*checksum == fingerprint.checksum).then_some(found)),
            Some(Err(error)) => Err(format!("cannot read a record of {partition}: {error}")),
            None => Err(format!(
                "cannot read a record of {partition}, because an earlier fetch timed out"
            )),
        }
    }

    fn is_fingerprint_deleted(&self, partition: &TopicPartition, start: i64) -> bool {
        let fingerprint = self.fingerprints.get(partition);
        fingerprint.is_some_and(|fingerprint| fingerprint.offset < start)
    }

    fn log_offsets(&self, partition: &TopicPartition) -> Result<LogOffsets, String> {
        let find = |listed: &ListedOffsets| find_listed(listed, partition).map(|found| found.offset);
        let start = find(&self.starts)?;
        let end = find(&self.ends)?;
        let newer = self.newer.as_ref().map(find).transpose()?;
        let first_newer = newer.map(|offset| if offset < 0 { end } else { offset });
        Ok(LogOffsets {
            start,
            end,
            first_newer,
        })
    }
}

fn find_listed(listed: &ListedOffsets, partition: &TopicPartition) -> Result<ListedOffset, String> {
    match listed.get(partition) {
        Some(Ok(found)) => Ok(*found),
        Some(Err(ErrorCode::LEADER_NOT_AVAILABLE)) => Err(format!("{partition} has no leader")),
        Some(Err(code)) => Err(format!("cannot read the offsets of {partition}: {code}")),
        None => Err(format!("the leader of {partition} did not report its offsets")),
    }
}

/// Returns the end of the records that the group can have read, with its description.
fn offset_limit(origin: &Origin, partition: i32, log: LogOffsets, offset: i64) -> (i64, &'static str) {
    let older_end = log.first_newer.unwrap_or(log.end);
    match origin {
        Origin::Restored { ends, .. } => match ends.get(&partition).copied().unwrap_or(0) {
            end if end < log.start => (log.start, START),
            end if end <= older_end => (end, RESTORED_END),
            _ => (older_end, OLDER_END),
        },
        // A topic keeps its ID when it loses records with a disk or an offline backup, and new records then reuse the offsets.
        Origin::Original if log.first_newer.is_some() => (older_end, OLDER_END),
        Origin::Original | Origin::Unknown if offset <= log.end => (older_end, OLDER_END),
        Origin::Original | Origin::Unknown | Origin::Recreated | Origin::Restoring => (log.start, START),
    }
}

const START: &str = "the start of the partition";
const RESTORED_END: &str = "the end of the restored records";
pub(super) const VERIFIED_END: &str = "the end of the verified records";
const OLDER_END: &str = "the end of the records from before the export";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_offset_is_limited_to_the_records_that_the_group_can_have_read() {
        let check = |origin: Origin, first_newer, offset, expected| {
            let log = LogOffsets {
                start: 10,
                end: 100,
                first_newer,
            };
            assert_eq!(
                offset_limit(&origin, 0, log, offset),
                expected,
                "{origin:?} {first_newer:?} {offset}"
            );
        };
        let restored = |partition| Origin::Restored {
            ends: [(partition, 45)].into(),
            sources: BTreeMap::new(),
        };
        check(restored(0), Some(100), 50, (45, RESTORED_END));
        check(restored(0), None, 500, (45, RESTORED_END));
        check(restored(0), Some(20), 50, (20, OLDER_END));
        check(restored(1), Some(100), 50, (10, START));
        check(Origin::Recreated, Some(100), 50, (10, START));
        check(Origin::Original, Some(30), 50, (30, OLDER_END));
        check(Origin::Original, Some(100), 500, (100, OLDER_END));
        check(Origin::Original, None, 500, (10, START));
        check(Origin::Unknown, Some(10), 50, (10, OLDER_END));
        check(Origin::Unknown, None, 50, (100, OLDER_END));
        check(Origin::Unknown, Some(100), 500, (10, START));
    }
}
