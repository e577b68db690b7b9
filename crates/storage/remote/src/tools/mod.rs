//! The logic of `klamm remote`. The tools are ordinary clients of the cluster and of the bucket, so they also work while the
//! brokers are Apache Kafka.

mod audit;
mod history;
mod provenance;
mod restore;
mod restore_copy;
mod restore_plan;

pub use audit::{Orphan, OrphanFilter, Problem, Verification, delete_orphans, find_orphans, verify};
pub use provenance::{RestoredTopic, restored_topics};
pub use restore::{RestoreOptions, RestoredPartition, is_being_restored, restore};
pub use restore_plan::{PartitionPlan, StoredTopic, TopicPlan, list_topics};
