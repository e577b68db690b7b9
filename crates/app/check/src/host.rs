//! Checks that the host has the addresses of the listeners, that their ports differ, and that the resource limits of this process suffice.

use klamm_config::strimzi::MetricsReporterConfig;
use klamm_config::{HostPort, NodeConfig, keys};
use klamm_io::{Io, ListenOptions};
use rustix::process::{Resource, getrlimit};

use super::report::{Area, Report};

/// Binds a free port on the host of each listener. The configured ports are left alone, because the running node has them.
pub(super) async fn check_addresses(io: &Io, config: &NodeConfig, report: &mut Report) {
    let endpoints = config.listeners().bound().iter();
    let kafka_hosts = endpoints.filter_map(|endpoint| Some((keys::LISTENERS.name(), endpoint.host.as_deref()?)));
    let metrics_hosts = config.metrics_listeners().iter();
    let metrics_hosts = metrics_hosts.map(|address| (keys::KLAMM_METRICS_LISTENERS.name(), address.host.as_str()));
    let service_hosts = service_addresses(config).map(|(key, address)| (key, address.host.as_str()));
    let reporter_host = config.reporter_listener();
    let reporter_host = reporter_host.map(|address| (MetricsReporterConfig::LISTENER_KEY, address.host.as_str()));
    let agent = config
        .get(keys::KLAMM_STRIMZI_AGENT_CONFIG)
        .and(config.strimzi_agent_listeners().ok());
    let agent_keys = [
        keys::KLAMM_STRIMZI_AGENT_PROBE_LISTENER,
        keys::KLAMM_STRIMZI_AGENT_OPERATOR_LISTENER,
    ];
    let agent_hosts = agent_keys.into_iter().zip(agent.iter().flatten());
    let strimzi_hosts = agent_hosts
        .map(|(key, address)| (key.name(), address.host.as_str()))
        .chain(reporter_host);
    let hosts = kafka_hosts
        .chain(metrics_hosts)
        .chain(service_hosts)
        .chain(strimzi_hosts);
    for (key, host) in hosts.filter(|(_, host)| !host.is_empty()) {
        if let Err(error) = io.net.reserve_host(host, 0, &ListenOptions::default()).await {
            let remedy = format!("Run the check on the node's host, or correct {key}.");
            report.obstacle(
                Area::Addresses,
                format!("Cannot bind to {host}, which {key} names: {error}"),
                &remedy,
            );
        }
    }
    report.finish(Area::Addresses);
}

/// Reports each HTTP listener that needs the port of another listener. The configuration's own validation compares only the
/// Kafka listeners with each other.
pub(super) fn check_ports(config: &NodeConfig, report: &mut Report) {
    let endpoints = config.listeners().bound().iter();
    let mut used: Vec<(&str, &str, u16)> = endpoints
        .map(|endpoint| {
            (
                keys::LISTENERS.name(),
                endpoint.host.as_deref().unwrap_or_default(),
                endpoint.port,
            )
        })
        .collect();
    let metrics = config.metrics_listeners().iter();
    let metrics = metrics.map(|address| (keys::KLAMM_METRICS_LISTENERS.name(), address));
    for (key, address) in metrics
        .chain(service_addresses(config))
        .filter(|(_, address)| address.port != 0)
    {
        let conflict = used
            .iter()
            .find(|(_, host, port)| *port == address.port && hosts_overlap(host, &address.host));
        if let Some((other, ..)) = conflict {
            let problem = format!("{key} uses port {}, which {other} also uses.", address.port);
            report.obstacle(Area::Addresses, problem, "Give each listener its own port.");
        }
        used.push((key, address.host.as_str(), address.port));
    }
}

/// Returns each address of the console and the schema registry, with its key.
fn service_addresses(config: &NodeConfig) -> impl Iterator<Item = (&str, &HostPort)> {
    let services = [
        (keys::KLAMM_CONSOLE_LISTENERS.name(), config.console_listeners()),
        (
            keys::KLAMM_SCHEMA_REGISTRY_LISTENERS.name(),
            config.registry_listeners(),
        ),
    ];
    services
        .into_iter()
        .flat_map(|(key, endpoints)| endpoints.iter().map(move |endpoint| (key, &endpoint.address)))
}

/// Returns whether two listener hosts have an address in common. Of host names, only `localhost` is resolved.
fn hosts_overlap(first: &str, second: &str) -> bool {
    let covers = |wide: &str, narrow: &str| match wide {
        "" | "::" => true,
        "0.0.0.0" => !narrow.contains(':'),
        "localhost" if narrow == "127.0.0.1" => true,
        _ => wide.eq_ignore_ascii_case(narrow),
    };
    covers(first, second) || covers(second, first)
}

pub(super) fn check_limits(config: &NodeConfig, report: &mut Report) {
    // The node raises its limit of open files to the hard limit.
    let limits = Limits {
        open_files: getrlimit(Resource::Nofile).maximum.unwrap_or(u64::MAX),
        file_bytes: getrlimit(Resource::Fsize).current.unwrap_or(u64::MAX),
    };
    limits.check(config, report);
    report.finish(Area::Limits);
}

struct Limits {
    open_files: u64,
    file_bytes: u64,
}

impl Limits {
    fn check(&self, config: &NodeConfig, report: &mut Report) {
        let Self { open_files, file_bytes } = *self;
        if open_files < OPEN_FILES_RECOMMENDED {
            let problem = format!("The hard limit of open files is {open_files}, and connections and logs share it.");
            let remedy = format!(
                "Raise it to twice the number of connections and at least {OPEN_FILES_RECOMMENDED}, with ulimit -Hn or \
                 LimitNOFILE in systemd."
            );
            if open_files < OPEN_FILES_MIN {
                report.obstacle(Area::Limits, problem, &remedy);
            } else {
                report.warning(Area::Limits, problem, Some(&remedy));
            }
        }
        let log_segment_bytes = if config.is_broker() {
            config.get(keys::LOG_SEGMENT_BYTES)
        } else {
            0
        };
        let segment_bytes = log_segment_bytes.max(config.get(keys::METADATA_LOG_SEGMENT_BYTES));
        if file_bytes < u64::from(segment_bytes.unsigned_abs()) {
            let problem =
                format!("The file size limit is {file_bytes} bytes, but a segment grows to {segment_bytes} bytes.");
            report.obstacle(
                Area::Limits,
                problem,
                "Remove the limit with ulimit -f unlimited, or LimitFSIZE in systemd.",
            );
        }
    }
}

/// Linux's default soft limit. A lower hard limit leaves too few descriptors for any real workload.
const OPEN_FILES_MIN: u64 = 1024;
const OPEN_FILES_RECOMMENDED: u64 = 10_000;

#[cfg(test)]
pub(super) mod tests {
    use klamm_config::Properties;
    use klamm_io::sim;

    use super::*;

    /// Returns the configuration of a combined node on the host `n1`, with `extra` properties.
    pub(crate) fn config(extra: &str) -> NodeConfig {
        let text = format!(
            "process.roles=broker,controller\nnode.id=1\ncontroller.quorum.voters=1@n1:9093\n\
             listeners=PLAINTEXT://n1:9092,CONTROLLER://n1:9093\ncontroller.listener.names=CONTROLLER\n{extra}"
        );
        NodeConfig::from_properties(&Properties::parse(text.as_bytes()).unwrap(), &[]).unwrap()
    }

    #[test]
    fn an_unknown_listener_host_is_an_obstacle() {
        sim::run(1, |simulation| async move {
            let io = simulation.host("n1").io();
            let mut report = Report::default();
            check_addresses(&io, &config("klamm.metrics.listeners=elsewhere:9404"), &mut report).await;
            let text = report.to_text();
            assert!(
                text.contains("Cannot bind to elsewhere, which klamm.metrics.listeners names"),
                "{text}"
            );
            assert!(text.contains("1 obstacle,"), "{text}");
        });
    }

    #[test]
    fn low_limits_are_reported() {
        let check = |open_files: u64, file_bytes: u64, expected: &str| {
            let mut report = Report::default();
            Limits { open_files, file_bytes }.check(&config(""), &mut report);
            assert!(report.to_text().contains(expected), "{}", report.to_text());
        };
        check(10_000, 1 << 30, "0 obstacles, 0 warnings");
        check(1024, u64::MAX, "0 obstacles, 1 warning");
        check(1023, 1 << 20, "2 obstacles, 0 warnings");
    }

    #[test]
    fn a_port_that_two_listeners_need_is_an_obstacle() {
        for (address, expected) in [
            ("0.0.0.0:9092", "uses port 9092, which listeners also uses"),
            ("n1:9093", "1 obstacle,"),
            ("127.0.0.1:9092", "0 obstacles,"),
            (":9404", "0 obstacles,"),
        ] {
            let mut report = Report::default();
            check_ports(&config(&format!("klamm.metrics.listeners={address}")), &mut report);
            assert!(report.to_text().contains(expected), "{}", report.to_text());
        }
    }
}
