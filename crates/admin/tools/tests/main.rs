//! The integration tests of this crate, linked into one binary.

mod dump_log;
mod metadata_shell;
mod runner;
mod storage;
