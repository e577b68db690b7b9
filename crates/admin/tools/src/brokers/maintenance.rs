//! `klamm brokers maintenance`: moves the leaders off brokers, and gives them leaders again afterwards.

use std::collections::BTreeSet;
use std::sync::Arc;

use klamm_planner::{Broker, Goal, Scope, Snapshot};

use super::{observe, pause};
use crate::balance::{Session, counted, execute, reject_impossible};
use crate::failure::{Failure, Outcome, bail};
use crate::terminal::Terminal;

pub(super) async fn start(session: &mut Session, brokers: &BTreeSet<i32>, terminal: &mut Terminal<'_>) -> Outcome {
    let options = &mut session.request.settings.options;
    (options.scope, options.goals) = (Scope::Leaders, Vec::new());
    let mut observation = observe(session).await?;
    if let Some(unknown) = brokers.iter().find(|id| observation.snapshot.broker(**id).is_none()) {
        bail!("Broker {unknown} is not registered.");
    }
    for broker in &mut Arc::make_mut(&mut observation.snapshot).brokers {
        broker.is_in_maintenance |= brokers.contains(&broker.id);
    }
    let plan = observation
        .plan(&session.cluster, &session.request.settings.options)
        .await;
    reject_impossible(&plan, Scope::Leaders, session, terminal)?;
    for id in brokers {
        klamm_balancer::set_maintenance(&session.cluster, *id, true).await?;
    }
    let snapshot = move_leaders(session, terminal).await?;
    for id in brokers {
        let led: Vec<_> = snapshot
            .partitions
            .iter()
            .filter(|partition| partition.leader == Some(*id))
            .collect();
        terminal.line(format!(
            "Broker {id} is in maintenance and leads {}.",
            counted(led.len(), "partition")
        ))?;
        if let Some(first) = led.first() {
            let name = &first.name;
            terminal.out.flush()?;
            terminal.error_line(format!(
                "Warning: the partitions that only broker {id} can lead, such as {name}, are offline while it is stopped."
            ))?;
        }
    }
    Ok(())
}

pub(super) async fn end(session: &mut Session, brokers: &BTreeSet<i32>, terminal: &mut Terminal<'_>) -> Outcome {
    let options = &mut session.request.settings.options;
    (options.scope, options.goals) = (Scope::Leaders, vec![Goal::Leaders]);
    let observation = session.observer.observe_partitions(&BTreeSet::new()).await?;
    // A broker that was unregistered during its maintenance is still in the journal.
    let is_known = |id: i32| {
        observation.snapshot.broker(id).is_some() || observation.journal.in_maintenance().any(|known| known == id)
    };
    if let Some(unknown) = brokers.iter().find(|id| !is_known(**id)) {
        bail!("Broker {unknown} is not registered.");
    }
    for id in brokers {
        klamm_balancer::set_maintenance(&session.cluster, *id, false).await?;
    }
    while is_catching_up(&observe(session).await?.snapshot, brokers) {
        pause(session, "the broker's replicas to catch up", terminal).await?;
    }
    let snapshot = move_leaders(session, terminal).await?;
    for id in brokers {
        let led = snapshot
            .partitions
            .iter()
            .filter(|partition| partition.leader == Some(*id))
            .count();
        terminal.line(format!(
            "Broker {id} is not in maintenance and leads {}.",
            counted(led, "partition")
        ))?;
    }
    let is_pending = |order: &Vec<i32>| order.first().is_some_and(|id| brokers.contains(id));
    if snapshot.saved_orders.values().any(is_pending) {
        terminal.line(
            "The replica order of some excluded topics is not restored yet. Repeat the command when the broker \
             is in sync.",
        )?;
    }
    let is_absent = |broker: &&Broker| (!broker.is_up() || broker.is_in_maintenance) && !broker.is_leaving;
    if let Some(absent) = snapshot
        .brokers
        .iter()
        .filter(is_absent)
        .find(|broker| snapshot.replicas_on(broker.id) > 0)
    {
        let id = absent.id;
        let state = absent.state_label();
        terminal.line(format!(
            "Run klamm balance apply --goals leaders when broker {id} ({state}) is back in service."
        ))?;
    }
    Ok(())
}

/// Moves the leaders, and returns the state of the cluster afterwards.
async fn move_leaders(session: &mut Session, terminal: &mut Terminal<'_>) -> Result<Arc<Snapshot>, Failure> {
    execute(session, false, terminal).await?;
    Ok(observe(session).await?.snapshot)
}

/// Returns whether one of the brokers is up and has a replica that is about to join the ISR.
fn is_catching_up(snapshot: &Snapshot, brokers: &BTreeSet<i32>) -> bool {
    let up = brokers
        .iter()
        .filter(|id| snapshot.broker(**id).is_some_and(|broker| broker.is_up()));
    let partitions = || {
        snapshot
            .partitions
            .iter()
            .filter(|partition| partition.leader.is_some() && !partition.is_moving())
    };
    let mut replicas = up.flat_map(|id| partitions().filter_map(|partition| partition.replica(*id)));
    replicas.any(|replica| !replica.is_in_sync && !replica.is_offline)
}
