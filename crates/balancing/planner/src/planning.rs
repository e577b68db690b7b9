//! Runs the goals in order, and converts the resulting placement into a plan.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use crate::goals::leadership::Leadership;
use crate::goals::{capacity, counts, disk_usage, evacuation, racks};
use crate::obstacle::BlockedPartition;
use crate::options::{Goal, Options, Scope};
use crate::placement::{Placement, Slot};
use crate::plan::{BrokerLoad, BrokerSummary, DirectorySummary, Move, Note, Plan, Reason, ReplicaCopy};
use crate::replica_index::IndexedPlacement;
use crate::snapshot::{DirectorySpace, Snapshot};

/// Plans the moves that meet the goals in `options`.
///
/// # Panics
/// The snapshot does not list the broker or the log directory of a replica.
pub fn plan(snapshot: &Snapshot, options: &Options) -> Plan {
    if options.scope != Scope::Drain {
        return search(snapshot, options, options.scope == Scope::Cluster);
    }
    let drain = search(snapshot, options, false);
    if drain.copies_count() == 0 {
        return drain;
    }
    let full = search(snapshot, options, true);
    let is_cheap = full.bytes() <= drain.bytes() + drain.bytes() / EXTRA_DIVISOR
        && full.copies_count()
            <= drain.copies_count() + (drain.copies_count() / EXTRA_DIVISOR as usize).max(EXTRA_COPIES);
    if is_cheap { full } else { drain }
}

fn search(snapshot: &Snapshot, options: &Options, may_add_copies: bool) -> Plan {
    let mut placement = Placement::new(snapshot, options);
    let mut blocked = Vec::new();
    let mut notes = Vec::new();
    if options.scope != Scope::Leaders {
        blocked = evacuation::evacuate(&mut placement);
        notes = evacuation::describe_failures(snapshot, options);
    }
    if may_add_copies && options.has(Goal::Capacity) {
        notes.extend(capacity::relieve_disks(&mut placement));
    }
    if may_add_copies && options.has(Goal::Racks) {
        notes.extend(racks::repair_racks(&mut placement));
    }
    let absent = find_absent_broker(&placement);
    if absent.is_none() {
        if placement
            .partitions
            .iter()
            .any(|partition| partition.replica_reason.is_some())
        {
            balance_replicas(&mut IndexedPlacement::new(&mut placement, false));
        }
        if may_add_copies && (options.has(Goal::Replicas) || options.has(Goal::Disk)) {
            balance_replicas(&mut IndexedPlacement::new(&mut placement, true));
        }
    }
    if options.scope == Scope::Cluster && absent.is_none() {
        notes.extend(find_brokers_without_space(&placement));
        notes.extend(find_empty_down_brokers(snapshot));
    }
    restore_unchanged_orders(&mut placement);
    blocked.extend(balance_leaders(&mut placement, absent.is_none()));
    let has_soft_goal = [Goal::Replicas, Goal::Disk, Goal::Leaders, Goal::Traffic]
        .iter()
        .any(|goal| options.has(*goal));
    notes.extend(absent.filter(|_| has_soft_goal && options.scope != Scope::Drain));
    let mut capped = snapshot
        .partitions
        .iter()
        .filter(|partition| partition.depends_on_min_isr_cap());
    if let Some(first) = capped
        .next()
        .filter(|_| options.scope == Scope::Cluster && placement.open_brokers.len() > 1)
    {
        notes.push(Note::MinIsrAboveReplicas {
            count: capped.count() + 1,
            first: first.name.clone(),
        });
    }
    let closed = snapshot
        .brokers
        .iter()
        .filter(|broker| broker.is_up() && !broker.is_assignable());
    notes.extend(closed.map(|broker| Note::Closed {
        broker: broker.id,
        state: broker.state_label(),
    }));
    finish(&placement, blocked, notes)
}

/// Explains a placement without copies: returns a note for each broker that would receive some if its disks had space.
fn find_brokers_without_space(placement: &Placement<'_>) -> Vec<Note> {
    let mut tight = capacity::find_tight_brokers(placement);
    if tight.is_empty() || !find_copy_targets(placement).is_empty() {
        return Vec::new();
    }
    let mut unlimited = Placement::new(placement.snapshot, placement.options);
    unlimited.ignores_space = true;
    if placement.options.has(Goal::Racks) {
        racks::repair_racks(&mut unlimited);
    }
    balance_replicas(&mut IndexedPlacement::new(&mut unlimited, true));
    let targets = find_copy_targets(&unlimited);
    targets.iter().filter_map(|broker| tight.remove(broker)).collect()
}

fn find_copy_targets(placement: &Placement<'_>) -> BTreeSet<i32> {
    let moves = (0..placement.partitions.len()).filter_map(|partition| to_move(placement, partition));
    moves
        .flat_map(|planned| planned.copies)
        .map(|copy| copy.target)
        .collect()
}

/// Returns a note about a broker that keeps its replicas although it is down or in maintenance.
fn find_absent_broker(placement: &Placement<'_>) -> Option<Note> {
    let mut brokers = placement.snapshot.brokers.iter().zip(&placement.brokers);
    let (broker, _) = brokers.find(|(broker, usage)| {
        (!broker.is_up() || broker.is_in_maintenance) && !broker.is_leaving && usage.replicas > 0
    })?;
    Some(Note::Deferred {
        broker: broker.id,
        state: broker.state_label(),
    })
}

fn find_empty_down_brokers(snapshot: &Snapshot) -> Vec<Note> {
    let has_replicas = |id: i32| {
        let mut replicas = snapshot.partitions.iter().flat_map(|partition| &partition.replicas);
        replicas.any(|replica| replica.broker == id)
    };
    let brokers = snapshot.brokers.iter();
    let down = brokers.filter(|broker| !broker.is_up() && broker.is_assignable() && !has_replicas(broker.id));
    down.map(|broker| Note::Down {
        broker: broker.id,
        state: broker.state_label(),
    })
    .collect()
}

fn balance_replicas(index: &mut IndexedPlacement<'_, '_>) {
    let options = index.placement.options;
    for _ in 0..PASSES_MAX {
        let mut has_changed = false;
        if options.has(Goal::Replicas) {
            has_changed |= counts::level_topics(index);
            has_changed |= counts::level_totals(index);
        }
        if options.has(Goal::Disk) {
            has_changed |= disk_usage::level_brokers(index);
            has_changed |= disk_usage::level_directories(index);
        }
        if !has_changed {
            return;
        }
    }
}

/// Restores the replica order of the partitions whose moves have cancelled each other out.
fn restore_unchanged_orders(placement: &mut Placement<'_>) {
    let snapshot = placement.snapshot;
    for (placed, observed) in placement.partitions.iter_mut().zip(&snapshot.partitions) {
        let position = |slot: &Slot| {
            let id = snapshot.brokers[slot.broker].id;
            observed.replicas.iter().position(|replica| replica.broker == id)
        };
        if placed.replica_reason.is_some() && placed.slots.iter().all(|slot| position(slot).is_some()) {
            placed.slots.sort_by_key(position);
        }
    }
}

fn balance_leaders(placement: &mut Placement<'_>, applies_soft_goals: bool) -> Vec<BlockedPartition> {
    let options = placement.options;
    let mut leadership = Leadership::new(placement);
    leadership.restore_saved_orders();
    let blocked = leadership.vacate_brokers_in_maintenance();
    if !applies_soft_goals {
        return blocked;
    }
    for _ in 0..PASSES_MAX {
        let has_changed_counts = options.has(Goal::Leaders) && leadership.level_counts();
        let has_changed_traffic = options.has(Goal::Traffic) && leadership.level_traffic();
        if !has_changed_counts && !has_changed_traffic {
            break;
        }
    }
    if options.has(Goal::Leaders) {
        leadership.elect_preferred_leaders();
    }
    blocked
}

/// Converts a placement into a plan. Among equally urgent moves, large ones go first if they free a full disk, and last
/// otherwise, so that most partitions are done early.
pub(crate) fn finish(placement: &Placement<'_>, mut blocked: Vec<BlockedPartition>, notes: Vec<Note>) -> Plan {
    let partitions = 0..placement.partitions.len();
    let mut moves: Vec<Move> = partitions
        .filter_map(|partition| to_move(placement, partition))
        .collect();
    moves.sort_by_cached_key(|planned| {
        let freed_bytes = if planned.reason == Reason::DiskFull {
            planned.bytes()
        } else {
            0
        };
        (planned.reason, Reverse(freed_bytes), planned.bytes())
    });
    blocked.sort_by(|a, b| a.partition.cmp(&b.partition));
    Plan {
        brokers: summarize(placement),
        moves,
        blocked,
        notes,
    }
}

fn to_move(placement: &Placement<'_>, partition: usize) -> Option<Move> {
    let snapshot = placement.snapshot;
    let placed = &placement.partitions[partition];
    placed.replica_reason.or(placed.leader_reason)?;
    let observed = &snapshot.partitions[partition];
    let from: Vec<i32> = observed.replicas.iter().map(|replica| replica.broker).collect();
    let to: Vec<i32> = placed
        .slots
        .iter()
        .map(|slot| snapshot.brokers[slot.broker].id)
        .collect();
    let mut removed = from.iter().copied().filter(|broker| !to.contains(broker));
    let copied = placed
        .slots
        .iter()
        .filter(|slot| placement.bytes_on_disk(partition, **slot).is_none());
    let copies = copied.filter_map(|slot| {
        let broker = &snapshot.brokers[slot.broker];
        Some(ReplicaCopy {
            source: if from.contains(&broker.id) {
                broker.id
            } else {
                removed.next().or(observed.leader)?
            },
            target: broker.id,
            directory: broker.directories[slot.directory?].path.clone(),
            bytes: slot.bytes,
        })
    });
    let copies: Vec<ReplicaCopy> = copies.collect();
    let reason = if copies.is_empty() {
        let changes_leader = from.first() != to.first() || observed.leader != to.first().copied();
        placed
            .leader_reason
            .filter(|reason| changes_leader || (*reason == Reason::Requested && from != to))?
    } else {
        placed.replica_reason?
    };
    Some(Move {
        partition: observed.name.clone(),
        from,
        to,
        copies,
        reason,
    })
}

fn summarize(placement: &Placement<'_>) -> Vec<BrokerSummary> {
    let snapshot = placement.snapshot;
    let summaries = snapshot
        .brokers
        .iter()
        .zip(&placement.brokers)
        .enumerate()
        .map(|(index, (broker, usage))| {
            let directories = broker
                .directories
                .iter()
                .enumerate()
                .map(|(number, directory)| DirectorySummary {
                    path: directory.path.clone(),
                    before: directory.space,
                    after: directory
                        .space
                        .zip(placement.used_after(index, number))
                        .map(|(space, used)| DirectorySpace { used, ..space }),
                });
            BrokerSummary {
                id: broker.id,
                rack: broker.rack.clone(),
                state: broker.state_label(),
                before: BrokerLoad::default(),
                after: BrokerLoad {
                    replicas: usage.replicas,
                    bytes: usage.bytes,
                    ..BrokerLoad::default()
                },
                directories: directories.collect(),
            }
        });
    let mut summaries: Vec<BrokerSummary> = summaries.collect();
    for (observed, placed) in snapshot.partitions.iter().zip(&placement.partitions) {
        for replica in &observed.replicas {
            let Some(broker) = snapshot.broker_index(replica.broker) else {
                continue;
            };
            let before = &mut summaries[broker].before;
            before.replicas += 1;
            before.bytes += if replica.is_offline {
                placed.copy_bytes
            } else {
                replica.bytes
            };
        }
        let current = observed.leader.and_then(|leader| snapshot.broker_index(leader));
        if let Some(before) = current.map(|leader| &mut summaries[leader].before) {
            before.leaders += 1;
            before.traffic += observed.traffic;
        }
        let is_kept =
            |leader: &usize| placed.leader_reason.is_none() && placed.slots.iter().any(|slot| slot.broker == *leader);
        let preferred = placed.slots.first().map(|slot| slot.broker);
        let next = current.and_then(|current| Some(current).filter(is_kept).or(preferred));
        if let Some(after) = next.map(|leader| &mut summaries[leader].after) {
            after.leaders += 1;
            after.traffic += observed.traffic;
        }
    }
    summaries
}

/// The maximum number of passes over the soft goals. A few passes are normally enough.
const PASSES_MAX: usize = 32;
/// The soft goals may add this fraction to the bytes and the copies of a drain.
const EXTRA_DIVISOR: u64 = 7;
/// The number of copies that the soft goals may add to any drain, provided that they are small enough.
const EXTRA_COPIES: usize = 10;
