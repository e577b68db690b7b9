//! An in-memory disk that simulates power loss.
//!
//! Each file has a volatile image, which processes see, and a durable image. Syncing a file copies the first to the
//! second, and syncing a directory does the same for names. [`SimDisk::lose_power`] keeps the synced data and a random
//! part of the rest, in 512-byte sectors, some of them torn. Injected faults make selected operations fail.

mod content;
mod fault;
mod file;
mod inode;
pub(super) mod jobs;
mod tree;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use klamm_types::Timestamp;
use parking_lot::Mutex;

use self::content::PAGE;
use self::fault::{input_output_error, no_space, out_of_descriptors, power_off_error};
use self::file::SimFile;
use self::inode::FileNode;
use self::tree::{Inode, InodeId, Tree};
use super::trace::{Trace, hash_bytes};
use super::{SimClock, SimRandom};
use crate::{DirEntry, Disk, DiskSpace, FileHandle, Lock, OpenMode};

pub use fault::{DiskOp, Fault, FaultKind};

/// A simulated disk. Clones share the same disk.
#[derive(Clone, Debug)]
pub struct SimDisk {
    state: Arc<Mutex<SimDiskState>>,
    trace: Trace,
}

#[derive(Clone, Debug)]
struct SimDiskState {
    tree: Tree,
    random: SimRandom,
    faults: Vec<Fault>,
    slow_swap: jobs::SlowSwap,
    is_on: bool,
    /// The number that identifies the current run of the process. File handles from an earlier run are invalid.
    incarnation: u64,
    locks: BTreeSet<PathBuf>,
    capacity_bytes: Option<u64>,
    operations: u64,
    changes: u64,
    clock: Option<SimClock>,
    /// Bytes read from each file, while counting is enabled.
    reads: Option<BTreeMap<PathBuf, u64>>,
}

impl SimDisk {
    pub fn new(seed: u64) -> Self {
        Self::with_trace(SimRandom::new(seed).fork("disk"), Trace::default())
    }

    pub(crate) fn with_trace(random: SimRandom, trace: Trace) -> Self {
        Self {
            state: Arc::new(Mutex::new(SimDiskState {
                tree: Tree::new(),
                random,
                faults: Vec::new(),
                slow_swap: jobs::SlowSwap::default(),
                is_on: true,
                incarnation: 0,
                locks: Default::default(),
                capacity_bytes: None,
                operations: 0,
                changes: 0,
                clock: None,
                reads: None,
            })),
            trace,
        }
    }

    /// Returns an independent copy of the disk, including unsynced changes. Open handles stay with the original.
    pub fn fork(&self, seed: u64) -> Self {
        let mut state = self.state.lock().clone();
        state.random = SimRandom::new(seed).fork("disk");
        state.tree.close_all();
        state.locks.clear();
        state.incarnation += 1;
        Self {
            state: Arc::new(Mutex::new(state)),
            trace: Trace::default(),
        }
    }

    /// Enables file modification times, taken from `clock`.
    pub fn track_modification_times(&self, clock: &SimClock) {
        self.state.lock().clock = Some(clock.clone());
    }

    /// Adds a fault. Each operation is counted by all faults that match it, and the first fault that triggers determines
    /// the result.
    pub fn inject(&self, fault: Fault) {
        self.state.lock().faults.push(fault);
    }

    /// Returns the number of injected faults that can still trigger.
    pub fn faults(&self) -> usize {
        self.state.lock().faults.len()
    }

    pub fn clear_faults(&self) {
        self.state.lock().faults.clear();
    }

    /// Sets the data capacity in bytes, which is consumed in 4 KiB pages. `None` means unlimited.
    pub fn set_capacity(&self, bytes: Option<u64>) {
        self.state.lock().capacity_bytes = bytes;
    }

    /// Makes every operation fail until [`SimDisk::lose_power`] or [`SimDisk::restart`].
    pub fn power_off(&self) {
        self.state.lock().is_on = false;
    }

    pub fn is_on(&self) -> bool {
        self.state.lock().is_on
    }

    /// Simulates a reboot after a power loss: randomly discards unsynced data, invalidates handles and locks, and
    /// clears faults.
    pub fn lose_power(&self) {
        let mut state = self.state.lock();
        let random = state.random.clone();
        state.tree.lose_power(&random);
        state.restart();
        state.faults.clear();
        self.trace.record("lose-power", &[state.incarnation]);
    }

    /// Like [`SimDisk::lose_power`], with the given random seed.
    pub fn crash(&self, seed: u64) {
        self.state.lock().random = SimRandom::new(seed).fork("crash");
        self.lose_power();
    }

    /// Simulates a process restart: keeps all written data, and invalidates handles and locks.
    pub fn restart(&self) {
        let mut state = self.state.lock();
        state.tree.close_all();
        state.restart();
        self.trace.record("restart", &[state.incarnation]);
    }

    /// Makes all data durable, as background writeback eventually would.
    pub fn make_durable(&self) {
        self.state.lock().tree.sync_all();
    }

    /// Flips the bits of `mask` in one byte of a file, both on the disk and in the page cache.
    pub fn flip_bits(&self, path: &Path, position: u64, mask: u8) -> io::Result<()> {
        let mut state = self.state.lock();
        let inode = state.tree.find(path)?;
        state.tree.file(inode)?.flip_bits(position, mask);
        Ok(())
    }

    /// Returns whether the contents of this file would survive a power loss unchanged.
    pub fn is_synced(&self, path: &Path) -> io::Result<bool> {
        let mut state = self.state.lock();
        let inode = state.tree.find(path)?;
        Ok(state.tree.file(inode)?.is_synced())
    }

    /// Counts the bytes that are read from each file, from now until [`SimDisk::take_reads`].
    pub fn count_reads(&self) {
        self.state.lock().reads = Some(BTreeMap::new());
    }

    pub fn take_reads(&self) -> BTreeMap<PathBuf, u64> {
        self.state.lock().reads.take().unwrap_or_default()
    }

    /// Returns the number of operations so far, including reads.
    pub fn operations(&self) -> u64 {
        self.state.lock().operations
    }

    /// Returns the number of modifying operations so far, which [`Fault::power_off_after`] counts.
    pub fn changes(&self) -> u64 {
        self.state.lock().changes
    }

    pub fn trace(&self) -> &Trace {
        &self.trace
    }

    /// Runs one operation, applying the fault that triggers on it, if any.
    fn run<T>(
        &self,
        op: DiskOp,
        path: &Path,
        numbers: &[u64],
        perform: impl FnOnce(&mut SimDiskState, Option<FaultKind>) -> io::Result<T>,
    ) -> io::Result<T> {
        crate::blocking::assert_may_use_disk();
        self.delay_swap_step(op, path)?;
        let mut state = self.state.lock();
        if !state.is_on {
            return Err(power_off_error());
        }
        state.operations += 1;
        state.changes += u64::from(op.is_modifying());
        let path = path.to_string_lossy();
        let mut triggered = None;
        for fault in &mut state.faults {
            if fault.triggers(op, &path) {
                triggered = triggered.or(Some(fault.kind));
            }
        }
        state.faults.retain(|fault| fault.times > 0);
        self.trace.record(op.name(), &[hash_bytes(path.as_bytes())]);
        self.trace.record("", numbers);
        match triggered {
            Some(FaultKind::Io) if op != DiskOp::Sync => Err(input_output_error()),
            Some(FaultKind::NoSpace) => Err(no_space()),
            Some(FaultKind::OutOfDescriptors) => Err(out_of_descriptors()),
            Some(FaultKind::PowerOff) => {
                if state.random.one_in(2) {
                    // Discard the result, because the power loss has killed the process that would receive it.
                    let _ = perform(&mut state, None);
                }
                state.is_on = false;
                Err(power_off_error())
            }
            other => perform(&mut state, other),
        }
    }
}

impl SimDiskState {
    fn restart(&mut self) {
        self.incarnation += 1;
        self.is_on = true;
        self.locks.clear();
    }

    fn has_space_for(&self, pages: u64) -> bool {
        self.capacity_bytes
            .is_none_or(|capacity| (self.tree.pages_used() + pages) * PAGE <= capacity)
    }
}

impl Disk for SimDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<FileHandle> {
        // Opening an existing file does not count as a modifying operation, so it cannot trigger an injected power loss.
        let op = match mode {
            OpenMode::Read | OpenMode::ReadWrite => DiskOp::Read,
            OpenMode::Create | OpenMode::CreatePrivate | OpenMode::CreateNew => DiskOp::Open,
        };
        let inode = self.run(op, path, &[], |state, _| {
            let inode = match state.tree.find(path) {
                Ok(_) if mode == OpenMode::CreateNew => return Err(ErrorKind::AlreadyExists.into()),
                Ok(inode) => inode,
                Err(e) if e.kind() == ErrorKind::NotFound && op == DiskOp::Open => {
                    let (dir, name) = state.tree.parent(path)?;
                    state.tree.create(dir, name, Inode::File(FileNode::default()))
                }
                Err(e) => return Err(e),
            };
            state.tree.file(inode)?.open += 1;
            Ok((inode, state.incarnation))
        });
        let (inode, incarnation) = inode?;
        Ok(Arc::new(SimFile {
            disk: self.clone(),
            path: path.to_owned(),
            inode,
            incarnation,
            can_write: mode != OpenMode::Read,
        }))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<DirEntry>> {
        self.run(DiskOp::List, dir, &[], |state, _| {
            let names = state.tree.names(state.tree.find(dir)?)?;
            let entry = |(name, inode): (&String, &InodeId)| {
                let file = match state.tree.get(*inode) {
                    Some(Inode::File(file)) => Some(file),
                    _ => None,
                };
                DirEntry {
                    name: name.clone(),
                    is_dir: file.is_none(),
                    len: file.map_or(0, |file| file.volatile.len()),
                    modified: file.and_then(|file| file.modified).unwrap_or(Timestamp::NONE),
                }
            };
            Ok(names.iter().map(entry).collect())
        })
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.run(DiskOp::List, path, &[], |state, _| match state.tree.find(path) {
            Ok(_) => Ok(true),
            Err(e) if matches!(e.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Ok(false),
            Err(e) => Err(e),
        })
    }

    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        let mut ancestors: Vec<&Path> = dir.ancestors().filter(|path| !path.as_os_str().is_empty()).collect();
        ancestors.reverse();
        self.run(DiskOp::CreateDir, dir, &[], |state, _| {
            for path in ancestors {
                match state.tree.find(path) {
                    Ok(inode) => {
                        state.tree.names(inode)?;
                    }
                    Err(e) if e.kind() == ErrorKind::NotFound => {
                        let (parent, name) = state.tree.parent(path)?;
                        state.tree.create(parent, name, Inode::empty_dir());
                    }
                    Err(e) => return Err(e),
                }
            }
            Ok(())
        })
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let numbers = [hash_bytes(to.as_os_str().as_encoded_bytes())];
        self.run(DiskOp::Rename, from, &numbers, |state, _| {
            let from = state.tree.parent(from)?;
            let to = state.tree.parent(to)?;
            state.tree.rename(from, to)
        })
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.run(DiskOp::Remove, path, &[], |state, _| {
            let inode = state.tree.find(path)?;
            state.tree.file(inode)?;
            let (dir, name) = state.tree.parent(path)?;
            state.tree.unlink(dir, name, inode);
            Ok(())
        })
    }

    fn remove_dir_all(&self, dir: &Path) -> io::Result<()> {
        self.run(DiskOp::Remove, dir, &[], |state, _| {
            let inode = state.tree.find(dir)?;
            state.tree.names(inode)?;
            let (parent, name) = state.tree.parent(dir)?;
            state.tree.remove_all(parent, name, inode);
            Ok(())
        })
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.run(DiskOp::SyncDir, dir, &[], |state, _| {
            let inode = state.tree.find(dir)?;
            state.tree.names(inode)?;
            state.tree.sync_dir(inode);
            Ok(())
        })
    }

    fn sync_file_system(&self, dir: &Path) -> io::Result<()> {
        self.run(DiskOp::SyncFileSystem, dir, &[], |state, fault| {
            state.tree.find(dir)?;
            if fault != Some(FaultKind::Ignored) {
                state.tree.sync_all();
            }
            Ok(())
        })
    }

    fn space(&self, dir: &Path) -> io::Result<DiskSpace> {
        self.run(DiskOp::List, dir, &[], |state, _| {
            let total = state.capacity_bytes.unwrap_or(UNLIMITED_BYTES);
            let used = state.tree.pages_used() * PAGE;
            Ok(DiskSpace {
                total,
                usable: total.saturating_sub(used),
            })
        })
    }

    fn simulates_hang(&self, dir: &Path) -> bool {
        self.state.lock().faults.iter().any(|fault| fault.hangs(dir))
    }

    fn dirty_bytes_max(&self) -> u64 {
        64 << 20
    }

    fn open_files_max(&self) -> usize {
        OPEN_FILES_MAX
    }

    fn lock(&self, path: &Path) -> io::Result<Lock> {
        drop(self.open(path, OpenMode::Create)?);
        self.run(DiskOp::Lock, path, &[], |state, _| {
            if !state.locks.insert(path.to_owned()) {
                return Err(ErrorKind::WouldBlock.into());
            }
            Ok(Box::new(SimLock {
                disk: self.clone(),
                path: path.to_owned(),
                incarnation: state.incarnation,
            }) as Lock)
        })
    }
}

struct SimLock {
    disk: SimDisk,
    path: PathBuf,
    incarnation: u64,
}

impl Drop for SimLock {
    fn drop(&mut self) {
        let mut state = self.disk.state.lock();
        if state.incarnation == self.incarnation {
            state.locks.remove(&self.path);
        }
    }
}

const UNLIMITED_BYTES: u64 = 1 << 40;
/// The simulated limit on open files. It is low, so that simulated nodes must close and reopen files. It cannot be much
/// lower, because half of the limit is for connections, and brokers cannot replicate once clients hold all connections.
const OPEN_FILES_MAX: usize = 192;
