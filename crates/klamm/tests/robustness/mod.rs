//! Tests how a node process handles clients that send invalid data, crash or exceed a limit, a shortage of file
//! descriptors, and a disk that rejects writes.

#![expect(
    clippy::disallowed_methods,
    reason = "the node is a separate process that runs in real time"
)]

mod crashed_members;
mod file_descriptors;
mod misbehaving_clients;
mod node;
mod producer_limit;
mod quota_tables;
mod request_checks;
mod response_memory;
#[cfg(target_os = "linux")]
mod restricted_hosts;
mod write_failures;
