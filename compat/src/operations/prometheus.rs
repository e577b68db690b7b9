//! Tests monitoring with a real Prometheus, which scrapes one controller and two brokers while Java and librdkafka clients
//! push telemetry.
//!
//! This file starts the processes. `clients/python/monitoring.py` generates the traffic and runs the queries.

use std::fs::{self, File, OpenOptions};
use std::io::Write;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use klamm_testkit::Process;
use serde_json::Value;

use crate::case::CaseContext;
use crate::external_tools::commands;
use crate::identities::AUTHORIZER;
use crate::layout;
use crate::node::{Implementation, Member, Quorum, Role, free_ports};
use crate::program::Program;

pub(crate) fn check(context: &CaseContext<'_>) -> Result<()> {
    let [prometheus_port, ports @ ..]: [u16; 7] = free_ports()?;
    let (node_ports, metrics_ports) = ports.split_at(3);
    let roles = [Role::Controller, Role::Broker, Role::Broker];
    let mut members: Vec<Member> = (1..)
        .zip(roles.into_iter().zip(node_ports))
        .map(|(id, (role, port))| Member::new(Implementation::Klamm, role, id, *port, context.directory))
        .collect();
    let quorum = Quorum::dynamic(&[&members[0]], 1);
    let certificate = rcgen::generate_simple_self_signed(["localhost".to_owned()])?;
    let key_store = context.directory.join("console.pem");
    fs::write(
        &key_store,
        certificate.signing_key.serialize_pem() + &certificate.cert.pem(),
    )?;
    for (member, port) in members.iter_mut().zip(metrics_ports) {
        let audit_file = context.directory.join(format!("audit-{}.jsonl", member.id));
        // The audit file, the console's certificate and the bucket provide the metrics of three alerts.
        let (console, users) = if member.id == 2 {
            ("https://:0", "alice")
        } else {
            ("", "")
        };
        let properties = [
            ("klamm.metrics.listeners", &*format!(":{port}")),
            ("klamm.client.telemetry.enable", "true"),
            ("klamm.audit.file", &audit_file.to_string_lossy()),
            (
                "klamm.remote.storage.url",
                &format!("file://{}", context.directory.display()),
            ),
            ("klamm.console.listeners", console),
            ("klamm.console.users", users),
            ("ssl.keystore.type", "PEM"),
            ("ssl.keystore.location", &key_store.to_string_lossy()),
            AUTHORIZER,
            ("super.users", "User:ANONYMOUS"),
            ("offsets.topic.num.partitions", "2"),
            ("group.initial.rebalance.delay.ms", "0"),
        ];
        member.format(&quorum, &properties)?;
        member.launch()?;
    }
    members.iter_mut().try_for_each(Member::wait_until_ready)?;
    let targets: Vec<String> = metrics_ports.iter().map(|port| format!("127.0.0.1:{port}")).collect();
    let monitoring = layout::project().join("config/monitoring");
    let rules = ["alerts.yml", "kafka-mixin-rules.yml"].map(|name| monitoring.join(name));
    let prometheus = Prometheus::start(context.directory, prometheus_port, &targets, &[&rules[0], &rules[1]])?;
    Program::new(commands().join("confluent-kafka-python"), &["-m", "monitoring"])
        .variable("KLAMM", layout::klamm())
        .variable("JAVA_PRODUCER", commands().join("kafka-verifiable-producer"))
        .variable("BROKER", members[1].address())
        .variable("PROMETHEUS", &prometheus.address)
        .variable("TARGETS", targets.join(","))
        .variable("MONITORING", monitoring)
        .variable("COMMON_METRICS", layout::project().join(COMMON_METRICS))
        .timeout(SCRIPT_TIMEOUT)
        .run_checked()?;
    members.iter_mut().try_for_each(Member::check_alive)
}

/// A Prometheus that scrapes its targets and evaluates its rules every second.
pub(crate) struct Prometheus {
    address: String,
    _process: Process,
}

impl Prometheus {
    /// Restarts the nodes one by one with a metrics listener, and starts a Prometheus that scrapes them.
    pub(crate) fn start_for(directory: &Path, nodes: &mut [Member], rules: &Path) -> Result<Self> {
        let [port, metrics_ports @ ..] = free_ports::<4>()?;
        ensure!(nodes.len() == metrics_ports.len(), "expected three nodes");
        let targets = metrics_ports.map(|port| format!("127.0.0.1:{port}"));
        for (node, target) in nodes.iter_mut().zip(&targets) {
            let mut properties = OpenOptions::new().append(true).open(node.properties_path())?;
            writeln!(properties, "\nklamm.metrics.listeners={target}")?;
            node.stop()?;
            node.start()?;
        }
        Self::start(directory, port, &targets, &[rules])
    }

    fn start(directory: &Path, port: u16, targets: &[String], rules: &[&Path]) -> Result<Self> {
        let configuration = format!(
            "global: {{scrape_interval: 1s, evaluation_interval: 1s}}\nrule_files: {rules:?}\n\
             scrape_configs: [{{job_name: klamm, static_configs: [{{targets: {targets:?}}}]}}]\n"
        );
        fs::write(directory.join("prometheus.yml"), configuration)?;
        let address = format!("127.0.0.1:{port}");
        let process = Process::spawn(
            Command::new("prometheus")
                .args(["--config.file=prometheus.yml", "--storage.tsdb.path=prometheus"])
                .arg(format!("--web.listen-address={address}"))
                .current_dir(directory)
                .stderr(File::create(directory.join("prometheus.log"))?),
        )?;
        Ok(Self {
            address,
            _process: process,
        })
    }

    /// Returns the current result of a query. Each series has the fields `metric` and `value`.
    pub(crate) fn query(&self, query: &str) -> Result<Vec<Value>> {
        let server = format!("http://{}", self.address);
        let promtool = Program::new("promtool", &["query", "instant", "--format=json", &server, query]);
        Ok(serde_json::from_str(&promtool.run_checked()?.stdout)?)
    }
}

const COMMON_METRICS: &str = "crates/klamm/tests/console/common-metrics.txt";
const SCRIPT_TIMEOUT: Duration = Duration::from_secs(300);
