//! Real TCP sockets.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::OwnedFd;
use std::time::Duration;

use rustix::io::Errno;
use rustix::net::{AddressFamily, sockopt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};

use super::address_policy::unmap_ipv4;
use super::{ConnectOptions, ListenOptions};
use crate::platform;
use crate::real::exhaustion::LogExhaustion;

/// A socket that is bound but not listening.
#[derive(Debug)]
pub(super) struct BoundSocket {
    socket: std::net::TcpListener,
    /// The bound address. If the caller requested `0.0.0.0`, this field is `0.0.0.0` even though a dual-stack socket is
    /// bound to `::`.
    address: SocketAddr,
    backlog: i32,
}

#[derive(Debug)]
pub(super) struct Listener {
    socket: TcpListener,
    address: SocketAddr,
}

impl BoundSocket {
    pub(super) fn bind(requested: SocketAddr, options: &ListenOptions) -> io::Result<Self> {
        let is_dual_stack = requested.ip().is_unspecified() && (requested.is_ipv6() || options.is_dual_stack);
        let socket = if is_dual_stack {
            match bind((Ipv6Addr::UNSPECIFIED, requested.port()).into(), options) {
                Err(e) if is_unavailable(&e) => bind((Ipv4Addr::UNSPECIFIED, requested.port()).into(), options)?,
                other => other?,
            }
        } else {
            bind(requested, options)?
        };
        let socket = std::net::TcpListener::from(socket);
        let mut address = socket.local_addr()?;
        if requested.is_ipv4() {
            address.set_ip(requested.ip());
        }
        Ok(Self {
            socket,
            address,
            backlog: i32::try_from(options.backlog).unwrap_or(i32::MAX),
        })
    }

    pub(super) fn local_addr(&self) -> SocketAddr {
        self.address
    }

    pub(super) fn listen(self) -> io::Result<Listener> {
        // Accepted connections inherit `SO_REUSEADDR`, so connections that linger after a shutdown do not prevent a
        // restarted node from binding the port.
        sockopt::set_socket_reuseaddr(&self.socket, true)?;
        rustix::net::listen(&self.socket, self.backlog)?;
        Ok(Listener {
            socket: TcpListener::from_std(self.socket)?,
            address: self.address,
        })
    }
}

impl Listener {
    pub(super) fn local_addr(&self) -> SocketAddr {
        self.address
    }

    pub(super) async fn accept(&self) -> io::Result<(std::net::TcpStream, SocketAddr)> {
        let (socket, peer) = self.socket.accept().await.log_exhaustion()?;
        // Deregister from the acceptor's runtime. The runtime that serves the connection registers it again.
        let socket = socket.into_std()?;
        socket.set_nodelay(true)?;
        sockopt::set_socket_keepalive(&socket, true)?;
        Ok((socket, unmap_ipv4(peer)))
    }
}

/// Creates and binds a socket. Buffer sizes are set on the listening socket and inherited by accepted ones, because the
/// receive buffer must be known before the TCP handshake advertises the window.
fn bind(address: SocketAddr, options: &ListenOptions) -> io::Result<OwnedFd> {
    let family = if address.is_ipv6() {
        AddressFamily::INET6
    } else {
        AddressFamily::INET
    };
    let socket = platform::create_tcp_socket(family)?;
    if address.ip() == IpAddr::V6(Ipv6Addr::UNSPECIFIED) {
        sockopt::set_ipv6_v6only(&socket, false)?;
    }
    if let Some(bytes) = options.send_buffer_bytes {
        sockopt::set_socket_send_buffer_size(&socket, bytes as usize)?;
    }
    if let Some(bytes) = options.receive_buffer_bytes {
        sockopt::set_socket_recv_buffer_size(&socket, bytes as usize)?;
    }
    let bound = rustix::net::bind(&socket, &address);
    if bound == Err(Errno::ADDRINUSE) {
        // The address is in use, either by lingering connections or by another program, so retry with `SO_REUSEADDR`. The
        // first attempt omits the option, because it would let two sockets that are bound but not listening share a port.
        sockopt::set_socket_reuseaddr(&socket, true)?;
        rustix::net::bind(&socket, &address)?;
    } else {
        bound?;
    }
    Ok(socket)
}

/// Returns whether binding failed because this machine lacks the address or its IP version.
pub(super) fn is_unavailable(error: &io::Error) -> bool {
    let lacks_version = matches!(
        Errno::from_io_error(error),
        Some(Errno::AFNOSUPPORT | Errno::PROTONOSUPPORT)
    );
    lacks_version || error.kind() == io::ErrorKind::AddrNotAvailable
}

pub(super) async fn connect(address: SocketAddr, options: &ConnectOptions) -> io::Result<TcpStream> {
    let socket = if address.is_ipv6() {
        TcpSocket::new_v6()
    } else {
        TcpSocket::new_v4()
    };
    let socket = socket.log_exhaustion()?;
    if let Some(bytes) = options.send_buffer_bytes {
        socket.set_send_buffer_size(bytes)?;
    }
    if let Some(bytes) = options.receive_buffer_bytes {
        socket.set_recv_buffer_size(bytes)?;
    }
    socket.set_keepalive(true)?;
    let stream = socket.connect(address).await?;
    stream.set_nodelay(true)?;
    if let Some(timeout) = options.dead_peer_timeout
        && let Err(error) = set_dead_peer_timeout(&stream, timeout)
    {
        // Some sandboxes lack these options. Request timeouts still apply.
        tracing::debug!(%address, %error, "cannot configure TCP keepalive");
    }
    Ok(stream)
}

/// The socket must be connected, because the timeout would otherwise also shorten the connection setup timeout.
fn set_dead_peer_timeout(stream: &TcpStream, timeout: Duration) -> Result<(), Errno> {
    sockopt::set_tcp_keepidle(stream, KEEPALIVE_INTERVAL)?;
    sockopt::set_tcp_keepintvl(stream, KEEPALIVE_INTERVAL)?;
    platform::set_acknowledgement_timeout(stream, timeout)
}

const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_dead_peer_timeout_is_set_on_the_socket() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let options = ConnectOptions {
            dead_peer_timeout: Some(Duration::from_secs(4)),
            ..ConnectOptions::default()
        };
        let test = async {
            let stream = connect(listener.local_addr().unwrap(), &options).await.unwrap();
            #[cfg(all(target_os = "linux", not(feature = "portable")))]
            assert_eq!(sockopt::tcp_user_timeout(&stream), Ok(4000));
            #[cfg(any(not(target_os = "linux"), feature = "portable"))]
            assert_eq!(sockopt::tcp_keepcnt(&stream), Ok(4));
            assert_eq!(sockopt::tcp_keepidle(&stream), Ok(KEEPALIVE_INTERVAL));
        };
        crate::block_on(test).unwrap();
    }
}
