//! Lists the combinations that the damage test runs. A combination specifies the damage, the damaged replica, how the
//! brokers stop, and their restart order.

use std::fmt;

use super::files::Damage;

/// One of the two brokers, identified by the role that it has while the test writes the records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Replica {
    Leader,
    Follower,
}

impl Replica {
    pub(super) fn broker_id(self) -> i32 {
        match self {
            Self::Leader => 1,
            Self::Follower => 2,
        }
    }

    pub(super) fn other(self) -> Self {
        match self {
            Self::Leader => Self::Follower,
            Self::Follower => Self::Leader,
        }
    }
}

/// How a broker's process ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stop {
    /// The broker receives SIGTERM and shuts down cleanly.
    Clean,
    /// The broker is killed with SIGKILL.
    Kill,
    /// SIGKILL, after which the host appears to have rebooted. All written data is kept.
    Reboot,
    /// The file system is shut down with unwritten pages, and mounted again without a reboot.
    VolumeFailure,
}

/// The history of the topic before the brokers stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum History {
    /// The topic's records fill several segments on both brokers.
    Plain,
    /// Like `Plain`, but compaction has left offset gaps between the segments.
    Compacted,
    /// The topic has a single replica, which is reassigned from the leader to the other broker and back. The two
    /// reassignments are far apart in the metadata log.
    Reassigned,
}

/// How the brokers stop and restart. The follower always stops first and leaves the ISR, so both brokers end up as eligible
/// leader replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Restart {
    pub(super) follower: Stop,
    pub(super) leader: Stop,
    pub(super) starts_first: Replica,
}

impl Restart {
    pub(super) fn stop_of(self, replica: Replica) -> Stop {
        match replica {
            Replica::Leader => self.leader,
            Replica::Follower => self.follower,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Combination {
    pub(super) restart: Restart,
    pub(super) history: History,
    /// The damages, which are applied in this order while both brokers are down.
    pub(super) damages: Vec<(Replica, Damage)>,
}

impl Combination {
    pub(super) fn broker_wide_damages(&self) -> impl Iterator<Item = (Replica, Damage)> {
        let damages = self.damages.iter().copied();
        damages.filter(|(_, damage)| damage.is_broker_wide())
    }

    pub(super) fn has(&self, damage: Damage) -> bool {
        self.damages.iter().any(|(_, applied)| *applied == damage)
    }

    pub(super) fn needs_loop_device(&self) -> bool {
        [self.restart.follower, self.restart.leader].contains(&Stop::VolumeFailure)
    }

    /// Returns whether two combinations differ only in what happens to their own topics, so that one Kafka cluster can run
    /// both.
    pub(super) fn can_share_cluster_with(&self, other: &Self) -> bool {
        self.restart == other.restart
            && self.broker_wide_damages().eq(other.broker_wide_damages())
            && !self.needs_own_cluster()
            && !other.needs_own_cluster()
    }

    fn needs_own_cluster(&self) -> bool {
        // After a clean stop, Kafka reads the active segment without recovery, and exits if that segment cannot be parsed.
        let stops_kafka = |(replica, damage): &(Replica, Damage)| {
            *damage == Damage::ActiveSegmentZeroed && self.restart.stop_of(*replica) == Stop::Clean
        };
        self.history == History::Reassigned || self.damages.iter().any(stops_kafka)
    }
}

const PARTITION_DAMAGES: [Damage; 11] = [
    Damage::PartitionRemoved,
    Damage::PartitionRestored,
    Damage::ActiveSegmentBitFlipped,
    Damage::ActiveSegmentTruncated,
    Damage::ActiveSegmentZeroed,
    Damage::ActiveSegmentRemoved,
    Damage::SealedSegmentBitFlipped,
    Damage::SealedSegmentZeroed,
    Damage::SealedSegmentRemoved,
    Damage::IndexesRemoved,
    Damage::LeaderEpochsRemoved,
];

pub(super) fn all() -> Vec<Combination> {
    [single_partition(), broker_wide(), compacted(), double_faults()].concat()
}

/// Returns the combinations that `--short` runs: each kind of damage that has made Klamm lose records, and some kinds that
/// recovery repairs.
pub(super) fn short() -> Vec<Combination> {
    use Replica::{Follower, Leader};
    use Stop::{Clean, Kill, Reboot};
    let follower_killed = restart(Kill, Clean, Follower);
    let leader_killed = restart(Clean, Kill, Leader);
    vec![
        plain(follower_killed, &[(Follower, Damage::PartitionRemoved)]),
        plain(follower_killed, &[(Follower, Damage::ActiveSegmentBitFlipped)]),
        plain(follower_killed, &[(Follower, Damage::PartitionRestored)]),
        plain(follower_killed, &[(Follower, Damage::LogDirectoryRestored)]),
        plain(leader_killed, &[(Leader, Damage::ActiveSegmentTruncated)]),
        plain(
            restart(Kill, Kill, Follower),
            &[(Follower, Damage::ActiveSegmentZeroed)],
        ),
        plain(
            restart(Clean, Clean, Leader),
            &[(Follower, Damage::SealedSegmentRemoved)],
        ),
        plain(restart(Clean, Stop::VolumeFailure, Leader), &[]),
        reassigned(),
        Combination {
            history: History::Compacted,
            ..plain(restart(Reboot, Reboot, Leader), &on_both(Damage::CheckpointsRemoved))
        },
    ]
}

/// Returns the combinations that damage a single partition: every kind of damage, on either replica, with every kind of
/// stop and both restart orders.
fn single_partition() -> Vec<Combination> {
    use Replica::{Follower, Leader};
    use Stop::{Clean, Kill};
    let mut combinations = Vec::new();
    for (follower, leader) in [(Kill, Clean), (Clean, Kill), (Kill, Kill), (Clean, Clean)] {
        for starts_first in [Follower, Leader] {
            let restart = restart(follower, leader, starts_first);
            combinations.push(plain(restart, &[]));
            for replica in [Follower, Leader] {
                combinations.extend(PARTITION_DAMAGES.map(|damage| plain(restart, &[(replica, damage)])));
            }
        }
    }
    // Omit the combinations that need a Kafka cluster of their own, which is expensive; `broker_wide` covers one of them.
    combinations.retain(|combination| !combination.needs_own_cluster());
    combinations
}

/// Returns combinations that affect a whole broker. Each needs a Kafka cluster of its own, so only the more dangerous
/// restart order is tested: the damaged broker starts first.
fn broker_wide() -> Vec<Combination> {
    use Replica::{Follower, Leader};
    use Stop::{Clean, Kill, VolumeFailure};
    let clean = |starts_first| restart(Clean, Clean, starts_first);
    let follower_killed = restart(Kill, Clean, Follower);
    let leader_killed = restart(Clean, Kill, Leader);
    let mut combinations = vec![
        plain(clean(Follower), &[(Follower, Damage::ActiveSegmentZeroed)]),
        plain(clean(Follower), &on_both(Damage::CheckpointsRemoved)),
        plain(follower_killed, &[(Follower, Damage::CheckpointsZeroed)]),
        plain(clean(Follower), &on_both(Damage::MetadataLogRemoved)),
        plain(leader_killed, &[(Leader, Damage::MetadataLogRemoved)]),
        plain(follower_killed, &[(Follower, Damage::LogDirectoryRestored)]),
        plain(leader_killed, &[(Leader, Damage::LogDirectoryRestored)]),
        plain(
            clean(Follower),
            &[(Follower, Damage::LogDirectoryRestoredFromCleanStop)],
        ),
        plain(clean(Leader), &[(Leader, Damage::LogDirectoryReformatted)]),
        plain(restart(Clean, VolumeFailure, Leader), &[]),
        plain(restart(VolumeFailure, Clean, Follower), &[]),
        reassigned(),
    ];
    for replica in [Follower, Leader] {
        let marker = (replica, Damage::CleanShutdownMarkerRemoved);
        combinations.push(plain(clean(replica), &[marker]));
        for damage in [Damage::PartitionRemoved, Damage::ActiveSegmentBitFlipped] {
            combinations.push(plain(clean(replica), &[marker, (replica, damage)]));
        }
    }
    combinations
}

/// Returns combinations with compacted topics. Recovery must not mistake the offset gaps left by compaction for lost
/// records.
fn compacted() -> Vec<Combination> {
    let rebooted = restart(Stop::Reboot, Stop::Reboot, Replica::Leader);
    let killed = restart(Stop::Kill, Stop::Kill, Replica::Leader);
    let combinations = [
        plain(killed, &[]),
        plain(killed, &on_both(Damage::RecoveryPointRemoved)),
        plain(rebooted, &[]),
        plain(rebooted, &on_both(Damage::RecoveryPointRemoved)),
        plain(rebooted, &on_both(Damage::CheckpointsRemoved)),
        plain(rebooted, &on_both(Damage::CheckpointsEmptied)),
        plain(rebooted, &on_both(Damage::CheckpointsZeroed)),
    ];
    let compact = |combination| Combination {
        history: History::Compacted,
        ..combination
    };
    combinations.map(compact).into()
}

/// Returns combinations in which both brokers are damaged. One broker loses records of the partition, while the damage on
/// the other broker leaves all records of the partition intact.
fn double_faults() -> Vec<Combination> {
    let mut combinations = Vec::new();
    for starts_first in [Replica::Follower, Replica::Leader] {
        for harmless in [Damage::OtherPartitionRemoved, Damage::IndexesRemoved] {
            let damages = [
                (Replica::Leader, Damage::ActiveSegmentTruncated),
                (Replica::Follower, harmless),
            ];
            combinations.push(plain(restart(Stop::Clean, Stop::Kill, starts_first), &damages));
        }
    }
    combinations
}

fn reassigned() -> Combination {
    let restart = restart(Stop::Clean, Stop::Clean, Replica::Leader);
    Combination {
        history: History::Reassigned,
        ..plain(restart, &[(Replica::Leader, Damage::MetadataLogRemoved)])
    }
}

fn restart(follower: Stop, leader: Stop, starts_first: Replica) -> Restart {
    Restart {
        follower,
        leader,
        starts_first,
    }
}

fn plain(restart: Restart, damages: &[(Replica, Damage)]) -> Combination {
    Combination {
        restart,
        history: History::Plain,
        damages: damages.to_vec(),
    }
}

fn on_both(damage: Damage) -> [(Replica, Damage); 2] {
    [(Replica::Follower, damage), (Replica::Leader, damage)]
}

/// Formats the combination's name, which is its key in the scenario file. An example is `follower=Kill leader=Clean
/// first=Follower Plain Follower:PartitionRemoved`.
impl fmt::Display for Combination {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Restart {
            follower,
            leader,
            starts_first,
        } = self.restart;
        let history = self.history;
        write!(
            f,
            "follower={follower:?} leader={leader:?} first={starts_first:?} {history:?}"
        )?;
        let mut damages = self.damages.iter();
        damages.try_for_each(|(replica, damage)| write!(f, " {replica:?}:{damage:?}"))
    }
}
