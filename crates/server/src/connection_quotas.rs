//! How many connections may be open, and how fast new ones may come: Kafka's `ConnectionQuotas`.
//!
//! An address over its `connection_creation_rate` gets no connection. Over `max.connections.per.ip` a new connection is closed
//! at once. Over `max.connections`, of the node or of a listener, or over `max.connection.creation.rate`, its listener accepts
//! nothing until there is room; the listener between brokers is spared the limits of the node if there is another one beside
//! it. Where it makes a node exceed them, or they are lowered, other listeners close what was not used for the longest time. A
//! broker and a controller in one process count apart.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use klamm_config::{Key, NodeConfig, keys};
use klamm_io::{Clock, Io, Net, Seldom, time};
use klamm_metadata::ClientQuotas;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::address_rates::AddressRates;
use crate::connection_rate::ConnectionRate;

/// Counts the connections of the listeners of a role. Clones share the counts.
#[derive(Clone, Debug)]
pub struct ConnectionQuotas(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    clock: Arc<dyn Clock>,
    net: Net,
    state: Mutex<State>,
    /// For that limit, which no key names.
    is_short_of_descriptors: Seldom,
    /// Notified when a connection ends or a limit changes.
    room: Notify,
}

#[derive(Debug)]
struct State {
    total: usize,
    total_max: usize,
    /// Connections that the descriptors of this process suffice for.
    descriptors_max: usize,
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
    /// In the order in which they were accepted.
    open: BTreeMap<u64, Arc<ConnectionUse>>,
    max: usize,
    rate: ConnectionRate,
    rate_max: u32,
}

/// Held by a connection for as long as it is open.
#[derive(Debug)]
pub(crate) struct Counted {
    shared: Arc<Shared>,
    listener: Arc<str>,
    ip: IpAddr,
    id: u64,
    being_used: Arc<ConnectionUse>,
}

/// When a connection was used last, as far as those have to know that close the ones that nobody needs.
#[derive(Debug, Default)]
pub(crate) struct ConnectionUse {
    /// Since when nothing comes, in nanoseconds of the monotonic clock; 0 while something does.
    resting_since: AtomicU64,
    /// Notified when the connection is one too many.
    excess: Notify,
}

/// Why an address gets no connection now.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NotAdmitted {
    #[error("address {ip} already has the configured maximum of {max} connections")]
    TooMany { ip: IpAddr, max: usize },
    /// Closed only after the wait, or the peer would try again at once.
    #[error("address {ip} is over its connection creation rate; it is held off for {wait:?}")]
    TooFast { ip: IpAddr, wait: Duration },
}

impl ConnectionQuotas {
    /// Quotas for `listeners`, as the file has them, whose connections may take so many descriptors of the process.
    pub(crate) fn new(io: &Io, config: &NodeConfig, listeners: &[&str], descriptors_max: usize) -> Self {
        let state = State {
            total: 0,
            total_max: 0,
            descriptors_max,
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
            is_short_of_descriptors: Seldom::new(),
            state: Mutex::new(state),
            room: Notify::new(),
        }));
        for listener in listeners {
            let listener_state = ListenerState {
                open: BTreeMap::new(),
                max: 0,
                rate: rate(config),
                rate_max: 0,
            };
            quotas
                .0
                .state
                .lock()
                .listeners
                .insert((*listener).into(), listener_state);
        }
        quotas.set_limits(config);
        quotas
    }

    /// Connections that may be open, by `max.connections` and the descriptors.
    pub(crate) fn max(&self) -> usize {
        self.0.state.lock().max()
    }

    /// Takes new limits over. What is too much for the node's limit is closed, those that wait look again.
    pub(crate) async fn set_config(&self, config: &NodeConfig) {
        let has_other_overrides = self.set_limits(config);
        if has_other_overrides {
            self.resolve_overrides(config).await;
        }
    }

    /// Puts host names among the overrides in force by their addresses; limits of hosts that nobody knows have no effect.
    pub(crate) async fn resolve_overrides(&self, config: &NodeConfig) {
        for (host, max) in config.max_connections_per_ip_overrides() {
            if host.parse::<IpAddr>().is_ok() {
                continue;
            }
            match self.address_of(&host).await {
                Some(ip) => drop(self.0.state.lock().per_ip_overrides.insert(ip, count(max))),
                None => tracing::warn!(host, "max.connections.per.ip.overrides has a host without an address"),
            }
        }
    }

    /// Waits for the answer, but not for long.
    async fn address_of(&self, host: &str) -> Option<IpAddr> {
        let resolved = time::timeout(RESOLVE_TIMEOUT, self.0.net.resolve(host, 0)).await;
        let address = resolved.ok()?.ok()?.first()?.ip();
        Some(address.to_canonical())
    }

    /// Takes the quotas of addresses over.
    pub(crate) async fn set_client_quotas(&self, quotas: &ClientQuotas) {
        let hosts = self.0.state.lock().address_rates.follow(quotas);
        for (host, max) in hosts {
            match self.address_of(&host).await {
                Some(ip) => self.0.state.lock().address_rates.limit(ip, max),
                None => tracing::warn!(host, "connection_creation_rate is set for a host without an address"),
            }
        }
    }

    /// Whether the overrides are other ones than before, so that the names among them have to be looked up.
    fn set_limits(&self, config: &NodeConfig) -> bool {
        let overrides = config.max_connections_per_ip_overrides();
        let mut state = self.0.state.lock();
        state.total_max = count(config.get(keys::MAX_CONNECTIONS));
        state.total_rate_max = per_second(config.get(keys::MAX_CONNECTION_CREATION_RATE));
        state.per_ip_max = count(config.get(keys::MAX_CONNECTIONS_PER_IP));
        let has_other_overrides = state.overrides != overrides;
        if has_other_overrides {
            let addresses = overrides
                .iter()
                .filter_map(|(host, max)| Some((host.parse().ok()?, count(*max))));
            state.per_ip_overrides = addresses.collect();
            state.overrides = overrides;
        }
        for (name, listener) in &mut state.listeners {
            listener.max = count(of_listener(config, name, keys::MAX_CONNECTIONS));
            listener.rate_max = per_second(of_listener(config, name, keys::MAX_CONNECTION_CREATION_RATE));
        }
        state.close_excess();
        drop(state);
        self.0.room.notify_waiters();
        has_other_overrides
    }

    /// Connections that are open now.
    pub fn open(&self) -> usize {
        self.0.state.lock().total
    }

    /// Waits until the listener may have one more connection, and counts it.
    pub(crate) async fn admit(&self, listener: &Arc<str>, ip: IpAddr) -> Result<Counted, NotAdmitted> {
        let ip = ip.to_canonical();
        let wait = self.0.state.lock().record_address(ip, &*self.0.clock);
        if !wait.is_zero() {
            return Err(NotAdmitted::TooFast { ip, wait });
        }
        let delay = self.0.state.lock().record(listener, &*self.0.clock);
        if !delay.is_zero() {
            time::sleep(delay).await;
        }
        loop {
            let mut room = pin!(self.0.room.notified());
            room.as_mut().enable();
            if let Some(counted) = self.try_admit(listener, ip) {
                return counted;
            }
            room.await;
        }
    }

    fn try_admit(&self, listener: &Arc<str>, ip: IpAddr) -> Option<Result<Counted, NotAdmitted>> {
        let mut state = self.0.state.lock();
        if !state.has_room(listener) {
            let is_short = state.total >= state.descriptors_max;
            if is_short && self.0.is_short_of_descriptors.is_due(self.0.clock.monotonic()) {
                tracing::warn!(
                    connections = state.total,
                    "no more connections are accepted, since files need the rest of the descriptors: raise the limit of open \
                     files (ulimit -n, LimitNOFILE of systemd) or lower max.connections"
                );
            }
            return None;
        }
        let max = state.per_ip_overrides.get(&ip).copied().unwrap_or(state.per_ip_max);
        if state.per_ip.get(&ip).copied().unwrap_or(0) >= max {
            return Some(Err(NotAdmitted::TooMany { ip, max }));
        }
        *state.per_ip.entry(ip).or_default() += 1;
        state.total += 1;
        state.next_id += 1;
        let (id, being_used) = (state.next_id, Arc::<ConnectionUse>::default());
        if let Some(listener) = state.listeners.get_mut(listener) {
            listener.open.insert(id, being_used.clone());
        }
        state.close_excess();
        Some(Ok(Counted {
            shared: self.0.clone(),
            listener: listener.clone(),
            ip,
            id,
            being_used,
        }))
    }
}

impl State {
    fn has_room(&self, listener: &Arc<str>) -> bool {
        if self
            .listeners
            .get(listener)
            .is_some_and(|listener| listener.open.len() >= listener.max)
        {
            return false;
        }
        match self.is_protected(listener) {
            // Others are closed at once for what is too much.
            true => self.total < self.descriptors_max + self.descriptors_max / 8,
            false => self.total < self.max(),
        }
    }

    /// Files need descriptors too: who floods a node with connections must not keep it from its logs.
    fn max(&self) -> usize {
        self.total_max.min(self.descriptors_max)
    }

    /// Counts an attempt for its address. One that came too soon counts for nobody else either.
    fn record_address(&mut self, ip: IpAddr, clock: &dyn Clock) -> Duration {
        let (windows_max, window) = self.windows;
        let new = || ConnectionRate::new(windows_max, window);
        self.address_rates.try_record(clock.monotonic(), ip, new)
    }

    /// Counts an attempt; how long it has to wait for the rates' sake.
    fn record(&mut self, listener: &Arc<str>, clock: &dyn Clock) -> Duration {
        let now = clock.monotonic();
        let of_total = if self.is_protected(listener) {
            Duration::ZERO
        } else {
            self.total_rate.record(now, self.total_rate_max)
        };
        let of_listener = self
            .listeners
            .get_mut(listener)
            .map_or(Duration::ZERO, |listener| listener.rate.record(now, listener.rate_max));
        of_total.max(of_listener)
    }

    /// Asks as many connections to end as there are above the node's limit. Those that were asked before are asked again
    /// as long as they are there: they rest for longer than any other.
    fn close_excess(&self) {
        let excess = self.total.saturating_sub(self.max());
        if excess == 0 {
            return;
        }
        let listeners = self.listeners.iter().filter(|(name, _)| !self.is_protected(name));
        let mut open: Vec<(u64, u64, &ConnectionUse)> = listeners
            .flat_map(|(_, listener)| &listener.open)
            .map(|(id, being_used)| (being_used.order(), *id, &**being_used))
            .collect();
        open.sort_unstable_by_key(|(resting_since, id, _)| (*resting_since, *id));
        for (_, _, being_used) in open.into_iter().take(excess) {
            being_used.excess.notify_one();
        }
    }

    fn is_protected(&self, listener: &Arc<str>) -> bool {
        *listener == self.inter_broker && self.listeners.len() > 1
    }
}

impl ConnectionUse {
    /// Something comes again.
    pub(crate) fn resume(&self) {
        self.resting_since.store(0, Ordering::Relaxed);
    }

    /// Ends when the connection has to end.
    pub(crate) async fn ended(&self) {
        self.excess.notified().await;
    }

    /// Lower for those that rest for longer; all that do not rest are last.
    fn order(&self) -> u64 {
        self.resting_since.load(Ordering::Relaxed).wrapping_sub(1)
    }
}

impl Counted {
    pub(crate) fn being_used(&self) -> Arc<ConnectionUse> {
        self.being_used.clone()
    }

    /// Nothing came for a while.
    pub(crate) fn rest(&self) {
        let now = self.shared.clock.monotonic().0.max(1);
        self.being_used.resting_since.store(now, Ordering::Relaxed);
    }
}

impl Drop for Counted {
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
        self.shared.room.notify_waiters();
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

/// The listener's own value under `listener.name.`, else the node's.
fn of_listener(config: &NodeConfig, listener: &str, key: Key<i32>) -> i32 {
    let own = format!("listener.name.{}.{}", listener.to_lowercase(), key.name());
    let own = config
        .properties()
        .get(&own)
        .and_then(|value| value.trim().parse().ok());
    own.unwrap_or_else(|| config.get(key))
}

fn count(value: i32) -> usize {
    usize::try_from(value).unwrap_or(0)
}

fn per_second(value: i32) -> u32 {
    u32::try_from(value).unwrap_or(0)
}

/// For one host name; metadata waits meanwhile.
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
    fn hosts_are_looked_up_again_only_if_the_overrides_change() {
        sim::run(1, |simulation| async move {
            let io = simulation.host("node").io();
            let [old, new] = [1, 2].map(|last| IpAddr::from(Ipv4Addr::new(10, 9, 9, last)));
            simulation.net.name("app", old);
            let quotas = ConnectionQuotas::new(&io, &config("app:3"), &["PLAINTEXT"], 100);
            quotas.resolve_overrides(&config("app:3")).await;
            simulation.net.name("app", new);
            for (overrides, expected) in [("app:3", old), ("app:4", new)] {
                quotas.set_config(&config(overrides)).await;
                let limited: Vec<IpAddr> = quotas.0.state.lock().per_ip_overrides.keys().copied().collect();
                assert_eq!(limited, [expected], "{overrides}");
            }
        });
    }
}
