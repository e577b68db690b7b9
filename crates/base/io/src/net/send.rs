//! Sends a response that consists of in-memory bytes interleaved with file regions.
//!
//! Large regions go from the page cache to the socket with `sendfile`. Small ones are copied and sent with the adjacent
//! parts, because a system call costs more than the copy. Sending never blocks on the disk if the caller has prefetched
//! cold ranges. If `sendfile` fails, as it does on some file systems and in some sandboxes, the rest of the region is copied.

use std::io::{self, ErrorKind, IoSlice};
use std::ops::Range;
use std::os::fd::BorrowedFd;
use std::sync::Once;
use std::sync::atomic::{AtomicU32, Ordering};

use rustix::io::Errno;
use rustix::net::SendAncillaryBuffer;
use tokio::io::Interest;
use tokio::net::TcpStream;

use super::file_read_error::{FileReadError, read_region};
use crate::FileHandle;
use crate::platform::{SEND_FLAGS, SEND_MORE, SENDFILE_BYTES_MAX, send_file};

/// Shows whether a long send is making progress. Every system call that sends bytes records it. Only one task may use it.
#[derive(Debug, Default)]
pub struct Progress {
    count: AtomicU32,
    /// The count at the last call of [`Self::take`].
    taken_count: AtomicU32,
}

impl Progress {
    pub fn record(&self) {
        self.count.store(self.count().wrapping_add(1), Ordering::Relaxed);
    }

    /// Returns a number that changes whenever there is progress.
    pub fn count(&self) -> u32 {
        self.count.load(Ordering::Relaxed)
    }

    /// Returns whether there was progress since the last call.
    pub fn take(&self) -> bool {
        let count = self.count();
        self.taken_count.swap(count, Ordering::Relaxed) != count
    }
}

/// One part of the data to send.
#[derive(Clone, Copy, Debug)]
pub enum Part<'a> {
    Bytes(&'a [u8]),
    /// A file region of `len` bytes, starting at `position` in `file`.
    File {
        file: &'a FileHandle,
        position: u64,
        len: u64,
    },
}

impl Part<'_> {
    pub fn len(&self) -> u64 {
        match self {
            Self::Bytes(bytes) => bytes.len() as u64,
            Self::File { len, .. } => *len,
        }
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

/// Sends all parts. Returns when the kernel has accepted the last byte.
pub(super) async fn send_over_tcp(socket: &TcpStream, parts: &[Part<'_>], progress: &Progress) -> io::Result<()> {
    let socket = Destination { socket, progress };
    if let [Part::Bytes(bytes)] = *parts {
        // Fast path for most responses: a single part that fits in the socket buffer.
        let sent = socket.send_now(next_step(bytes))?;
        return match bytes.get(sent..).unwrap_or_default() {
            [] => Ok(()),
            rest => Box::pin(send_bytes(socket, rest)).await,
        };
    }
    // Box the slow path, so that its large future does not increase the memory use of idle connections.
    Box::pin(send_gathered(socket, parts)).await
}

async fn send_gathered(socket: Destination<'_>, parts: &[Part<'_>]) -> io::Result<()> {
    let mut gathered = GatherBuffer {
        pieces: Vec::with_capacity(parts.len().min(PIECES_MAX)),
        copied: Vec::new(),
        borrowed_bytes: 0,
        remaining_bytes: parts.iter().fold(0, |sum, part| sum.saturating_add(part.len())),
    };
    for part in parts {
        match *part {
            Part::Bytes(bytes) => gathered.borrow(socket, bytes).await?,
            Part::File { file, position, len } => match file.file_descriptor() {
                Some(descriptor) if len > COPIED_REGION_BYTES_MAX => {
                    gathered.transfer(socket, file, descriptor, position, len).await?;
                }
                _ => gathered.copy(socket, file, position, len).await?,
            },
        }
    }
    gathered.flush(socket).await
}

/// Sends all parts without `sendfile`, by copying file regions through a buffer.
pub(super) async fn send_by_copying<W>(stream: &mut W, parts: &[Part<'_>], progress: &Progress) -> io::Result<()>
where
    W: tokio::io::AsyncWrite + Unpin,
{
    for part in parts {
        match *part {
            Part::Bytes(bytes) => write_all(stream, bytes, progress).await?,
            Part::File {
                file,
                mut position,
                len,
            } => {
                let end = position.checked_add(len).ok_or(ErrorKind::InvalidInput)?;
                while position < end {
                    let mut step = vec![0; (end - position).min(COPIED_REGION_BYTES_MAX) as usize];
                    read_region(file, &mut step, position)?;
                    write_all(stream, &step, progress).await?;
                    position += step.len() as u64;
                }
            }
        }
    }
    Ok(())
}

async fn write_all<W>(stream: &mut W, mut bytes: &[u8], progress: &Progress) -> io::Result<()>
where
    W: tokio::io::AsyncWrite + Unpin,
{
    use tokio::io::AsyncWriteExt;

    while !bytes.is_empty() {
        let written = stream.write(bytes).await?;
        progress.record();
        bytes = bytes.get(written..).unwrap_or_default();
    }
    Ok(())
}

/// A destination socket and the progress flag of the current send.
#[derive(Clone, Copy)]
struct Destination<'a> {
    socket: &'a TcpStream,
    progress: &'a Progress,
}

impl Destination<'_> {
    /// Sends as many bytes as the kernel accepts without blocking.
    fn send_now(self, bytes: &[u8]) -> io::Result<usize> {
        let send = || retry_on_eintr(|| rustix::net::send(self.socket, bytes, SEND_FLAGS));
        match self.socket.try_io(Interest::WRITABLE, send) {
            Ok(sent) => {
                self.progress.record();
                Ok(sent)
            }
            Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(0),
            Err(error) => Err(error),
        }
    }
}

/// A buffer that gathers bytes, so that they can be sent with one system call.
struct GatherBuffer<'a> {
    pieces: Vec<Piece<'a>>,
    copied: Vec<u8>,
    borrowed_bytes: usize,
    /// The number of bytes that remain to be sent after the bytes in this buffer.
    remaining_bytes: u64,
}

enum Piece<'a> {
    Borrowed(&'a [u8]),
    /// A range of the copied bytes.
    Copied(Range<usize>),
}

impl<'a> GatherBuffer<'a> {
    async fn borrow(&mut self, socket: Destination<'_>, bytes: &'a [u8]) -> io::Result<()> {
        for step in bytes.chunks(SEND_BYTES_MAX) {
            self.remaining_bytes -= step.len() as u64;
            self.borrowed_bytes += step.len();
            self.pieces.push(Piece::Borrowed(step));
            self.flush_if_full(socket).await?;
        }
        Ok(())
    }

    /// Sends the gathered bytes, and then a file region with `sendfile`. Copies the bytes that `sendfile` fails to send.
    async fn transfer(
        &mut self,
        socket: Destination<'_>,
        file: &FileHandle,
        descriptor: BorrowedFd<'_>,
        position: u64,
        len: u64,
    ) -> io::Result<()> {
        self.flush(socket).await?;
        let mut unsent = position..position.checked_add(len).ok_or(ErrorKind::InvalidInput)?;
        let outcome = send_region(socket, descriptor, &mut unsent).await;
        self.remaining_bytes -= unsent.start - position;
        let Err(error) = outcome else { return Ok(()) };
        match Errno::from_io_error(&error) {
            Some(Errno::IO) => Err(FileReadError::wrap(file, error)),
            None | Some(Errno::PIPE | Errno::CONNRESET) => Err(error),
            // `sendfile` does not report which side failed. If the file or the socket is broken, the copy fails there too.
            Some(_) => {
                self.copy(socket, file, unsent.start, unsent.end - unsent.start).await?;
                self.flush(socket).await?;
                static LOGGED: Once = Once::new();
                LOGGED.call_once(|| tracing::info!(%error, "sendfile failed; copying such records through a buffer"));
                Ok(())
            }
        }
    }

    /// Copies a file region into the buffer. A large region, which is copied only if `sendfile` is unavailable, is processed
    /// in chunks.
    async fn copy(
        &mut self,
        socket: Destination<'_>,
        file: &FileHandle,
        mut position: u64,
        len: u64,
    ) -> io::Result<()> {
        let end = position.checked_add(len).ok_or(ErrorKind::InvalidInput)?;
        while position < end {
            let step = (end - position).min(COPIED_REGION_BYTES_MAX);
            let start = self.copied.len();
            self.copied.resize(start + step as usize, 0);
            read_region(file, &mut self.copied[start..], position)?;
            self.pieces.push(Piece::Copied(start..self.copied.len()));
            self.remaining_bytes -= step;
            position += step;
            self.flush_if_full(socket).await?;
        }
        Ok(())
    }

    async fn flush_if_full(&mut self, socket: Destination<'_>) -> io::Result<()> {
        let is_large = self.copied.len() + self.borrowed_bytes >= SEND_BYTES_MAX;
        if is_large || self.pieces.len() >= PIECES_MAX {
            self.flush(socket).await?;
        }
        if is_large && self.remaining_bytes > 0 {
            // Yield, because a fast receiver would otherwise occupy this thread for the whole response.
            tokio::task::yield_now().await;
        }
        Ok(())
    }

    async fn flush(&mut self, socket: Destination<'_>) -> io::Result<()> {
        if self.pieces.is_empty() {
            return Ok(());
        }
        let mut slices: Vec<IoSlice<'_>> = Vec::with_capacity(self.pieces.len());
        slices.extend(self.pieces.iter().map(|piece| match piece {
            Piece::Borrowed(bytes) => IoSlice::new(bytes),
            Piece::Copied(range) => IoSlice::new(&self.copied[range.clone()]),
        }));
        // `MSG_MORE` delays a partial packet, so set it only if more bytes follow immediately.
        send_slices(socket, &mut slices, self.remaining_bytes > 0).await?;
        self.pieces.clear();
        self.copied.clear();
        self.borrowed_bytes = 0;
        Ok(())
    }
}

async fn send_bytes(socket: Destination<'_>, mut bytes: &[u8]) -> io::Result<()> {
    while !bytes.is_empty() {
        let step = next_step(bytes);
        let sent = when_writable(socket, || rustix::net::send(socket.socket, step, SEND_FLAGS)).await?;
        bytes = bytes.get(sent..).unwrap_or_default();
        if !bytes.is_empty() {
            // Yield, because a fast receiver would otherwise occupy this thread for the whole response.
            tokio::task::yield_now().await;
        }
    }
    Ok(())
}

/// Returns the bytes for the next `send` call.
fn next_step(bytes: &[u8]) -> &[u8] {
    bytes.get(..SEND_BYTES_MAX).unwrap_or(bytes)
}

async fn send_slices(socket: Destination<'_>, mut slices: &mut [IoSlice<'_>], more: bool) -> io::Result<()> {
    let mut flags = SEND_FLAGS;
    if more {
        flags |= SEND_MORE;
    }
    while !slices.is_empty() {
        let sent = when_writable(socket, || {
            rustix::net::sendmsg(socket.socket, slices, &mut SendAncillaryBuffer::default(), flags)
        })
        .await?;
        IoSlice::advance_slices(&mut slices, sent);
    }
    Ok(())
}

/// Sends a file region with `sendfile`, and removes the sent bytes from `unsent`, even if it fails.
async fn send_region(socket: Destination<'_>, descriptor: BorrowedFd<'_>, unsent: &mut Range<u64>) -> io::Result<()> {
    while !unsent.is_empty() {
        let step = (unsent.end - unsent.start).min(SENDFILE_BYTES_MAX) as usize;
        let send = || send_file(socket.socket, descriptor, &mut unsent.start, step);
        match when_writable(socket, send).await? {
            // The file was truncated after a header declared its length, so the frame cannot be completed.
            0 => return Err(ErrorKind::UnexpectedEof.into()),
            // Yield, because a fast receiver would otherwise occupy this thread for the whole region.
            sent if sent == step && !unsent.is_empty() => tokio::task::yield_now().await,
            _ => {}
        }
    }
    Ok(())
}

async fn when_writable<T>(
    destination: Destination<'_>,
    mut call: impl FnMut() -> rustix::io::Result<T>,
) -> io::Result<T> {
    let sent = destination
        .socket
        .async_io(Interest::WRITABLE, || retry_on_eintr(&mut call))
        .await?;
    destination.progress.record();
    Ok(sent)
}

fn retry_on_eintr<T>(mut call: impl FnMut() -> rustix::io::Result<T>) -> io::Result<T> {
    loop {
        match call() {
            Err(Errno::INTR) => {}
            other => return other.map_err(io::Error::from),
        }
    }
}

/// The largest region that is copied. Above this size, `sendfile` is cheaper.
const COPIED_REGION_BYTES_MAX: u64 = 32 * 1024;
/// The maximum number of slices per system call. The kernel limit is 1,024.
const PIECES_MAX: usize = 256;
/// The maximum number of bytes per `send` call, and the number of gathered bytes that triggers a flush.
const SEND_BYTES_MAX: usize = 256 * 1024;
