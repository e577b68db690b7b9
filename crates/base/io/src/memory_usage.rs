//! The memory that the process uses, which is read from the kernel or set by a simulation.

#[cfg(feature = "sim")]
use std::sync::Arc;
#[cfg(feature = "sim")]
use std::sync::atomic::{AtomicU64, Ordering};

use crate::ProcessMetrics;

#[derive(Clone, Debug)]
pub enum MemoryUsage {
    Real,
    /// The number of bytes, which is 0 until a test changes it.
    #[cfg(feature = "sim")]
    Simulated(Arc<AtomicU64>),
}

impl MemoryUsage {
    /// Returns the resident bytes that the kernel cannot reclaim, or `None` if it does not report them.
    pub fn bytes(&self) -> Option<u64> {
        match self {
            Self::Real => ProcessMetrics::anonymous_memory_bytes(),
            #[cfg(feature = "sim")]
            Self::Simulated(bytes) => Some(bytes.load(Ordering::Relaxed)),
        }
    }
}
