//! Tests SASL authentication: clients use PLAIN and SCRAM with valid and invalid credentials, and the nodes of a mixed
//! cluster authenticate to each other.

use std::collections::BTreeMap;
use std::fs;

use anyhow::{Context, Result, ensure};

use crate::case::CaseContext;
use crate::external_tools::apache_kafka;
use crate::identities::{AUTHORIZER, PLAIN, SCRAM};
use crate::node::Implementation::{self, Kafka, Klamm};
use crate::node::{Member, Node, Properties, Quorum, Role, free_ports};
use crate::scenario;

const SCENARIO: &str = "sasl";
/// The client credentials: properties file name, mechanism, login module, user and password.
const CREDENTIALS: [(&str, &str, &str, &str, &str); 8] = [
    ("admin", "PLAIN", PLAIN, "admin", "admin-secret"),
    ("plain", "PLAIN", PLAIN, "alice", "alice-secret"),
    ("plain-wrong", "PLAIN", PLAIN, "alice", "bob-secret"),
    ("plain-unknown", "PLAIN", PLAIN, "eve", "alice-secret"),
    ("scram-256", "SCRAM-SHA-256", SCRAM, "carol", "wonder"),
    ("scram-256-wrong", "SCRAM-SHA-256", SCRAM, "carol", "builder"),
    ("scram-256-unknown", "SCRAM-SHA-256", SCRAM, "eve", "wonder"),
    ("scram-512", "SCRAM-SHA-512", SCRAM, "carol", "wonder"),
];

pub(crate) fn check(context: &CaseContext<'_>) -> Result<()> {
    scenario::run_with_both_toolsets(SCENARIO, context, |name| start(context, name))
}

/// Starts a node with an additional SASL listener.
fn start(context: &CaseContext<'_>, name: &str) -> Result<Node> {
    let jaas = format!(
        "{PLAIN} username=\"admin\" password=\"admin-secret\" user_admin=\"admin-secret\" user_alice=\"alice-secret\";"
    );
    let properties = Properties::default()
        .with_listener("SASL_PLAINTEXT")
        .with(AUTHORIZER.0, AUTHORIZER.1)
        .with("super.users", "User:ANONYMOUS;User:admin")
        .with("sasl.enabled.mechanisms", "PLAIN,SCRAM-SHA-256")
        .with("listener.name.sasl_plaintext.plain.sasl.jaas.config", &jaas)
        .with(
            "listener.name.sasl_plaintext.scram-sha-256.sasl.jaas.config",
            &format!("{SCRAM};"),
        );
    let directory = context.directory.join(name);
    let mut node = Node::format(context.implementation, &directory, &properties)?;
    for (file, mechanism, module, user, password) in CREDENTIALS {
        let text = format!(
            "security.protocol=SASL_PLAINTEXT\nsasl.mechanism={mechanism}\n\
             sasl.jaas.config={module} username=\"{user}\" password=\"{password}\";\n"
        );
        fs::write(directory.join(file), text)?;
    }
    node.start()?;
    Ok(node)
}

/// Tests a controller of each implementation with a broker of the other.
pub(crate) fn mixed(context: &CaseContext<'_>) -> Result<()> {
    check_mixed_pairs(context, &inter_node_properties)
}

/// A function that returns a node's properties, given its inter-broker port and the controller's port.
type PropertiesFactory<'a> = &'a dyn Fn(&Member, u16, u16) -> BTreeMap<&'static str, String>;

pub(crate) fn check_mixed_pairs(context: &CaseContext<'_>, inter_node_properties: PropertiesFactory<'_>) -> Result<()> {
    for (first, second) in [(Kafka, Klamm), (Klamm, Kafka)] {
        check_mixed_pair(context, first, second, inter_node_properties)
            .with_context(|| format!("{first} with a broker of {second}"))?;
    }
    Ok(())
}

fn check_mixed_pair(
    context: &CaseContext<'_>,
    first: Implementation,
    second: Implementation,
    inter_node_properties: PropertiesFactory<'_>,
) -> Result<()> {
    let [
        port,
        controller_port,
        other_port,
        inter_broker_port,
        other_inter_broker_port,
    ] = free_ports()?;
    let directory = context.directory.join(format!("{first}-{second}"));
    let mut nodes = [
        Member::new(first, Role::Combined { controller_port }, 1, port, &directory),
        Member::new(second, Role::Broker, 2, other_port, &directory),
    ];
    let quorum = Quorum::dynamic(&[&nodes[0]], 1);
    for (node, inter_broker_port) in nodes.iter().zip([inter_broker_port, other_inter_broker_port]) {
        let properties = inter_node_properties(node, inter_broker_port, controller_port);
        let properties: Vec<(&str, &str)> = properties.iter().map(|(key, value)| (*key, value.as_str())).collect();
        node.format(&quorum, &properties)?;
    }
    nodes.iter_mut().try_for_each(Member::start)?;
    check_replication(&nodes, "before")?;
    // The broker must authenticate again after a restart.
    nodes[1].stop()?;
    nodes[1].start()?;
    check_replication(&nodes, "after")?;
    nodes.iter_mut().rev().try_for_each(Member::stop)
}

/// Returns properties that require SASL for all inter-broker and controller connections.
pub(crate) fn inter_node_properties(
    node: &Member,
    inter_broker_port: u16,
    controller_port: u16,
) -> BTreeMap<&'static str, String> {
    let own = format!("PLAINTEXT://{},BROKERS://127.0.0.1:{inter_broker_port}", node.address());
    let listeners = match node.role {
        Role::Broker => own,
        _ => format!("{own},CONTROLLER://127.0.0.1:{controller_port}"),
    };
    let jaas = format!("{PLAIN} username=\"node\" password=\"node-secret\" user_node=\"node-secret\";");
    let protocols = "PLAINTEXT:PLAINTEXT,BROKERS:SASL_PLAINTEXT,CONTROLLER:SASL_PLAINTEXT";
    BTreeMap::from([
        ("listeners", listeners),
        ("listener.security.protocol.map", protocols.to_owned()),
        ("inter.broker.listener.name", "BROKERS".to_owned()),
        ("sasl.enabled.mechanisms", "PLAIN".to_owned()),
        ("sasl.mechanism.inter.broker.protocol", "PLAIN".to_owned()),
        ("sasl.mechanism.controller.protocol", "PLAIN".to_owned()),
        ("listener.name.brokers.plain.sasl.jaas.config", jaas.clone()),
        ("listener.name.controller.plain.sasl.jaas.config", jaas),
        // Force re-authentication while the case runs.
        ("connections.max.reauth.ms", "3000".to_owned()),
        (AUTHORIZER.0, AUTHORIZER.1.to_owned()),
        ("super.users", "User:node;User:ANONYMOUS".to_owned()),
    ])
}

/// Checks replication in both directions by producing with acks=all to partitions led by each node.
fn check_replication(nodes: &[Member; 2], topic: &str) -> Result<()> {
    let servers = format!("{},{}", nodes[0].address(), nodes[1].address());
    let run_tool = |name: &str, line: &str| {
        let tool = apache_kafka::tool(name, &["--bootstrap-server", &servers, "--topic", topic])?;
        tool.arguments(&Vec::from_iter(line.split(' '))).run_checked()
    };
    let create = "--create --replica-assignment 1:2,2:1 --config min.insync.replicas=2";
    run_tool("topics", create)?;
    let load = "--num-records 2000 --record-size 100 --throughput 500 --command-property acks=all";
    let produced = run_tool("producer-perf-test", load)?;
    ensure!(produced.stdout.contains("2000 records sent"), "{}", produced.stdout);
    let described = run_tool("topics", "--describe")?;
    let in_sync = described
        .stdout
        .lines()
        .filter(|line| line.contains("Isr: 1,2") || line.contains("Isr: 2,1"));
    ensure!(in_sync.count() == 2, "{}", described.stdout);
    Ok(())
}
