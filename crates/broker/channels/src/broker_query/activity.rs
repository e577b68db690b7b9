//! The recent activity of a broker: its traffic, its use of tiered storage, and the requesters of metadata changes.

use std::collections::{BTreeMap, VecDeque};

use serde::{Deserialize, Serialize};

/// The recent activity of one broker.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Activity {
    /// Rates for the last hour, oldest first, keyed by the end of each period (Unix time in milliseconds, a
    /// multiple of the period).
    pub traffic: VecDeque<(i64, Rates)>,
    /// Rates in the last period, for the topics that had traffic.
    pub topics: BTreeMap<String, Rates>,
    /// Recent metadata changes, oldest first.
    pub changes: Vec<RecentChange>,
    /// The topics that use tiered storage.
    pub tiered_topics: BTreeMap<String, Tiering>,
}

/// A topic's size in remote storage and its upload lag.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tiering {
    pub bytes: u64,
    pub lag_bytes: u64,
    pub lag_seconds: u64,
}

/// Client produce and consume rates, per second.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Rates {
    pub records_in: f32,
    pub bytes_in: f32,
    pub bytes_out: f32,
}

/// A metadata change that a client requested and the controller applied.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecentChange {
    /// The time of the response, as Unix time in milliseconds.
    pub at: i64,
    /// `Create`, `Update`, `Delete` or [`Self::ELECTION`]. Otherwise this field, `kind` and `name` have the same values as in audit events.
    pub activity: String,
    pub kind: String,
    pub name: String,
    pub principal: String,
    pub client_id: String,
    pub address: String,
}

impl RecentChange {
    /// An election has its own activity, because the controller also changes leaders without a request.
    pub const ELECTION: &str = "Elect";
}

impl std::ops::AddAssign for Rates {
    fn add_assign(&mut self, other: Self) {
        self.records_in += other.records_in;
        self.bytes_in += other.bytes_in;
        self.bytes_out += other.bytes_out;
    }
}

impl Tiering {
    /// Adds the report of another broker. Each broker knows the whole remote size, but only the lag of its own leaders.
    pub fn merge(&mut self, other: Self) {
        self.bytes = self.bytes.max(other.bytes);
        self.lag_bytes += other.lag_bytes;
        self.lag_seconds = self.lag_seconds.max(other.lag_seconds);
    }
}
