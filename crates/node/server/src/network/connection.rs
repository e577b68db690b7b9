//! One connection: reads frames, dispatches them in order, and writes the responses.
//!
//! Invariants: responses are sent in request order; while a request waits (a fetch for data, a produce for replication)
//! the connection reads nothing further, like a muted channel in Kafka; all responses that are ready when the input is
//! drained are sent in one write. A connection never blocks its thread: work that may read from disk is awaited on a disk
//! thread, and a connection that exceeds its [`TurnBudget`] yields to the others on the thread.

use std::future::{Future, pending};
use std::ops::Range;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use klamm_io::{
    ArrivalTracker, FileReadError, Progress, Stream, Tasks, TurnBudget, WakeGated, record_replication, time,
};

use super::close_reason::{CloseReason, log_close};
use super::connection_memory::ConnectionMemory;
use super::deadlines::{Deadlines, QUIET_INTERVAL, QuietTimer, wait_for_close};
use super::frame_buffer::FrameBuffer;
use super::listener_metrics::{BufferedBytes, ListenerMetrics};
use super::request_phases::PhaseTimer;
use crate::authentication::{FailureLog, FrameKind, SaslSession};
use crate::dispatch::Apis;
use crate::quota::{ConnectionPermit, MemoryReservation, NetworkMemory, PoolKind, Stopwatch, measure, measure_polls};
use crate::request::{Client, HandlerOutcome, ResponseBuffer, peek_api_key};

/// The limits that a listener applies to each connection.
#[derive(Clone, Debug)]
pub(crate) struct ConnectionLimits {
    /// `socket.request.max.bytes`.
    pub(crate) frame_bytes_max: usize,
    /// `connections.max.idle.ms`.
    pub(crate) idle_max: Duration,
    /// The memory pools, shared by all connections.
    pub(crate) memory: Arc<NetworkMemory>,
}

pub(crate) struct Connection {
    /// The SASL session, or `None` on a listener without SASL.
    sasl: Option<Box<SaslSession>>,
    stream: Stream,
    apis: Apis,
    client: Client,
    /// `connections.max.idle.ms`.
    idle_max: Duration,
    received: FrameBuffer,
    outgoing: ResponseBuffer,
    buffered: BufferedBytes,
    memory: ConnectionMemory,
    permit: ConnectionPermit,
    arrivals: ArrivalTracker,
    share: TurnBudget,
    phases: PhaseTimer,
}

/// The pool and the size of a request that is large enough to be charged while it is being processed.
type RequestCharge = (PoolKind, usize);

impl Connection {
    pub(crate) fn new(
        stream: Stream,
        sasl: Option<Box<SaslSession>>,
        apis: Apis,
        client: Client,
        limits: ConnectionLimits,
        metrics: &ListenerMetrics,
        permit: ConnectionPermit,
    ) -> Self {
        let received = FrameBuffer::new(limits.frame_bytes_max);
        Self {
            sasl,
            stream,
            apis: apis.for_connection(),
            client,
            idle_max: limits.idle_max,
            received,
            outgoing: ResponseBuffer::default(),
            buffered: BufferedBytes::new(metrics.buffer_bytes.clone()),
            memory: ConnectionMemory::new(limits.memory),
            permit,
            arrivals: ArrivalTracker::default(),
            share: TurnBudget::default(),
            phases: PhaseTimer::new(metrics.request_phases.as_ref()),
        }
    }

    /// Serves until the peer disconnects, violates the protocol or goes idle, or until `tasks` is cancelled.
    ///
    /// The future is boxed so that it is allocated only after authentication. It is created here, in a synchronous
    /// function, so that no outer future stores a second copy of the connection.
    pub(crate) fn serve(
        mut self,
        tasks: Tasks,
        failure_log: Arc<FailureLog>,
    ) -> Pin<Box<impl Future<Output = CloseReason>>> {
        Box::pin(async move {
            let reason = self.serve_requests(&tasks).await;
            self.apis.on_connection_closed(&self.client, reason.to_end());
            log_close(&reason, &self.client, &failure_log);
            reason
        })
    }

    async fn serve_requests(&mut self, tasks: &Tasks) -> CloseReason {
        self.stream.set_shutdown_policy(self.client.traits.clone());
        let progress = Progress::default();
        let activity = self.permit.activity();
        let closing = pin!(wait_for_close(tasks, self.idle_max, &progress, &activity));
        let mut closing = pin!(WakeGated::new(closing));
        loop {
            tokio::select! {
                biased;
                ready = self.stream.readable() => if let Err(e) = ready { return e.into() },
                reason = closing.as_mut() => return reason,
                () = self.memory.wait_for_stalled_request() => return CloseReason::StalledRequest,
            }
            activity.mark_active();
            // Boxed so that an inactive connection does not store this future.
            if let Err(reason) = Box::pin(self.serve_while_active(&progress, closing.as_mut())).await {
                return reason;
            }
            self.become_inactive();
        }
    }

    /// Serves requests until the connection is quiet.
    async fn serve_while_active<F: Future<Output = CloseReason>>(
        &mut self,
        progress: &Progress,
        closing: Pin<&mut F>,
    ) -> Result<(), CloseReason> {
        let quiet = pin!(time::timeout(QUIET_INTERVAL, pending()));
        let mut deadlines = Deadlines {
            progress,
            closing,
            quiet: QuietTimer {
                timer: WakeGated::new(quiet),
                is_silent: false,
            },
        };
        loop {
            self.prepare_read(&mut deadlines).await?;
            let has_partial_frame = !self.received.is_empty();
            let mut space = self.received.space();
            let count = tokio::select! {
                biased;
                read = self.stream.read_buf(&mut space) => read?,
                reason = deadlines.closing.as_mut() => return Err(reason),
                () = self.memory.wait_for_stalled_request(), if has_partial_frame => return Err(CloseReason::StalledRequest),
                () = deadlines.quiet.elapsed() => return Ok(()),
            };
            if count == 0 {
                return Err(CloseReason::ByPeer);
            }
            self.record_read(count);
            deadlines.quiet.is_silent = false;
            progress.record();
            self.handle_and_flush(&mut deadlines).await?;
            if count >= LARGE_READ_BYTES && self.share.is_exhausted() {
                // Yield explicitly, because more data is usually available and the next read would not yield.
                time::yield_now().await;
            }
            if !self.received.has_received_frame() {
                // Release the spare buffer capacity, because the rest of the first frame may never arrive.
                return Ok(());
            }
        }
    }

    /// Grows the receive buffer as far as the memory pool allows. Waits only if the buffer is full and the pool is exhausted.
    async fn prepare_read<F: Future<Output = CloseReason>>(
        &mut self,
        deadlines: &mut Deadlines<'_, F>,
    ) -> Result<(), CloseReason> {
        let preferred_bytes = self.received.compact();
        if preferred_bytes > self.memory.buffer_bytes_max() {
            let (frame_start, frame_bytes) = self.received.partial_frame();
            let pool = self.apis.request_pool(&self.client, frame_start, frame_bytes);
            self.memory.try_grow_buffer(pool, preferred_bytes);
            if self.received.pending_bytes() >= self.memory.buffer_bytes_max() {
                tokio::select! {
                    biased;
                    // Boxed to keep the connection's future small.
                    () = Box::pin(self.memory.reserve_frame(pool, frame_bytes)) => {}
                    reason = deadlines.closing.as_mut() => return Err(reason),
                }
            }
        }
        self.received.grow(preferred_bytes.min(self.memory.buffer_bytes_max()));
        Ok(())
    }

    /// Waits for the memory to build a large response, so that unread responses cannot accumulate.
    async fn reserve_response<F: Future<Output = CloseReason>>(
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

    /// Records that `count` bytes were read, and reads again if the read was large. A large read reopens the TCP window of
    /// a blocked sender, so more data arrives immediately. Handling more frames together results in fewer and larger log
    /// writes.
    fn record_read(&mut self, mut count: usize) {
        self.arrivals.record_arrival();
        self.memory.record_read(count);
        self.received.received(count);
        while count >= LARGE_READ_BYTES && self.received.space().len() >= LARGE_READ_BYTES {
            count = self.stream.read_now(self.received.space());
            self.received.received(count);
        }
        self.phases.arrived();
    }

    /// Handles all complete frames in the buffer and writes the responses.
    async fn handle_and_flush<F: Future<Output = CloseReason>>(
        &mut self,
        deadlines: &mut Deadlines<'_, F>,
    ) -> Result<(), CloseReason> {
        match self.handle_frames(deadlines).await {
            Ok(()) => self.flush(deadlines).await?,
            // The peer is not reading, or has disconnected.
            Err(
                reason @ (CloseReason::Idle
                | CloseReason::Evicted
                | CloseReason::StalledRequest
                | CloseReason::StalledResponse
                | CloseReason::Io(_)),
            ) => return Err(reason),
            Err(
                reason @ (CloseReason::Stopping
                | CloseReason::Expired
                | CloseReason::ByPeer
                | CloseReason::Authentication(_)
                | CloseReason::Frame(_)
                | CloseReason::Request(_)),
            ) => {
                // Before closing the connection, send the responses to the earlier requests.
                let _ = Box::pin(time::timeout(CLOSE_FLUSH_TIMEOUT, self.send(None, deadlines.progress))).await;
                return Err(reason);
            }
        }
        let is_large = self.received.is_empty() && self.received.capacity() > BUSY_BUFFER_BYTES_MAX;
        if is_large || self.memory.is_buffer_memory_scarce() {
            self.received.shrink();
        }
        self.record_buffer_size();
        Ok(())
    }

    async fn handle_frames<F: Future<Output = CloseReason>>(
        &mut self,
        deadlines: &mut Deadlines<'_, F>,
    ) -> Result<(), CloseReason> {
        while let Some(range) = self.received.next_frame().map_err(CloseReason::Frame)? {
            self.memory.record_complete_frame();
            // Boxed to keep the connection's future small.
            if self.sasl.is_some() && Box::pin(self.reauthenticate(range.clone(), deadlines)).await? {
                continue;
            }
            let frame = self.received.frame(range.clone());
            let is_replication = self.apis.is_replication_fetch(frame);
            if let Some(wait) = self.apis.wait_if_not_ready(frame) {
                self.flush(deadlines).await?;
                tokio::select! {
                    biased;
                    () = wait => {}
                    reason = deadlines.closing.as_mut() => return Err(reason),
                }
            }
            let estimate = match self.estimate_large_response(range.clone()) {
                Some(bytes) => Some(Box::pin(self.reserve_response(bytes, deadlines)).await?),
                None => None,
            };
            let mut stopwatch = self.apis.start_stopwatch(self.received.frame(range.clone()));
            self.outgoing.exempt_from_request_quota();
            let (mut outcome, charge) = measure(stopwatch.as_deref_mut(), || self.handle(range))?;
            // Borrow the deferred reply instead of moving it, so that the connection's future stores only one copy.
            while let HandlerOutcome::Deferred(reply) = &mut outcome {
                self.phases.deferred();
                // A request that only waits is not charged, because it may be waiting for requests that need the same pool.
                let charge = charge.filter(|_| reply.is_processing());
                let _request_memory = charge.map(|(pool, bytes)| self.memory.charge_request(pool, bytes));
                self.release_buffers_for_wait(reply.releases_buffers());
                self.flush(deadlines).await?;
                let has_buffer = self.received.is_empty() && self.received.capacity() > 0;
                let next = tokio::select! {
                    biased;
                    replied = measure_polls(stopwatch.as_deref_mut(), reply.write_to(&mut self.outgoing)) => replied?,
                    reason = deadlines.closing.as_mut() => return Err(reason),
                    // Detect immediately if another node crashes while its fetch is waiting.
                    closed = self.stream.closed(), if is_replication => return Err(CloseReason::from_closed(closed)),
                    // Release the buffers during a long wait, because most consumers spend most of their time waiting.
                    () = deadlines.quiet.elapsed(), if has_buffer => { self.release_buffers(); continue }
                };
                outcome = next;
            }
            let mute_ms = self.record_request_time(stopwatch);
            if estimate.is_some() || self.has_large_responses() {
                self.flush_estimated(estimate, deadlines).await?;
            }
            if mute_ms > 0 {
                Box::pin(self.mute(mute_ms, deadlines)).await?;
            }
            if !self.received.is_empty() && self.share.is_exhausted() {
                // Send finished responses before yielding to other connections.
                self.flush(deadlines).await?;
                time::yield_now().await;
            }
        }
        Ok(())
    }

    fn estimate_large_response(&mut self, range: Range<usize>) -> Option<usize> {
        if !self.memory.limits_responses() {
            return None;
        }
        self.apis.estimate_large_response(self.received.frame(range))
    }

    /// Returns whether the responses should be sent before the next request is handled.
    fn has_large_responses(&self) -> bool {
        self.outgoing.is_large() || self.memory.is_response_memory_scarce(self.outgoing.size())
    }

    /// Records a completed request's processing time and returns the throttle time in milliseconds.
    fn record_request_time(&mut self, stopwatch: Option<Box<Stopwatch>>) -> i32 {
        if let Some(mut stopwatch) = stopwatch {
            stopwatch.add(self.outgoing.take_offloaded_time());
            self.apis.charge_time(&self.client, &stopwatch, &mut self.outgoing);
        }
        let mute_ms = self.outgoing.take_mute_ms();
        self.phases.replied(mute_ms);
        mute_ms
    }

    /// Releases buffers while a request waits, because other connections may need the memory.
    fn release_buffers_for_wait(&mut self, releases_buffers: bool) {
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
    async fn mute<F: Future<Output = CloseReason>>(
        &mut self,
        ms: i32,
        deadlines: &mut Deadlines<'_, F>,
    ) -> Result<(), CloseReason> {
        self.flush(deadlines).await?;
        self.release_buffers_for_wait(false);
        let mut remaining = Duration::from_millis(u64::try_from(ms).unwrap_or(0));
        while !remaining.is_zero() {
            let part = remaining.min((self.idle_max / 8).max(Duration::from_millis(1)));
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

    /// Returns whether the frame was part of a re-authentication. If re-authentication fails, the response is delayed and
    /// the connection is then closed.
    async fn reauthenticate<F: Future<Output = CloseReason>>(
        &mut self,
        range: Range<usize>,
        deadlines: &mut Deadlines<'_, F>,
    ) -> Result<bool, CloseReason> {
        let Some(sasl) = &mut self.sasl else {
            return Ok(false);
        };
        let mut reply = ResponseBuffer::default();
        match sasl
            .process(&self.apis, &self.client, self.received.frame(range), &mut reply)
            .await
        {
            Ok(FrameKind::Request) => return Ok(false),
            Ok(FrameKind::Expired) => return Err(CloseReason::Expired),
            Ok(FrameKind::Reauthentication) => {
                self.outgoing.append(reply);
                let principal = sasl.principal();
                // Update the principal. The user cannot change, but may have re-authenticated with a delegation token
                // instead of a password.
                if *self.client.principal != principal {
                    self.client = self.apis.authenticated(self.client.clone(), principal);
                }
            }
            Err(error) => {
                let delay = sasl.failure_delay();
                self.flush(deadlines).await?;
                time::sleep(delay).await;
                self.outgoing.append(reply);
                return Err(error.into());
            }
        }
        Ok(true)
    }

    /// Dispatches a frame, together with any following frames that can be batched with it.
    fn handle(&mut self, range: Range<usize>) -> Result<(HandlerOutcome, Option<RequestCharge>), CloseReason> {
        if self.stream.is_shut_down() {
            // The client has retried on another connection, so this request could duplicate or overwrite a newer one.
            return Err(CloseReason::Evicted);
        }
        let frame = self.received.frame(range.clone());
        let api = peek_api_key(frame);
        self.phases.begin(api);
        self.client.traits.record_request(api);
        if self.apis.is_batchable(frame) && !self.apis.has_produce_quota(&self.client, frame) {
            let apis = &self.apis;
            let mut ranges = self.received.take_frames_while(|frame| apis.is_batchable(frame));
            if !ranges.is_empty() {
                ranges.insert(0, range);
                let bytes = ranges.iter().map(Range::len).sum();
                let frames = self.received.frames(&ranges);
                let outcome = apis.handle_together(&mut self.client, frames, &mut self.outgoing);
                self.phases.handled(ranges.len(), false);
                let charge = self
                    .memory
                    .is_charged_request(bytes)
                    .then_some((PoolKind::Requests, bytes));
                return Ok((outcome?, charge));
            }
        }
        let frame = self.received.frame(range);
        if self.apis.is_replication_fetch(frame) {
            record_replication();
            self.outgoing.mark_follower_fetch();
        }
        let is_charged = self.memory.is_charged_request(frame.len());
        let charge = is_charged.then(|| (self.apis.request_pool(&self.client, frame, frame.len()), frame.len()));
        let outcome = self.apis.handle(&mut self.client, frame, &mut self.outgoing);
        self.phases.handled(1, self.outgoing.take_is_follower_fetch());
        Ok((outcome?, charge))
    }

    /// Writes all responses. Times out if the peer reads nothing for too long.
    fn flush<F: Future<Output = CloseReason>>(
        &mut self,
        deadlines: &mut Deadlines<'_, F>,
    ) -> impl Future<Output = Result<(), CloseReason>> {
        self.flush_estimated(None, deadlines)
    }

    /// Like [`Self::flush`], for a response that holds a reservation of its estimated size.
    async fn flush_estimated<F: Future<Output = CloseReason>>(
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

    async fn send(&mut self, estimate: Option<MemoryReservation>, progress: &Progress) -> Result<(), CloseReason> {
        self.apis.count_errors(&mut self.outgoing);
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

    /// Marks the connection as inactive and releases its unused buffers.
    fn become_inactive(&mut self) {
        self.permit.mark_inactive();
        self.release_buffers();
    }

    fn release_buffers(&mut self) {
        self.received.shrink();
        self.outgoing.shrink();
        self.phases.shrink();
        self.record_buffer_size();
    }

    fn record_buffer_size(&mut self) {
        self.memory.shrink_buffer(self.received.capacity());
        self.buffered.set(self.received.capacity());
    }
}

/// After a read of at least this many bytes, the connection immediately reads again into the remaining buffer space.
const LARGE_READ_BYTES: usize = 32 * 1024;
/// Buffers larger than this size are released as soon as they are empty. The size is Kafka's default maximum batch size
/// plus headroom.
const BUSY_BUFFER_BYTES_MAX: usize = 1024 * 1024 + 64 * 1024;
/// Timeout for sending the last responses on a closing connection.
const CLOSE_FLUSH_TIMEOUT: Duration = Duration::from_secs(1);
