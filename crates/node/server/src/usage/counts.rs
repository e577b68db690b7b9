//! The amounts that the table of usage counts.

use std::time::Duration;

use klamm_channels::Usage;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Counts {
    pub(crate) requests: u64,
    pub(crate) records_in: u64,
    /// The bytes of record batches, as the client has compressed them.
    pub(crate) bytes_in: u64,
    pub(crate) bytes_out: u64,
    pub(crate) errors: u64,
    pub(crate) throttle_ms: u64,
}

impl Counts {
    pub(super) fn add(&mut self, other: &Self) {
        self.requests += other.requests;
        self.errors += other.errors;
        self.throttle_ms += other.throttle_ms;
        self.add_traffic(other);
    }

    pub(super) fn add_traffic(&mut self, other: &Self) {
        self.records_in += other.records_in;
        self.bytes_in += other.bytes_in;
        self.bytes_out += other.bytes_out;
    }

    pub(super) fn to_rates(self, elapsed: Duration) -> Usage {
        let rate = |count: u64| count as f64 / elapsed.as_secs_f64().max(1.0);
        Usage {
            requests: rate(self.requests),
            records_in: rate(self.records_in),
            bytes_in: rate(self.bytes_in),
            bytes_out: rate(self.bytes_out),
            errors: rate(self.errors),
            throttled: rate(self.throttle_ms) / 1000.0,
            ..Usage::default()
        }
    }
}
