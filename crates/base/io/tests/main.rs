//! The integration tests of this crate, linked into one binary.

mod address_cache;
mod addresses;
mod network;
mod real_disk;
mod sim_disk;
mod sim_net;
mod tasks;
mod tls;
