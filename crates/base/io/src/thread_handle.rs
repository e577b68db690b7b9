//! Starts work on a specific thread of a [`crate::NetworkThreads`] pool.
//!
//! In a simulation all threads are the caller's thread, so each operation runs its work directly.

use std::pin::Pin;
use std::sync::{Arc, mpsc};

use tokio::runtime::Handle;
use tokio::sync::oneshot;

use crate::net::SocketSet;
use crate::tasks::{TaskHandle, TaskKind, TaskOutput, Tasks};

/// A handle to one thread. It does not keep the thread running.
#[derive(Clone, Debug)]
pub struct ThreadHandle {
    pub(crate) tasks: Tasks,
    pub(crate) runtime: Handle,
    pub(crate) is_inline: bool,
    pub(crate) sockets: Arc<SocketSet>,
}

/// Resumes a suspended thread when it is dropped.
#[derive(Debug)]
#[must_use]
pub struct SuspendGuard {
    _resume: mpsc::Sender<()>,
}

impl ThreadHandle {
    /// Spawns the future that `task` returns. `task` receives the thread's scope.
    pub fn spawn<F>(&self, kind: TaskKind, task: impl FnOnce(Tasks) -> F) -> TaskHandle
    where
        F: Future + Send + 'static,
        F::Output: TaskOutput,
    {
        self.tasks.spawn_on(&self.runtime, kind, task(self.tasks.clone()))
    }

    /// Calls `start` on the calling thread. The tasks that it spawns run on this handle's thread, in their own scopes.
    pub fn enter<T>(&self, start: impl FnOnce() -> T) -> T {
        let _entered = (!self.is_inline).then(|| self.runtime.enter());
        start()
    }

    /// Runs `work` on the thread. Returns `None` if it panics or is aborted. Dropping the returned future cancels it. The
    /// work is boxed so that the futures that pass it on do not each reserve space for it.
    pub async fn run<T: Send + 'static>(
        &self,
        kind: TaskKind,
        work: Pin<Box<dyn Future<Output = T> + Send>>,
    ) -> Option<T> {
        if self.is_inline {
            return Some(work.await);
        }
        let (mut sender, receiver) = oneshot::channel();
        self.tasks.spawn_on(&self.runtime, kind, async move {
            let output = tokio::select! {
                biased;
                () = sender.closed() => return,
                output = work => output,
            };
            // A send error means that the caller was cancelled.
            let _ = sender.send(output);
        });
        receiver.await.ok()
    }

    /// Delays the tasks that the caller spawns on the thread until the guard is dropped, so that components can be connected
    /// to each other before any of them runs. The caller must be on another thread and must not await in the meantime.
    pub fn suspend(&self) -> SuspendGuard {
        let (resume, resumed) = mpsc::channel::<()>();
        if !self.is_inline {
            // The runtime starts tasks from other threads in the order in which they were spawned.
            self.tasks.spawn_on(&self.runtime, TaskKind::NetworkTurns, async move {
                let _ = resumed.recv();
            });
        }
        SuspendGuard { _resume: resume }
    }
}
