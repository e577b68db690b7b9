//! Limits the work that one connection does before the other connections of its thread get their turn.

use std::cell::Cell;
use std::time::{Duration, Instant};

use crate::real::thread::now;

/// The time and the number of requests that a connection has used since it last yielded its thread to other connections.
#[derive(Debug, Default)]
pub struct TurnBudget {
    /// The time of the first budget check.
    started_at: Option<Instant>,
    requests: u32,
}

impl TurnBudget {
    /// Makes the budgets on the calling thread count real time. A simulation must not depend on the speed of the machine.
    pub(crate) fn measure_on_this_thread() {
        MEASURES_TIME.set(true);
    }

    /// Returns whether the connection has used up its budget and must yield to other connections. If so, the budget is
    /// reset. Call this method after each request that was read together with other requests.
    pub fn is_exhausted(&mut self) -> bool {
        self.requests += 1;
        let is_out_of_time = MEASURES_TIME.get() && {
            let now = now();
            now.saturating_duration_since(*self.started_at.get_or_insert(now)) >= BUDGET_TIME_MAX
        };
        let is_exhausted = is_out_of_time || self.requests >= BUDGET_REQUESTS_MAX;
        if is_exhausted {
            *self = Self::default();
        }
        is_exhausted
    }
}

thread_local! {
    static MEASURES_TIME: Cell<bool> = const { Cell::new(false) };
}

/// The maximum time that a connection may run before it yields. It is long compared with the socket poll that follows a
/// yield, but too short for other clients to notice.
const BUDGET_TIME_MAX: Duration = Duration::from_micros(300);
const BUDGET_REQUESTS_MAX: u32 = 64;
