//! Tests the registry's rules through its public API.

mod access;
mod compaction;
mod evolution;
mod foreign_records;
mod harness;
mod ids;
mod recordings;
mod reports;
mod requests;
