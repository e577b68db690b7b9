//! The partitions of a fetch session that had an event, and the wakeup of the session's waiting request.

use std::sync::Arc;

use klamm_io::time::Alarm;
use klamm_io::{Clock, Monotonic};
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::partition::waiting::fetch_batching::{FetchBatching, ProducerAppend};

/// The slot numbers of a fetch session's partitions that had an event. All clones share the same queue.
///
/// The queue holds at most three entries per subscription, and a session takes the entries before it subscribes again.
#[derive(Clone, Debug, Default)]
pub struct ReadyQueue(Arc<SharedQueue>);

#[derive(Debug, Default)]
struct SharedQueue {
    notify: Notify,
    state: Mutex<QueueState>,
}

#[derive(Debug, Default)]
struct QueueState {
    slots: Vec<u32>,
    batching: FetchBatching,
    alarm: Alarm,
}

impl ReadyQueue {
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    /// Records an event that does not complete a waiting request.
    pub(crate) fn push_deferred(&self, slot: u32) {
        self.0.state.lock().slots.push(slot);
    }

    /// Records an event that can complete a waiting request. Returns `true` if the event is an `append` that waits for further
    /// ones. Otherwise, the caller must wake the request.
    pub(crate) fn push_urgent(&self, slot: u32, append: Option<ProducerAppend>, is_slot_held: bool) -> bool {
        let mut state = self.0.state.lock();
        let is_held = append.is_some_and(|append| state.batching.record_append(append, is_slot_held));
        if !is_held {
            state.batching.release();
        }
        if !(is_held && is_slot_held) {
            state.slots.push(slot);
        }
        is_held
    }

    /// Takes the slots that had events since the last call. A slot may occur more than once.
    pub fn take(&self) -> Vec<u32> {
        std::mem::take(&mut self.0.state.lock().slots)
    }

    /// Waits for the first urgent event since the last call, or returns immediately if one has occurred.
    pub async fn woken(&self) {
        self.0.notify.notified().await;
    }

    /// Wakes the request that has waited longest. If no request is waiting, the next request to wait returns immediately.
    pub fn wake(&self) {
        self.0.notify.notify_one();
    }

    /// Records the response to the session's latest request. From then on, a busy session holds appends without waking its
    /// request, so each request must call [`Self::wait_for_batch`] before [`Self::woken`].
    pub fn record_response(&self) {
        self.0.state.lock().batching.record_response();
    }

    /// Returns the number of partitions whose new records may wait for further ones.
    pub fn held_partitions(&self) -> usize {
        self.0.state.lock().batching.held_partitions()
    }

    /// Waits while the session holds appends, but not beyond `limit`. Returns whether it may have held any, in which case the caller
    /// must take the slots without waiting for a wakeup.
    pub async fn wait_for_batch(&self, clock: &dyn Clock, limit: Monotonic) -> bool {
        let deadline = || self.0.state.lock().batching.deadline();
        let Some(until) = deadline() else { return false };
        let remaining = until.min(limit).since(clock.monotonic());
        let mut alarm = std::mem::take(&mut self.0.state.lock().alarm);
        if !remaining.is_zero() {
            tokio::select! {
                biased;
                () = async { while deadline().is_some() { self.woken().await; } } => {}
                () = alarm.sleep(remaining) => {}
            }
        }
        let mut state = self.0.state.lock();
        state.batching.expire();
        state.alarm = alarm;
        true
    }
}
