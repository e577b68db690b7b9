//! Derives log and partition settings from a topic's configuration.

use klamm_config::{NodeConfig, Overrides, SchemaValidation, StateTopic, TopicConfig, keys};
use klamm_log::{LogConfig, TieringConfig};
use klamm_mirror::sync::barrier_change;
use klamm_mirror::{StoredState, TopicEntry, TopicLookup, TopicState};
use klamm_records::validate::AppendRules;
use klamm_records::{Compression, DecompressionLimits, TimestampType};
use klamm_types::Uuid;

use crate::partition::PartitionConfig;

/// Builds the log configuration from the topic and broker configurations.
pub(crate) fn log_config(name: &str, topic: &TopicConfig, node: &NodeConfig) -> LogConfig {
    let policy = CleanupPolicy::of(name, topic);
    LogConfig {
        segment_bytes: size(topic.segment_bytes()),
        segment_ms: topic.get(keys::topic::SEGMENT_MS),
        segment_jitter_ms: topic.get(keys::topic::SEGMENT_JITTER_MS),
        segment_index_bytes: size(topic.get(keys::topic::SEGMENT_INDEX_BYTES)),
        index_interval_bytes: size(topic.get(keys::topic::INDEX_INTERVAL_BYTES)),
        preallocate: topic.get(keys::topic::PREALLOCATE),
        flush_messages: topic.get(keys::topic::FLUSH_MESSAGES),
        has_group_commit: true,
        flush_ms: topic.get(keys::topic::FLUSH_MS),
        retention_bytes: topic.get(keys::topic::RETENTION_BYTES),
        retention_ms: topic.get(keys::topic::RETENTION_MS),
        file_delete_delay_ms: topic.get(keys::topic::FILE_DELETE_DELAY_MS),
        is_delete: policy.is_delete,
        is_compact: policy.is_compact,
        min_compaction_lag_ms: topic.get(keys::topic::MIN_COMPACTION_LAG_MS),
        max_compaction_lag_ms: topic.get(keys::topic::MAX_COMPACTION_LAG_MS),
        min_dirty_ratio: topic.get(keys::topic::MIN_CLEANABLE_DIRTY_RATIO),
        delete_retention_ms: topic.get(keys::topic::DELETE_RETENTION_MS),
        rules: append_rules(topic, policy),
        producer_id_expiration_ms: i64::from(node.get(keys::PRODUCER_ID_EXPIRATION_MS)),
        is_transaction_verification_enabled: node.get(keys::TRANSACTION_PARTITION_VERIFICATION_ENABLE),
        tiering: tiering_config(name, topic, node),
        deletes_remote_on_disable: topic.get(keys::topic::REMOTE_LOG_DELETE_ON_DISABLE),
    }
}

/// The effective `cleanup.policy`.
#[derive(Clone, Copy)]
struct CleanupPolicy {
    is_delete: bool,
    is_compact: bool,
}

impl CleanupPolicy {
    /// Retention never applies to the topics that hold the cluster's state, whatever they have stored or inherit.
    fn of(name: &str, topic: &TopicConfig) -> Self {
        if let Some(state_topic) = StateTopic::find(name) {
            Self {
                is_delete: false,
                is_compact: state_topic.is_compacted(),
            }
        } else {
            Self {
                is_delete: topic.has_delete_policy(),
                is_compact: topic.is_compacted(),
            }
        }
    }
}

/// Returns `None` only if the topic itself does not enable tiered storage, because such a log drops its remote part. A
/// broker that has tiered storage disabled, or whose default makes the topic compacted, only stops the uploads.
fn tiering_config(name: &str, topic: &TopicConfig, node: &NodeConfig) -> Option<TieringConfig> {
    if !topic.get(keys::topic::REMOTE_STORAGE_ENABLE) || StateTopic::find(name).is_some() {
        return None;
    }
    let local_retention_ms = topic.local_retention_ms();
    let local_retention_bytes = topic.local_retention_bytes();
    let lag = |configured: i64, local_retention: i64| if configured < 0 { local_retention } else { configured };
    Some(TieringConfig {
        is_copy_enabled: node.get(keys::REMOTE_LOG_STORAGE_SYSTEM_ENABLE)
            && !topic.is_compacted()
            && !topic.get(keys::topic::REMOTE_LOG_COPY_DISABLE),
        local_retention_ms,
        local_retention_bytes,
        copy_lag_ms: lag(topic.get(keys::topic::REMOTE_COPY_LAG_MS), local_retention_ms),
        copy_lag_bytes: lag(topic.get(keys::topic::REMOTE_COPY_LAG_BYTES), local_retention_bytes),
    })
}

pub(crate) fn partition_config(
    name: &str,
    topic: &TopicConfig,
    node: &NodeConfig,
    mirror_state: Option<TopicState>,
) -> PartitionConfig {
    PartitionConfig {
        mirror_state,
        in_sync_min: usize::try_from(topic.get(keys::topic::MIN_INSYNC_REPLICAS)).unwrap_or(1),
        allows_delete_records: topic.has_delete_policy() || !topic.is_compacted(),
        allows_unclean_election: topic.get(keys::topic::UNCLEAN_LEADER_ELECTION_ENABLE),
        schema_validation: SchemaValidation::resolve(name, topic, node),
    }
}

/// Returns a topic's mirror state. An unreadable state counts as paused, which allows neither copies nor writes.
pub(crate) fn mirror_state(mirrors: &StoredState, topic_id: Uuid) -> Option<TopicState> {
    match mirrors.topic(topic_id) {
        TopicLookup::NotMirrored => None,
        TopicLookup::Mirrored(_, entry) => Some(entry.state),
        TopicLookup::Unreadable => Some(TopicState::Paused),
    }
}

/// Replaces the write barrier of a stopped topic with the saved limit, so that the state alone makes the topic writable. The
/// stored barrier is removed later, and a delayed request can restore it.
pub(crate) fn lift_barrier(entry: &TopicEntry, overrides: &mut Overrides) {
    let current = overrides.get(keys::topic::MAX_MESSAGE_BYTES.name());
    if entry.state.is_stopped()
        && let Some((key, saved)) = barrier_change(entry, current.map(String::as_str))
    {
        overrides.remove(key);
        overrides.extend(saved.map(|limit| (key.to_owned(), limit)));
    }
}

fn append_rules(topic: &TopicConfig, policy: CleanupPolicy) -> AppendRules {
    AppendRules {
        batch_bytes_max: usize::try_from(topic.get(keys::topic::MAX_MESSAGE_BYTES)).unwrap_or(0),
        compression: compression(topic),
        timestamp_type: match topic.get(keys::topic::MESSAGE_TIMESTAMP_TYPE).as_str() {
            "LogAppendTime" => TimestampType::LogAppendTime,
            _ => TimestampType::CreateTime,
        },
        timestamp_before_max_ms: topic.get(keys::topic::MESSAGE_TIMESTAMP_BEFORE_MAX_MS),
        timestamp_after_max_ms: topic.get(keys::topic::MESSAGE_TIMESTAMP_AFTER_MAX_MS),
        is_compacted: policy.is_compact && topic.is_compacted(),
        limits: DecompressionLimits {
            record_bytes_max: size(topic.get(keys::topic::MAX_DECOMPRESSED_MESSAGE_BYTES)),
            ..DecompressionLimits::default()
        },
    }
}

/// Returns the topic's compression codec, or `None` if batches keep the codec that the producer used.
fn compression(topic: &TopicConfig) -> Option<Compression> {
    match topic.get(keys::topic::COMPRESSION_TYPE).as_str() {
        "uncompressed" => Some(Compression::None),
        "gzip" => Some(Compression::Gzip {
            level: topic.get(keys::topic::COMPRESSION_GZIP_LEVEL),
        }),
        "snappy" => Some(Compression::Snappy),
        "lz4" => Some(Compression::Lz4 {
            level: topic.get(keys::topic::COMPRESSION_LZ4_LEVEL),
        }),
        "zstd" => Some(Compression::Zstd {
            level: topic.get(keys::topic::COMPRESSION_ZSTD_LEVEL),
        }),
        _ => None,
    }
}

fn size(bytes: i32) -> u32 {
    u32::try_from(bytes).unwrap_or(0)
}
