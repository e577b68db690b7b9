//! The runbook for a lost controller quorum. All controllers lose their disks, and the only surviving metadata names a leader
//! that lacks acknowledged records.

use std::fs;

use anyhow::{Result, bail, ensure};

use super::operator::commands;
use super::site::{FIRST_BROKER, PRODUCED, REPLICATED, Site, UNREPLICATED};
use super::start_with_kill;
use crate::node::Member;

pub(super) fn run(site: &mut Site<'_>) -> Result<()> {
    lose_quorum(site)?;
    let lines = commands("quorum-recovery.md", "Runbook")?;
    let [inspect, plan, execute, format, verify] = lines.as_slice() else {
        bail!("the runbook has other commands than expected: {lines:?}");
    };
    let operator = &mut site.operator;
    let nodes = &mut site.cluster.nodes;
    let reports = operator.directory.join("reports");
    operator.set("REPORTS", reports.display());
    operator.set("SOURCE", nodes[FIRST_BROKER].log_directory().display());
    operator.set("LOST", "1,2,3,5,6");
    for broker in &nodes[FIRST_BROKER..] {
        operator.set("CONFIG", broker.properties_path().display());
        operator.run_with_kills(inspect)?;
    }
    operator.set("CONFIG", nodes[0].properties_path().display());
    // Two brokers have lost their metadata but not their partitions, so their reports cannot prove that they are current.
    let refusal = operator.run(plan).map_err(|error| format!("{error:#}"));
    ensure!(
        refusal.as_ref().is_err_and(|error| error.contains("--trust-reports 5")),
        "{refusal:?}"
    );
    for line in [plan, execute] {
        operator.run_with_kills(&format!("{line} --trust-reports 5,6"))?;
    }
    start_with_kill(&mut nodes[..1])?;
    for controller in &nodes[1..FIRST_BROKER] {
        let path = controller.properties_path();
        fs::write(
            &path,
            fs::read_to_string(&path)? + "\ncontroller.quorum.auto.join.enable=true\n",
        )?;
        operator.set("CONFIG", path.display());
        operator.run_with_kills(format)?;
    }
    start_with_kill(&mut nodes[1..])?;
    site.cluster.wait_for("three voters", |_| {
        let status = operator.run("klamm metadata-quorum --bootstrap-server $BROKERS describe --status")?;
        Ok(status
            .lines()
            .any(|line| line.starts_with("CurrentVoters") && line.matches("directoryId").count() == 3))
    })?;
    operator.run_with_kills(verify)?;
    // The broker that lacked records serves the reads.
    site.cluster.elect_preferred()?;
    site.check_records(UNREPLICATED, 0..PRODUCED)?;
    site.check_service(ACKNOWLEDGED)
}

/// Writes records while the first broker is down, and destroys every copy of the metadata that has this ISR shrink.
fn lose_quorum(site: &mut Site<'_>) -> Result<()> {
    let brokers = site.cluster.bootstrap();
    let stale = site.cluster.nodes[FIRST_BROKER].id;
    site.cluster.nodes[FIRST_BROKER].kill()?;
    site.cluster
        .wait_for("a new leader", |cluster| Ok(cluster.leader(REPLICATED, 0)?.id != stale))?;
    site.operator.set("BROKERS", brokers[1..].join(","));
    site.produce(REPLICATED, PRODUCED..ACKNOWLEDGED)?;
    site.operator.set("BROKERS", brokers.join(","));
    let nodes = &mut site.cluster.nodes;
    nodes
        .iter_mut()
        .filter(|node| node.is_running())
        .try_for_each(Member::kill)?;
    for controller in &nodes[..FIRST_BROKER] {
        fs::remove_dir_all(controller.log_directory())?;
    }
    for broker in &nodes[FIRST_BROKER + 1..] {
        fs::remove_dir_all(broker.log_directory().join("__cluster_metadata-0"))?;
    }
    Ok(())
}

const ACKNOWLEDGED: i64 = PRODUCED + 50;
