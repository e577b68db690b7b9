//! The logic of `klamm remote`. The tools are ordinary clients of the cluster and of the bucket, so they also work while the
//! brokers are Apache Kafka.

mod cluster_state;
mod gc;
mod history;
mod journal;
mod lineages;
mod log_check;
mod lost_offsets;
mod provenance;
mod restore;
mod restore_copy;
mod restore_plan;
mod verify;

pub use cluster_state::{ClusterState, TopicCopy, cluster_url};
pub use gc::{DeletionReason, Orphan, OrphanFilter, delete_orphans, find_orphans};
pub use journal::rewrite_restore_record;
pub use lineages::StoredLineage;
pub use provenance::{RestoredTopic, SourceLog, restored_topics, uploaded_topics};
pub use restore::{RestoreOptions, RestoreStatus, RestoredPartition, Restorer};
pub use restore_plan::{LineageChoice, PartitionPlan, StoredTopic, TopicPlan, list_topics};
pub use verify::{Problem, Verdict, Verification, verify};

const CONCURRENT_REQUESTS: usize = 16;
