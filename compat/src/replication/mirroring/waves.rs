//! Migrates Apache Kafka in two waves, both of which must be proven without any override.
//!
//! The source has ACLs, a quota, active retention, an Avro schema and unrelated transactions. Two services share a consumer
//! group, and the second includes an exactly-once Streams application. Each fails on a skipped or repeated record.

use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};
use klamm_testkit::RegistryApi;

use super::{DESTINATION_ID, run_mirror};
use crate::case::CaseContext;
use crate::external_tools::{JavaClient, klamm};
use crate::node::Implementation::{self, Kafka, Klamm};
use crate::replication::cluster::{ReplicatedCluster, combined};
use crate::slot::free_ports;
use crate::topic;

pub(crate) fn in_waves(context: &CaseContext<'_>) -> Result<()> {
    let directory = context.directory;
    let mut source = start_node(directory, Kafka, &[])?;
    // The node takes the first free ports.
    let [.., registry_port] = free_ports::<7>()?;
    let registry = format!("127.0.0.1:{registry_port}");
    let mut destination = start_node(
        &directory.join("destination"),
        Klamm,
        &[
            ("klamm.schema.registry.listeners", &registry),
            ("klamm.schema.registry.authentication", "optional"),
        ],
    )?;
    prepare_source(&source)?;
    let unrelated = start_client(&source, directory, "unrelated", "0 0")?;
    let orders = start_client(&source, directory, "orders", "0 0")?;
    let clicks = start_client(&source, directory, "clicks", "0 0")?;
    run_mirror(
        &destination,
        &format!(
            "create main --source {} --acls --exclude-topics unrelated",
            source.bootstrap()[0]
        ),
    )?;
    run_mirror(&destination, "status main --wait --max-lag 1000")?;

    destination.node_mut(1)?.kill()?;
    for name in ["shop-orders", "shop-counter-all-repartition"] {
        let end = source.high_watermark(name, 0)?;
        source.wait_for("the deletion of uncopied records", |source| {
            Ok(topic::list_offset(&mut source.leader(name, 0)?.connect()?, 6, name, 0, -2)? > end)
        })?;
    }
    destination.node_mut(1)?.start()?;

    let mut moved = Vec::new();
    for (client, service, prefix, selection) in [
        (orders, "orders", "shop-orders", "--topics shop-orders"),
        (clicks, "clicks", "shop-", ""),
    ] {
        let position = client.finish(TIMEOUT)?;
        run_tool(
            &source,
            &format!("acls --add --deny-principal User:* --operation Write --topic {prefix} {PREFIXED}"),
        )?;
        // The member of a stopped Streams application stays in its group until its session expires.
        destination.wait_for("a proven dry run", |destination| {
            run_mirror(destination, &format!("promote main {selection} {UNDO_FENCE} --dry-run")).map(|()| true)
        })?;
        run_mirror(&destination, &format!("promote main {selection} {UNDO_FENCE}"))?;
        moved.push(start_client(
            &destination,
            &directory.join("destination"),
            service,
            &position,
        )?);
    }
    for client in moved.into_iter().chain([unrelated]) {
        client.finish(TIMEOUT)?;
    }
    let (_, schema) = RegistryApi::new(format!("http://{registry}")).get("/schemas/ids/1");
    ensure!(schema["schema"] == "\"string\"", "the records' schema is {schema}");
    Ok(())
}

fn start_node(directory: &Path, implementation: Implementation, extra: &[(&str, &str)]) -> Result<ReplicatedCluster> {
    let mut node = combined(directory, [implementation; 3])?.remove(0);
    if implementation == Klamm {
        node = node.with_cluster_id(DESTINATION_ID);
    }
    ReplicatedCluster::start(vec![node], &[&PROPERTIES, extra].concat())
}

fn prepare_source(source: &ReplicatedCluster) -> Result<()> {
    for name in ["shop-clicks", "shop-counts", "unrelated"] {
        source.create_topic(name, &[[1]])?;
    }
    source.create_configured_topic(
        "shop-orders",
        &[[1]],
        &[("retention.bytes", "20000"), ("segment.ms", "500")],
    )?;
    source.create_configured_topic("_schemas", &[[1]], &[("cleanup.policy", "compact")])?;
    run_tool(
        source,
        "configs --alter --client klamm-mirror --add-config consumer_byte_rate=100000",
    )?;
    let resources = "--topic shop- --group shop --transactional-id shop-";
    run_tool(
        source,
        &format!("acls --add --allow-principal User:ANONYMOUS --operation All {resources} {PREFIXED}"),
    )
}

/// Starts a service at the `position` that its last run has printed, and waits until it has processed new records.
fn start_client(cluster: &ReplicatedCluster, directory: &Path, service: &str, position: &str) -> Result<JavaClient> {
    let state = directory.join("streams").display().to_string();
    let mut client = JavaClient::start(&["Waves", service, &cluster.bootstrap()[0], position.trim(), &state])?;
    let line = client.next_line()?;
    ensure!(line == "running", "the service {service} has failed: {line}");
    Ok(client)
}

fn run_tool(cluster: &ReplicatedCluster, line: &str) -> Result<()> {
    klamm::tool(&cluster.bootstrap()[0], line).run_checked().map(drop)
}

const UNDO_FENCE: &str = "--undo-revocations User:*";
const PREFIXED: &str = "--resource-pattern-type prefixed";
const TIMEOUT: Duration = Duration::from_secs(120);
const PROPERTIES: [(&str, &str); 9] = [
    ("min.insync.replicas", "1"),
    ("default.replication.factor", "1"),
    ("offsets.topic.replication.factor", "1"),
    ("transaction.state.log.replication.factor", "1"),
    ("transaction.state.log.min.isr", "1"),
    ("log.retention.check.interval.ms", "500"),
    ("log.initial.task.delay.ms", "0"),
    (
        "authorizer.class.name",
        "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    ),
    ("allow.everyone.if.no.acl.found", "true"),
];
