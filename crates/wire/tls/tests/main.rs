//! The integration tests of this crate, linked into one binary.

mod chains;
mod fixture;
mod handshakes;
mod replacement;
mod stores;
