//! Translates the source's record batches into batches of the local log.
//!
//! Offsets, timestamps and records stay the same. A v2 batch gets the local leader epoch and a mapped producer ID, and is not
//! decompressed. Formats v0 and v1 have no epoch field and become v2. A control batch other than a transaction marker becomes
//! an empty batch, because Apache Kafka cannot append it.

use bytes::Bytes;
use klamm_records::control::{ControlError, ControlRecord, EndTransactionMarker};
use klamm_records::{
    Batch, BatchBuilder, BatchError, BatchMut, BatchSpec, Batches, Compression, CompressionType, DecompressionLimits,
    RecordError, TimestampType,
};
use klamm_types::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, Timestamp};

/// Moves the source's producer IDs out of the range that the destination allocates. The mapping composes along a chain of
/// mirrors, and the reverse mirror undoes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProducerIdMapping(i64);

#[derive(Clone, Copy, Debug)]
pub struct Translator {
    pub mapping: ProducerIdMapping,
    pub leader_epoch: LeaderEpoch,
}

/// The complete batches of a fetch response from the fetch offset on, as their headers describe them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FetchedBatches {
    pub bytes: Bytes,
    /// The start of the first batch, which may be before or after the fetch offset.
    pub first_offset: Offset,
    pub next_offset: Offset,
    /// Whether compaction may have removed a record between the fetch offset and `next_offset`.
    pub has_holes: bool,
    /// The source's leader epochs in order, each with its first offset in these batches.
    pub epochs: Vec<(LeaderEpoch, Offset)>,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidBatch {
    #[error(transparent)]
    Header(#[from] BatchError),
    #[error(transparent)]
    Records(#[from] RecordError),
    #[error(transparent)]
    Control(#[from] ControlError),
    #[error("offset {0} is out of order")]
    Offset(Offset),
}

impl ProducerIdMapping {
    /// Returns `None` if the two cluster IDs have the same tag, as they do for a mirror of the cluster itself.
    pub fn new(source_cluster_id: &str, destination_cluster_id: &str) -> Option<Self> {
        let mask = cluster_tag(source_cluster_id) ^ cluster_tag(destination_cluster_id);
        (mask != 0).then_some(Self(mask))
    }

    pub fn map(self, id: ProducerId) -> ProducerId {
        if id.0 < 0 { id } else { ProducerId(id.0 ^ self.0) }
    }

    /// Returns whether a producer ID in a local log was allocated by another cluster.
    pub fn is_foreign(id: ProducerId) -> bool {
        id.0 >> TAG_SHIFT > 0
    }
}

impl Translator {
    /// Verifies the checksum of `batch`, and appends its translation to `output`.
    pub fn translate(&self, batch: &Batch<'_>, output: &mut Vec<u8>) -> Result<(), InvalidBatch> {
        batch.verify_crc()?;
        if batch.magic() < 2 {
            output.extend(self.convert_legacy(batch)?);
        } else if batch.is_control() && !is_marker(batch)? {
            output.extend(self.empty_batch(batch.last_offset()));
        } else {
            let start = output.len();
            output.extend_from_slice(batch.bytes());
            let mut copy = BatchMut::parse(&mut output[start..])?.expect("the batch was copied completely");
            copy.set_leader_epoch(self.leader_epoch);
            copy.set_producer_id(self.mapping.map(batch.producer_id()));
        }
        Ok(())
    }

    /// Builds a batch without records that moves the log end offset past `offset`.
    pub fn empty_batch(&self, offset: Offset) -> Vec<u8> {
        let mut builder = BatchBuilder::new(spec(offset, self.leader_epoch));
        builder.set_last_offset(offset);
        builder.build()
    }

    fn convert_legacy(&self, batch: &Batch<'_>) -> Result<Vec<u8>, InvalidBatch> {
        let first = batch.first_offset();
        let last = batch.last_offset();
        check_offsets(first, last)?;
        let is_append_time = batch.timestamp_type() == TimestampType::LogAppendTime;
        let mut builder = BatchBuilder::new(BatchSpec {
            compression: Compression::with_default_level(batch.compression().unwrap_or(CompressionType::None)),
            log_append_time: is_append_time.then(|| batch.max_timestamp()),
            ..spec(first, self.leader_epoch)
        });
        let mut records = batch.records(&DecompressionLimits::default())?;
        while let Some(record) = records.next_record()? {
            if !(builder.next_offset()..=last).contains(&record.offset) {
                return Err(InvalidBatch::Offset(record.offset));
            }
            builder.push_record(&record);
        }
        builder.set_last_offset(last);
        Ok(builder.build())
    }
}

impl FetchedBatches {
    /// Reads the headers in `bytes`. Without a complete batch, both offsets of the result are `fetch_offset`.
    pub fn parse(bytes: &Bytes, fetch_offset: Offset) -> Result<Self, InvalidBatch> {
        let mut fetched = Self {
            bytes: Bytes::new(),
            first_offset: fetch_offset,
            next_offset: fetch_offset,
            has_holes: false,
            epochs: Vec::new(),
        };
        let mut start = 0;
        let mut end = 0;
        for batch in Batches::new(bytes) {
            let batch = batch?;
            let first = batch.first_offset();
            check_offsets(first, batch.last_offset())?;
            let is_first = start == end;
            end += batch.size_bytes();
            if is_first && batch.last_offset() < fetch_offset {
                start = end;
                continue;
            } else if is_first {
                fetched.first_offset = first;
            } else if first < fetched.next_offset {
                return Err(InvalidBatch::Offset(first));
            }
            // A v0 or v1 message does not store its number of records.
            let count = if batch.magic() < 2 { 1 } else { batch.records_count() };
            fetched.has_holes |= first > fetched.next_offset || i64::from(count) < batch.next_offset() - first;
            fetched.next_offset = batch.next_offset();
            let epoch = batch.leader_epoch();
            if epoch > fetched.epochs.last().map_or(LeaderEpoch::NONE, |(last, _)| *last) {
                fetched.epochs.push((epoch, first));
            }
        }
        fetched.bytes = bytes.slice(start..end);
        Ok(fetched)
    }
}

/// Builds the marker that aborts a mirrored transaction. It repeats the producer's last epochs, because higher ones would
/// fence the producer or its coordinator once a reverse mirror has copied the marker back.
pub fn abort_marker(
    (offset, leader_epoch): (Offset, LeaderEpoch),
    (producer_id, producer_epoch): (ProducerId, ProducerEpoch),
    coordinator_epoch: i32,
    timestamp: Timestamp,
) -> Vec<u8> {
    let mut builder = BatchBuilder::new(BatchSpec {
        producer_id,
        producer_epoch,
        is_transactional: true,
        is_control: true,
        ..spec(offset, leader_epoch)
    });
    let marker = ControlRecord::EndTransaction(EndTransactionMarker {
        is_commit: false,
        coordinator_epoch: coordinator_epoch.max(0),
    });
    builder
        .push_control(timestamp, &marker)
        .expect("a marker has only fields of a fixed size");
    builder.build()
}

fn spec(base_offset: Offset, leader_epoch: LeaderEpoch) -> BatchSpec {
    BatchSpec {
        base_offset,
        leader_epoch,
        ..BatchSpec::default()
    }
}

fn check_offsets(first: Offset, last: Offset) -> Result<(), InvalidBatch> {
    let is_valid = Offset::ZERO <= first && first <= last && last < OFFSET_MAX && last - first <= i64::from(i32::MAX);
    is_valid.then_some(()).ok_or(InvalidBatch::Offset(first))
}

/// Returns whether a control batch is a transaction marker, or the empty batch that compaction leaves of one.
fn is_marker(batch: &Batch<'_>) -> Result<bool, InvalidBatch> {
    let mut records = batch.records(&DecompressionLimits::default())?;
    let Some(record) = records.next_record()? else {
        return Ok(true);
    };
    // Other vendors reuse the type IDs of Kafka's quorum records, so only the value of a marker is decoded.
    let is_marker = matches!(record.key, Some([_, _, 0, 0 | 1, ..])) && batch.has_producer_id();
    if is_marker {
        ControlRecord::decode(&record)?;
    }
    Ok(is_marker)
}

/// Returns the 32-bit FNV-1a hash of a cluster ID, folded into bits 40 to 61. Stored logs depend on this function.
fn cluster_tag(cluster_id: &str) -> i64 {
    let step = |hash: u32, byte: u8| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193);
    let hash = cluster_id.bytes().fold(0x811c_9dc5, step);
    i64::from((hash ^ (hash >> TAG_BITS)) & ((1 << TAG_BITS) - 1)) << TAG_SHIFT
}

const TAG_BITS: u32 = 22;
const TAG_SHIFT: u32 = 40;
/// The checksum does not cover a batch's base offset. This limit keeps a corrupt one from overflowing.
const OFFSET_MAX: Offset = Offset(1 << 62);

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn translator() -> Translator {
        let mapping = ProducerIdMapping::new("a", "b").unwrap();
        Translator {
            mapping,
            leader_epoch: LeaderEpoch(1),
        }
    }

    /// Builds a compressed batch of producer 7 with one record per character, where `_` is a compacted record.
    pub(crate) fn batch(offset: i64, epoch: i32, values: &str) -> Vec<u8> {
        let mut builder = BatchBuilder::new(BatchSpec {
            producer_id: ProducerId(7),
            compression: Compression::Snappy,
            ..spec(Offset(offset), LeaderEpoch(epoch))
        });
        for value in values.bytes() {
            match value {
                b'_' => builder.set_last_offset(builder.next_offset()),
                _ => builder.push(Timestamp(5), None, Some(&[value])),
            }
        }
        builder.build()
    }

    pub(crate) fn translate(bytes: &[u8]) -> Result<Vec<u8>, InvalidBatch> {
        let mut output = Vec::new();
        translator().translate(&parse(bytes), &mut output).map(|()| output)
    }

    fn parse(bytes: &[u8]) -> Batch<'_> {
        Batch::parse(bytes).unwrap().unwrap()
    }

    #[test]
    fn the_mapping_is_fixed_composes_and_is_undone_by_the_reverse_mirror() {
        let map = |from, to, id| ProducerIdMapping::new(from, to).unwrap().map(id);
        let id = ProducerId(7);
        assert_eq!(cluster_tag("a"), 0x0c_2abc << 40);
        assert!(ProducerIdMapping::is_foreign(map("a", "b", id)) && !ProducerIdMapping::is_foreign(id));
        assert_eq!(map("b", "a", map("a", "b", id)), id);
        assert_eq!(map("b", "c", map("a", "b", id)), map("a", "c", id));
        assert_eq!(map("a", "b", ProducerId::NONE), ProducerId::NONE);
        assert_eq!(ProducerIdMapping::new("a", "a"), None);
    }

    #[test]
    fn only_the_epoch_and_the_producer_id_of_an_intact_batch_change() {
        let marker = abort_marker(
            (Offset(9), LeaderEpoch(50)),
            (ProducerId(7), ProducerEpoch(2)),
            3,
            Timestamp(5),
        );
        for mut source in [batch(9, 50, "a_c"), batch(9, 50, "__"), marker] {
            let copy = translate(&source).unwrap();
            assert_eq!(parse(&copy).verify_crc(), Ok(()));
            assert_eq!(parse(&copy).leader_epoch(), LeaderEpoch(1));
            assert_eq!(parse(&copy).producer_id(), translator().mapping.map(ProducerId(7)));
            for range in [0..12, 21..43, 51..source.len()] {
                assert_eq!(copy[range.clone()], source[range]);
            }
            source[30] ^= 1;
            assert!(matches!(
                translate(&source),
                Err(InvalidBatch::Header(BatchError::Crc { .. }))
            ));
        }
    }

    #[test]
    fn other_control_batches_become_empty() {
        for type_id in [2, 1000] {
            let records = [ControlRecord::Unknown { type_id }];
            let source = klamm_records::control::quorum_batch(Offset(9), LeaderEpoch(50), Timestamp(5), &records);
            let copy = translate(&source.unwrap()).unwrap();
            let copy = parse(&copy);
            assert_eq!(
                (copy.is_control(), copy.records_count(), copy.next_offset()),
                (false, 0, Offset(10))
            );
        }
    }

    #[test]
    fn a_v1_message_keeps_its_offset_and_timestamp() {
        let source =
            b"\0\0\0\0\0\0\0\x09\0\0\0\x17\xb5\xf0\xa1\x6d\x01\0\0\0\0\0\0\0\0\x05\xff\xff\xff\xff\0\0\0\x01\x78";
        let mut expected = BatchBuilder::new(spec(Offset(9), LeaderEpoch(1)));
        expected.push(Timestamp(5), None, Some(b"x"));
        assert_eq!(translate(source), Ok(expected.build()));
    }

    #[test]
    fn headers_show_offsets_holes_and_epochs() {
        let cases = [
            (vec![], Some((10, 10, false, 0))),
            (
                vec![batch(8, 1, "a"), batch(9, 2, "bc"), batch(11, 3, "d")],
                Some((9, 12, false, 2)),
            ),
            (
                vec![batch(10, 2, "a"), batch(11, 3, "b")[..62].to_vec()],
                Some((10, 11, false, 1)),
            ),
            (vec![batch(11, 2, "a")], Some((11, 12, true, 1))),
            (vec![batch(10, 2, "a_")], Some((10, 12, true, 1))),
            (vec![batch(10, 2, "ab"), batch(11, 2, "c")], None),
            (vec![batch(i64::MAX - 5, 2, "a")], None),
        ];
        for (batches, expected) in cases {
            let bytes = Bytes::from(batches.concat());
            let found = FetchedBatches::parse(&bytes, Offset(10)).ok();
            let found = found.map(|all| (all.first_offset.0, all.next_offset.0, all.has_holes, all.epochs.len()));
            assert_eq!(found, expected);
        }
    }
}
