//! Converts the assignment in a reassignment file into a plan, and checks it against the hard goals.

use std::collections::BTreeSet;

use klamm_types::TopicPartition;

use crate::obstacle::{BlockedPartition, Obstacle};
use crate::options::Options;
use crate::placement::Placement;
use crate::plan::{Plan, Reason};
use crate::planning::finish;
use crate::replication_factor::plan_replication_factor;
use crate::snapshot::Snapshot;

/// A placement that an operator has requested instead of the goals.
#[derive(Clone, Debug)]
pub enum Target {
    Assignments(Vec<Assignment>),
    ReplicationFactor { topic: String, factor: usize },
}

impl Target {
    pub fn plan(&self, snapshot: &Snapshot, options: &Options) -> Plan {
        match self {
            Self::Assignments(assignments) => plan_assignment(snapshot, options, assignments),
            Self::ReplicationFactor { topic, factor } => plan_replication_factor(snapshot, options, topic, *factor),
        }
    }
}

/// The requested replicas of one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Assignment {
    pub partition: TopicPartition,
    /// The brokers with the preferred leader first, each with its log directory or `None` for any directory.
    pub replicas: Vec<(i32, Option<String>)>,
}

/// Plans the moves that lead to `assignments`, which must name each partition at most once. Partitions that already have
/// their assignment get no move, so the plan shrinks as it is executed.
pub fn plan_assignment(snapshot: &Snapshot, options: &Options, assignments: &[Assignment]) -> Plan {
    let mut placement = Placement::new(snapshot, options);
    let blocked = assignments.iter().filter_map(|assignment| {
        let found = snapshot
            .partitions
            .binary_search_by(|partition| partition.name.cmp(&assignment.partition));
        let outcome = found.map_err(|_| Obstacle::UnknownPartition).and_then(|partition| {
            let before = placement.partitions[partition].slots.clone();
            assign(&mut placement, partition, assignment).inspect_err(|_| {
                for (current, earlier) in placement.partitions[partition].slots.clone().into_iter().zip(before) {
                    if current != earlier {
                        placement.replace_slot(partition, current.broker, earlier);
                    }
                }
            })
        });
        Some(BlockedPartition {
            partition: assignment.partition.clone(),
            reason: Reason::Requested,
            obstacle: outcome.err()?,
        })
    });
    let blocked = blocked.collect();
    finish(&placement, blocked, Vec::new())
}

fn assign(placement: &mut Placement<'_>, partition: usize, assignment: &Assignment) -> Result<(), Obstacle> {
    let snapshot = placement.snapshot;
    let index =
        |(id, _): &(i32, Option<String>)| snapshot.broker_index(*id).ok_or(Obstacle::BrokerClosed { broker: *id });
    let targets: Vec<usize> = assignment.replicas.iter().map(index).collect::<Result<_, _>>()?;
    let current: Vec<usize> = placement.partitions[partition]
        .slots
        .iter()
        .map(|slot| slot.broker)
        .collect();
    if targets.len() != current.len() || BTreeSet::from_iter(&targets).len() != current.len() {
        return Err(Obstacle::InvalidReplicas {
            replicas: current.len(),
        });
    }
    let observed = &snapshot.partitions[partition];
    if observed.is_moving() {
        return Err(Obstacle::AlreadyMoving);
    }
    if let Some(closed) = find_closed_broker(snapshot, &targets).filter(|_| targets != current) {
        return Err(Obstacle::BrokerClosed { broker: closed });
    }
    if observed.depends_on_min_isr_cap() && targets.iter().any(|broker| !current.contains(broker)) {
        return Err(Obstacle::MinIsrAboveReplicas {
            replicas: current.len(),
        });
    }
    let count_racks =
        |brokers: &[usize]| BTreeSet::from_iter(brokers.iter().map(|broker| placement.brokers[*broker].rack)).len();
    let racks = count_racks(&current);
    if count_racks(&targets) < racks && !placement.options.allows_fewer_racks {
        return Err(Obstacle::TooFewRacks { racks });
    }
    let mut removed = current.iter().filter(|broker| !targets.contains(broker));
    for (target, (_, path)) in targets.iter().zip(&assignment.replicas) {
        let source = if current.contains(target) {
            Some(target)
        } else {
            removed.next()
        };
        let source = *source.expect("the two lists have the same length");
        if let Some(directory) = choose_directory(placement, partition, *target, path.as_deref())? {
            placement.relocate(partition, source, *target, directory, Reason::Requested);
        }
    }
    let preferred = targets.first().map(|broker| &snapshot.brokers[*broker]);
    let preferred = preferred.and_then(|broker| observed.replica(broker.id).filter(|_| broker.accepts_leaders()));
    let needs_election = preferred.is_some_and(|replica| replica.is_in_sync && observed.leader != Some(replica.broker));
    let placed = &mut placement.partitions[partition];
    placed
        .slots
        .sort_by_key(|slot| targets.iter().position(|broker| *broker == slot.broker));
    placed.leader_reason = (targets != current || needs_election).then_some(Reason::Requested);
    Ok(())
}

/// Returns the ID of a broker that a reassignment to `targets` must not name, or that must not be its preferred leader.
fn find_closed_broker(snapshot: &Snapshot, targets: &[usize]) -> Option<i32> {
    let brokers = || targets.iter().map(|broker| &snapshot.brokers[*broker]);
    let has_other_leader = brokers().any(|broker| !broker.is_in_maintenance);
    let preferred = brokers().next();
    let closed = brokers().find(|broker| !broker.is_assignable());
    let closed = closed.or(preferred.filter(|broker| broker.is_in_maintenance && has_other_leader));
    closed.map(|broker| broker.id)
}

/// Returns the log directory to which a replica must be copied, or `None` if the replica stays where it is.
fn choose_directory(
    placement: &Placement<'_>,
    partition: usize,
    target: usize,
    path: Option<&str>,
) -> Result<Option<usize>, Obstacle> {
    let broker = &placement.snapshot.brokers[target];
    let slot = placement.slot(partition, target);
    let requested = path.map(|path| broker.directory_index(path));
    if slot.is_some_and(|slot| requested.is_none_or(|requested| requested.is_some() && requested == slot.directory)) {
        return Ok(None);
    }
    if !broker.is_up() {
        return Err(Obstacle::BrokerDown { broker: broker.id });
    }
    if placement.has_failed(partition, target) {
        return Err(Obstacle::FailedReplica { broker: broker.id });
    }
    if !broker.accepts_replicas() {
        return Err(Obstacle::BrokerClosed { broker: broker.id });
    }
    let limit_percent = placement.options.disk_limit_percent;
    let directory = match path {
        None => placement.choose_directory(partition, target, limit_percent),
        Some(path) => {
            let open = requested
                .flatten()
                .filter(|index| broker.directories[*index].accepts_replicas());
            let index = open.ok_or_else(|| Obstacle::DirectoryClosed {
                broker: broker.id,
                path: path.to_owned(),
            })?;
            Some(index).filter(|index| placement.fits(partition, target, *index, limit_percent))
        }
    };
    let bytes = placement.bytes_on(partition, target);
    directory.map(Some).ok_or(Obstacle::NoSpace { bytes, limit_percent })
}
