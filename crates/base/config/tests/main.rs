//! The integration tests of this crate, linked into one binary.

mod alter;
mod describe;
mod dynamic_listeners;
mod node;
mod roles;
mod saved_files;
mod secrets;
mod security;
mod strimzi;
mod table;
