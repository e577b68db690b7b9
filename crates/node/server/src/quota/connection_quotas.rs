//! Limits the number of connections and their creation rate, like Kafka's `ConnectionQuotas`.
//!
//! A connection is rejected if its address exceeds `connection_creation_rate`, and is closed immediately if its address
//! exceeds `max.connections.per.ip`. A listener stops accepting connections while `max.connection.creation.rate` or the
//! node's or listener's `max.connections` is exceeded.
//!
//! The inter-broker listener is exempt from the node-wide limits if there are other listeners. If inter-broker connections
//! push the node over its limit, or if the limit is lowered, the other listeners close their least recently used
//! connections. A broker and a controller in one process are counted separately.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use klamm_config::{Key, NodeConfig, keys};
use klamm_io::{Clock, Io, LogRateLimiter, Net, time};
use klamm_metadata::ClientQuotas;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::address_rates::AddressRates;
use super::connection_rate::ConnectionRate;

/// Counts the connections of all broker listeners, or of all controller listeners. Clones share the counts.
#[derive(Clone, Debug)]
pub struct ConnectionQuotas(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    clock: Arc<dyn Clock>,
    net: Net,
    state: Mutex<QuotaState>,
    /// Rate-limits the warning about the file descriptor limit, which has no config key.
    file_descriptor_warning: LogRateLimiter,
    /// Notified when a connection ends or a limit changes.
    capacity_changed: Notify,
}

#[derive(Debug)]
struct QuotaState {
    total: usize,
    total_max: usize,
    /// The number of connections that the process's file descriptor limit allows.
    file_descriptors_max: usize,
    next_id: u64,
    total_rate: ConnectionRate,
    total_rate_max: u32,
    per_ip: BTreeMap<IpAddr, usize>,
    per_ip_max: usize,
    /// `max.connections.per.ip.overrides`, as configured and by address.
    overrides: BTreeMap<String, i32>,
    per_ip_overrides: BTreeMap<IpAddr, usize>,
    address_rates: AddressRates,
    /// `quota.window.num` and `quota.window.size.seconds`.
    windows: (usize, Duration),
    listeners: BTreeMap<Arc<str>, ListenerState>,
    inter_broker: Arc<str>,
}

#[derive(Debug)]
struct ListenerState {
    /// The open connections, in the order in which they were accepted.
    open: BTreeMap<u64, Arc<ConnectionActivity>>,
    max: usize,
    rate: ConnectionRate,
    rate_max: u32,
}

/// A permit that counts a connection against the limits. The connection holds the permit for as long as it is open.
#[derive(Debug)]
pub(crate) struct ConnectionPermit {
    shared: Arc<Shared>,
    listener: Arc<str>,
    ip: IpAddr,
    id: u64,
    activity: Arc<ConnectionActivity>,
}

/// Tracks when a connection was last used, so that the least recently used ones can be closed.
#[derive(Debug, Default)]
pub(crate) struct ConnectionActivity {
    /// When the connection became inactive, in nanoseconds of the monotonic clock; 0 while it is active.
    inactive_since: AtomicU64,
    /// Notified when the connection must close because the node is over its limit or isolated.
    eviction: Notify,
}

/// Why a connection from an address is rejected.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AdmissionError {
    #[error("address {ip} already has the configured maximum of {max} connections")]
    TooManyConnections { ip: IpAddr, max: usize },
    /// The connection is closed only after `wait`, so that the peer does not retry immediately.
    #[error("address {ip} exceeded its connection creation rate and is throttled for {} ms", .wait.as_millis())]
    RateExceeded { ip: IpAddr, wait: Duration },
}

impl ConnectionQuotas {
    /// Creates quotas for `listeners` from the static configuration, allowing `file_descriptors_max` file descriptors.
    pub(crate) fn new(io: &Io, config: &NodeConfig, listeners: &[&str], file_descriptors_max: usize) -> Self {
        let state = QuotaState {
            total: 0,
            total_max: 0,
            file_descriptors_max,
            next_id: 0,
            total_rate: rate(config),
            total_rate_max: 0,
            per_ip: BTreeMap::new(),
            per_ip_max: 0,
            overrides: BTreeMap::new(),
            per_ip_overrides: BTreeMap::new(),
            address_rates: AddressRates::default(),
            windows: windows(config),
            listeners: BTreeMap::new(),
            inter_broker: config.listeners().inter_broker().0.into(),
        };
        let quotas = Self(Arc::new(Shared {
            clock: io.clock.clone(),
            net: io.net.clone(),
            file_descriptor_warning: LogRateLimiter::new(),
            state: Mutex::new(state),
            capacity_changed: Notify::new(),
        }));
        quotas.set_limits(config);
        for listener in listeners {
            quotas.add_listener(config, listener);
        }
        quotas
    }

    /// Starts counting the connections of a listener, unless they are counted already.
    pub(crate) fn add_listener(&self, config: &NodeConfig, name: &str) {
        let new = || ListenerState {
            open: BTreeMap::new(),
            max: count(listener_value(config, name, keys::MAX_CONNECTIONS)),
            rate: rate(config),
            rate_max: per_second(listener_value(config, name, keys::MAX_CONNECTION_CREATION_RATE)),
        };
        self.0.state.lock().listeners.entry(name.into()).or_insert_with(new);
    }

    pub(crate) fn remove_listener(&self, name: &str) {
        self.0.state.lock().listeners.remove(name);
    }

    /// Returns the connection limit, given `max.connections` and the available file descriptors.
    pub(crate) fn max(&self) -> usize {
        self.0.state.lock().max()
    }

    /// Applies new limits, closes connections over the node's limit, and wakes waiting listeners.
    pub(crate) async fn set_config(&self, config: &NodeConfig) {
        let have_overrides_changed = self.set_limits(config);
        if have_overrides_changed {
            self.resolve_overrides(config).await;
        }
    }

    /// Resolves host names in the per-IP overrides. Overrides for unresolvable hosts have no effect.
    pub(crate) async fn resolve_overrides(&self, config: &NodeConfig) {
        for (host, max) in config.max_connections_per_ip_overrides() {
            if host.parse::<IpAddr>().is_ok() {
                continue;
            }
            match self.resolve_host(&host).await {
                Some(ip) => drop(self.0.state.lock().per_ip_overrides.insert(ip, count(max))),
                None => tracing::warn!(host, "cannot resolve a host in max.connections.per.ip.overrides"),
            }
        }
    }

    /// Resolves a host name, with a timeout.
    async fn resolve_host(&self, host: &str) -> Option<IpAddr> {
        let resolved = time::timeout(RESOLVE_TIMEOUT, self.0.net.resolve(host, 0)).await;
        let address = resolved.ok()?.ok()?.first()?.ip();
        Some(address.to_canonical())
    }

    /// Applies the per-IP quotas.
    pub(crate) async fn set_client_quotas(&self, quotas: &ClientQuotas) {
        let hosts = self.0.state.lock().address_rates.apply(quotas);
        for (host, max) in hosts {
            match self.resolve_host(&host).await {
                Some(ip) => self.0.state.lock().address_rates.set_host_limit(ip, max),
                None => tracing::warn!(host, "cannot resolve a host that has a connection_creation_rate quota"),
            }
        }
    }

    /// Applies the limits. Returns whether the overrides changed, so that their host names must be resolved.
    fn set_limits(&self, config: &NodeConfig) -> bool {
        let overrides = config.max_connections_per_ip_overrides();
        let mut state = self.0.state.lock();
        state.total_max = count(config.get(keys::MAX_CONNECTIONS));
        state.total_rate_max = per_second(config.get(keys::MAX_CONNECTION_CREATION_RATE));
        state.per_ip_max = count(config.get(keys::MAX_CONNECTIONS_PER_IP));
        let have_overrides_changed = state.overrides != overrides;
        if have_overrides_changed {
            let addresses = overrides
                .iter()
                .filter_map(|(host, max)| Some((host.parse::<IpAddr>().ok()?.to_canonical(), count(*max))));
            state.per_ip_overrides = addresses.collect();
            state.overrides = overrides;
        }
        for (name, listener) in &mut state.listeners {
            listener.max = count(listener_value(config, name, keys::MAX_CONNECTIONS));
            listener.rate_max = per_second(listener_value(config, name, keys::MAX_CONNECTION_CREATION_RATE));
        }
        state.close_excess();
        drop(state);
        self.0.capacity_changed.notify_waiters();
        have_overrides_changed
    }

    /// Closes all open connections, without waiting for their requests.
    pub fn close_all(&self) {
        let state = self.0.state.lock();
        for activity in state.listeners.values().flat_map(|listener| listener.open.values()) {
            activity.eviction.notify_one();
        }
    }

    /// Returns the number of open connections.
    pub fn open(&self) -> usize {
        self.0.state.lock().total
    }

    /// Waits until the listener may have one more connection, and counts it.
    pub(crate) async fn admit(&self, listener: &Arc<str>, ip: IpAddr) -> Result<ConnectionPermit, AdmissionError> {
        let ip = ip.to_canonical();
        let wait = self.0.state.lock().record_address(ip, &*self.0.clock);
        if !wait.is_zero() {
            return Err(AdmissionError::RateExceeded { ip, wait });
        }
        let delay = self.0.state.lock().record(listener, &*self.0.clock);
        if !delay.is_zero() {
            time::sleep(delay).await;
        }
        loop {
            let mut capacity_changed = pin!(self.0.capacity_changed.notified());
            capacity_changed.as_mut().enable();
            if let Some(permit) = self.try_admit(listener, ip) {
                return permit;
            }
            capacity_changed.await;
        }
    }

    fn try_admit(&self, listener: &Arc<str>, ip: IpAddr) -> Option<Result<ConnectionPermit, AdmissionError>> {
        let mut state = self.0.state.lock();
        if !state.has_capacity(listener) {
            let lacks_file_descriptors = state.total >= state.file_descriptors_max;
            if lacks_file_descriptors && self.0.file_descriptor_warning.is_due(self.0.clock.monotonic()) {
                tracing::warn!(
                    connections = state.total,
                    "not accepting new connections, because the remaining file descriptors are reserved for files: \
                     raise the open file limit (ulimit -n, or LimitNOFILE in systemd) or lower max.connections"
                );
            }
            return None;
        }
        let max = state.per_ip_overrides.get(&ip).copied().unwrap_or(state.per_ip_max);
        if state.per_ip.get(&ip).copied().unwrap_or(0) >= max {
            return Some(Err(AdmissionError::TooManyConnections { ip, max }));
        }
        *state.per_ip.entry(ip).or_default() += 1;
        state.total += 1;
        state.next_id += 1;
        let id = state.next_id;
        let activity = Arc::<ConnectionActivity>::default();
        if let Some(listener) = state.listeners.get_mut(listener) {
            listener.open.insert(id, activity.clone());
        }
        state.close_excess();
        Some(Ok(ConnectionPermit {
            shared: self.0.clone(),
            listener: listener.clone(),
            ip,
            id,
            activity,
        }))
    }
}

impl QuotaState {
    fn has_capacity(&self, listener: &Arc<str>) -> bool {
        if self
            .listeners
            .get(listener)
            .is_some_and(|listener| listener.open.len() >= listener.max)
        {
            return false;
        }
        if self.is_protected(listener) {
            // The inter-broker listener may exceed the limit, because connections of other listeners are closed immediately
            // to compensate.
            self.total < self.file_descriptors_max + self.file_descriptors_max / 8
        } else {
            self.total < self.max()
        }
    }

    /// Returns the connection limit. A connection flood must not use up the file descriptors needed for logs.
    fn max(&self) -> usize {
        self.total_max.min(self.file_descriptors_max)
    }

    /// Records a connection attempt against the rate limit of its IP address. An attempt that this limit throttles does not
    /// count toward any rate limit.
    fn record_address(&mut self, ip: IpAddr, clock: &dyn Clock) -> Duration {
        let (windows_max, window) = self.windows;
        let new = || ConnectionRate::new(windows_max, window);
        self.address_rates.try_record(clock.monotonic(), ip, new)
    }

    /// Records an attempt and returns the delay that the rate limits require.
    fn record(&mut self, listener: &Arc<str>, clock: &dyn Clock) -> Duration {
        let now = clock.monotonic();
        let total_delay = if self.is_protected(listener) {
            Duration::ZERO
        } else {
            self.total_rate.record(now, self.total_rate_max)
        };
        let listener_delay = self
            .listeners
            .get_mut(listener)
            .map_or(Duration::ZERO, |listener| listener.rate.record(now, listener.rate_max));
        total_delay.max(listener_delay)
    }

    /// Signals as many connections to close as the node has in excess of its limit. A connection that was signaled earlier
    /// but is still open has been inactive the longest, so it is selected again instead of another connection.
    fn close_excess(&self) {
        let excess = self.total.saturating_sub(self.max());
        if excess == 0 {
            return;
        }
        let listeners = self.listeners.iter().filter(|(name, _)| !self.is_protected(name));
        let mut open: Vec<(u64, u64, &ConnectionActivity)> = listeners
            .flat_map(|(_, listener)| &listener.open)
            .map(|(id, activity)| (activity.eviction_order(), *id, &**activity))
            .collect();
        open.sort_unstable_by_key(|(inactive_since, id, _)| (*inactive_since, *id));
        for (_, _, activity) in open.into_iter().take(excess) {
            activity.eviction.notify_one();
        }
    }

    fn is_protected(&self, listener: &Arc<str>) -> bool {
        *listener == self.inter_broker && self.listeners.len() > 1
    }
}

impl ConnectionActivity {
    /// Marks the connection as active.
    pub(crate) fn mark_active(&self) {
        self.inactive_since.store(0, Ordering::Relaxed);
    }

    /// Completes when the connection must close.
    pub(crate) async fn evicted(&self) {
        self.eviction.notified().await;
    }

    /// Returns the eviction order: longest inactive first, active connections last.
    fn eviction_order(&self) -> u64 {
        self.inactive_since.load(Ordering::Relaxed).wrapping_sub(1)
    }
}

impl ConnectionPermit {
    pub(crate) fn activity(&self) -> Arc<ConnectionActivity> {
        self.activity.clone()
    }

    /// Marks the connection as inactive.
    pub(crate) fn mark_inactive(&self) {
        let now = self.shared.clock.monotonic().0.max(1);
        self.activity.inactive_since.store(now, Ordering::Relaxed);
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        let mut state = self.shared.state.lock();
        state.total -= 1;
        if let Some(listener) = state.listeners.get_mut(&self.listener) {
            listener.open.remove(&self.id);
        }
        if let Some(count) = state.per_ip.get_mut(&self.ip) {
            *count -= 1;
            if *count == 0 {
                state.per_ip.remove(&self.ip);
            }
        }
        drop(state);
        self.shared.capacity_changed.notify_waiters();
    }
}

fn rate(config: &NodeConfig) -> ConnectionRate {
    let (windows_max, window) = windows(config);
    ConnectionRate::new(windows_max, window)
}

fn windows(config: &NodeConfig) -> (usize, Duration) {
    let seconds = u64::try_from(config.get(keys::QUOTA_WINDOW_SIZE_SECONDS)).unwrap_or(1);
    (count(config.get(keys::QUOTA_WINDOW_NUM)), Duration::from_secs(seconds))
}

/// Returns the listener's `listener.name.` override, or else the node's value.
fn listener_value(config: &NodeConfig, listener: &str, key: Key<i32>) -> i32 {
    let specific = format!("listener.name.{}.{}", listener.to_lowercase(), key.name());
    let specific = config
        .properties()
        .get(&specific)
        .and_then(|value| value.trim().parse().ok());
    specific.unwrap_or_else(|| config.get(key))
}

fn count(value: i32) -> usize {
    usize::try_from(value).unwrap_or(0)
}

fn per_second(value: i32) -> u32 {
    u32::try_from(value).unwrap_or(0)
}

/// The timeout for resolving one host name. Metadata updates are blocked while a name is being resolved.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(5);

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use klamm_config::Properties;
    use klamm_io::sim;

    use super::*;

    fn config(overrides: &str) -> NodeConfig {
        let text = format!(
            "process.roles=broker,controller\nnode.id=1\ncontroller.quorum.bootstrap.servers=node:9093\n\
             listeners=PLAINTEXT://node:9092,CONTROLLER://node:9093\ncontroller.listener.names=CONTROLLER\n\
             max.connections.per.ip.overrides={overrides}\n"
        );
        let properties = Properties::parse(text.as_bytes()).unwrap();
        NodeConfig::from_properties(&properties, &[]).unwrap()
    }

    #[test]
    fn hosts_are_resolved_again_only_if_the_overrides_change() {
        sim::run(1, |simulation| async move {
            let io = simulation.host("node").io();
            let [old, new] = [1, 2].map(|last| IpAddr::from(Ipv4Addr::new(10, 9, 9, last)));
            simulation.net.register_name("app", old);
            let quotas = ConnectionQuotas::new(&io, &config("app:3"), &["PLAINTEXT"], 100);
            quotas.resolve_overrides(&config("app:3")).await;
            simulation.net.register_name("app", new);
            for (overrides, expected) in [("app:3", old), ("app:4", new)] {
                quotas.set_config(&config(overrides)).await;
                let limited: Vec<IpAddr> = quotas.0.state.lock().per_ip_overrides.keys().copied().collect();
                assert_eq!(limited, [expected], "{overrides}");
            }
        });
    }
}
