//! Batches the reads and writes of all partitions in `__klamm_mirror`.
//!
//! A queued record is retried until it is stored or replaced, even if its partition's task has exited. The queue has one
//! record per key and one request per partition, and a partition waits before it adds another epoch or gap.

use std::collections::BTreeMap;
use std::time::Duration;

use klamm_client::ClientError;
use klamm_io::metrics::Gauge;
use klamm_io::{Io, time};
use klamm_mirror::{HISTORY_TOPIC, PartitionHistory, PartitionKey, Record, RecordKey};
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

use super::interruption::{Interruption, Result};
use super::metrics;
use crate::store::{HistoryReader, Store};

pub(super) struct Journal {
    queue: Mutex<Queue>,
    requested: Notify,
    queued_records: Gauge,
    history_bytes: Gauge,
}

#[derive(Default)]
struct Queue {
    records: BTreeMap<RecordKey, Record>,
    requests: BTreeMap<PartitionKey, oneshot::Sender<Result<PartitionHistory>>>,
}

impl Journal {
    pub(super) fn new(io: &Io) -> Self {
        Self {
            queue: Mutex::default(),
            requested: Notify::new(),
            queued_records: io.metrics.gauge(&metrics::PENDING_RECORDS, Vec::new()),
            history_bytes: io.metrics.gauge(&metrics::HISTORY_BYTES, Vec::new()),
        }
    }

    pub(super) fn queue(&self, record: Record) {
        self.queue.lock().records.insert(record.key.clone(), record);
    }

    /// Waits until all queued records are stored, and returns the partition's current history.
    pub(super) async fn sync(&self, key: PartitionKey) -> Result<PartitionHistory> {
        let (sender, receiver) = oneshot::channel();
        self.queue.lock().requests.insert(key, sender);
        self.requested.notify_one();
        match time::timeout(SYNC_TIMEOUT, receiver).await {
            Ok(Ok(history)) => history,
            _ => Err(unavailable("the request timed out")),
        }
    }

    pub(super) async fn run(&self, store: Store) {
        let mut reader = HistoryReader::default();
        loop {
            let _ = time::timeout(FLUSH_INTERVAL, self.requested.notified()).await;
            let Queue { records, requests } = std::mem::take(&mut *self.queue.lock());
            let mut outcome = self.write(&store, records.into_values().collect()).await;
            if outcome.is_ok() && !requests.is_empty() {
                outcome = reader.catch_up(&store).await.map(drop);
                self.history_bytes.set(reader.history().size_bytes() as i64);
            }
            for (key, sender) in requests {
                let _ = sender.send(match &outcome {
                    Ok(()) => reader.history().partition(key).map_err(Interruption::Retry),
                    Err(error) => Err(unavailable(error)),
                });
            }
            if outcome.is_err() {
                time::sleep(FLUSH_INTERVAL).await;
            }
        }
    }

    async fn write(&self, store: &Store, records: Vec<Record>) -> std::result::Result<(), ClientError> {
        self.queued_records.set(records.len() as i64);
        if !records.is_empty()
            && let Err(error) = store.append(&records).await
        {
            let mut queue = self.queue.lock();
            for record in records {
                queue.records.entry(record.key.clone()).or_insert(record);
            }
            return Err(error);
        }
        self.queued_records.set(0);
        Ok(())
    }
}

fn unavailable(cause: impl std::fmt::Display) -> Interruption {
    Interruption::Retry(format!(
        "copying waits until the topic {HISTORY_TOPIC} is available: {cause}"
    ))
}

const FLUSH_INTERVAL: Duration = Duration::from_millis(500);
const SYNC_TIMEOUT: Duration = Duration::from_secs(10);
