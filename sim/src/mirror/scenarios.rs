//! Fixed scenarios for failures that users have reported about other mirroring tools. Set `KLAMM_LOG` to print their traces.

use std::time::Duration;

use anyhow::{Result, ensure};
use klamm_builders::requests;
use klamm_io::sim::SimRandom;
use klamm_io::time;

use super::application::Application;
use super::commands::Commands;
use super::faults::Nodes;
use super::migration::Migration;
use super::mirrored_topic::MirroredTopic;
use super::plan::{DESTINATION, SOURCE, Topic, draw_swarm};
use super::site::Site;
use super::topic_client::TOPIC_RESOURCE;
use super::{eventually, simulate};
use crate::durability::StopKind;
use crate::link::{NEWEST, Route};

#[test]
fn offsets_are_synced_while_the_former_source_coordinator_is_down() {
    run([3, 1], async |sites, [source, _]| {
        let mut migration = start_mirror(sites, Topic::Stable, "").await?;
        source.kill_leader("__consumer_offsets").await?;
        migration.at_source.write_each_kind().await?;
        ensure!(migration.mirrored.converge().await?);
        Ok(())
    });
}

#[test]
fn leaders_that_are_killed_during_a_transaction_copy_nothing_twice() {
    run([3, 3], async |sites, nodes| {
        let mut migration = start_mirror(sites, Topic::Stable, "").await?;
        for (nodes, is_commit) in nodes.iter_mut().zip([false, true]) {
            eventually("write", async || migration.at_source.write_transactional().await).await?;
            migration.mirrored.converge().await?;
            nodes.kill_leader(Topic::Stable.name()).await?;
            if !is_commit {
                migration.at_source.close().await?;
            }
            migration.at_source.write_each_kind().await?;
            nodes.start().await?;
        }
        migration.at_source.close().await?;
        ensure!(migration.mirrored.promote().await?);
        Ok(())
    });
}

#[test]
fn records_that_are_deleted_during_a_pause_are_reported() {
    run([1, 1], async |sites, [_, destination]| {
        let mut migration = start_mirror(sites, Topic::Trimmed, "").await?;
        // The gap contains the marker of this transaction.
        migration.at_source.write_transactional().await?;
        pause(&mut migration).await?;
        migration.at_source.write_each_kind().await?;
        migration.mirrored.trim_source(0).await?;
        check_gap_is_promoted(&mut migration, destination).await
    });
}

#[test]
fn a_promotion_keeps_and_reports_the_records_that_the_source_has_purged() {
    run([1, 1], async |sites, [_, destination]| {
        let mut migration = start_mirror(sites, Topic::Trimmed, "").await?;
        migration.at_source.close().await?;
        ensure!(migration.mirrored.converge().await?);
        migration.mirrored.trim_source(0).await?;
        let result = migration.mirrored.run("promote").await;
        ensure!(
            result.is_promoted() && !result.has_proven("log-starts"),
            "{}",
            result.output
        );
        restart(destination).await?;
        migration.check_destination().await
    });
}

#[test]
fn a_gap_is_still_reported_after_the_history_is_deleted() {
    // During the longer time, the leader stores its progress in a new history.
    for running_time in [Duration::ZERO, Duration::from_secs(12)] {
        run([1, 1], async |sites, [_, destination]| {
            let mut migration = start_mirror(sites, Topic::Trimmed, "").await?;
            pause(&mut migration).await?;
            migration.at_source.write_each_kind().await?;
            migration.mirrored.trim_source(0).await?;
            migration.at_source.write_each_kind().await?;
            ensure!(!migration.mirrored.converge().await?, "the gap is not reported");
            time::sleep(SEVERAL_SYNCS).await;
            let history_id = sites[1].topic("__klamm_mirror")?.id;
            migration.mirrored.copy.delete(history_id).await?;
            migration.at_source.run_during(time::sleep(running_time)).await;
            check_gap_is_promoted(&mut migration, destination).await
        });
    }
}

#[test]
fn a_topic_that_is_recreated_during_a_pause_is_reported() {
    run([1, 1], async |sites, [_, destination]| {
        let mut migration = start_mirror(sites, Topic::Recreated, "").await?;
        pause(&mut migration).await?;
        migration.mirrored.recreate_source().await?;
        outgrow_copy(&mut migration).await?;
        check_loss_is_reported(&mut migration, destination).await
    });
}

#[test]
fn a_comparison_does_not_wait_for_the_partitions_of_a_recreated_topic() {
    run([1, 1], async |sites, [_, destination]| {
        let mut migration = start_mirror(sites, Topic::Recreated, "").await?;
        migration.mirrored.recreate_source().await?;
        eventually("add a partition", async || {
            migration.mirrored.source.add_partition().await
        })
        .await?;
        outgrow_copy(&mut migration).await?;
        check_loss_is_reported(&mut migration, destination).await
    });
}

#[test]
fn tombstones_that_expire_during_a_pause_are_reported() {
    run([1, 1], async |sites, [_, destination]| {
        let mut migration = start_mirror(sites, Topic::Expiring, "").await?;
        migration.mirrored.source.write_key("deleted", false).await?;
        pause(&mut migration).await?;
        migration.mirrored.source.write_key("deleted", true).await?;
        migration
            .at_source
            .run_during(time::sleep(Duration::from_secs(10)))
            .await;
        check_report_is_kept(&mut migration, destination).await?;
        migration.mirrored.promote().await.map(drop)
    });
}

#[test]
fn tombstones_and_markers_that_are_purged_during_a_pause_prevent_a_promotion() {
    for is_marker in [false, true] {
        run([1, 1], async |sites, [_, destination]| {
            let mut migration = start_mirror(sites, Topic::Purged, "").await?;
            migration.mirrored.source.write_key("deleted", false).await?;
            for _ in 0..8 * u8::from(is_marker) {
                migration.at_source.write_transactional().await?;
            }
            pause(&mut migration).await?;
            time::sleep(SEVERAL_SYNCS).await;
            // The cleaner derives a delete horizon from the retention at that time.
            migration.mirrored.source.set_config("delete.retention.ms", "1").await?;
            time::sleep(SEVERAL_SYNCS).await;
            migration.at_source.close().await?;
            // Without the abort marker, this commit also applies to the aborted records.
            migration.at_source.write_each_kind().await?;
            migration.mirrored.source.write_key("deleted", !is_marker).await?;
            // The cleaner removes a marker only after the records of its transaction.
            for _ in 0..2 {
                migration.mirrored.purge_source().await?;
            }
            time::sleep(SEVERAL_SYNCS).await;
            check_loss_is_reported(&mut migration, destination).await
        });
    }
}

#[test]
fn a_compacted_topic_that_was_idle_before_a_crash_is_promoted() {
    run([1, 1], async |sites, [_, destination]| {
        let mut migration = Migration::new(sites, Topic::Purged, false);
        migration.prepare().await?;
        let mirrored = &mut migration.mirrored;
        mirrored.source.set_config("delete.retention.ms", "40000").await?;
        time::sleep(SEVERAL_SYNCS).await;
        mirrored.commands.create(&sites[0], "").await?;
        ensure!(mirrored.converge().await?);
        time::sleep(Duration::from_secs(45)).await;
        destination.stop(StopKind::Kill).await;
        for _ in 0..5 {
            eventually("write", async || mirrored.source.write_key("replaced", false).await).await?;
            time::sleep(Duration::from_secs(1)).await;
        }
        destination.start().await?;
        ensure!(mirrored.converge().await?);
        ensure!(
            mirrored
                .run("status")
                .await
                .lists("notes", Topic::Purged.name(), &["not-compared"]),
            "the source was not compacted"
        );
        ensure!(mirrored.promote().await?);
        Ok(())
    });
}

#[test]
fn an_unclean_election_during_a_pause_is_reported() {
    run([3, 1], async |sites, [source, destination]| {
        let mut migration = start_mirror(sites, Topic::Unclean, "").await?;
        let copy_more = async || {
            migration.at_source.write_each_kind().await?;
            pause(&mut migration).await
        };
        source.elect_uncleanly(copy_more).await?;
        outgrow_copy(&mut migration).await?;
        check_loss_is_reported(&mut migration, destination).await
    });
}

#[test]
fn a_moved_idle_group_keeps_its_offset_across_restarts() {
    run([1, 1], async |sites, [_, destination]| {
        let mut migration = start_mirror(sites, Topic::Stable, "").await?;
        let moved_to = migration.mirrored.copy.read().await?[0].end;
        migration.mirrored.copy.commit_offset(0, moved_to).await?;
        // The source's group is first behind the moved group, and then ahead of it.
        for _ in 0..2 {
            restart(destination).await?;
            time::sleep(SEVERAL_SYNCS).await;
            let copy = eventually("read", async || migration.mirrored.copy.read().await).await?;
            ensure!(copy[0].group_offset == Some(moved_to));
            migration.at_source.write_each_kind().await?;
        }
        Ok(())
    });
}

#[test]
fn opposite_mirrors_settle_and_a_cluster_cannot_mirror_itself() {
    run([1, 1], async |sites, _| {
        let [first, second] = sites;
        let mut commands = Commands::new(first, "owner");
        let result = commands
            .run("create", &format!("--source {}", first.bootstrap_servers()))
            .await;
        ensure!(
            result.is_rejected() && result.output.out.contains("itself"),
            "{}",
            result.output
        );
        commands.create(second, "--topics .*").await?;
        Commands::new(second, "owner").create(first, "--topics .*").await?;
        let mut topics = [
            MirroredTopic::new(first, second, Topic::Stable, false),
            MirroredTopic::new(second, first, Topic::Late, false),
        ];
        for topic in &mut topics {
            topic.create_source().await?;
            Application::new(topic.source.site, topic.source.topic)
                .write_each_kind()
                .await?;
            topic.converge().await?;
        }
        check_settled(sites).await?;
        for topic in &mut topics {
            let metadata = topic.copy.site.metadata();
            ensure!(
                metadata
                    .image
                    .topics
                    .iter()
                    .filter(|topic| !topic.name.starts_with("__"))
                    .count()
                    == 2
            );
            topic.check_read_only().await?;
            topic.converge().await?;
        }
        Ok(())
    });
}

#[test]
fn an_unchanged_source_causes_no_metadata_records() {
    run([1, 1], async |sites, _| {
        let mut migration = start_mirror(sites, Topic::Compacted, "--acls").await?;
        let without_acl = sites[1].metadata();
        let acl = requests::allow(TOPIC_RESOURCE, Topic::Compacted.name(), "User:alice", "*", READ);
        migration
            .mirrored
            .source
            .call(Route::Any, &requests::create_acls(vec![acl]), NEWEST)
            .await?;
        check_settled(sites).await?;
        ensure!(
            sites[1].metadata().image.acls != without_acl.image.acls,
            "the ACL was not copied"
        );
        Ok(())
    });
}

/// Runs a scenario with the given numbers of source and destination nodes. No command is killed.
fn run([source, destination]: [usize; 2], scenario: impl AsyncFnOnce(&[Site; 2], &mut [Nodes<'_>; 2]) -> Result<()>) {
    let swarms = [(SOURCE, source), (DESTINATION, destination)].map(|(site, nodes)| {
        let mut swarm = draw_swarm(&SimRandom::new(1), site, nodes);
        swarm.set("offsets.topic.num.partitions", "1");
        swarm.set("metadata.max.idle.interval.ms", "0");
        swarm.set(
            "authorizer.class.name",
            "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        );
        swarm.set("super.users", "User:ANONYMOUS");
        swarm
    });
    let is_verbose = std::env::var_os("KLAMM_LOG").is_some();
    let report = simulate(1, swarms, is_verbose, async move |sites, nodes| {
        sites[0].world.phase.start_liveness();
        scenario(sites, nodes).await
    });
    if let Some(violation) = report.unwrap().violations.first() {
        panic!("{violation}");
    }
}

async fn start_mirror<'a>(sites: &'a [Site; 2], topic: Topic, options: &str) -> Result<Migration<'a>> {
    let mut migration = Migration::new(sites, topic, false);
    migration.prepare().await?;
    migration.mirrored.commands.create(&sites[0], options).await?;
    ensure!(migration.mirrored.converge().await?);
    Ok(migration)
}

async fn pause(migration: &mut Migration<'_>) -> Result<()> {
    ensure!(migration.mirrored.converge().await?);
    migration.mirrored.require("pause").await?;
    time::sleep(Duration::from_millis(100)).await;
    Ok(())
}

/// Writes until the source is longer than the copy, so that the offsets do not reveal a divergence.
async fn outgrow_copy(migration: &mut Migration<'_>) -> Result<()> {
    eventually("outgrow the copy", async || {
        migration.at_source.write_each_kind().await?;
        let end = migration.mirrored.source.read().await?[0].end;
        let copied = migration.mirrored.copy.read().await?[0].end;
        ensure!(end > copied);
        Ok(())
    })
    .await
}

async fn check_report_is_kept(migration: &mut Migration<'_>, destination: &mut Nodes<'_>) -> Result<()> {
    migration.at_source.close().await?;
    ensure!(!migration.mirrored.converge().await?, "the loss is not reported");
    restart(destination).await?;
    ensure!(!migration.mirrored.converge().await?, "the restart removed the report");
    Ok(())
}

async fn check_gap_is_promoted(migration: &mut Migration<'_>, destination: &mut Nodes<'_>) -> Result<()> {
    check_report_is_kept(migration, destination).await?;
    ensure!(migration.mirrored.promote().await?);
    migration.check_destination().await
}

/// Checks that the report survives a restart and prevents a promotion, and that a failover keeps the copy.
async fn check_loss_is_reported(migration: &mut Migration<'_>, destination: &mut Nodes<'_>) -> Result<()> {
    check_report_is_kept(migration, destination).await?;
    ensure!(!migration.mirrored.promote().await?, "the topic was promoted");
    migration.mirrored.fail_over().await?;
    migration.check_destination().await
}

/// Checks that both metadata logs stop growing.
async fn check_settled(sites: &[Site; 2]) -> Result<()> {
    let last_offsets = || sites.each_ref().map(|site| site.metadata().last_offset);
    time::sleep(SEVERAL_SYNCS).await;
    let settled = last_offsets();
    time::sleep(3 * SEVERAL_SYNCS).await;
    ensure!(last_offsets() == settled);
    Ok(())
}

async fn restart(nodes: &mut Nodes<'_>) -> Result<()> {
    nodes.stop(StopKind::Kill).await;
    nodes.start().await
}

const SEVERAL_SYNCS: Duration = Duration::from_secs(4);
const READ: i8 = 3;
