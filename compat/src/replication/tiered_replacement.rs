//! The rolling replacement with tiered storage, on a directory that all nodes share through `LocalTieredStorage`.
//!
//! The local retention is shorter than a restart. Each node therefore restarts its replicas from segments that the other
//! implementation has uploaded, and at the end the load generator reads the uploads of both from Apache Kafka.

use anyhow::{Context, Result, ensure};

use super::cluster::{self, ReplicatedCluster};
use super::load::{Load, Workload};
use super::rolling_replacement::replace;
use super::stored_state::StoredState;
use crate::case::CaseContext;
use crate::external_tools::object_stores::local_tiered_storage;
use crate::identities::ANONYMOUS_AUTHORIZATION;
use crate::node::Implementation::{Kafka, Klamm};
use crate::program::Program;
use crate::storage::object_stores::{EARLIEST_LOCAL, list_offset, read_checksums};
use crate::{layout, topic};

const TOPIC: &str = "load";
/// The partitions that the load generator expects.
const REPLICAS: [[i32; 3]; 6] = [[1, 2, 3], [2, 3, 1], [3, 1, 2], [1, 3, 2], [2, 1, 3], [3, 2, 1]];

pub(crate) fn check(context: &CaseContext<'_>) -> Result<()> {
    let mut cluster = start(context)?;
    let mut state = StoredState::create(&mut cluster)?;
    let mut load = Load::start(&cluster, TOPIC, Workload::LowRate, context.directory)?;
    let count = if context.options.short { 1 } else { cluster.nodes.len() };
    let mut remote = read_remote(&mut cluster, 0)?;
    for to in [Klamm, Kafka] {
        for index in 0..count {
            let step = format!("node {} becomes {to}", cluster.nodes[index].id);
            replace(&mut cluster, &mut load, &mut state, index, to, &step, |_| Ok(())).context(step)?;
        }
        let end = cluster.high_watermark(TOPIC, 0)?;
        let longer = read_remote(&mut cluster, end).with_context(|| format!("with {to} as the leader"))?;
        ensure!(longer.starts_with(&remote), "{to} serves other remote records");
        remote = longer;
    }
    load.finish()?.lines().for_each(|line| println!("  {line}"));
    let file = cluster.nodes[0].properties_path().display().to_string();
    let verify = [
        "remote",
        "verify",
        "--deep",
        &file,
        "--bootstrap-server",
        &cluster.bootstrap().join(","),
    ];
    Program::new(layout::klamm(), &verify).run_checked().map(drop)
}

fn start(context: &CaseContext<'_>) -> Result<ReplicatedCluster> {
    let class_path = format!("{}/*", local_tiered_storage().display());
    let bucket = context.directory.join("bucket").display().to_string();
    let properties = [
        ("remote.log.storage.system.enable", "true"),
        (
            "remote.log.storage.manager.class.name",
            "org.apache.kafka.server.log.remote.storage.LocalTieredStorage",
        ),
        ("remote.log.storage.manager.class.path", &class_path),
        ("remote.log.metadata.manager.listener.name", "PLAINTEXT"),
        ("rsm.config.dir", &bucket),
        ("rlmm.config.remote.log.metadata.topic.num.partitions", "3"),
        ("remote.log.manager.task.interval.ms", "500"),
        ("log.retention.check.interval.ms", "500"),
        ("log.initial.task.delay.ms", "500"),
    ];
    let properties = [properties.as_slice(), ANONYMOUS_AUTHORIZATION.as_slice()].concat();
    let mut cluster = ReplicatedCluster::start(cluster::combined(context.directory, [Kafka; 3])?, &properties)?;
    cluster.create_topic(TOPIC, &REPLICAS)?;
    for (key, value) in [
        ("remote.storage.enable", "true"),
        ("segment.ms", "2000"),
        ("local.retention.ms", "1000"),
    ] {
        cluster.wait_for(key, |cluster| {
            topic::alter_config(&mut cluster.nodes[0].connect()?, TOPIC, key, value).map(|()| true)
        })?;
    }
    Ok(cluster)
}

/// Waits until the first partition's record at `offset` is only in remote storage, and returns the checksums of all remote batches.
fn read_remote(cluster: &mut ReplicatedCluster, offset: i64) -> Result<Vec<u32>> {
    let mut checksums = Vec::new();
    // Apache Kafka returns errors until it has replayed the remote log metadata.
    cluster.wait_for("the remote records", |cluster| {
        let mut leader = cluster.leader(TOPIC, 0)?.connect()?;
        let local_start = list_offset(&mut leader, TOPIC, 0, EARLIEST_LOCAL)?;
        ensure!(local_start > offset, "the local records start at {local_start}");
        checksums = read_checksums(&mut leader, TOPIC, 0, local_start)?;
        Ok(true)
    })?;
    Ok(checksums)
}
