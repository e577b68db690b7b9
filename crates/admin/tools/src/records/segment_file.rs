//! Reads the records of a segment file, such as a file of set-aside records, for `klamm produce --from-segment`.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use klamm_client::ProducerRecord;
use klamm_log::{DirName, FileName};
use klamm_records::control::ControlRecord;
use klamm_records::{Batch, DecompressionLimits};
use klamm_types::{Offset, ProducerId, TopicPartition};

use crate::dump_log::segment::SegmentReader;
use crate::failure::{Failure, bail, failure};
use crate::terminal::Terminal;

/// Whether to send records that the file alone does not prove to be valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Choice {
    Include,
    Omit,
}

pub(super) struct StoredRecord {
    pub(super) epoch: i32,
    pub(super) offset: i64,
    pub(super) record: ProducerRecord,
}

pub(super) struct SegmentFile {
    path: PathBuf,
    reader: SegmentReader,
    /// The offsets of the markers in the file, by producer, and whether each commits.
    markers: BTreeMap<(ProducerId, Offset), bool>,
    includes_undecided: bool,
    pub(super) omitted_count: u64,
}

impl SegmentFile {
    /// Verifies the whole file, so that a damaged one produces no record.
    pub(super) fn open(path: &Path, undecided: Option<Choice>, terminal: &Terminal<'_>) -> Result<Self, Failure> {
        let Some(mut reader) = SegmentReader::open(path, terminal).ok().filter(|reader| reader.end > 0) else {
            bail!(
                "No records were sent, because {} is missing, unreadable, empty or a pipe. Pass a regular file.",
                path.display()
            );
        };
        let mut markers = BTreeMap::new();
        let mut open_transactions = BTreeMap::new();
        let damaged = |position: u64, reason: &dyn Display| {
            failure!(
                "No records were sent, because {} is not a segment or is damaged at byte {position}: {reason}. To send the \
                 records before the damage, truncate a copy of the file to that size.",
                path.display()
            )
        };
        while reader.position < reader.end {
            let position = reader.position;
            let bytes = reader.next().ok().flatten().unwrap_or_default();
            let batch = Batch::parse(&bytes).map_err(|error| damaged(position, &error))?;
            let batch = batch.ok_or_else(|| damaged(position, &"there is no complete batch"))?;
            batch.verify_crc().map_err(|error| damaged(position, &error))?;
            if batch.is_control() {
                let mut records = batch
                    .records(&DecompressionLimits::default())
                    .map_err(|error| damaged(position, &error))?;
                let record = records.next_record().map_err(|error| damaged(position, &error))?;
                if let Some(Ok(ControlRecord::EndTransaction(marker))) = record.as_ref().map(ControlRecord::decode) {
                    markers.insert((batch.producer_id(), batch.base_offset()), marker.is_commit);
                    open_transactions.remove(&batch.producer_id());
                }
            } else if batch.is_transactional() {
                open_transactions
                    .entry(batch.producer_id())
                    .or_insert(batch.base_offset());
            }
        }
        if let Some(offset) = open_transactions.values().min().filter(|_| undecided.is_none()) {
            bail!(
                "No records were sent, because the transaction at offset {offset} has no commit or abort marker in the file. \
                 If the partition has a later file, concatenate the two. Otherwise, pass --undecided include or --undecided omit."
            );
        }
        reader.position = 0;
        Ok(Self {
            path: path.to_owned(),
            reader,
            markers,
            includes_undecided: undecided == Some(Choice::Include),
            omitted_count: 0,
        })
    }

    /// Returns the partition in the name of a set-aside file, or in that of a segment's directory.
    pub(super) fn partition(&self) -> Option<TopicPartition> {
        let name = self.path.file_name()?.to_str()?;
        if FileName::parse(name).is_some() {
            return Some(DirName::parse(self.path.parent()?.file_name()?.to_str()?)?.topic_partition);
        }
        let (topic, partition) = name.rsplitn(5, '.').nth(4)?.split_once('.')?.1.rsplit_once('-')?;
        Some(TopicPartition::new(topic, partition.parse().ok()?))
    }

    pub(super) fn rewind(&mut self) {
        self.reader.position = 0;
        self.omitted_count = 0;
    }

    /// Returns the records of the next batch, or `None` at the end of the file.
    pub(super) fn next_batch(&mut self, topic: &str) -> Result<Option<Vec<StoredRecord>>, Failure> {
        let Some(bytes) = self.reader.next()? else {
            return Ok(None);
        };
        let unreadable = |reason: &dyn Display| failure!("Cannot read a batch of {}: {reason}.", self.path.display());
        let Some(batch) = Batch::parse(&bytes).map_err(|error| unreadable(&error))? else {
            bail!("{} has changed while it was read.", self.path.display());
        };
        let mut found = Vec::new();
        let mut records = batch
            .records(&DecompressionLimits::default())
            .map_err(|error| unreadable(&error))?;
        while let Some(record) = records
            .next_record()
            .map_err(|error| unreadable(&error))?
            .filter(|_| !batch.is_control())
        {
            let copy = |bytes: Option<&[u8]>| bytes.map(Bytes::copy_from_slice);
            let headers = record
                .headers
                .iter()
                .map(|header| (Bytes::copy_from_slice(header.key), copy(header.value)));
            let copied = ProducerRecord {
                topic: topic.to_owned(),
                partition: None,
                timestamp: Some(record.timestamp.0).filter(|timestamp| *timestamp >= 0),
                key: copy(record.key),
                value: copy(record.value),
                headers: headers.collect(),
            };
            found.push(StoredRecord {
                epoch: batch.leader_epoch().0,
                offset: record.offset.0,
                record: copied,
            });
        }
        let producer = batch.producer_id();
        let marker = self
            .markers
            .range((producer, batch.base_offset())..=(producer, Offset(i64::MAX)))
            .next();
        if batch.is_transactional() && !marker.map_or(self.includes_undecided, |(_, is_commit)| *is_commit) {
            self.omitted_count += std::mem::take(&mut found).len() as u64;
        }
        Ok(Some(found))
    }
}
