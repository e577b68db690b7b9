//! Replica management: the partitions on this broker, their leader and follower roles, and the requests that wait on them.
//!
//! [`ReplicaManager`] looks up partitions and applies metadata changes. [`Partition`] is one replica with its role. A
//! request waits by parking a [`Wake`] on the partitions whose events it needs.
//!
//! Separate components do all other work, such as [`IsrTracker`], [`DirectoryMoves`], the replica fetchers and the log
//! cleaner. Each component holds references only to the state that it uses. No component refers to the manager, and the
//! modules form no import cycle.

mod assignments;
mod batch_schedule;
mod closing;
mod cluster;
mod context;
mod copies;
mod copy_budget;
mod corrupt_segments;
mod directory;
mod directory_removal;
mod disk_failover;
mod disk_guard;
mod disk_health;
mod election_history;
mod epoch_query;
mod failures;
mod fetch_batching;
mod fetcher;
mod fetcher_table;
mod follower_contacts;
mod follower_monitor;
mod incomplete_logs;
mod isr;
mod loading;
mod log_directories;
mod log_settings;
mod maintenance;
mod metadata_state;
mod mirror_state;
mod missing_segments;
mod move_table;
mod moves;
mod opening;
mod partition;
mod readiness;
mod reading;
mod ready_queue;
mod remote_tier;
mod removed_replica;
mod replica_manager;
mod set_aside;
mod strays;
mod sync_limit;
mod throttle;
mod topic_table;
mod waiting;
mod wake_batch;
mod write_backlog;

pub use assignments::NewPartitions;
pub use batch_schedule::{BatchSchedule, OpenBatch};
pub use copy_budget::{CopyBudget, Ticket};
pub use directory::Directory;
pub use disk_failover::{DiskFailover, FailoverActions};
pub use fetch_batching::ProducerAppend;
pub use fetcher::session::{FetcherSession, SessionRequest};
pub use follower_monitor::FollowerMonitor;
pub use isr::{FetchDecision, IsrTracker};
pub use loading::LoadingStatus;
pub use maintenance::StrayUsage;
pub use metadata_state::DirectoryAssignment;
pub use mirror_state::MirrorStateReader;
pub use moves::{DirectoryMoves, MoveError, MovingReplica};
pub use partition::{
    Append, AppendResult, Commit, FetchClock, FetchEffect, FetchPosition, FetchResult, Follower, FollowerStep,
    IdleFetch, Isolation, IsrChange, IsrProposal, Leader, Lease, LogEnds, MirrorLeader, MirrorLog, OffsetQuery,
    Partition, PartitionConfig, PartitionError, PendingWrite, Read, ReadFrom, ReadRequest, ReplicaFetch, ReplicaStatus,
    ReplicaView, Submission, TieredReplica, Traffic, TrafficCounters,
};
pub use readiness::{Leadership, Readiness};
pub use reading::{MultiRead, ReadLimits};
pub use ready_queue::ReadyQueue;
pub use remote_tier::{
    RemoteError, RemoteRead, RemoteRecords, RemoteTier, RemoteUsage, SearchFuture, StateQuery, TimeQuery,
};
pub use replica_manager::ReplicaManager;
pub use waiting::{Event, Events, Interest, ParkGuard, WaitQueue, Wake};
pub use wake_batch::batch_fetch_wakeups;
