//! The records of restores, which are side objects in the target cluster's bucket.
//!
//! ```text
//! <prefix>klamm-restores/<target topic ID>/<attempt>.intent                        JSON; written before the first copy
//!                                          <attempt>.skipped.<segment ID>.<offset> empty; the copy lacks this segment from the offset on
//!                                          <attempt>.done                          empty; all replicas have loaded the copy
//! ```
//! No object changes, and no write is conditional. A command writes its intent under a random name and then lists the directory,
//! so at most one of two concurrent commands sees only its own intent. A partially written intent is invalid and is ignored.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use futures_util::{StreamExt, TryStreamExt, stream};
use klamm_io::object_store::ObjectInfo;
use klamm_remote_metadata::EpochStart;
use klamm_types::{LeaderEpoch, Offset, PartitionId, Timestamp, TopicName, Uuid};
use serde_json::{Value, json};

use super::CONCURRENT_REQUESTS;
use crate::error::Result;
use crate::storage::SegmentStorage;

/// The work of one restore. A resumed restore follows it, however the source has changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Intent {
    pub(super) source_url: String,
    pub(super) source_name: TopicName,
    pub(super) source_id: Uuid,
    pub(super) target_name: TopicName,
    pub(super) partitions: BTreeMap<PartitionId, PartitionIntent>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct PartitionIntent {
    /// The number of the selected lineage, and the count of lineages that the source had.
    pub(super) lineage: usize,
    pub(super) lineage_count: usize,
    pub(super) parts: Vec<Part>,
    /// The uploads that the copy makes redundant.
    pub(super) covered: BTreeSet<Uuid>,
}

/// The offsets to copy from one segment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Part {
    pub(super) segment: Uuid,
    pub(super) offsets: Range<Offset>,
    /// The segment's leader epochs, which identify another upload of its records if it is deleted.
    pub(super) epochs: Vec<EpochStart>,
}

/// The objects about one target topic.
#[derive(Clone, Debug)]
pub(super) struct RestoreRecord {
    /// The attempt that owns the topic, or `None` if no intent is valid or several compete.
    pub(super) attempt: Option<Attempt>,
    pub(super) is_done: bool,
    pub(super) objects: Vec<ObjectInfo>,
}

#[derive(Clone, Debug)]
pub(super) struct Attempt {
    pub(super) target_id: Uuid,
    name: String,
    pub(super) intent: Intent,
    /// The time at which the intent was written, by the store's clock.
    pub(super) started: Timestamp,
    /// The first offset that the copy lacks of each corrupt segment.
    pub(super) skipped: BTreeMap<Uuid, Offset>,
}

/// Reads the records of all clusters that use the prefix, by target topic ID.
pub(super) async fn read_records(storage: &SegmentStorage) -> Result<BTreeMap<Uuid, RestoreRecord>> {
    let mut by_target: BTreeMap<Uuid, Vec<(String, ObjectInfo)>> = BTreeMap::new();
    for (path, object) in storage.list_side_objects(DIRECTORY).await? {
        if let Some((target, name)) = path.split_once('/')
            && let Ok(target) = target.parse()
        {
            by_target.entry(target).or_default().push((name.to_owned(), object));
        }
    }
    let mut reads = Vec::new();
    for (target, objects) in by_target {
        reads.push(async move {
            RestoreRecord::read(storage, target, objects)
                .await
                .map(|record| (target, record))
        });
    }
    stream::iter(reads).buffered(CONCURRENT_REQUESTS).try_collect().await
}

impl RestoreRecord {
    /// Stores the intent to restore into a topic. Returns `None` if another command has stored one.
    pub(super) async fn claim(
        storage: &SegmentStorage,
        target_id: Uuid,
        attempt: Uuid,
        intent: &Intent,
    ) -> Result<Option<Self>> {
        let directory = format!("{DIRECTORY}{target_id}/");
        let name = attempt.to_string();
        let key = storage
            .put_side_object(&format!("{directory}{name}.intent"), intent.encode())
            .await?;
        let record = Self::read(storage, target_id, storage.list_side_objects(&directory).await?).await?;
        if record.attempt.as_ref().is_some_and(|owner| owner.name == name) {
            return Ok(Some(record));
        }
        storage.delete_object(&key).await?;
        Ok(None)
    }

    async fn read(storage: &SegmentStorage, target_id: Uuid, objects: Vec<(String, ObjectInfo)>) -> Result<Self> {
        let done = objects.iter().find_map(|(name, _)| name.strip_suffix(".done"));
        let mut attempts = Vec::new();
        for (name, object) in &objects {
            if let Some(name) = name.strip_suffix(".intent")
                && done.is_none_or(|done| done == name)
                && let Some(bytes) = storage.get_object(&object.key).await?
                && let Some(intent) = Intent::decode(&bytes)
            {
                let skipped = objects.iter().filter_map(|(other, _)| {
                    let (segment, offset) = other.strip_prefix(name)?.strip_prefix(".skipped.")?.split_once('.')?;
                    Some((segment.parse().ok()?, Offset(offset.parse().ok()?)))
                });
                attempts.push(Attempt {
                    target_id,
                    name: name.to_owned(),
                    intent,
                    started: object.modified,
                    skipped: skipped.collect(),
                });
            }
        }
        Ok(Self {
            attempt: attempts.pop().filter(|_| attempts.is_empty()),
            is_done: done.is_some(),
            objects: objects.into_iter().map(|(_, object)| object).collect(),
        })
    }
}

impl Attempt {
    /// Returns whether the finished copy has all records of an upload.
    pub(super) fn covers(&self, partition: PartitionId, segment: Uuid) -> bool {
        let planned = self.intent.partitions.get(&partition);
        planned.is_some_and(|planned| planned.covered.contains(&segment)) && !self.skipped.contains_key(&segment)
    }

    pub(super) async fn record_skip(&self, storage: &SegmentStorage, segment: Uuid, offset: Offset) -> Result<()> {
        self.mark(storage, &format!("skipped.{segment}.{offset}")).await
    }

    pub(super) async fn record_done(&self, storage: &SegmentStorage) -> Result<()> {
        self.mark(storage, "done").await
    }

    async fn mark(&self, storage: &SegmentStorage, suffix: &str) -> Result<()> {
        let name = format!("{DIRECTORY}{}/{}.{suffix}", self.target_id, self.name);
        storage.put_side_object(&name, String::new()).await.map(drop)
    }
}

/// An entry point for fuzzing: decodes the record of a restore and encodes it again. Returns `None` if the input is invalid.
pub fn rewrite_restore_record(bytes: &[u8]) -> Option<Vec<u8>> {
    Intent::decode(bytes).map(|intent| intent.encode().into_bytes())
}

impl Intent {
    fn encode(&self) -> String {
        let part = |part: &Part| {
            let epochs: Vec<_> = part
                .epochs
                .iter()
                .map(|entry| (entry.epoch.0, entry.start_offset.0))
                .collect();
            json!([
                part.segment.to_string(),
                part.offsets.start.0,
                part.offsets.end.0,
                epochs
            ])
        };
        let partitions = self.partitions.iter().map(|(partition, planned)| {
            json!({
                "partition": partition.0,
                "lineage": planned.lineage,
                "lineageCount": planned.lineage_count,
                "parts": planned.parts.iter().map(part).collect::<Vec<_>>(),
                "covered": planned.covered.iter().map(Uuid::to_string).collect::<Vec<_>>(),
            })
        });
        let json = json!({
            "version": 1,
            "sourceUrl": self.source_url,
            "sourceTopic": self.source_name.as_str(),
            "sourceTopicId": self.source_id.to_string(),
            "targetTopic": self.target_name.as_str(),
            "partitions": partitions.collect::<Vec<_>>(),
        });
        json.to_string()
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let json: Value = serde_json::from_slice(bytes)
            .ok()
            .filter(|json: &Value| json["version"] == 1)?;
        let id = |json: &Value| json.as_str()?.parse::<Uuid>().ok();
        let epoch = |json: &Value| {
            Some(EpochStart {
                epoch: LeaderEpoch(json[0].as_i64()?.try_into().ok()?),
                start_offset: Offset(json[1].as_i64()?),
            })
        };
        let part = |json: &Value| {
            let epochs = json[3].as_array()?.iter().map(epoch).collect::<Option<_>>()?;
            let segment = id(&json[0])?;
            let offsets = Offset(json[1].as_i64()?)..Offset(json[2].as_i64()?);
            (Offset::ZERO..offsets.end).contains(&offsets.start).then_some(Part {
                segment,
                offsets,
                epochs,
            })
        };
        let partition = |json: &Value| {
            let planned = PartitionIntent {
                lineage: json["lineage"].as_u64()?.try_into().ok()?,
                lineage_count: json["lineageCount"].as_u64()?.try_into().ok()?,
                parts: json["parts"].as_array()?.iter().map(part).collect::<Option<_>>()?,
                covered: json["covered"].as_array()?.iter().map(id).collect::<Option<_>>()?,
            };
            let is_ordered = planned.parts.is_sorted_by(|a, b| a.offsets.end <= b.offsets.start);
            is_ordered.then_some((PartitionId(json["partition"].as_i64()?.try_into().ok()?), planned))
        };
        Some(Self {
            source_url: json["sourceUrl"].as_str()?.to_owned(),
            source_name: TopicName::new(json["sourceTopic"].as_str()?),
            source_id: id(&json["sourceTopicId"])?,
            target_name: TopicName::new(json["targetTopic"].as_str()?),
            partitions: json["partitions"]
                .as_array()?
                .iter()
                .map(partition)
                .collect::<Option<_>>()?,
        })
    }
}

const DIRECTORY: &str = "klamm-restores/";
