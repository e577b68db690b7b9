//! Determines from `__remote_log_metadata` alone which topics are restored copies, for tools without access to the bucket.
//!
//! A restore records its segments with the broker ID -1. The first half of such a segment's ID is the first half of the source's
//! topic ID, and the second half is random. The record that starts the segment has a [`SourceLog`] as its custom metadata, which
//! the finishing record in the same batch replaces in every broker's catalog.

use std::collections::{BTreeMap, BTreeSet};

use klamm_client::Client;
use klamm_remote_metadata::RemoteSegment;
use klamm_types::Uuid;

use super::history::History;
use crate::error::Result;

/// A topic into which a restore has copied segments.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RestoredTopic {
    /// The offset after the restored records of each partition that has any.
    pub ends: BTreeMap<i32, i64>,
    pub sources: BTreeMap<i32, SourceLog>,
    last_segment: Uuid,
}

/// The version of a partition's log that a restore has copied. The copy itself has neither its leader epochs nor its alternatives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SourceLog {
    /// The leader epoch that the last copied offset had, or -1 if no segment was readable.
    pub last_epoch: i32,
    pub has_other_lineages: bool,
}

impl SourceLog {
    pub(super) fn encode(self) -> Vec<u8> {
        let mut bytes = vec![u8::from(self.has_other_lineages)];
        bytes.extend(self.last_epoch.to_be_bytes());
        bytes
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (flag, epoch) = bytes.split_first()?;
        Some(Self {
            last_epoch: i32::from_be_bytes(epoch.try_into().ok()?),
            has_other_lineages: *flag != 0,
        })
    }
}

impl RestoredTopic {
    /// Returns whether the segments were copied directly from the topic `source`. Klamm 0.2 did not record the source.
    pub fn is_copy_of(&self, source: Uuid) -> bool {
        copy_id(source, self.last_segment) == self.last_segment
    }

    pub(super) fn add(&mut self, segment: &RemoteSegment) {
        let end = self.ends.entry(segment.id.partition.partition.0).or_default();
        *end = segment.next_offset().0.max(*end);
        self.last_segment = segment.id.id;
        if let Some(source) = segment.custom_metadata.as_deref().and_then(SourceLog::decode) {
            let known = self.sources.entry(segment.id.partition.partition.0).or_insert(source);
            known.last_epoch = known.last_epoch.max(source.last_epoch);
        }
    }
}

/// Returns the restored topics by their new IDs, including unfinished and deleted ones. Reads the whole metadata topic.
pub async fn restored_topics(client: &Client) -> Result<BTreeMap<Uuid, RestoredTopic>> {
    let mut history = History::default();
    history.catch_up(client).await?;
    Ok(history.restored_topics)
}

/// Returns the topics of which a broker has uploaded a segment, which none does during a restore. Reads the whole metadata topic.
pub async fn uploaded_topics(client: &Client) -> Result<BTreeSet<Uuid>> {
    let mut history = History::default();
    history.catch_up(client).await?;
    Ok(history.uploaded_topics)
}

/// Returns the ID for a segment that is copied from the topic `source`.
pub(super) fn copy_id(source: Uuid, mut random: Uuid) -> Uuid {
    random.0[..8].copy_from_slice(&source.0[..8]);
    random
}
