//! Applies committed records to this node's metadata image and notifies subscribers.
//!
//! The latest image can be read at any time without blocking. Subscribers receive every change in order over a bounded
//! channel. A slow subscriber delays the next image, but neither the quorum nor the controller.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use arc_swap::ArcSwap;
use klamm_io::sharding::Striped;
use klamm_io::{Clock, Io, TaskKind, Tasks, watch};
use klamm_metadata::{MetadataDelta, MetadataImage, MetadataLoader};
use klamm_types::{LeaderEpoch, Offset, Timestamp};
use tokio::sync::mpsc;

use crate::change_log::ChangeLog;
use crate::error::QuorumError;
use crate::handle::QuorumHandle;
use crate::metadata_reader::{CommittedData, MetadataReader};
use crate::records::metadata_batch::MetadataBatch;
use crate::snapshot::{SnapshotConfig, SnapshotGenerator};

/// A metadata image and its position in the log.
#[derive(Clone, Debug)]
pub struct PublishedImage {
    pub image: MetadataImage,
    /// The offset of the last record in the image; -1 before the first.
    pub last_offset: Offset,
    /// The leader epoch of the last record in the image.
    pub last_epoch: LeaderEpoch,
    /// The append time of the last record in the image.
    pub last_timestamp: Timestamp,
}

/// A metadata delta and the resulting image.
#[derive(Clone, Debug)]
pub struct MetadataUpdate {
    pub delta: Arc<MetadataDelta>,
    pub published: Arc<PublishedImage>,
}

/// Publishes metadata images. Subscribers must subscribe before it starts.
pub struct MetadataPublisher {
    current: Arc<ArcSwap<CurrentImage>>,
    /// The last offset of the most recently published image.
    published: watch::Sender<Offset>,
    subscribers: Vec<mpsc::Sender<MetadataUpdate>>,
    change_log: Option<ChangeLog>,
    cluster_id: Option<Arc<str>>,
    failed_snapshots: Arc<AtomicU64>,
}

/// The newest image of this node's metadata. Clones share it.
#[derive(Clone, Debug)]
pub struct MetadataCache {
    current: Arc<ArcSwap<CurrentImage>>,
    published: watch::Receiver<Offset>,
    cluster_id: Option<Arc<str>>,
    failed_snapshots: Arc<AtomicU64>,
}

/// The newest image, with a shallow copy for each thread that has loaded it. The copies have separate reference counts, so
/// that request threads do not write to the same cache line.
#[derive(Debug)]
struct CurrentImage {
    original: Arc<PublishedImage>,
    copies: Striped<Arc<PublishedImage>>,
}

impl CurrentImage {
    fn new(original: Arc<PublishedImage>) -> Arc<Self> {
        Arc::new(Self {
            original,
            copies: Striped::default(),
        })
    }
}

impl Default for PublishedImage {
    /// Returns the empty image that applies before the first record is replayed.
    fn default() -> Self {
        Self {
            image: MetadataImage::default(),
            last_offset: Offset::UNKNOWN,
            last_epoch: LeaderEpoch(0),
            last_timestamp: Timestamp::NONE,
        }
    }
}

impl MetadataCache {
    /// Creates a cache whose image never changes.
    pub fn from_image(published: PublishedImage) -> Self {
        let last_offset = published.last_offset;
        Self {
            current: Arc::new(ArcSwap::new(CurrentImage::new(Arc::new(published)))),
            published: watch::Sender::new(last_offset).subscribe(),
            cluster_id: None,
            failed_snapshots: Arc::default(),
        }
    }

    /// Returns the ID of the cluster that the metadata describes, if the publisher knows it.
    pub fn cluster_id(&self) -> Option<&Arc<str>> {
        self.cluster_id.as_ref()
    }

    /// Returns the number of metadata snapshots that this node could not write.
    pub fn failed_snapshots_count(&self) -> u64 {
        self.failed_snapshots.load(Ordering::Relaxed)
    }

    /// Returns the latest image. Compare images by offset, because their address differs between threads.
    pub fn load(&self) -> Arc<PublishedImage> {
        let current = self.current.load();
        let copy = || Arc::new(PublishedImage::clone(&current.original));
        current.copies.local_or_init(copy).clone()
    }

    /// Returns the last offset of the latest image. Cheaper than loading the image.
    pub fn last_offset(&self) -> Offset {
        self.current.load().original.last_offset
    }

    /// Returns whether the latest image has client quotas.
    pub fn has_client_quotas(&self) -> bool {
        !self.current.load().original.image.client_quotas.is_empty()
    }

    /// Waits until the latest image contains everything below `end`, or the publisher exits.
    pub async fn wait_for_offset(&self, end: Offset) {
        self.wait_until(|latest| latest.last_offset >= end - 1).await;
    }

    /// Waits until the latest image satisfies the predicate. Never completes if the publisher exits before that.
    pub async fn wait_for(&self, predicate: impl Fn(&PublishedImage) -> bool) {
        let mut published = self.published.clone();
        let result = published.wait_for(|_| predicate(&self.current.load().original)).await;
        if result.is_err() {
            std::future::pending::<()>().await;
        }
    }

    /// Waits until the latest image satisfies the predicate, or the publisher exits.
    pub async fn wait_until(&self, predicate: impl Fn(&PublishedImage) -> bool) {
        let mut published = self.published.clone();
        // An error means that the publisher has exited.
        let _ = published.wait_for(|_| predicate(&self.current.load().original)).await;
    }
}

impl MetadataPublisher {
    pub fn new() -> Self {
        Self {
            current: Arc::new(ArcSwap::new(CurrentImage::new(Arc::default()))),
            published: watch::Sender::new(Offset::UNKNOWN),
            subscribers: Vec::new(),
            change_log: None,
            cluster_id: None,
            failed_snapshots: Arc::default(),
        }
    }

    /// Creates a publisher whose caches know the cluster's ID.
    pub fn for_cluster(cluster_id: &str) -> Self {
        Self {
            cluster_id: Some(cluster_id.into()),
            ..Self::new()
        }
    }

    /// Logs every change that follows the metadata loaded at startup.
    pub fn log_changes(&mut self, change_log: ChangeLog) {
        self.change_log = Some(change_log);
    }

    pub fn cache(&self) -> MetadataCache {
        MetadataCache {
            current: self.current.clone(),
            published: self.published.subscribe(),
            cluster_id: self.cluster_id.clone(),
            failed_snapshots: self.failed_snapshots.clone(),
        }
    }

    /// Returns a receiver for every change, starting from the empty image.
    pub fn subscribe(&mut self) -> mpsc::Receiver<MetadataUpdate> {
        let (sender, receiver) = mpsc::channel(UPDATES_MAX);
        self.subscribers.push(sender);
        receiver
    }

    /// Starts the task that publishes committed metadata and writes snapshots.
    pub fn start(self, io: &Io, quorum: &QuorumHandle, snapshots: SnapshotConfig) {
        let scope = io.tasks.child("metadata-publisher");
        let reader = MetadataReader::new(quorum.clone());
        let failures = self.failed_snapshots.clone();
        let generator = SnapshotGenerator::new(io.clone(), quorum.clone(), scope.clone(), snapshots, failures);
        for (number, subscriber) in self.subscribers.iter().enumerate() {
            io.metrics.queue(format!("metadata-updates-{number}"), subscriber);
        }
        let clock = io.clock.clone();
        let cancelled = scope.clone();
        scope.spawn(TaskKind::MetadataPublisher, async move {
            self.run(reader, generator, &*clock, &cancelled).await
        });
    }

    async fn run(
        mut self,
        mut reader: MetadataReader,
        mut generator: SnapshotGenerator,
        clock: &dyn Clock,
        scope: &Tasks,
    ) -> Result<(), QuorumError> {
        let mut loader = MetadataLoader::new(MetadataImage::default());
        let mut published = PublishedImage::default();
        let mut size_bytes = 0;
        let mut is_caught_up = false;
        loop {
            let committed = tokio::select! {
                biased;
                committed = reader.next() => committed?,
                () = scope.cancelled() => return Ok(()),
            };
            let Some(committed) = committed else {
                return Ok(());
            };
            let is_bulk_load = !is_caught_up || matches!(committed, CommittedData::Snapshot(..));
            match committed {
                CommittedData::Snapshot(id, snapshot) => {
                    loader.load_snapshot(snapshot.image.clone());
                    published.last_offset = id.offset - 1;
                    published.last_epoch = id.epoch;
                    published.last_timestamp = snapshot.content.last_contained_log_timestamp;
                    generator.on_snapshot_loaded();
                }
                CommittedData::Batches(batches) => {
                    for batch in batches {
                        let change_log = self.change_log.as_mut().filter(|_| !is_bulk_load);
                        replay_batch(&mut loader, &batch, change_log, clock)?;
                        size_bytes += batch.size_bytes;
                        published.last_offset = batch.next_offset - 1;
                        published.last_epoch = batch.epoch;
                        published.last_timestamp = batch.timestamp;
                    }
                }
            }
            // Publish the whole history up to the high watermark as a single delta, as Kafka's MetadataLoader does.
            // Subscribers act on every update, so replaying old states would be harmful: a stale leader epoch would
            // truncate newer epochs from a log, and the logs of a deleted topic would be recreated.
            is_caught_up |= reader.is_caught_up();
            if !is_caught_up {
                continue;
            }
            if let Some(change_log) = self.change_log.as_ref().filter(|_| is_bulk_load) {
                change_log.write_summary(loader.image(), published.last_offset);
            }
            let delta = Arc::new(loader.take_delta());
            published.image = delta.image().clone();
            let current = Arc::new(published.clone());
            // A snapshot never holds a part of a metadata transaction.
            let can_snapshot = loader.transaction_start().is_none();
            generator.on_records_applied(&current, std::mem::take(&mut size_bytes), can_snapshot);
            let publishing = self.publish(MetadataUpdate {
                delta,
                published: current,
            });
            tokio::select! {
                biased;
                () = publishing => {}
                () = scope.cancelled() => return Ok(()),
            }
        }
    }

    async fn publish(&self, update: MetadataUpdate) {
        self.current.store(CurrentImage::new(update.published.clone()));
        self.published.send_replace(update.published.last_offset);
        for subscriber in &self.subscribers {
            // Ignore subscribers that have exited.
            let _ = subscriber.send(update.clone()).await;
        }
    }
}

impl Default for MetadataPublisher {
    fn default() -> Self {
        Self::new()
    }
}

/// Applies a batch, and logs its changes if there is a `change_log`.
fn replay_batch(
    loader: &mut MetadataLoader,
    batch: &MetadataBatch,
    mut change_log: Option<&mut ChangeLog>,
    clock: &dyn Clock,
) -> Result<(), QuorumError> {
    for (offset, record) in (batch.base_offset.0..).map(Offset).zip(&batch.records) {
        if let Some(change_log) = &mut change_log {
            change_log.add(record, loader.image());
        }
        loader.replay(offset, record).map_err(|e| replay_error(offset, &e))?;
    }
    if let Some(change_log) = change_log {
        change_log.write_batch(clock.monotonic());
    }
    Ok(())
}

pub(crate) fn replay_error(offset: Offset, reason: &dyn std::fmt::Display) -> QuorumError {
    QuorumError::Replay {
        offset,
        reason: reason.to_string(),
    }
}

/// Capacity of a subscriber's queue; the publisher waits when it is full.
const UPDATES_MAX: usize = 64;

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Poll, Waker};

    use klamm_metadata::MetadataVersion;

    use super::*;

    fn poll(future: impl Future<Output = ()>) -> Poll<()> {
        pin!(future).poll(&mut Context::from_waker(Waker::noop()))
    }

    /// Tests that a wait for features ignores images that have none. A quorum's first records are the leader change and, in
    /// a dynamic quorum, the voter set, and an image built from only those records has no features.
    #[test]
    fn a_wait_for_features_ignores_images_without_them() {
        let publisher = MetadataPublisher::new();
        let cache = publisher.cache();
        let mut has_features = pin!(cache.wait_until(|latest| latest.image.features.metadata_version.is_some()));
        for (last_offset, metadata_version, expected) in [
            (2, None, Poll::Pending),
            (11, Some(MetadataVersion::LATEST_PRODUCTION), Poll::Ready(())),
        ] {
            let mut published = PublishedImage {
                last_offset: Offset(last_offset),
                ..PublishedImage::default()
            };
            published.image.features.metadata_version = metadata_version;
            let update = MetadataUpdate {
                delta: Arc::new(MetadataDelta::new(MetadataImage::default())),
                published: Arc::new(published),
            };
            assert_eq!(poll(has_features.as_mut()), Poll::Pending);
            assert_eq!(poll(publisher.publish(update)), Poll::Ready(()));
            assert_eq!(poll(has_features.as_mut()), expected, "up to {last_offset}");
        }
    }

    #[test]
    fn no_thread_loads_an_outdated_copy() {
        let publisher = MetadataPublisher::new();
        let cache = publisher.cache();
        let first = Arc::downgrade(&cache.load());
        std::thread::scope(|scope| {
            for _ in 0..3 {
                scope.spawn(|| {
                    for _ in 0..2000 {
                        let known = cache.last_offset();
                        assert!(cache.load().last_offset >= known);
                    }
                });
            }
            for last_offset in (0..500).map(Offset) {
                let update = MetadataUpdate {
                    delta: Arc::new(MetadataDelta::new(MetadataImage::default())),
                    published: Arc::new(PublishedImage {
                        last_offset,
                        ..PublishedImage::default()
                    }),
                };
                assert_eq!(poll(publisher.publish(update)), Poll::Ready(()));
                assert_eq!(cache.load().last_offset, last_offset);
            }
        });
        assert!(first.upgrade().is_none(), "copies are freed with their image");
    }
}
