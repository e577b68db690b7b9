//! Builds the requests, metadata records and record batches that tests and the simulator send.
//!
//! Unlike `klamm-testkit`, this crate performs no I/O and depends only on the wire formats.

pub mod batches;
pub mod metadata_records;
pub mod requests;
