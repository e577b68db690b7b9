//! Takes the manual's disaster recovery runbooks through real processes with an S3 server. Every step is killed and repeated, and
//! every record that still existed must come back.
//!
//! Each entry of [`RUNBOOKS`] gets its own filled cluster, causes a loss, follows the manual and checks the result.

mod lost_quorum;
mod operator;
mod site;

use std::fs;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use self::operator::commands;
use self::site::{FIRST_BROKER, NEW_RECORDS, PRODUCED, REPLICATED, Site, UNREPLICATED, UPLOADED};
use crate::case::CaseContext;
use crate::node::Member;
use crate::storage::object_stores::S3Server;

type Runbook = fn(&mut Site<'_>) -> Result<()>;

const RUNBOOKS: &[(&str, Runbook)] = &[
    ("lost-disk", lost_disk),
    ("lost-cluster", lost_cluster),
    ("lost-quorum", lost_quorum::run),
];
const PAGE: &str = "disaster-recovery.md";
const REFERENCE: &str = "../reference/remote.md";

pub(crate) fn check(context: &CaseContext<'_>) -> Result<()> {
    let store = S3Server::start(context.directory)?;
    for &(name, runbook) in RUNBOOKS {
        let mut site = Site::new(&context.directory.join(name), &store, name)?;
        runbook(&mut site).context(name)?;
    }
    Ok(())
}

fn lost_disk(site: &mut Site<'_>) -> Result<()> {
    let broker = &mut site.cluster.nodes[FIRST_BROKER];
    broker.kill()?;
    fs::remove_dir_all(broker.log_directory())?;
    site.operator.set("TOPIC", UNREPLICATED);
    site.operator.set("LINEAGE", 2);
    site.operator.set("REPLICAS", 3);
    site.operator.set("GROUP", "billing");
    site.operator.set("PARTITION", 0);
    for line in commands(PAGE, "Lost disk")? {
        if line.starts_with("klamm server ") {
            start_with_kill(&mut site.cluster.nodes[FIRST_BROKER..=FIRST_BROKER])?;
            // Producers continue, so the empty partition uploads a second lineage.
            site.produce(UNREPLICATED, NEW_RECORDS)?;
            site.upload(UNREPLICATED, NEW_RECORDS.end - NEW_RECORDS.start)?;
        } else {
            site.operator.run_with_kills(&line)?;
        }
    }
    site.check_records(&format!("{UNREPLICATED}-restored"), 0..UPLOADED)?;
    site.check_records(UNREPLICATED, NEW_RECORDS)?;
    // The broker with the new disk serves the reads.
    site.cluster.elect_preferred()?;
    site.check_service(PRODUCED)
}

fn lost_cluster(site: &mut Site<'_>) -> Result<()> {
    for line in commands(PAGE, "Preparation")? {
        site.operator.run_with_kills(&line)?;
    }
    let old_ids = [site.topic_id(REPLICATED)?, site.topic_id(UNREPLICATED)?];
    site.replace_cluster("replacement")?;
    site.cluster.nodes.iter_mut().try_for_each(Member::kill)?;
    start_with_kill(&mut site.cluster.nodes)?;
    site.operator.set("REPLICAS", 3);
    for line in commands(PAGE, "Lost cluster")? {
        site.operator.run_with_kills(&line)?;
    }
    for line in commands(REFERENCE, "Deleting the objects of a destroyed cluster")? {
        for id in &old_ids {
            site.operator.set("OLD_ID", id);
            // The test does not wait for a day.
            site.operator.run_with_kills(&format!("{line} --min-age-hours 0"))?;
        }
    }
    let verified = site
        .operator
        .run("klamm remote verify $CONFIG --bootstrap-server $BROKERS")?;
    ensure!(
        old_ids.iter().all(|id| !verified.contains(id)),
        "former objects remain: {verified}"
    );
    site.check_records(UNREPLICATED, 0..UPLOADED)?;
    site.check_service(UPLOADED)
}

/// Kills the nodes during their startup, and starts them again.
fn start_with_kill(nodes: &mut [Member]) -> Result<()> {
    nodes.iter_mut().try_for_each(Member::launch)?;
    std::thread::sleep(Duration::from_millis(200));
    nodes.iter_mut().try_for_each(Member::kill)?;
    nodes.iter_mut().try_for_each(Member::launch)?;
    nodes.iter_mut().try_for_each(Member::wait_until_ready)
}
