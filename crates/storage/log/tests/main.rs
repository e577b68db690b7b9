//! The integration tests of this crate, linked into one binary.

mod compaction;
mod compaction_crashes;
mod concurrency;
mod crashes;
mod first_snapshot;
mod full_disk;
mod gaps;
mod idle_partitions;
mod kafka_bytes;
mod kafka_fixture;
mod kafka_logs;
mod list_offsets;
mod log_fixture;
mod old_formats;
mod page_cache;
mod partition;
mod producers;
mod read_limits;
mod removals;
mod rolling;
mod scrubbing;
mod simulated;
mod snapshots;
mod tail_cache;
mod tiering;
