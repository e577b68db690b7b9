//! Tracks the files of set-aside records in each log directory, and limits their space.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use klamm_config::keys;
use klamm_types::Timestamp;
use parking_lot::Mutex;

use super::SetAsideKind;
use super::file_name::SetAsideName;
use crate::context::BrokerContext;

#[derive(Debug)]
pub(crate) struct SetAsideFiles {
    context: Arc<BrokerContext>,
    /// The files, including those that are being written.
    files: Mutex<BTreeMap<PathBuf, SetAsideFile>>,
    /// The log directories whose files are in `files`.
    scanned: Mutex<BTreeSet<PathBuf>>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct SetAsideFile {
    pub(super) name: SetAsideName,
    pub(super) bytes: u64,
    /// `None` while the file is being written.
    pub(super) written_at: Option<Timestamp>,
}

impl SetAsideFiles {
    pub(super) fn new(context: &Arc<BrokerContext>) -> Self {
        Self {
            context: context.clone(),
            files: Mutex::default(),
            scanned: Mutex::default(),
        }
    }

    pub(crate) fn bytes(&self, kind: SetAsideKind) -> u64 {
        let files = self.files.lock();
        files
            .values()
            .filter(|file| file.name.kind == kind)
            .map(|file| file.bytes)
            .sum()
    }

    fn bytes_max(&self) -> u64 {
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

    /// Lists a log directory once. A failed listing is repeated by the next call. Blocks on disk I/O.
    pub(super) fn scan(&self, dir: &Path) {
        if self.scanned.lock().contains(dir) {
            return;
        }
        let Ok(entries) = self.context.io.disk.list(dir) else {
            return;
        };
        for entry in entries.into_iter().filter(|entry| !entry.is_dir) {
            if let Some(name) = SetAsideName::parse(&entry.name) {
                let now = self.context.io.clock.wall();
                let file = SetAsideFile {
                    name,
                    bytes: entry.len,
                    written_at: Some(if entry.modified.0 < 0 { now } else { entry.modified }),
                };
                self.files.lock().entry(dir.join(&entry.name)).or_insert(file);
            }
        }
        self.scanned.lock().insert(dir.to_owned());
    }

    /// Reserves space for a file, and returns whether it fits. Call [`Self::finish`] next. The oldest files without committed
    /// records are deleted if that makes it fit. Blocks on disk I/O.
    pub(super) fn reserve(&self, path: &Path, name: SetAsideName, bytes: u64) -> bool {
        let Some(dir) = path.parent() else { return false };
        self.scan(dir);
        let bytes_max = self.bytes_max();
        let charge = |file: &SetAsideFile| file.bytes.max(bytes_max / FILES_MAX);
        let new = SetAsideFile {
            name,
            bytes,
            written_at: None,
        };
        let mut files = self.files.lock();
        // The file of an interrupted attempt is overwritten.
        let others = files
            .iter()
            .filter(|(other, _)| other.parent() == Some(dir) && other.as_path() != path);
        let mut needed_bytes = charge(&new) + others.clone().map(|(_, file)| charge(file)).sum::<u64>();
        let mut evictable = Vec::from_iter(others.filter(|(_, file)| !file.name.kind.may_be_committed()));
        evictable.sort_by_key(|(_, file)| file.written_at);
        let mut evicted = Vec::new();
        for (other, file) in evictable {
            if needed_bytes > bytes_max && file.written_at.is_some() {
                needed_bytes -= charge(file);
                evicted.push(other.clone());
            }
        }
        if needed_bytes > bytes_max {
            return false;
        }
        files.insert(path.to_owned(), new);
        drop(files);
        evicted.iter().for_each(|other| self.remove(other));
        true
    }

    pub(super) fn finish(&self, path: &Path, is_written: bool) {
        if let Some(file) = self.files.lock().get_mut(path) {
            file.written_at = Some(self.context.io.clock.wall());
        }
        if !is_written {
            self.remove(path);
        }
    }

    /// Blocks on disk I/O.
    pub(super) fn remove(&self, path: &Path) {
        match self.context.io.disk.remove_file(path) {
            Ok(()) => tracing::info!(path = %path.display(), "deleted a file of set-aside records"),
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => {
                tracing::warn!(path = %path.display(), %error, "cannot delete a file of set-aside records; check the disk");
                return;
            }
        }
        self.files.lock().remove(path);
    }
}

/// The maximum number of files per log directory, which holds because each file counts as at least its share of the space.
const FILES_MAX: u64 = 16_384;
