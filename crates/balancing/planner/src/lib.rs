//! Plans the replica and leader moves that balance a cluster or drain a broker, and decides which of them are safe to
//! start.
//!
//! [`plan`] is a pure function from a [`Snapshot`] to a [`Plan`]. It applies the goals in this order:
//!
//! | goal | kind | module |
//! |---|---|---|
//! | no replica on a decommissioned or dead broker, or in a decommissioned or failed log directory | hard | `goals/evacuation` |
//! | no disk above the usage limit | hard | `goals/capacity` |
//! | replicas of a partition in different racks | hard | `goals/racks` |
//! | equal replica counts, per topic and in total | soft | `goals/counts` |
//! | equal disk usage, between brokers and within each broker | soft | `goals/disk_usage` |
//! | no leader in maintenance, equal leader counts, equal traffic | soft | `goals/leadership` |
//!
//! A soft goal never worsens an earlier goal, and the search stops only when no goal can improve. Planning again for the
//! result of a plan therefore gives an empty plan, unless the first plan had to wait for disk space that it frees itself.
//!
//! [`safety`] holds the rules that an executor checks against a fresh snapshot before it starts or cancels a move.

mod assignment;
mod goals;
mod leveling;
mod obstacle;
mod options;
mod placement;
mod plan;
mod planning;
mod replica_index;
mod replication_factor;
pub mod safety;
mod snapshot;
mod units;

pub use assignment::{Assignment, Target, plan_assignment};
pub use bytesize::ByteSize;
pub use obstacle::{BlockedPartition, Obstacle};
pub use options::{Goal, Options, Scope};
pub use plan::{BrokerLoad, BrokerSummary, DirectorySummary, Move, Note, Plan, Reason, ReplicaCopy};
pub use planning::plan;
pub use snapshot::{
    Broker, BrokerState, Directory, DirectorySpace, FutureReplica, Partition, Replica, ReplicaChange, Snapshot,
};
pub use units::TimeSpan;
