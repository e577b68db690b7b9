//! Shares the broker's [`FailoverConsent`] between the Produce handlers, the heartbeats and a task that supplies its time and metadata.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use klamm_healing::{Consent, ConsentResponse, FailoverConsent, TICK_INTERVAL};
use klamm_io::{Io, TaskKind, time, watch};
use klamm_quorum::{CombinedConsent, QuorumStatus};
use klamm_replica::LeaderStatus;
use klamm_types::Offset;
use parking_lot::Mutex;
use tokio::sync::Notify;

/// The broker's consent to early failover. The default never consents, and always acknowledges `acks=1` writes on its own.
/// Clones share the state.
#[derive(Clone, Debug, Default)]
pub struct EarlyFailover(Option<Arc<Shared>>);

#[derive(Debug)]
struct Shared {
    state: Mutex<State>,
    /// Whether a write without `acks=all` has arrived since the last tick. Only the first such write takes the lock.
    has_new_write: AtomicBool,
    /// A copy of [`FailoverConsent::may_acknowledge`].
    may_acknowledge: AtomicBool,
    /// A copy of [`FailoverConsent::is_ignored`].
    is_ignored: AtomicBool,
    needs_heartbeat: Notify,
    has_confirmation: Notify,
    combined: CombinedConsent,
}

#[derive(Debug)]
struct State {
    consent: FailoverConsent,
    /// Describes a recent write without `acks=all`.
    writer: String,
}

impl EarlyFailover {
    pub fn new(session_timeout: Duration, quorum: &QuorumStatus) -> Self {
        Self(Some(Arc::new(Shared {
            state: Mutex::new(State {
                consent: FailoverConsent::new(session_timeout),
                writer: String::new(),
            }),
            has_new_write: AtomicBool::new(false),
            may_acknowledge: AtomicBool::new(false),
            is_ignored: AtomicBool::new(false),
            needs_heartbeat: Notify::new(),
            has_confirmation: Notify::new(),
            combined: quorum.combined_consent.clone(),
        })))
    }

    /// Starts the task. `applied` is the offset of the last metadata record that the partitions reflect.
    pub fn start(&self, io: &Io, applied: watch::Receiver<Offset>) {
        if let Some(shared) = &self.0 {
            let tasks = io.tasks.child("failover-consent");
            tasks.spawn(TaskKind::IsrMaintenance, shared.clone().run(applied));
        }
    }

    pub fn is_allowed(&self) -> bool {
        let is_given = |shared: &Arc<Shared>| shared.state.lock().consent.is_given();
        self.0.as_ref().is_some_and(is_given)
    }

    /// Returns whether the broker has recently taken a write without `acks=all`.
    pub(crate) fn is_withdrawn(&self) -> bool {
        self.0.is_some() && !self.is_allowed()
    }

    /// Records a write without `acks=all`. Call it before the append.
    pub fn record_write(&self, describe: impl FnOnce() -> String) {
        let Some(shared) = &self.0 else { return };
        if !shared.has_new_write.load(Ordering::SeqCst) && !shared.has_new_write.swap(true, Ordering::SeqCst) {
            shared.update(|state| state.writer = describe());
        }
    }

    /// Returns the description of a write that has withdrawn the consent, or `None` if there is none.
    pub fn blocking_write(&self) -> Option<String> {
        let state = self.0.as_ref()?.state.lock();
        (!state.consent.is_given()).then(|| state.writer.clone())
    }

    pub(crate) fn leader_status(&self) -> LeaderStatus {
        match &self.0 {
            Some(shared) if !shared.may_acknowledge.load(Ordering::SeqCst) => {
                if shared.is_ignored.load(Ordering::Relaxed) {
                    LeaderStatus::Relinquished
                } else {
                    LeaderStatus::Unconfirmed
                }
            }
            _ => LeaderStatus::Confirmed,
        }
    }

    /// Completes when a withdrawal needs a heartbeat. It is cancellation-safe.
    pub(crate) async fn wait_for_withdrawal(&self) {
        match &self.0 {
            Some(shared) => shared.needs_heartbeat.notified().await,
            None => std::future::pending().await,
        }
    }

    pub(crate) fn start_heartbeat(&self) -> Consent {
        let Some(shared) = &self.0 else {
            return Consent::Withdrawn;
        };
        let consent = shared.update(|state| state.consent.start_heartbeat());
        shared.combined.set_given(consent == Consent::Given);
        consent
    }

    pub(crate) fn finish_heartbeat(&self, response: ConsentResponse) {
        if let Some(shared) = &self.0 {
            shared.update(|state| state.consent.finish_heartbeat(response));
            if matches!(response, ConsentResponse::Confirmed(_)) {
                shared.has_confirmation.notify_one();
            }
        }
    }
}

impl Shared {
    async fn run(self: Arc<Self>, mut applied: watch::Receiver<Offset>) {
        let mut next_tick = pin!(time::sleep(TICK_INTERVAL));
        loop {
            let awaits_metadata = self.update(|state| {
                state.consent.on_applied(*applied.borrow_and_update());
                state.consent.awaits_metadata()
            });
            tokio::select! {
                biased;
                () = self.has_confirmation.notified() => {}
                Ok(()) = applied.changed(), if awaits_metadata => {}
                () = next_tick.as_mut() => {
                    next_tick.set(time::sleep(TICK_INTERVAL));
                    self.update(|state| {
                        state.consent.tick();
                        if self.has_new_write.swap(false, Ordering::SeqCst) {
                            state.consent.on_write();
                        }
                    });
                }
            }
        }
    }

    /// Applies a change and publishes its result. A writer sets `has_new_write` before it reads `may_acknowledge`, so every
    /// heartbeat reflects the writes that the broker has acknowledged on its own.
    fn update<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.state.lock();
        let needed_heartbeat = state.consent.needs_heartbeat();
        if self.has_new_write.load(Ordering::SeqCst) {
            state.consent.on_write();
        }
        let result = change(&mut state);
        self.may_acknowledge
            .store(state.consent.may_acknowledge(), Ordering::SeqCst);
        self.is_ignored.store(state.consent.is_ignored(), Ordering::Relaxed);
        if state.consent.needs_heartbeat() && !needed_heartbeat {
            self.needs_heartbeat.notify_one();
        }
        result
    }
}
