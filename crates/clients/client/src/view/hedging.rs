//! Hedged attempts: the next broker is tried as soon as the previous one has failed or is slow, and the first success wins.

use std::pin::Pin;
use std::time::Duration;

use klamm_io::time;

use super::UnknownView;
use crate::in_flight::InFlight;

/// An attempt on one broker. It must have its own deadline.
pub(super) type Attempt<'a, T> = Pin<Box<dyn Future<Output = Result<T, UnknownView>> + Send + 'a>>;

/// Starts the attempts in order. Returns the first success, or else the most specific failure.
pub(super) async fn first_success<'a, T: 'a>(mut waiting: Vec<Attempt<'a, T>>) -> Result<T, UnknownView> {
    waiting.reverse();
    let mut running = InFlight::default();
    let mut cause = UnknownView::NoBroker;
    loop {
        if let Some(attempt) = waiting.pop() {
            running.push(attempt);
        }
        if running.is_empty() {
            return Err(cause);
        }
        match time::timeout(HEDGE_DELAY, running.next()).await {
            Ok(Ok(success)) => return Ok(success),
            // The controller has denied the request, so every broker would return the same error.
            Ok(Err(denied @ UnknownView::Denied { .. })) => return Err(denied),
            Ok(Err(failure)) if specificity(&failure) > specificity(&cause) => cause = failure,
            Ok(Err(_)) | Err(_) => {}
        }
    }
}

/// Ranks a failure by the progress of its attempt.
fn specificity(failure: &UnknownView) -> u8 {
    match failure {
        UnknownView::NoBroker => 0,
        UnknownView::Request(_) => 1,
        UnknownView::NoQuorum { .. } => 2,
        _ => 3,
    }
}

/// The delay is longer than a proof on a healthy broker, which waits up to 500 ms for the voters' next fetch.
const HEDGE_DELAY: Duration = Duration::from_secs(1);
