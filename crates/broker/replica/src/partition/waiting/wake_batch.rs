//! Wakes each waiting fetch once for a request that changes many partitions.
//!
//! A fetch on another thread would otherwise respond after the first partition, and need another round trip for the rest.
//! Only the wakeup is postponed. The partitions enter the session's ready queue immediately, so any other wakeup, or the
//! fetch's deadline, returns their records even if a disk blocks this thread.

use std::cell::RefCell;

use crate::partition::waiting::ready_queue::ReadyQueue;

#[derive(Default)]
struct WakeBatch {
    is_open: bool,
    sessions: Vec<ReadyQueue>,
}

/// Wakes the sessions of the thread's batch when it is dropped, also after a panic.
struct BatchGuard;

/// Runs `work`, which must be brief, and then wakes the fetch sessions for which it caused events.
pub fn batch_fetch_wakeups<T>(work: impl FnOnce() -> T) -> T {
    BATCH.with_borrow_mut(|batch| batch.is_open = true);
    let _guard = BatchGuard;
    work()
}

/// Wakes the session's request at the end of the thread's batch, or immediately if no batch is open or the batch is full.
pub(crate) fn wake_session(session: &ReadyQueue) {
    if BATCH.try_with(|batch| batch.borrow_mut().add(session)) != Ok(true) {
        session.wake();
    }
}

impl WakeBatch {
    /// Returns whether the batch includes the session.
    fn add(&mut self, session: &ReadyQueue) -> bool {
        if self.sessions.iter().any(|known| known.is_same(session)) {
            return true;
        }
        let fits = self.is_open && self.sessions.len() < SESSIONS_MAX;
        if fits {
            self.sessions.push(session.clone());
        }
        fits
    }
}

impl Drop for BatchGuard {
    fn drop(&mut self) {
        BATCH.with_borrow_mut(|batch| {
            batch.is_open = false;
            for session in batch.sessions.drain(..) {
                session.wake();
            }
        });
    }
}

thread_local! {
    static BATCH: RefCell<WakeBatch> = RefCell::default();
}

/// Limits the linear search for a session.
const SESSIONS_MAX: usize = 32;

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::sync::Arc;
    use std::task::{Context, Waker};

    use super::*;
    use crate::partition::waiting::{Event, Interest, WaitQueue};

    fn count_woken(sessions: &[ReadyQueue]) -> usize {
        let woken = sessions.iter().filter(|session| {
            let woken = pin!(session.woken());
            woken.poll(&mut Context::from_waker(Waker::noop())).is_ready()
        });
        woken.count()
    }

    #[test]
    fn a_batch_postpones_wakeups_but_not_events() {
        let partition = Arc::new(WaitQueue::default());
        let sessions: Vec<_> = (0..=SESSIONS_MAX).map(|_| ReadyQueue::default()).collect();
        let append = || {
            for session in &sessions {
                let _subscription = partition.subscribe(session, 7, Interest::OF_FOLLOWER);
                partition.wake(Event::End);
                assert_eq!(session.take()[..], [7]);
            }
        };
        batch_fetch_wakeups(|| {
            append();
            append();
            assert_eq!(count_woken(&sessions), 1, "one session exceeds the limit");
        });
        assert_eq!(count_woken(&sessions), SESSIONS_MAX);
        append();
        assert_eq!(count_woken(&sessions), sessions.len());
    }
}
