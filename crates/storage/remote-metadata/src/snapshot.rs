//! A snapshot of the catalog, with which a starting broker replays only the end of `__remote_log_metadata`.
//!
//! ```text
//! crc u32                        CRC-32C of everything after it
//! version i16                    1; a snapshot of version 0 lacks the two marked lists
//! topic ID                       of __remote_log_metadata
//! partitions i32, then for each  next offset i64, last leader epoch i32
//! discarded i32, then for each   segment ID (version 1)
//! deleted i32, then for each     topic ID, metadata offset i64 (version 1)
//! segments to the end            the body of a RemoteLogSegmentMetadataRecord, in any state
//! ```
//! A broker that cannot use the snapshot replays the whole topic.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use klamm_protocol::{Decoder, Encoder};
use klamm_types::{LeaderEpoch, Offset, Uuid};

use crate::record::{decode_segment, encode_segment};
use crate::{RecordError, RemoteSegment};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Snapshot {
    pub topic_id: Uuid,
    /// The position in each partition of the topic.
    pub positions: Vec<ReplayPosition>,
    pub segments: Vec<Arc<RemoteSegment>>,
    /// The IDs of the [discarded](crate::PartitionSegments::is_discarded) segments.
    pub discarded: BTreeSet<Uuid>,
    /// The topics with segments whose deletion the broker has seen, each with an offset of the cluster metadata that lacks it.
    pub deleted_topics: BTreeMap<Uuid, Offset>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplayPosition {
    pub next_offset: Offset,
    /// The leader epoch of the last record, with which a truncation of the topic is detected.
    pub last_epoch: LeaderEpoch,
}

impl ReplayPosition {
    pub const fn at(next_offset: Offset) -> Self {
        Self {
            next_offset,
            last_epoch: LeaderEpoch::NONE,
        }
    }
}

impl Snapshot {
    pub fn encode(&self) -> Vec<u8> {
        let mut e = Encoder::new();
        e.i32(0);
        e.i16(VERSION);
        e.uuid(self.topic_id);
        e.i32(self.positions.len() as i32);
        for position in &self.positions {
            e.i64(position.next_offset.0);
            e.i32(position.last_epoch.0);
        }
        e.i32(self.discarded.len() as i32);
        self.discarded.iter().for_each(|id| e.uuid(*id));
        e.i32(self.deleted_topics.len() as i32);
        for (id, offset) in &self.deleted_topics {
            e.uuid(*id);
            e.i64(offset.0);
        }
        self.segments.iter().for_each(|segment| encode_segment(&mut e, segment));
        let mut bytes = e.into_vec();
        let crc = crc_fast::crc32_iscsi(&bytes[CRC_BYTES..]);
        bytes[..CRC_BYTES].copy_from_slice(&crc.to_be_bytes());
        bytes
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, RecordError> {
        let d = &mut Decoder::new(bytes);
        if d.i32()? as u32 != crc_fast::crc32_iscsi(d.rest()) {
            return Err(RecordError::Invalid("the checksum does not match"));
        }
        let version = d.i16()?;
        if !(0..=VERSION).contains(&version) {
            return Err(RecordError::Invalid("unknown version"));
        }
        let topic_id = d.uuid()?;
        let positions = d.array(false, POSITION_BYTES, |d| {
            Ok(ReplayPosition {
                next_offset: Offset(d.i64()?),
                last_epoch: LeaderEpoch(d.i32()?),
            })
        })?;
        let mut discarded = BTreeSet::new();
        let mut deleted_topics = BTreeMap::new();
        if version >= 1 {
            for _ in 0..d.i32()? {
                discarded.insert(d.uuid()?);
            }
            for _ in 0..d.i32()? {
                deleted_topics.insert(d.uuid()?, Offset(d.i64()?));
            }
        }
        let mut segments = Vec::new();
        while d.remaining() > 0 {
            segments.push(Arc::new(decode_segment(d)?));
        }
        Ok(Self {
            topic_id,
            positions: positions.unwrap_or_default(),
            segments,
            discarded,
            deleted_topics,
        })
    }
}

const VERSION: i16 = 1;
const CRC_BYTES: usize = 4;
const POSITION_BYTES: usize = 12;
