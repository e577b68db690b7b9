//! Reports a node's state to systemd, with the protocol of `sd_notify(3)`: one datagram to the socket in `NOTIFY_SOCKET`.

use std::io;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;

use crate::{ProcessEnvironment, platform};

/// A state that a service of `Type=notify` reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServiceState {
    Ready,
    Stopping,
}

impl ServiceState {
    /// Sends this state to the service manager. Does nothing if the process was not started by one.
    pub fn notify(self, environment: &ProcessEnvironment) -> io::Result<()> {
        let Some(path) = environment.variable("NOTIFY_SOCKET").filter(|path| !path.is_empty()) else {
            return Ok(());
        };
        let address = match path.strip_prefix('@') {
            Some(name) => platform::abstract_socket_address(name)?,
            None => SocketAddr::from_pathname(path)?,
        };
        let message = match self {
            Self::Ready => "READY=1\n",
            Self::Stopping => "STOPPING=1\n",
        };
        let socket = UnixDatagram::unbound()?;
        socket.set_write_timeout(Some(SEND_TIMEOUT))?;
        socket.send_to_addr(message.as_bytes(), &address).map(drop)
    }
}

/// Limits the time for which a service manager with a full receive queue can block the node.
const SEND_TIMEOUT: Duration = Duration::from_secs(1);
