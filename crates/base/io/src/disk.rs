//! The disk interface for the log: positional reads and writes, and explicit syncs.
//!
//! Syncing a file and syncing its directory are separate calls, because a power loss affects contents and names
//! differently. Positions and lengths are in bytes.

use std::fmt::Debug;
use std::io;
use std::ops::Range;
use std::os::fd::BorrowedFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use klamm_types::Timestamp;

pub type FileHandle = Arc<dyn File>;

/// An exclusive lock on a file, held until dropped.
pub type Lock = Box<dyn Send + Sync>;

/// A file system.
pub trait Disk: Send + Sync + Debug {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<FileHandle>;
    /// Lists a directory, sorted by name so that callers behave deterministically.
    fn list(&self, dir: &Path) -> io::Result<Vec<DirEntry>>;
    fn exists(&self, path: &Path) -> io::Result<bool>;
    fn create_dir_all(&self, dir: &Path) -> io::Result<()>;
    /// Renames `from` to `to`, replacing `to` if it exists. Atomic, but durable only after `sync_dir` on the parent.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    fn remove_file(&self, path: &Path) -> io::Result<()>;
    fn remove_dir_all(&self, dir: &Path) -> io::Result<()>;
    /// Makes creations, renames and removals in `dir` durable.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;
    /// Writes back everything on the file system that holds `dir`, which is much faster than syncing thousands of files one
    /// by one. Success does not prove durability: `syncfs` reports no write error before Linux 5.8, or on a suspended ZFS
    /// pool, and the portable platform variant omits the call. Sync each file afterwards to confirm it.
    fn sync_file_system(&self, dir: &Path) -> io::Result<()>;
    fn space(&self, dir: &Path) -> io::Result<DiskSpace>;
    /// Returns the maximum number of files and sockets that this process may have open.
    fn open_files_max(&self) -> usize;
    /// Returns how many dirty bytes the page cache may hold before the kernel starts writing them back. At half as much
    /// again, the kernel blocks every thread that writes.
    fn dirty_bytes_max(&self) -> u64;
    /// Creates the file if needed and locks it against every other process, including a JVM. Fails with
    /// `ErrorKind::WouldBlock` if another process holds the lock.
    fn lock(&self, path: &Path) -> io::Result<Lock>;

    /// Removes the permissions of the users who are neither the owner of `path` nor in its group. The files that
    /// [`Disk::open`] later creates in such a directory deny those users too.
    fn deny_other_users(&self, _path: &Path) -> io::Result<()> {
        Ok(())
    }

    /// Returns whether a call under `dir` counts as not having returned. The simulator's only thread cannot block in a call.
    fn simulates_hang(&self, _dir: &Path) -> bool {
        false
    }

    /// Returns the absolute path, or `path` unchanged if there is no working directory.
    fn absolute(&self, path: &Path) -> PathBuf {
        std::path::absolute(path).unwrap_or_else(|_| path.to_owned())
    }

    /// Returns the absolute path with all symbolic links resolved. The default implementation is for disks that have no
    /// symbolic links.
    fn canonical(&self, path: &Path) -> io::Result<PathBuf> {
        Ok(self.absolute(path))
    }

    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        let file = self.open(path, OpenMode::Read)?;
        let mut bytes = vec![0; usize::try_from(file.len()?).map_err(io::Error::other)?];
        file.read_exact_at(&mut bytes, 0)?;
        Ok(bytes)
    }

    /// Like [`Disk::read`], for an untrusted path: accepts only a regular file of at most `bytes_max` bytes, because a
    /// pipe could block forever and a device could exhaust memory.
    fn read_small(&self, path: &Path, bytes_max: usize) -> io::Result<Vec<u8>> {
        check_size(self.read(path)?, bytes_max)
    }

    /// Appends to a file, creating it with owner-only permissions if it does not exist. A failed append is rolled back.
    fn append(&self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        let file = self.open(path, OpenMode::Create)?;
        let end = file.len()?;
        file.write_all_at(bytes, end).inspect_err(|_| {
            let _ = file.set_len(end);
        })
    }

    /// Replaces a file atomically: writes `<path>.tmp`, syncs it, renames it over `path` and syncs the directory. After
    /// a crash the file has either the complete old content or the complete new content.
    fn replace(&self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        let mut name = path.as_os_str().to_owned();
        name.push(".tmp");
        let temporary = PathBuf::from(name);
        let file = self.open(&temporary, OpenMode::Create)?;
        file.set_len(0)?;
        if let Err(e) = file.write_all_at(bytes, 0) {
            // Remove the partial file, which would waste space on a full disk.
            let _ = self.remove_file(&temporary);
            return Err(e);
        }
        file.sync_all()?;
        drop(file);
        self.rename(&temporary, path)?;
        match path.parent() {
            Some(dir) => self.sync_dir(dir),
            None => Ok(()),
        }
    }
}

impl dyn Disk {
    /// Waits until a simulated disk no longer hangs under `dir`. Await it before a job whose calls would block on a real disk.
    pub async fn wait_out_simulated_hang(&self, dir: &Path) {
        while self.simulates_hang(dir) {
            crate::time::sleep(std::time::Duration::from_millis(20)).await;
        }
    }
}

/// An open file; all access is positional, so one handle serves any number of readers.
pub trait File: Send + Sync + Debug {
    /// Reads up to `buf.len()` bytes. Returns 0 at the end of the file.
    fn read_at(&self, buf: &mut [u8], position: u64) -> io::Result<usize>;
    fn write_all_at(&self, bytes: &[u8], position: u64) -> io::Result<()>;
    /// Writes the pieces consecutively. After an error, any part of them may have been written.
    fn write_all_pieces_at(&self, pieces: &[&[u8]], mut position: u64) -> io::Result<()> {
        for piece in pieces {
            self.write_all_at(piece, position)?;
            position += piece.len() as u64;
        }
        Ok(())
    }
    /// Preallocates disk space for a range that is about to be written, without changing the file length. `set_len`
    /// releases the space past the end.
    ///
    /// # Errors
    /// Fails if the disk is full. A file system without preallocation support is not an error.
    fn allocate(&self, range: Range<u64>) -> io::Result<()>;
    fn len(&self) -> io::Result<u64>;
    /// Truncates the file, or extends it with a hole of zeros.
    fn set_len(&self, len: u64) -> io::Result<()>;
    /// Sets the modification time.
    fn set_modified(&self, at: Timestamp) -> io::Result<()>;
    fn sync_data(&self) -> io::Result<()>;
    fn sync_all(&self) -> io::Result<()>;
    /// Starts writing the dirty pages of the range to disk. [`File::wait_for_writeback`] reports any error.
    fn start_writeback(&self, range: Range<u64>);
    /// Waits until the range is written, if the system supports that. Unlike a sync, this does not make the range durable.
    fn wait_for_writeback(&self, range: Range<u64>) -> io::Result<()>;
    /// Returns whether the whole range is in the page cache, so that reading it will not block on the disk.
    fn is_cached(&self, range: Range<u64>) -> bool;
    /// Asks the kernel to read the range ahead.
    fn will_need(&self, range: Range<u64>);
    /// Doubles the kernel's read-ahead window for sequential reads through this handle.
    fn advise_sequential(&self) {}
    /// Lets the kernel drop the range from the page cache.
    fn dont_need(&self, range: Range<u64>);
    /// Returns the file descriptor for `sendfile`, or `None` in the simulator.
    fn file_descriptor(&self) -> Option<BorrowedFd<'_>>;

    /// Returns the contents of a file that exists only in memory, so that they can be sent without a copy.
    fn memory(&self) -> Option<&[u8]> {
        None
    }

    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }

    /// Like [`File::read_exact_at`], but returns a new buffer of `len` bytes, which a real file does not zero first.
    fn read_to_vec(&self, position: u64, len: usize) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; len];
        self.read_exact_at(&mut bytes, position)?;
        Ok(bytes)
    }

    fn read_exact_at(&self, mut buf: &mut [u8], mut position: u64) -> io::Result<()> {
        while !buf.is_empty() {
            match self.read_at(buf, position) {
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(n) => {
                    buf = &mut buf[n..];
                    position += n as u64;
                }
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                Err(e) => return Err(e),
            }
        }
        Ok(())
    }
}

/// Returns `bytes`, or `ErrorKind::FileTooLarge` if there are more than `bytes_max`.
pub(crate) fn check_size(bytes: Vec<u8>, bytes_max: usize) -> io::Result<Vec<u8>> {
    if bytes.len() <= bytes_max {
        Ok(bytes)
    } else {
        Err(io::Error::new(
            io::ErrorKind::FileTooLarge,
            format!("the file has more than {bytes_max} bytes"),
        ))
    }
}

/// Returns whether the error is file descriptor exhaustion, which is a resource limit and not a disk failure.
pub fn is_out_of_descriptors(error: &io::Error) -> bool {
    let errno = rustix::io::Errno::from_io_error(error);
    matches!(errno, Some(rustix::io::Errno::MFILE | rustix::io::Errno::NFILE))
}

/// Returns whether the error is a full disk or an exceeded disk quota.
pub fn is_out_of_space(error: &io::Error) -> bool {
    let errno = rustix::io::Errno::from_io_error(error);
    matches!(errno, Some(rustix::io::Errno::NOSPC | rustix::io::Errno::DQUOT))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OpenMode {
    /// Opens an existing file for reading only.
    Read,
    /// Opens an existing file for reading and writing.
    ReadWrite,
    /// Opens a file for reading and writing, and creates an empty file if it does not exist.
    Create,
    /// Like `Create`, but only the owner and the group can access a new file.
    CreatePrivate,
    /// Creates a file for reading and writing. Fails with `ErrorKind::AlreadyExists` if the file exists.
    CreateNew,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DirEntry {
    pub name: String,
    pub is_dir: bool,
    /// The size in bytes; 0 for a directory.
    pub len: u64,
    /// The modification time of the file, or -1 if the time is unknown or the entry is a directory.
    pub modified: Timestamp,
}

/// The total and usable size of a file system, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskSpace {
    pub total: u64,
    pub usable: u64,
}

impl DiskSpace {
    /// Returns whether the file system reports its size. ramfs and many FUSE and network file systems report zeros.
    pub fn is_known(self) -> bool {
        self.total > 0
    }
}
