//! The incremental fetch session (KIP-227) in which caught-up partitions wait for one source broker.
//!
//! A partition leaves the session with each change that it receives. If it returns before the next request, that request
//! only updates its offset. No step visits the other partitions.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use klamm_client::{ClientError, fetched_bytes};
use klamm_io::{Io, Monotonic, time};
use klamm_protocol::messages::fetch_request::FetchRequest;
use klamm_protocol::messages::fetch_response::{FetchResponse, PartitionData};
use klamm_replica::{FetchPosition, FetcherSession};
use klamm_types::{Offset, PartitionId, TopicName, Uuid};
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc, oneshot};

#[derive(Default)]
pub(super) struct Session {
    state: Mutex<SessionState>,
    joined: Notify,
    /// The wall clock time up to which the waiting partitions are known to be unchanged.
    pub(super) confirmed_at_ms: Arc<AtomicI64>,
}

/// The source's response for one partition.
pub(super) struct Fetched {
    pub(super) data: PartitionData,
    pub(super) requested_at_ms: i64,
    /// Briefly delays the session's next request until this value is dropped.
    pub(super) _in_use: Option<mpsc::Sender<()>>,
}

type Key = (Uuid, PartitionId);

#[derive(Default)]
struct SessionState {
    positions: FetcherSession,
    waiters: BTreeMap<Key, Waiter>,
    /// The topics that have been in the session. Fetch versions before 13 use their names.
    names: BTreeMap<Uuid, TopicName>,
    ids: BTreeMap<String, Uuid>,
    error: Option<ClientError>,
}

struct Waiter {
    position: FetchPosition,
    source_start: Offset,
    sender: oneshot::Sender<Fetched>,
}

/// Removes a partition from the session, also if its task is aborted.
struct Membership<'a> {
    session: &'a Session,
    key: Key,
    receiver: oneshot::Receiver<Fetched>,
}

impl Session {
    /// Waits until the partition has an error, or no longer ranges from `source_start` to the fetch offset.
    pub(super) async fn wait_for_change(
        &self,
        topic: &TopicName,
        key: Key,
        position: FetchPosition,
        source_start: Offset,
    ) -> Result<Fetched, ClientError> {
        let (sender, receiver) = oneshot::channel();
        self.state.lock().join(
            topic,
            key,
            Waiter {
                position,
                source_start,
                sender,
            },
        )?;
        self.joined.notify_one();
        let mut membership = Membership {
            session: self,
            key,
            receiver,
        };
        let fetched = (&mut membership.receiver).await;
        fetched.map_err(|_| self.error().unwrap_or(ClientError::Closed))
    }

    pub(super) fn error(&self) -> Option<ClientError> {
        self.state.lock().error.clone()
    }

    /// Fails all current and future waits.
    pub(super) fn close(&self, error: ClientError) {
        let mut state = self.state.lock();
        state.error = Some(error);
        state.waiters.clear();
    }

    /// Fetches until an error occurs. A lost session is an error too, because the broker may have restarted behind a proxy.
    pub(super) async fn run<F>(
        &self,
        io: &Io,
        max_bytes: impl Fn() -> i32,
        send: impl Fn(FetchRequest) -> F,
    ) -> Result<!, ClientError>
    where
        F: Future<Output = Result<FetchResponse, ClientError>>,
    {
        let mut active_until = Monotonic::default();
        let mut previous_count = 0;
        loop {
            let count = self.state.lock().waiters.len();
            // A fetch cannot be interrupted, so it must be short while other partitions may be about to join.
            if std::mem::replace(&mut previous_count, count) != count {
                active_until = io.clock.monotonic().plus(ACTIVE_PERIOD);
            }
            if count == 0 {
                self.joined.notified().await;
                continue;
            }
            let wait_ms = if io.clock.monotonic() < active_until {
                ACTIVE_WAIT_MS
            } else {
                IDLE_WAIT_MS
            };
            let request = self.state.lock().next_request(max_bytes(), wait_ms);
            let requested_at_ms = io.clock.wall().0;
            let response = send(request).await?;
            let is_throttled = response.throttle_time_ms > 0;
            let (in_use, mut released) = mpsc::channel(1);
            self.state.lock().deliver(response, requested_at_ms, in_use);
            let _ = time::timeout(APPEND_WAIT, released.recv()).await;
            if !is_throttled {
                self.confirmed_at_ms.store(requested_at_ms, Ordering::Relaxed);
            }
        }
    }
}

impl SessionState {
    fn join(&mut self, topic: &TopicName, key: Key, waiter: Waiter) -> Result<(), ClientError> {
        if let Some(error) = &self.error {
            return Err(error.clone());
        }
        if self.names.insert(key.0, topic.clone()).is_none() && self.ids.insert(topic.to_string(), key.0).is_some() {
            // An incremental request could both add and remove the name of a re-created topic.
            self.error = Some(ClientError::Closed);
            self.waiters.clear();
            return Err(ClientError::Closed);
        }
        self.positions.set(key, Some(waiter.position));
        self.waiters.insert(key, waiter);
        Ok(())
    }

    fn next_request(&mut self, max_bytes: i32, max_wait_ms: i32) -> FetchRequest {
        let mut next = self.positions.next_request(PARTITION_BYTES_MAX);
        let name = |id: Uuid| self.names.get(&id).map(TopicName::to_string).unwrap_or_default();
        next.topics
            .iter_mut()
            .for_each(|topic| topic.topic = name(topic.topic_id));
        next.forgotten
            .iter_mut()
            .for_each(|topic| topic.topic = name(topic.topic_id));
        FetchRequest {
            max_wait_ms,
            min_bytes: 1,
            max_bytes,
            session_id: next.id,
            session_epoch: next.epoch,
            topics: next.topics,
            forgotten_topics_data: next.forgotten,
            ..FetchRequest::default()
        }
    }

    fn deliver(&mut self, response: FetchResponse, requested_at_ms: i64, in_use: mpsc::Sender<()>) {
        self.positions.handle_response(response.session_id);
        for topic in response.responses {
            let id = self.ids.get(&topic.topic).copied().unwrap_or(topic.topic_id);
            for data in topic.partitions {
                let key = (id, PartitionId(data.partition_index));
                let sent = self.positions.sent_position(&key);
                let is_awaited = |waiter: &Waiter| Some(waiter.position) == sent && waiter.is_changed_by(&data);
                if self.waiters.get(&key).is_some_and(is_awaited)
                    && let Some(waiter) = self.waiters.remove(&key)
                {
                    let _ = waiter.sender.send(Fetched {
                        data,
                        requested_at_ms,
                        _in_use: Some(in_use.clone()),
                    });
                }
            }
        }
    }
}

impl Waiter {
    fn is_changed_by(&self, data: &PartitionData) -> bool {
        data.error_code != 0
            || data.high_watermark != self.position.offset.0
            || data.log_start_offset > self.source_start.0
            || !fetched_bytes(data).is_empty()
    }
}

impl Drop for Membership<'_> {
    fn drop(&mut self) {
        self.receiver.close();
        let mut state = self.session.state.lock();
        // The successor of an aborted task may have joined already.
        if state
            .waiters
            .get(&self.key)
            .is_none_or(|waiter| waiter.sender.is_closed())
        {
            state.waiters.remove(&self.key);
            state.positions.set(self.key, None);
        }
    }
}

pub(super) const PARTITION_BYTES_MAX: i32 = 1 << 20;
pub(super) const IDLE_WAIT_MS: i32 = 500;
const ACTIVE_WAIT_MS: i32 = 25;
const ACTIVE_PERIOD: Duration = Duration::from_secs(1);
/// The longest time for which one partition's append delays the others.
const APPEND_WAIT: Duration = Duration::from_millis(10);
