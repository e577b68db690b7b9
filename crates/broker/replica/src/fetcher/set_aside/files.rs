//! Tracks the files of set-aside records in each log directory, limits their space, and deletes those that expire.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use klamm_config::keys;
use klamm_types::Timestamp;
use parking_lot::Mutex;

use super::GapFile;
use crate::context::BrokerContext;
use crate::directories::log_directories::LogDirectories;

#[derive(Debug)]
pub(crate) struct SetAsideFiles {
    context: Arc<BrokerContext>,
    directories: Arc<LogDirectories>,
    /// The files, including those that are being written.
    files: Mutex<BTreeMap<PathBuf, SetAsideFile>>,
    /// The log directories whose files are in `files`.
    scanned: Mutex<BTreeSet<PathBuf>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SetAsideKind {
    Committed,
    Unconfirmed,
    Uncommitted,
    Reconciled,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct SetAsideFile {
    kind: SetAsideKind,
    pub(super) bytes: u64,
    /// `None` while the file is being written.
    written_at: Option<Timestamp>,
}

impl SetAsideKind {
    pub(crate) const ALL: [Self; 4] = [Self::Committed, Self::Unconfirmed, Self::Uncommitted, Self::Reconciled];

    fn expires(self) -> bool {
        matches!(self, Self::Uncommitted | Self::Reconciled)
    }

    pub(crate) fn label(self) -> &'static str {
        match self {
            Self::Committed => "committed",
            Self::Unconfirmed => "unconfirmed",
            Self::Uncommitted => "uncommitted",
            Self::Reconciled => "reconciled",
        }
    }
}

impl SetAsideFiles {
    pub(super) fn new(context: &Arc<BrokerContext>, directories: &Arc<LogDirectories>) -> Self {
        Self {
            context: context.clone(),
            directories: directories.clone(),
            files: Mutex::default(),
            scanned: Mutex::default(),
        }
    }

    /// Finds the files of an earlier process, deletes the expired ones, and drops the entries of those that an operator has
    /// removed. Blocks on disk I/O.
    pub(super) fn refresh(&self) {
        let io = &self.context.io;
        let retention_ms = self.context.config().get(keys::KLAMM_SET_ASIDE_RETENTION_MS);
        for dir in self.responsive_dirs() {
            self.scan(dir);
            for (path, file) in self.files_in(dir) {
                let Some(written_at) = file.written_at else { continue };
                let is_expired = file.kind.expires() && io.clock.wall().ms_since(written_at) > retention_ms;
                if is_expired || io.disk.exists(&path).is_ok_and(|exists| !exists) {
                    self.remove(&path);
                }
            }
        }
    }

    /// Returns the files that were copied from a gap, except for those on a hung disk. Blocks on disk I/O.
    pub(crate) fn gap_files(&self) -> Vec<GapFile> {
        let mut found = Vec::new();
        for dir in self.responsive_dirs() {
            self.scan(dir);
            let paths = self.files_in(dir).into_iter().map(|(path, _)| path);
            found.extend(paths.filter_map(GapFile::parse));
        }
        found
    }

    fn responsive_dirs(&self) -> impl Iterator<Item = &Path> {
        self.directories
            .online()
            .filter(|directory| !directory.disk_guard().health().is_hung())
            .map(|directory| directory.log_dir().path())
    }

    pub(super) fn size_of(&self, path: &Path) -> Option<u64> {
        self.files.lock().get(path).map(|file| file.bytes)
    }

    pub(crate) fn bytes(&self, kind: SetAsideKind) -> u64 {
        self.files
            .lock()
            .values()
            .filter(|file| file.kind == kind)
            .map(|file| file.bytes)
            .sum()
    }

    /// Returns one clause for each log directory and kind of file.
    pub(crate) fn describe(&self) -> Vec<String> {
        let mut clauses = Vec::new();
        for dir in self
            .directories
            .all()
            .iter()
            .map(|directory| directory.log_dir().path())
        {
            let files = self.files_in(dir);
            for kind in SetAsideKind::ALL {
                let bytes: u64 = files
                    .iter()
                    .filter(|(_, file)| file.kind == kind)
                    .map(|(_, file)| file.bytes)
                    .sum();
                let advice = match kind {
                    SetAsideKind::Committed => "Read them with kafka-dump-log.sh, and then delete the files",
                    SetAsideKind::Unconfirmed => {
                        "They may have been committed. Check them with kafka-dump-log.sh, and then delete the files"
                    }
                    SetAsideKind::Uncommitted => "Only acks=1 can have acknowledged them. The files expire",
                    SetAsideKind::Reconciled => "They are usually deleted keys or aborted records. The files expire",
                };
                let label = kind.label();
                clauses.extend((bytes > 0).then(|| format!(
                    "has set aside {bytes} bytes of {label} records that their leaders may lack, in {}/*.{label}.log. {advice}",
                    dir.display()
                )));
            }
        }
        clauses
    }

    pub(super) fn bytes_max(&self) -> u64 {
        self.context
            .config()
            .get(keys::KLAMM_SET_ASIDE_MAX_BYTES)
            .unsigned_abs()
    }

    pub(super) fn files_in(&self, dir: &Path) -> Vec<(PathBuf, SetAsideFile)> {
        let files = self.files.lock();
        let own = files.iter().filter(|(path, _)| path.parent() == Some(dir));
        own.map(|(path, file)| (path.clone(), *file)).collect()
    }

    /// Lists a log directory once. A failed listing is repeated by the next call.
    pub(super) fn scan(&self, dir: &Path) {
        if self.scanned.lock().contains(dir) {
            return;
        }
        let Ok(entries) = self.context.io.disk.list(dir) else {
            return;
        };
        for entry in entries.into_iter().filter(|entry| !entry.is_dir) {
            let has_kind = |kind: &SetAsideKind| entry.name.ends_with(&format!(".{}.log", kind.label()));
            if let Some(kind) = SetAsideKind::ALL.into_iter().find(has_kind) {
                let written_at = Some(if entry.modified.0 < 0 {
                    self.context.io.clock.wall()
                } else {
                    entry.modified
                });
                let file = SetAsideFile {
                    kind,
                    bytes: entry.len,
                    written_at,
                };
                self.files.lock().entry(dir.join(&entry.name)).or_insert(file);
            }
        }
        self.scanned.lock().insert(dir.to_owned());
    }

    /// Deletes the oldest expiring files until `bytes` fit, and returns whether they do. Deletes none if that cannot help.
    pub(super) fn make_space(&self, dir: &Path, bytes: u64) -> bool {
        self.scan(dir);
        let bytes_max = self.bytes_max();
        let mut files = self.files_in(dir);
        let total = |files: &[(PathBuf, SetAsideFile)]| -> u64 {
            files.iter().map(|(_, file)| charge(file.bytes, bytes_max)).sum()
        };
        let mut excess = (total(&files) + bytes).saturating_sub(bytes_max);
        files.retain(|(_, file)| file.kind.expires() && file.written_at.is_some());
        if excess > 0 && total(&files) >= excess {
            files.sort_by_key(|(_, file)| file.written_at);
            for (path, file) in files {
                if excess > 0 && self.remove(&path) {
                    excess = excess.saturating_sub(charge(file.bytes, bytes_max));
                }
            }
        }
        excess == 0
    }

    pub(super) fn reserve(&self, path: &Path, kind: SetAsideKind, bytes: u64) -> bool {
        let bytes_max = self.bytes_max();
        let mut files = self.files.lock();
        let others = files
            .iter()
            .filter(|(other, _)| other.parent() == path.parent() && other.as_path() != path);
        let used_bytes: u64 = others.map(|(_, file)| charge(file.bytes, bytes_max)).sum();
        let fits = used_bytes + bytes <= bytes_max;
        if fits {
            files.insert(
                path.to_owned(),
                SetAsideFile {
                    kind,
                    bytes,
                    written_at: None,
                },
            );
        }
        fits
    }

    pub(super) fn finish(&self, path: &Path, is_written: bool) {
        if let Some(file) = self.files.lock().get_mut(path) {
            file.written_at = Some(self.context.io.clock.wall());
        }
        if !is_written {
            self.remove(path);
        }
    }

    /// Returns whether the file is gone.
    fn remove(&self, path: &Path) -> bool {
        match self.context.io.disk.remove_file(path) {
            Ok(()) => tracing::info!(path = %path.display(), "deleted a file of set-aside records"),
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => {
                tracing::warn!(path = %path.display(), %error, "cannot delete a file of set-aside records; check the disk");
                return false;
            }
        }
        self.files.lock().remove(path);
        true
    }
}

/// Returns the part of the limit that a file of this size uses.
pub(super) fn charge(bytes: u64, bytes_max: u64) -> u64 {
    bytes.max(bytes_max / FILES_MAX)
}

/// The maximum number of files per log directory, which holds because each file counts as at least its share of the space.
const FILES_MAX: u64 = 16_384;
