//! Sends the records of `klamm copy`, and tracks the acknowledged prefix of each source partition.
//!
//! The producer keeps sending its buffer after a failed delivery. Therefore the buffer is small, and a record that might
//! exceed the destination's size limit is sent alone. Each broker has one request in flight: a second one could wait in the
//! socket of a throttled connection, survive a kill, and be stored after the newer records of the next run.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::pin::pin;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use klamm_client::{Client, ClientError, Delivery, Producer, ProducerRecord};
use tokio::task::coop::unconstrained;

use super::describe_rejection;
use crate::failure::{Failure, Outcome, bail};
use crate::terminal::{Terminal, printable};
use crate::verbs::Session;
use crate::{client_keys, producer_config};

/// The methods take `&self`, so that the command can commit while a send is blocked.
pub(super) struct CopySender {
    producer: Producer,
    progress: RefCell<Progress>,
}

/// The position of a record in the source topic.
#[derive(Clone, Copy)]
pub(super) struct SourceOffset {
    pub(super) partition: i32,
    pub(super) offset: i64,
}

#[derive(Clone, Copy)]
struct SentRecord {
    source: SourceOffset,
    size_bytes: usize,
}

#[derive(Default)]
struct Progress {
    /// The offset after the last record that was sent or filtered out, by source partition.
    positions: BTreeMap<i32, i64>,
    /// The records without a result, oldest first, by destination partition. The producer's buffer limits their number.
    pending: BTreeMap<Option<i32>, VecDeque<(SentRecord, Delivery)>>,
    /// The first record whose delivery has failed, by source partition.
    failures: BTreeMap<i32, (SentRecord, ClientError)>,
    delivered_count: u64,
    record_bytes_max: usize,
}

impl CopySender {
    pub(super) fn new(
        target: &Session,
        batch_bytes_max: Option<usize>,
        terminal: &mut Terminal<'_>,
    ) -> Result<Self, Failure> {
        client_keys::warn_about_tuning(&target.properties, terminal)?;
        let mut config = producer_config::from_properties(&target.properties)?;
        if config.acks == 0 {
            bail!("With acks=0, a lost record would count as copied. Remove that setting.");
        }
        config.in_flight_max = 1;
        if let Some(limit) = batch_bytes_max.filter(|_| !target.properties.contains("batch.size")) {
            config.batch_bytes = limit.saturating_sub(BATCH_HEADER_BYTES).min(DEFAULT_BATCH_BYTES);
        }
        if target.properties.get("buffer.memory").is_none() {
            config.buffer_bytes = DEFAULT_BUFFER_BYTES;
        }
        // A broker mutes the connection of a throttled producer, which must not delay the commits.
        let client = &target.admin.client;
        let client = Client::new(client.io().clone(), client.config().clone());
        Ok(Self {
            producer: Producer::new(client, config),
            progress: RefCell::default(),
        })
    }

    /// Sends a record and advances its source partition, unless a delivery has failed.
    pub(super) async fn send(&self, record: ProducerRecord, source: SourceOffset, now_ms: i64) -> Outcome {
        let size_bytes = payload_bytes(&record);
        let is_largest = size_bytes > self.progress.borrow().record_bytes_max;
        if is_largest {
            self.progress.borrow_mut().record_bytes_max = size_bytes;
            self.flush().await?;
        }
        let partition = record.partition;
        self.progress.borrow_mut().collect_results(partition);
        self.progress.borrow().check_failures()?;
        let delivery = self.producer.send(record, now_ms).await?;
        // No await separates this from the sending, so a signal cannot cause a repetition.
        self.progress
            .borrow_mut()
            .add_pending(partition, SentRecord { source, size_bytes }, delivery);
        if is_largest {
            self.flush().await?;
        }
        Ok(())
    }

    /// Records that no offset of a source partition before `position` remains to be sent.
    pub(super) fn advance(&self, partition: i32, position: i64) {
        self.progress.borrow_mut().positions.insert(partition, position);
    }

    /// Waits for the results of all records, and fails if any delivery has failed.
    pub(super) async fn flush(&self) -> Outcome {
        self.producer.flush().await?;
        self.check_deliveries()
    }

    /// Fails if any delivery has failed so far. [`Self::report_failures`] prints the reasons.
    pub(super) fn check_deliveries(&self) -> Outcome {
        let mut progress = self.progress.borrow_mut();
        progress.collect_all_results();
        progress.check_failures()
    }

    /// Returns the first offset of each source partition that is neither acknowledged nor filtered out.
    pub(super) fn acknowledged_positions(&self) -> BTreeMap<i32, i64> {
        let mut progress = self.progress.borrow_mut();
        progress.collect_all_results();
        let mut positions = progress.positions.clone();
        let pending = progress.pending.values().flatten().map(|(record, _)| record.source);
        let failed = progress.failures.values().map(|(record, _)| record.source);
        for SourceOffset { partition, offset } in pending.chain(failed) {
            let position = positions.entry(partition).or_insert(offset);
            *position = offset.min(*position);
        }
        positions
    }

    pub(super) fn pending_count(&self) -> usize {
        let mut progress = self.progress.borrow_mut();
        progress.collect_all_results();
        progress.pending.values().map(VecDeque::len).sum()
    }

    pub(super) fn delivered_count(&self) -> u64 {
        self.progress.borrow().delivered_count
    }

    pub(super) fn report_failures(&self, source_topic: &str, terminal: &mut Terminal<'_>) -> Outcome {
        for (record, error) in self.progress.borrow().failures.values().take(FAILURES_SHOWN) {
            let SourceOffset { partition, offset } = record.source;
            terminal.error_line(format!(
                "Cannot produce offset {offset} of {}-{partition}: {}",
                printable(source_topic),
                describe_rejection(error, record.size_bytes)
            ))?;
        }
        Ok(())
    }
}

impl Progress {
    fn add_pending(&mut self, partition: Option<i32>, record: SentRecord, delivery: Delivery) {
        self.pending.entry(partition).or_default().push_back((record, delivery));
        self.positions.insert(record.source.partition, record.source.offset + 1);
    }

    fn collect_all_results(&mut self) {
        for partition in Vec::from_iter(self.pending.keys().copied()) {
            self.collect_results(partition);
        }
    }

    /// Removes the oldest records of a destination partition while their results are available.
    fn collect_results(&mut self, partition: Option<i32>) {
        let Some(queue) = self.pending.get_mut(&partition) else {
            return;
        };
        while let Some((record, delivery)) = queue.front_mut().filter(|(_, delivery)| delivery.is_ready()) {
            // The task's budget would otherwise hide an available result.
            let Poll::Ready(result) = pin!(unconstrained(delivery)).poll(&mut Context::from_waker(Waker::noop()))
            else {
                return;
            };
            let record = *record;
            let SourceOffset { partition, offset } = record.source;
            queue.pop_front();
            match result {
                Ok(_) => self.delivered_count += 1,
                Err(_)
                    if self
                        .failures
                        .get(&partition)
                        .is_some_and(|(first, _)| first.source.offset < offset) => {}
                Err(error) => {
                    self.failures.insert(partition, (record, error));
                }
            }
        }
    }

    fn check_failures(&self) -> Outcome {
        if self.failures.is_empty() {
            Ok(())
        } else {
            Err(Failure::Reported)
        }
    }
}

fn payload_bytes(record: &ProducerRecord) -> usize {
    let length = |bytes: Option<&Bytes>| bytes.map_or(0, Bytes::len);
    let headers = record.headers.iter();
    let header_bytes: usize = headers.map(|(name, value)| name.len() + length(value.as_ref())).sum();
    length(record.key.as_ref()) + length(record.value.as_ref()) + header_bytes
}

/// The limit on the records that are still sent after a failed delivery or a signal.
const DEFAULT_BUFFER_BYTES: usize = 1 << 20;
const DEFAULT_BATCH_BYTES: usize = 256 << 10;
const BATCH_HEADER_BYTES: usize = 61;
const FAILURES_SHOWN: usize = 10;
