//! Sockets: the listeners of a node, and the connections that read frames and write responses.

mod channel;
mod close_reason;
mod commit_queue;
mod connection;
mod connection_memory;
mod deadlines;
mod frame_buffer;
mod listener;
mod listener_metrics;
mod listener_threads;
mod producing;
mod request_phases;
mod socket_server;
mod thread_metrics;

pub use listener::OpenListener;
pub use socket_server::{BindError, BoundListener, SocketServer};
