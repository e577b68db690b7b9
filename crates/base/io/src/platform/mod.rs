//! The facilities that differ between operating systems, in two variants with the same interface.
//!
//! Linux uses `linux`. Other systems use `portable`, which the cargo feature of that name also selects on Linux. In
//! addition to the usual POSIX calls, it needs open file description locks and `mincore`, both of which macOS has.
//!
//! Durability does not depend on the variant. It comes only from the standard library's syncs of files and directories,
//! which use `F_FULLFSYNC` on macOS.

#[cfg(all(target_os = "linux", not(feature = "portable")))]
mod linux;
// The unit tests always include this variant, so that every test run compiles it.
#[cfg(any(test, not(target_os = "linux"), feature = "portable"))]
#[cfg_attr(test, allow(dead_code, unreachable_pub, unused_imports))]
mod portable;
mod unix;

#[cfg(all(target_os = "linux", not(feature = "portable")))]
pub use linux::*;
#[cfg(any(not(target_os = "linux"), feature = "portable"))]
pub use portable::*;
pub(crate) use unix::lock_whole_file;

/// Whether this build uses the portable variant.
pub const IS_PORTABLE: bool = cfg!(any(not(target_os = "linux"), feature = "portable"));
