//! An open file on a simulated disk.

use std::io;
use std::ops::Range;
use std::os::fd::BorrowedFd;
use std::path::PathBuf;

use klamm_types::Timestamp;

use super::fault::{input_output_error, no_space, power_off_error};
use super::inode::FileNode;
use super::tree::InodeId;
use super::{DiskOp, FaultKind, SimDisk, SimDiskState};
use crate::sim::trace::hash_bytes;
use crate::{Clock, File, Random};

#[derive(Debug)]
pub(super) struct SimFile {
    pub(super) disk: SimDisk,
    /// The path that the file was opened with, for faults and traces.
    pub(super) path: PathBuf,
    pub(super) inode: InodeId,
    pub(super) incarnation: u64,
    pub(super) can_write: bool,
}

impl SimFile {
    fn run<T>(
        &self,
        op: DiskOp,
        numbers: &[u64],
        perform: impl FnOnce(&mut SimDiskState, Option<FaultKind>) -> io::Result<T>,
    ) -> io::Result<T> {
        self.disk.run(op, &self.path, numbers, |state, fault| {
            if state.incarnation != self.incarnation {
                return Err(power_off_error());
            }
            if op.is_modifying() && !self.can_write {
                return Err(rustix::io::Errno::BADF.into());
            }
            perform(state, fault)
        })
    }

    /// Accesses the file without fault injection or tracing. Returns `None` if the handle is invalid or the power is off.
    fn peek<T>(&self, access: impl FnOnce(&mut FileNode) -> T) -> Option<T> {
        let mut state = self.disk.state.lock();
        if state.incarnation != self.incarnation || !state.is_on {
            return None;
        }
        state.tree.file(self.inode).ok().map(access)
    }

    fn sync(&self) -> io::Result<()> {
        self.run(DiskOp::Sync, &[], |state, fault| {
            let file = state.tree.file(self.inode)?;
            if fault.is_some() {
                file.lose_dirty();
                return Err(input_output_error());
            }
            file.sync();
            Ok(())
        })
    }
}

impl File for SimFile {
    fn read_at(&self, buf: &mut [u8], position: u64) -> io::Result<usize> {
        self.run(DiskOp::Read, &[position, buf.len() as u64], |state, fault| {
            let random = state.random.clone();
            let file = state.tree.file(self.inode)?;
            let len = match fault {
                Some(FaultKind::ShortRead) if buf.len() > 1 => 1 + random.below(buf.len() as u64 - 1) as usize,
                _ => buf.len(),
            };
            let read = file.read(&mut buf[..len], position);
            if fault == Some(FaultKind::BitFlip) && read > 0 {
                buf[random.below(read as u64) as usize] ^= 1 << random.below(8);
            }
            if let Some(reads) = &mut state.reads {
                *reads.entry(self.path.clone()).or_default() += read as u64;
            }
            Ok(read)
        })
    }

    fn write_all_at(&self, bytes: &[u8], position: u64) -> io::Result<()> {
        self.run(DiskOp::Write, &[position, hash_bytes(bytes)], |state, fault| {
            let added = state.tree.file(self.inode)?.volatile.pages_added(position, bytes.len());
            if !state.has_space_for(added) {
                return Err(no_space());
            }
            let file = state.tree.file(self.inode)?;
            if fault == Some(FaultKind::TornWrite) {
                file.write(&bytes[..bytes.len() / 2], position);
                return Err(input_output_error());
            }
            file.write(bytes, position);
            file.modified = state.clock.as_ref().map(Clock::wall);
            Ok(())
        })
    }

    fn allocate(&self, range: Range<u64>) -> io::Result<()> {
        let mut state = self.disk.state.lock();
        let len = usize::try_from(range.end.saturating_sub(range.start)).unwrap_or(usize::MAX);
        if !state.is_on || state.incarnation != self.incarnation {
            return Err(power_off_error());
        }
        let added = state.tree.file(self.inode)?.volatile.pages_added(range.start, len);
        if !state.has_space_for(added) {
            return Err(no_space());
        }
        state.tree.file(self.inode)?.volatile.allocate(range.start, len);
        Ok(())
    }

    fn len(&self) -> io::Result<u64> {
        self.peek(|file| file.volatile.len()).ok_or_else(power_off_error)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.run(DiskOp::SetLen, &[len], |state, _| {
            state.tree.file(self.inode)?.set_len(len);
            Ok(())
        })
    }

    fn set_modified(&self, at: Timestamp) -> io::Result<()> {
        self.run(DiskOp::SetLen, &[at.0 as u64], |state, _| {
            state.tree.file(self.inode)?.modified = Some(at);
            Ok(())
        })
    }

    fn sync_data(&self) -> io::Result<()> {
        self.sync()
    }

    fn sync_all(&self) -> io::Result<()> {
        self.sync()
    }

    // A simulated power loss may already keep any part of the unsynced data, so writeback adds no new outcome.
    fn start_writeback(&self, _range: Range<u64>) {}

    fn wait_for_writeback(&self, range: Range<u64>) -> io::Result<()> {
        self.run(DiskOp::Sync, &[range.start, range.end], |state, fault| {
            if fault.is_some() {
                state.tree.file(self.inode)?.lose_dirty();
                return Err(input_output_error());
            }
            Ok(())
        })
    }

    fn is_cached(&self, range: Range<u64>) -> bool {
        self.peek(|file| file.is_cached(range.start, range.end)).unwrap_or(true)
    }

    fn will_need(&self, _range: Range<u64>) {}

    fn dont_need(&self, range: Range<u64>) {
        self.peek(|file| file.drop_cached(range.start, range.end));
    }

    fn file_descriptor(&self) -> Option<BorrowedFd<'_>> {
        None
    }
}

impl Drop for SimFile {
    fn drop(&mut self) {
        let mut state = self.disk.state.lock();
        if state.incarnation == self.incarnation
            && let Ok(file) = state.tree.file(self.inode)
        {
            file.open = file.open.saturating_sub(1);
        }
    }
}
