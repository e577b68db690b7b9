//! The usage of one connection that the table has not collected yet.

use std::fmt;
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use foldhash::fast::FixedState;
use hashbrown::HashMap;
use klamm_channels::UsageKey;
use klamm_io::Monotonic;
use klamm_types::Uuid;
use parking_lot::Mutex;

use super::{Counts, UsageMeter};
use crate::request::{ClientState, ConnectionId};

/// A connection's handle. Dropping it moves the last counts to the table.
pub(crate) struct ConnectionUsage {
    meter: Arc<UsageMeter>,
    connection: ConnectionId,
    peer: SocketAddr,
    pending: Arc<Mutex<PendingUsage>>,
}

#[derive(Default)]
pub(super) struct PendingUsage {
    /// `None` until the first request after the authentication.
    client: Option<Arc<UsageKey>>,
    /// The start of the client ID in `client`, as the client sends it.
    client_id: Box<[u8]>,
    software: Box<str>,
    total: Counts,
    topics: TopicCounts,
    /// The part of a throttle that has not been counted yet.
    throttle: Range<Monotonic>,
    /// The topics that the connection has used last. A throttle delays all of them.
    recent_topics: Vec<Uuid>,
}

pub(super) struct CollectedUsage {
    pub(super) client: Arc<UsageKey>,
    pub(super) total: Counts,
    pub(super) topics: TopicCounts,
}

pub(super) type TopicCounts = HashMap<Uuid, Counts, FixedState>;

impl ConnectionUsage {
    pub(crate) fn new(meter: &Arc<UsageMeter>, client: &ClientState) -> Arc<Self> {
        let pending = Arc::<Mutex<PendingUsage>>::default();
        meter.connections.lock().insert(client.connection, pending.clone());
        Arc::new(Self {
            meter: meter.clone(),
            connection: client.connection,
            peer: client.peer,
            pending,
        })
    }

    pub(crate) fn set_software(&self, name: &str, version: &str) {
        if !name.is_empty() {
            self.pending.lock().software = truncate(&format!("{name} {version}")).into();
        }
    }

    /// Counts a request. The following counts belong to its client ID.
    pub(crate) fn count_request(&self, client: &ClientState, client_id: Option<&[u8]>) {
        let client_id = client_id.unwrap_or_default();
        let client_id = &client_id[..client_id.len().min(NAME_BYTES_MAX)];
        let mut pending = self.pending.lock();
        if pending.client.is_none() || *pending.client_id != *client_id {
            self.meter.flush(&mut pending);
            pending.client_id = client_id.into();
            pending.client = Some(Arc::new(UsageKey {
                client_id: truncate(&String::from_utf8_lossy(client_id)),
                user: truncate(&client.principal.to_string()),
                address: self.peer.ip().to_canonical().to_string(),
                software: pending.software.to_string(),
                ..UsageKey::default()
            }));
        }
        pending.total.requests += 1;
    }

    pub(crate) fn count_errors(&self, errors: u64) {
        self.pending.lock().total.errors += errors;
    }

    /// Starts a throttle. It counts as the time passes, because it can be longer than the window of a rate.
    pub(crate) fn throttle(&self, duration: Duration) {
        let now = self.meter.clock.monotonic();
        let mut pending = self.pending.lock();
        pending.count_throttle(now);
        pending.throttle = now..pending.throttle.end.max(now.plus(duration));
    }

    /// Adds to a topic's counts. Only its traffic also counts for the client, because one request can concern many topics.
    pub(crate) fn add_for_topic(&self, topic: Uuid, counts: &Counts) {
        let mut pending = self.pending.lock();
        pending.total.add_traffic(counts);
        pending.topics.entry(topic).or_default().add(counts);
    }

    /// Names the client in a log line.
    pub(crate) fn describe(&self) -> String {
        let Some(client) = self.pending.lock().client.clone() else {
            return self.peer.to_string();
        };
        format!(
            "the client {:?} of {} at {}",
            client.client_id,
            client.user.escape_debug(),
            self.peer
        )
    }
}

impl PendingUsage {
    pub(super) fn client(&self) -> Option<&Arc<UsageKey>> {
        self.client.as_ref()
    }

    /// Removes the counts. Returns `None` if there are none.
    pub(super) fn take(&mut self, now: Monotonic) -> Option<CollectedUsage> {
        self.count_throttle(now);
        if !self.topics.is_empty() {
            self.recent_topics = Vec::from_iter(self.topics.keys().copied());
        }
        for topic in self.recent_topics.iter().filter(|_| self.total.throttle_ms > 0) {
            self.topics.entry(*topic).or_default().throttle_ms = self.total.throttle_ms;
        }
        let client = self
            .client
            .as_ref()
            .filter(|_| self.total != Counts::default() || !self.topics.is_empty())?;
        Some(CollectedUsage {
            client: client.clone(),
            total: std::mem::take(&mut self.total),
            topics: std::mem::take(&mut self.topics),
        })
    }

    fn count_throttle(&mut self, now: Monotonic) {
        let elapsed_ms = now.min(self.throttle.end).since(self.throttle.start).as_millis() as u64;
        self.total.throttle_ms += elapsed_ms;
        self.throttle.start = self.throttle.start.plus(Duration::from_millis(elapsed_ms));
    }
}

impl Drop for ConnectionUsage {
    fn drop(&mut self) {
        self.meter.connections.lock().remove(&self.connection);
        self.meter.flush(&mut self.pending.lock());
    }
}

impl fmt::Debug for ConnectionUsage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.connection.fmt(f)
    }
}

fn truncate(text: &str) -> String {
    text[..text.floor_char_boundary(NAME_BYTES_MAX)].to_owned()
}

const NAME_BYTES_MAX: usize = 256;
