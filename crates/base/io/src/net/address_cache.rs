//! The last known addresses of other nodes, which are used while DNS is slow or unavailable.
//!
//! A connection attempt still starts a lookup and prefers its result, so a changed address takes effect immediately. Each
//! host has at most one lookup in flight. The lookup runs in its own task, so it outlives a caller that times out.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::runtime::Handle;

use super::Net;
use crate::metrics::{Collect, Metric, Sample};
use crate::{Clock, Io, LogRateLimiter, Monotonic, TaskKind, Tasks, time, watch};

/// The addresses to use for a connection attempt.
#[derive(Debug)]
pub struct Resolution {
    pub addresses: Vec<SocketAddr>,
    /// The lookup in flight, if `addresses` are only the last known ones.
    pub pending: Option<PendingLookup>,
}

/// A lookup that will confirm or contradict the last known addresses of a host.
#[derive(Debug)]
pub struct PendingLookup {
    last_known: Vec<SocketAddr>,
    lookup: Lookup,
}

#[derive(Debug)]
pub(super) struct AddressCache {
    net: Net,
    clock: Arc<dyn Clock>,
    tasks: Tasks,
    /// The runtime for lookups. A caller's thread is unsuitable, because it may be removed or block on a disk.
    runtime: Handle,
    hosts: Mutex<BTreeMap<String, Entry>>,
    warnings: LogRateLimiter,
}

#[derive(Clone, Debug)]
struct Entry {
    /// The last known addresses, with port 0. Empty if there are none.
    addresses: Vec<SocketAddr>,
    /// The latest lookup, which may have finished.
    lookup: Lookup,
    started_at: Monotonic,
    /// The time until which callers share `lookup` instead of starting another.
    shared_until: Monotonic,
}

/// The result of a lookup, which is `None` while the lookup is in flight.
type Lookup = watch::Receiver<Option<LookupResult>>;
type LookupResult = Result<Vec<SocketAddr>, Arc<io::Error>>;

impl Net {
    /// Returns the network of `io` with a cache for [`Self::resolve_cached`]. Lookups run on the caller's runtime.
    pub fn with_address_cache(io: &Io) -> Self {
        let cache = Arc::new(AddressCache {
            net: io.net.clone(),
            clock: io.clock.clone(),
            tasks: io.tasks.clone(),
            runtime: Handle::current(),
            hosts: Mutex::default(),
            warnings: LogRateLimiter::new(),
        });
        io.metrics.register(&cache);
        Self(io.net.0.clone(), io.net.1, Some(cache))
    }

    /// Like [`Self::resolve`], but returns the last known addresses, if any, when DNS is slow or unavailable.
    pub async fn resolve_cached(&self, host: &str, port: u16) -> io::Result<Resolution> {
        let mut resolution = match self.cache_for(host) {
            Some(cache) => Box::pin(cache.resolve(host)).await?,
            None => Resolution {
                addresses: self.resolve(host, port).await?,
                pending: None,
            },
        };
        for address in &mut resolution.addresses {
            address.set_port(port);
        }
        Ok(resolution)
    }

    /// Looks up `host` for later connection attempts, unless its cached addresses are recent.
    pub async fn prefetch_addresses(&self, host: &str) {
        if let Some(cache) = self.cache_for(host).filter(|cache| !cache.has_recent_addresses(host)) {
            wait_for_result(cache.join_lookup(host).lookup).await;
        }
    }

    fn cache_for(&self, host: &str) -> Option<&Arc<AddressCache>> {
        self.2.as_ref().filter(|_| host.parse::<std::net::IpAddr>().is_err())
    }
}

impl PendingLookup {
    /// Completes if the lookup shows that a last known address no longer belongs to the host. Otherwise it never completes.
    pub async fn wait_until_outdated(self) {
        let is_outdated = match wait_for_result(self.lookup).await {
            Some(Ok(current)) => self.last_known.iter().any(|address| !current.contains(address)),
            Some(Err(error)) => error.kind() == ErrorKind::NotFound,
            None => false,
        };
        if !is_outdated {
            std::future::pending::<()>().await;
        }
    }
}

impl AddressCache {
    async fn resolve(self: &Arc<Self>, host: &str) -> io::Result<Resolution> {
        let entry = self.join_lookup(host);
        let is_known = !entry.addresses.is_empty();
        let result = tokio::select! {
            biased;
            result = wait_for_result(entry.lookup.clone()) => result,
            () = time::sleep_until(&*self.clock, entry.started_at.plus(LOOKUP_WAIT)), if is_known => {
                let last_known = entry.addresses.clone();
                let pending = Some(PendingLookup { last_known, lookup: entry.lookup });
                return Ok(Resolution { addresses: entry.addresses, pending });
            }
        };
        let addresses = match result {
            Some(Ok(addresses)) => addresses,
            Some(Err(error)) if is_known && error.kind() != ErrorKind::NotFound => entry.addresses,
            Some(Err(error)) => return Err(io::Error::new(error.kind(), error)),
            None => self.net.resolve(host, 0).await?,
        };
        Ok(Resolution {
            addresses,
            pending: None,
        })
    }

    fn has_recent_addresses(&self, host: &str) -> bool {
        let now = self.clock.monotonic();
        let is_recent = |entry: &Entry| !entry.addresses.is_empty() && now.since(entry.started_at) < REFRESH_INTERVAL;
        self.hosts.lock().get(host).is_some_and(is_recent)
    }

    /// Returns the host's entry, after starting a lookup unless there is one to share.
    fn join_lookup(self: &Arc<Self>, host: &str) -> Entry {
        let mut hosts = self.hosts.lock();
        let now = self.clock.monotonic();
        if let Some(entry) = hosts.get(host).filter(|entry| now < entry.shared_until) {
            return entry.clone();
        }
        let (sender, lookup) = watch::channel(None);
        let entry = Entry {
            addresses: hosts.remove(host).map(|entry| entry.addresses).unwrap_or_default(),
            lookup,
            started_at: now,
            shared_until: Monotonic(u64::MAX),
        };
        if hosts.len() >= HOSTS_MAX {
            let oldest = hosts.iter().min_by_key(|(_, entry)| entry.shared_until);
            if let Some(oldest) = oldest.map(|(host, _)| host.clone()) {
                hosts.remove(&oldest);
            }
        }
        hosts.insert(host.to_owned(), entry.clone());
        drop(hosts);
        let cache = self.clone();
        let host = host.to_owned();
        self.tasks.spawn_on(&self.runtime, TaskKind::NameLookup, async move {
            let result = cache.net.resolve(&host, 0).await.map_err(Arc::new);
            cache.store_result(&host, &result, now);
            sender.send_modify(|slot| *slot = Some(result));
        });
        entry
    }

    fn store_result(&self, host: &str, result: &LookupResult, started_at: Monotonic) {
        let now = self.clock.monotonic();
        let elapsed = now.since(started_at);
        if elapsed >= SLOW_LOOKUP_WARNING && self.warnings.is_due(now) {
            tracing::warn!(
                host,
                ?elapsed,
                "slow DNS lookup; check the name servers in /etc/resolv.conf"
            );
        }
        let mut hosts = self.hosts.lock();
        let Some(entry) = hosts.get_mut(host) else { return };
        entry.shared_until = if elapsed < LOOKUP_WAIT {
            now
        } else {
            now.plus(SLOW_RESULT_LIFETIME)
        };
        match result {
            Ok(addresses) => entry.addresses.clone_from(addresses),
            // The name no longer exists, so its addresses may be assigned to another host.
            Err(error) if error.kind() == ErrorKind::NotFound => entry.addresses.clear(),
            Err(_) => {}
        }
    }
}

impl Collect for AddressCache {
    fn collect(&self, samples: &mut Vec<Sample>) {
        samples.push(Sample::count(&CACHED_HOSTS, Vec::new(), self.hosts.lock().len()));
    }
}

/// Returns `None` if the lookup was cancelled because the node is stopping.
async fn wait_for_result(mut lookup: Lookup) -> Option<LookupResult> {
    while lookup.borrow_and_update().is_none() {
        lookup.changed().await.ok()?;
    }
    lookup.borrow().clone()
}

static CACHED_HOSTS: Metric = Metric {
    name: "klamm_address_cache_hosts",
    mbean: None,
    help: "Host names in the cache of the last known addresses of other nodes",
};
const HOSTS_MAX: usize = 4096;
/// How long a lookup may take before the last known addresses are used.
const LOOKUP_WAIT: Duration = Duration::from_millis(100);
/// How long the result of a slow lookup is reused. Without reuse, a name whose addresses differ in every response would
/// invalidate every new connection.
const SLOW_RESULT_LIFETIME: Duration = Duration::from_secs(1);
const SLOW_LOOKUP_WARNING: Duration = Duration::from_secs(4);
const REFRESH_INTERVAL: Duration = Duration::from_secs(60);
