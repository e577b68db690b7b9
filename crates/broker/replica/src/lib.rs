//! Replica management: the partitions on this broker, their leader and follower roles, and the requests that wait on them.
//!
//! [`ReplicaManager`] looks up partitions and applies metadata changes. [`Partition`] is one replica with its role. A
//! request waits by parking a [`Wake`] on the partitions whose events it needs.
//!
//! | folder | job |
//! |---|---|
//! | `partition` | one replica: appends, reads, the ISR, and the requests that wait |
//! | `fetcher` | following a leader |
//! | `directories` | log directories and their disks |
//! | `maintenance` | flushes, checkpoints, retention, compaction and scrubbing |
//! | `metadata` | the state that is derived from the cluster metadata |
//!
//! `replica_manager` connects these components. Each holds references only to the state that it uses, and none refers to the
//! manager.

mod context;
mod directories;
mod fetcher;
mod maintenance;
mod metadata;
mod partition;
mod replica_manager;

pub use directories::assignments::NewPartitions;
pub use directories::directory::Directory;
pub use directories::disk::disk_failover::{DiskFailover, FailoverActions};
pub use directories::loading::LoadingStatus;
pub use directories::moves::{DirectoryMoves, MoveError, MovingReplica};
pub use fetcher::copy_budget::{CopyBudget, Ticket};
pub use fetcher::session::{FetcherSession, SessionRequest};
pub use fetcher::set_aside::rewrite_set_aside_name;
pub use maintenance::StrayUsage;
pub use metadata::metadata_state::DirectoryAssignment;
pub use metadata::mirror_state::MirrorStateReader;
pub use metadata::readiness::{Leadership, Readiness};
pub use partition::isr::follower_monitor::FollowerMonitor;
pub use partition::isr::{FetchDecision, IsrTracker};
pub use partition::read_budget::ReadBudget;
pub use partition::remote_tier::{
    RemoteError, RemoteRead, RemoteRecords, RemoteTier, RemoteUsage, SearchFuture, StateQuery, TimeQuery,
};
pub use partition::waiting::ready_queue::{ReadyQueue, ReadySlots};
pub use partition::waiting::wake_batch::batch_fetch_wakeups;
pub use partition::waiting::{Event, Events, Interest, ParkGuard, WaitQueue, Wake};
pub use partition::{
    Append, AppendResult, Arrivals, Commit, FetchClock, FetchEffect, FetchPosition, FetchResult, Follower,
    FollowerStep, IdleFetch, Isolation, IsrChange, IsrProposal, Leader, LeaderStatus, LogEnds, MirrorLeader, MirrorLog,
    OffsetQuery, Partition, PartitionConfig, PartitionError, PendingWrite, Read, ReadFrom, ReadRequest, ReplicaFetch,
    ReplicaStatus, ReplicaView, StoredAhead, Submission, TieredReplica, Traffic, TrafficCounters, WaitTime,
};
pub use replica_manager::ReplicaManager;
