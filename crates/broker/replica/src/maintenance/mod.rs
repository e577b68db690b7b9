//! Background log maintenance, which runs on the same schedules as in Kafka. Each kind of work has its own type.
//!
//! Each round runs on a disk thread and borrows one partition's log at a time. Slow work is prepared with the log, runs while
//! appends continue, and borrows the log again to apply the result.

mod checkpoints;
mod cleaner;
pub(crate) mod corrupt_segments;
mod deletion;
mod disk_space;
mod disk_watchdogs;
mod flush;
pub(crate) mod missing_segments;
mod repair;
mod retention;
mod schedule;
mod scrubber;
mod stray_collector;
mod topic_ids;
mod writeback;

pub(crate) use checkpoints::Checkpointer;
pub(crate) use cleaner::Cleaner;
pub(crate) use deletion::LogDeleter;
pub(crate) use disk_space::DiskSpaceMonitor;
pub(crate) use disk_watchdogs::start_disk_watchdogs;
pub(crate) use flush::Flusher;
pub(crate) use repair::SegmentRepairer;
pub(crate) use retention::{MEMORY_CHECK_INTERVAL, Retention};
pub(crate) use schedule::{Schedule, Scheduler};
pub(crate) use scrubber::Scrubber;
pub(crate) use stray_collector::StrayCollector;
pub use stray_collector::StrayUsage;
pub(crate) use topic_ids::TopicIdSyncer;
pub(crate) use writeback::WritebackPacer;
