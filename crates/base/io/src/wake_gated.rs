//! Avoids polling a future that is rarely ready every time that its task is woken for another reason.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use parking_lot::Mutex;

/// A future that is polled only after its own waker has fired, not every time its task is polled.
///
/// A connection that waits for its peer also waits for node shutdown, the end of its turn and its timeout. Polling all
/// of these for every request and response would cost as much as decoding the request.
#[derive(Debug)]
pub struct WakeGated<F> {
    future: F,
    flag: Arc<WakeFlag>,
    /// The waker passed to `future`. It sets `flag`.
    waker: Waker,
    /// The waker from the last poll, which `flag` forwards wakeups to.
    task: Option<Waker>,
}

#[derive(Debug, Default)]
struct WakeFlag {
    is_set: AtomicBool,
    task: Mutex<Option<Waker>>,
}

impl<F: Future + Unpin> WakeGated<F> {
    pub fn new(future: F) -> Self {
        let flag = Arc::new(WakeFlag::default());
        Self {
            future,
            waker: flag.clone().into(),
            flag,
            task: None,
        }
    }

    /// Modifies or replaces the inner future, and ensures that the next poll of this wrapper also polls the inner future.
    pub fn modify(&mut self, modify: impl FnOnce(&mut F)) {
        modify(&mut self.future);
        self.flag.is_set.store(true, Ordering::Relaxed);
    }
}

impl<F: Future + Unpin> Future for WakeGated<F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        let this = &mut *self;
        let is_same_task = this.task.as_ref().is_some_and(|task| task.will_wake(context.waker()));
        if !is_same_task {
            // The task's waker has changed. Force a poll of the inner future, because earlier wakeups went to the previous
            // waker.
            *this.flag.task.lock() = Some(context.waker().clone());
            this.task = Some(context.waker().clone());
            this.flag.is_set.store(true, Ordering::Relaxed);
        }
        // The flag is nearly always false. Load it before swapping it, because a load does not need exclusive access to the
        // cache line.
        if !this.flag.is_set.load(Ordering::Relaxed) || !this.flag.is_set.swap(false, Ordering::Acquire) {
            return Poll::Pending;
        }
        Pin::new(&mut this.future).poll(&mut Context::from_waker(&this.waker))
    }
}

impl Wake for WakeFlag {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.is_set.store(true, Ordering::Release);
        let task = self.task.lock().clone();
        if let Some(task) = task {
            task.wake();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::pin::pin;
    use std::sync::atomic::AtomicUsize;
    use std::time::Duration;

    use tokio::sync::Notify;

    use super::*;
    use crate::{TaskKind, Tasks, time};

    async fn count_polls<F: Future>(polls: Arc<AtomicUsize>, future: F) -> F::Output {
        let mut future = pin!(future);
        poll_fn(|context| {
            polls.fetch_add(1, Ordering::Relaxed);
            future.as_mut().poll(context)
        })
        .await
    }

    #[tokio::test]
    async fn the_future_is_polled_only_after_its_waker_fires() {
        let polls = Arc::new(AtomicUsize::new(0));
        let notify = Arc::new(Notify::new());
        let woken = notify.clone();
        let woken = async move { woken.notified().await };
        let mut gated = WakeGated::new(Box::pin(count_polls(polls.clone(), woken)));
        let counted = polls.clone();
        let tasks = Tasks::new();
        // Run the test in a spawned task, because a spawned task always gets the same waker and the outermost future of a
        // runtime does not.
        let task = tasks.spawn(TaskKind::Workload, async move {
            for _ in 0..10 {
                let poll = poll_fn(|context| Poll::Ready(Pin::new(&mut gated).poll(context)));
                assert_eq!(poll.await, Poll::Pending);
                assert_eq!(counted.load(Ordering::Relaxed), 1);
            }
            notify.notify_one();
            gated.await;
        });
        task.join().await;
        assert_eq!((tasks.panics(), polls.load(Ordering::Relaxed)), (0, 2));
    }

    #[tokio::test]
    async fn a_modified_future_is_polled() {
        let mut gated = WakeGated::new(Box::pin(std::future::pending()) as Pin<Box<dyn Future<Output = i32>>>);
        let poll = poll_fn(|context| Poll::Ready(Pin::new(&mut gated).poll(context)));
        assert!(poll.await.is_pending());
        gated.modify(|future| *future = Box::pin(std::future::ready(7)));
        assert_eq!(gated.await, 7);
    }

    #[tokio::test]
    async fn the_task_that_polled_last_is_woken() {
        let notify = Arc::new(Notify::new());
        let woken = notify.clone();
        let mut gated = WakeGated::new(Box::pin(async move { woken.notified().await }));
        let poll = poll_fn(|context| Poll::Ready(Pin::new(&mut gated).poll(context)));
        assert!(poll.await.is_pending());
        let other = Tasks::new().spawn(TaskKind::Workload, gated);
        time::sleep(Duration::from_millis(20)).await;
        notify.notify_one();
        time::timeout(Duration::from_secs(10), other.join()).await.unwrap();
    }
}
