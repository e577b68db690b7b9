//! A simulated connection: two pipes, each of which delivers bytes in order after a latency.

use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::io::ReadBuf;
use tokio::time::Instant;

use super::{Interceptor, NetBehavior, random_duration};
use crate::Random;
use crate::sim::trace::hash_bytes;
use crate::sim::{SimRandom, Trace};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Side {
    Client = 0,
    Server = 1,
}

impl Side {
    pub(super) fn other(self) -> Self {
        match self {
            Self::Client => Self::Server,
            Self::Server => Self::Client,
        }
    }
}

#[derive(Debug)]
pub(super) struct Connection {
    id: u64,
    /// The client address and the server address.
    addresses: [SocketAddr; 2],
    behavior: NetBehavior,
    random: SimRandom,
    trace: Trace,
    start: Instant,
    /// The client's [`crate::ConnectOptions::dead_peer_timeout`].
    dead_peer_timeout: Option<Duration>,
    pub(super) interceptor: Option<Arc<dyn Interceptor>>,
    /// The client-to-server pipe and the server-to-client pipe.
    pipes: Mutex<[Pipe; 2]>,
}

#[derive(Debug, Default)]
struct Pipe {
    segments: VecDeque<(Instant, Bytes)>,
    queued_bytes: usize,
    /// The arrival time of the last segment. Later segments cannot arrive earlier.
    last_due: Option<Instant>,
    /// The time at which the reader sees EOF, once the writer has closed.
    end: Option<Instant>,
    /// The time at which the reader sees the connection reset.
    reset: Option<Instant>,
    /// Whether the reader sees EOF instead of that reset, because the writer's process has exited.
    has_writer_exited: bool,
    /// The time at which the reader's dead peer timeout expires, unless packets pass in both directions before then.
    expiry: Option<Instant>,
    /// Delivery is suspended by a network partition.
    is_blocked: bool,
    /// Whether a host has lost power. If so, the pipe delivers nothing except a connection reset.
    is_powered_off: bool,
    /// Whether a write above [`SMALL_PACKET_BYTES_MAX`] silences the connection.
    loses_large_packets: bool,
    /// The reader has fully closed its end.
    is_reader_closed: bool,
    reader: Option<Waker>,
    writer: Option<Waker>,
}

/// The result of a read attempt.
pub(super) enum Arrival {
    Bytes,
    End,
    /// Nothing can be read yet. The next data, EOF or reset arrives at the given time.
    At(Instant),
    Pending,
}

impl Connection {
    pub(super) fn new(
        id: u64,
        addresses: [SocketAddr; 2],
        behavior: NetBehavior,
        random: SimRandom,
        trace: Trace,
        start: Instant,
        dead_peer_timeout: Option<Duration>,
    ) -> Self {
        Self {
            id,
            addresses,
            behavior,
            random,
            trace,
            start,
            dead_peer_timeout,
            interceptor: None,
            pipes: Mutex::default(),
        }
    }

    pub(super) fn address(&self, side: Side) -> SocketAddr {
        self.addresses[side as usize]
    }

    pub(super) fn touches(&self, host: IpAddr) -> bool {
        self.addresses.iter().any(|address| address.ip() == host)
    }

    /// Returns whether the peer's close has reached `side`, regardless of unread bytes.
    pub(super) fn has_end_arrived(&self, side: Side) -> bool {
        let end = self.pipes.lock()[side.other() as usize].end;
        end.is_some_and(|due| due <= Instant::now())
    }

    /// Reads at most one delivered segment for `side` into `buf`. Registers `waker` for later events.
    pub(super) fn read(&self, side: Side, buf: &mut ReadBuf<'_>, waker: &Waker) -> io::Result<Arrival> {
        let now = Instant::now();
        let mut pipes = self.pipes.lock();
        let pipe = &mut pipes[side.other() as usize];
        pipe.reader = Some(waker.clone());
        if pipe.expiry.is_some_and(|due| due <= now) {
            return Err(ErrorKind::TimedOut.into());
        }
        if pipe.is_blocked {
            return Ok(pipe.expiry.map_or(Arrival::Pending, Arrival::At));
        }
        if pipe.reset.is_some_and(|due| due <= now) {
            return if pipe.has_writer_exited {
                Ok(Arrival::End)
            } else {
                Err(ErrorKind::ConnectionReset.into())
            };
        }
        let mut next = pipe.reset.into_iter().chain(pipe.expiry).min();
        if !pipe.is_powered_off {
            match pipe.segments.front_mut() {
                Some((due, bytes)) if *due <= now => {
                    let read = bytes.len().min(buf.remaining());
                    buf.put_slice(&bytes.split_to(read));
                    if bytes.is_empty() {
                        pipe.segments.pop_front();
                    }
                    pipe.queued_bytes -= read;
                    wake(&mut pipe.writer);
                    drop(pipes);
                    self.trace
                        .record("read", &[self.id, side as u64, read as u64, self.elapsed(now)]);
                    return Ok(Arrival::Bytes);
                }
                Some((due, _)) => next = Some(next.map_or(*due, |reset| reset.min(*due))),
                None => match pipe.end {
                    Some(due) if due <= now => return Ok(Arrival::End),
                    Some(due) => next = Some(next.map_or(due, |reset| reset.min(due))),
                    None => {}
                },
            }
        }
        Ok(next.map_or(Arrival::Pending, Arrival::At))
    }

    /// Writes bytes from `side`. Returns `None` and registers `waker` if the window is full.
    pub(super) fn write(&self, side: Side, bytes: &[u8], waker: &Waker) -> io::Result<Option<usize>> {
        let now = Instant::now();
        if self.random.one_in(self.behavior.resets_one_in) {
            self.reset();
        }
        let mut pipes = self.pipes.lock();
        if pipes[side.other() as usize].reset.is_some() {
            return Err(ErrorKind::ConnectionReset.into());
        }
        let pipe = &mut pipes[side as usize];
        if pipe.end.is_some() || pipe.is_reader_closed {
            return Err(ErrorKind::BrokenPipe.into());
        }
        let len = bytes
            .len()
            .min(self.behavior.window_bytes.saturating_sub(pipe.queued_bytes));
        if len == 0 {
            pipe.writer = Some(waker.clone());
            return Ok(None);
        }
        let mut remaining = self.intercept(side, bytes, len);
        while !remaining.is_empty() {
            let segment_len = match self.random.below(8) {
                0 => self.random.between(1, remaining.len() as u64) as usize,
                _ => remaining.len(),
            };
            let due = self.due(pipe, now);
            pipe.segments.push_back((due, remaining.split_to(segment_len)));
        }
        pipe.queued_bytes += len;
        self.trace.count_socket_write();
        wake(&mut pipe.reader);
        let is_lost = pipe.loses_large_packets && len > SMALL_PACKET_BYTES_MAX;
        drop(pipes);
        if is_lost {
            self.power_off();
        }
        let numbers = [self.id, side as u64, hash_bytes(&bytes[..len]), self.elapsed(now)];
        self.trace.record("write", &numbers);
        Ok(Some(len))
    }

    /// Returns the first `len` bytes of a write as the peer receives them.
    fn intercept(&self, side: Side, bytes: &[u8], len: usize) -> Bytes {
        let Some(interceptor) = &self.interceptor else {
            return Bytes::copy_from_slice(&bytes[..len]);
        };
        let mut edited = bytes.to_vec();
        match side {
            Side::Client => interceptor.inspect_request(bytes),
            Side::Server => interceptor.edit_response(&mut edited),
        }
        Bytes::copy_from_slice(&edited[..len])
    }

    /// Closes the sending direction of `side`.
    pub(super) fn end(&self, side: Side) {
        let now = Instant::now();
        let mut pipes = self.pipes.lock();
        let pipe = &mut pipes[side as usize];
        if pipe.end.is_none() {
            pipe.end = Some(self.due(pipe, now));
            wake(&mut pipe.reader);
            self.trace.record("end", &[self.id, side as u64, self.elapsed(now)]);
        }
    }

    /// Closes the receiving direction of `side`, so that the peer's writes fail.
    pub(super) fn stop_reading(&self, side: Side) {
        let mut pipes = self.pipes.lock();
        let pipe = &mut pipes[side.other() as usize];
        // A host without power cannot notify its peer.
        if !pipe.is_powered_off {
            pipe.is_reader_closed = true;
            wake(&mut pipe.writer);
        }
    }

    /// Resets the connection. Writers see the reset immediately, and readers after the network latency.
    pub(super) fn reset(&self) {
        let now = Instant::now();
        for pipe in self.pipes.lock().iter_mut() {
            let due = now + random_duration(&self.random, &self.behavior.latency);
            pipe.reset.get_or_insert(due);
            wake(&mut pipe.reader);
            wake(&mut pipe.writer);
        }
    }

    /// Closes the socket of a process that has exited. As in TCP, the peer reads EOF unless the socket has unread data.
    pub(super) fn close_after_exit(&self, side: Side) {
        let mut pipes = self.pipes.lock();
        let received = pipes[side.other() as usize].segments.front();
        let has_unread_data = received.is_some_and(|(due, _)| *due <= Instant::now());
        let pipe = &mut pipes[side as usize];
        pipe.has_writer_exited |= pipe.reset.is_none() && !has_unread_data;
        drop(pipes);
        self.reset();
    }

    /// Resets the connection for `side`, and silences it for the other side.
    pub(super) fn reset_one_side(&self, side: Side) {
        self.power_off();
        let pipe = &mut self.pipes.lock()[side.other() as usize];
        pipe.reset.get_or_insert(Instant::now());
        wake(&mut pipe.reader);
    }

    pub(super) fn side_of(&self, host: IpAddr) -> Option<Side> {
        [Side::Client, Side::Server]
            .into_iter()
            .find(|side| self.address(*side).ip() == host)
    }

    pub(super) fn power_off(&self) {
        let mut pipes = self.pipes.lock();
        for pipe in pipes.iter_mut() {
            pipe.is_powered_off = true;
        }
        self.update_expiry(&mut pipes);
    }

    pub(super) fn set_large_packet_loss(&self, loses_large_packets: bool) {
        for pipe in self.pipes.lock().iter_mut() {
            pipe.loses_large_packets = loses_large_packets;
        }
    }

    /// Suspends or resumes delivery from one host to another.
    pub(super) fn set_blocked(&self, from: IpAddr, to: IpAddr, is_blocked: bool) {
        let mut pipes = self.pipes.lock();
        for side in [Side::Client, Side::Server] {
            if self.address(side).ip() == from && self.address(side.other()).ip() == to {
                let pipe = &mut pipes[side as usize];
                pipe.is_blocked = is_blocked;
                wake(&mut pipe.reader);
            }
        }
        self.update_expiry(&mut pipes);
    }

    /// Starts or cancels the client's dead peer timeout. An acknowledgement needs both directions.
    fn update_expiry(&self, pipes: &mut [Pipe; 2]) {
        let Some(timeout) = self.dead_peer_timeout else { return };
        let now = Instant::now();
        let is_silent = pipes.iter().any(|pipe| pipe.is_blocked || pipe.is_powered_off);
        let [to_server, to_client] = pipes;
        if to_client.expiry.is_some_and(|due| due <= now) {
            // The client's kernel has discarded the connection with its undelivered data.
            to_server.reset.get_or_insert(now);
            wake(&mut to_server.reader);
        } else {
            to_client.expiry = is_silent.then_some(to_client.expiry.unwrap_or(now + timeout));
            wake(&mut to_client.reader);
        }
    }

    fn due(&self, pipe: &mut Pipe, now: Instant) -> Instant {
        let due = now + random_duration(&self.random, &self.behavior.latency);
        let due = pipe.last_due.map_or(due, |last| last.max(due));
        pipe.last_due = Some(due);
        due
    }

    fn elapsed(&self, now: Instant) -> u64 {
        u64::try_from(now.duration_since(self.start).as_micros()).unwrap_or(u64::MAX)
    }
}

fn wake(waker: &mut Option<Waker>) {
    if let Some(waker) = waker.take() {
        waker.wake();
    }
}

const SMALL_PACKET_BYTES_MAX: usize = 1400;
