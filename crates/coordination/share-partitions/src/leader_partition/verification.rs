//! The requests with which a share partition verifies its cached state; [`StateCheck`] decides when they are sent.

use klamm_coordinator_runtime::{SharePersister, ShareStateError};
use klamm_io::{Clock, Monotonic};
use klamm_share::{ShareCall, ShareResponse, StateWrite};
use klamm_types::ErrorCode;

use super::{LeaderPartition, Stage, StateResult, sleep_until_deadline};
use crate::state_check::StateCheck;

impl LeaderPartition {
    /// Records that a fetch has stopped reading this partition.
    pub(crate) fn end_fetch(&self, now: Monotonic) {
        self.with_check(|check| check.end_fetch(now));
    }

    /// Runs the state check if one is due. Returns `false` if the coordinator's state differs from the cached state.
    pub(super) async fn is_current(&self, clock: &dyn Clock, persister: &SharePersister) -> bool {
        if self.with_check(|check| check.is_due()) != Some(true) {
            return true;
        }
        let verified = tokio::select! {
            biased;
            verified = self.verify(clock, persister) => verified,
            never = self.keep_expiring_locks(clock) => never,
        };
        // If the coordinator does not respond, assume that the cached state is current, so that members keep their records.
        let is_current = verified.unwrap_or(true);
        if is_current {
            self.with_check(|check| check.finish(clock.monotonic()));
        }
        is_current
    }

    /// Sends a state write to the coordinator. The write is not sent if it could overwrite the state of a group that was
    /// reset or re-created.
    pub(super) async fn write(&self, clock: &dyn Clock, persister: &SharePersister, write: StateWrite) -> StateResult {
        let is_recent = self.with_check(|check| check.is_recent(clock.monotonic())) == Some(true);
        if !is_recent && !self.verify(clock, persister).await? {
            return Err(ShareStateError::Rejected {
                code: ErrorCode::FENCED_STATE_EPOCH,
                message: "The share group was deleted or its offsets were reset.".to_owned(),
            });
        }
        let start = write.change.start;
        let complete_count = write.change.delivery_complete_count;
        let call = ShareCall::Write {
            key: self.key.clone(),
            state_epoch: write.state_epoch,
            change: write.change,
        };
        let response = persister.call(call).await;
        self.with_check(|check| check.record_write(start, complete_count, response.is_ok()));
        response
    }

    /// Returns whether the coordinator has the expected state.
    async fn verify(&self, clock: &dyn Clock, persister: &SharePersister) -> Result<bool, ShareStateError> {
        if !persister.is_enabled() {
            return Ok(true);
        }
        let ShareResponse::State(Some(summary)) = persister.call(ShareCall::Summarize(self.key.clone())).await? else {
            return Ok(false);
        };
        Ok(self.with_check(|check| check.verify(&summary, clock.monotonic())) == Some(true))
    }

    /// Keeps expiring acquisition locks while a request to the coordinator is pending. The resulting changes are written
    /// after that request completes.
    async fn keep_expiring_locks(&self, clock: &dyn Clock) -> ! {
        loop {
            let deadline = match &mut *self.stage.lock() {
                Stage::Open(open) => open.expire(clock),
                Stage::Loading | Stage::Closed(_) => None,
            };
            sleep_until_deadline(clock, deadline).await;
        }
    }

    /// Runs `action` on the partition's state check. Returns `None` if the partition is not open.
    fn with_check<T>(&self, action: impl FnOnce(&mut StateCheck) -> T) -> Option<T> {
        match &mut *self.stage.lock() {
            Stage::Open(open) => Some(action(&mut open.check)),
            Stage::Loading | Stage::Closed(_) => None,
        }
    }
}
