//! Restores the producer state of a log that has lost the snapshot at its first local segment (decision 22).

use std::sync::Arc;

use klamm_log::{LogView, SnapshotReplay};
use klamm_remote_metadata::{Coverage, PartitionSegments, RemoteSegment};
use klamm_replica::{PartitionError, TieredReplica};
use klamm_types::Offset;

use super::plan::lineage_of;
use crate::context::Context;
use crate::error::{Result, TieringError};
use crate::reading::download_state;
use crate::storage::BlockReader;

#[derive(Debug)]
pub(super) struct ProducerSource {
    /// The last segment that ends at or before the first local one, if the log has such a segment.
    base: Option<Arc<RemoteSegment>>,
    /// The remote records after `base`.
    parts: Vec<Coverage>,
}

impl ProducerSource {
    /// Returns `None` if the log needs no download, or the metadata lacks its last remote records.
    pub(super) fn find(log: &LogView, segments: &PartitionSegments) -> Option<Self> {
        if !log.needs_producers {
            return None;
        }
        let mut parts = Vec::from_iter(segments.chain(log.log_start_offset..log.local_start_offset, &lineage_of(log)));
        parts.last().filter(|last| last.offsets.end >= log.local_start_offset)?;
        let has_snapshot = |part: &Coverage| part.segment.next_offset() == part.offsets.end;
        let later = parts.split_off(parts.iter().rposition(has_snapshot).map_or(0, |index| index + 1));
        Some(Self {
            base: parts.pop().map(|part| part.segment),
            parts: later,
        })
    }

    pub(super) async fn restore(self, context: &Context, replica: TieredReplica, log: LogView) -> Result<()> {
        let partition = replica.0.name();
        tracing::info!(%partition, "downloading the lost producer snapshot from remote storage");
        let replay = match self.download(context, log).await {
            Err(error) if error.is_permanent() => {
                tracing::error!(
                    %partition, %error,
                    "cannot download the producer snapshot, so this replica may serve aborted records or accept duplicates; \
                     reassign the partition to replace it"
                );
                None
            }
            replay => Some(replay?),
        };
        Ok(context
            .io
            .disk_threads
            .run_blocking(move |blocking| replica.restore_producers(blocking, replay))
            .await?)
    }

    async fn download(self, context: &Context, log: LogView) -> Result<SnapshotReplay> {
        let replay = match self.base {
            Some(base) => {
                let state = download_state(context, base).await?;
                SnapshotReplay::new(log, state.next_offset, Some(&state.producers))
            }
            None => SnapshotReplay::new(log, Offset::ZERO, None),
        };
        let mut replay = replay.map_err(PartitionError::from)?;
        for part in self.parts {
            let reader = BlockReader::open(&context.storage, part.segment).await?;
            let mut offsets = part.offsets;
            while !offsets.is_empty()
                && let Some(block) = reader.load_from(offsets.start).await?
            {
                let added = replay.add_remote_batches(&block.bytes, offsets.end);
                added.map_err(|error| TieringError::corrupt(&reader.stored.key(), error))?;
                offsets.start = block.next_offset();
            }
        }
        Ok(replay)
    }
}
