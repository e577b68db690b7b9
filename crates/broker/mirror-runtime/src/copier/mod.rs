//! Copies the records of the mirror partitions that this broker leads (decision 35).
//!
//! The `supervisor` runs one `task` per partition. A task gets a `link` to the source's leader from its thread's `router`,
//! runs the `validation`, and then runs the `transfer` until any error makes it start over. A partition that has caught up
//! waits in the link's fetch `session` and costs no CPU time. One that lags fetches on its own, within the mirror's `budget`.

mod budget;
mod interruption;
mod journal;
mod link;
mod local_copy;
mod metrics;
mod peers;
mod router;
mod session;
mod status;
mod supervisor;
mod task;
mod transfer;
mod validation;

pub use status::MirrorReports;
pub use supervisor::{MirroringParts, start_mirroring};

/// A task that is aborted when its owner is dropped.
struct OwnedTask(klamm_io::TaskHandle);

impl Drop for OwnedTask {
    fn drop(&mut self) {
        self.0.abort();
    }
}
