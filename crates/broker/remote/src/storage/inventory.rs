//! Lists the segments of a bucket, and recovers their metadata from the objects alone. Also accesses the side objects:
//! Klamm's own objects under the prefix, which Kafka's plugins never read.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use klamm_io::object_store::ObjectInfo;
use klamm_log::SegmentIndexes;
use klamm_records::Batches;
use klamm_remote_metadata::{EpochStart, RemoteSegment, SegmentId, SegmentState};
use klamm_types::{NodeId, Offset, Timestamp};

use super::keys::{LOCAL_INDEXES, LOG, MANIFEST};
use super::manifest::Manifest;
use super::{BlockReader, IndexKind, SegmentStorage, StoredSegment};
use crate::context::epoch_starts;
use crate::error::{Result, TieringError};

/// The objects of one upload that a listing found.
#[derive(Clone, Debug)]
pub(crate) struct SegmentObjects {
    pub(crate) id: SegmentId,
    pub(crate) start_offset: Offset,
    pub(crate) objects: Vec<ObjectInfo>,
}

impl SegmentStorage {
    /// Lists the segments under the prefix. Ignores all other objects, including those of a cluster with an overlapping prefix.
    pub(crate) async fn list(&self) -> Result<Vec<SegmentObjects>> {
        let mut found: BTreeMap<_, Vec<ObjectInfo>> = BTreeMap::new();
        for object in self.bucket.list(self.keys.directory()).await? {
            if let Some(segment) = self.keys.parse(&object.key) {
                found.entry(segment).or_default().push(object);
            }
        }
        let segments = found.into_iter().map(|((id, start_offset), objects)| SegmentObjects {
            id,
            start_offset,
            objects,
        });
        let mut topics: BTreeMap<_, Vec<SegmentObjects>> = BTreeMap::new();
        for upload in segments {
            let topic = (upload.id.topic.clone(), upload.id.partition.topic_id);
            topics.entry(topic).or_default().push(upload);
        }
        let mut checks = Vec::new();
        for uploads in topics.into_values() {
            checks.push(self.filter_by_prefix(uploads));
        }
        stream::iter(checks).buffered(CONCURRENT_REQUESTS).try_concat().await
    }

    /// Returns the uploads of one topic, or none if they were written under another prefix. The key `prod-eu-orders-…` may belong to
    /// `eu-orders` under `prod-` or to `orders` under `prod-eu-`, and only a manifest has the name.
    async fn filter_by_prefix(&self, mut uploads: Vec<SegmentObjects>) -> Result<Vec<SegmentObjects>> {
        for upload in uploads.iter().rev() {
            let Some(manifest) = upload.object(MANIFEST) else {
                continue;
            };
            if let Some(name) = self
                .get_object(&manifest.key)
                .await?
                .and_then(|bytes| Manifest::decode_topic(&bytes))
            {
                // Any other difference is corruption, which must not hide the topic.
                let parsed = upload.id.topic.as_str();
                if name != parsed && (name.ends_with(parsed) || parsed.ends_with(&name)) {
                    uploads.clear();
                }
                break;
            }
        }
        Ok(uploads)
    }

    /// Lists the side objects below `directory`, each with its key relative to that directory.
    pub(crate) async fn list_side_objects(&self, directory: &str) -> Result<Vec<(String, ObjectInfo)>> {
        let directory = format!("{}{directory}", self.keys.prefix);
        let objects = self.bucket.list(&directory).await?.into_iter();
        Ok(objects
            .filter_map(|object| Some((object.key.strip_prefix(&directory)?.to_owned(), object)))
            .collect())
    }

    /// Writes a side object, and returns its key. `name` is relative to the prefix.
    pub(crate) async fn put_side_object(&self, name: &str, contents: String) -> Result<String> {
        let key = format!("{}{name}", self.keys.prefix);
        self.bucket.put(&key, vec![contents.into()]).await?;
        Ok(key)
    }

    /// Reads an object. Returns `None` if it does not exist.
    pub(crate) async fn get_object(&self, key: &str) -> Result<Option<Bytes>> {
        match self.bucket.get(key).await.map_err(TieringError::from) {
            Err(error) if error.is_not_found() => Ok(None),
            read => read.map(Some),
        }
    }

    /// Lists the directories outside the configured prefix in which the segments' custom metadata places their objects.
    pub(crate) async fn list_recorded_locations(&self, segments: &[Arc<RemoteSegment>]) -> Result<Vec<ObjectInfo>> {
        let mut directories = BTreeSet::new();
        for segment in segments {
            let stem = self.keys.data_stem(segment);
            if stem != self.keys.stem(&segment.id, segment.start_offset) {
                directories.insert(stem.trim_end_matches(|character| character != '/').to_owned());
            }
        }
        let mut objects = Vec::new();
        for directory in directories {
            objects.extend(self.bucket.list(&directory).await?);
        }
        Ok(objects)
    }

    /// Finds the objects that a read of the segment uses. Fails if `listed` lacks one.
    pub(crate) fn find_objects(
        &self,
        segment: &RemoteSegment,
        listed: &BTreeMap<&str, &ObjectInfo>,
    ) -> Result<SegmentObjects> {
        let stem = self.keys.stem(&segment.id, segment.start_offset);
        let data_stem = self.keys.data_stem(segment);
        let find = |suffix: &str| {
            let is_recorded = suffix != MANIFEST && data_stem != stem;
            let key = format!("{}{suffix}", if is_recorded { &data_stem } else { &stem });
            let advice = if is_recorded { RECORDED_KEY_ADVICE } else { "" };
            let object = listed.get(key.as_str()).copied().cloned();
            object.ok_or_else(|| TieringError::Config(format!("{key} is missing{advice}")))
        };
        Ok(SegmentObjects {
            id: segment.id.clone(),
            start_offset: segment.start_offset,
            objects: self.required_suffixes().map(find).collect::<Result<_>>()?,
        })
    }

    fn required_suffixes(&self) -> impl Iterator<Item = &'static str> {
        let suffixes = self.keys.suffixes().iter().copied();
        suffixes.filter(|suffix| *suffix != LOCAL_INDEXES[IndexKind::Transactions as usize])
    }

    /// Returns the keys that a complete upload has and `found` lacks.
    pub(crate) fn missing_keys(&self, id: &SegmentId, start_offset: Offset, found: &[ObjectInfo]) -> Vec<String> {
        let stem = self.keys.stem(id, start_offset);
        let keys = self.required_suffixes().map(|suffix| format!("{stem}{suffix}"));
        keys.filter(|key| found.iter().all(|object| object.key != *key))
            .collect()
    }

    pub(crate) async fn delete_object(&self, key: &str) -> Result<()> {
        Ok(self.bucket.delete(key).await?)
    }
}

impl SegmentObjects {
    /// Returns the size of the object with the records.
    pub(crate) fn log_bytes(&self) -> Option<u64> {
        self.object(LOG).map(|log| log.size_bytes)
    }

    fn object(&self, suffix: &str) -> Option<&ObjectInfo> {
        self.objects.iter().find(|object| object.key.ends_with(suffix))
    }

    /// Returns the time of the last write, by the store's clock.
    pub(crate) fn modified(&self) -> Timestamp {
        self.objects
            .iter()
            .map(|object| object.modified)
            .max()
            .unwrap_or(Timestamp::NONE)
    }

    /// Returns whether the object that is written last and deleted first exists. In a directory, a crash can leave it empty.
    pub(crate) fn is_finished(&self, storage: &SegmentStorage) -> bool {
        self.object(storage.keys.suffixes()[0])
            .is_some_and(|last| last.size_bytes > 0)
    }

    /// Checks the listed sizes, because a read cannot distinguish a truncated object from a broken connection.
    pub(crate) fn check_sizes(&self, expected_sizes: &[(String, u64)]) -> Result<()> {
        for (key, expected) in expected_sizes {
            let object = self.objects.iter().find(|object| object.key == *key);
            if let Some(actual) = object
                .map(|object| object.size_bytes)
                .filter(|actual| actual != expected)
            {
                return Err(TieringError::corrupt(
                    key,
                    format!("it has {actual} instead of {expected} bytes"),
                ));
            }
        }
        Ok(())
    }

    /// Opens the records. Reports a truncated or unlisted object as corrupt.
    pub(crate) async fn open(&self, storage: &Arc<SegmentStorage>, segment: Arc<RemoteSegment>) -> Result<BlockReader> {
        let stored = StoredSegment::open(storage, segment.clone()).await?;
        if self.log_bytes().is_none() {
            return Err(TieringError::corrupt(&stored.key(), "it is missing"));
        }
        self.check_sizes(&[(stored.key(), stored.stored_bytes())])?;
        let opened = BlockReader::open(storage, segment).await;
        opened.map_err(|error| self.check_sizes(&stored.expected_sizes()).err().unwrap_or(error))
    }

    /// Reads an index. Returns `None` if its object is missing or corrupt.
    pub(crate) async fn read_index(
        &self,
        storage: &Arc<SegmentStorage>,
        segment: Arc<RemoteSegment>,
        kind: IndexKind,
    ) -> Result<Option<Bytes>> {
        let read = async {
            let stored = StoredSegment::open(storage, segment).await?;
            let mut sizes = stored.expected_sizes();
            sizes.retain(|(key, _)| !key.ends_with(LOG));
            self.check_sizes(&sizes)?;
            stored.index(kind).await
        };
        match read.await {
            Err(error) if error.is_not_found() || matches!(error, TieringError::Corrupt { .. }) => Ok(None),
            read => read.map(Some),
        }
    }

    /// Recovers the metadata of a complete upload.
    pub(crate) async fn describe(&self, storage: &Arc<SegmentStorage>) -> Result<RemoteSegment> {
        if !storage.keys.is_aiven {
            return self.describe_from_records(storage).await;
        }
        let key = format!("{}{MANIFEST}", storage.keys.stem(&self.id, self.start_offset));
        let segment = Manifest::decode_segment(&storage.bucket.get(&key).await?, self.id.clone());
        let segment = segment.filter(|segment| segment.start_offset == self.start_offset);
        segment.ok_or_else(|| TieringError::corrupt(&key, "it is not a manifest of this segment"))
    }

    /// Derives the end offset from the last batch, for the layout without a manifest. The timestamps stay unknown.
    async fn describe_from_records(&self, storage: &Arc<SegmentStorage>) -> Result<RemoteSegment> {
        let mut segment = RemoteSegment {
            id: self.id.clone(),
            start_offset: self.start_offset,
            end_offset: self.start_offset + i64::from(i32::MAX),
            broker_id: NodeId::NONE,
            max_timestamp: Timestamp::NONE,
            event_timestamp: Timestamp::NONE,
            epochs: Vec::new(),
            size_bytes: self.log_bytes().unwrap_or(0).min(i32::MAX as u64) as u32,
            custom_metadata: None,
            state: SegmentState::CopyFinished,
            is_txn_index_empty: false,
        };
        let reader = BlockReader::open(storage, Arc::new(segment.clone())).await?;
        let mut last_offset = self.start_offset;
        while let Some(position) = reader.position_of(segment.end_offset) {
            let block = reader.load(position).await?;
            let batches = block.iter().flat_map(|block| Batches::new(&block.bytes).flatten());
            last_offset = batches.last().map_or(last_offset, |batch| batch.last_offset());
        }
        let epochs = SegmentIndexes::parse_epochs(&reader.stored.index(IndexKind::Epochs).await?);
        let epochs =
            epochs.ok_or_else(|| TieringError::corrupt(&reader.stored.key(), "its leader epochs are invalid"))?;
        let epochs = epoch_starts(&epochs);
        let first = epochs.partition_point(|entry| entry.start_offset <= self.start_offset);
        let within = |entry: &EpochStart| EpochStart {
            start_offset: entry.start_offset.max(self.start_offset),
            ..*entry
        };
        segment.epochs = epochs[first.saturating_sub(1)..].iter().map(within).collect();
        segment.end_offset = last_offset;
        Ok(segment)
    }
}

const RECORDED_KEY_ADVICE: &str =
    ". The segment's metadata records that key, so copy the .log and .indexes objects back";
const CONCURRENT_REQUESTS: usize = 16;
