//! Sockets without Linux's flags and options. File regions are copied through a buffer.

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::SocketAddr;
use std::time::Duration;

use rustix::io::{Errno, FdFlags};
use rustix::net::{AddressFamily, SendFlags, SocketType, sockopt};

/// Creates a non-blocking socket that child processes do not inherit.
pub(crate) fn create_tcp_socket(family: AddressFamily) -> Result<OwnedFd, Errno> {
    let socket = rustix::net::socket(family, SocketType::STREAM, None)?;
    rustix::io::fcntl_setfd(&socket, FdFlags::CLOEXEC)?;
    rustix::io::ioctl_fionbio(&socket, true)?;
    Ok(socket)
}

/// Limits the keepalive probes to those that fit in `timeout`. Only the request timeout covers unacknowledged data.
pub(crate) fn set_acknowledgement_timeout(socket: impl AsFd, timeout: Duration) -> Result<(), Errno> {
    let interval = sockopt::tcp_keepintvl(socket.as_fd())?;
    let probes = timeout.as_secs() / interval.as_secs().max(1);
    sockopt::set_tcp_keepcnt(socket, probes.clamp(1, KEEPALIVE_PROBES_MAX) as u32)
}

/// Sends up to `len` bytes of the file, advances `position` past them and returns their number, which is 0 at EOF.
pub(crate) fn send_file(socket: impl AsFd, file: impl AsFd, position: &mut u64, len: usize) -> Result<usize, Errno> {
    let mut buffer = vec![0_u8; len];
    let read = rustix::io::pread(file, buffer.as_mut_slice(), *position)?;
    if read == 0 {
        return Ok(0);
    }
    let sent = rustix::net::send(socket, &buffer[..read], SEND_FLAGS)?;
    *position += sent as u64;
    Ok(sent)
}

pub(crate) fn abstract_socket_address(name: &str) -> io::Result<SocketAddr> {
    let message = format!("the abstract socket @{name} needs Linux; use a socket path");
    Err(io::Error::new(io::ErrorKind::Unsupported, message))
}

/// Sends need no flags, because the sockets are non-blocking and the Rust runtime ignores SIGPIPE.
pub(crate) const SEND_FLAGS: SendFlags = SendFlags::empty();
pub(crate) const SEND_MORE: SendFlags = SendFlags::empty();
/// The maximum number of bytes per [`send_file`] call. It is small, because the bytes that are not sent are read again.
pub(crate) const SENDFILE_BYTES_MAX: u64 = 64 * 1024;
/// The highest `TCP_KEEPCNT` that Linux accepts.
const KEEPALIVE_PROBES_MAX: u64 = 127;

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::os::unix::net::UnixStream;

    use super::*;

    #[test]
    fn a_file_arrives_intact_through_a_full_socket() {
        let content: Vec<u8> = (0..=250).cycle().take(1 << 20).collect();
        let mut file = tempfile::tempfile().unwrap();
        file.write_all(&content).unwrap();
        let (sender, mut receiver) = UnixStream::pair().unwrap();
        sender.set_nonblocking(true).unwrap();
        let mut position = 0;
        let mut received = Vec::new();
        let mut buffer = vec![0; 50_000];
        loop {
            match send_file(&sender, &file, &mut position, 300_000) {
                Ok(0) => break,
                Ok(_) => {}
                Err(error) => {
                    assert_eq!(error, Errno::AGAIN);
                    let count = receiver.read(&mut buffer).unwrap();
                    received.extend_from_slice(&buffer[..count]);
                }
            }
        }
        drop(sender);
        receiver.read_to_end(&mut received).unwrap();
        assert!(received == content);
    }
}
