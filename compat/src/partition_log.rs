//! Compares the logs of one partition on several nodes byte by byte.

use std::collections::BTreeMap;
use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use klamm_protocol::MetadataRecord;
use klamm_records::{Batch, Batches, DecompressionLimits};

/// Batches by base offset.
pub(crate) type PartitionLog = BTreeMap<i64, Vec<u8>>;

/// Reads the batches that have an offset in the range from a partition's directory.
pub(crate) fn read(directory: &Path, Range { start, end }: Range<i64>) -> Result<PartitionLog> {
    let mut batches = BTreeMap::new();
    let mut next = None;
    for segment in list_files(directory, &["log"])? {
        let bytes = fs::read(&segment)?;
        for batch in Batches::new(&bytes) {
            if next >= Some(end) {
                // Stop reading here, because a killed node may have left a partial batch after `end`.
                break;
            }
            let batch = batch.with_context(|| format!("{} after {next:?}", segment.display()))?;
            let base = batch.header().base_offset().0;
            ensure!(
                next.is_none_or(|next| next == base),
                "{}: a batch at offset {base} after {next:?}",
                segment.display()
            );
            next = Some(batch.header().next_offset().0);
            if base < end && next > Some(start) {
                batch
                    .verify_crc()
                    .with_context(|| format!("the batch at offset {base}"))?;
                batches.insert(base, batch.bytes().to_vec());
            }
        }
    }
    let found = next.unwrap_or_default();
    ensure!(found >= end, "{} ends at {found}, below {end}", directory.display());
    Ok(batches)
}

/// Returns the files with one of the extensions, sorted by name and thus by base offset.
pub(crate) fn list_files(directory: &Path, extensions: &[&str]) -> Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(directory).with_context(|| format!("list {}", directory.display()))? {
        files.push(entry?.path());
    }
    files.retain(|path| {
        path.extension()
            .is_some_and(|own| extensions.iter().any(|it| own == *it))
    });
    files.sort();
    Ok(files)
}

/// Fails at the first batch that differs between the logs. Each log is paired with the name of its node.
pub(crate) fn compare(logs: &[(String, PartitionLog)]) -> Result<()> {
    let [(first_owner, first), others @ ..] = logs else {
        return Ok(());
    };
    for (owner, log) in others {
        for (offset, batch) in first {
            let other = log.get(offset);
            ensure!(
                other == Some(batch),
                "the batch at offset {offset} differs: {} of {first_owner}, {} of {owner}",
                hex(Some(batch)),
                hex(other)
            );
        }
        ensure!(log.len() == first.len(), "{owner} has batches that {first_owner} lacks");
    }
    Ok(())
}

fn hex(bytes: Option<&Vec<u8>>) -> String {
    match bytes {
        Some(bytes) => bytes.iter().map(|byte| format!("{byte:02x}")).collect(),
        None => "none".to_owned(),
    }
}

/// Decodes batches of the metadata log, and returns each record with its timestamp in milliseconds.
pub(crate) fn metadata_records(batches: impl Iterator<Item = impl AsRef<[u8]>>) -> Result<Vec<(i64, MetadataRecord)>> {
    let mut decoded = Vec::new();
    for bytes in batches {
        let batch = Batch::parse(bytes.as_ref())?.context("incomplete batch")?;
        if batch.header().is_control() {
            continue;
        }
        let mut records = batch.records(&DecompressionLimits::default())?;
        while let Some(record) = records.next_record()? {
            let value = record.value.context("a metadata record has no value")?;
            decoded.push((record.timestamp.0, MetadataRecord::decode(value)?.0));
        }
    }
    Ok(decoded)
}
