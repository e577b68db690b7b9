//! Determines from a bucket alone which topics it has, and which segments form the log of each partition.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures_util::{StreamExt, stream};
use klamm_types::{Offset, PartitionId, TopicName, Uuid};

use super::CONCURRENT_REQUESTS;
use super::journal::{self, Intent, Part, PartitionIntent};
use super::lineages::{StoredLineage, Upload, find_lineages};
use super::restore::RestoreOptions;
use crate::error::{Result, TieringError};
use crate::storage::{SegmentObjects, SegmentStorage};

/// The uploads of one topic.
#[derive(Clone, Debug)]
pub struct StoredTopic {
    pub name: TopicName,
    pub id: Uuid,
    /// The topic from which a restore has copied this one.
    pub copy_of: Option<Uuid>,
    /// Whether that restore is unfinished.
    pub is_partial_copy: bool,
    pub(super) uploads: BTreeMap<Uuid, SegmentObjects>,
}

#[derive(Debug)]
pub struct TopicPlan {
    /// The partitions that have uploads. The topic may have had more.
    pub partitions: BTreeMap<PartitionId, PartitionPlan>,
}

#[derive(Debug, Default)]
pub struct PartitionPlan {
    /// The logs that the uploads form, the most recently uploaded first.
    pub lineages: Vec<StoredLineage>,
    /// The start offsets of the uploads whose manifest is corrupt.
    pub corrupt: Vec<(Offset, TieringError)>,
    /// The start offsets and IDs of the uploads without a manifest.
    unfinished: Vec<(Offset, Uuid)>,
}

/// The lineages that the operator has selected. They are numbered from 1.
#[derive(Clone, Debug, Default)]
pub struct LineageChoice {
    /// The lineage for all partitions that have several.
    pub default: Option<usize>,
    pub by_partition: BTreeMap<PartitionId, usize>,
}

/// Returns the topics that have a finished upload in a bucket, by name. A name occurs several times if its topic was recreated.
pub async fn list_topics(storage: &SegmentStorage) -> Result<Vec<StoredTopic>> {
    let mut topics: BTreeMap<(TopicName, Uuid), BTreeMap<Uuid, SegmentObjects>> = BTreeMap::new();
    for upload in storage.list().await? {
        let topic = (upload.id.topic.clone(), upload.id.partition.topic_id);
        topics.entry(topic).or_default().insert(upload.id.id, upload);
    }
    topics.retain(|_, uploads| uploads.values().any(|upload| upload.is_finished(storage)));
    let records = journal::read_records(storage).await?;
    let topics = topics.into_iter().map(|((name, id), uploads)| StoredTopic {
        name,
        id,
        copy_of: records
            .get(&id)
            .and_then(|record| Some(record.attempt.as_ref()?.intent.source_id)),
        is_partial_copy: records.get(&id).is_some_and(|record| !record.is_done),
        uploads,
    });
    Ok(topics.collect())
}

impl StoredTopic {
    /// Returns the source of a restore, for a bucket that no longer has it.
    pub(super) fn without_uploads(intent: &Intent) -> Self {
        Self {
            name: intent.source_name.clone(),
            id: intent.source_id,
            copy_of: None,
            is_partial_copy: false,
            uploads: BTreeMap::new(),
        }
    }

    pub fn has_uploads(&self) -> bool {
        !self.uploads.is_empty()
    }

    /// Reads the metadata of all uploads, and arranges those of each partition into logs.
    pub async fn plan(&self, storage: &Arc<SegmentStorage>) -> Result<TopicPlan> {
        let mut partitions: BTreeMap<PartitionId, PartitionPlan> = BTreeMap::new();
        let mut requests = Vec::new();
        for upload in self.uploads.values() {
            let planned = partitions.entry(upload.id.partition.partition).or_default();
            if upload.is_finished(storage) {
                requests.push(async move { (upload, upload.describe(storage).await) });
            } else {
                planned.unfinished.push((upload.start_offset, upload.id.id));
            }
        }
        let mut described = stream::iter(requests).buffered(CONCURRENT_REQUESTS);
        let mut readable: BTreeMap<PartitionId, Vec<Upload<'_>>> = BTreeMap::new();
        while let Some((upload, segment)) = described.next().await {
            let partition = upload.id.partition.partition;
            match segment {
                Ok(segment) => readable
                    .entry(partition)
                    .or_default()
                    .push(Upload::new(upload, segment)),
                Err(error @ TieringError::Corrupt { .. }) => partitions
                    .entry(partition)
                    .or_default()
                    .corrupt
                    .push((upload.start_offset, error)),
                Err(error) => return Err(error),
            }
        }
        for (partition, uploads) in readable {
            let planned = partitions.entry(partition).or_default();
            let mut unreadable: Vec<Offset> = planned.corrupt.iter().map(|(offset, _)| *offset).collect();
            unreadable.extend(planned.unfinished.iter().map(|(offset, _)| *offset));
            planned.lineages = find_lineages(storage, uploads, &unreadable).await?;
        }
        Ok(TopicPlan { partitions })
    }
}

impl TopicPlan {
    /// Selects the segments to copy. Fails if that requires a decision that `options` do not contain.
    pub(super) fn select(&self, options: &RestoreOptions) -> Result<BTreeMap<PartitionId, PartitionIntent>> {
        let counts = self
            .partitions
            .iter()
            .map(|(partition, planned)| (*partition, planned.lineages.len()));
        options.lineages.validate(&counts.collect())?;
        let selected = self
            .partitions
            .iter()
            .map(|(partition, planned)| Ok((*partition, planned.select(*partition, options)?)));
        selected.collect()
    }

    /// Returns the selected lineage of each partition that has several. Fails if a restore with `options` would be rejected.
    pub fn check(&self, options: &RestoreOptions) -> Result<Vec<(PartitionId, usize)>> {
        let selected = self.select(options)?.into_iter();
        let chosen = selected.filter(|(_, planned)| planned.lineage_count > 1);
        Ok(chosen
            .map(|(partition, planned)| (partition, planned.lineage))
            .collect())
    }
}

impl PartitionPlan {
    /// Returns the offsets that no lineage has and at which an upload without a manifest starts.
    pub fn incomplete_offsets(&self) -> BTreeSet<Offset> {
        let starts = self.unfinished.iter().map(|(offset, _)| *offset);
        starts
            .filter(|offset| !self.lineages.iter().any(|lineage| lineage.contains(*offset)))
            .collect()
    }

    fn select(&self, partition: PartitionId, options: &RestoreOptions) -> Result<PartitionIntent> {
        let lineage_count = self.lineages.len();
        let number = options
            .lineages
            .get(partition, lineage_count)
            .or((!self.has_conflict()).then_some(1));
        let number = number.ok_or_else(|| {
            TieringError::Config(format!(
                "The {lineage_count} lineages of partition {partition} conflict, as after a lost disk, an unclean election or a \
                 rollback to a backup. Select one with --lineage NUMBER. Lineage 1 was uploaded last."
            ))
        })?;
        let lineage = self.lineages.get(number - 1);
        let contains = |offset: Offset| lineage.is_some_and(|lineage| lineage.contains(offset));
        let gaps = lineage.map(StoredLineage::gaps).unwrap_or_default();
        let corrupt = self
            .corrupt
            .iter()
            .map(|(offset, _)| *offset)
            .filter(|offset| !contains(*offset));
        if let Some(offset) = gaps
            .iter()
            .map(|gap| gap.start)
            .chain(corrupt)
            .min()
            .filter(|_| !options.skips_corrupt)
        {
            return Err(TieringError::Config(format!(
                "The segment at offset {offset} of partition {partition} is missing or corrupt. {SKIP_ADVICE}"
            )));
        }
        // An upload that was retried, or that was in progress at the end, has no restorable records of its own.
        let end = lineage.map_or(Offset::ZERO, |lineage| lineage.offsets().end);
        let redundant = self
            .unfinished
            .iter()
            .filter(|(offset, _)| contains(*offset) || *offset == end);
        let covered = lineage
            .iter()
            .flat_map(|lineage| &lineage.covered)
            .chain(redundant.map(|(_, id)| id));
        let parts = lineage.iter().flat_map(|lineage| &lineage.parts).map(|part| Part {
            segment: part.segment.id.id,
            offsets: part.offsets.clone(),
            epochs: part.segment.epochs.clone(),
        });
        Ok(PartitionIntent {
            lineage: number,
            lineage_count,
            parts: parts.collect(),
            covered: covered.copied().collect(),
        })
    }

    /// Returns whether another lineage competes with the first. One that ends before the first starts has only deleted records.
    fn has_conflict(&self) -> bool {
        self.lineages
            .split_first()
            .is_some_and(|(first, others)| others.iter().any(|other| other.offsets().end > first.offsets().start))
    }
}

impl LineageChoice {
    /// Returns the number that is selected for a partition with `count` lineages.
    pub(super) fn get(&self, partition: PartitionId, count: usize) -> Option<usize> {
        self.by_partition
            .get(&partition)
            .copied()
            .or(self.default.filter(|_| count > 1))
    }

    /// Fails if a selected lineage does not exist. `counts` has the number of lineages of each partition.
    pub(super) fn validate(&self, counts: &BTreeMap<PartitionId, usize>) -> Result<()> {
        let is_default_unused = counts.values().all(|count| *count <= 1);
        for partition in counts.keys().chain(self.by_partition.keys()) {
            let count = counts.get(partition).copied().unwrap_or(0);
            let number = self
                .get(*partition, count)
                .or(self.default.filter(|_| is_default_unused && count > 0));
            if let Some(number) = number.filter(|number| !(1..=count).contains(number)) {
                return Err(TieringError::Config(format!(
                    "Partition {partition} has no lineage {number}. --lineage PARTITION:NUMBER selects one for a single partition."
                )));
            }
        }
        Ok(())
    }
}

pub(super) const SKIP_ADVICE: &str =
    "Put an intact copy into the bucket and run the command again, or add --skip-corrupt to restore the other offsets.";
