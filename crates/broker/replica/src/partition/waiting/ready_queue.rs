//! The partitions of a fetch session that had an event, and the wakeup of the session's waiting request.

use std::sync::Arc;

use parking_lot::Mutex;
use smallvec::SmallVec;
use tokio::sync::Notify;

/// The slot numbers of a fetch session's partitions that had an event. All clones share the same queue.
///
/// The queue holds at most two entries per subscription, and a session takes the entries before it subscribes again.
#[derive(Clone, Debug, Default)]
pub struct ReadyQueue(Arc<SharedQueue>);

/// The slots that had an event. A wakeup usually concerns few, which need no allocation.
pub type ReadySlots = SmallVec<u32, 8>;

#[derive(Debug, Default)]
struct SharedQueue {
    notify: Notify,
    slots: Mutex<ReadySlots>,
}

impl ReadyQueue {
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    /// Records an event without waking the request.
    pub(crate) fn push(&self, slot: u32) {
        self.0.slots.lock().push(slot);
    }

    /// Takes the slots that had events since the last call, in ascending order.
    pub fn take(&self) -> ReadySlots {
        let mut slots = std::mem::take(&mut *self.0.slots.lock());
        slots.sort_unstable();
        slots.dedup();
        slots
    }

    /// Waits for the first urgent event since the last call, or returns immediately if one has occurred.
    pub async fn woken(&self) {
        self.0.notify.notified().await;
    }

    /// Wakes the request that has waited longest. If no request is waiting, the next request to wait returns immediately.
    pub fn wake(&self) {
        self.0.notify.notify_one();
    }
}
