//! The memory pools of a broker's or a controller's connections, with their metrics.
//!
//! Each kind of traffic has its own pool, so that producers cannot starve other clients, and no client can starve
//! replication or the quorum. See docs/decisions/0038-memory-limits.md.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use klamm_config::{NodeConfig, keys};
use klamm_io::Io;
use klamm_io::metrics::{Collect, Sample};

use super::memory_pool::MemoryPool;
use crate::metrics;

#[derive(Debug)]
pub(crate) struct NetworkMemory {
    /// The role that uses the pools: the broker or the controller.
    node: &'static str,
    /// The pools, in the order of [`PoolKind::ALL`].
    pools: [MemoryPool; PoolKind::ALL.len()],
    /// The number of stalled connections that were closed for each pool.
    expired_counts: [AtomicU64; PoolKind::ALL.len()],
}

/// The kinds of traffic that have their own pool.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PoolKind {
    /// Produce requests, and all requests that are too large for [`Self::SmallRequests`].
    Requests,
    /// The other requests of clients, such as fetches and heartbeats.
    SmallRequests,
    /// Replica fetches, the quorum's requests and other requests that only nodes send.
    NodeRequests,
    /// Large responses that are being built, and responses that the socket has not accepted yet.
    Responses,
}

impl NetworkMemory {
    /// Creates the pools of a broker or a controller (`node`), and registers their metrics.
    pub(crate) fn new(io: &Io, config: &NodeConfig, node: &'static str) -> Arc<Self> {
        let share = |divisor: u64| io.memory_limit.map(|limit| limit / divisor);
        let request_bytes = config.buffer_bytes(keys::QUEUED_MAX_REQUEST_BYTES, share(REQUESTS_DIVISOR));
        let response_bytes = config.buffer_bytes(keys::KLAMM_QUEUED_MAX_RESPONSE_BYTES, share(RESPONSES_DIVISOR));
        let bytes = |kind| match kind {
            PoolKind::Requests => request_bytes,
            PoolKind::SmallRequests | PoolKind::NodeRequests => request_bytes / RESERVE_DIVISOR,
            PoolKind::Responses => response_bytes,
        };
        let memory = Arc::new(Self {
            node,
            pools: PoolKind::ALL.map(|kind| MemoryPool::new(bytes(kind), &io.clock)),
            expired_counts: Default::default(),
        });
        io.metrics.register(&memory);
        memory
    }

    pub(crate) fn pool(&self, kind: PoolKind) -> &MemoryPool {
        &self.pools[kind as usize]
    }

    pub(crate) fn count_expired_connection(&self, kind: PoolKind) {
        self.expired_counts[kind as usize].fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the reason why connections have been waiting for memory without any progress, or `None` if they have not.
    pub(crate) fn unready_reason(&self) -> Option<&'static str> {
        let is_blocked = |kind: &PoolKind| {
            let usage = self.pool(*kind).usage();
            usage.is_some_and(|usage| usage.blocked_for >= BLOCKED_MAX)
        };
        Some(match PoolKind::ALL.into_iter().find(is_blocked)? {
            PoolKind::Requests | PoolKind::SmallRequests | PoolKind::NodeRequests => {
                "the memory for requests is exhausted (queued.max.request.bytes)"
            }
            PoolKind::Responses => "the memory for responses is exhausted (klamm.queued.max.response.bytes)",
        })
    }
}

impl PoolKind {
    const ALL: [Self; 4] = [Self::Requests, Self::SmallRequests, Self::NodeRequests, Self::Responses];

    fn label(self) -> &'static str {
        match self {
            Self::Requests => "requests",
            Self::SmallRequests => "small_requests",
            Self::NodeRequests => "node_requests",
            Self::Responses => "responses",
        }
    }
}

impl Collect for NetworkMemory {
    fn collect(&self, samples: &mut Vec<Sample>) {
        let node = || ("node", self.node.to_owned());
        for kind in PoolKind::ALL {
            let Some(usage) = self.pool(kind).usage() else {
                continue;
            };
            let labels = || vec![node(), ("pool", kind.label().to_owned())];
            let expired_count = self.expired_counts[kind as usize].load(Ordering::Relaxed);
            samples.extend([
                Sample::gauge(&metrics::NETWORK_MEMORY, labels(), usage.used),
                Sample::gauge(&metrics::NETWORK_MEMORY_MAX, labels(), usage.size),
                Sample::count(&metrics::NETWORK_MEMORY_WAITERS, labels(), usage.waiters_count),
                Sample::counter(&metrics::NETWORK_MEMORY_EXPIRED, labels(), expired_count),
            ]);
            if kind == PoolKind::Requests {
                samples.extend([
                    Sample::gauge(&metrics::MEMORY_POOL_AVAILABLE, vec![node()], usage.size - usage.used),
                    Sample::gauge(&metrics::MEMORY_POOL_USED, vec![node()], usage.used),
                ]);
            }
        }
    }
}

/// By default, requests use at most a quarter of the cgroup's memory limit.
const REQUESTS_DIVISOR: u64 = 4;
/// By default, responses use at most an eighth of the cgroup's memory limit.
const RESPONSES_DIVISOR: u64 = 8;
/// Small requests and the requests of nodes each have an eighth of `queued.max.request.bytes`, in addition to it.
const RESERVE_DIVISOR: i64 = 8;
/// A node is not ready once a pool has admitted no waiter for this long. Stalled connections expire sooner, so they do not
/// affect readiness.
pub(crate) const BLOCKED_MAX: Duration = Duration::from_secs(15);
