//! TLS over a transport, with encryption and decryption in user space on the connection's thread.
//!
//! Records are decrypted in place, many per system call. File data is encrypted through one small buffer that stays in the
//! CPU cache. An idle connection holds no buffer. The memory that a peer can pin is limited to the data of one read, and to 2
//! KiB of an incomplete handshake message (64 KiB for a limited time and a limited number of connections).

use std::collections::VecDeque;
use std::fmt;
use std::io::{self, ErrorKind};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use parking_lot::Mutex;
use rustls::client::UnbufferedClientConnection;
use rustls::pki_types::ServerName;
use rustls::server::UnbufferedServerConnection;
use rustls::unbuffered::{ConnectionState, EncodeError, EncryptError, UnbufferedStatus};
use rustls::{ClientConfig, CommonState, ServerConfig};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::sync::oneshot;

use super::file_read_error::read_region;
use super::send::{Part, Progress};
use super::tls_buffers::{IncomingCiphertext, OutgoingCiphertext, ReadPlaintext, WritePlaintext};
use super::transport::Transport;

/// A TLS connection that has completed its handshake.
pub(super) struct TlsStream {
    inner: Transport,
    session: Session,
    /// Ciphertext received from the peer.
    incoming: IncomingCiphertext,
    /// Decrypted bytes that did not fit in the reader's buffer.
    received: ReadPlaintext,
    /// Ciphertext waiting to be sent.
    outgoing: OutgoingCiphertext,
    is_at_eof: bool,
    /// Set after a fatal error or `close_notify`. The session must not be driven again.
    is_terminated: bool,
}

enum Session {
    Client(UnbufferedClientConnection),
    Server(UnbufferedServerConnection),
}

/// The result of driving the session once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    /// Drive the session again.
    Again,
    /// Send the pending ciphertext.
    Send,
    /// The handshake needs more input.
    Blocked,
    /// No more input can be processed now, and application data may be sent.
    Writable,
    Closed,
}

impl TlsStream {
    /// Performs the server handshake, including any required client authentication.
    pub(super) async fn accept(mut inner: Transport, config: Arc<ServerConfig>) -> io::Result<Box<Self>> {
        // Create the session lazily, so that a connection that never sends anything costs only a socket.
        inner.readable().await?;
        let session = UnbufferedServerConnection::new(config).map_err(invalid)?;
        Self::new(inner, Session::Server(session)).handshake().await
    }

    pub(super) async fn connect(inner: Transport, config: Arc<ClientConfig>, host: &str) -> io::Result<Box<Self>> {
        let name = ServerName::try_from(host.to_owned()).map_err(|e| io::Error::new(ErrorKind::InvalidInput, e))?;
        let session = UnbufferedClientConnection::new(config, name).map_err(invalid)?;
        Self::new(inner, Session::Client(session)).handshake().await
    }

    /// Creates the stream in a box, because otherwise every future that owns the stream would reserve space for all of it.
    fn new(inner: Transport, session: Session) -> Box<Self> {
        Box::new(Self {
            inner,
            session,
            incoming: IncomingCiphertext::default(),
            received: ReadPlaintext::default(),
            outgoing: OutgoingCiphertext::default(),
            is_at_eof: false,
            is_terminated: false,
        })
    }

    async fn handshake(mut self: Box<Self>) -> io::Result<Box<Self>> {
        let result = self.finish_handshake().await;
        if result
            .as_ref()
            .is_err_and(|error| error.kind() == ErrorKind::InvalidData)
        {
            // Send the alert that explains the failure. Errors are ignored because the peer may be gone.
            let _ = crate::time::timeout(ALERT_TIMEOUT, Box::pin(self.send_alert())).await;
        }
        result.map(|()| self)
    }

    async fn finish_handshake(&mut self) -> io::Result<()> {
        let short_bytes_max = match self.session {
            Session::Client(_) => MESSAGE_BYTES_MAX,
            Session::Server(_) => SHORT_MESSAGE_BYTES,
        };
        if self.continue_handshake(short_bytes_max).await? {
            return Ok(());
        }
        let evicted = register_long_handshake();
        let is_complete = tokio::select! {
            biased;
            is_complete = crate::time::timeout(LONG_HANDSHAKE_TIMEOUT, self.continue_handshake(MESSAGE_BYTES_MAX)) => is_complete??,
            _ = evicted => return Err(io::Error::other("too many concurrent TLS handshakes with large messages")),
        };
        if is_complete {
            Ok(())
        } else {
            Err(io::Error::new(
                ErrorKind::InvalidData,
                "TLS handshake message too large",
            ))
        }
    }

    /// Continues the handshake. Returns `true` when it is complete, or `false` once an incomplete message exceeds
    /// `partial_bytes_max`.
    async fn continue_handshake(&mut self, partial_bytes_max: usize) -> io::Result<bool> {
        loop {
            match self.step(&mut ReadBuf::new(&mut []))? {
                Step::Again => {}
                Step::Send => self.flush_outgoing(&Progress::default()).await?,
                Step::Writable if !self.session.common().is_handshaking() => {
                    self.flush_outgoing(&Progress::default()).await?;
                    return Ok(true);
                }
                Step::Blocked | Step::Writable if self.incoming.len() > partial_bytes_max => return Ok(false),
                Step::Blocked | Step::Writable => {
                    self.release_buffers();
                    self.inner.readable().await?;
                    let space = self.incoming.space(HANDSHAKE_READ_BYTES);
                    let count = self.inner.read(space).await?;
                    if count == 0 {
                        return Err(io::Error::new(ErrorKind::UnexpectedEof, "EOF during the TLS handshake"));
                    }
                    self.incoming.advance(count);
                }
                Step::Closed => {
                    return Err(io::Error::new(
                        ErrorKind::UnexpectedEof,
                        "TLS handshake aborted by peer",
                    ));
                }
            }
        }
    }

    /// Flushes the pending alert and reads until EOF, because closing a socket with unread data makes the kernel drop
    /// the alert.
    async fn send_alert(&mut self) -> io::Result<()> {
        self.flush_outgoing(&Progress::default()).await?;
        self.inner.shutdown().await?;
        let mut discarded = [0; 512];
        while self.inner.read(&mut discarded).await? > 0 {}
        Ok(())
    }

    /// Returns the DER certificate that the peer authenticated with, if any.
    pub(super) fn peer_certificate(&self) -> Option<&[u8]> {
        let certificates = self.session.common().peer_certificates()?;
        certificates.first().map(AsRef::as_ref)
    }

    /// Returns the negotiated version and cipher suite.
    pub(super) fn parameters(&self) -> Option<(rustls::ProtocolVersion, rustls::CipherSuite)> {
        let common = self.session.common();
        Some((common.protocol_version()?, common.negotiated_cipher_suite()?.suite()))
    }

    pub(super) fn inner(&self) -> &Transport {
        &self.inner
    }

    pub(super) fn inner_mut(&mut self) -> &mut Transport {
        &mut self.inner
    }

    pub(super) async fn readable(&mut self) -> io::Result<()> {
        let mut empty = ReadBuf::new(&mut []);
        while !self.incoming.is_empty() && matches!(self.step(&mut empty)?, Step::Again | Step::Send) {}
        if !self.received.is_empty() || self.is_at_eof {
            return Ok(());
        }
        // The connection is idle, so release its buffers.
        self.release_buffers();
        self.inner.readable().await
    }

    /// Releases all unused buffer capacity.
    fn release_buffers(&mut self) {
        self.incoming.shrink();
        if self.received.is_empty() {
            self.received = ReadPlaintext::default();
        }
        if self.outgoing.is_empty() {
            self.outgoing = OutgoingCiphertext::default();
        }
    }

    /// See [`Stream::send_with_progress`].
    pub(super) async fn send(&mut self, parts: &[Part<'_>], progress: &Progress) -> io::Result<()> {
        let mut gathered = WritePlaintext::default();
        for part in parts {
            match *part {
                Part::Bytes(mut bytes) => {
                    if !gathered.is_empty() {
                        // Copy only enough to fill the buffer, and encrypt the rest directly.
                        let (head, rest) = bytes.split_at(bytes.len().min(GATHERED_BYTES - gathered.len()));
                        gathered.extend(head.len()).copy_from_slice(head);
                        self.encrypt_if_full(&mut gathered, progress).await?;
                        bytes = rest;
                    }
                    // Encrypt only whole records. The remainder is sent with the next part.
                    let whole = match parts.len() {
                        1 => bytes.len(),
                        _ => bytes.len() - bytes.len() % RECORD_BYTES,
                    };
                    for chunk in bytes[..whole].chunks(GATHERED_BYTES) {
                        self.encrypt(chunk)?;
                        self.flush_if_full(progress).await?;
                    }
                    gathered.extend(bytes.len() - whole).copy_from_slice(&bytes[whole..]);
                }
                Part::File { file, position, len } => {
                    let end = position.checked_add(len).ok_or(ErrorKind::InvalidInput)?;
                    let mut position = position;
                    while position < end {
                        let free_bytes = GATHERED_BYTES.saturating_sub(gathered.len()).max(1);
                        let step = (end - position).min(free_bytes as u64);
                        read_region(file, gathered.extend(step as usize), position)?;
                        position += step;
                        self.encrypt_if_full(&mut gathered, progress).await?;
                    }
                }
            }
        }
        if !gathered.is_empty() {
            self.encrypt(gathered.bytes())?;
        }
        self.flush_outgoing(progress).await
    }

    async fn encrypt_if_full(&mut self, gathered: &mut WritePlaintext, progress: &Progress) -> io::Result<()> {
        if gathered.len() < GATHERED_BYTES {
            return Ok(());
        }
        self.encrypt(gathered.bytes())?;
        gathered.clear();
        self.flush_if_full(progress).await
    }

    async fn flush_if_full(&mut self, progress: &Progress) -> io::Result<()> {
        if self.outgoing.len() < OUTGOING_BYTES_MAX {
            return Ok(());
        }
        self.flush_outgoing(progress).await?;
        // Yield, because a fast peer would otherwise occupy this thread for the whole response.
        tokio::task::yield_now().await;
        Ok(())
    }

    async fn flush_outgoing(&mut self, progress: &Progress) -> io::Result<()> {
        while !self.outgoing.is_empty() {
            let sent = self.inner.write(self.outgoing.filled()).await?;
            if sent == 0 {
                return Err(ErrorKind::WriteZero.into());
            }
            progress.record();
            self.outgoing.consume(sent);
        }
        Ok(())
    }

    fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.outgoing.is_empty() {
            let sent = ready!(Pin::new(&mut self.inner).poll_write(cx, self.outgoing.filled()))?;
            if sent == 0 {
                return Poll::Ready(Err(ErrorKind::WriteZero.into()));
            }
            self.outgoing.consume(sent);
        }
        Poll::Ready(Ok(()))
    }

    /// Sends the ciphertext that the kernel accepts now. Registers no waker, which would replace the writing half's waker.
    fn try_flush(&mut self) {
        while let Transport::Tcp(socket) = &self.inner
            && !self.outgoing.is_empty()
            && let Ok(sent @ 1..) = socket.try_write(self.outgoing.filled())
        {
            self.outgoing.consume(sent);
        }
    }

    /// Encrypts `plaintext` into the outgoing buffer.
    fn encrypt(&mut self, plaintext: &[u8]) -> io::Result<()> {
        if plaintext.is_empty() {
            return Ok(());
        }
        // Respond to a pending key update request first.
        loop {
            match self.step(&mut ReadBuf::new(&mut []))? {
                Step::Again | Step::Send => {}
                Step::Writable => break,
                Step::Blocked | Step::Closed => return Err(ErrorKind::BrokenPipe.into()),
            }
        }
        let Self {
            session,
            incoming,
            outgoing,
            ..
        } = self;
        match session {
            Session::Client(session) => encrypt(session.process_tls_records(incoming.filled()), plaintext, outgoing),
            Session::Server(session) => encrypt(session.process_tls_records(incoming.filled()), plaintext, outgoing),
        }
    }

    /// Drives the session once. Decrypted bytes go to `buf` as far as they fit.
    fn step(&mut self, buf: &mut ReadBuf<'_>) -> io::Result<Step> {
        if self.is_terminated {
            return Err(ErrorKind::BrokenPipe.into());
        }
        let step = self.process_records(buf);
        if step.is_err() {
            // Collect the pending alerts, then stop: the session would fail again on the same input.
            while self.session.common().wants_write() && self.process_records(buf).is_ok() {}
            self.is_terminated = true;
        }
        step
    }

    fn process_records(&mut self, buf: &mut ReadBuf<'_>) -> io::Result<Step> {
        let Self {
            session,
            incoming,
            received,
            outgoing,
            ..
        } = self;
        let (discarded, step) = match session {
            Session::Client(session) => {
                take_step(session.process_tls_records(incoming.filled()), buf, received, outgoing)
            }
            Session::Server(session) => {
                take_step(session.process_tls_records(incoming.filled()), buf, received, outgoing)
            }
        };
        self.incoming.discard(discarded);
        if matches!(step, Ok(Step::Closed)) {
            self.is_at_eof = true;
        }
        step
    }

    /// Fills `buf` from buffered data, without reading the socket.
    fn read_buffered(&mut self, buf: &mut ReadBuf<'_>) -> io::Result<()> {
        self.received.take(buf);
        while buf.remaining() > 0 && !self.incoming.is_empty() && !self.is_at_eof {
            match self.step(buf) {
                Ok(Step::Again) => {}
                // Send the response to the peer's key update request. It is not urgent, so a partial flush is enough.
                Ok(Step::Send) => self.try_flush(),
                Ok(Step::Blocked | Step::Writable | Step::Closed) => break,
                // Return the bytes decrypted so far, which are valid. The next read reports an error.
                Err(error) => {
                    self.try_flush();
                    return if buf.filled().is_empty() { Err(error) } else { Ok(()) };
                }
            }
        }
        Ok(())
    }
}

impl Session {
    fn common(&self) -> &CommonState {
        match self {
            Self::Client(session) => session,
            Self::Server(session) => session,
        }
    }
}

/// Performs the action that the session requests. Returns the number of input bytes to discard and the next step.
fn take_step<Data>(
    status: UnbufferedStatus<'_, '_, Data>,
    buf: &mut ReadBuf<'_>,
    received: &mut ReadPlaintext,
    outgoing: &mut OutgoingCiphertext,
) -> (usize, io::Result<Step>) {
    let UnbufferedStatus { mut discard, state } = status;
    let step = match state {
        Err(error) => Err(invalid(error)),
        Ok(ConnectionState::ReadTraffic(mut traffic)) => loop {
            match traffic.next_record() {
                Some(Ok(record)) => {
                    discard += record.discard;
                    let fits = record.payload.len().min(buf.remaining());
                    buf.put_slice(&record.payload[..fits]);
                    received.push(&record.payload[fits..]);
                }
                Some(Err(error)) => break Err(invalid(error)),
                None => break Ok(Step::Again),
            }
        },
        Ok(ConnectionState::EncodeTlsData(mut data)) => {
            let encoded = outgoing.fill(|space| match data.encode(space) {
                Err(EncodeError::InsufficientSize(error)) => Err(Some(error)),
                other => other.map_err(|_| None),
            });
            encoded.map(|()| Step::Again)
        }
        Ok(ConnectionState::TransmitTlsData(data)) => {
            data.done();
            Ok(Step::Send)
        }
        Ok(ConnectionState::BlockedHandshake) => Ok(Step::Blocked),
        Ok(ConnectionState::WriteTraffic(_)) => Ok(Step::Writable),
        Ok(ConnectionState::PeerClosed | ConnectionState::Closed) => Ok(Step::Closed),
        // No other state is expected, because TLS early data is never offered.
        Ok(_) => Err(ErrorKind::InvalidData.into()),
    };
    (discard, step)
}

/// Encrypts `plaintext` with a session that has just reported that it is writable.
fn encrypt<Data>(
    status: UnbufferedStatus<'_, '_, Data>,
    plaintext: &[u8],
    outgoing: &mut OutgoingCiphertext,
) -> io::Result<()> {
    let Ok(ConnectionState::WriteTraffic(mut traffic)) = status.state else {
        return Err(ErrorKind::BrokenPipe.into());
    };
    outgoing.fill(|space| match traffic.encrypt(plaintext, space) {
        Err(EncryptError::InsufficientSize(error)) => Err(Some(error)),
        other => other.map_err(|_| None),
    })
}

/// Registers a handshake that has a long message. The returned receiver completes if newer handshakes evict it.
fn register_long_handshake() -> oneshot::Receiver<()> {
    let (sender, evicted) = oneshot::channel();
    let mut handshakes = LONG_HANDSHAKES.lock();
    handshakes.retain(|sender| !sender.is_closed());
    if handshakes.len() >= LONG_HANDSHAKES_MAX {
        handshakes.pop_front();
    }
    handshakes.push_back(sender);
    evicted
}

fn invalid(error: rustls::Error) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, error)
}

impl fmt::Debug for TlsStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("TlsStream").field(&self.inner).finish()
    }
}

impl Drop for TlsStream {
    /// Sends `close_notify` if the socket accepts it without blocking.
    fn drop(&mut self) {
        if self.outgoing.is_empty() && !self.session.common().is_handshaking() {
            // Errors are ignored, because `close_notify` is sent on a best-effort basis.
            let _ = self.queue_close();
            self.try_flush();
        }
    }
}

impl TlsStream {
    fn queue_close(&mut self) -> io::Result<()> {
        if self.is_terminated {
            return Ok(());
        }
        self.is_terminated = true;
        let Self {
            session,
            incoming,
            outgoing,
            ..
        } = self;
        match session {
            Session::Client(session) => close(session.process_tls_records(incoming.filled()), outgoing),
            Session::Server(session) => close(session.process_tls_records(incoming.filled()), outgoing),
        }
    }
}

fn close<Data>(status: UnbufferedStatus<'_, '_, Data>, outgoing: &mut OutgoingCiphertext) -> io::Result<()> {
    let Ok(ConnectionState::WriteTraffic(mut traffic)) = status.state else {
        return Ok(());
    };
    // Reserve space first, because a retry after `InsufficientSize` would queue the alert twice.
    outgoing.reserve(CLOSE_BYTES_MAX);
    outgoing.fill(|space| match traffic.queue_close_notify(space) {
        Err(EncryptError::InsufficientSize(error)) => Err(Some(error)),
        other => other.map_err(|_| None),
    })
}

impl AsyncRead for TlsStream {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let before = buf.filled().len();
        loop {
            this.read_buffered(buf)?;
            if buf.filled().len() > before || buf.remaining() == 0 || this.is_at_eof {
                return Poll::Ready(Ok(()));
            }
            let mut space = ReadBuf::new(this.incoming.space(READ_BYTES_MIN));
            ready!(Pin::new(&mut this.inner).poll_read(cx, &mut space))?;
            let count = space.filled().len();
            if count == 0 {
                // Treat EOF without `close_notify` as a normal EOF. The framing layer detects truncation.
                this.is_at_eof = true;
            }
            this.incoming.advance(count);
        }
    }
}

impl AsyncWrite for TlsStream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, plaintext: &[u8]) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        ready!(this.poll_send(cx))?;
        let plaintext = &plaintext[..plaintext.len().min(GATHERED_BYTES)];
        this.encrypt(plaintext)?;
        Poll::Ready(Ok(plaintext.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        ready!(this.poll_send(cx))?;
        Pin::new(&mut this.inner).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        this.queue_close()?;
        ready!(this.poll_send(cx))?;
        Pin::new(&mut this.inner).poll_shutdown(cx)
    }
}

/// Handshakes with an incomplete message longer than [`SHORT_MESSAGE_BYTES`], oldest first. When the queue is full, the
/// oldest is evicted, so that stalled handshakes cannot lock out active ones.
static LONG_HANDSHAKES: Mutex<VecDeque<oneshot::Sender<()>>> = Mutex::new(VecDeque::new());
const LONG_HANDSHAKES_MAX: usize = 256;
/// The time that a handshake may take after it exceeds the short message size.
const LONG_HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// An upper estimate of the size of a `ClientHello`.
const SHORT_MESSAGE_BYTES: usize = 2 * 1024;
/// The maximum size of a handshake message, including record overhead.
const MESSAGE_BYTES_MAX: usize = 72 * 1024;
/// The timeout for delivering the alert after a failed handshake.
const ALERT_TIMEOUT: Duration = Duration::from_secs(1);
/// The maximum plaintext size of a TLS record.
const RECORD_BYTES: usize = 16 * 1024;
/// The number of bytes encrypted per call, small enough to stay in the CPU cache.
const GATHERED_BYTES: usize = 4 * RECORD_BYTES;
/// The number of encrypted bytes that triggers a flush.
const OUTGOING_BYTES_MAX: usize = 4 * GATHERED_BYTES;
/// The maximum size of an encrypted alert.
const CLOSE_BYTES_MAX: usize = 128;
/// The read size during a handshake. It usually fits the client's hello and certificate.
const HANDSHAKE_READ_BYTES: usize = 4 * 1024;
/// The minimum buffer space for a read.
const READ_BYTES_MIN: usize = 4 * 1024;
