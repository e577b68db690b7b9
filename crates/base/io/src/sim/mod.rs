//! The simulated environment: disks that lose power, virtual time, a faulty network, and seeded randomness.
//!
//! The same seed produces the same run. [`Trace`] verifies this by hashing every observable event.

mod allocator;
mod bucket;
mod clock;
mod disk;
mod frames;
mod host;
mod net;
mod pause;
mod random;
mod trace;

pub use allocator::CountingAllocator;
pub use bucket::{BucketBehavior, SimBucket};
pub use clock::SimClock;
pub(crate) use disk::jobs::SimJobs;
pub use disk::{DiskOp, Fault, FaultKind, SimDisk};
pub use frames::serve_frames;
pub use host::{SimHost, Simulation, run};
pub(crate) use net::SimListener;
pub use net::{Interceptor, NetBehavior, SimNet, SimReadHalf, SimStream, SimWriteHalf};
pub(crate) use pause::Pause;
pub use random::SimRandom;
pub use trace::Trace;
