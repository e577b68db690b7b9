//! An in-memory network with listeners, connections, latency and faults.
//!
//! Latency is random, bytes stay in order in each direction, and writes are split at random positions. A network
//! partition delays bytes instead of losing them, as TCP does. Resets and unresponsive hosts are injected by the test
//! or occur at random.

mod connection;
mod stream;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use self::connection::{Connection, Side};
use super::{SimRandom, Trace};
use crate::ListenOptions;

pub use stream::{SimReadHalf, SimStream, SimWriteHalf};

/// Network parameters. A change applies only to new connections.
#[derive(Clone, Debug)]
pub struct NetBehavior {
    /// The one-way latency of each write, rounded up to milliseconds.
    pub latency: RangeInclusive<Duration>,
    /// The maximum number of in-flight bytes per direction. The writer waits at this limit.
    pub window_bytes: usize,
    /// Each write resets its connection with a probability of one in this number. 0 disables resets.
    pub resets_one_in: u64,
}

impl Default for NetBehavior {
    fn default() -> Self {
        Self {
            latency: Duration::from_micros(100)..=Duration::from_millis(3),
            window_bytes: 256 * 1024,
            resets_one_in: 0,
        }
    }
}

/// Inspects and edits the traffic of a server. If the window limits a write, the next call receives the rest again.
pub trait Interceptor: std::fmt::Debug + Send + Sync {
    fn inspect_request(&self, bytes: &[u8]);
    fn edit_response(&self, bytes: &mut [u8]);
}

/// The network that all hosts of a simulation share. Clones refer to the same network.
#[derive(Clone, Debug)]
pub struct SimNet(Arc<Fabric>);

#[derive(Debug)]
struct Fabric {
    random: SimRandom,
    trace: Trace,
    start: Instant,
    /// Notified when a partition heals or a host comes back.
    changed: Notify,
    buckets: Mutex<BTreeMap<String, super::SimBucket>>,
    state: Mutex<NetState>,
}

#[derive(Debug, Default)]
struct NetState {
    behavior: NetBehavior,
    listeners: BTreeMap<SocketAddr, ListenerState>,
    names: BTreeMap<String, Vec<IpAddr>>,
    /// The duration of each name lookup, by the host that performs it.
    lookup_delays: BTreeMap<IpAddr, Duration>,
    is_dns_down: bool,
    /// The `(from, to)` pairs of hosts for which traffic is blocked in that direction.
    blocked: BTreeSet<(IpAddr, IpAddr)>,
    /// The `(client, server)` pairs of hosts for which new connections are refused.
    refused: BTreeSet<(IpAddr, IpAddr)>,
    /// The `(client, server)` pairs of hosts whose connections lose large packets.
    mtu_mismatches: BTreeSet<(IpAddr, IpAddr)>,
    interceptors: BTreeMap<IpAddr, Arc<dyn Interceptor>>,
    /// Hosts without power, which neither accept nor refuse connections.
    powered_off: BTreeSet<IpAddr>,
    connections: BTreeMap<u64, Weak<Connection>>,
    next_connection: u64,
    next_port: BTreeMap<IpAddr, u16>,
}

#[derive(Debug)]
struct ListenerState {
    /// Whether the socket is listening. Until it is, connections are refused.
    is_open: bool,
    backlog: usize,
    waiting: VecDeque<SimStream>,
    wake: Arc<Notify>,
}

impl SimNet {
    /// Creates the network. Must be called within the simulation's runtime.
    pub fn new(random: SimRandom, trace: Trace) -> Self {
        Self(Arc::new(Fabric {
            random,
            trace,
            start: Instant::now(),
            changed: Notify::new(),
            buckets: Mutex::default(),
            state: Mutex::default(),
        }))
    }

    /// Returns the bucket with this name, which is created on first use.
    pub fn bucket(&self, name: &str) -> super::SimBucket {
        let create = || super::SimBucket::new(self.0.random.fork(&format!("bucket {name}")), self.0.trace.clone());
        self.0
            .buckets
            .lock()
            .entry(name.to_owned())
            .or_insert_with(create)
            .clone()
    }

    pub fn set_behavior(&self, behavior: NetBehavior) {
        self.0.state.lock().behavior = behavior;
    }

    /// Makes `name` resolve to `ip`.
    pub fn register_name(&self, name: &str, ip: IpAddr) {
        self.register_name_with_addresses(name, &[ip]);
    }

    /// Makes `name` resolve to `ips`, in that order.
    pub fn register_name_with_addresses(&self, name: &str, ips: &[IpAddr]) {
        self.0.state.lock().names.insert(name.to_owned(), ips.to_vec());
    }

    /// Delays the name lookups that `host` starts from now on.
    pub fn set_lookup_delay(&self, host: IpAddr, delay: Duration) {
        self.0.state.lock().lookup_delays.insert(host, delay);
    }

    /// Sets whether all name lookups fail with a temporary error.
    pub fn set_dns_down(&self, is_down: bool) {
        self.0.state.lock().is_dns_down = is_down;
    }

    /// Blocks traffic from `from` to `to`. The other direction is unaffected.
    pub fn block(&self, from: IpAddr, to: IpAddr) {
        self.0.trace.record("block", &[trace_id(from), trace_id(to)]);
        self.0.state.lock().blocked.insert((from, to));
        self.for_each(|connection| connection.set_blocked(from, to, true));
    }

    pub fn unblock(&self, from: IpAddr, to: IpAddr) {
        self.0.trace.record("unblock", &[trace_id(from), trace_id(to)]);
        self.0.state.lock().blocked.remove(&(from, to));
        self.for_each(|connection| connection.set_blocked(from, to, false));
        self.0.changed.notify_waiters();
    }

    /// Partitions the two groups of hosts from each other, in both directions.
    pub fn partition(&self, group: &[IpAddr], other_group: &[IpAddr]) {
        for one in group {
            for other in other_group {
                self.block(*one, *other);
                self.block(*other, *one);
            }
        }
    }

    /// Resets and refuses the connections from `client` to `server`. Those that `server` opens are unaffected.
    pub fn refuse(&self, client: IpAddr, server: IpAddr) {
        self.0.trace.record("refuse", &[trace_id(client), trace_id(server)]);
        self.0.state.lock().refused.insert((client, server));
        self.for_each(|connection| {
            if connection.address(Side::Client).ip() == client && connection.address(Side::Server).ip() == server {
                connection.reset();
            }
        });
    }

    /// Simulates a firewall that answers every packet from `sender` to `target` with a reset, of which `target` sees nothing.
    pub fn reject_packets(&self, sender: IpAddr, target: IpAddr) {
        self.0.trace.record("reject", &[trace_id(sender), trace_id(target)]);
        self.0.state.lock().refused.extend([(sender, target), (target, sender)]);
        self.for_each(|connection| {
            if let Some(side) = connection.side_of(sender).filter(|_| connection.touches(target)) {
                connection.reset_one_side(side);
            }
        });
    }

    /// Simulates an MTU mismatch between two different hosts: a connection goes silent at its first large write.
    pub fn lose_large_packets(&self, one: IpAddr, other: IpAddr) {
        self.0.trace.record("mtu", &[trace_id(one), trace_id(other)]);
        self.0.state.lock().mtu_mismatches.extend([(one, other), (other, one)]);
        self.for_each(|connection| {
            if connection.touches(one) && connection.touches(other) {
                connection.set_large_packet_loss(true);
            }
        });
    }

    /// Ends all network partitions, refusals and MTU mismatches. Bytes that a partition has delayed are delivered.
    pub fn heal(&self) {
        self.0.state.lock().refused.clear();
        self.0.state.lock().mtu_mismatches.clear();
        self.for_each(|connection| connection.set_large_packet_loss(false));
        let blocked: Vec<_> = self.0.state.lock().blocked.iter().copied().collect();
        for (from, to) in blocked {
            self.unblock(from, to);
        }
    }

    /// Resets the connections between two hosts.
    pub fn reset(&self, one: IpAddr, other: IpAddr) {
        self.0.trace.record("reset", &[trace_id(one), trace_id(other)]);
        self.for_each(|connection| {
            if connection.touches(one) && connection.touches(other) {
                connection.reset();
            }
        });
    }

    /// Simulates a firewall that loses its state: drops all packets of the existing connections between two different hosts.
    /// New connections work.
    pub fn forget_connections(&self, one: IpAddr, other: IpAddr) {
        self.0.trace.record("forget", &[trace_id(one), trace_id(other)]);
        self.for_each(|connection| {
            if one != other && connection.touches(one) && connection.touches(other) {
                connection.power_off();
            }
        });
    }

    /// Simulates a process crash on `host`: closes its connections and refuses new ones.
    pub fn kill(&self, host: IpAddr) {
        self.0.trace.record("kill", &[trace_id(host)]);
        self.close_listeners(host);
        self.for_each(|connection| {
            if let Some(side) = connection.side_of(host) {
                connection.close_after_exit(side);
            }
        });
    }

    /// Simulates a power loss on `host`: its peers receive nothing, not even a reset.
    pub fn power_off(&self, host: IpAddr) {
        self.0.trace.record("silence", &[trace_id(host)]);
        self.0.state.lock().powered_off.insert(host);
        self.for_each(|connection| {
            if connection.touches(host) {
                connection.power_off();
            }
        });
        self.close_listeners(host);
    }

    /// Simulates a reboot of `host`, and resets the connections that the host had before the reboot.
    pub fn power_on(&self, host: IpAddr) {
        self.0.trace.record("revive", &[trace_id(host)]);
        self.0.state.lock().powered_off.remove(&host);
        self.for_each(|connection| {
            if connection.touches(host) {
                connection.reset();
            }
        });
        self.0.changed.notify_waiters();
    }

    /// Returns the number of connections that have not been dropped at both ends.
    pub fn connections(&self) -> usize {
        let state = self.0.state.lock();
        state
            .connections
            .values()
            .filter(|weak| weak.strong_count() > 0)
            .count()
    }

    /// Returns the number of writes to all sockets so far.
    pub fn writes(&self) -> u64 {
        self.0.trace.socket_writes()
    }

    /// Sets or removes the interceptor of a server, and resets the connections that the server has accepted.
    pub fn set_interceptor(&self, server: IpAddr, interceptor: Option<Arc<dyn Interceptor>>) {
        match interceptor {
            Some(interceptor) => self.0.state.lock().interceptors.insert(server, interceptor),
            None => self.0.state.lock().interceptors.remove(&server),
        };
        self.for_each(|connection| {
            if connection.address(Side::Server).ip() == server {
                connection.reset();
            }
        });
    }

    pub(crate) fn bind(&self, host: IpAddr, address: SocketAddr, options: &ListenOptions) -> io::Result<SimListener> {
        let mut state = self.0.state.lock();
        if !address.ip().is_unspecified() && !address.ip().is_loopback() && address.ip() != host {
            return Err(ErrorKind::AddrNotAvailable.into());
        }
        let port = match address.port() {
            0 => state.free_port(host),
            port => port,
        };
        let address = SocketAddr::new(host, port);
        if state.listeners.contains_key(&address) {
            return Err(ErrorKind::AddrInUse.into());
        }
        let wake = Arc::new(Notify::new());
        state.listeners.insert(
            address,
            ListenerState {
                is_open: false,
                backlog: options.backlog.max(1) as usize,
                waiting: VecDeque::new(),
                wake: wake.clone(),
            },
        );
        Ok(SimListener {
            net: self.clone(),
            address,
            wake,
        })
    }

    pub(crate) async fn resolve(&self, host: IpAddr, name: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
        let ips = match name.parse::<IpAddr>() {
            Ok(ip) => vec![ip],
            Err(_) if name == "localhost" => vec![host],
            Err(_) => {
                let delay = self.0.state.lock().lookup_delays.get(&host).copied();
                if let Some(delay) = delay.filter(|delay| !delay.is_zero()) {
                    tokio::time::sleep(delay).await;
                }
                if self.0.state.lock().is_dns_down {
                    return Err(io::Error::other("the name servers are unavailable"));
                }
                let known = self.0.state.lock().names.get(name).cloned();
                known.ok_or_else(|| io::Error::new(ErrorKind::NotFound, format!("no address for host {name}")))?
            }
        };
        Ok(ips.into_iter().map(|ip| SocketAddr::new(ip, port)).collect())
    }

    /// Connects to `address`. Waits indefinitely for an unreachable host, so the caller must apply a timeout.
    pub(crate) async fn connect(
        &self,
        host: IpAddr,
        address: SocketAddr,
        dead_peer_timeout: Option<Duration>,
    ) -> io::Result<SimStream> {
        let to = if address.ip().is_loopback() { host } else { address.ip() };
        let address = SocketAddr::new(to, address.port());
        loop {
            let mut changed = std::pin::pin!(self.0.changed.notified());
            changed.as_mut().enable();
            let latency = self.0.state.lock().behavior.latency.clone();
            tokio::time::sleep(random_duration(&self.0.random, &latency) * 2).await;
            if self.0.state.lock().is_unreachable(host, to) {
                changed.await;
                continue;
            }
            if let Some(stream) = self.establish(host, address, dead_peer_timeout)? {
                return Ok(stream);
            }
            // The backlog is full, so the SYN is dropped and retransmitted after a second.
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    }

    fn establish(
        &self,
        host: IpAddr,
        address: SocketAddr,
        dead_peer_timeout: Option<Duration>,
    ) -> io::Result<Option<SimStream>> {
        let mut state = self.0.state.lock();
        if state.refused.contains(&(host, address.ip())) {
            return Err(ErrorKind::ConnectionRefused.into());
        }
        let listener = state.listeners.get(&address).filter(|listener| listener.is_open);
        let listener = listener.ok_or(ErrorKind::ConnectionRefused)?;
        if listener.waiting.len() >= listener.backlog {
            return Ok(None);
        }
        let id = state.next_connection;
        state.next_connection += 1;
        let local = SocketAddr::new(host, state.free_port(host));
        let mut connection = Connection::new(
            id,
            [local, address],
            state.behavior.clone(),
            self.0.random.fork(&format!("connection {id}")),
            self.0.trace.clone(),
            self.0.start,
            dead_peer_timeout,
        );
        connection.interceptor = state.interceptors.get(&address.ip()).cloned();
        let connection = Arc::new(connection);
        connection.set_large_packet_loss(state.mtu_mismatches.contains(&(host, address.ip())));
        state.connections.retain(|_, weak| weak.strong_count() > 0);
        state.connections.insert(id, Arc::downgrade(&connection));
        self.0
            .trace
            .record("connect", &[id, trace_id(host), trace_id(address.ip())]);
        let client = SimStream::new(connection.clone(), Side::Client);
        let server = SimStream::new(connection, Side::Server);
        if let Some(listener) = state.listeners.get_mut(&address) {
            listener.waiting.push_back(server);
            listener.wake.notify_one();
        }
        Ok(Some(client))
    }

    fn close_listeners(&self, host: IpAddr) {
        let mut state = self.0.state.lock();
        let removed: Vec<_> = state
            .listeners
            .keys()
            .filter(|address| address.ip() == host)
            .copied()
            .collect();
        let removed: Vec<_> = removed
            .iter()
            .filter_map(|address| state.listeners.remove(address))
            .collect();
        drop(state);
        for listener in removed {
            listener.wake.notify_waiters();
        }
    }

    fn for_each(&self, action: impl Fn(&Connection)) {
        let connections: Vec<_> = self
            .0
            .state
            .lock()
            .connections
            .values()
            .filter_map(Weak::upgrade)
            .collect();
        for connection in connections {
            action(&connection);
        }
    }
}

impl NetState {
    fn is_unreachable(&self, one: IpAddr, other: IpAddr) -> bool {
        self.blocked.contains(&(one, other))
            || self.blocked.contains(&(other, one))
            || self.powered_off.contains(&one)
            || self.powered_off.contains(&other)
    }

    fn free_port(&mut self, host: IpAddr) -> u16 {
        let next = self.next_port.entry(host).or_insert(FIRST_FREE_PORT);
        let port = *next;
        *next = next.checked_add(1).unwrap_or(FIRST_FREE_PORT);
        port
    }
}

/// A simulated listening socket.
#[derive(Debug)]
pub(crate) struct SimListener {
    net: SimNet,
    address: SocketAddr,
    wake: Arc<Notify>,
}

impl SimListener {
    pub(crate) fn local_addr(&self) -> SocketAddr {
        self.address
    }

    pub(crate) fn listen(&self) {
        let host = trace_id(self.address.ip());
        let port = u64::from(self.address.port());
        self.net.0.trace.record("listen", &[host, port]);
        self.with_state(|listener| listener.is_open = true);
    }

    pub(crate) async fn accept(&self) -> io::Result<SimStream> {
        loop {
            let mut woken = std::pin::pin!(self.wake.notified());
            woken.as_mut().enable();
            match self.with_state(|listener| listener.waiting.pop_front()) {
                Some(Some(stream)) => return Ok(stream),
                Some(None) => woken.await,
                None => return Err(ErrorKind::NotConnected.into()),
            }
        }
    }

    /// Calls `action` on the listener's state. Returns `None` if the host was killed, even if a new process listens on the
    /// same address.
    fn with_state<T>(&self, action: impl FnOnce(&mut ListenerState) -> T) -> Option<T> {
        let mut state = self.net.0.state.lock();
        let listener = state.listeners.get_mut(&self.address)?;
        Arc::ptr_eq(&listener.wake, &self.wake).then(|| action(listener))
    }
}

impl Drop for SimListener {
    fn drop(&mut self) {
        if self.with_state(|_| ()).is_some() {
            let removed = self.net.0.state.lock().listeners.remove(&self.address);
            drop(removed);
        }
    }
}

/// Converts a host address to a number for traces.
fn trace_id(host: IpAddr) -> u64 {
    match host {
        IpAddr::V4(ip) => u64::from(ip.to_bits()),
        IpAddr::V6(ip) => ip.to_bits() as u64,
    }
}

fn random_duration(random: &SimRandom, range: &RangeInclusive<Duration>) -> Duration {
    let micros = |duration: &Duration| u64::try_from(duration.as_micros()).unwrap_or(u64::MAX);
    Duration::from_micros(random.between(micros(range.start()), micros(range.end())))
}

const FIRST_FREE_PORT: u16 = 40_000;
