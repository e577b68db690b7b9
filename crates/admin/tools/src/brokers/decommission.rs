//! `klamm brokers decommission`: checks that the drain is possible, cordons, drains, and unregisters a stopped broker.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use klamm_balancer::{CordonOutcome, Journal, Observation};
use klamm_io::time;
use klamm_planner::{Broker, BrokerState, Goal, Note, Partition, Scope, Snapshot};

use super::{observe, pause};
use crate::balance::{
    Session, counted, execute, print_completion, print_plan, printable, reject_impossible, report_adopted_moves,
};
use crate::failure::{Failure, Outcome, bail, failure};
use crate::terminal::Terminal;

/// The brokers to empty, or one log directory of each.
#[derive(Clone, Copy)]
pub(super) struct Targets<'a> {
    pub(super) brokers: &'a BTreeSet<i32>,
    pub(super) directory: Option<&'a str>,
}

/// Prints the plan of the drain, and fails if it is impossible. Returns the observation with the targets marked as leaving.
async fn check(
    session: &mut Session,
    targets: Targets<'_>,
    lists_moves: bool,
    terminal: &mut Terminal<'_>,
) -> Result<Observation, Failure> {
    let options = &mut session.request.settings.options;
    options.scope = Scope::Drain;
    options.goals.retain(|goal| *goal != Goal::Traffic);
    let mut observation = observe(session).await?;
    let snapshot = Arc::make_mut(&mut observation.snapshot);
    if let Some(path) = targets.directory {
        targets
            .brokers
            .iter()
            .try_for_each(|id| find_directory(snapshot, *id, path).map(drop))?;
    }
    for id in targets.brokers {
        reject_unlisted(session, snapshot, *id).await?;
    }
    for broker in snapshot
        .brokers
        .iter_mut()
        .filter(|broker| targets.brokers.contains(&broker.id))
    {
        broker.is_leaving |= targets.directory.is_none();
        for directory in &mut broker.directories {
            if targets
                .directory
                .is_some_and(|path| is_same_path(path, &directory.path))
            {
                (directory.is_leaving, directory.is_cordoned) = (true, true);
            }
        }
    }
    let mut plan = observation
        .plan(&session.cluster, &session.request.settings.options)
        .await;
    reject_impossible(&plan, Scope::Drain, session, terminal)?;
    // A detailed plan, such as that of a dry run, keeps listing the partitions that are already moving.
    if !lists_moves {
        report_adopted_moves(&observation, &mut plan, terminal)?;
    }
    if lists_moves || plan.copies_count() > 0 {
        print_plan(&plan, session, lists_moves, terminal)?;
    }
    Ok(observation)
}

pub(super) async fn dry_run(session: &mut Session, targets: Targets<'_>, terminal: &mut Terminal<'_>) -> Outcome {
    let snapshot = check(session, targets, true, terminal).await?.snapshot;
    for id in targets.brokers.iter().filter(|id| snapshot.broker(**id).is_none()) {
        terminal.line(format!("Broker {id} is not running and has no replicas."))?;
    }
    Ok(())
}

pub(super) async fn run(
    session: &mut Session,
    targets: Targets<'_>,
    waits_for_stop: bool,
    terminal: &mut Terminal<'_>,
) -> Outcome {
    let snapshot = check(session, targets, session.is_verbose, terminal).await?.snapshot;
    let mut uncordoned = targets.brokers - &brokers_in_state(&snapshot, BrokerState::Up);
    for broker in snapshot
        .brokers
        .iter()
        .filter(|broker| targets.brokers.contains(&broker.id))
    {
        let directory = targets
            .directory
            .map(|path| find_directory(&snapshot, broker.id, path))
            .transpose()?;
        klamm_balancer::mark_leaving(&session.cluster, broker.id, directory).await?;
        if broker.is_up() {
            cordon(session, broker.id, directory, terminal).await?;
        }
    }
    let (mut running, unknown): (BTreeSet<i32>, BTreeSet<i32>) =
        targets.brokers.iter().partition(|id| snapshot.broker(**id).is_some());
    for id in unknown {
        unregister_unlisted(session, id, terminal).await?;
    }
    drop(snapshot);
    if let Some(path) = targets.directory {
        let observation = drain(session, terminal).await?;
        for id in targets.brokers {
            report_directory(session, &observation.snapshot, *id, path, terminal).await?;
        }
        return Ok(());
    }
    let mut is_first = true;
    while !running.is_empty() {
        let observation = drain_brokers(session, &running, terminal).await?;
        // A broker that was down at first has no cordon, and may receive a new topic until it has one.
        let has_returned = |broker: &&Broker| broker.is_up() && broker.is_leaving && uncordoned.contains(&broker.id);
        if let Some(returned) = observation.snapshot.brokers.iter().find(has_returned) {
            cordon(session, returned.id, None, terminal).await?;
            uncordoned.remove(&returned.id);
            continue;
        }
        running = unregister_stopped(session, &observation, &running, terminal).await?;
        if is_first {
            report_running(session, &running, waits_for_stop, terminal).await?;
        }
        if running.is_empty() || !waits_for_stop {
            break;
        }
        is_first = false;
        wait_for_any_stop(session, &running, terminal).await?;
    }
    Ok(())
}

fn brokers_in_state(snapshot: &Snapshot, state: BrokerState) -> BTreeSet<i32> {
    let brokers = snapshot.brokers.iter().filter(|broker| broker.state == state);
    brokers.map(|broker| broker.id).collect()
}

/// Cordons a running broker or one of its log directories, and warns if the cluster does not support that.
async fn cordon(session: &Session, id: i32, directory: Option<&str>, terminal: &mut Terminal<'_>) -> Outcome {
    if let CordonOutcome::Unsupported(reason) = klamm_balancer::cordon(&session.cluster, id, directory).await? {
        let warning = format!("Warning: broker {id} cannot be cordoned, so it can still receive new topics: {reason}");
        terminal.error_line(printable(&warning))?;
    }
    Ok(())
}

/// Fails if a node is running although the cluster's description omits it, as it does without the client's listener.
async fn reject_unlisted(session: &Session, snapshot: &Snapshot, id: i32) -> Outcome {
    let is_unlisted = snapshot
        .broker(id)
        .is_none_or(|broker| broker.state == BrokerState::Unregistered);
    if is_unlisted && is_fetching_metadata(session, id).await? {
        bail!(
            "Node {id} is running, but cannot be cordoned or unregistered because it lacks the listener that this command \
             uses, or is not a registered broker. Repeat the command with a --bootstrap-server on a listener that all \
             brokers have, or after the node has stopped."
        );
    }
    Ok(())
}

/// Returns whether a node is running, judged by its fetches from the metadata log.
async fn is_fetching_metadata(session: &Session, id: i32) -> Result<bool, Failure> {
    for _ in 0..FETCH_WINDOWS_MAX {
        let earlier = session.admin.describe_quorum().await?;
        time::sleep(FETCH_WINDOW).await;
        let later = session.admin.describe_quorum().await?;
        if let Some((earlier, later)) = earlier.zip(later)
            && later.partition.leader_epoch == earlier.partition.leader_epoch
            && earlier.leader_state().is_some()
        {
            let mut replicas = later.partition.current_voters.iter().chain(&later.partition.observers);
            return Ok(replicas.any(|replica| replica.replica_id == id && later.has_fetched_since(replica, &earlier)));
        }
    }
    Err(failure!(
        "Cannot check whether node {id} is running, because the quorum has no stable leader. Repeat the command."
    ))
}

/// Unregisters a stopped broker that the cluster's description omits. Only the controller's response shows whether it was
/// registered.
async fn unregister_unlisted(session: &mut Session, id: i32, terminal: &mut Terminal<'_>) -> Outcome {
    let snapshot = observe(session).await?.snapshot;
    if snapshot.broker(id).is_some() {
        bail!("Broker {id} has just joined the cluster. Repeat the command.");
    }
    if klamm_balancer::unregister(&session.cluster, id).await? {
        return Ok(terminal.line(format!("Broker {id} has no replicas and is no longer registered."))?);
    }
    let known: Vec<String> = snapshot.brokers.iter().map(|broker| broker.id.to_string()).collect();
    Ok(terminal.line(format!(
        "Broker {id} is not registered and has no replicas. The brokers are {}.",
        known.join(", ")
    ))?)
}

/// Drains brokers unless they are empty and another run has work left, which a drain would take over with its own throttle.
/// Returns the state of the cluster afterwards.
async fn drain_brokers(
    session: &mut Session,
    brokers: &BTreeSet<i32>,
    terminal: &mut Terminal<'_>,
) -> Result<Observation, Failure> {
    if Journal::read(&session.cluster).await?.run().is_some() {
        let observation = observe(session).await?;
        let are_empty = brokers.iter().all(|id| observation.snapshot.replicas_on(*id) == 0);
        if are_empty && has_unfinished_run(&observation, terminal.io.clock.wall().0) {
            return Ok(observation);
        }
    }
    drain(session, terminal).await
}

/// Returns whether a run has moves in progress or may start more. A drain with nothing left to move does not count, because
/// it may be a killed command whose throttles its repetition must remove.
fn has_unfinished_run(observation: &Observation, now_ms: i64) -> bool {
    let Observation { snapshot, journal, .. } = observation;
    let is_drained = journal
        .leaving()
        .all(|(id, directory)| directory.is_none() && snapshot.replicas_on(id) == 0);
    let is_own_move = |partition: &Partition| partition.is_moving() && observation.owns(partition);
    journal
        .live_run(now_ms)
        .is_some_and(|run| !(journal.is_drain(run) && is_drained))
        || snapshot.partitions.iter().any(is_own_move)
}

/// Runs the drain, and returns the state of the cluster afterwards.
async fn drain(session: &mut Session, terminal: &mut Terminal<'_>) -> Result<Observation, Failure> {
    print_completion(&execute(session, false, terminal).await?, terminal)?;
    observe(session).await
}

/// Unregisters those of the brokers that are stopped, and returns the others. Fails if a broker is not empty.
async fn unregister_stopped(
    session: &Session,
    observation: &Observation,
    brokers: &BTreeSet<i32>,
    terminal: &mut Terminal<'_>,
) -> Result<BTreeSet<i32>, Failure> {
    let mut running = BTreeSet::new();
    for id in brokers.iter().copied() {
        let broker = observation.snapshot.broker(id);
        let replicas = observation.snapshot.replicas_on(id);
        if broker.is_some_and(|broker| !broker.is_leaving) {
            bail!("The decommissioning of broker {id} was cancelled.");
        }
        if replicas > 0 {
            let replicas = counted(replicas, "new replica");
            bail!("Broker {id} has received {replicas}. Do not stop it; repeat the command.");
        }
        if broker.is_some_and(|broker| !broker.is_down()) {
            running.insert(id);
            continue;
        }
        reject_unlisted(session, &observation.snapshot, id).await?;
        klamm_balancer::unregister(&session.cluster, id).await?;
        terminal.line(format!("Broker {id} has no replicas and is no longer registered."))?;
        warn_if_voter(session, id, "It still counts as a voter until you remove it", terminal).await?;
    }
    Ok(running)
}

async fn report_running(
    session: &Session,
    brokers: &BTreeSet<i32>,
    waits_for_stop: bool,
    terminal: &mut Terminal<'_>,
) -> Outcome {
    for id in brokers {
        let next = if waits_for_stop {
            "Waiting for you to stop it."
        } else {
            "Stop it, and then repeat this command to unregister it."
        };
        terminal.line(format!("Broker {id} is empty. {next}"))?;
        warn_if_voter(session, *id, "Before you stop it for good, remove it", terminal).await?;
    }
    Ok(())
}

/// Warns if a node is in the quorum. Prints nothing if the quorum cannot be described.
async fn warn_if_voter(session: &Session, id: i32, advice: &str, terminal: &mut Terminal<'_>) -> Outcome {
    let quorum = session.admin.describe_quorum().await.ok().flatten();
    let voters = quorum.map(|quorum| quorum.partition.current_voters).unwrap_or_default();
    if voters.iter().any(|voter| voter.replica_id == id) {
        terminal.out.flush()?;
        terminal.error_line(format!(
            "Warning: node {id} is also a controller. {advice} from the quorum with klamm metadata-quorum remove-controller."
        ))?;
    }
    Ok(())
}

async fn wait_for_any_stop(session: &mut Session, brokers: &BTreeSet<i32>, terminal: &mut Terminal<'_>) -> Outcome {
    loop {
        pause(session, "a broker to stop", terminal).await?;
        let observation = match session.observer.observe_partitions(&BTreeSet::new()).await {
            // The request may have gone to the broker that is stopping.
            Err(error) if error.is_retriable() => continue,
            outcome => outcome?,
        };
        let is_waiting = |broker: &Broker| broker.is_leaving && !broker.is_down();
        if !brokers
            .iter()
            .all(|id| observation.snapshot.broker(*id).is_some_and(is_waiting))
        {
            return Ok(());
        }
    }
}

async fn report_directory(
    session: &Session,
    snapshot: &Snapshot,
    id: i32,
    path: &str,
    terminal: &mut Terminal<'_>,
) -> Outcome {
    let path = find_directory(snapshot, id, path)?;
    let index = snapshot.broker(id).and_then(|broker| broker.directory_index(path));
    let replicas = snapshot.partitions.iter().filter_map(|partition| partition.replica(id));
    let has_failed = snapshot
        .broker(id)
        .zip(index)
        .is_some_and(|(broker, index)| broker.directories[index].is_offline);
    // A failed directory may hold any replica that the broker does not report.
    let count = replicas
        .filter(|replica| replica.directory == index || (has_failed && replica.directory.is_none()))
        .count();
    let holds_metadata_log = klamm_balancer::holds_metadata_log(&session.cluster, id, path).await?;
    let path = printable(path);
    if count > 0 {
        bail!(
            "{path} of broker {id} still has {}. Repeat the command.",
            counted(count, "replica")
        );
    }
    if holds_metadata_log {
        return Ok(terminal.line(format!(
            "{path} of broker {id} has no replicas, but still holds the metadata log. Do not remove it."
        ))?);
    }
    Ok(terminal.line(format!(
        "{path} of broker {id} is empty. To remove it, delete it from log.dirs, restart the broker, and then delete it \
         from cordoned.log.dirs."
    ))?)
}

pub(super) async fn cancel(session: &mut Session, targets: Targets<'_>, terminal: &mut Terminal<'_>) -> Outcome {
    let observation = session.observer.observe_partitions(&BTreeSet::new()).await?;
    for id in targets.brokers.iter().copied() {
        let directory = targets
            .directory
            .map(|path| find_directory(&observation.snapshot, id, path))
            .transpose()?;
        klamm_balancer::cancel_decommission(&session.cluster, &observation.snapshot, id, directory).await?;
        let subject = directory.map_or(format!("Broker {id}"), |path| {
            format!("{} of broker {id}", printable(path))
        });
        terminal.line(format!(
            "{subject} is not being decommissioned. Run klamm balance cancel to stop any moves in progress, and klamm \
             balance apply to move replicas back."
        ))?;
    }
    // The journal has no record of a cordon that the operator has set, or whose record another tool has deleted.
    let snapshot = session.observer.observe_partitions(&BTreeSet::new()).await?.snapshot;
    for broker in targets.brokers.iter().filter_map(|id| snapshot.broker(*id)) {
        if broker.is_cordoned() && !broker.is_leaving {
            let note = Note::Closed {
                broker: broker.id,
                state: "cordoned",
            };
            terminal.out.flush()?;
            terminal.error_line(format!("Warning: {note}"))?;
        }
    }
    Ok(())
}

/// Returns the broker's spelling of a log directory's path.
fn find_directory<'a>(snapshot: &'a Snapshot, id: i32, path: &str) -> Result<&'a str, Failure> {
    let broker = snapshot.broker(id).filter(|broker| broker.is_up());
    let broker = broker.ok_or_else(|| failure!("Broker {id} must be running to change its log directories."))?;
    let paths = || broker.directories.iter().map(|directory| directory.path.as_str());
    paths().find(|known| is_same_path(path, known)).ok_or_else(|| {
        let known = paths().collect::<Vec<_>>().join(", ");
        Failure::message(printable(&format!(
            "Broker {id} has no log directory {path}. It has {known}."
        )))
    })
}

/// Compares paths, ignoring the trailing slash that a shell's completion adds.
fn is_same_path(given: &str, known: &str) -> bool {
    given.trim_end_matches('/') == known.trim_end_matches('/')
}

/// The time within which a running node fetches from the metadata log. It exceeds the default fetch timeout of two seconds.
const FETCH_WINDOW: Duration = Duration::from_secs(3);
const FETCH_WINDOWS_MAX: usize = 3;
