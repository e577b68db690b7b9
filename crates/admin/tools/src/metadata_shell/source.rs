//! Loads the metadata from a snapshot, a metadata log segment, or the whole metadata log directory.

use std::fmt::Display;
use std::path::{Path, PathBuf};

use klamm_io::Disk;
use klamm_metadata::{MetadataImage, MetadataLoader};
use klamm_protocol::MetadataRecord;
use klamm_records::{Batch, Batches, DecompressionLimits};
use klamm_types::Offset;

use crate::terminal::Terminal;

pub(super) enum Source {
    File(String),
    Directory(String),
}

/// The metadata as of an offset.
#[derive(Default)]
pub(crate) struct Metadata {
    pub(super) image: MetadataImage,
    pub(super) provenance: Provenance,
}

/// The offset, epoch and time of the last applied batch. A snapshot file numbers its batches independently of the log, and
/// these snapshot-local offsets are shown, as in Kafka's tool.
#[derive(Clone, Copy)]
pub(super) struct Provenance {
    pub(super) offset: i64,
    pub(super) epoch: i32,
    pub(super) time_ms: i64,
}

impl Default for Provenance {
    fn default() -> Self {
        Self {
            offset: -1,
            epoch: -1,
            time_ms: -1,
        }
    }
}

pub(super) fn read(source: &Source, terminal: &mut Terminal<'_>) -> Result<Metadata, String> {
    let disk = terminal.io.disk.clone();
    match source {
        Source::File(path) => read_file(&*disk, Path::new(path)),
        Source::Directory(path) => {
            let (metadata, note) = read_directory(&*disk, Path::new(path))?;
            if let Some(note) = note {
                // Ignore a failure to print the note, because the metadata tree is usable even if standard error is closed.
                let _ = terminal.error_line(note);
            }
            Ok(metadata)
        }
    }
}

fn read_file(disk: &dyn Disk, path: &Path) -> Result<Metadata, String> {
    if !disk.exists(path).map_err(with_path(path))? {
        return Err(format!("java.nio.file.NoSuchFileException: {}", path.display()));
    }
    // In the usual layout, the log directory is two levels above the file.
    let directory = path.parent().and_then(Path::parent).unwrap_or(path);
    let lock = directory.join(".lock");
    let _lock = if disk.exists(&lock).map_err(with_path(&lock))? {
        Some(disk.lock(&lock).map_err(|_| {
            format!(
                "Unable to lock {}. Please ensure that no broker or controller process is using this directory before \
             proceeding.",
                directory.display()
            )
        })?)
    } else {
        None
    };
    let mut reader = Reader::default();
    match reader.read(&disk.read(path).map_err(with_path(path))?, Offset::ZERO)? {
        Some(reason) => Err(with_path(path)(reason)),
        None => Ok(reader.finish()),
    }
}

/// Loads a metadata log directory. Also returns a note for the user if the end of the log is unreadable. On a running node,
/// the cause may simply be a write in progress.
fn read_directory(disk: &dyn Disk, given: &Path) -> Result<(Metadata, Option<String>), String> {
    let nested = given.join("__cluster_metadata-0");
    let dir = if disk.exists(&nested).map_err(with_path(&nested))? {
        nested
    } else {
        given.to_owned()
    };
    let names: Vec<String> = disk
        .list(&dir)
        .map_err(with_path(&dir))?
        .into_iter()
        .map(|entry| entry.name)
        .collect();
    let latest = names.iter().filter_map(|name| snapshot_id(name)).max();
    let mut reader = Reader::default();
    let mut from = Offset::ZERO;
    if let Some((epoch, end)) = latest {
        let path = dir.join(format!("{end:020}-{epoch:010}.checkpoint"));
        if let Some(reason) = reader.read(&disk.read(&path).map_err(with_path(&path))?, Offset::ZERO)? {
            return Err(with_path(&path)(reason));
        }
        from = Offset(end);
        if end > 0 {
            reader.provenance.offset = end - 1;
        }
    }
    let mut segments: Vec<(i64, PathBuf)> = names
        .iter()
        .filter_map(|name| Some((name.strip_suffix(".log")?.parse().ok()?, dir.join(name))))
        .collect();
    segments.sort();
    if latest.is_none() && segments.is_empty() {
        return Err(format!("no metadata log found in {}", dir.display()));
    }
    for (_, path) in segments {
        let bytes = disk.read(&path).map_err(with_path(&path))?;
        if let Some(reason) = reader.read(&bytes, from)? {
            let end = reader.next_offset;
            let note = format!("{}: ignoring the log from offset {end}: {reason}", path.display());
            return Ok((reader.finish(), Some(note)));
        }
    }
    Ok((reader.finish(), None))
}

/// Parses the epoch and end offset from the file name of a complete snapshot.
fn snapshot_id(name: &str) -> Option<(i32, i64)> {
    let (offset, epoch) = name.strip_suffix(".checkpoint")?.split_once('-')?;
    let is_id = offset.len() == 20 && epoch.len() == 10;
    Some((epoch.parse().ok().filter(|_| is_id)?, offset.parse().ok()?))
}

struct Reader {
    loader: MetadataLoader,
    provenance: Provenance,
    next_offset: Offset,
}

impl Default for Reader {
    fn default() -> Self {
        Self {
            loader: MetadataLoader::new(MetadataImage::default()),
            provenance: Provenance::default(),
            next_offset: Offset::ZERO,
        }
    }
}

impl Reader {
    /// Replays the complete batches that end after offset `from`. If the replay stops before the end of `bytes`, returns
    /// the reason.
    fn read(&mut self, bytes: &[u8], from: Offset) -> Result<Option<String>, String> {
        let mut len = 0;
        for batch in Batches::new(bytes) {
            let batch = match batch {
                Ok(batch) => batch,
                Err(error) => return Ok(Some(error.to_string())),
            };
            if let Err(error) = batch.verify_crc() {
                return Ok(Some(error.to_string()));
            }
            len += batch.size_bytes();
            if batch.next_offset() > from {
                self.replay(&batch)?;
            }
        }
        // Trailing zeros are preallocated space. Any other remainder is an incomplete batch.
        let is_complete = bytes.get(len..).is_none_or(|rest| rest.iter().all(|byte| *byte == 0));
        Ok((!is_complete).then(|| "the last batch is incomplete".to_owned()))
    }

    fn replay(&mut self, batch: &Batch<'_>) -> Result<(), String> {
        self.next_offset = batch.next_offset();
        if batch.is_control() {
            return Ok(());
        }
        let unreadable =
            |offset: Offset, reason: &dyn Display| format!("cannot read the record at offset {offset}: {reason}");
        let limits = DecompressionLimits::default();
        let start = batch.base_offset();
        let mut records = batch.records(&limits).map_err(|e| unreadable(start, &e))?;
        while let Some(record) = records.next_record().map_err(|e| unreadable(start, &e))? {
            let value = record.value.unwrap_or_default();
            let (decoded, _) = MetadataRecord::decode(value).map_err(|e| unreadable(record.offset, &e))?;
            self.loader
                .replay(record.offset, &decoded)
                .map_err(|e| unreadable(record.offset, &e))?;
        }
        self.provenance = Provenance {
            offset: batch.last_offset().0,
            epoch: batch.leader_epoch().0,
            time_ms: batch.max_timestamp().0,
        };
        Ok(())
    }

    fn finish(self) -> Metadata {
        Metadata {
            image: self.loader.image().clone(),
            provenance: self.provenance,
        }
    }
}

fn with_path<E: Display>(path: &Path) -> impl Fn(E) -> String {
    let path = path.display().to_string();
    move |error| format!("{path}: {error}")
}
