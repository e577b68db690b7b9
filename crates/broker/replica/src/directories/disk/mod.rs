//! The disk of a log directory: its free space, its health, and the limits that keep it from blocking other disks.

pub(crate) mod disk_failover;
pub(crate) mod disk_guard;
pub(crate) mod disk_health;
pub(crate) mod sync_limit;
pub(crate) mod write_backlog;
