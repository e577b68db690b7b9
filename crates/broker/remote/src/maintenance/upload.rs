//! Uploads one segment: a record that starts the upload, then the objects, then a record that finishes it.

use std::sync::Arc;

use klamm_config::keys;
use klamm_io::object_store::PART_BYTES;
use klamm_log::{LogError, SegmentExport};
use klamm_remote_metadata::{RemoteRecord, RemoteSegment, SegmentId, SegmentState};
use klamm_replica::{ReplicaView, TieredReplica};
use klamm_types::Offset;

use super::deleter::finish_deletion;
use crate::context::{Context, epoch_starts};
use crate::error::{Result, TieringError};
use crate::limits::{Quota, Slots};
use crate::metrics::{Event, UPLOADS_IDLE};
use crate::storage::{SegmentWriter, WRITER_BYTES_MAX};

#[derive(Debug)]
pub(super) struct Uploader {
    context: Arc<Context>,
    slots: Arc<Slots>,
    /// The memory of the uploads, in bytes.
    buffers: Slots,
    quota: Quota,
}

impl Uploader {
    pub(super) fn new(context: Arc<Context>) -> Self {
        let config = context.replicas.config();
        let windows = config.get(keys::REMOTE_LOG_MANAGER_COPY_QUOTA_WINDOW_NUM);
        Self {
            slots: Slots::register(&context.io.metrics, &UPLOADS_IDLE),
            context,
            buffers: Slots::new(),
            quota: Quota::new(
                windows,
                config.get(keys::REMOTE_LOG_MANAGER_COPY_QUOTA_WINDOW_SIZE_SECONDS),
            ),
        }
    }

    /// Uploads the segment that contains `from`. After a failure, `abandoned` has the upload if it can never finish.
    pub(super) async fn upload(
        &self,
        replica: &TieredReplica,
        view: &ReplicaView,
        from: Offset,
        abandoned: &mut Option<RemoteSegment>,
    ) -> Result<()> {
        let Context { replicas, metrics, .. } = &*self.context;
        let concurrency = replicas.config().get(keys::REMOTE_LOG_MANAGER_COPIER_THREAD_POOL_SIZE);
        let _slot = self.slots.acquire(1, concurrency).await;
        if !replica.still_leads(view) {
            return Err(TieringError::NotLeader);
        }
        let topic = &replica.0.name().topic;
        let log = view.log.clone();
        metrics.count(topic, Event::CopyRequest, 1);
        let upload = async {
            let export = self.on_disk(replica, move || SegmentExport::open(&log, from)).await?;
            let export = export.ok_or(TieringError::NotLeader)?;
            if !replica.still_leads(view) {
                return Err(TieringError::NotLeader);
            }
            self.upload_export(replica, view, export, abandoned).await
        };
        match upload.await {
            Ok(bytes) => metrics.count(topic, Event::CopyBytes, bytes.into()),
            Err(TieringError::NotLeader) => return Err(TieringError::NotLeader),
            Err(error) => {
                metrics.count(topic, Event::CopyError, 1);
                return Err(error);
            }
        }
        Ok(())
    }

    /// Returns the size of the segment.
    async fn upload_export(
        &self,
        replica: &TieredReplica,
        view: &ReplicaView,
        export: SegmentExport,
        abandoned: &mut Option<RemoteSegment>,
    ) -> Result<u32> {
        let Context {
            replicas, storage, log, ..
        } = &*self.context;
        self.context.mount_check().prepare_upload().await?;
        let mut segment = self.describe(replica, &export)?;
        let mut writer = SegmentWriter::new(storage, &segment.id, segment.start_offset)?;
        *abandoned = Some(segment.clone());
        log.append(RemoteRecord::Segment(segment.clone())).await?;
        if log.state_of(&segment) != Some(SegmentState::CopyStarted) {
            return Err(TieringError::replaying());
        }
        let bytes = segment.size_bytes as usize;
        let limit = replicas.config().get(keys::KLAMM_REMOTE_UPLOAD_BUFFER_BYTES);
        let buffer = self.buffers.acquire(bytes.min(WRITER_BYTES_MAX), limit).await;
        let copied = self.copy(replica, view, export, &segment, &mut writer).await;
        if copied.is_err() {
            writer.abort().await;
        }
        drop((writer, buffer));
        segment.custom_metadata = copied?;
        self.context.mount_check().confirm_upload().await?;
        // From here on, the upload may finish even if the write fails. Followers then delete their local copies, so it must not be
        // deleted before another upload has replaced it.
        *abandoned = None;
        log.update(&segment, SegmentState::CopyFinished).await?;
        match log.state_of(&segment) {
            Some(SegmentState::CopyFinished) => {}
            // The record will still finish the upload, so its objects must stay.
            Some(SegmentState::CopyStarted) => return Err(TieringError::replaying()),
            // Another broker has deleted the upload, possibly before its objects existed.
            Some(SegmentState::DeleteStarted | SegmentState::DeleteFinished) | None => {
                finish_deletion(&self.context, &segment).await?;
                return Err(TieringError::NotLeader);
            }
        }
        tracing::debug!(partition = %replica.0.name(), offset = %segment.start_offset, "uploaded a segment");
        Ok(segment.size_bytes)
    }

    fn describe(&self, replica: &TieredReplica, export: &SegmentExport) -> Result<RemoteSegment> {
        let io = &self.context.io;
        if export.epochs.is_empty() {
            return Err(TieringError::Replica(format!(
                "the segment {} has no leader epoch",
                export.base_offset
            )));
        }
        Ok(RemoteSegment {
            id: SegmentId {
                topic: replica.0.name().topic.clone(),
                partition: replica.id(),
                id: io.random.uuid(),
            },
            start_offset: export.base_offset,
            end_offset: export.next_offset - 1,
            broker_id: self.context.replicas.node_id(),
            max_timestamp: export.largest_timestamp,
            event_timestamp: io.clock.wall(),
            epochs: epoch_starts(&export.epochs),
            size_bytes: export.size_bytes,
            custom_metadata: None,
            state: SegmentState::CopyStarted,
            is_txn_index_empty: !export.has_aborted_transactions,
        })
    }

    /// Writes the objects, and returns the custom metadata.
    async fn copy(
        &self,
        replica: &TieredReplica,
        view: &ReplicaView,
        mut export: SegmentExport,
        segment: &RemoteSegment,
        writer: &mut SegmentWriter<'_>,
    ) -> Result<Option<Vec<u8>>> {
        let Context {
            io,
            replicas,
            storage,
            metrics,
            ..
        } = &*self.context;
        let rate = || {
            let rate = replicas
                .config()
                .get(keys::REMOTE_LOG_MANAGER_COPY_MAX_BYTES_PER_SECOND)
                .unsigned_abs();
            rate.min(storage.settings.upload_bytes_per_second.unwrap_or(u64::MAX))
                .max(1)
        };
        // A former leader may truncate its log, and the file may then have other records.
        let check_leadership = || replica.still_leads(view).then_some(()).ok_or(TieringError::NotLeader);
        for _ in 0..(segment.size_bytes as usize).div_ceil(PART_BYTES) {
            let read = move || export.read(PART_BYTES).map(|bytes| (export, bytes));
            let outcome = writer.while_uploading(self.on_disk(replica, read)).await?;
            check_leadership()?;
            let bytes;
            (export, bytes) = outcome?;
            let admitted = self.quota.admit(&*io.clock, bytes.len(), rate);
            let throttled = writer.while_uploading(admitted).await?;
            metrics.copy_throttle.record(throttled);
            writer.write(bytes).await?;
        }
        let indexes = writer
            .while_uploading(self.on_disk(replica, move || export.finish()))
            .await?;
        check_leadership()?;
        writer.finish(segment, indexes?).await
    }

    /// Reads segment files on a low-priority disk thread. Reports an error to the replica, so that a corrupt segment is repaired.
    async fn on_disk<T: Send + 'static>(
        &self,
        replica: &TieredReplica,
        read: impl FnOnce() -> std::result::Result<T, LogError> + Send + 'static,
    ) -> Result<T> {
        self.context.io.disk_threads.read_cold(read).await.map_err(|error| {
            let message = error.to_string();
            replica.report(error);
            TieringError::Replica(message)
        })
    }
}
