//! Creates the tools' clients from their bootstrap servers and client properties.

use std::time::Duration;

use klamm_client::{Admin, Client, ClientConfig, ClusterIdPin, Endpoint, EndpointKind, RefusalDeadline};
use klamm_config::Properties;
use klamm_config_loader::{SecuritySettings, apply_client_timeouts};
use klamm_io::Io;
use rustix::process::{Resource, getrlimit};

use crate::failure::{Failure, bail_usage, failure};
use crate::options::Options;
use crate::subcommands::ParsedArgs;
use crate::terminal::{self, Terminal};
use crate::{client_properties, properties};

/// Creates an admin client from `--bootstrap-server` and `--command-config`.
pub(crate) fn from_options(options: &Options, terminal: &Terminal<'_>) -> Result<Admin, Failure> {
    let properties = properties::from_option(options, "command-config", terminal)?;
    let servers = options.value("bootstrap-server")?.unwrap_or_default();
    connect(terminal, servers, EndpointKind::Brokers, &properties)
}

/// Creates an admin client for `--bootstrap-controller`, or else for `--bootstrap-server`.
pub(crate) fn connect_with_options(
    terminal: &Terminal<'_>,
    options: &Options,
    properties: &Properties,
) -> Result<Admin, Failure> {
    if let Some(controllers) = options.value("bootstrap-controller")? {
        return connect(terminal, controllers, EndpointKind::Controllers, properties);
    }
    let servers = options.value("bootstrap-server")?.unwrap_or_default();
    connect(terminal, servers, EndpointKind::Brokers, properties)
}

/// Like [`connect_with_options`], for the tools with subcommands.
pub(crate) fn connect_with_args(
    terminal: &Terminal<'_>,
    parsed: &ParsedArgs,
    properties: &Properties,
) -> Result<Admin, Failure> {
    if let Some(controllers) = parsed.value("--bootstrap-controller") {
        return connect(terminal, controllers, EndpointKind::Controllers, properties);
    }
    let servers = parsed.value("--bootstrap-server").unwrap_or_default();
    connect(terminal, servers, EndpointKind::Brokers, properties)
}

/// Creates an admin client for the given servers, configured by the supported keys in `properties`.
pub(crate) fn connect(
    terminal: &Terminal<'_>,
    servers: &str,
    kind: EndpointKind,
    properties: &Properties,
) -> Result<Admin, Failure> {
    let io = &terminal.io;
    let properties = &client_properties::prepare(terminal, properties)?;
    let config = client_config(io, servers, kind, properties)?;
    Ok(Admin::new(Client::new(io.clone(), config)))
}

/// Creates a client for brokers from the result of [`client_properties::prepare`].
pub(crate) fn broker_client(io: &Io, servers: &str, properties: &Properties) -> Result<Client, Failure> {
    let config = client_config(io, servers, EndpointKind::Brokers, properties)?;
    Ok(Client::new(io.clone(), config))
}

/// Builds a client configuration from the result of [`client_properties::prepare`]. Unsupported keys are ignored.
pub(crate) fn client_config(
    io: &Io,
    servers: &str,
    kind: EndpointKind,
    properties: &Properties,
) -> Result<ClientConfig, Failure> {
    let to_failure = |problems: Vec<String>| Failure::message(problems.join("\n"));
    let security = SecuritySettings::load(io, properties, servers).map_err(to_failure)?;
    let security = security.start(io).map_err(Failure::message)?;
    let endpoints = Endpoint::parse_list(servers);
    let endpoints = endpoints
        .ok()
        .filter(|list| !list.is_empty())
        .ok_or_else(|| failure!("Invalid url in bootstrap.servers: {servers}"))?;
    let mut config = ClientConfig::new(endpoints, kind);
    // The notice goes to the standard error of the process, which a simulated host does not own.
    if io.net.is_real() {
        config.on_outage = Some(if security.kerberos.is_some() {
            terminal::report_outage_with_kerberos
        } else {
            terminal::report_outage
        });
    }
    config.detects_missing_sasl = true;
    if properties.contains(FAILS_FAST_KEY) {
        config.refusal_deadline = Some(RefusalDeadline::new(io.clock.monotonic().plus(REFUSAL_TIME_MAX)));
    }
    let pin = properties.get(CLUSTER_ID_KEY).map(|id| ClusterIdPin::new(id.trim()));
    config.connection.expected_cluster_id = Some(pin.unwrap_or_default());
    config.connection.security = security;
    config.connection.response_bytes_max = record_bytes_max(io);
    config.connection.client_id = properties.get("client.id").unwrap_or("adminclient-1").to_owned();
    let problems = apply_client_timeouts(&mut config, properties);
    if !problems.is_empty() {
        return Err(to_failure(problems));
    }
    Ok(config)
}

/// Returns the size of the largest line or response, of which a tool can hold several copies in its memory.
pub(crate) fn record_bytes_max(io: &Io) -> usize {
    const COPIES_MAX: u64 = 5;
    // The default `fetch.max.bytes` and a last batch must always fit.
    const BYTES_MIN: u64 = 64 << 20;
    let limit = |resource| {
        getrlimit(resource)
            .current
            .filter(|_| io.net.is_real())
            .unwrap_or(u64::MAX)
    };
    let memory = io
        .usable_memory_bytes()
        .min(limit(Resource::As))
        .min(limit(Resource::Data));
    usize::try_from((memory / COPIES_MAX).max(BYTES_MIN)).unwrap_or(usize::MAX)
}

/// Lets a client with these properties fail soon if no broker listens, unless the user has chosen how long it retries.
pub(crate) fn fail_fast(properties: &mut Properties) {
    if !properties.contains("default.api.timeout.ms") {
        properties.set(FAILS_FAST_KEY, "true");
    }
}

/// Validates a `host:port` list, as Kafka's tools do before they connect.
pub(crate) fn check_servers(servers: &str) -> Result<(), Failure> {
    if servers.trim().is_empty() {
        bail_usage!("Error while validating the bootstrap address\n");
    }
    let is_valid = |server: &str| Endpoint::parse(server.trim()).is_ok();
    if !servers.split(',').all(is_valid) {
        bail_usage!("Please provide valid host:port like host1:9091,host2:9092\n");
    }
    Ok(())
}

/// The maximum number of partitions per response when describing topics, as in Kafka's admin client.
pub(crate) const PARTITIONS_PER_PAGE: i32 = 2000;
/// The client property with the expected cluster ID. Without it, a tool expects the ID of its first connection.
pub(crate) const CLUSTER_ID_KEY: &str = "klamm.cluster.id";
/// The marker of [`fail_fast`], which is no setting for users.
const FAILS_FAST_KEY: &str = "klamm.internal.fails.fast";
/// Allows for a node that a script has just started in the background.
const REFUSAL_TIME_MAX: Duration = Duration::from_millis(500);
