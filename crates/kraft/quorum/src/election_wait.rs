//! Repeats a requested unclean election while running brokers have not reported their logs yet (decision 41).

use std::time::Duration;

use klamm_controller::{ControllerRequest, ControllerResponse};
use klamm_io::{Clock, time};

use crate::controller::{ControllerError, ControllerHandle};

pub(crate) async fn elect(
    controller: &ControllerHandle,
    clock: &dyn Clock,
    mut request: ControllerRequest,
) -> Result<ControllerResponse, ControllerError> {
    let started_at = clock.monotonic();
    let timeout = request.call.client_timeout();
    let wait_until = started_at.plus(timeout.map_or(WAIT_MAX, |timeout| WAIT_MAX.min(timeout / 2)));
    loop {
        request.context.may_await_logs = clock.monotonic() < wait_until;
        match controller.submit(request.clone(), started_at).await? {
            ControllerResponse::AwaitingLogs => time::sleep(RETRY_BACKOFF).await,
            response => return Ok(response),
        }
    }
}

const WAIT_MAX: Duration = Duration::from_secs(5);
const RETRY_BACKOFF: Duration = Duration::from_millis(100);
