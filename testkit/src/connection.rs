//! A blocking connection that sends exactly the given requests, including ones that no real client would send.
//!
//! It does not negotiate versions, retry or reconnect. Every request has the same correlation ID.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4, TcpStream};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use klamm_protocol::header::decode_response_header;
use klamm_protocol::{ApiKey, Decoder, Message, Request, frame};
use rustix::net::{self, AddressFamily, SocketType};
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection, StreamOwned};

pub const CORRELATION_ID: i32 = 77;
const RESPONSE_BYTES_MAX: usize = 100 << 20;

/// The settings that all connections of one harness share.
#[derive(Clone, Copy, Debug)]
pub struct ConnectionOptions {
    pub client_id: &'static str,
    /// The timeout for connecting. If it is `None`, the kernel's default timeout applies.
    pub connect_timeout: Option<Duration>,
    /// The timeout of each read from and write to the socket.
    pub request_timeout: Duration,
}

#[derive(Debug)]
pub struct Connection {
    stream: Stream,
    pub(crate) options: ConnectionOptions,
    /// The socket's current read timeout. It is cached so that measured round trips do not include a system call to set the
    /// timeout.
    read_timeout: Duration,
}

#[derive(Debug)]
enum Stream {
    Plaintext(TcpStream),
    Tls(Box<StreamOwned<ClientConnection, TcpStream>>),
}

/// The result of waiting for a response.
#[derive(Debug, PartialEq, Eq)]
pub enum Reply {
    /// The frame without its length prefix.
    Frame(Vec<u8>),
    Closed,
    /// No data arrived before the timeout.
    Timeout,
}

impl ConnectionOptions {
    /// Returns options whose timeout only detects a hanging node.
    pub const fn new(client_id: &'static str) -> Self {
        Self {
            client_id,
            connect_timeout: None,
            request_timeout: crate::WAIT_TIMEOUT,
        }
    }

    /// Connects to a port on the loopback address.
    pub fn connect(self, port: u16) -> Result<Connection> {
        self.connect_to(Ipv4Addr::LOCALHOST, port)
    }

    pub fn connect_to(self, host: Ipv4Addr, port: u16) -> Result<Connection> {
        let address = SocketAddr::from((host, port));
        let socket = match self.connect_timeout {
            Some(timeout) => TcpStream::connect_timeout(&address, timeout)?,
            None => TcpStream::connect(address)?,
        };
        Connection::new(socket, self)
    }

    /// Like [`Self::connect`], but from a specific local address, so that the node can distinguish clients by host.
    pub fn connect_from(self, source: Ipv4Addr, port: u16) -> Result<Connection> {
        let socket = net::socket(AddressFamily::INET, SocketType::STREAM, None)?;
        net::bind(&socket, &SocketAddrV4::new(source, 0))?;
        net::connect(&socket, &SocketAddrV4::new(Ipv4Addr::LOCALHOST, port))?;
        Connection::new(TcpStream::from(socket), self)
    }

    /// Encodes a request as a complete frame.
    pub fn encode_request<R: Request>(self, version: i16, request: &R) -> Result<Vec<u8>> {
        Ok(frame::request(request, version, CORRELATION_ID, Some(self.client_id))?)
    }
}

impl Connection {
    fn new(socket: TcpStream, options: ConnectionOptions) -> Result<Self> {
        socket.set_nodelay(true)?;
        socket.set_write_timeout(Some(options.request_timeout))?;
        socket.set_read_timeout(Some(options.request_timeout))?;
        Ok(Self {
            stream: Stream::Plaintext(socket),
            options,
            read_timeout: options.request_timeout,
        })
    }

    /// Wraps the connection in TLS. Call it before sending anything.
    pub fn with_tls(self, config: Arc<ClientConfig>, host: Ipv4Addr) -> Result<Self> {
        let Stream::Plaintext(socket) = self.stream else {
            bail!("the connection already uses TLS");
        };
        let session = ClientConnection::new(config, ServerName::from(host))?;
        let stream = Stream::Tls(Box::new(StreamOwned::new(session, socket)));
        Ok(Self { stream, ..self })
    }

    /// Sends raw bytes. A connection closed by the peer is not an error here; [`Self::receive`] reports it.
    pub fn send(&mut self, bytes: &[u8]) -> Result<()> {
        match self.stream.write_all(bytes) {
            Err(e) if is_closed(&e) => Ok(()),
            result => Ok(result?),
        }
    }

    pub fn receive(&mut self, timeout: Duration) -> Result<Reply> {
        if timeout != self.read_timeout {
            self.stream.socket().set_read_timeout(Some(timeout))?;
            self.read_timeout = timeout;
        }
        let mut prefix = [0; frame::LENGTH_BYTES];
        match self.stream.read_exact(&mut prefix) {
            Err(e) if is_closed(&e) => return Ok(Reply::Closed),
            Err(e) if matches!(e.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => return Ok(Reply::Timeout),
            result => result?,
        }
        let mut bytes = vec![0; frame::length(prefix, RESPONSE_BYTES_MAX)?];
        self.stream.read_exact(&mut bytes).context("read the rest of a frame")?;
        Ok(Reply::Frame(bytes))
    }

    /// Sends an encoded request and returns the response frame without its length prefix.
    pub fn exchange(&mut self, request: &[u8]) -> Result<Vec<u8>> {
        let timeout = self.options.request_timeout;
        self.send(request)?;
        match self.receive(timeout)? {
            Reply::Frame(bytes) => Ok(bytes),
            Reply::Closed => bail!("connection closed"),
            Reply::Timeout => bail!("no response within {timeout:?}"),
        }
    }

    /// Sends a request and returns its response.
    pub fn call<R: Request>(&mut self, version: i16, request: &R) -> Result<R::Response> {
        let request = self.options.encode_request(version, request)?;
        decode_response::<R>(version, &self.exchange(&request).context(R::NAME)?)
    }
}

impl Stream {
    fn socket(&self) -> &TcpStream {
        match self {
            Self::Plaintext(socket) => socket,
            Self::Tls(stream) => &stream.sock,
        }
    }

    fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        match self {
            Self::Plaintext(socket) => socket.write_all(bytes),
            Self::Tls(stream) => stream.write_all(bytes),
        }
    }

    fn read_exact(&mut self, buffer: &mut [u8]) -> io::Result<()> {
        match self {
            Self::Plaintext(socket) => socket.read_exact(buffer),
            Self::Tls(stream) => stream.read_exact(buffer),
        }
    }
}

/// Decodes the response to a request of type `R` from a frame without its length prefix.
pub fn decode_response<R: Request>(version: i16, bytes: &[u8]) -> Result<R::Response> {
    Ok(R::Response::decode(
        &mut decode_header(R::KEY, version, bytes)?,
        version,
    )?)
}

/// Checks a response's header and returns a decoder for its body.
pub(crate) fn decode_header(key: ApiKey, version: i16, bytes: &[u8]) -> Result<Decoder<'_>> {
    let mut decoder = Decoder::new(bytes);
    let correlation_id = decode_response_header(&mut decoder, key, version)?.correlation_id;
    ensure!(
        correlation_id == CORRELATION_ID,
        "unexpected correlation ID {correlation_id}"
    );
    Ok(decoder)
}

/// Returns whether the error means that the peer closed the connection.
fn is_closed(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset | ErrorKind::BrokenPipe | ErrorKind::ConnectionAborted
    )
}
