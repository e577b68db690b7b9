//! Measures how long a client takes from its ApiVersions request to its first request after authentication.
//!
//! That time includes at least one round trip, also through a proxy. It is the basis of a group member's minimum heartbeat
//! interval, because librdkafka uses the interval as a timeout, which also runs during the handshake (decision 40).

use std::sync::OnceLock;
use std::time::Duration;

use klamm_io::{Clock, Monotonic};

#[derive(Debug, Default)]
pub(crate) struct HandshakeTimer {
    started_at: OnceLock<Monotonic>,
    duration: OnceLock<Duration>,
}

impl HandshakeTimer {
    /// Records an ApiVersions request.
    pub(crate) fn start(&self, software_name: &str, clock: &dyn Clock) {
        if !EXEMPT_SOFTWARE.contains(&software_name) {
            self.started_at.get_or_init(|| clock.monotonic());
        }
    }

    /// Records that an authenticated client's request is about to be handled.
    pub(crate) fn finish(&self, clock: &dyn Clock) {
        if let Some(started_at) = self.started_at.get() {
            self.duration.get_or_init(|| clock.monotonic().since(*started_at));
        }
    }

    /// Returns the duration of the handshake, or zero if it was not measured.
    pub(crate) fn duration(&self) -> Duration {
        self.duration.get().copied().unwrap_or_default()
    }
}

/// The clients whose request timeout is independent of the heartbeat interval, so that a slow start need not delay their
/// rebalances. librdkafka always sends a name, but each binding has its own.
const EXEMPT_SOFTWARE: [&str; 4] = ["", "apache-kafka-java", "kgo", "klamm"];
