//! The facilities that differ between operating systems.

mod linux;
mod unix;

pub use linux::*;
pub(crate) use unix::lock_whole_file;
