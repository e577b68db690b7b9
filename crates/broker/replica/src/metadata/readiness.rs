//! Tracks whether this broker has assumed the leadership that the metadata assigns to it. Clients discover a leader as soon
//! as the metadata names it. At that time, the leader may still be opening the log or may not have applied its role yet.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicUsize, Ordering};

use klamm_io::watch;
use klamm_types::{LeaderEpoch, Offset, PartitionId, Uuid};

use crate::metadata::metadata_state::{DiskJob, MetadataProgress};
use crate::metadata::topic_table::TopicTable;

/// A partition that this broker must lead, and the first leader epoch of that leadership.
pub type Leadership = (Uuid, PartitionId, LeaderEpoch);

/// Lets requests wait until the roles of partitions match the published metadata.
#[derive(Debug)]
pub struct Readiness {
    table: Arc<TopicTable>,
    /// The offset of the last metadata record that was applied to the partition roles. It is `i64::MAX` until the first
    /// offset is reported.
    applied_offset: AtomicI64,
    /// The number of partitions with disk work in progress.
    busy: AtomicUsize,
    /// Incremented by every change that may have assigned a role.
    changes: watch::Sender<u64>,
}

impl Readiness {
    pub(crate) fn new(table: &Arc<TopicTable>) -> Arc<Self> {
        Arc::new(Self {
            table: table.clone(),
            applied_offset: AtomicI64::new(i64::MAX),
            busy: AtomicUsize::default(),
            changes: watch::Sender::new(0),
        })
    }

    /// Updates readiness after a change of roles. Work on a full disk is not counted, so that no request waits for it.
    pub(crate) fn update(&self, progress: &MetadataProgress) {
        let jobs = progress.busy.values();
        let busy = jobs.filter(|job| !matches!(job, DiskJob::Retry(_))).count();
        self.busy.store(busy, Ordering::Release);
        self.changes.send_modify(|changes| *changes += 1);
    }

    /// Records that the roles reflect the metadata up to `last_offset`.
    pub fn set_applied_offset(&self, last_offset: Offset) {
        self.applied_offset.store(last_offset.0, Ordering::Release);
        self.changes.send_modify(|changes| *changes += 1);
    }

    /// Returns whether any partition may still lack the role that the metadata up to `published` assigns. This check is
    /// very cheap.
    pub fn is_behind(&self, published: Offset) -> bool {
        self.applied_offset.load(Ordering::Acquire) < published.0 || self.busy.load(Ordering::Acquire) > 0
    }

    /// Waits until `condition` returns `true`. The condition may depend on the metadata and on the partition roles.
    pub async fn wait_until(&self, condition: impl Fn() -> bool) {
        let mut changes = self.changes.subscribe();
        // Do not use `wait_for`, which holds the channel's lock while it evaluates `condition`. That could deadlock,
        // because `condition` may take locks that other threads hold while they signal a change.
        while !condition() {
            // The wait cannot fail, because the sender lives as long as `self`.
            let _ = changes.changed().await;
        }
    }

    /// Waits until this broker has reached the leader epoch of all `leaderships`, or has applied the metadata up to
    /// `published`. If the broker does not lead one of the partitions by then, the partition's log could not be opened.
    pub async fn wait_for_leaderships(&self, leaderships: &[Leadership], published: Offset) {
        let is_led = |(topic_id, partition, epoch): &Leadership| {
            let hosted = self.table.identified(*topic_id, *partition);
            hosted.is_some_and(|hosted| hosted.leader_epoch() >= *epoch)
        };
        self.wait_until(|| leaderships.iter().all(is_led) || !self.is_behind(published))
            .await;
    }
}
