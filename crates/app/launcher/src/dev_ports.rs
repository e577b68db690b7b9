//! Chooses the loopback ports on which `klamm dev` serves the console and the schema registry.
//!
//! A default port is used only if it is free, so that a port conflict never prevents the start. Port 0 means any free port.

use std::net::{Ipv4Addr, UdpSocket};

use anyhow::bail;
use klamm_config::{Properties, keys};
use klamm_io::{ListenOptions, Net, SocketAddr, block_on};

#[derive(clap::Args, Debug)]
pub(crate) struct PortOptions {
    /// The console's loopback port; 0 for any free port [default: 9080 if it is free and the client port is 9092, otherwise 0]
    #[arg(long, value_name = "PORT")]
    console_port: Option<u16>,
    /// The schema registry's loopback port; 0 for any free port [default: 8081, or else the first free one from 8181]
    #[arg(long, value_name = "PORT")]
    schema_registry_port: Option<u16>,
    /// Do not serve the schema registry
    #[arg(long, conflicts_with = "schema_registry_port")]
    pub(crate) no_schema_registry: bool,
}

/// The ports of each node, in the order of their IDs. A node without an entry takes any free port.
#[derive(Debug)]
pub(crate) struct HttpPorts {
    console: Vec<u16>,
    /// `None` if the schema registry is disabled.
    registry: Option<Vec<u16>>,
    /// The UDP port with the number of the chosen registry port. It acts as a lock, because several `klamm dev` commands that
    /// start together would otherwise all find the TCP port free.
    _registry_lock: Option<UdpSocket>,
}

impl HttpPorts {
    pub(crate) fn choose(options: &PortOptions, client_port: u16, nodes: u16) -> anyhow::Result<Self> {
        let mut used: Vec<u16> = (client_port..=u16::MAX).take(usize::from(2 * nodes)).collect();
        let requested_registry = options
            .schema_registry_port
            .map(|first| claim("schema registry", first, nodes, &mut used));
        let console = match options.console_port {
            Some(first) => claim("console", first, nodes, &mut used)?,
            None if client_port == 9092 => claim("console", DEFAULT_CONSOLE_PORT, nodes, &mut used).unwrap_or_default(),
            None => Vec::new(),
        };
        let mut registry = requested_registry.transpose()?;
        let mut lock = None;
        if registry.is_none() && !options.no_schema_registry {
            // Only the first node gets the default port, because REST proxies and Kafka Connect use the next ones.
            // Port 0 is the last resort, because the commands read the port from the broker's configuration.
            let mut candidates = [DEFAULT_REGISTRY_PORT].into_iter().chain(FALLBACK_REGISTRY_PORTS);
            let found = candidates.find_map(|port| {
                let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, port)).ok()?;
                Some((claim("schema registry", port, 1, &mut used).ok()?, socket))
            });
            (registry, lock) = found.unzip();
            registry.get_or_insert_default();
        }
        Ok(Self {
            console,
            registry,
            _registry_lock: lock,
        })
    }

    /// Sets the HTTP listeners of the node with this ID, which counts from 1.
    pub(crate) fn configure(&self, id: u16, properties: &mut Properties) {
        let address = |ports: &[u16]| format!(":{}", ports.get(usize::from(id - 1)).unwrap_or(&0));
        properties.set(keys::KLAMM_CONSOLE_LISTENERS.name(), address(&self.console));
        if let Some(ports) = &self.registry {
            properties.set(keys::KLAMM_SCHEMA_REGISTRY_LISTENERS.name(), address(ports));
        }
    }
}

/// Returns the banner's line about the console, which is empty if the console is off.
pub(crate) fn describe_console(description: &str, urls: &[String]) -> String {
    match urls.join(" ").trim() {
        "" => String::new(),
        urls => format!("{description}: {urls}\n"),
    }
}

/// Returns the banner's line about the schema registry, which is empty if there are no URLs.
pub(crate) fn describe_registry(urls: &[String]) -> String {
    if urls.is_empty() {
        return String::new();
    }
    format!(
        "Serializers can use the schema registry: schema.registry.url={}\n",
        urls.join(",")
    )
}

/// Returns `count` consecutive ports and adds them to `used`, or fails if one is not free. Returns no ports if `first` is 0.
fn claim(service: &str, first: u16, count: u16, used: &mut Vec<u16>) -> anyhow::Result<Vec<u16>> {
    if first == 0 {
        return Ok(Vec::new());
    }
    let is_free = |port: u16| {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        !used.contains(&port) && Net::real().reserve(address, &ListenOptions::default()).is_ok()
    };
    let mut wanted = (u32::from(first)..).take(count.into());
    if let Some(port) = block_on(async { wanted.find(|port| !u16::try_from(*port).is_ok_and(is_free)) })? {
        let option = service.replace(' ', "-");
        bail!("{service} port {port} is not available. Choose another with --{option}-port, or 0 for any free port.");
    }
    let ports = first..=first + (count - 1);
    used.extend(ports.clone());
    Ok(ports.collect())
}

/// The default console port. Port 8080 is avoided because the user's own application probably uses it.
const DEFAULT_CONSOLE_PORT: u16 = 9080;
const DEFAULT_REGISTRY_PORT: u16 = 8081;
const FALLBACK_REGISTRY_PORTS: std::ops::Range<u16> = 8181..8281;
