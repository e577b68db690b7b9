//! File operations within one partition directory, whose path can change through a rename.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use klamm_io::{Clock, Disk, FileHandle, OpenMode, Random};

use crate::error::{DiskContext, Result};
use crate::file_name::{FileName, FileState};
use crate::log_config::LogConfig;
use crate::open_files::OpenFiles;
use crate::producer_count::ProducerCount;
use crate::removal::RemovalCounts;
use crate::segment::SegmentOptions;
use crate::tail_cache::TailCache;

/// The external dependencies of a log.
#[derive(Clone, Debug)]
pub struct LogEnv {
    pub disk: Arc<dyn Disk>,
    pub clock: Arc<dyn Clock>,
    pub random: Arc<dyn Random>,
    /// The open file cache, shared by all logs.
    pub files: Arc<OpenFiles>,
    pub removals: Arc<RemovalCounts>,
    pub tail_cache: Arc<TailCache>,
    pub producer_count: Arc<ProducerCount>,
}

impl LogEnv {
    /// Creates an environment with its own open files, counters and tail cache.
    pub fn new(disk: Arc<dyn Disk>, clock: Arc<dyn Clock>, random: Arc<dyn Random>) -> Self {
        Self {
            disk,
            clock,
            random,
            files: Arc::default(),
            removals: Arc::default(),
            tail_cache: Arc::default(),
            producer_count: Arc::default(),
        }
    }
}

/// A handle to a partition directory. Clones are cheap and keep the old path after a rename.
#[derive(Clone, Debug)]
pub(crate) struct PartitionDir {
    pub(crate) env: Arc<LogEnv>,
    pub(crate) path: Arc<Path>,
}

impl PartitionDir {
    pub(crate) fn file(&self, name: FileName) -> PathBuf {
        self.path.join(name.to_string())
    }

    pub(crate) fn open(&self, name: FileName, mode: OpenMode) -> Result<FileHandle> {
        let path = self.file(name);
        self.env
            .files
            .retry_if_out_of_descriptors(|| self.env.disk.open(&path, mode).disk("open", &path))
    }

    pub(crate) fn remove(&self, name: FileName) -> Result<()> {
        let path = self.file(name);
        match self.env.disk.remove_file(&path) {
            Err(e) if e.kind() == std::io::ErrorKind::NotFound => Ok(()),
            result => result.disk("remove", &path),
        }
    }

    /// Renames a file so that it has the suffix of `state`. Returns `false` if the file does not exist.
    pub(crate) fn change_state(&self, name: FileName, state: FileState) -> Result<bool> {
        self.rename(name, name.in_state(state))
    }

    /// Renames a file. Returns `false` if it does not exist.
    pub(crate) fn rename(&self, from: FileName, to: FileName) -> Result<bool> {
        let from = self.file(from);
        let to = self.file(to);
        match self.env.disk.rename(&from, &to) {
            Ok(()) => Ok(true),
            Err(e) if e.kind() == std::io::ErrorKind::NotFound => Ok(false),
            Err(e) => Err(e).disk("rename", &from),
        }
    }

    /// Writes a whole small file, without syncing it.
    pub(crate) fn overwrite(&self, path: &Path, bytes: &[u8]) -> Result<()> {
        let open = || self.env.disk.open(path, OpenMode::Create).disk("open", path);
        let file = self.env.files.retry_if_out_of_descriptors(open)?;
        file.set_len(0)
            .and_then(|()| file.write_all_at(bytes, 0))
            .disk("write", path)
    }

    pub(crate) fn sync(&self) -> Result<()> {
        self.env
            .files
            .retry_if_out_of_descriptors(|| self.env.disk.sync_dir(&self.path).disk("sync", &self.path))
    }

    /// Returns the options for a segment that is created or opened now.
    pub(crate) fn segment_options(&self, config: &LogConfig) -> SegmentOptions {
        SegmentOptions::new(config, self.env.random.next_u64(), self.env.clock.wall())
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the log directory that contains this directory.
    pub(crate) fn parent(&self) -> PathBuf {
        self.path.parent().map(Path::to_owned).unwrap_or_default()
    }
}
