//! Task management. Every task is spawned here, with a kind that defines how it stops.
//!
//! Scopes form a tree, with a child scope for each subsystem. Shutting down a scope stops its children first, newest
//! first, and then its own tasks. A node therefore stops in the reverse of its start order.

mod kind;

use std::collections::BTreeMap;
use std::fmt::Display;
use std::future::Future;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};
use std::time::Duration;

use parking_lot::Mutex;
use pin_project_lite::pin_project;
use tokio::runtime::Handle;
use tokio::sync::{Notify, mpsc};
use tokio::task::{AbortHandle, JoinHandle};

pub use kind::{OnCancel, OnError, TaskKind};

use crate::time;

/// A scope of tasks. Clones refer to the same scope.
#[derive(Clone, Debug)]
pub struct Tasks(Arc<Scope>);

/// A failure that requires the node to stop.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FatalError {
    pub kind: TaskKind,
    pub reason: String,
}

/// The result of a task: `()`, or a `Result` whose error is handled according to the task's kind.
pub trait TaskOutput: Send + 'static {
    fn into_error(self) -> Option<String>;
}

impl TaskOutput for () {
    fn into_error(self) -> Option<String> {
        None
    }
}

impl<E: Display + Send + 'static> TaskOutput for Result<(), E> {
    fn into_error(self) -> Option<String> {
        // The alternate format includes the error's chain of causes.
        self.err().map(|e| format!("{e:#}"))
    }
}

impl Tasks {
    /// Creates a root scope. Each node has one.
    pub fn new() -> Self {
        Self(Arc::new(Scope::new("node", Arc::new(Failure::default()))))
    }

    /// Creates a child scope. It is cancelled immediately if this scope is already cancelled.
    pub fn child(&self, name: &'static str) -> Self {
        let child = Arc::new(Scope::new(name, self.0.failure.clone()));
        let mut state = self.0.state.lock();
        state.children.retain(|scope| scope.strong_count() > 0);
        state.children.push(Arc::downgrade(&child));
        drop(state);
        // Check for cancellation only after registering the child. A concurrent cancellation then either finds the child in
        // the list or is detected by this check.
        if self.is_cancelled() {
            child.cancel();
        }
        Self(child)
    }

    /// Spawns a task on the caller's runtime. If the scope is already cancelled, a task of an `Abort` kind never runs.
    pub fn spawn<F>(&self, kind: TaskKind, future: F) -> TaskHandle
    where
        F: Future + Send + 'static,
        F::Output: TaskOutput,
    {
        self.spawn_on(&Handle::current(), kind, future)
    }

    pub(crate) fn spawn_on<F>(&self, runtime: &Handle, kind: TaskKind, future: F) -> TaskHandle
    where
        F: Future + Send + 'static,
        F::Output: TaskOutput,
    {
        // Box the future, because otherwise every async block that it is moved into would reserve space for a copy. Erase
        // its type, so that the runtime's task code is compiled once instead of once for each future type.
        self.spawn_boxed(runtime, kind, Box::pin(ErrorMessageFuture { future }))
    }

    fn spawn_boxed(&self, runtime: &Handle, kind: TaskKind, future: BoxedTask) -> TaskHandle {
        // Register the task before spawning it, because it may finish immediately. Spawn without holding the lock,
        // because a runtime that has shut down drops the future during the call.
        let mut state = self.0.state.lock();
        let id = state.next_id;
        state.next_id += 1;
        state.running.insert(id, (kind, None));
        drop(state);
        let registration = TaskRegistration {
            scope: self.0.clone(),
            id,
        };
        let task = runtime.spawn(async move {
            if let Some(reason) = run_catching_panics(future, &registration.scope.failure).await {
                registration.scope.handle_failure(kind, reason);
            }
            drop(registration);
        });
        if let Some((_, abort)) = self.0.state.lock().running.get_mut(&id) {
            *abort = Some(task.abort_handle());
        }
        // Abort the task here if the scope was cancelled in the meantime, because a cancellation cannot abort a task whose
        // abort handle is not yet registered.
        if self.is_cancelled() && kind.on_cancel() == OnCancel::Abort {
            task.abort();
        }
        TaskHandle(task)
    }

    /// Waits until this scope is cancelled. Cancel safe.
    pub async fn cancelled(&self) {
        loop {
            let mut woken = pin!(self.0.wake.notified());
            woken.as_mut().enable();
            if self.is_cancelled() {
                return;
            }
            woken.await;
        }
    }

    /// Receives the next message. Returns `None` once the channel is empty and either this scope is cancelled or all
    /// senders are dropped.
    pub async fn next<T>(&self, receiver: &mut mpsc::Receiver<T>) -> Option<T> {
        tokio::select! {
            biased;
            next = receiver.recv() => next,
            () = self.cancelled() => None,
        }
    }

    pub fn is_cancelled(&self) -> bool {
        self.0.cancelled.load(Ordering::SeqCst)
    }

    /// Cancels this scope and its descendants without waiting.
    pub fn cancel(&self) {
        self.0.cancel();
    }

    /// Cancels the descendants of this scope, newest child first, and then the scope itself, waiting for each scope's tasks
    /// in turn. A task that has not finished within `deadline` of its scope's cancellation is aborted, so that a stuck task
    /// does not prevent a clean shutdown of older scopes. Returns the number of aborted tasks.
    pub async fn shutdown(&self, deadline: Duration) -> usize {
        self.0.clone().shutdown(deadline).await
    }

    /// Simulates a crash by dropping every task of this scope and its descendants at its next await.
    pub fn abort_all(&self) {
        self.0.cancel();
        for (_, _, task) in self.0.all_running() {
            abort(task);
        }
    }

    /// Waits for the first fatal task failure in any scope of the node.
    pub async fn fatal(&self) -> FatalError {
        let failure = &self.0.failure;
        loop {
            let mut woken = pin!(failure.wake.notified());
            woken.as_mut().enable();
            if let Some(fatal) = failure.first.lock().clone() {
                return fatal;
            }
            woken.await;
        }
    }

    /// Stops the node by reporting a fatal failure of a task of this kind.
    pub fn fail(&self, kind: TaskKind, reason: impl Display) {
        self.0.failure.set(FatalError {
            kind,
            reason: reason.to_string(),
        });
    }

    /// Returns the number of task panics on this node so far. Each is a bug, regardless of the task's failure policy.
    pub fn panics(&self) -> usize {
        self.0.failure.panics.load(Ordering::SeqCst)
    }

    /// Suspends all tasks of this node until [`Self::resume`], like `SIGSTOP`.
    #[cfg(feature = "sim")]
    pub(crate) fn pause(&self) {
        self.0.failure.pause.start();
    }

    #[cfg(feature = "sim")]
    pub(crate) fn resume(&self) {
        self.0.failure.pause.end();
    }

    /// Returns the number of running tasks in this scope, excluding its descendants.
    pub(crate) fn count(&self) -> usize {
        self.0.state.lock().running.len()
    }

    /// Returns the number of running tasks of each kind in this scope and its descendants.
    pub fn running(&self) -> BTreeMap<TaskKind, usize> {
        let mut counts = BTreeMap::new();
        for (_, kind, _) in self.0.all_running() {
            *counts.entry(kind).or_insert(0) += 1;
        }
        counts
    }
}

impl Default for Tasks {
    fn default() -> Self {
        Self::new()
    }
}

/// A handle to a spawned task. Dropping it leaves the task running.
#[derive(Debug)]
pub struct TaskHandle(JoinHandle<()>);

impl TaskHandle {
    /// Drops the task at its next await.
    pub fn abort(&self) {
        self.0.abort();
    }

    pub fn is_finished(&self) -> bool {
        self.0.is_finished()
    }

    /// Waits until the task has finished, failed or been aborted.
    pub async fn join(self) {
        let _ = self.0.await;
    }
}

#[derive(Debug)]
struct Scope {
    name: &'static str,
    cancelled: AtomicBool,
    /// Notified when the scope is cancelled and when a task ends.
    wake: Notify,
    state: Mutex<ScopeState>,
    failure: Arc<Failure>,
}

#[derive(Debug, Default)]
struct ScopeState {
    next_id: u64,
    /// The running tasks. The map is ordered, so that a shutdown aborts them in a deterministic order.
    running: BTreeMap<u64, (TaskKind, Option<AbortHandle>)>,
    children: Vec<Weak<Scope>>,
}

impl Scope {
    fn new(name: &'static str, failure: Arc<Failure>) -> Self {
        Self {
            name,
            cancelled: AtomicBool::new(false),
            wake: Notify::new(),
            state: Mutex::default(),
            failure,
        }
    }

    fn children(&self) -> Vec<Arc<Self>> {
        self.state.lock().children.iter().filter_map(Weak::upgrade).collect()
    }

    fn cancel(&self) {
        self.cancelled.store(true, Ordering::SeqCst);
        for child in self.children() {
            child.cancel();
        }
        let abort: Vec<AbortHandle> = self
            .state
            .lock()
            .running
            .values()
            .filter(|(kind, _)| kind.on_cancel() == OnCancel::Abort)
            .filter_map(|(_, task)| task.clone())
            .collect();
        for task in abort {
            task.abort();
        }
        self.wake.notify_waiters();
    }

    async fn shutdown(self: Arc<Self>, deadline: Duration) -> usize {
        let mut aborted = 0;
        let children = self.children();
        for child in children.iter().rev() {
            aborted += Box::pin(child.clone().shutdown(deadline)).await;
        }
        self.cancel();
        // Also wait for the scopes that were created in the meantime, such as that of a new thread.
        let mut added = self.children();
        added.retain(|child| !children.iter().any(|known| Arc::ptr_eq(known, child)));
        for child in added {
            aborted += Box::pin(child.shutdown(deadline)).await;
        }
        if time::timeout(deadline, self.wait_until_empty()).await.is_ok() {
            return aborted;
        }
        for (scope, kind, task) in self.all_running() {
            tracing::warn!(
                task = kind.name(),
                scope,
                "aborting a task that did not stop within the shutdown timeout"
            );
            abort(task);
            aborted += 1;
        }
        // Let the aborted tasks drop their state before older scopes stop. The wait is short because a task may block
        // its thread.
        let _ = time::timeout(ABORT_WAIT, self.wait_until_empty()).await;
        aborted
    }

    /// Waits until this scope has no running tasks. Child scopes are not considered.
    async fn wait_until_empty(&self) {
        loop {
            let mut woken = pin!(self.wake.notified());
            woken.as_mut().enable();
            if self.state.lock().running.is_empty() {
                return;
            }
            woken.await;
        }
    }

    fn all_running(&self) -> Vec<(&'static str, TaskKind, Option<AbortHandle>)> {
        let mut all: Vec<_> = self
            .state
            .lock()
            .running
            .values()
            .map(|(kind, task)| (self.name, *kind, task.clone()))
            .collect();
        for child in self.children() {
            all.extend(child.all_running());
        }
        all
    }

    fn handle_failure(&self, kind: TaskKind, reason: String) {
        tracing::error!(task = kind.name(), scope = self.name, reason, "task failed");
        if kind.on_error() == OnError::StopNode {
            self.failure.set(FatalError { kind, reason });
        }
    }
}

/// Aborts a task. `task` is `None` while the task is still being spawned.
fn abort(task: Option<AbortHandle>) {
    if let Some(task) = task {
        task.abort();
    }
}

/// The failure state that all tasks of a node share.
#[derive(Debug, Default)]
struct Failure {
    first: Mutex<Option<FatalError>>,
    panics: AtomicUsize,
    wake: Notify,
    #[cfg(feature = "sim")]
    pause: crate::sim::Pause,
}

impl Failure {
    fn set(&self, fatal: FatalError) {
        self.first.lock().get_or_insert(fatal);
        self.wake.notify_waiters();
    }
}

/// A guard that removes a task from its scope, even if the task is aborted or its runtime is dropped.
struct TaskRegistration {
    scope: Arc<Scope>,
    id: u64,
}

impl Drop for TaskRegistration {
    fn drop(&mut self) {
        let removed = self.scope.state.lock().running.remove(&self.id);
        drop(removed);
        self.scope.wake.notify_waiters();
    }
}

/// A type-erased task that resolves to its error message, if any.
type BoxedTask = Pin<Box<dyn Future<Output = Option<String>> + Send>>;

pin_project! {
    /// Converts the output of a task to the output of a [`BoxedTask`].
    struct ErrorMessageFuture<F> {
        #[pin]
        future: F,
    }
}

impl<F> Future for ErrorMessageFuture<F>
where
    F: Future,
    F::Output: TaskOutput,
{
    type Output = Option<String>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        self.project().future.poll(context).map(TaskOutput::into_error)
    }
}

/// Runs a task and returns its error message, if any. A panic counts as an error.
async fn run_catching_panics(mut future: BoxedTask, failure: &Failure) -> Option<String> {
    std::future::poll_fn(move |cx| {
        #[cfg(feature = "sim")]
        if failure.pause.park_if_paused(cx.waker()) {
            return Poll::Pending;
        }
        // Unwind safety: the future is never polled again after a panic, and its state is dropped.
        match catch_unwind(AssertUnwindSafe(|| future.as_mut().poll(cx))) {
            Ok(poll) => poll,
            Err(panic) => {
                failure.panics.fetch_add(1, Ordering::SeqCst);
                Poll::Ready(Some(format!("panic: {}", panic_message(&*panic))))
            }
        }
    })
    .await
}

fn panic_message(panic: &(dyn std::any::Any + Send)) -> &str {
    panic
        .downcast_ref::<&str>()
        .copied()
        .or_else(|| panic.downcast_ref::<String>().map(String::as_str))
        .unwrap_or("no message")
}

/// The maximum time that a shutdown waits for aborted tasks to be dropped.
const ABORT_WAIT: Duration = Duration::from_secs(1);
