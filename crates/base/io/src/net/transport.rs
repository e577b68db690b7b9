//! The byte transport of a connection: a real or a simulated socket. [`super::Stream`] documents each operation.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::BufMut;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, Interest, ReadBuf};
use tokio::net::{TcpStream, tcp};

use super::ShutdownPolicy;
use super::send::{self, Part, Progress};
use super::socket_set::TrackedSocket;

#[derive(Debug)]
pub(super) enum Transport {
    Tcp(TrackedSocket<TcpStream>),
    #[cfg(feature = "sim")]
    Sim(crate::sim::SimStream),
}

/// The reading half of a transport.
#[derive(Debug)]
pub(super) enum TransportReadHalf {
    Tcp(tcp::OwnedReadHalf),
    #[cfg(feature = "sim")]
    Sim(crate::sim::SimReadHalf),
}

/// The writing half of a transport. Dropping it signals EOF to the peer.
#[derive(Debug)]
pub(super) enum TransportWriteHalf {
    Tcp(tcp::OwnedWriteHalf),
    #[cfg(feature = "sim")]
    Sim(crate::sim::SimWriteHalf),
}

impl Transport {
    pub(super) fn set_shutdown_policy(&self, policy: Arc<dyn ShutdownPolicy>) {
        match self {
            Self::Tcp(stream) => stream.set_shutdown_policy(policy),
            #[cfg(feature = "sim")]
            Self::Sim(_) => {}
        }
    }

    pub(super) fn is_shut_down(&self) -> bool {
        match self {
            Self::Tcp(stream) => stream.is_shut_down(),
            #[cfg(feature = "sim")]
            Self::Sim(_) => false,
        }
    }

    pub(super) fn reset_on_close(&self) {
        match self {
            Self::Tcp(stream) => {
                // If the option cannot be set, the connection closes in the usual way.
                let _ = rustix::net::sockopt::set_socket_linger(&**stream, Some(std::time::Duration::ZERO));
            }
            #[cfg(feature = "sim")]
            Self::Sim(_) => {}
        }
    }

    pub(super) fn peer_addr(&self) -> io::Result<SocketAddr> {
        match self {
            Self::Tcp(stream) => stream.peer_addr(),
            #[cfg(feature = "sim")]
            Self::Sim(stream) => Ok(stream.peer_addr()),
        }
    }

    pub(super) fn local_addr(&self) -> io::Result<SocketAddr> {
        match self {
            Self::Tcp(stream) => stream.local_addr(),
            #[cfg(feature = "sim")]
            Self::Sim(stream) => Ok(stream.local_addr()),
        }
    }

    /// Splits the transport, for use by two tasks or to read while a response is being sent.
    pub(super) fn into_split(self) -> (TransportReadHalf, TransportWriteHalf) {
        match self {
            Self::Tcp(stream) => {
                let (read, write) = stream.into_inner().into_split();
                (TransportReadHalf::Tcp(read), TransportWriteHalf::Tcp(write))
            }
            #[cfg(feature = "sim")]
            Self::Sim(stream) => {
                let (read, write) = stream.into_split();
                (TransportReadHalf::Sim(read), TransportWriteHalf::Sim(write))
            }
        }
    }

    /// See [`TransportReadHalf::read_buf`].
    pub(super) async fn read_buf<B: BufMut>(&mut self, buf: &mut B) -> io::Result<usize> {
        match self {
            Self::Tcp(stream) => stream.read_buf(buf).await,
            #[cfg(feature = "sim")]
            Self::Sim(stream) => stream.read_buf(buf).await,
        }
    }

    /// Waits until data or EOF can be read. Needs no buffer. Cancel safe.
    pub(super) async fn readable(&mut self) -> io::Result<()> {
        match self {
            Self::Tcp(stream) => stream.readable().await,
            #[cfg(feature = "sim")]
            Self::Sim(stream) => {
                std::future::poll_fn(|cx| Pin::new(&mut *stream).poll_read(cx, &mut ReadBuf::new(&mut []))).await
            }
        }
    }

    /// See [`Stream::closed`].
    pub(super) async fn closed(&mut self) -> io::Result<()> {
        match self {
            Self::Tcp(stream) => match stream.ready(Interest::READABLE).await {
                Ok(ready) if !ready.is_read_closed() => std::future::pending().await,
                Ok(_) => stream.take_error()?.map_or(Ok(()), Err),
                Err(error) => Err(error),
            },
            #[cfg(feature = "sim")]
            Self::Sim(stream) => std::future::poll_fn(|cx| stream.poll_closed(cx)).await,
        }
    }

    /// Like [`Stream::send`], but sets `progress` whenever some of the data is sent.
    pub(super) async fn send_with_progress(&mut self, parts: &[Part<'_>], progress: &Progress) -> io::Result<()> {
        match self {
            Self::Tcp(stream) => send::send_over_tcp(stream, parts, progress).await,
            #[cfg(feature = "sim")]
            Self::Sim(stream) => send::send_by_copying(stream, parts, progress).await,
        }
    }
}

impl TransportReadHalf {
    /// Waits for bytes and appends them, up to the spare capacity of `buf`. Returns 0 at EOF. Cancel safe.
    pub(super) async fn read_buf<B: BufMut>(&mut self, buf: &mut B) -> io::Result<usize> {
        match self {
            Self::Tcp(stream) => stream.read_buf(buf).await,
            #[cfg(feature = "sim")]
            Self::Sim(stream) => stream.read_buf(buf).await,
        }
    }

    /// Appends the available bytes, or fails with `ErrorKind::WouldBlock` if there are none.
    pub(super) fn try_read_buf<B: BufMut>(&mut self, buf: &mut B) -> io::Result<usize> {
        match self {
            Self::Tcp(stream) => stream.try_read_buf(buf),
            #[cfg(feature = "sim")]
            Self::Sim(stream) => try_read(stream, buf),
        }
    }
}

impl TransportWriteHalf {
    /// Sends `parts` in order. Fails with `ErrorKind::UnexpectedEof` if a file is shorter than its region. After an error or
    /// cancellation the peer has received an unknown part of the bytes, so the caller must close the connection.
    pub(super) async fn send(&mut self, parts: &[Part<'_>]) -> io::Result<()> {
        let progress = Progress::default();
        match self {
            Self::Tcp(stream) => send::send_over_tcp(stream.as_ref(), parts, &progress).await,
            #[cfg(feature = "sim")]
            Self::Sim(stream) => send::send_by_copying(stream, parts, &progress).await,
        }
    }
}

impl AsyncRead for Transport {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Tcp(stream) => Pin::new(&mut **stream).poll_read(cx, buf),
            #[cfg(feature = "sim")]
            Self::Sim(stream) => Pin::new(stream).poll_read(cx, buf),
        }
    }
}

impl AsyncRead for TransportReadHalf {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Tcp(stream) => Pin::new(stream).poll_read(cx, buf),
            #[cfg(feature = "sim")]
            Self::Sim(stream) => Pin::new(stream).poll_read(cx, buf),
        }
    }
}

macro_rules! async_write {
    ($type:ty, $socket:ty) => {
        impl AsyncWrite for $type {
            fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
                match self.get_mut() {
                    Self::Tcp(stream) => Pin::<&mut $socket>::new(stream).poll_write(cx, bytes),
                    #[cfg(feature = "sim")]
                    Self::Sim(stream) => Pin::new(stream).poll_write(cx, bytes),
                }
            }

            fn poll_write_vectored(
                self: Pin<&mut Self>,
                cx: &mut Context<'_>,
                slices: &[io::IoSlice<'_>],
            ) -> Poll<io::Result<usize>> {
                match self.get_mut() {
                    Self::Tcp(stream) => Pin::<&mut $socket>::new(stream).poll_write_vectored(cx, slices),
                    #[cfg(feature = "sim")]
                    Self::Sim(stream) => Pin::new(stream).poll_write_vectored(cx, slices),
                }
            }

            fn is_write_vectored(&self) -> bool {
                match self {
                    Self::Tcp(stream) => stream.is_write_vectored(),
                    #[cfg(feature = "sim")]
                    Self::Sim(stream) => stream.is_write_vectored(),
                }
            }

            fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
                match self.get_mut() {
                    Self::Tcp(stream) => Pin::<&mut $socket>::new(stream).poll_flush(cx),
                    #[cfg(feature = "sim")]
                    Self::Sim(stream) => Pin::new(stream).poll_flush(cx),
                }
            }

            fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
                match self.get_mut() {
                    Self::Tcp(stream) => Pin::<&mut $socket>::new(stream).poll_shutdown(cx),
                    #[cfg(feature = "sim")]
                    Self::Sim(stream) => Pin::new(stream).poll_shutdown(cx),
                }
            }
        }
    };
}

async_write!(Transport, TcpStream);
async_write!(TransportWriteHalf, tcp::OwnedWriteHalf);

/// Polls for received bytes once, without waiting.
#[cfg(feature = "sim")]
fn try_read<B: BufMut>(stream: &mut crate::sim::SimReadHalf, buf: &mut B) -> io::Result<usize> {
    let mut context = Context::from_waker(std::task::Waker::noop());
    match std::pin::pin!(stream.read_buf(buf)).poll(&mut context) {
        Poll::Ready(outcome) => outcome,
        Poll::Pending => Err(io::ErrorKind::WouldBlock.into()),
    }
}
