//! The fault phase of an operator run: long absences and failed disks, between the faults of the nemesis.

use std::time::Duration;

use klamm_io::sim::{DiskOp, Fault, FaultKind, Simulation};
use klamm_metadata::MetadataImage;
use klamm_types::NodeId;

use super::context::{Context, choose};
use super::plan::Feature;
use super::settings;
use super::shell::Shell;
use super::timeline::{Facts, partition_facts};
use crate::actors::balancer::Operator;
use crate::coverage::Coverage;
use crate::durability::StopKind;
use crate::link::Link;
use crate::scenario::Scenario;
use crate::shell::LIMIT_MS;

pub(super) async fn run(scenario: &mut Scenario, simulation: &Simulation, shell: &mut Shell<'_>, link: &mut Link) {
    let context = shell.context;
    let random = scenario.random.fork("operator");
    // Each of these faults takes long, so it occurs once.
    let mut pending = vec![Feature::LongAbsences, Feature::FailedDisks];
    pending.retain(|feature| context.plan.has(*feature));
    let deadline = context.now_ms() + context.world.swarm.duration.as_millis() as u64;
    scenario.run_for(WARM_UP).await;
    while (context.now_ms() < deadline || !pending.is_empty()) && !context.world.verdict.is_violated() {
        let id = context.pick_broker(&random).id;
        let node = scenario
            .cluster
            .nodes
            .iter()
            .position(|node| node.id() == id)
            .expect("each broker is a node");
        match pending.pop_if(|_| context.now_ms() >= deadline || random.one_in(3)) {
            Some(Feature::FailedDisks) => fail_disk(scenario, shell, link, node).await,
            Some(_) => keep_away(scenario, simulation, node).await,
            None if context.plan.has(Feature::Nemesis) => scenario.inject_next_fault(simulation).await,
            None => scenario.run_for(WARM_UP).await,
        }
    }
}

/// Stops, pauses or isolates a broker until the other replicas have removed tombstones and markers that it never received.
async fn keep_away(scenario: &mut Scenario, simulation: &Simulation, node: usize) {
    let duration = Duration::from_millis(scenario.random.between(10_000, 22_000));
    let id = scenario.cluster.nodes[node].id();
    let kind = scenario.random.between(0, 3);
    scenario
        .world
        .verdict
        .trace(|| format!("fault: broker {id} is away for {duration:?}"));
    match kind {
        0 => scenario.pause(node, duration).await,
        1 => {
            scenario
                .partition_nodes(crate::nemesis::PartitionShape::Isolated, node, duration, simulation)
                .await
        }
        2 => scenario.restart(node, StopKind::Clean, duration).await,
        _ => scenario.restart(node, StopKind::Kill, duration).await,
    }
    scenario.world.counters.hit(Coverage::LongAbsence);
}

/// Fails a log directory in an otherwise healthy cluster, and requires the balancer to replace its replicas.
async fn fail_disk(scenario: &mut Scenario, shell: &mut Shell<'_>, link: &mut Link, node: usize) {
    let context = shell.context;
    let _turn = context.turn.write().await;
    if settle(context, scenario, link).await.is_none() {
        return;
    }
    // The first directory may hold the metadata log.
    let directory = choose(
        &shell.random,
        &context.world.swarm.log_dirs[1..].iter().collect::<Vec<_>>(),
    );
    let id = scenario.cluster.nodes[node].id();
    context
        .world
        .verdict
        .trace(|| format!("fault: {directory} of broker {id} fails"));
    scenario.cluster.nodes[node]
        .disk()
        .inject(Fault::always(DiskOp::Write, FaultKind::Io).on_path(directory.clone()));
    let offline = || offline_replicas(&context.timeline.newest().image, id);
    let detection = context
        .retry(DETECTION_MS_MAX, async || offline().pop_first().ok_or_else(String::new))
        .await;
    // A partition whose only in-sync replica was on the disk has no source for a copy.
    let leaderless = partition_facts(&context.timeline.newest().image, "", |_, partition| {
        !partition.has_leader()
    });
    let line = format!("brokers decommission {id} --log-dir {directory}");
    if detection.is_ok() && leaderless.is_empty() {
        let uses_command = !context.plan.replaces_offline_replicas() || shell.random.one_in(2);
        if uses_command {
            shell.run_for(&line, shell.random.between(1, 3000)).await;
        }
        let replace = async || {
            if uses_command {
                let output = shell.run_for(&line, LIMIT_MS).await;
                shell
                    .check_success(&output, Coverage::DecommissionChecked, |image| {
                        offline_replicas(image, id)
                    })
                    .await;
                output.to_result()?;
            } else {
                // The continuous balancer waits for minutes after a command was killed.
                let resumed = Box::pin(Operator::new(&context.world, link.io().clone()).resume_interrupted_run()).await;
                resumed.map_err(|error| error.to_string())?;
            }
            offline().pop_first().map_or(Ok(()), Err)
        };
        context.require("failed disk", replace).await;
        context.world.counters.hit(Coverage::FailedDiskReplaced);
    }
    scenario.restart(node, StopKind::Kill, Duration::ZERO).await;
    // An emptied directory stays cordoned until this command succeeds.
    let cancel = async || shell.run(&format!("{line} --cancel")).await.to_result();
    context.require("failed disk", cancel).await;
}

/// Undoes the operator's changes, and waits until all replicas are in sync.
pub(super) async fn settle(context: &Context, scenario: &mut Scenario, link: &mut Link) -> Option<()> {
    scenario.heal_bucket();
    for node in 0..scenario.cluster.nodes.len() {
        let server = &scenario.cluster.nodes[node];
        // `decommission` unregisters a fenced broker, which registers again only when it starts.
        if server.is_broker() && context.timeline.newest().image.cluster.broker(server.id()).is_none() {
            scenario.restart(node, StopKind::Kill, Duration::ZERO).await;
        }
    }
    context
        .require("settings", async || settings::revert(context, link).await)
        .await?;
    if context.world.swarm.operations.balancer {
        let mut operator = Operator::new(&context.world, link.io().clone());
        let withdraw = async || {
            Box::pin(operator.withdraw_requests())
                .await
                .map_err(|error| error.to_string())
        };
        context.require("balancer", withdraw).await?;
    }
    let is_in_sync = async || {
        scenario
            .cluster
            .out_of_sync()
            .map_or(Ok(()), |found| Err(format!("{found:?}")))
    };
    context.require("liveness", is_in_sync).await
}

fn offline_replicas(image: &MetadataImage, id: NodeId) -> Facts {
    partition_facts(
        image,
        &format!("has a replica on the failed disk of broker {id}"),
        |_, partition| {
            partition
                .directory(id)
                .is_some_and(|directory| !image.cluster.has_online_directory(id, directory))
        },
    )
}

const WARM_UP: Duration = Duration::from_secs(3);
/// The time after which a directory that has not gone offline is assumed to have no replica with writes.
const DETECTION_MS_MAX: u64 = 6000;
