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
pub(crate) use unix::{lock_whole_file, physical_memory_bytes};

/// Whether this build uses the portable variant.
pub const IS_PORTABLE: bool = cfg!(any(not(target_os = "linux"), feature = "portable"));

/// Disables transparent huge pages for the binary that invokes this macro, before Rust's runtime starts. A call in `main`
/// would be too late: the runtime allocates earlier, and every huge page that the allocator has touched stays resident.
#[macro_export]
macro_rules! disable_huge_pages_at_load {
    () => {
        #[cfg(target_os = "linux")]
        const _: () = {
            extern "C" fn disable() {
                // A failure only costs memory, and nothing can log it yet.
                let _ = $crate::platform::disable_transparent_huge_pages();
            }
            // SAFETY: the section holds pointers to C functions, which may ignore their arguments. This one makes a single
            // system call, and needs no runtime. The number orders it before the allocator's own initializer.
            #[used]
            #[unsafe(link_section = ".init_array.00100")]
            static DISABLE: extern "C" fn() = disable;
        };
    };
}
