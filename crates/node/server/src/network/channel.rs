//! The socket of one connection, with its buffers and their memory charges.

use std::future::Future;
use std::time::Duration;

use futures_util::FutureExt;
use klamm_io::{FileReadError, Progress, Stream, time};

use super::close_reason::CloseReason;
use super::connection::ConnectionLimits;
use super::connection_memory::ConnectionMemory;
use super::deadlines::Deadlines;
use super::frame_buffer::FrameBuffer;
use super::listener_metrics::{BufferedBytes, ListenerMetrics};
use super::request_phases::PhaseTimer;
use crate::dispatch::Apis;
use crate::quota::{MemoryReservation, PoolKind};
use crate::request::{Client, ResponseBuffer};

pub(super) struct Channel {
    pub(super) stream: Stream,
    pub(super) received: FrameBuffer,
    pub(super) outgoing: ResponseBuffer,
    pub(super) memory: ConnectionMemory,
    pub(super) phases: PhaseTimer,
    apis: Apis,
    buffered: BufferedBytes,
}

impl Channel {
    pub(super) fn new(
        stream: Stream,
        apis: Apis,
        client: &Client,
        limits: ConnectionLimits,
        metrics: &ListenerMetrics,
    ) -> Self {
        let slow_requests = match &apis {
            Apis::Broker(broker) => Some(broker.slow_requests.clone()),
            Apis::Controller(_) => None,
        };
        Self {
            stream,
            received: FrameBuffer::new(limits.frame_bytes_max),
            outgoing: ResponseBuffer::default(),
            memory: ConnectionMemory::new(limits.memory),
            phases: PhaseTimer::new(
                apis.clock(),
                metrics.request_phases.as_ref(),
                client.usage.clone().zip(slow_requests),
            ),
            apis,
            buffered: BufferedBytes::new(metrics.buffer_bytes.clone()),
        }
    }

    /// Grows the receive buffer as far as the memory pool allows. Returns `false` if the buffer is full and the pool is exhausted.
    pub(super) fn try_prepare_read(&mut self, client: &Client) -> bool {
        let preferred_bytes = self.received.compact();
        if preferred_bytes > self.memory.buffer_bytes_max() {
            self.memory.try_grow_buffer(self.next_pool(client), preferred_bytes);
            if self.received.pending_bytes() >= self.memory.buffer_bytes_max() {
                return false;
            }
        }
        self.received.grow(preferred_bytes.min(self.memory.buffer_bytes_max()));
        true
    }

    /// Waits until the pool has memory for the rest of the partial frame.
    pub(super) async fn reserve_frame<F: Future<Output = CloseReason>>(
        &mut self,
        client: &Client,
        deadlines: &mut Deadlines<'_, F>,
    ) -> Result<(), CloseReason> {
        let (pool, (_, frame_bytes)) = (self.next_pool(client), self.received.partial_frame());
        tokio::select! {
            biased;
            () = self.memory.reserve_frame(pool, frame_bytes) => Ok(()),
            reason = deadlines.closing.as_mut() => Err(reason),
        }
    }

    fn next_pool(&self, client: &Client) -> PoolKind {
        let (frame_start, frame_bytes) = self.received.partial_frame();
        self.apis.request_pool(client, frame_start, frame_bytes)
    }

    /// Waits for the memory to build a large response, so that unread responses cannot accumulate.
    pub(super) async fn reserve_response<F: Future<Output = CloseReason>>(
        &mut self,
        bytes: usize,
        deadlines: &mut Deadlines<'_, F>,
    ) -> Result<MemoryReservation, CloseReason> {
        self.flush(deadlines).await?;
        tokio::select! {
            biased;
            reservation = self.memory.reserve_response(bytes) => Ok(reservation),
            closed = self.stream.closed() => Err(CloseReason::from_closed(closed)),
            reason = deadlines.closing.as_mut() => Err(reason),
        }
    }

    pub(super) fn record_read(&mut self, count: usize) {
        self.memory.record_read(count);
        self.received.record_read();
        self.phases.arrived();
    }

    /// Returns whether the responses should be sent before the next request is handled.
    pub(super) fn has_large_responses(&self) -> bool {
        self.outgoing.is_large() || self.memory.is_response_memory_scarce(self.outgoing.size())
    }

    /// Releases buffers while a request waits, because other connections may need the memory.
    pub(super) fn release_buffers_for_wait(&mut self, releases_buffers: bool) {
        if releases_buffers && self.received.is_empty() {
            return self.release_buffers();
        }
        let is_large = self.received.capacity() > BUSY_BUFFER_BYTES_MAX;
        let is_unused = self.received.is_empty() && (is_large || self.memory.limits_requests());
        if is_unused || self.memory.is_buffer_memory_scarce() {
            self.received.shrink();
            self.record_buffer_size();
        }
    }

    /// Mutes the connection for the throttle time. A throttled client does not count as idle.
    pub(super) async fn mute<F: Future<Output = CloseReason>>(
        &mut self,
        ms: i32,
        idle_max: Duration,
        deadlines: &mut Deadlines<'_, F>,
    ) -> Result<(), CloseReason> {
        self.flush(deadlines).await?;
        self.release_buffers_for_wait(false);
        let mut remaining = Duration::from_millis(u64::try_from(ms).unwrap_or(0));
        while !remaining.is_zero() {
            let part = remaining.min((idle_max / 8).max(Duration::from_millis(1)));
            tokio::select! {
                biased;
                () = time::sleep(part) => {}
                reason = deadlines.closing.as_mut() => return Err(reason),
                // Stop muting when the peer closes the connection, and still serve the requests that the peer has already
                // sent.
                _ = self.stream.closed() => return Ok(()),
            }
            deadlines.progress.record();
            remaining -= part;
        }
        Ok(())
    }

    /// Fails if the peer has closed the connection, even if some of its requests are still unread.
    pub(super) fn check_open(&mut self) -> Result<(), CloseReason> {
        let closed = self.stream.closed().now_or_never();
        closed.map_or(Ok(()), |closed| Err(CloseReason::from_closed(closed)))
    }

    /// Writes all responses. Times out if the peer reads nothing for too long.
    pub(super) fn flush<F: Future<Output = CloseReason>>(
        &mut self,
        deadlines: &mut Deadlines<'_, F>,
    ) -> impl Future<Output = Result<(), CloseReason>> {
        self.flush_estimated(None, deadlines)
    }

    /// Like [`Self::flush`], for a response that holds a reservation of its estimated size.
    pub(super) async fn flush_estimated<F: Future<Output = CloseReason>>(
        &mut self,
        estimate: Option<MemoryReservation>,
        deadlines: &mut Deadlines<'_, F>,
    ) -> Result<(), CloseReason> {
        self.phases.sending();
        if self.outgoing.is_empty() {
            // A produce with acks=0 has no response, so its timing ends here.
            self.phases.sent();
            return Ok(());
        }
        let reason = tokio::select! {
            biased;
            sent = self.send(estimate, deadlines.progress) => return sent,
            reason = deadlines.closing.as_mut() => reason,
        };
        // Discard the responses. Part of a response may already have been sent, so sending the buffer again would corrupt
        // the framing.
        self.outgoing.clear();
        Err(reason)
    }

    pub(super) async fn send(
        &mut self,
        estimate: Option<MemoryReservation>,
        progress: &Progress,
    ) -> Result<(), CloseReason> {
        self.apis.count_errors(&mut self.outgoing, self.phases.usage());
        let (only, all);
        let parts = match self.outgoing.only_bytes() {
            Some(bytes) => {
                only = [bytes];
                only.as_slice()
            }
            None => {
                all = self.outgoing.parts();
                all.as_slice()
            }
        };
        let sent = tokio::select! {
            biased;
            sent = self.stream.send_with_progress(parts, progress) => sent,
            () = self.memory.wait_for_stalled_response(self.outgoing.memory_bytes(), estimate, progress) => {
                // After an orderly close, the kernel would keep the unsent bytes for minutes.
                self.stream.reset_on_close();
                return Err(CloseReason::StalledResponse);
            }
        };
        if let Some(error) = sent.as_ref().err().and_then(FileReadError::from_io_error)
            && let (Apis::Broker(broker), Some(directory)) = (&self.apis, self.outgoing.directory_of(error))
        {
            broker.resources.fail_directory(directory, &error.to_string());
        }
        self.outgoing.clear();
        self.phases.sent();
        Ok(sent?)
    }

    pub(super) fn release_buffers(&mut self) {
        self.received.shrink();
        self.outgoing.shrink();
        self.phases.shrink();
        self.record_buffer_size();
    }

    fn record_buffer_size(&mut self) {
        self.memory.shrink_buffer(self.received.capacity());
        self.buffered.set(self.received.capacity());
    }

    /// Releases the receive buffer between requests if it is large, or if its memory is scarce.
    pub(super) fn release_excess_buffer(&mut self) {
        let is_large = self.received.is_empty() && self.received.capacity() > BUSY_BUFFER_BYTES_MAX;
        if is_large || self.memory.is_buffer_memory_scarce() {
            self.received.shrink();
        }
        self.record_buffer_size();
    }
}

/// Buffers larger than this size are released as soon as they are empty. The size is Kafka's default maximum batch size
/// plus headroom.
const BUSY_BUFFER_BYTES_MAX: usize = 1024 * 1024 + 64 * 1024;
