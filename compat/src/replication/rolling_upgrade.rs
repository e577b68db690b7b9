//! Upgrades a cluster of the previous Klamm release under load and downgrades it again, as described in
//! `docs/operating/rolling-upgrades.md`.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use klamm_testkit::retry;

use super::cluster::{self, ReplicatedCluster};
use super::load::{Load, Workload};
use super::rolling_replacement::replace;
use super::stored_state::StoredState;
use crate::case::CaseContext;
use crate::external_tools::previous_klamm;
use crate::identities::ANONYMOUS_AUTHORIZATION;
use crate::layout;
use crate::node::Implementation::Klamm;

const TOPIC: &str = "load";
/// The records that the load generator writes to one partition in about three seconds.
const RECORDS_PER_STEP: i64 = 500;
const STEP_TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) fn check(context: &CaseContext<'_>) -> Result<()> {
    let mut nodes = cluster::combined(context.directory, [Klamm; 3])?;
    for node in &mut nodes {
        node.klamm_binary = previous_klamm::binary();
    }
    let mut cluster = ReplicatedCluster::start(nodes, &ANONYMOUS_AUTHORIZATION)?;
    let mut state = StoredState::create(&mut cluster)?;
    let mut load = Load::start(&cluster, TOPIC, Workload::LowRate, context.directory)?;
    for (direction, binary) in [("upgrade", layout::klamm()), ("downgrade", previous_klamm::binary())] {
        for index in 0..cluster.nodes.len() {
            let step = format!("{direction} node {}", cluster.nodes[index].id);
            cluster.nodes[index].klamm_binary.clone_from(&binary);
            wait_for_writes(&mut cluster)?;
            replace(&mut cluster, &mut load, &mut state, index, Klamm, &step).context(step)?;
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
