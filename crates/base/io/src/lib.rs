//! Provides the only access to clocks, disks, sockets, randomness, tasks and environment variables.
//!
//! Each of these facilities has a real and a simulated implementation. Other crates take an [`Io`] and cannot distinguish
//! the two implementations. This is the only crate that may contain `unsafe`, and each `unsafe` block must be justified.

mod backoff;
mod blocking;
mod boxed_future;
mod bundle;
mod clock;
mod disk;
mod disk_threads;
pub mod gssapi;
mod idle_clock;
mod log_rate_limiter;
mod memory_file;
mod memory_usage;
pub mod metrics;
pub mod net;
mod network_threads;
pub mod object_store;
pub mod platform;
mod process_environment;
mod random;
mod rate_window;
mod real;
mod samples;
pub mod sharding;
#[cfg(feature = "sim")]
pub mod sim;
mod steady_clock;
pub mod tasks;
mod thread_handle;
mod thread_replacer;
mod thread_selector;
pub mod time;
mod turn_budget;
mod wake_gated;
pub mod watch;
mod writer_threads;

pub use backoff::Backoff;
pub use blocking::{Blocking, MemoryOnlySection};
pub use boxed_future::{BoxFuture, LocalBoxFuture};
pub use bundle::{Io, block_on, block_on_new_thread};
pub use clock::{Clock, Monotonic};
pub use disk::{DirEntry, Disk, DiskSpace, File, FileHandle, Lock, OpenMode, is_out_of_descriptors, is_out_of_space};
pub use disk_threads::DiskThreads;
pub use idle_clock::IdleTime;
pub use log_rate_limiter::LogRateLimiter;
pub use memory_file::MemoryFile;
pub use memory_usage::MemoryUsage;
pub use metrics::Metrics;
pub use net::{
    AcceptedConnection, AddressPolicy, ConnectOptions, FileReadError, ListenOptions, Listener, Net, Part, Progress,
    ReservedAddress, Stream,
};
pub use network_threads::NetworkThreads;
pub use process_environment::{JvmOption, ProcessEnvironment};
pub use random::Random;
pub use rate_window::RateWindow;
pub use real::{Allocator, OsRandom, ProcessMetrics, RealDisk, ServiceState, SystemClock, raise_open_files_limit};
pub use samples::Samples;
/// A socket address on the real or the simulated network.
pub use std::net::SocketAddr;
pub use steady_clock::{SteadyClock, StepTrackingClock};
pub use tasks::{FatalError, TaskHandle, TaskKind, Tasks};
pub use thread_handle::{SuspendGuard, ThreadHandle};
pub use thread_replacer::ThreadReplacer;
pub use turn_budget::TurnBudget;
pub use wake_gated::WakeGated;
pub use writer_threads::{WriteKind, WriterThreads};
