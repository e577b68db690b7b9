//! The integration tests of this crate, linked into one binary.

mod connection_thread;
mod consumer_positions;
mod consumers;
mod large_responses;
mod mock;
mod old_source;
mod other_protocols;
mod peer_checks;
mod share_consumer;
mod simulated_broker;
mod view;
