//! Reads `__klamm_mirror` incrementally.

use std::time::Duration;

use bytes::Bytes;
use klamm_channels::Cluster;
use klamm_client::{ClientError, IsolationLevel, LATEST_TIMESTAMP, LeaderCheck, fetched_bytes};
use klamm_io::Monotonic;
use klamm_mirror::{History, Record, RecordKey};
use klamm_records::{Batches, DecompressionLimits};
use klamm_types::{ErrorCode, LeaderEpoch, Uuid};

use super::history_topic::{self, Retry};
use super::{Store, error};

#[derive(Debug, Default)]
pub struct HistoryReader {
    history: History,
    topic_id: Uuid,
    next_offset: i64,
    /// The time at which the reader started at offset 0 or last reached the end.
    current_at: Monotonic,
}

impl HistoryReader {
    /// Reads all records that were committed before this call. A cancelled or failed call keeps its progress.
    pub async fn catch_up(&mut self, store: &Store) -> Result<&History, ClientError> {
        let mut retry = Retry::new(&store.cluster);
        while let Err(cause) = Box::pin(self.read_to_end(&store.cluster)).await {
            retry.backoff_after("read", cause).await?;
        }
        Ok(&self.history)
    }

    /// Returns the records that were read so far. They are complete only after a successful [`Self::catch_up`].
    pub fn history(&self) -> &History {
        &self.history
    }

    /// Returns the ID of the topic that was read, which is zero if it does not exist.
    pub(crate) fn topic_id(&self) -> Uuid {
        self.topic_id
    }

    pub(super) fn into_history(self) -> History {
        self.history
    }

    async fn read_to_end(&mut self, cluster: &Cluster) -> Result<(), ClientError> {
        cluster.prove_current(LeaderCheck::Lease).await?;
        let Some(partition) = history_topic::locate(cluster).await? else {
            *self = Self::default();
            return Ok(());
        };
        let now = cluster.now();
        let end_offset = partition.list_offset(LATEST_TIMESTAMP, LeaderEpoch::NONE).await?;
        let may_miss_tombstones = now.since(self.current_at) > IDLE_TIME_MAX;
        if partition.topic_id != self.topic_id || end_offset < self.next_offset || may_miss_tombstones {
            *self = Self {
                topic_id: partition.topic_id,
                current_at: now,
                ..Self::default()
            };
        }
        while self.next_offset < end_offset {
            let offset = self.next_offset;
            let data = partition
                .fetch(offset, FETCH_BYTES, IsolationLevel::ReadUncommitted)
                .await?;
            self.apply(fetched_bytes(&data))
                .map_err(|cause| error(ErrorCode::INVALID_RECORD, cause.to_string()))?;
            if self.next_offset == offset {
                return Err(ClientError::from_code(ErrorCode::OFFSET_NOT_AVAILABLE));
            }
        }
        self.current_at = now;
        Ok(())
    }

    fn apply(&mut self, batches: &[u8]) -> Result<(), Box<dyn std::error::Error>> {
        for batch in Batches::new(batches) {
            let batch = batch?;
            batch.verify_crc()?;
            let mut records = batch.records(&DecompressionLimits::default())?;
            while let Some(record) = records.next_record()? {
                // A later version may add other keys.
                if let Some(key) = record.key.and_then(RecordKey::decode) {
                    let value = record.value.map(Bytes::copy_from_slice);
                    self.history.apply(Record { key, value });
                }
                if self.history.size_bytes() > HISTORY_BYTES_MAX {
                    *self = Self::default();
                    return Err(
                        format!("its records exceed {HISTORY_BYTES_MAX} bytes; mirror fewer topics or groups").into(),
                    );
                }
            }
            self.next_offset = self.next_offset.max(batch.next_offset().0);
        }
        Ok(())
    }
}

const FETCH_BYTES: i32 = 1 << 20;
const HISTORY_BYTES_MAX: usize = 256 << 20;
/// A reader that has been idle for longer may have missed tombstones.
const IDLE_TIME_MAX: Duration = Duration::from_secs(history_topic::DELETE_RETENTION.as_secs() / 2);

#[cfg(test)]
mod tests {
    use klamm_mirror::{MirrorId, SyncedKind};
    use klamm_types::Timestamp;

    use super::*;

    #[test]
    fn records_are_split_into_batches_and_read_back() {
        let record = |name| Record::synced(MirrorId(1), SyncedKind::Group, name, &"x".repeat(150_000));
        let records = [
            record("a"),
            record("b"),
            record("c"),
            Record::tombstone(record("a").key),
        ];
        let mut rest = &records[..];
        let mut reader = HistoryReader::default();
        for remaining in [2, 0] {
            let mut batch = history_topic::take_batch(&mut rest, Timestamp(0));
            assert_eq!(rest.len(), remaining);
            reader.apply(&batch).unwrap();
            batch[1000] ^= 1;
            assert!(reader.apply(&batch).is_err());
        }
        assert!(
            reader
                .history
                .synced_names(MirrorId(1), SyncedKind::Group)
                .eq(["b", "c"])
        );
    }
}
