//! A node-wide cache of open log files. When the cache is full, opening a file closes a file that was not used recently.
//!
//! A [`FileSlot`] holds one file of a segment. It opens the file lazily and reopens it after eviction. If connections have
//! used up the available file descriptors, idle files are closed even though the cache is not full. A slot keeps its file for as
//! long as another handle to it exists, so holding a handle keeps a renamed file readable. A file may be closed with unsynced data: the data stays in the page cache, and
//! the kernel reports a writeback error to the next user that opens the file.

use std::collections::VecDeque;
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};

use klamm_io::FileHandle;

use crate::error::{LogError, Result};

/// The open file limit that all logs share through their environment.
#[derive(Debug)]
pub struct OpenFiles {
    files_max: usize,
    /// File descriptors count as scarce once a newly opened file gets this number or a higher one. The kernel assigns the
    /// lowest free number, so a high number shows that few file descriptors are left.
    scarce_from: usize,
    /// Slots with an open file, oldest first. Some may have been closed or dropped since.
    opened: Mutex<VecDeque<Weak<Slot>>>,
}

/// The cache slot of one log file. It allocates nothing until the file is first used.
#[derive(Debug, Default)]
pub(crate) struct FileSlot(OnceLock<Arc<Slot>>);

#[derive(Debug, Default)]
struct Slot {
    file: Mutex<Option<FileHandle>>,
    /// Whether the file was used since the last eviction scan.
    was_used: AtomicBool,
}

impl OpenFiles {
    pub fn new(files_max: usize) -> Self {
        Self {
            files_max: files_max.max(1),
            scarce_from: usize::MAX,
            opened: Mutex::default(),
        }
    }

    /// Creates the cache for a process with a limit of `descriptors_max` file descriptors. Logs use at most half of the
    /// limit. The highest eighth of the file descriptor numbers is needed for short-lived files and connections to other
    /// nodes, so logs hold those numbers only briefly.
    pub fn for_descriptor_limit(descriptors_max: usize) -> Self {
        Self {
            scarce_from: descriptors_max - descriptors_max / 8,
            ..Self::new(descriptors_max / 2)
        }
    }

    /// Returns an upper bound on the number of open files.
    pub fn count(&self) -> usize {
        lock(&self.opened).len()
    }

    pub fn files_max(&self) -> usize {
        self.files_max
    }

    /// Runs `attempt`. If it runs out of file descriptors, closes idle files and retries once.
    pub(crate) fn retry_if_out_of_descriptors<T>(&self, mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
        match attempt() {
            Err(LogError::OutOfDescriptors { .. }) if self.close_idle_files() => attempt(),
            outcome => outcome,
        }
    }

    /// Closes some idle files. Returns `true` if any were closed.
    fn close_idle_files(&self) -> bool {
        let mut opened = lock(&self.opened);
        let target = opened.len() / EVICTION_DIVISOR + 1;
        let mut closed = 0;
        // The first pass clears the `was_used` flags, and the second closes files.
        for _ in 0..2 * opened.len() {
            if closed == target {
                break;
            }
            let Some(oldest) = opened.pop_front() else { break };
            match oldest.upgrade() {
                Some(slot) if !slot.close_if_idle() => opened.push_back(oldest),
                Some(_) => closed += 1,
                None => {}
            }
        }
        closed > 0
    }

    fn register(&self, slot: &Arc<Slot>) {
        let mut opened = lock(&self.opened);
        opened.push_back(Arc::downgrade(slot));
        // The first pass clears the `was_used` flags, and the second closes a file. A locked slot is in use.
        for _ in 0..2 * opened.len() {
            if opened.len() <= self.files_max {
                break;
            }
            let Some(oldest) = opened.pop_front() else { break };
            if oldest.upgrade().is_some_and(|slot| !slot.close_if_idle()) {
                opened.push_back(oldest);
            }
        }
    }
}

impl Default for OpenFiles {
    /// Returns a cache whose open file limit is suitable for a single log.
    fn default() -> Self {
        Self::new(FILES_MAX_DEFAULT)
    }
}

/// Returns a handle to `source`. Reusing `previous` avoids a cache miss for the reference count in every append.
pub(crate) fn share_again<T>(source: &Arc<T>, previous: OnceLock<Arc<T>>) -> OnceLock<Arc<T>> {
    match previous.get() {
        Some(handle) if Arc::ptr_eq(handle, source) => previous,
        _ => OnceLock::from(source.clone()),
    }
}

impl FileSlot {
    /// Returns the file, opening it if necessary.
    pub(crate) fn get(&self, files: &OpenFiles, open: impl FnOnce() -> Result<FileHandle>) -> Result<FileHandle> {
        let slot = self.0.get_or_init(Arc::default);
        slot.was_used.store(true, Ordering::Relaxed);
        let mut cached = lock(&slot.file);
        if let Some(file) = cached.as_ref() {
            return Ok(file.clone());
        }
        let file = open()?;
        *cached = Some(file.clone());
        // Release this slot's lock before evicting, because two threads may each scan the other thread's slot.
        drop(cached);
        files.register(slot);
        let descriptor = file.file_descriptor().map_or(0, |descriptor| descriptor.as_raw_fd());
        if usize::try_from(descriptor).is_ok_and(|number| number >= files.scarce_from) {
            files.close_idle_files();
        }
        Ok(file)
    }

    /// Creates a slot outside the cache, which keeps `file` open until the slot is dropped.
    pub(crate) fn pinned(file: FileHandle) -> Self {
        Self(OnceLock::from(Arc::new(Slot {
            file: Mutex::new(Some(file)),
            was_used: AtomicBool::new(true),
        })))
    }

    /// Returns a second handle to this slot, so that both use the same open file. Takes `previous` if that is one already.
    pub(crate) fn share(&self, previous: Self) -> Self {
        Self(share_again(self.0.get_or_init(Arc::default), previous.0))
    }

    /// Returns whether the file is open and `range` is in the page cache.
    pub(crate) fn is_cached(&self, range: Range<u64>) -> bool {
        let file = self.0.get().and_then(|slot| lock(&slot.file).clone());
        file.is_some_and(|file| file.is_cached(range))
    }

    /// Closes the file; it is opened again when it is needed again.
    pub(crate) fn close(&mut self) {
        self.0.take();
    }
}

impl Slot {
    /// Closes the file unless it is in use or was used recently. Returns `true` if the slot is now empty.
    fn close_if_idle(&self) -> bool {
        let Ok(mut file) = self.file.try_lock() else {
            return false;
        };
        let is_needed = |file: &FileHandle| self.was_used.swap(false, Ordering::Relaxed) || Arc::strong_count(file) > 1;
        if file.as_ref().is_some_and(is_needed) {
            return false;
        }
        *file = None;
        true
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

const FILES_MAX_DEFAULT: usize = 256;
/// When file descriptors run out, the number of files to close is the number of open files divided by this value.
const EVICTION_DIVISOR: usize = 4;

#[cfg(test)]
mod tests {
    use std::path::{Path, PathBuf};

    use klamm_io::sim::{DiskOp, Fault, FaultKind, SimDisk};
    use klamm_io::{Disk, OpenMode, RealDisk};

    use super::*;
    use crate::error::DiskContext;

    /// Accesses the slots listed in `uses` in order, and asserts that `expected` lists the slots that had to open their
    /// file.
    fn check(files_max: usize, uses: &[usize], expected: &[usize]) {
        let disk = SimDisk::new(1);
        let files = OpenFiles::new(files_max);
        let slots: Vec<FileSlot> = (0..9).map(|_| FileSlot::default()).collect();
        let mut opened = Vec::new();
        for slot in uses {
            let path = format!("/{slot}");
            let file = slots[*slot].get(&files, || {
                opened.push(*slot);
                Ok(disk.open(Path::new(&path), OpenMode::Create).unwrap())
            });
            drop(file.unwrap());
            let is_open = |slot: &&FileSlot| slot.0.get().is_some_and(|slot| lock(&slot.file).is_some());
            assert!(slots.iter().filter(is_open).count() <= files_max, "{uses:?}");
            assert!(files.count() <= files_max, "{uses:?}");
        }
        assert_eq!(opened, expected, "{uses:?}");
    }

    #[test]
    fn eviction_enforces_the_limit_and_spares_recently_used_files() {
        check(3, &[0, 1, 2, 0, 1, 2], &[0, 1, 2]);
        check(1, &[0, 1, 0, 1], &[0, 1, 0, 1]);
        // All files were used recently, so the oldest is evicted first. Later evictions pick files that were not used
        // again.
        check(3, &[0, 1, 2, 3, 1, 4, 1], &[0, 1, 2, 3, 4]);
    }

    #[test]
    fn a_file_is_not_evicted_while_another_handle_exists() {
        let disk = SimDisk::new(1);
        let files = OpenFiles::new(1);
        let open = || Ok(disk.open(Path::new("/a"), OpenMode::Create).unwrap());
        let slots: Vec<FileSlot> = (0..4).map(|_| FileSlot::default()).collect();
        let held = slots[0].get(&files, open).unwrap();
        slots[1..].iter().for_each(|slot| drop(slot.get(&files, open)));
        assert!(Arc::ptr_eq(&held, &slots[0].get(&files, open).unwrap()));
    }

    #[test]
    fn an_idle_file_is_closed_when_descriptors_run_out() {
        let disk = SimDisk::new(1);
        let files = OpenFiles::new(100);
        let slots: Vec<FileSlot> = (0..3).map(|_| FileSlot::default()).collect();
        let open = |slot: usize| {
            let path = PathBuf::from(format!("/{slot}"));
            let open = || disk.open(&path, OpenMode::Create).disk("open", &path);
            let opened = slots[slot].get(&files, || files.retry_if_out_of_descriptors(open));
            opened.map(drop)
        };
        let out_of_descriptors = || Fault::once(DiskOp::Open, FaultKind::OutOfDescriptors);
        disk.inject(out_of_descriptors());
        assert!(
            matches!(open(0), Err(LogError::OutOfDescriptors { .. })),
            "no file is open yet"
        );
        open(0).unwrap();
        open(1).unwrap();
        disk.inject(out_of_descriptors());
        open(2).unwrap();
        assert_eq!(files.count(), 2);
    }

    #[test]
    fn few_files_stay_open_when_descriptors_are_scarce() {
        let dir = tempfile::tempdir().unwrap();
        let files = OpenFiles {
            scarce_from: 0,
            ..OpenFiles::new(100)
        };
        let slots: Vec<FileSlot> = (0..50).map(|_| FileSlot::default()).collect();
        for (number, slot) in slots.iter().enumerate() {
            let path = dir.path().join(number.to_string());
            slot.get(&files, || RealDisk.open(&path, OpenMode::Create).disk("open", &path))
                .unwrap();
        }
        assert!(files.count() < 5, "{}", files.count());
    }

    #[test]
    fn closed_slots_are_evicted() {
        let disk = SimDisk::new(1);
        let files = OpenFiles::new(2);
        for _ in 0..5 {
            let mut slot = FileSlot::default();
            let open = || Ok(disk.open(Path::new("/a"), OpenMode::Create).unwrap());
            drop(slot.get(&files, open).unwrap());
            slot.close();
        }
        assert!(files.count() <= 2);
    }
}
