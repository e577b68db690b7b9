//! Copies the segments of one partition to a restored topic.
//!
//! The batches keep their offsets and contents, but get the leader epoch 0: the new partition starts in that epoch, and a consumer
//! that has seen a higher one would ignore the partition's metadata. The indexes are rebuilt from the batches.

use std::sync::Arc;

use klamm_client::Client;
use klamm_log::SegmentIndexer;
use klamm_records::control::EndTransactionMarker;
use klamm_records::{Batch, BatchMut, Batches};
use klamm_remote_metadata::{
    Coverage, EpochStart, PartitionSegments, RemoteRecord, RemoteSegment, SegmentId, SegmentState,
};
use klamm_types::{LeaderEpoch, NodeId, Offset, Timestamp, TopicIdPartition, TopicName};

use super::history;
use super::provenance::copy_id;
use super::restore::RestoredPartition;
use crate::error::{Result, TieringError};
use crate::storage::{BlockReader, IndexKind, SegmentStorage, SegmentWriter, StoredSegment};

pub(super) struct PartitionCopy<'a> {
    pub(super) client: &'a Client,
    pub(super) source: &'a Arc<SegmentStorage>,
    pub(super) target: &'a Arc<SegmentStorage>,
    pub(super) topic: TopicName,
    pub(super) partition: TopicIdPartition,
}

/// The end of the segments that are copied.
struct Progress {
    log_start_offset: Offset,
    last: Arc<RemoteSegment>,
    /// The snapshot with the transactions that are open at the end.
    producers: Vec<u8>,
}

impl PartitionCopy<'_> {
    /// Copies `parts`, except for those that an interrupted restore has already added to `existing`.
    pub(super) async fn run(&self, parts: &[Coverage], existing: &PartitionSegments) -> Result<RestoredPartition> {
        let mut progress = None;
        if let (Some(first), Some(last)) = (existing.iter().next(), existing.iter().next_back()) {
            let stored = StoredSegment::open(self.target, last.clone()).await?;
            progress = Some(Progress {
                log_start_offset: first.start_offset,
                last: last.clone(),
                producers: stored.index(IndexKind::Producers).await?.to_vec(),
            });
        }
        for (index, part) in parts.iter().enumerate() {
            if progress
                .as_ref()
                .is_none_or(|done: &Progress| done.last.next_offset() < part.offsets.end)
            {
                let next_start = parts.get(index + 1).map(|next| next.offsets.start);
                progress = Some(self.copy_part(part, next_start, progress.as_ref()).await?);
            }
        }
        let uploaded_end = parts.last().map_or(Offset::ZERO, |last| last.offsets.end);
        let progress = progress.ok_or_else(|| TieringError::Config("The partition has no segments.".to_owned()))?;
        Ok(RestoredPartition {
            partition: self.partition.partition,
            offsets: progress.log_start_offset..uploaded_end,
            log_end_offset: progress.last.next_offset(),
            last_timestamp: progress.last.max_timestamp,
        })
    }

    /// Copies one segment. `next_start` is the first offset of the next one, up to which the copy extends over any gap.
    async fn copy_part(
        &self,
        part: &Coverage,
        next_start: Option<Offset>,
        before: Option<&Progress>,
    ) -> Result<Progress> {
        let reader = BlockReader::open(self.source, part.segment.clone()).await?;
        let mut start_offset = part.offsets.start;
        if before.is_none() && start_offset > part.segment.start_offset {
            // The log may start inside a batch.
            let block = reader.load_from(start_offset).await?;
            let first = block.and_then(|block| block.slice(part.offsets.clone(), 0, true));
            let first = first.and_then(|(bytes, _)| Some(Batch::parse(&bytes).ok()??.base_offset()));
            start_offset = start_offset.min(first.unwrap_or(start_offset));
        }
        let (topic, partition, id) = (self.topic.clone(), self.partition, self.client.io().random.uuid());
        let id = copy_id(part.segment.id.partition.topic_id, id);
        let id = SegmentId { topic, partition, id };
        let invalid = |error| TieringError::corrupt(&reader.stored.key(), error);
        let mut indexer =
            SegmentIndexer::new(start_offset, before.map(|before| &before.producers[..])).map_err(invalid)?;
        let mut writer = SegmentWriter::new(self.target, &id, start_offset)?;
        let written = async {
            let next_offset = copy_batches(&reader, part, next_start, &mut indexer, &mut writer).await?;
            let log_start_offset = before.map_or(start_offset, |before| before.log_start_offset);
            let (indexes, now) = (indexer.finish(log_start_offset), self.client.io().clock.wall());
            let mut segment = RemoteSegment {
                id,
                start_offset,
                end_offset: next_offset - 1,
                broker_id: NodeId::NONE,
                max_timestamp: Some(indexer.max_timestamp()).filter(|max| max.0 >= 0).unwrap_or(now),
                event_timestamp: now,
                epochs: vec![EpochStart {
                    epoch: EPOCH,
                    start_offset,
                }],
                size_bytes: indexer.size_bytes(),
                custom_metadata: None,
                state: SegmentState::CopyStarted,
                is_txn_index_empty: indexes.transactions.is_empty(),
            };
            let (started, producers) = (RemoteRecord::Segment(segment.clone()), indexes.producers.clone());
            segment.custom_metadata = writer.finish(&segment, indexes).await?;
            let finished = RemoteRecord::update(&segment, SegmentState::CopyFinished, NodeId::NONE, now);
            history::append(self.client, &[started, finished]).await?;
            Ok(Progress {
                log_start_offset,
                last: Arc::new(segment),
                producers,
            })
        };
        let written: Result<Progress> = written.await;
        if written.is_err() {
            writer.abort().await;
        }
        written
    }
}

/// Writes the batches of `part`, and returns the offset after the copy.
async fn copy_batches(
    reader: &BlockReader,
    part: &Coverage,
    next_start: Option<Offset>,
    indexer: &mut SegmentIndexer,
    writer: &mut SegmentWriter<'_>,
) -> Result<Offset> {
    let invalid = |reason: String| TieringError::corrupt(&reader.stored.key(), reason);
    let mut offsets = part.offsets.clone();
    while !offsets.is_empty() {
        let block = writer.while_uploading(reader.load_from(offsets.start)).await??;
        let Some((bytes, next_offset)) = block.and_then(|block| block.slice(offsets.clone(), u32::MAX, true)) else {
            break;
        };
        writer
            .write(rewrite(bytes.to_vec(), None, indexer).map_err(invalid)?)
            .await?;
        offsets.start = next_offset;
    }
    let mut end = offsets.end;
    if next_start == Some(end) {
        return Ok(end);
    }
    // The markers of these transactions were not uploaded, so their outcome is unknown. Aborting them is the only choice that
    // cannot show aborted records to a read_committed consumer.
    let marker = EndTransactionMarker {
        is_commit: false,
        coordinator_epoch: i32::MAX,
    };
    for (producer_id, producer_epoch) in indexer.open_transactions() {
        if next_start == Some(end) {
            return Err(invalid(
                "the gap after it is too small for the markers of its open transactions".to_owned(),
            ));
        }
        let batch = marker.batch(producer_id, producer_epoch, indexer.max_timestamp().max(Timestamp(0)));
        let batch = batch.map_err(|error| invalid(error.to_string()))?;
        writer
            .write(rewrite(batch, Some(end), indexer).map_err(invalid)?)
            .await?;
        end += 1;
    }
    Ok(next_start.unwrap_or(end))
}

/// Sets the leader epoch of the batches, and the base offset if one is given. Adds the batches to `indexer`.
fn rewrite(
    mut bytes: Vec<u8>,
    base_offset: Option<Offset>,
    indexer: &mut SegmentIndexer,
) -> std::result::Result<Vec<u8>, String> {
    let headers: Vec<_> = Batches::new(&bytes)
        .flatten()
        .map(|batch| (batch.size_bytes(), batch.magic()))
        .collect();
    let mut position = 0;
    for (size, magic) in headers {
        // The old message formats have no leader epoch.
        if let (2, Ok(Some(mut batch))) = (magic, BatchMut::parse(&mut bytes[position..position + size])) {
            batch.set_leader_epoch(EPOCH);
            base_offset.into_iter().for_each(|offset| batch.set_base_offset(offset));
        }
        position += size;
    }
    let indexed = Batches::new(&bytes).flatten().try_for_each(|batch| indexer.add(&batch));
    indexed.map(|()| bytes).map_err(|error| error.to_string())
}

const EPOCH: LeaderEpoch = LeaderEpoch(0);
