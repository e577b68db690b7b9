//! Compares the segment files of replicas. It has its own parser, so that a bug in Klamm's parser cannot hide a difference.
//!
//! A batch has its base offset at byte 0, the length of the remainder at byte 8, and its last offset delta at byte 23.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use anyhow::Result;

/// Returns the concatenated segments of a partition directory.
pub(super) fn read_segments(directory: &Path) -> Result<Vec<u8>> {
    let mut segments = BTreeMap::new();
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        if path.extension().is_some_and(|extension| extension == "log") {
            segments.insert(path.clone(), fs::read(path)?);
        }
    }
    Ok(segments.into_values().collect::<Vec<_>>().concat())
}

/// Returns the first offset below `end` at which a log lacks a batch or differs from another log.
///
/// The comparison starts at the highest log start offset, because the share coordinator deletes old records. A history
/// writes too little for a segment to roll and be compacted.
pub(super) fn find_divergence(logs: &[Vec<u8>], end: i64) -> Option<i64> {
    let logs: Vec<_> = logs.iter().map(|bytes| index_batches(bytes)).collect();
    let starts = logs.iter().filter_map(|log| log.keys().next().copied());
    let mut offset = starts.max().unwrap_or(0);
    while offset < end {
        match logs.first().and_then(|log| log.get(&offset)) {
            Some(batch) if logs.iter().all(|log| log.get(&offset) == Some(batch)) => offset += batch.offset_count,
            _ => return Some(offset),
        }
    }
    None
}

#[derive(PartialEq)]
struct Batch<'a> {
    base_offset: i64,
    offset_count: i64,
    bytes: &'a [u8],
}

/// Returns the batches by base offset, up to the first incomplete batch.
fn index_batches(mut bytes: &[u8]) -> BTreeMap<i64, Batch<'_>> {
    let mut batches = BTreeMap::new();
    while let Some(batch) = parse_batch(bytes) {
        bytes = &bytes[batch.bytes.len()..];
        batches.insert(batch.base_offset, batch);
    }
    batches
}

fn parse_batch(bytes: &[u8]) -> Option<Batch<'_>> {
    let length = u32::from_be_bytes(*bytes.get(8..)?.first_chunk()?);
    let bytes = bytes.get(..12 + length as usize)?;
    Some(Batch {
        base_offset: i64::from_be_bytes(*bytes.first_chunk()?),
        offset_count: i64::from(u32::from_be_bytes(*bytes.get(23..)?.first_chunk()?)) + 1,
        bytes,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds a log with a batch of two records for each letter. A space omits the batch.
    fn log(contents: &str) -> Vec<u8> {
        let batches = (0..).zip(contents.bytes()).filter(|(_, content)| *content != b' ');
        let batches = batches.flat_map(|(index, content): (u8, u8)| {
            let mut batch = [0; 62];
            (batch[7], batch[11], batch[26], batch[61]) = (2 * index, 50, 1, content);
            batch
        });
        batches.collect()
    }

    #[test]
    fn diverging_replicas() {
        for (other, expected) in [
            ("abc", None),
            ("abcd", None),
            (" bc", None),
            ("axc", Some(2)),
            ("a c", Some(2)),
            ("ab", Some(4)),
            ("", Some(0)),
        ] {
            assert_eq!(find_divergence(&[log("abc"), log(other)], 6), expected, "{other}");
            assert_eq!(find_divergence(&[log(other), log("abc")], 6), expected, "{other}");
        }
    }
}
