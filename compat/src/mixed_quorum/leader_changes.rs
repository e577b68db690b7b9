//! Tests leader changes in a quorum of three voters, of which one or two run Klamm. The test moves leadership between the
//! implementations by stopping or killing the leader, and every leader commits changes.
//!
//! If the leader is killed and one follower is Apache Kafka, the Klamm follower does not become the leader. The Kafka
//! follower grants no pre-vote until its own fetch timeout expires, and then it requests votes itself and wins immediately.

use anyhow::{Context, Result, bail, ensure};

use super::cluster::{Leader, MixedCluster, VoterMode};
use crate::case::CaseContext;
use crate::node::Implementation::{self, Kafka, Klamm};

/// How a leader is terminated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StopMode {
    /// A clean shutdown, in which the leader notifies the other voters.
    Stopped,
    Killed,
}

/// The maximum number of elections that the test forces to move leadership to a given implementation. Either follower may
/// win an election, so several attempts can be needed.
const ELECTIONS_MAX: usize = 20;

pub(crate) fn one_of_three(context: &CaseContext<'_>) -> Result<()> {
    let mut cluster = MixedCluster::start(context.directory, VoterMode::Static, &[Klamm, Kafka, Kafka], &[Klamm])?;
    let moves = [
        (StopMode::Stopped, Klamm),
        (StopMode::Stopped, Kafka),
        (StopMode::Stopped, Klamm),
        (StopMode::Killed, Kafka),
    ];
    run_moves(&mut cluster, &moves, context)?;
    cluster.stop_and_compare()?;
    Ok(())
}

pub(crate) fn two_of_three(context: &CaseContext<'_>) -> Result<()> {
    let mut cluster = MixedCluster::start(context.directory, VoterMode::Dynamic, &[Klamm, Kafka, Klamm], &[Kafka])?;
    let moves = [
        (StopMode::Stopped, Klamm),
        (StopMode::Stopped, Kafka),
        (StopMode::Killed, Klamm),
        (StopMode::Killed, Kafka),
    ];
    run_moves(&mut cluster, &moves, context)?;
    cluster.stop_and_compare()?;
    Ok(())
}

/// Moves leadership back and forth between the implementations. A short run moves leadership only once to each
/// implementation, each time by shutting down the leader cleanly.
fn run_moves(
    cluster: &mut MixedCluster,
    moves: &[(StopMode, Implementation)],
    context: &CaseContext<'_>,
) -> Result<()> {
    let count = context.short_or_full(2, moves.len());
    cluster.change()?;
    for (stop_mode, to) in moves.iter().take(count) {
        move_to(cluster, *to, *stop_mode)
            .with_context(|| format!("move the leadership to {to} from a leader that is {stop_mode:?}"))?;
    }
    Ok(())
}

/// Forces elections until leadership passes from the other implementation to `to`.
fn move_to(cluster: &mut MixedCluster, to: Implementation, stop_mode: StopMode) -> Result<()> {
    for _ in 0..ELECTIONS_MAX {
        let previous = cluster.leader()?;
        let next = replace_leader(cluster, previous, stop_mode)?;
        let implementation = |leader: Leader| cluster.voters[leader.index].implementation;
        if implementation(previous) != to && implementation(next) == to {
            return Ok(());
        }
    }
    bail!("the leadership did not move to {to} in {ELECTIONS_MAX} elections")
}

/// Terminates the leader, commits changes under the new leader, and restarts the old leader. Returns the new leader.
fn replace_leader(cluster: &mut MixedCluster, leader: Leader, stop_mode: StopMode) -> Result<Leader> {
    let voter = &mut cluster.voters[leader.index];
    match stop_mode {
        StopMode::Stopped => voter.stop()?,
        StopMode::Killed => voter.kill()?,
    }
    let next = cluster.leader_after(leader.epoch)?;
    ensure!(next.index != leader.index, "the stopped node is still the leader");
    cluster.change()?;
    cluster.voters[leader.index].start()?;
    cluster.change()?;
    cluster.wait_until_replicated()?;
    Ok(next)
}
