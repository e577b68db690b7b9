//! Derives the indexes of consecutive segments from their batches alone, for a restore from remote storage.

use klamm_records::Batch;
use klamm_types::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, Timestamp};

use super::recovery::replay;
use crate::error::{LogError, Result};
use crate::index_builder::IndexBuilder;
use crate::leader_epochs::{self, EpochEntry};
use crate::producer_snapshot::{self, ProducerEntry};
use crate::producer_states::{ProducerStates, Producers};
use crate::segment_indexes::SegmentIndexes;
use crate::transaction_index::{self, AbortedTxn};

/// Indexes one segment. Its snapshot has only the producers with an open transaction, because a restored topic is in another
/// cluster, which assigns the same producer IDs to other producers.
#[derive(Debug)]
pub struct SegmentIndexer {
    builder: IndexBuilder,
    producers: ProducerStates,
    aborted: Vec<AbortedTxn>,
    size_bytes: u32,
}

impl SegmentIndexer {
    /// Starts a segment. `producers` is the snapshot of the previous segment, if there is one.
    pub fn new(base_offset: Offset, producers: Option<&[u8]>) -> Result<Self> {
        let entries = producers.map(producer_snapshot::parse).transpose();
        let entries = entries.map_err(LogError::CorruptRecord)?.unwrap_or_default();
        let mut producers = ProducerStates::new(base_offset);
        producers.load(base_offset, &entries, &Producers::default(), Timestamp(0), i64::MAX);
        Ok(Self {
            builder: IndexBuilder::new(base_offset, INDEX_INTERVAL_BYTES),
            producers,
            aborted: Vec::new(),
            size_bytes: 0,
        })
    }

    pub fn add(&mut self, batch: &Batch<'_>) -> Result<()> {
        self.builder.add(self.size_bytes, batch.header());
        self.size_bytes += batch.size_bytes() as u32;
        if batch.is_transactional() {
            self.aborted.extend(replay(&mut self.producers, batch)?);
            self.producers.remove_completed_txns_before(batch.next_offset());
        }
        Ok(())
    }

    pub fn size_bytes(&self) -> u32 {
        self.size_bytes
    }

    /// Returns the largest timestamp so far, or -1 if no record has a timestamp.
    pub fn max_timestamp(&self) -> Timestamp {
        self.builder.max.timestamp
    }

    /// Returns the producers whose transaction has no marker yet.
    pub fn open_transactions(&self) -> Vec<(ProducerId, ProducerEpoch)> {
        let entries = self.open_entries().into_iter();
        entries.map(|entry| (entry.producer_id, entry.producer_epoch)).collect()
    }

    /// Returns the indexes for a log that starts at `log_start_offset` and has only the leader epoch 0.
    pub fn finish(&self, log_start_offset: Offset) -> SegmentIndexes {
        let (offsets, times) = self.builder.to_bytes();
        SegmentIndexes {
            offsets,
            times,
            producers: producer_snapshot::encode(&self.open_entries()),
            epochs: leader_epochs::format(&[EpochEntry {
                epoch: LeaderEpoch(0),
                start_offset: log_start_offset,
            }]),
            transactions: transaction_index::encode(&self.aborted),
        }
    }

    fn open_entries(&self) -> Vec<ProducerEntry> {
        let mut entries = self.producers.to_snapshot();
        entries.retain(|entry| entry.current_txn_first_offset >= Offset::ZERO);
        entries
    }
}

/// The default of `index.interval.bytes`.
const INDEX_INTERVAL_BYTES: u32 = 4096;
