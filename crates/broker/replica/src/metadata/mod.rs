//! The state that this broker derives from the cluster metadata. `ReplicaManager::apply_metadata` updates it.

pub(crate) mod cluster;
pub(crate) mod log_settings;
pub(crate) mod metadata_state;
pub(crate) mod mirror_state;
pub(crate) mod readiness;
pub(crate) mod removed_replica;
pub(crate) mod topic_table;
