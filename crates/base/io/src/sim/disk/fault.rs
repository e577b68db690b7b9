//! Fault injection for the simulated disk.

use std::io;

/// A kind of disk operation, as used in faults and traces.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum DiskOp {
    Open,
    List,
    CreateDir,
    Rename,
    Remove,
    SyncDir,
    Lock,
    Read,
    Write,
    SetLen,
    Sync,
    SyncFileSystem,
}

impl DiskOp {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Open => "open",
            Self::List => "list",
            Self::CreateDir => "create-dir",
            Self::Rename => "rename",
            Self::Remove => "remove",
            Self::SyncDir => "sync-dir",
            Self::Lock => "lock",
            Self::Read => "read",
            Self::Write => "write",
            Self::SetLen => "set-len",
            Self::Sync => "sync",
            Self::SyncFileSystem => "sync-file-system",
        }
    }

    pub(super) fn is_modifying(self) -> bool {
        !matches!(self, Self::List | Self::Lock | Self::Read)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FaultKind {
    /// The operation fails with `EIO`. If the operation is a sync, the file's dirty data is lost: a later sync succeeds
    /// without writing that data.
    Io,
    /// The operation fails with `ENOSPC`, as on a full disk.
    NoSpace,
    /// The operation fails with `EMFILE`, as when the process has no free file descriptors.
    OutOfDescriptors,
    /// A write stores its first half and then fails with `EIO`.
    TornWrite,
    /// A read returns fewer bytes than are requested and available.
    ShortRead,
    /// A read returns data in which one bit is flipped. The file itself is intact.
    BitFlip,
    /// The operation reports success and has no effect, as `syncfs` can when a write fails. Only for `SyncFileSystem`.
    Ignored,
    /// Until the fault is cleared, [`crate::Disk::simulates_hang`] returns `true`, so the jobs for this disk do not start.
    /// A call that is made anyway succeeds.
    Hang,
    /// The power goes off. The operation may or may not take effect.
    PowerOff,
}

/// A rule that fails matching operations, counted from when it is injected.
#[derive(Clone, Debug)]
pub struct Fault {
    /// The operation to match. `None` matches every operation that can modify the disk.
    pub op: Option<DiskOp>,
    /// Matches paths that contain this string. An empty string matches all paths.
    pub path_contains: String,
    /// The number of matching operations that succeed before the first one fails.
    pub after: u64,
    /// The number of matching operations that fail once `after` operations have been let through.
    pub times: u64,
    pub kind: FaultKind,
}

impl Fault {
    /// Creates a fault that fails the next `op` on any path.
    pub fn once(op: DiskOp, kind: FaultKind) -> Self {
        Self {
            op: Some(op),
            path_contains: String::new(),
            after: 0,
            times: 1,
            kind,
        }
    }

    /// Creates a fault that fails every `op` on any path.
    pub fn always(op: DiskOp, kind: FaultKind) -> Self {
        Self::once(op, kind).times(u64::MAX)
    }

    /// Creates a fault that fails every operation that can modify the disk.
    pub fn on_every_change(kind: FaultKind) -> Self {
        Self {
            op: None,
            ..Self::always(DiskOp::Write, kind)
        }
    }

    /// Creates a fault that lets `operations` modifying operations succeed and turns the power off at the next one.
    pub fn power_off_after(operations: u64) -> Self {
        Self::on_every_change(FaultKind::PowerOff).after(operations).times(1)
    }

    /// Restricts the fault to paths that contain `part`.
    pub fn on_path(self, part: impl Into<String>) -> Self {
        let path_contains = part.into();
        Self { path_contains, ..self }
    }

    pub fn after(self, after: u64) -> Self {
        Self { after, ..self }
    }

    pub fn times(self, times: u64) -> Self {
        Self { times, ..self }
    }

    pub(super) fn hangs(&self, dir: &std::path::Path) -> bool {
        self.kind == FaultKind::Hang && dir.to_string_lossy().contains(&self.path_contains)
    }

    /// Counts an operation and returns whether the fault triggers on it.
    pub(super) fn triggers(&mut self, op: DiskOp, path: &str) -> bool {
        let matches = match self.op {
            Some(only) => only == op,
            None => op.is_modifying(),
        };
        if !matches || !path.contains(&self.path_contains) || self.times == 0 || self.kind == FaultKind::Hang {
            return false;
        }
        if self.after > 0 {
            self.after -= 1;
            return false;
        }
        self.times -= 1;
        true
    }
}

pub(super) fn input_output_error() -> io::Error {
    rustix::io::Errno::IO.into()
}

pub(super) fn out_of_descriptors() -> io::Error {
    rustix::io::Errno::MFILE.into()
}

pub(super) fn no_space() -> io::Error {
    rustix::io::Errno::NOSPC.into()
}

pub(super) fn power_off_error() -> io::Error {
    io::Error::other("the simulated machine is off")
}
