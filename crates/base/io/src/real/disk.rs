//! The real file system.

use std::fs;
use std::io::{self, ErrorKind, IoSlice, Read, Write};
use std::ops::Range;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use klamm_types::Timestamp;
use rustix::buffer::spare_capacity;
use rustix::process::{Resource, Rlimit};

use super::exhaustion::LogExhaustion;
use crate::blocking::assert_may_use_disk;
use crate::disk::check_size;
use crate::disk_threads::debug_assert_may_sync;
use crate::{DirEntry, Disk, DiskSpace, File, FileHandle, Lock, OpenMode, platform};

#[derive(Debug, Default)]
pub struct RealDisk;

#[derive(Debug)]
struct RealFile(fs::File);

impl Disk for RealDisk {
    fn canonical(&self, path: &Path) -> io::Result<std::path::PathBuf> {
        std::fs::canonicalize(path)
    }

    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<FileHandle> {
        assert_may_use_disk();
        let mut options = fs::OpenOptions::new();
        options.read(true).write(mode != OpenMode::Read);
        match mode {
            OpenMode::Read | OpenMode::ReadWrite => {}
            OpenMode::Create => {
                options.create(true).mode(inherited_mode(path));
            }
            OpenMode::CreatePrivate => {
                options.create(true).mode(READ_WRITE & !OTHER_USERS);
            }
            OpenMode::CreateNew => {
                options.create_new(true).mode(inherited_mode(path));
            }
        }
        Ok(Arc::new(RealFile(options.open(path).log_exhaustion()?)))
    }

    /// Reads until EOF instead of using the file length, because a pipe (from shell process substitution) has no length.
    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        assert_may_use_disk();
        fs::read(path).log_exhaustion()
    }

    fn read_small(&self, path: &Path, bytes_max: usize) -> io::Result<Vec<u8>> {
        // Check the file type before opening the file, because opening a pipe blocks until the pipe has a writer.
        if !fs::metadata(path)?.is_file() {
            return Err(io::Error::new(ErrorKind::InvalidInput, "not a regular file"));
        }
        let mut bytes = Vec::new();
        let limit = u64::try_from(bytes_max).unwrap_or(u64::MAX).saturating_add(1);
        // Read until EOF instead of using the file length, because some kernel files report no length.
        fs::File::open(path)
            .log_exhaustion()?
            .take(limit)
            .read_to_end(&mut bytes)?;
        check_size(bytes, bytes_max)
    }

    /// Appends with `O_APPEND`, so that two nodes that write to the same file do not overwrite each other.
    fn append(&self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        let mut options = fs::OpenOptions::new();
        options.append(true).create(true).mode(OWNER_ONLY);
        let mut file = options.open(path).log_exhaustion()?;
        let end = file.metadata()?.len();
        file.write_all(bytes).log_exhaustion().inspect_err(|_| {
            let _ = file.set_len(end);
        })
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<DirEntry>> {
        assert_may_use_disk();
        let mut entries = Vec::new();
        for entry in fs::read_dir(dir).log_exhaustion()? {
            let entry = entry?;
            // The file may have been removed since it was listed.
            let metadata = match file_metadata(&entry) {
                Ok(found) => found,
                Err(e) if e.kind() == ErrorKind::NotFound => continue,
                Err(e) => return Err(e),
            };
            // Skip a name that is not valid UTF-8. Kafka writes only ASCII names, so the file belongs to another program.
            let Ok(name) = entry.file_name().into_string() else {
                continue;
            };
            let file = metadata.filter(|metadata| !metadata.is_dir());
            entries.push(DirEntry {
                name,
                is_dir: file.is_none(),
                len: file.as_ref().map_or(0, fs::Metadata::len),
                modified: file.as_ref().map_or(Timestamp::NONE, modified),
            });
        }
        entries.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(entries)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        assert_may_use_disk();
        fs::exists(path)
    }

    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        assert_may_use_disk();
        fs::create_dir_all(dir).log_exhaustion()
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        assert_may_use_disk();
        fs::rename(from, to)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        assert_may_use_disk();
        fs::remove_file(path)
    }

    fn remove_dir_all(&self, dir: &Path) -> io::Result<()> {
        assert_may_use_disk();
        fs::remove_dir_all(dir)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        debug_assert_may_sync();
        fs::File::open(dir).log_exhaustion()?.sync_all()
    }

    fn sync_file_system(&self, dir: &Path) -> io::Result<()> {
        debug_assert_may_sync();
        platform::sync_file_system(&fs::File::open(dir).log_exhaustion()?)
    }

    fn space(&self, dir: &Path) -> io::Result<DiskSpace> {
        assert_may_use_disk();
        let stat = rustix::fs::statvfs(dir)?;
        Ok(DiskSpace {
            total: stat.f_blocks.saturating_mul(stat.f_frsize),
            usable: stat.f_bavail.saturating_mul(stat.f_frsize),
        })
    }

    fn deny_other_users(&self, path: &Path) -> io::Result<()> {
        assert_may_use_disk();
        let mode = fs::metadata(path)?.mode();
        if mode & OTHER_USERS == 0 {
            return Ok(());
        }
        fs::set_permissions(path, fs::Permissions::from_mode(mode & !OTHER_USERS))
    }

    fn open_files_max(&self) -> usize {
        let limit = rustix::process::getrlimit(Resource::Nofile).current;
        limit.map_or(usize::MAX, |limit| usize::try_from(limit).unwrap_or(usize::MAX))
    }

    fn dirty_bytes_max(&self) -> u64 {
        platform::dirty_bytes_max()
    }

    fn lock(&self, path: &Path) -> io::Result<Lock> {
        let file = fs::OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .open(path)?;
        platform::lock_whole_file(&file)?;
        Ok(Box::new(file))
    }
}

impl File for RealFile {
    fn read_at(&self, buf: &mut [u8], position: u64) -> io::Result<usize> {
        assert_may_use_disk();
        self.0.read_at(buf, position)
    }

    fn read_to_vec(&self, position: u64, len: usize) -> io::Result<Vec<u8>> {
        assert_may_use_disk();
        let mut bytes: Vec<u8> = Vec::with_capacity(len);
        while bytes.len() < len {
            let next = position + bytes.len() as u64;
            match rustix::io::pread(&self.0, spare_capacity(&mut bytes), next) {
                Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
                Ok(_) | Err(rustix::io::Errno::INTR) => {}
                Err(error) => return Err(error.into()),
            }
        }
        // A vector may have more capacity than was requested.
        bytes.truncate(len);
        Ok(bytes)
    }

    fn write_all_at(&self, bytes: &[u8], position: u64) -> io::Result<()> {
        assert_may_use_disk();
        self.0.write_all_at(bytes, position).log_exhaustion()
    }

    fn write_all_pieces_at(&self, pieces: &[&[u8]], mut position: u64) -> io::Result<()> {
        for pieces in pieces.chunks(PIECES_MAX) {
            // A write of only empty pieces would return 0, like a write that makes no progress.
            let pieces = pieces.iter().filter(|piece| !piece.is_empty());
            let mut slices: Vec<IoSlice<'_>> = pieces.map(|piece| IoSlice::new(piece)).collect();
            let mut remaining = slices.as_mut_slice();
            while !remaining.is_empty() {
                match rustix::io::pwritev(&self.0, remaining, position) {
                    Ok(0) => return Err(ErrorKind::WriteZero.into()),
                    Ok(written) => {
                        IoSlice::advance_slices(&mut remaining, written);
                        position += written as u64;
                    }
                    Err(rustix::io::Errno::INTR) => {}
                    Err(e) => return Err(io::Error::from(e)).log_exhaustion(),
                }
            }
        }
        Ok(())
    }

    fn allocate(&self, range: Range<u64>) -> io::Result<()> {
        assert_may_use_disk();
        platform::allocate(&self.0, range)
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.len())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        assert_may_use_disk();
        self.0.set_len(len).log_exhaustion()
    }

    fn set_modified(&self, at: Timestamp) -> io::Result<()> {
        let since = Duration::from_millis(u64::try_from(at.0).unwrap_or(0));
        self.0.set_modified(SystemTime::UNIX_EPOCH + since)
    }

    fn sync_data(&self) -> io::Result<()> {
        debug_assert_may_sync();
        self.0.sync_data()
    }

    fn sync_all(&self) -> io::Result<()> {
        debug_assert_may_sync();
        self.0.sync_all()
    }

    fn start_writeback(&self, range: Range<u64>) {
        platform::start_writeback(&self.0, range);
    }

    fn wait_for_writeback(&self, range: Range<u64>) -> io::Result<()> {
        platform::wait_for_writeback(&self.0, range)
    }

    fn is_cached(&self, range: Range<u64>) -> bool {
        platform::is_cached(&self.0, range)
    }

    fn will_need(&self, range: Range<u64>) {
        platform::will_need(&self.0, range);
    }

    fn advise_sequential(&self) {
        platform::advise_sequential(&self.0);
    }

    fn dont_need(&self, range: Range<u64>) {
        platform::dont_need(&self.0, range);
    }

    fn file_descriptor(&self) -> Option<BorrowedFd<'_>> {
        Some(self.0.as_fd())
    }
}

/// Raises the soft limit on open files as far as possible and returns it. The default soft limit is low for the sake of
/// programs that use `select`.
pub fn raise_open_files_limit() -> io::Result<usize> {
    let limit = rustix::process::getrlimit(Resource::Nofile);
    let highest = platform::highest_open_files_limit(limit);
    if limit.current != highest {
        let raised = Rlimit {
            current: highest,
            ..limit
        };
        rustix::process::setrlimit(Resource::Nofile, raised)?;
    }
    Ok(RealDisk.open_files_max())
}

/// Returns the mode of a new file before the umask applies. The file denies other users if its directory does.
fn inherited_mode(path: &Path) -> u32 {
    let directory = path.parent().and_then(|directory| fs::metadata(directory).ok());
    if directory.is_some_and(|directory| directory.mode() & OTHER_USERS == 0) {
        READ_WRITE & !OTHER_USERS
    } else {
        READ_WRITE
    }
}

/// Returns the metadata of a directory entry, following symbolic links as Kafka does. Returns `None` for a subdirectory, to
/// save a system call.
fn file_metadata(entry: &fs::DirEntry) -> io::Result<Option<fs::Metadata>> {
    let kind = entry.file_type()?;
    if kind.is_dir() {
        return Ok(None);
    }
    let metadata = if kind.is_symlink() {
        fs::metadata(entry.path())?
    } else {
        entry.metadata()?
    };
    Ok(Some(metadata))
}

fn modified(file: &fs::Metadata) -> Timestamp {
    Timestamp(
        file.mtime()
            .saturating_mul(1000)
            .saturating_add(file.mtime_nsec() / 1_000_000),
    )
}

/// Read and write permission for all users.
const READ_WRITE: u32 = 0o666;
/// The permissions of the users who are neither the owner nor in the group.
const OTHER_USERS: u32 = 0o007;
/// Read and write permission for the owner only.
const OWNER_ONLY: u32 = 0o600;
/// The maximum number of slices per `pwritev` call on Linux and macOS.
const PIECES_MAX: usize = 1024;
