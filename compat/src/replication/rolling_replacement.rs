//! Migrates a running Apache Kafka cluster to Klamm and back, node by node, with the same directories and properties,
//! as described in `docs/operating/migrating.md`. A load generator runs throughout, and the [`StoredState`] is verified after
//! every step.

use anyhow::{Context, Result};

use super::cluster::{self, ReplicatedCluster};
use super::load::{Load, Workload};
use super::stored_state::StoredState;
use crate::case::CaseContext;
use crate::identities::ANONYMOUS_AUTHORIZATION;
use crate::node::Implementation::{self, Kafka, Klamm};
use crate::swap::migration_tools::{expect_no_obstacles, prepare_rollback};

pub(crate) fn combined(context: &CaseContext<'_>) -> Result<()> {
    let nodes = cluster::combined(context.directory, [Kafka; 3])?;
    check(ReplicatedCluster::start(nodes, &ANONYMOUS_AUTHORIZATION)?, context)
}

/// Runs the migration with TLS and SASL on all connections, including those of the load generator.
pub(crate) fn secured(context: &CaseContext<'_>) -> Result<()> {
    check(ReplicatedCluster::secured(context.directory, [Kafka; 3])?, context)
}

pub(crate) fn dedicated(context: &CaseContext<'_>) -> Result<()> {
    check(ReplicatedCluster::dedicated(context.directory, Kafka)?, context)
}

fn check(mut cluster: ReplicatedCluster, context: &CaseContext<'_>) -> Result<()> {
    let state = StoredState::create(&mut cluster)?;
    migrate_and_roll_back(cluster, state, context)
}

/// Replaces the nodes with Klamm and then with Apache Kafka again. A short run replaces only one node.
pub(super) fn migrate_and_roll_back(
    mut cluster: ReplicatedCluster,
    mut state: StoredState,
    context: &CaseContext<'_>,
) -> Result<()> {
    let mut load = Load::start(&cluster, "load", Workload::LowRate, context.directory)?;
    let count = if context.options.short { 1 } else { cluster.nodes.len() };
    for to in [Klamm, Kafka] {
        for index in 0..count {
            let step = format!("node {} becomes {to}", cluster.nodes[index].id);
            replace(&mut cluster, &mut load, &mut state, index, to, &step, |_| Ok(())).context(step)?;
        }
    }
    let report = load.finish()?;
    report.lines().for_each(|line| println!("  {line}"));
    cluster.kill_and_compare()
}

pub(super) fn replace(
    cluster: &mut ReplicatedCluster,
    load: &mut Load,
    state: &mut StoredState,
    index: usize,
    to: Implementation,
    step: &str,
    while_stopped: impl FnOnce(&ReplicatedCluster) -> Result<()>,
) -> Result<()> {
    if to == Klamm {
        expect_no_obstacles(&cluster.nodes[index].properties_path(), &[])?;
    }
    load.begin_step(&format!("{step}: stop"))?;
    cluster.nodes[index].stop()?;
    while_stopped(cluster)?;
    if to == Kafka {
        let node = &cluster.nodes[index];
        prepare_rollback(&node.properties_path(), &node.log_directory())?;
    }
    cluster.nodes[index].switch_implementation(to);
    load.begin_step(&format!("{step}: start"))?;
    cluster.nodes[index].start()?;
    load.begin_step(&format!("{step}: catch up"))?;
    cluster.wait_for_full_isr()?;
    load.begin_step(&format!("{step}: lead"))?;
    cluster.elect_preferred()?;
    state.verify_and_extend(cluster)
}
