//! Applies the batches of `_schemas` to the registry's state, and discards the changes that another record overtook.

use std::collections::BTreeSet;
use std::time::Duration;

use klamm_io::{Clock, Monotonic};
use klamm_records::registry::Stamp;
use klamm_records::{Batch, DecompressionLimits, RecordError};
use klamm_registry::{Record, RegistryState};
use klamm_types::{LeaderEpoch, ProducerId, Sequence, Uuid};

/// The result of reading the topic from its start.
pub(crate) struct Replay {
    pub(crate) state: RegistryState,
    pub(crate) tail: Tail,
    /// Whether a record had a value. Otherwise the deletion of the topic loses no data.
    pub(crate) has_values: bool,
    /// The keys whose latest record was discarded. Compaction would keep that record and remove the valid one.
    pub(crate) overtaken_keys: BTreeSet<Vec<u8>>,
    /// The unenforced settings that were logged, with their subjects.
    warned_settings: BTreeSet<String>,
    /// The ID of this node's writer.
    writer: u64,
}

/// The end of the replayed log.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Tail {
    /// `None` if the topic does not exist.
    pub(crate) topic_id: Option<Uuid>,
    /// The number of replays that this node has published, including this one. It is 0 while this one is loading.
    pub(crate) load_count: u64,
    /// The time at which this replay was published.
    pub(crate) loaded_at: Monotonic,
    pub(crate) end_offset: i64,
    /// Whether batches were removed before this node read them.
    pub(crate) has_gaps: bool,
    /// The leader epoch of the last batch.
    pub(crate) batch_epoch: LeaderEpoch,
    /// The epoch of the latest leader whose log is known to contain the replayed records.
    pub(crate) verified_epoch: LeaderEpoch,
    pub(crate) next_sequence: Sequence,
    pub(crate) last_batch: BatchKind,
    /// The latest change of this node that took effect.
    pub(crate) confirmed: Option<Stamp>,
    /// The time at which this node applied the last batch.
    pub(crate) applied_at: Monotonic,
    /// The end of the backoff after another producer's last batch, or `None` if the log has no such batch.
    pub(crate) foreign_backoff_end: Option<Monotonic>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BatchKind {
    /// A batch of another producer, or the start of the log. Only a claim may follow it.
    Foreign,
    OwnClaim,
    PeerClaim,
    Change,
}

impl Tail {
    /// Returns whether another producer has just overtaken any change that a node has in flight. A Kafka leader would still
    /// append that change, until a claim takes its sequence number.
    pub(crate) fn needs_fence(&self, now: Monotonic) -> bool {
        self.last_batch == BatchKind::Foreign
            && self.next_sequence != Sequence(0)
            && self.foreign_backoff_end.is_some_and(|end| now < end)
    }
}

impl Replay {
    pub(crate) fn new(topic_id: Option<Uuid>, writer: u64) -> Self {
        Self {
            state: RegistryState::default(),
            tail: Tail {
                topic_id,
                load_count: 0,
                loaded_at: Monotonic::default(),
                end_offset: 0,
                has_gaps: false,
                batch_epoch: LeaderEpoch::NONE,
                verified_epoch: LeaderEpoch::NONE,
                next_sequence: Sequence(0),
                last_batch: BatchKind::Foreign,
                confirmed: None,
                applied_at: Monotonic::default(),
                foreign_backoff_end: None,
            },
            has_values: false,
            overtaken_keys: BTreeSet::new(),
            warned_settings: BTreeSet::new(),
            writer,
        }
    }

    pub(crate) fn apply(&mut self, batch: &Batch<'_>, clock: &dyn Clock) {
        let stamp = self.apply_records(batch).unwrap_or_else(|error| {
            // The checksum is valid, so every replica has these bytes. The batch may contain any ID.
            let counted = self.state.apply(
                batch.last_offset().0,
                batch.max_timestamp().0,
                Some(UNKNOWN_SCHEMA_KEY),
                Some(&[]),
            );
            let problem = counted.err().map(|problem| problem.to_string());
            tracing::error!(%error, problem, "cannot decode a batch of the schema registry's topic");
            None
        });
        let own_stamp = stamp.filter(|stamp| stamp.writer == self.writer);
        let tail = &mut self.tail;
        tail.has_gaps |= batch.base_offset().0 > tail.end_offset;
        tail.end_offset = batch.next_offset().0;
        tail.batch_epoch = batch.leader_epoch();
        tail.applied_at = clock.monotonic();
        if batch.producer_id() != ProducerId::SCHEMA_REGISTRY {
            // Another host's clock matters only for the records that were written before the load.
            let age_ms = if tail.load_count == 0 {
                clock.wall().0.saturating_sub(batch.max_timestamp().0)
            } else {
                0
            };
            let age = Duration::from_millis(age_ms.try_into().unwrap_or(0));
            tail.foreign_backoff_end = Some(tail.applied_at.plus(FOREIGN_BACKOFF.saturating_sub(age)));
            tail.last_batch = BatchKind::Foreign;
            return;
        }
        tail.next_sequence = batch.last_sequence().plus(1);
        tail.last_batch = match (batch.last_offset_delta(), own_stamp) {
            (0, Some(_)) => BatchKind::OwnClaim,
            (0, None) => BatchKind::PeerClaim,
            _ => {
                tail.confirmed = own_stamp.or(tail.confirmed);
                BatchKind::Change
            }
        };
    }

    /// Returns the records that must be appended so that compaction preserves the current state.
    ///
    /// Unless `is_only_registry`, the tombstones that merely clean up are left out. They protect no schema, and under a Kafka
    /// leader they could follow a version that the other registry has just written under the same key.
    pub(crate) fn repairs(&self, is_only_registry: bool) -> Vec<Record> {
        let mut records = self.state.due_records();
        records.retain(|record| is_only_registry || record.value.is_some());
        records.extend(self.overtaken_keys.iter().flat_map(|key| self.state.restore(key)));
        records
    }

    /// Returns the stamp of the batch, unless the batch is foreign or was discarded.
    fn apply_records(&mut self, batch: &Batch<'_>) -> Result<Option<Stamp>, RecordError> {
        if batch.is_control() {
            return Ok(None);
        }
        // MirrorMaker's copy has the same headers at other offsets, but another producer. Klamm's mirror keeps the offsets,
        // so it must discard the same batches as its source.
        let is_stamped = (batch.producer_id().0 ^ ProducerId::SCHEMA_REGISTRY.0) & !MIRROR_TAG_MASK == 0;
        let mut valid_stamp = None;
        let mut records = batch.records(&DecompressionLimits::default())?;
        while let Some(record) = records.next_record()? {
            let stamp = Stamp::find(&record.headers).filter(|_| is_stamped);
            let key = record.key.unwrap_or_default();
            if batch.last_offset_delta() > 0 && stamp.is_some_and(|stamp| stamp.offset != batch.base_offset().0) {
                self.discard(key, record.value);
                continue;
            }
            valid_stamp = stamp;
            self.has_values |= record.value.is_some();
            self.overtaken_keys.remove(key);
            if let Err(problem) = self
                .state
                .apply(record.offset.0, record.timestamp.0, record.key, record.value)
            {
                let statistics = self.state.statistics();
                if statistics.unreadable_records + statistics.id_conflicts <= LOGGED_PROBLEMS_MAX {
                    tracing::error!(%problem, "the schema registry's topic has an invalid record");
                }
            }
            if let Some((subject, settings)) = self.state.find_unenforced_settings(key)
                && self.warned_settings.len() < LOGGED_PROBLEMS_MAX
                && self.warned_settings.insert(format!("{subject}{settings:?}"))
            {
                tracing::warn!(
                    ?subject,
                    ?settings,
                    "the schema registry stores these settings but does not enforce them"
                );
            }
        }
        Ok(valid_stamp)
    }

    fn discard(&mut self, key: &[u8], value: Option<&[u8]>) {
        if key != Record::noop().key {
            // Another registry applies the record, and may have served its ID.
            self.state.reserve(key, value);
            self.overtaken_keys.insert(key.to_vec());
        }
    }
}

/// The time without writes after a foreign record. A registry that has lost its group membership may still be writing.
pub(crate) const FOREIGN_BACKOFF: Duration = Duration::from_secs(3);
/// The bits of a producer ID that a mirror changes (decision 35).
const MIRROR_TAG_MASK: i64 = (1 << 62) - (1 << 40);
/// Stands in for the records of an undecodable batch.
const UNKNOWN_SCHEMA_KEY: &[u8] = br#"{"keytype":"SCHEMA"}"#;
const LOGGED_PROBLEMS_MAX: usize = 100;

#[cfg(test)]
mod tests {
    use klamm_io::SystemClock;
    use klamm_records::BatchMut;
    use klamm_types::Timestamp;

    use super::*;

    #[test]
    fn a_mirror_discards_the_same_batches_as_its_source() {
        let mirrored = ProducerId(ProducerId::SCHEMA_REGISTRY.0 ^ (0x20_0001 << 40));
        for (producer, offset, is_applied) in [(mirrored, 0, true), (mirrored, 5, false), (ProducerId(7), 5, true)] {
            let record = Record {
                key: br#"{"keytype":"MODE","magic":0}"#.to_vec(),
                value: Some(br#"{"mode":"READONLY"}"#.to_vec()),
            };
            let stamp = Stamp {
                writer: 1,
                number: 1,
                offset,
            };
            let mut bytes = crate::batch::encode(&[record, Record::noop()], stamp, Sequence(0), Timestamp(0));
            BatchMut::parse(&mut bytes).unwrap().unwrap().set_producer_id(producer);
            let mut replay = Replay::new(None, 2);
            replay.apply(&Batch::parse(&bytes).unwrap().unwrap(), &SystemClock::new());
            assert_eq!(replay.has_values, is_applied);
        }
    }
}
