//! The Linux variant, which production uses.

mod cgroup;
mod file;
mod page_cache;
mod process;
mod socket;
mod syscalls;

pub(crate) use cgroup::{cpu_limit, memory_limit};
pub(crate) use file::*;
pub(crate) use page_cache::{dirty_bytes_max, is_cached};
pub use process::*;
pub(crate) use socket::*;
pub(crate) use syscalls::set_time_slice;
