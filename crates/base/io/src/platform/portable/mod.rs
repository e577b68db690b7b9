//! The portable variant, for development machines. It omits performance hints and emulates the other Linux facilities.

mod file;
mod process;
mod socket;

pub(crate) use file::*;
pub use process::*;
pub(crate) use socket::*;
