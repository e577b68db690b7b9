//! The integration tests of this crate, linked into one binary.

mod controller;
mod corruption;
mod format;
mod lost_storage;
mod malformed;
mod metrics;
mod node;
mod power_loss;
mod voters;
