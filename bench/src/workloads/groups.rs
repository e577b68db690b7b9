//! Measures consumer groups whose members keep the heartbeat intervals: the duration of rebalances, and the coordinator's
//! CPU time and memory. Each workload has a fresh node, because the members of other groups would lengthen the intervals.

use anyhow::Result;

use crate::implementation::Implementation;
use crate::journal::{Journal, Run};
use crate::node::Node;
use crate::workloads::Bench;

/// Measures the first assignment, leaves and joins in groups of three sizes, with one partition per member.
pub(super) fn measure(bench: &Bench, journal: &mut Journal, implementation: Implementation) -> Result<()> {
    let plan = &bench.plan;
    for (workload, members) in [
        ("few-members", FEW_MEMBERS),
        ("members", plan.members),
        ("many-members", plan.many_members),
    ] {
        journal.progress.step(&format!("{implementation} {workload}"));
        let arguments = format!(
            "-m members -n {members} -p {members} -c {} -rounds {} -d {}s",
            members.min(plan.members),
            plan.rebalance_rounds,
            plan.heartbeat_seconds / 2
        );
        journal.add(run_on_fresh_node(bench, implementation, workload, &arguments)?);
    }
    Ok(())
}

/// Measures a rolling restart of a group's members under the consumer protocol and the classic protocol.
pub(super) fn measure_restarts(bench: &Bench, journal: &mut Journal, implementation: Implementation) -> Result<()> {
    let members = bench.plan.members;
    let duration_ms = members * RESTART_INTERVAL_MS;
    for workload in ["rolling-consumer", "rolling-classic"] {
        journal.progress.step(&format!("{implementation} {workload}"));
        let arguments = format!("-m {workload} -n {members} -p {members} -c {members} -d {duration_ms}ms");
        journal.add(run_on_fresh_node(bench, implementation, workload, &arguments)?);
    }
    Ok(())
}

/// Measures many settled members of many groups on a few connections.
pub(super) fn measure_heartbeats(bench: &Bench, journal: &mut Journal, implementation: Implementation) -> Result<()> {
    journal.progress.step(&format!("{implementation} beats"));
    let arguments = heartbeat_arguments(bench, 1, 4);
    journal.add(run_on_fresh_node(bench, implementation, "beats", &arguments)?);
    Ok(())
}

/// Measures three times as many members and groups, with 30 members per connection.
pub(super) fn measure_scale(bench: &Bench, journal: &mut Journal, implementation: Implementation) -> Result<()> {
    journal.progress.step(&format!("{implementation} member-scale"));
    let arguments = heartbeat_arguments(bench, 3, bench.plan.heartbeat_members / 10);
    journal.add(run_on_fresh_node(bench, implementation, "member-scale", &arguments)?);
    Ok(())
}

fn heartbeat_arguments(bench: &Bench, scale: usize, connections: usize) -> String {
    let plan = &bench.plan;
    format!(
        "-m beats -n {} -groups {} -p {} -c {connections} -d {}s",
        plan.heartbeat_members * scale,
        plan.heartbeat_groups * scale,
        plan.topic_partitions,
        plan.heartbeat_seconds
    )
}

fn run_on_fresh_node(
    bench: &Bench,
    implementation: Implementation,
    workload: &'static str,
    arguments: &str,
) -> Result<Run> {
    let mut node = Node::format(implementation, workload, &[])?;
    node.start_with_topic(TOPIC, 1)?;
    let arguments: Vec<&str> = arguments.split(' ').collect();
    let run = bench.kload.run(&node, workload, &arguments)?;
    node.stop()?;
    Ok(run)
}

const TOPIC: &str = "kload";
const FEW_MEMBERS: usize = 30;
const RESTART_INTERVAL_MS: usize = 60;
