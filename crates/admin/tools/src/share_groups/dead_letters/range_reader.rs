//! Reads a range of one partition, either sequentially or at selected offsets.

use std::time::Duration;

use klamm_client::{Client, ClientError, ConsumedRecord, ConsumerConfig, PartitionConsumer, StartOffset};
use klamm_protocol::ApiKey;
use klamm_types::TopicPartition;

/// A sequential reader of an offset range. It holds at most one fetch in memory.
#[derive(Debug)]
pub(super) struct RangeReader {
    client: Client,
    consumer: PartitionConsumer,
    partition: TopicPartition,
    position: i64,
    end: i64,
}

/// Looks up records of a partition by offset. Offsets must be requested in ascending order.
#[derive(Debug)]
pub(super) struct OriginalRecords {
    start: i64,
    reader: RangeReader,
    fetched: Vec<ConsumedRecord>,
}

impl RangeReader {
    pub(super) fn new(client: &Client, partition: &TopicPartition, start: i64, end: i64) -> Self {
        let config = ConsumerConfig {
            // Skip records that retention deletes in the meantime.
            reset: StartOffset::Earliest,
            ..Default::default()
        };
        let mut consumer = PartitionConsumer::new(client.clone(), config);
        consumer.assign(partition.clone(), StartOffset::At(start));
        Self {
            client: client.clone(),
            consumer,
            partition: partition.clone(),
            position: start,
            end,
        }
    }

    pub(super) fn partition(&self) -> &TopicPartition {
        &self.partition
    }

    /// Returns the offset before which everything has been read.
    pub(super) fn position(&self) -> i64 {
        self.position
    }

    /// Returns the next records, or an empty list at the end of the range.
    pub(super) async fn next(&mut self) -> Result<Vec<ConsumedRecord>, ClientError> {
        let mut retry = self.client.retry();
        while self.position < self.end {
            let mut records = self.consumer.poll(POLL_WAIT).await?;
            self.position = self.consumer.position(&self.partition).unwrap_or(self.position);
            records.retain(|record| record.offset < self.end);
            if !records.is_empty() {
                return Ok(records);
            }
            // Transaction markers advance the position without returning a record.
            if self.position < self.end {
                retry
                    .backoff_after(ClientError::RequestTimeout { api: ApiKey::Fetch })
                    .await?;
            }
        }
        Ok(Vec::new())
    }

    fn skip_to(&mut self, offset: i64) {
        if self.position < offset {
            self.consumer.assign(self.partition.clone(), StartOffset::At(offset));
            self.position = offset;
        }
    }
}

impl OriginalRecords {
    pub(super) fn new(client: &Client, partition: &TopicPartition, start: i64, end: i64) -> Self {
        Self {
            start,
            reader: RangeReader::new(client, partition, start, end),
            fetched: Vec::new(),
        }
    }

    /// Returns the record at `offset`, or `None` if it no longer exists.
    pub(super) async fn find(&mut self, offset: i64) -> Result<Option<&ConsumedRecord>, ClientError> {
        if offset < self.start {
            return Ok(None);
        }
        while self.fetched.last().is_none_or(|last| last.offset < offset) {
            self.reader.skip_to(offset);
            self.fetched = self.reader.next().await?;
            if self.fetched.is_empty() {
                return Ok(None);
            }
        }
        let found = self.fetched.binary_search_by_key(&offset, |record| record.offset);
        Ok(found.ok().and_then(|at| self.fetched.get(at)))
    }
}

const POLL_WAIT: Duration = Duration::from_secs(1);
