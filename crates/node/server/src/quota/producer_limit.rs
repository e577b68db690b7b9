//! Limits the memory of producer state: while a broker is at its limit, it assigns no producer ID to the clients that have taken
//! the most.
//!
//! The limit never removes a producer or rejects a batch, because either could duplicate or reorder records. See
//! docs/decisions/0038-memory-limits.md.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use klamm_config::{NodeConfig, keys};
use klamm_io::metrics::{Counter, Gauge};
use klamm_io::{Io, LogRateLimiter, Monotonic};
use klamm_types::ErrorCode;
use parking_lot::Mutex;

use crate::metrics;
use crate::request::Client;

#[derive(Debug)]
pub(crate) struct ProducerLimit {
    io: Io,
    count_max: usize,
    /// Whether the operator has set the count, so that it applies even while memory is free.
    is_explicit: bool,
    assigned: Mutex<AssignedIds>,
    /// The time of the last rejection, and the client's principal and address.
    last_rejection: Mutex<Option<(Monotonic, String)>>,
    /// Keeps the limit's metric registered.
    _count_max_gauge: Gauge,
    clients_gauge: Gauge,
    rejections: Counter,
    log_limiter: LogRateLimiter,
}

/// The number of producer IDs that each client has recently received from this broker.
#[derive(Debug, Default)]
struct AssignedIds {
    counts: BTreeMap<ClientKey, u64>,
    total: u64,
    halved_at: Monotonic,
    /// The fewest producer IDs that the broker has had when a client requested one. That many may stem from before its start, or
    /// from other brokers, so they are no evidence against any client in `counts`.
    inherited: Option<usize>,
}

/// A client's address and principal. Client IDs are no use, because the Java producer numbers them. `None` stands for all clients
/// that exceed [`CLIENTS_MAX`].
type ClientKey = Option<(IpAddr, String)>;

impl ProducerLimit {
    /// Returns the limit of `klamm.producer.id.max.count`, or `None` if producer IDs are unlimited.
    pub(crate) fn new(io: &Io, config: &NodeConfig) -> Option<Self> {
        let default_count_max = io.memory_limit.map(|limit| limit / MEMORY_LIMIT_BYTES_PER_PRODUCER);
        let configured = config.buffer_bytes(keys::KLAMM_PRODUCER_ID_MAX_COUNT, default_count_max);
        let count_max = usize::try_from(configured).ok()?;
        let count_max_gauge = io.metrics.gauge(&metrics::PRODUCER_IDS_MAX, Vec::new());
        count_max_gauge.set(configured);
        Some(Self {
            io: io.clone(),
            count_max,
            is_explicit: config.properties().contains(keys::KLAMM_PRODUCER_ID_MAX_COUNT.name()),
            assigned: Mutex::new(AssignedIds {
                halved_at: io.clock.monotonic(),
                ..AssignedIds::default()
            }),
            last_rejection: Mutex::default(),
            _count_max_gauge: count_max_gauge,
            clients_gauge: io.metrics.gauge(&metrics::PRODUCER_ID_CLIENTS, Vec::new()),
            rejections: io.metrics.counter(&metrics::PRODUCER_ID_REJECTIONS, Vec::new()),
            log_limiter: LogRateLimiter::new(),
        })
    }

    /// Checks whether a broker with `count` producer IDs may assign another one to `client`, and counts it. Fails with
    /// POLICY_VIOLATION, because the Java producer retries a retriable error for ever without reporting it.
    pub(crate) fn admit(&self, client: &Client, count: usize, expiration: Duration) -> Result<(), ErrorCode> {
        let is_reached = self.is_reached(count);
        let now = self.io.clock.monotonic();
        let key = (client.peer.ip(), client.principal.to_string());
        let mut assigned = self.assigned.lock();
        assigned.decay(now, expiration);
        assigned.inherited = Some(assigned.inherited.map_or(count, |inherited| inherited.min(count)));
        let may_reject = is_reached && assigned.explains(count, self.count_max);
        let is_admitted = assigned.try_add(Some(key), may_reject);
        self.clients_gauge.set(assigned.counts.len() as i64);
        drop(assigned);
        if is_admitted {
            return Ok(());
        }
        self.rejections.add(1);
        let name = format!(
            "{} at {}",
            client.principal.to_string().escape_debug(),
            client.peer.ip()
        );
        *self.last_rejection.lock() = Some((now, name));
        if self.log_limiter.is_due(now) {
            tracing::warn!(
                peer = %client.peer, principal = %client.principal, count,
                "rejecting a new idempotent producer, because this broker has too many producer IDs and this client has \
                 created many of them; {}",
                self.remedy()
            );
        }
        Err(ErrorCode::POLICY_VIOLATION)
    }

    /// Returns a clause whose subject is the broker, if it is at the limit with `count` producer IDs, or has recently
    /// rejected a producer.
    pub(crate) fn describe(&self, count: usize) -> Option<String> {
        if !self.is_reached(count) {
            return self.describe_last_rejection();
        }
        let assigned = self.assigned.lock();
        let example = match assigned.counts.iter().max_by_key(|(_, count)| **count) {
            Some((Some((address, principal)), ids))
                if *ids >= assigned.ids_max() && assigned.explains(count, self.count_max) =>
            {
                format!(", such as {} at {address}", principal.escape_debug())
            }
            _ => String::new(),
        };
        Some(format!(
            "has too many producer IDs ({count}), and rejects new idempotent producers of the clients that create the \
             most{example}; {}",
            self.remedy()
        ))
    }

    fn describe_last_rejection(&self) -> Option<String> {
        let (time, client) = self.last_rejection.lock().clone()?;
        let age = self.io.clock.monotonic().since(time);
        (age < REJECTION_NOTE_DURATION).then(|| {
            format!(
                "rejected a new idempotent producer of {client} {} s ago, because it had too many producer IDs; {}",
                age.as_secs(),
                self.remedy()
            )
        })
    }

    fn is_reached(&self, count: usize) -> bool {
        count >= self.count_max && (self.is_explicit || self.io.uses_memory_share(SHORT_MEMORY_PERCENT))
    }

    fn remedy(&self) -> &'static str {
        if self.is_explicit {
            "reuse producers, lower producer.id.expiration.ms or raise klamm.producer.id.max.count"
        } else {
            "reuse producers, lower producer.id.expiration.ms or raise the memory limit"
        }
    }
}

impl AssignedIds {
    /// Halves the counts once per `interval`, so that a repaired client is no longer rejected.
    fn decay(&mut self, now: Monotonic, interval: Duration) {
        let halvings = now.since(self.halved_at).as_millis() / interval.as_millis().max(1);
        if halvings > 0 {
            self.halved_at = now;
            self.counts.retain(|_, count| {
                *count >>= halvings.min(63);
                *count > 0
            });
            self.total = self.counts.values().sum();
        }
    }

    /// Returns whether a substantial part of the broker's `count` producer IDs was added while their clients were being counted.
    fn explains(&self, count: usize, count_max: usize) -> bool {
        count.saturating_sub(self.inherited.unwrap_or(count)) >= count_max / GROWTH_DIVISOR
    }

    /// Returns the number of IDs from which a client is rejected at the limit.
    fn ids_max(&self) -> u64 {
        (self.total / self.counts.len().max(1) as u64).max(IDS_ALWAYS_ASSIGNED)
    }

    /// Counts an ID. At the limit, returns `false` instead for a client that has at least the average number.
    fn try_add(&mut self, key: ClientKey, is_at_limit: bool) -> bool {
        let has_entry = self.counts.len() < CLIENTS_MAX || self.counts.contains_key(&key);
        let ids_max = self.ids_max();
        let count = self.counts.entry(key.filter(|_| has_entry)).or_default();
        if is_at_limit && *count >= ids_max {
            return false;
        }
        *count += 1;
        self.total += 1;
        true
    }
}

/// With fewer producer IDs than one per this many bytes, they are not the reason why memory is short.
const MEMORY_LIMIT_BYTES_PER_PRODUCER: u64 = 1024;
/// The rest is for the kernel's buffers, and for the producers that already have an ID.
const SHORT_MEMORY_PERCENT: u64 = 75;
/// An ordinary application has no more producers than this.
const IDS_ALWAYS_ASSIGNED: u64 = 10;
/// After a restart, the producer IDs must grow by a tenth of the limit before a client is rejected.
const GROWTH_DIVISOR: usize = 10;
const CLIENTS_MAX: usize = 10_000;
/// Memory can fall below the threshold seconds after a rejection, long before an operator runs `klamm status`.
const REJECTION_NOTE_DURATION: Duration = Duration::from_secs(3600);

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    fn client(number: u32) -> ClientKey {
        Some((Ipv4Addr::from(number).into(), "User:a".to_owned()))
    }

    #[test]
    fn only_the_clients_with_the_most_ids_are_rejected() {
        // Each client's number of IDs, and whether it gets another one.
        let cases: [&[(u64, bool)]; 4] = [
            &[(5000, false), (50, true), (0, true)],
            &[(500, false), (500, false), (500, false)],
            &[(9, true), (1, true)],
            &[(10, false)],
        ];
        for case in cases {
            let mut assigned = AssignedIds::default();
            for (number, (count, _)) in (0..).zip(case) {
                assert!((0..*count).all(|_| assigned.try_add(client(number), false)));
            }
            for (number, (_, expected)) in (0..).zip(case) {
                assert_eq!(assigned.try_add(client(number), true), *expected, "{case:?}");
            }
        }
    }

    #[test]
    fn clients_with_ever_new_addresses_share_one_count() {
        let mut assigned = AssignedIds::default();
        let admitted = (0..20_000).filter(|number| assigned.try_add(client(*number), true));
        assert_eq!(admitted.count(), CLIENTS_MAX + 10);
        assert_eq!(assigned.counts.len(), CLIENTS_MAX + 1);
        assigned.decay(Monotonic(0).plus(Duration::from_secs(4)), Duration::from_secs(1));
        assert!(assigned.counts.is_empty() && assigned.total == 0);
    }
}
