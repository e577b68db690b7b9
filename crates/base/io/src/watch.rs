//! A channel that holds only the latest value. Receivers may skip intermediate values.
//!
//! This channel replaces tokio's `watch`, which wakes receivers in random order and so breaks deterministic simulation.
//! Here, receivers are woken in the order in which they started to wait.

use std::fmt;
use std::pin::pin;
use std::sync::Arc;

use parking_lot::{MappedRwLockReadGuard, RwLock, RwLockReadGuard};
use tokio::sync::Notify;

/// The sending half. Dropping it closes the channel and wakes the receivers.
pub struct Sender<T>(Arc<Shared<T>>);

/// The receiving half. A clone inherits the version that the original has seen.
pub struct Receiver<T> {
    shared: Arc<Shared<T>>,
    seen: u64,
}

/// A read guard for the current value. Drop it before the next await.
pub type Ref<'a, T> = MappedRwLockReadGuard<'a, T>;

/// The error returned when the sender has been dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Closed;

impl fmt::Display for Closed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the watch channel is closed")
    }
}

impl std::error::Error for Closed {}

struct Shared<T> {
    state: RwLock<ChannelState<T>>,
    changed: Notify,
}

struct ChannelState<T> {
    value: T,
    version: u64,
    is_closed: bool,
}

/// Creates a channel. The initial `value` is marked as seen.
pub fn channel<T>(value: T) -> (Sender<T>, Receiver<T>) {
    let sender = Sender::new(value);
    let receiver = sender.subscribe();
    (sender, receiver)
}

impl<T> Sender<T> {
    pub fn new(value: T) -> Self {
        let state = ChannelState {
            value,
            version: 0,
            is_closed: false,
        };
        Self(Arc::new(Shared {
            state: RwLock::new(state),
            changed: Notify::new(),
        }))
    }

    /// Creates a receiver with the current value marked as seen.
    pub fn subscribe(&self) -> Receiver<T> {
        Receiver {
            shared: self.0.clone(),
            seen: self.0.state.read().version,
        }
    }

    pub fn borrow(&self) -> Ref<'_, T> {
        RwLockReadGuard::map(self.0.state.read(), |state| &state.value)
    }

    /// Sets the value and returns the previous one.
    pub fn send_replace(&self, value: T) -> T {
        let mut before = value;
        self.send_modify(|value| std::mem::swap(value, &mut before));
        before
    }

    pub fn send_modify(&self, modify: impl FnOnce(&mut T)) {
        self.send_if_modified(|value| {
            modify(value);
            true
        });
    }

    /// Modifies the value, and notifies the receivers only if `modify` returns `true`.
    pub fn send_if_modified(&self, modify: impl FnOnce(&mut T) -> bool) {
        let mut state = self.0.state.write();
        if modify(&mut state.value) {
            state.version += 1;
            drop(state);
            self.0.changed.notify_waiters();
        }
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        self.0.state.write().is_closed = true;
        self.0.changed.notify_waiters();
    }
}

impl<T> Receiver<T> {
    /// Returns the current value without marking it as seen.
    pub fn borrow(&self) -> Ref<'_, T> {
        RwLockReadGuard::map(self.shared.state.read(), |state| &state.value)
    }

    pub fn borrow_and_update(&mut self) -> Ref<'_, T> {
        let state = self.shared.state.read();
        self.seen = state.version;
        RwLockReadGuard::map(state, |state| &state.value)
    }

    /// Waits for an unseen value and marks it as seen. Cancel safe.
    ///
    /// # Errors
    /// `Closed` if the sender has been dropped and its last value was already seen.
    pub async fn changed(&mut self) -> Result<(), Closed> {
        loop {
            let mut changed = pin!(self.shared.changed.notified());
            changed.as_mut().enable();
            {
                let state = self.shared.state.read();
                if state.version != self.seen {
                    self.seen = state.version;
                    return Ok(());
                }
                if state.is_closed {
                    return Err(Closed);
                }
            }
            changed.await;
        }
    }

    /// Waits until the value satisfies `is_wanted`, checking the current value first.
    ///
    /// # Errors
    /// `Closed` if the sender has been dropped and its last value does not satisfy `is_wanted`.
    pub async fn wait_for(&mut self, mut is_wanted: impl FnMut(&T) -> bool) -> Result<(), Closed> {
        while !is_wanted(&self.borrow_and_update()) {
            self.changed().await?;
        }
        Ok(())
    }
}

impl<T> Clone for Receiver<T> {
    fn clone(&self) -> Self {
        Self {
            shared: self.shared.clone(),
            seen: self.seen,
        }
    }
}

impl<T: fmt::Debug> fmt::Debug for Sender<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Sender").field(&*self.borrow()).finish()
    }
}

impl<T: fmt::Debug> fmt::Debug for Receiver<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Receiver").field(&*self.borrow()).finish()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use super::*;
    use crate::{TaskKind, Tasks, block_on};

    #[test]
    fn the_latest_value_is_seen_once() {
        block_on(async {
            let (sender, mut receiver) = channel(1);
            assert_eq!(sender.send_replace(2), 1);
            sender.send_modify(|value| *value += 1);
            assert_eq!(*receiver.borrow(), 3);
            assert_eq!(receiver.changed().await, Ok(()));
            let mut later = sender.subscribe();
            drop(sender);
            assert_eq!(receiver.changed().await, Err(Closed));
            assert_eq!(later.wait_for(|value| *value == 3).await, Ok(()));
            assert_eq!(later.wait_for(|value| *value == 4).await, Err(Closed));
        })
        .unwrap();
    }

    #[test]
    fn receivers_are_woken_in_the_order_in_which_they_started_to_wait() {
        block_on(async {
            let (sender, receiver) = channel(0);
            let tasks = Tasks::new();
            let woken = Arc::new(Mutex::new(Vec::new()));
            let mut waiting = Vec::new();
            for number in 0..20 {
                let mut receiver = receiver.clone();
                let woken = woken.clone();
                waiting.push(tasks.spawn(TaskKind::Workload, async move {
                    receiver.changed().await?;
                    woken.lock().unwrap().push(number);
                    Ok::<_, Closed>(())
                }));
            }
            crate::time::yield_now().await;
            sender.send_replace(1);
            for task in waiting {
                task.join().await;
            }
            assert_eq!(*woken.lock().unwrap(), (0..20).collect::<Vec<_>>());
        })
        .unwrap();
    }
}
