//! Threads that repeat a step until they are stopped.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};

use anyhow::{Result, anyhow};

/// A set of threads. They are stopped on drop.
#[derive(Default)]
pub(super) struct Workers {
    is_stopped: Arc<AtomicBool>,
    threads: Vec<JoinHandle<Result<()>>>,
}

impl Workers {
    /// Starts a thread that repeats `step` until the step fails or the set is stopped.
    pub(super) fn repeat(&mut self, mut step: impl FnMut() -> Result<()> + Send + 'static) {
        let is_stopped = Arc::clone(&self.is_stopped);
        self.threads.push(thread::spawn(move || {
            while !is_stopped.load(Ordering::Relaxed) {
                step()?;
            }
            Ok(())
        }));
    }

    /// Waits for all threads to finish their current step, and returns the first error.
    pub(super) fn stop(&mut self) -> Result<()> {
        self.is_stopped.store(true, Ordering::Relaxed);
        let mut result = Ok(());
        for thread in self.threads.drain(..) {
            result = result.and(thread.join().unwrap_or_else(|_| Err(anyhow!("a thread panicked"))));
        }
        result
    }
}

impl Drop for Workers {
    fn drop(&mut self) {
        // A caller that needs the error calls `stop` itself.
        let _ = self.stop();
    }
}
