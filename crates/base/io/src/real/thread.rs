//! Real threads and their clocks. Use the clocks only for thread scheduling that a simulation cannot observe.
#![allow(clippy::disallowed_methods)]

use std::io;
use std::thread::{Builder, JoinHandle};
use std::time::Instant;

use super::exhaustion::log_spawn_failure;

pub(crate) fn spawn(name: String, work: impl FnOnce() + Send + 'static) -> io::Result<JoinHandle<()>> {
    log_spawn_failure(Builder::new().name(name).spawn(work))
}

pub(crate) fn now() -> Instant {
    Instant::now()
}
