//! Mirroring, which copies topics from another cluster with their offsets.

use crate::definition::{keys, low, medium};

keys! {
    /// Directory with a client properties file NAME.properties for each mirror source that needs TLS or credentials.
    KLAMM_MIRROR_SOURCES_DIR: String = medium("klamm.mirror.sources.dir", "").internal();
    /// Interval at which a mirror copies new topics, partitions, topic configs, group offsets and ACLs from its source.
    KLAMM_MIRROR_SYNC_INTERVAL_MS: i64 =
        low("klamm.mirror.sync.interval.ms", "5000").at_least(100).cluster_wide().internal();
}

/// The prefix of the cluster-wide dynamic configs in whose names mirrors store their state.
pub const MIRROR_STATE_PREFIX: &str = "klamm.mirror.state.";
