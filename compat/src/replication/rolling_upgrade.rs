//! Upgrades a cluster of the previous Klamm release under load and downgrades it again, as described in
//! `docs/operating/rolling-upgrades.md`. The cluster serves a schema registry, and mirrors a node of the previous release.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use klamm_builders::batches;
use klamm_testkit::retry;
use klamm_types::Timestamp;
use serde_json::{Value, json};

use super::cluster::{self, ReplicatedCluster};
use super::load::{Load, Workload};
use super::rolling_replacement::replace;
use super::stored_state::StoredState;
use crate::case::CaseContext;
use crate::external_tools::previous_klamm;
use crate::identities::ANONYMOUS_AUTHORIZATION;
use crate::node::Implementation::Klamm;
use crate::node::{Member, Quorum, Role, free_ports};
use crate::operations::schema_registry::wait_for_response;
use crate::program::Program;
use crate::swap::now_ms;
use crate::{layout, topic};

const TOPIC: &str = "load";
const MIRRORED_TOPIC: &str = "mirrored";
const SOURCE_ID: &str = "q1Sh-9_ISia_zwGINzRvyQ";
/// The records that the load generator writes to one partition in about three seconds.
const RECORDS_PER_STEP: i64 = 500;
const STEP_TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) fn check(context: &CaseContext<'_>) -> Result<()> {
    let mut nodes = cluster::combined(context.directory, [Klamm; 3])?;
    // The nodes will bind the first six free ports.
    let [_, _, _, _, _, _, registry_ports @ ..]: [u16; 9] = free_ports()?;
    for (node, port) in nodes.iter_mut().zip(registry_ports) {
        node.klamm_binary = previous_klamm::binary();
        node.own_properties = vec![(
            "klamm.schema.registry.listeners".to_owned(),
            format!("http://127.0.0.1:{port}"),
        )];
    }
    let properties = [
        &ANONYMOUS_AUTHORIZATION[..],
        &[("klamm.schema.registry.authentication", "optional")],
    ]
    .concat();
    let mut cluster = ReplicatedCluster::start(nodes, &properties)?;
    let mut state = StoredState::create(&mut cluster)?;
    let source = start_source(context.directory)?;
    let creation = format!("mirror create main --source {}", source.address());
    tool(&previous_klamm::binary(), &cluster, &creation).run_checked()?;
    extend_mirror(&source, &mut cluster)?;
    let mut schema_ids = Vec::new();
    extend_registry(registry_ports[0], &registry_ports, &mut schema_ids)?;
    let mut load = Load::start(&cluster, TOPIC, Workload::LowRate, context.directory)?;
    for (direction, binary) in [("upgrade", layout::klamm()), ("downgrade", previous_klamm::binary())] {
        for (index, port) in registry_ports.into_iter().enumerate() {
            let id = cluster.nodes[index].id;
            let other = cluster.nodes[(index + 1) % cluster.nodes.len()].id;
            let step = format!("{direction} node {id}");
            cluster.nodes[index].klamm_binary.clone_from(&binary);
            wait_for_writes(&mut cluster)?;
            expect_status(&cluster, &format!("--wait-healthy --timeout 60 --safe-to-stop {id}"), 0)
                .context(step.clone())?;
            let expect_unsafe =
                |cluster: &ReplicatedCluster| expect_status(cluster, &format!("--safe-to-stop {other}"), 2);
            replace(&mut cluster, &mut load, &mut state, index, Klamm, &step, expect_unsafe).context(step.clone())?;
            extend_mirror(&source, &mut cluster).context(step.clone())?;
            extend_registry(port, &registry_ports, &mut schema_ids).context(step)?;
        }
        // The mirror's commands need the reports of all leaders, which only a tool of the same release can read.
        for line in ["mirror status main --wait", "mirror verify main"] {
            tool(&binary, &cluster, line).run_checked().context(direction)?;
        }
    }
    load.finish()?.lines().for_each(|line| println!("  {line}"));
    cluster.kill_and_compare()
}

/// Lets each mix of releases serve the load for a while, because a restart of Klamm alone is too short for that.
fn wait_for_writes(cluster: &mut ReplicatedCluster) -> Result<()> {
    let target = cluster.high_watermark(TOPIC, 0)? + RECORDS_PER_STEP;
    retry(STEP_TIMEOUT, || {
        let end = cluster.high_watermark(TOPIC, 0)?;
        ensure!(end >= target, "the load has stopped at offset {end}");
        Ok(())
    })
}

fn start_source(directory: &Path) -> Result<Member> {
    let [port, controller_port] = free_ports()?;
    let role = Role::Combined { controller_port };
    let mut source = Member::new(Klamm, role, 1, port, &directory.join("source")).with_cluster_id(SOURCE_ID);
    source.klamm_binary = previous_klamm::binary();
    source.format(&Quorum::with_static_voters(&[&source]), &[])?;
    source.start()?;
    let topic =
        json!({"name": MIRRORED_TOPIC, "numPartitions": 1, "replicationFactor": 1, "assignments": [], "configs": []});
    topic::create_from_json(&mut source.connect()?, &topic, 30_000)?;
    topic::wait_for_leaders(&mut source.connect()?, MIRRORED_TOPIC, 1)?;
    Ok(source)
}

/// Appends a record to the source, and checks that the mirror has it and all earlier ones.
fn extend_mirror(source: &Member, cluster: &mut ReplicatedCluster) -> Result<()> {
    let batch = batches::keyless(Timestamp(now_ms()?), b"mirrored");
    topic::produce(&mut source.connect()?, MIRRORED_TOPIC, 0, batch)?;
    let end = topic::list_offset(&mut source.connect()?, 6, MIRRORED_TOPIC, 0, -1)?;
    ensure!(end > 0, "the source has no record");
    cluster.wait_for("the mirrored record", |cluster| {
        let mut leader = cluster.leader(MIRRORED_TOPIC, 0)?.connect()?;
        Ok(topic::list_offset(&mut leader, 6, MIRRORED_TOPIC, 0, -1)? == end)
    })
}

/// Checks the exit code of `klamm status` in both releases, because the chart's hooks run the binary of their own pod.
fn expect_status(cluster: &ReplicatedCluster, options: &str, expected: i32) -> Result<()> {
    for binary in [previous_klamm::binary(), layout::klamm()] {
        let output = tool(&binary, cluster, &format!("status --accept-downtime {options}")).run()?;
        ensure!(
            output.code == Some(expected),
            "{} status {options} did not exit with {expected}: {output:?}",
            binary.display()
        );
    }
    Ok(())
}

fn tool(binary: &Path, cluster: &ReplicatedCluster, line: &str) -> Program {
    let program = Program::new(binary, &Vec::from_iter(line.split_whitespace()));
    program.arguments(&["--bootstrap-server", &cluster.bootstrap().join(",")])
}

/// Registers a schema through one node and adds its ID to `ids`. Then checks that every node serves all schemas under their IDs.
fn extend_registry(writer_port: u16, ports: &[u16], ids: &mut Vec<u64>) -> Result<()> {
    let number = ids.len() + 1;
    let schema = json!({"type": "fixed", "name": format!("Schema{number}"), "size": number});
    let body = json!({"schema": schema.to_string()}).to_string();
    let response = wait_for_response(
        writer_port,
        &format!("POST /subjects/s{number}/versions"),
        &body,
        r#""id":"#,
    )?;
    let (_, body) = response.split_once("\r\n\r\n").context("the response has no body")?;
    let id = serde_json::from_str::<Value>(body)?["id"]
        .as_u64()
        .context("the response has no ID")?;
    ensure!(!ids.contains(&id), "the schema ID {id} was assigned twice");
    ids.push(id);
    for &port in ports {
        for (number, id) in (1..).zip(ids.iter()) {
            wait_for_response(port, &format!("GET /schemas/ids/{id}"), "", &format!("Schema{number}"))?;
        }
    }
    Ok(())
}
