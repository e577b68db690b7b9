//! Socket flags, socket options and zero-copy sends.

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::SocketAddr;
use std::time::Duration;

use rustix::io::Errno;
use rustix::net::{AddressFamily, SendFlags, SocketFlags, SocketType, sockopt};

/// Creates a non-blocking socket that child processes do not inherit.
pub(crate) fn create_tcp_socket(family: AddressFamily) -> Result<OwnedFd, Errno> {
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    rustix::net::socket_with(family, SocketType::STREAM, flags, None)
}

/// Sets `TCP_USER_TIMEOUT`, which limits both retransmissions and keepalive probes.
pub(crate) fn set_acknowledgement_timeout(socket: impl AsFd, timeout: Duration) -> Result<(), Errno> {
    sockopt::set_tcp_user_timeout(socket, u32::try_from(timeout.as_millis()).unwrap_or(u32::MAX))
}

/// Sends up to `len` bytes of the file, advances `position` past them and returns their number, which is 0 at EOF.
pub(crate) fn send_file(socket: impl AsFd, file: impl AsFd, position: &mut u64, len: usize) -> Result<usize, Errno> {
    rustix::fs::sendfile(socket, file, Some(position), len)
}

pub(crate) fn abstract_socket_address(name: &str) -> io::Result<SocketAddr> {
    SocketAddr::from_abstract_name(name)
}

pub(crate) const SEND_FLAGS: SendFlags = SendFlags::NOSIGNAL.union(SendFlags::DONTWAIT);
/// The additional flag of a send that more bytes follow immediately.
pub(crate) const SEND_MORE: SendFlags = SendFlags::MORE;
/// The maximum number of bytes per [`send_file`] call.
pub(crate) const SENDFILE_BYTES_MAX: u64 = 64 * 1024;
