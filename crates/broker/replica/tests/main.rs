//! The integration tests of this crate, linked into one binary.

mod absent_replicas;
mod cluster;
mod compacted_moves;
mod compaction;
mod data_loss;
mod directories;
mod disk_faults;
mod fixture;
mod group_commit;
mod hung_disks;
mod idle_partitions;
mod initial_delay;
mod leader_status;
mod mirrors;
mod moves;
mod partitions;
mod reading;
mod removals;
mod replication;
mod requested_directories;
mod restart;
mod throttled_copies;
mod unanswered_writes;
mod writeback;
mod wrong_leader;
