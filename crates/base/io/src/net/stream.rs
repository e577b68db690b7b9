//! A plaintext or TLS connection, which can be split into read and write halves.
//!
//! A read appends all available bytes to the caller's buffer, so it may deliver many frames; process them all before
//! reading again. A send takes bytes and file regions, and returns when the kernel has accepted all of them.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::BufMut;
use rustls::{CipherSuite, ClientConfig, ProtocolVersion, ServerConfig};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};

use super::ShutdownPolicy;
use super::send::{Part, Progress};
use super::tls::TlsStream;
use super::transport::{Transport, TransportReadHalf, TransportWriteHalf};

#[derive(Debug)]
pub struct Stream(Kind);

#[derive(Debug)]
enum Kind {
    Plain(Transport),
    /// A TLS connection. It is boxed because the TLS session is large.
    Tls(Box<TlsStream>),
}

/// The reading half of a stream.
#[derive(Debug)]
pub struct ReadHalf(ReadKind);

#[derive(Debug)]
enum ReadKind {
    Plain(TransportReadHalf),
    Tls(tokio::io::ReadHalf<Box<TlsStream>>),
}

/// The writing half of a stream. Dropping it signals EOF to the peer. With TLS, EOF is signaled only once the reading half
/// has also been dropped.
#[derive(Debug)]
pub struct WriteHalf(WriteKind);

#[derive(Debug)]
enum WriteKind {
    Plain(TransportWriteHalf),
    Tls(tokio::io::WriteHalf<Box<TlsStream>>),
}

impl Stream {
    pub(super) fn plain(transport: Transport) -> Self {
        Self(Kind::Plain(transport))
    }

    fn transport(&self) -> &Transport {
        match &self.0 {
            Kind::Plain(transport) => transport,
            Kind::Tls(stream) => stream.inner(),
        }
    }

    fn transport_mut(&mut self) -> &mut Transport {
        match &mut self.0 {
            Kind::Plain(transport) => transport,
            Kind::Tls(stream) => stream.inner_mut(),
        }
    }

    /// Performs the server side of a TLS handshake and returns the encrypted stream. The caller must apply a timeout.
    ///
    /// # Errors
    /// `ErrorKind::InvalidData` with a [`rustls::Error`] if the negotiation fails.
    pub async fn accept_tls(self, config: Arc<ServerConfig>) -> io::Result<Self> {
        let accepted = TlsStream::accept(self.into_transport()?, config).await?;
        Ok(Self(Kind::Tls(accepted)))
    }

    /// Performs the client side of a TLS handshake with the server name `host`. See [`Stream::accept_tls`].
    pub async fn connect_tls(self, config: Arc<ClientConfig>, host: &str) -> io::Result<Self> {
        let connected = TlsStream::connect(self.into_transport()?, config, host).await?;
        Ok(Self(Kind::Tls(connected)))
    }

    fn into_transport(self) -> io::Result<Transport> {
        match self.0 {
            Kind::Plain(transport) => Ok(transport),
            Kind::Tls(_) => Err(io::Error::new(io::ErrorKind::InvalidInput, "TLS within TLS")),
        }
    }

    /// Returns the DER certificate that the peer authenticated with, if any.
    pub fn peer_certificate(&self) -> Option<&[u8]> {
        match &self.0 {
            Kind::Plain(_) => None,
            Kind::Tls(stream) => stream.peer_certificate(),
        }
    }

    /// Returns the negotiated TLS version and cipher suite, or `None` for a plaintext connection.
    pub fn tls_parameters(&self) -> Option<(ProtocolVersion, CipherSuite)> {
        match &self.0 {
            Kind::Plain(_) => None,
            Kind::Tls(stream) => stream.parameters(),
        }
    }

    /// Sets the policy that applies while a hung disk blocks the socket's thread. Only the first call has an effect.
    pub fn set_shutdown_policy(&self, policy: Arc<dyn ShutdownPolicy>) {
        self.transport().set_shutdown_policy(policy);
    }

    /// Returns whether the socket was shut down because its thread was blocked. Data that it had received remains readable.
    pub fn is_shut_down(&self) -> bool {
        self.transport().is_shut_down()
    }

    /// Makes dropping the stream reset the connection, so that the kernel discards the unsent bytes immediately.
    pub fn reset_on_close(&self) {
        self.transport().reset_on_close();
    }

    pub fn peer_addr(&self) -> io::Result<SocketAddr> {
        self.transport().peer_addr()
    }

    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.transport().local_addr()
    }

    /// Splits the stream, for use by two tasks or to read while a response is being sent.
    pub fn into_split(self) -> (ReadHalf, WriteHalf) {
        match self.0 {
            Kind::Plain(transport) => {
                let (read, write) = transport.into_split();
                (ReadHalf(ReadKind::Plain(read)), WriteHalf(WriteKind::Plain(write)))
            }
            Kind::Tls(stream) => {
                let (read, write) = tokio::io::split(stream);
                (ReadHalf(ReadKind::Tls(read)), WriteHalf(WriteKind::Tls(write)))
            }
        }
    }

    /// See [`ReadHalf::read_buf`].
    pub async fn read_buf<B: BufMut>(&mut self, buf: &mut B) -> io::Result<usize> {
        match &mut self.0 {
            Kind::Plain(transport) => transport.read_buf(buf).await,
            Kind::Tls(stream) => stream.read_buf(buf).await,
        }
    }

    /// Waits until data or EOF can be read. Needs no buffer. Cancel safe.
    pub async fn readable(&mut self) -> io::Result<()> {
        match &mut self.0 {
            Kind::Plain(transport) => transport.readable().await,
            Kind::Tls(stream) => stream.readable().await,
        }
    }

    /// Waits, without reading, until the peer closes the connection. If unread data arrives first, only a call that starts
    /// after the close returns.
    ///
    /// # Errors
    /// If the connection was reset or has timed out.
    pub async fn closed(&mut self) -> io::Result<()> {
        self.transport_mut().closed().await
    }

    /// See [`WriteHalf::send`].
    pub async fn send(&mut self, parts: &[Part<'_>]) -> io::Result<()> {
        self.send_with_progress(parts, &Progress::default()).await
    }

    /// Like [`Stream::send`], but sets `progress` whenever some of the data is sent.
    pub async fn send_with_progress(&mut self, parts: &[Part<'_>], progress: &Progress) -> io::Result<()> {
        match &mut self.0 {
            Kind::Plain(transport) => transport.send_with_progress(parts, progress).await,
            // Box the TLS future, so that it does not increase the memory use of plaintext connections.
            Kind::Tls(stream) => Box::pin(stream.send(parts, progress)).await,
        }
    }
}

impl ReadHalf {
    /// Waits for bytes and appends them, up to the spare capacity of `buf`. Returns 0 at EOF. Cancel safe.
    pub async fn read_buf<B: BufMut>(&mut self, buf: &mut B) -> io::Result<usize> {
        match &mut self.0 {
            ReadKind::Plain(transport) => transport.read_buf(buf).await,
            ReadKind::Tls(stream) => stream.read_buf(buf).await,
        }
    }

    /// Appends the available bytes, or fails with `ErrorKind::WouldBlock` if there are none.
    pub fn try_read_buf<B: BufMut>(&mut self, buf: &mut B) -> io::Result<usize> {
        match &mut self.0 {
            ReadKind::Plain(transport) => transport.try_read_buf(buf),
            ReadKind::Tls(stream) => {
                let mut context = Context::from_waker(std::task::Waker::noop());
                match std::pin::pin!(stream.read_buf(buf)).poll(&mut context) {
                    Poll::Ready(outcome) => outcome,
                    Poll::Pending => Err(io::ErrorKind::WouldBlock.into()),
                }
            }
        }
    }
}

impl WriteHalf {
    /// Sends `parts` in order. Fails with `ErrorKind::UnexpectedEof` if a file is shorter than its region, and with a
    /// [`crate::FileReadError`] if it cannot be read. After an error or cancellation the peer has received an unknown
    /// part of the bytes, so the caller must close the connection.
    pub async fn send(&mut self, parts: &[Part<'_>]) -> io::Result<()> {
        match &mut self.0 {
            WriteKind::Plain(transport) => transport.send(parts).await,
            WriteKind::Tls(stream) => {
                super::send::send_by_copying(stream, parts, &Progress::default()).await?;
                stream.flush().await
            }
        }
    }
}

impl AsyncRead for Stream {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        match &mut self.get_mut().0 {
            Kind::Plain(transport) => Pin::new(transport).poll_read(cx, buf),
            Kind::Tls(stream) => Pin::new(stream).poll_read(cx, buf),
        }
    }
}

impl AsyncRead for ReadHalf {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        match &mut self.get_mut().0 {
            ReadKind::Plain(transport) => Pin::new(transport).poll_read(cx, buf),
            ReadKind::Tls(stream) => Pin::new(stream).poll_read(cx, buf),
        }
    }
}

macro_rules! async_write {
    ($type:ty, $kind:ident) => {
        impl AsyncWrite for $type {
            fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
                match &mut self.get_mut().0 {
                    $kind::Plain(transport) => Pin::new(transport).poll_write(cx, bytes),
                    $kind::Tls(stream) => Pin::new(stream).poll_write(cx, bytes),
                }
            }

            fn poll_write_vectored(
                self: Pin<&mut Self>,
                cx: &mut Context<'_>,
                slices: &[io::IoSlice<'_>],
            ) -> Poll<io::Result<usize>> {
                match &mut self.get_mut().0 {
                    $kind::Plain(transport) => Pin::new(transport).poll_write_vectored(cx, slices),
                    $kind::Tls(stream) => Pin::new(stream).poll_write_vectored(cx, slices),
                }
            }

            fn is_write_vectored(&self) -> bool {
                match &self.0 {
                    $kind::Plain(transport) => transport.is_write_vectored(),
                    $kind::Tls(stream) => stream.is_write_vectored(),
                }
            }

            fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
                match &mut self.get_mut().0 {
                    $kind::Plain(transport) => Pin::new(transport).poll_flush(cx),
                    $kind::Tls(stream) => Pin::new(stream).poll_flush(cx),
                }
            }

            fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
                match &mut self.get_mut().0 {
                    $kind::Plain(transport) => Pin::new(transport).poll_shutdown(cx),
                    $kind::Tls(stream) => Pin::new(stream).poll_shutdown(cx),
                }
            }
        }
    };
}

async_write!(Stream, Kind);
async_write!(WriteHalf, WriteKind);
