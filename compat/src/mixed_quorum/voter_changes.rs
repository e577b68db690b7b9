//! Tests adding and removing voters of each implementation while the other implementation leads the quorum, using Apache
//! Kafka's tool (KIP-853). Also tests upgrading a mixed quorum from static to dynamic voters.

use anyhow::{Context, Result, bail, ensure};
use klamm_testkit::Output;

use super::cluster::{MixedCluster, VoterMode, describe_quorum};
use crate::case::CaseContext;
use crate::external_tools::apache_kafka;
use crate::node::Implementation::{self, Kafka, Klamm};

/// The maximum number of elections that the test forces to make the desired implementation the leader.
const ELECTIONS_MAX: usize = 20;

/// Starts with one Klamm voter. Another Klamm controller and an Apache Kafka controller then join, leave and rejoin.
pub(crate) fn check_voter_changes(context: &CaseContext<'_>) -> Result<()> {
    let controllers = [Klamm, Kafka, Klamm];
    let mut cluster = MixedCluster::start_with(context.directory, VoterMode::Dynamic, 1, &controllers, &[Klamm])?;
    cluster.change()?;
    check_voters(&mut cluster, &[0])?;
    // Add the Kafka controller and then the second Klamm controller under a Klamm leader.
    for (index, voters) in [(1, &[0, 1][..]), (2, &[0, 1, 2])] {
        cluster.wait_until_replicated()?;
        add_voter(&mut cluster, index)?;
        check_voters(&mut cluster, voters)?;
        cluster.change()?;
    }
    // Remove and re-add a Klamm voter under a Kafka leader.
    move_leadership_to(&mut cluster, Kafka)?;
    remove_voter(&mut cluster, 0)?;
    check_voters(&mut cluster, &[1, 2])?;
    cluster.change()?;
    add_voter(&mut cluster, 0)?;
    check_voters(&mut cluster, &[0, 1, 2])?;
    cluster.change()?;
    // Remove and re-add the Kafka voter under a Klamm leader.
    move_leadership_to(&mut cluster, Klamm)?;
    remove_voter(&mut cluster, 1)?;
    check_voters(&mut cluster, &[0, 2])?;
    cluster.change()?;
    add_voter(&mut cluster, 1)?;
    check_voters(&mut cluster, &[0, 1, 2])?;
    // Remove the leader itself: first Kafka, then Klamm.
    for leader in [Kafka, Klamm] {
        move_leadership_to(&mut cluster, leader)?;
        let index = cluster.leader()?.index;
        remove_voter(&mut cluster, index)?;
        let rest: Vec<usize> = (0..3).filter(|other| *other != index).collect();
        check_voters(&mut cluster, &rest)?;
        cluster.change()?;
        add_voter(&mut cluster, index)?;
        check_voters(&mut cluster, &[0, 1, 2])?;
    }
    cluster.change()?;
    cluster.stop_and_compare()?;
    Ok(())
}

/// Upgrades static voters to `kraft.version` 1, once under a leader of each implementation.
pub(crate) fn check_version_upgrade(context: &CaseContext<'_>) -> Result<()> {
    for leader in [Klamm, Kafka] {
        let directory = context.directory.join(leader.to_string());
        let mut cluster = MixedCluster::start(&directory, VoterMode::Static, &[Klamm, Kafka, Klamm], &[Klamm])?;
        cluster.change()?;
        move_leadership_to(&mut cluster, leader)?;
        cluster.wait_until_replicated()?;
        upgrade(&mut cluster)?;
        check_voters(&mut cluster, &[0, 1, 2])?;
        cluster.change()?;
        let removed = cluster.leader()?.index;
        remove_voter(&mut cluster, removed)?;
        let rest: Vec<usize> = (0..3).filter(|index| *index != removed).collect();
        check_voters(&mut cluster, &rest)?;
        cluster.change()?;
        // After a restart, the voter set in the log takes precedence over the configuration file.
        for voter in &mut cluster.voters[..3] {
            voter.stop()?;
            voter.start()?;
        }
        check_voters(&mut cluster, &rest)?;
        add_voter(&mut cluster, removed)?;
        check_voters(&mut cluster, &[0, 1, 2])?;
        cluster.change()?;
        cluster.stop_and_compare()?;
    }
    Ok(())
}

/// Upgrades `kraft.version`, with retries because the leader needs a moment to learn that all voters support it.
fn upgrade(cluster: &mut MixedCluster) -> Result<()> {
    cluster.wait_for("kraft.version to be upgraded", |cluster| {
        let arguments = ["upgrade", "--feature", "kraft.version=1"];
        let Output { stdout, stderr, code } = run_tool(cluster, "features", &[], &arguments)?;
        match code {
            Some(0) if stdout.contains("kraft.version was upgraded to 1.") => Ok(Some(())),
            Some(0) => bail!("{stdout}{stderr}"),
            _ => Ok(None),
        }
    })
}

/// Forces elections until a controller of this implementation leads.
fn move_leadership_to(cluster: &mut MixedCluster, implementation: Implementation) -> Result<()> {
    for _ in 0..ELECTIONS_MAX {
        let leader = cluster.leader()?;
        let voter = &mut cluster.voters[leader.index];
        if voter.implementation == implementation {
            return Ok(());
        }
        voter.stop()?;
        cluster.leader_after(leader.epoch)?;
        cluster.voters[leader.index].start()?;
        cluster.wait_until_replicated()?;
    }
    bail!("{implementation} was not elected in {ELECTIONS_MAX} elections")
}

/// Adds the controller at index `index` as a voter.
fn add_voter(cluster: &mut MixedCluster, index: usize) -> Result<()> {
    let member = &cluster.voters[index];
    let id = member.id;
    let address = member.address();
    let directory = member.directory_id()?;
    let properties = member.properties_path().display().to_string();
    let expected =
        format!("Added controller {id} with directory id {directory} and endpoints: CONTROLLER://{address}\n");
    change(
        cluster,
        &["--command-config", &properties],
        &["add-controller"],
        &expected,
    )
    .with_context(|| format!("add voter {id}"))
}

/// Removes the controller at index `index` from the voters.
fn remove_voter(cluster: &mut MixedCluster, index: usize) -> Result<()> {
    let member = &cluster.voters[index];
    let id = member.id.to_string();
    let directory = member.directory_id()?;
    let expected = format!("Removed KRaft controller {id} with directory id {directory}\n");
    let arguments = ["remove-controller", "-i", &id, "-d", &directory];
    change(cluster, &[], &arguments, &expected).with_context(|| format!("remove voter {id}"))
}

/// Runs a command that adds or removes a voter. Retries the command, because a newly elected leader rejects voter changes
/// at first.
fn change(cluster: &mut MixedCluster, options: &[&str], command: &[&str], expected: &str) -> Result<()> {
    let mut error_output = String::new();
    let changed = cluster.wait_for("the voters to change", |cluster| {
        let Output { stdout, stderr, code } = run_tool(cluster, "metadata-quorum", options, command)?;
        match code {
            // Before 4.4, Kafka's tool prints two spaces after "Removed".
            Some(0) if stdout.replace("  ", " ") == expected => Ok(Some(())),
            Some(0) => bail!("{stdout}{stderr}"),
            _ => {
                error_output = format!("{stdout}{stderr}");
                // The change was not committed in time, or the leader that handled the previous attempt has resigned.
                ensure!(
                    error_output.contains("TimedOut") || error_output.contains("TimeoutException"),
                    "{error_output}"
                );
                Ok(None)
            }
        }
    });
    changed.with_context(|| error_output)
}

/// Checks that both the leader and Apache Kafka's tool report the `expected` controllers as voters, and report the other
/// controllers and the broker as observers.
fn check_voters(cluster: &mut MixedCluster, expected: &[usize]) -> Result<()> {
    let ids: Vec<i64> = expected.iter().map(|index| cluster.voters[*index].id.into()).collect();
    cluster.wait_for(&format!("the voters to be {ids:?}"), |cluster| {
        let leader = cluster.leader()?;
        let Ok(Some(partition)) = describe_quorum(&cluster.voters[leader.index]) else {
            return Ok(None);
        };
        let voters = partition["currentVoters"].as_array();
        let voters = voters.map(|voters| voters.iter().filter_map(|voter| voter["replicaId"].as_i64()).collect());
        Ok((voters == Some(ids.clone())).then_some(()))
    })?;
    let mut replication_status = String::new();
    let described = cluster.wait_for("all nodes to be listed", |cluster| {
        let output = run_tool(cluster, "metadata-quorum", &[], &["describe", "--replication"])?;
        replication_status = output.stdout + &output.stderr;
        Ok(is_described(cluster, &replication_status, expected).then_some(()))
    });
    described.with_context(|| replication_status.clone())?;
    let status = run_tool(cluster, "metadata-quorum", &[], &["describe", "--status"])?.stdout;
    let leader = cluster.leader()?;
    for index in expected {
        let member = &cluster.voters[*index];
        let entry = format!(
            "{{\"id\": {}, \"directoryId\": \"{}\", \"endpoints\": [\"CONTROLLER://{}\"]}}",
            member.id,
            member.directory_id()?,
            member.address()
        );
        ensure!(status.contains(&entry), "{entry} is not in {status}");
    }
    let id = cluster.voters[leader.index].id;
    ensure!(
        status.contains(&format!("LeaderId:               {id}\n")),
        "{id} leads: {status}"
    );
    Ok(())
}

fn is_described(cluster: &MixedCluster, replication_status: &str, voters: &[usize]) -> bool {
    let status_of = |id: i32| {
        let line = replication_status
            .lines()
            .find(|line| line.split('\t').next().map(str::trim) == Some(&id.to_string()));
        line.and_then(|line| line.trim_end().rsplit('\t').next()).map(str::trim)
    };
    let mut leaders = 0;
    let controllers = cluster
        .voters
        .iter()
        .enumerate()
        .all(|(index, member)| match status_of(member.id) {
            Some("Leader") => {
                leaders += 1;
                voters.contains(&index)
            }
            Some("Follower") => voters.contains(&index),
            Some("Observer") => !voters.contains(&index),
            _ => false,
        });
    let mut brokers = cluster.brokers.iter();
    controllers && leaders == 1 && brokers.all(|broker| status_of(broker.id) == Some("Observer"))
}

/// Runs an Apache Kafka tool with all running controllers as bootstrap servers.
fn run_tool(cluster: &MixedCluster, tool: &str, options: &[&str], command: &[&str]) -> Result<Output> {
    let running = cluster.voters.iter().filter(|voter| voter.is_running());
    let servers = running.map(|voter| voter.address()).collect::<Vec<_>>().join(",");
    let mut arguments = vec!["--bootstrap-controller", &servers];
    arguments.extend(options);
    arguments.extend(command);
    apache_kafka::tool(tool, &arguments)?.run()
}
