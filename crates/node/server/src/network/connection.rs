//! One connection: reads frames, dispatches them in order, and writes the responses.
//!
//! Invariants: responses are sent in request order. A connection handles one request at a time, like a muted channel in Kafka, except
//! that it may store a Produce request while earlier ones wait for their commit (decision 5).
//! Other responses that are ready when the input is drained are sent in one write. Work that may read from disk is awaited on a
//! disk thread, and a connection that exceeds its [`TurnBudget`] yields to the others on the thread.

use std::future::{Future, pending};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use klamm_io::{Progress, Stream, Tasks, TurnBudget, WakeGated, time};
use klamm_protocol::ApiKey;

use super::channel::Channel;
use super::close_reason::{CloseReason, log_close};
use super::commit_queue::CommitQueue;
use super::deadlines::{Deadlines, QUIET_INTERVAL, QuietTimer, wait_for_close};
use super::listener_metrics::ListenerMetrics;
use crate::authentication::{FailureLog, FrameKind, SaslSession};
use crate::dispatch::Apis;
use crate::quota::{ConnectionPermit, MemoryPool, NetworkMemory, Stopwatch, measure, measure_polls};
use crate::request::{Client, HandlerOutcome, RequestError, ResponseBuffer, peek_api_key};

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
    pub(super) channel: Channel,
    pub(super) commits: CommitQueue,
    /// The time for which the connection is muted once all stored requests are answered.
    mute_ms: i32,
    /// Whether the last response had a throttle time.
    pub(super) was_throttled: bool,
    apis: Apis,
    client: Client,
    /// `connections.max.idle.ms`.
    idle_max: Duration,
    permit: ConnectionPermit,
}

/// A request whose handler has returned.
struct Handled {
    outcome: Result<HandlerOutcome, RequestError>,
    /// The pool that is charged while another thread processes the request, if the request is large enough.
    pool: Option<MemoryPool>,
}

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
        let apis = apis.for_connection();
        Self {
            sasl,
            idle_max: limits.idle_max,
            channel: Channel::new(stream, apis.clone(), &client, limits, metrics),
            commits: CommitQueue::default(),
            mute_ms: 0,
            was_throttled: false,
            apis,
            client,
            permit,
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
            self.client.traits.record_close();
            self.apis.on_connection_closed(&self.client, reason.to_end());
            log_close(&reason, &self.client, &failure_log);
            reason
        })
    }

    async fn serve_requests(&mut self, tasks: &Tasks) -> CloseReason {
        self.channel.stream.set_shutdown_policy(self.client.traits.clone());
        let progress = Progress::default();
        let activity = self.permit.activity();
        let closing = pin!(wait_for_close(tasks, self.idle_max, &progress, &activity));
        let mut closing = pin!(WakeGated::new(closing));
        loop {
            tokio::select! {
                biased;
                ready = self.channel.stream.readable() => if let Err(e) = ready { return e.into() },
                reason = closing.as_mut() => return reason,
                () = self.channel.memory.wait_for_stalled_request() => return CloseReason::StalledRequest,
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
            turn: TurnBudget::default(),
            quiet: QuietTimer {
                timer: WakeGated::new(quiet),
                is_silent: false,
            },
        };
        let Err(reason) = self.read_and_handle(&mut deadlines).await else {
            return Ok(());
        };
        // Boxed to keep the connection's future small.
        Box::pin(self.send_last_responses(&reason, &mut deadlines)).await;
        Err(reason)
    }

    async fn read_and_handle<F: Future<Output = CloseReason>>(
        &mut self,
        deadlines: &mut Deadlines<'_, F>,
    ) -> Result<(), CloseReason> {
        loop {
            while !self.channel.try_prepare_read(&self.client) {
                // Boxed to keep the connection's future small.
                Box::pin(self.wait_for_memory(deadlines)).await?;
            }
            let channel = &mut self.channel;
            let has_partial_frame = !channel.received.is_empty();
            let mut space = channel.received.space();
            let count = tokio::select! {
                biased;
                committed = self.commits.next() => {
                    self.send_committed(committed, deadlines).await?;
                    self.mute_if_throttled(deadlines).await?;
                    continue;
                }
                read = channel.stream.read_buf(&mut space) => read?,
                reason = deadlines.closing.as_mut() => return Err(reason),
                () = channel.memory.wait_for_stalled_request(), if has_partial_frame => return Err(CloseReason::StalledRequest),
                () = deadlines.quiet.elapsed() => {
                    channel.release_buffers();
                    if self.commits.is_empty() {
                        return Ok(());
                    }
                    continue;
                }
            };
            if count == 0 {
                return Err(CloseReason::ByPeer);
            }
            channel.record_read(count);
            deadlines.quiet.is_silent = false;
            deadlines.progress.record();
            self.handle_frames(deadlines).await?;
            self.channel.flush(deadlines).await?;
            self.channel.release_excess_buffer();
            if count >= LARGE_READ_BYTES && deadlines.turn.is_exhausted() {
                // Yield explicitly, because more data is usually available and the next read would not yield.
                time::yield_now().await;
            }
            if !self.channel.received.has_received_frame() {
                // Release the spare buffer capacity, because the rest of the first frame may never arrive.
                return Ok(());
            }
        }
    }

    async fn wait_for_memory<F: Future<Output = CloseReason>>(
        &mut self,
        deadlines: &mut Deadlines<'_, F>,
    ) -> Result<(), CloseReason> {
        self.finish_commits(deadlines).await?;
        self.channel.reserve_frame(&self.client, deadlines).await
    }

    /// Sends the responses to the earlier requests of a connection that closes for `reason`.
    async fn send_last_responses<F: Future<Output = CloseReason>>(
        &mut self,
        reason: &CloseReason,
        deadlines: &mut Deadlines<'_, F>,
    ) {
        match reason {
            // The peer is not reading, or has disconnected.
            CloseReason::Idle
            | CloseReason::Evicted
            | CloseReason::StalledRequest
            | CloseReason::StalledResponse
            | CloseReason::Io(_) => return,
            CloseReason::Stopping => {}
            CloseReason::Expired
            | CloseReason::ByPeer
            | CloseReason::Authentication(_)
            | CloseReason::Frame(_)
            | CloseReason::Request(_) => {
                if self.finish_commits(deadlines).await.is_err() {
                    return;
                }
            }
        }
        if !self.channel.outgoing.is_empty() {
            let _ = time::timeout(CLOSE_FLUSH_TIMEOUT, self.channel.send(None, deadlines.progress)).await;
        }
        self.apis
            .count_errors(&mut self.channel.outgoing, self.client.usage.as_deref());
    }

    /// Handles all complete frames in the buffer.
    async fn handle_frames<F: Future<Output = CloseReason>>(
        &mut self,
        deadlines: &mut Deadlines<'_, F>,
    ) -> Result<(), CloseReason> {
        while let Some(mut frame) = self.channel.received.next_frame().map_err(CloseReason::Frame)? {
            self.channel.memory.record_complete_frame();
            if peek_api_key(&frame) == Some(ApiKey::Produce) {
                // A buffered response must be sent first, because its batches no longer count as unanswered.
                self.channel.flush(deadlines).await?;
            } else if !self.commits.is_empty() {
                // Boxed to keep the connection's future small.
                Box::pin(self.finish_commits(deadlines)).await?;
                self.mute_if_throttled(deadlines).await?;
            }
            if self.sasl.is_some() && Box::pin(self.reauthenticate(&mut frame, deadlines)).await? {
                continue;
            }
            if let Some(wait) = self.apis.wait_if_not_ready(&frame) {
                Box::pin(self.finish_commits(deadlines)).await?;
                self.channel.flush(deadlines).await?;
                tokio::select! {
                    biased;
                    () = wait => {}
                    reason = deadlines.closing.as_mut() => return Err(reason),
                }
            }
            self.serve_frame(frame, deadlines).await?;
            self.mute_if_throttled(deadlines).await?;
            if !self.channel.received.is_empty() && deadlines.turn.is_exhausted() {
                // Send finished responses before yielding to other connections.
                self.channel.flush(deadlines).await?;
                time::yield_now().await;
            }
        }
        Ok(())
    }

    /// Handles a frame, and waits for its response unless that is queued.
    async fn serve_frame<F: Future<Output = CloseReason>>(
        &mut self,
        mut frame: BytesMut,
        deadlines: &mut Deadlines<'_, F>,
    ) -> Result<(), CloseReason> {
        let is_replication = self.apis.is_replication_fetch(&frame);
        let estimate = match self.estimate_large_response(&frame) {
            Some(bytes) => Some(Box::pin(self.channel.reserve_response(bytes, deadlines)).await?),
            None => None,
        };
        self.check_not_shut_down()?;
        let mut stopwatch = self.apis.start_stopwatch(&frame);
        self.channel.outgoing.exempt_from_request_quota();
        let request_bytes = frame.len();
        let Handled { outcome, pool } = measure(stopwatch.as_deref_mut(), || self.handle(&mut frame));
        let mut outcome = outcome?;
        if peek_api_key(&frame) != Some(ApiKey::Produce) {
            // The frame would keep the whole receive buffer allocated during a wait.
            frame = BytesMut::new();
        }
        // Borrow the deferred reply instead of moving it, so that the connection's future stores only one copy.
        while let HandlerOutcome::Deferred(reply) = &mut outcome {
            let channel = &mut self.channel;
            channel.phases.deferred();
            // A request that only waits is not charged, because it may be waiting for requests that need the same pool.
            let pool = pool.as_ref().filter(|_| reply.is_processing());
            let _request_memory = pool.map(|pool| pool.charge(request_bytes));
            channel.release_buffers_for_wait(reply.releases_buffers());
            channel.flush(deadlines).await?;
            let mut has_buffer = channel.received.is_empty() && channel.received.capacity() > 0;
            let is_cancelled_on_close = reply.is_cancelled_on_close();
            outcome = loop {
                tokio::select! {
                    biased;
                    replied = measure_polls(stopwatch.as_deref_mut(), reply.write_to(&mut channel.outgoing)) => break replied?,
                    reason = deadlines.closing.as_mut() => return Err(reason),
                    // Detect immediately if another node crashes while its fetch is waiting.
                    closed = channel.stream.closed(), if is_replication => return Err(CloseReason::from_closed(closed)),
                    () = deadlines.quiet.elapsed(), if has_buffer || is_cancelled_on_close => {}
                }
                if is_cancelled_on_close {
                    channel.check_open()?;
                }
                // Release the buffers during a long wait, because most consumers spend most of their time waiting.
                if std::mem::take(&mut has_buffer) {
                    channel.release_buffers();
                }
            };
        }
        if let HandlerOutcome::Produce(request) = outcome {
            return self.serve_produce(request, frame, pool, stopwatch, deadlines).await;
        }
        self.finish_request(stopwatch);
        if estimate.is_some() || self.channel.has_large_responses() {
            self.channel.flush_estimated(estimate, deadlines).await?;
        }
        Ok(())
    }

    /// Fails if the client has retried on another connection, so that a request could duplicate or overwrite a newer one.
    pub(super) fn check_not_shut_down(&self) -> Result<(), CloseReason> {
        if self.channel.stream.is_shut_down() {
            return Err(CloseReason::Evicted);
        }
        Ok(())
    }

    fn estimate_large_response(&mut self, frame: &[u8]) -> Option<usize> {
        if !self.channel.memory.limits_responses() {
            return None;
        }
        self.apis.estimate_large_response(frame)
    }

    /// Records the processing time and the throttle time of the request whose response was just buffered.
    pub(super) fn finish_request(&mut self, stopwatch: Option<Box<Stopwatch>>) {
        if let Some(mut stopwatch) = stopwatch {
            stopwatch.add(self.channel.outgoing.take_offloaded_time());
            self.apis
                .charge_time(&self.client, &stopwatch, &mut self.channel.outgoing);
        }
        let mute_ms = self.channel.outgoing.take_mute_ms();
        self.channel.phases.replied(mute_ms, self.channel.outgoing.delay.take());
        self.mute_ms = self.mute_ms.max(mute_ms);
        self.was_throttled = mute_ms > 0;
    }

    pub(super) async fn mute_if_throttled<F: Future<Output = CloseReason>>(
        &mut self,
        deadlines: &mut Deadlines<'_, F>,
    ) -> Result<(), CloseReason> {
        if self.mute_ms == 0 {
            return Ok(());
        }
        self.client.traits.record_throttle();
        // Boxed to keep the connection's future small.
        Box::pin(self.finish_commits(deadlines)).await?;
        let mute_ms = std::mem::take(&mut self.mute_ms);
        Box::pin(self.channel.mute(mute_ms, self.idle_max, deadlines)).await
    }

    /// Returns whether the frame was part of a re-authentication. If re-authentication fails, the response is delayed and
    /// the connection is then closed.
    async fn reauthenticate<F: Future<Output = CloseReason>>(
        &mut self,
        frame: &mut [u8],
        deadlines: &mut Deadlines<'_, F>,
    ) -> Result<bool, CloseReason> {
        let Some(sasl) = &mut self.sasl else {
            return Ok(false);
        };
        let mut reply = ResponseBuffer::default();
        match sasl.process(&self.apis, &self.client, frame, &mut reply).await {
            Ok(FrameKind::Request) => return Ok(false),
            Ok(FrameKind::Expired) => return Err(CloseReason::Expired),
            Ok(FrameKind::Reauthentication) => {
                self.channel.outgoing.append(reply);
                let principal = sasl.principal();
                // Update the principal. The user cannot change, but may have re-authenticated with a delegation token
                // instead of a password.
                if *self.client.principal != principal {
                    self.client = self.apis.authenticated(self.client.clone(), principal);
                }
            }
            Err(error) => {
                let delay = sasl.failure_delay();
                self.channel.flush(deadlines).await?;
                time::sleep(delay).await;
                self.channel.outgoing.append(reply);
                return Err(error.into());
            }
        }
        Ok(true)
    }

    fn handle(&mut self, frame: &mut [u8]) -> Handled {
        let Self {
            channel, apis, client, ..
        } = self;
        let api = peek_api_key(frame);
        channel.phases.begin(api);
        client.traits.record_request(api);
        if apis.is_replication_fetch(frame) {
            channel.outgoing.mark_follower_fetch();
        }
        let is_charged = channel.memory.is_charged_request(frame.len());
        let pool = is_charged.then(|| channel.memory.pool(apis.request_pool(client, frame, frame.len())));
        let outcome = apis.handle(client, frame, &mut channel.outgoing);
        channel.phases.handled(channel.outgoing.take_is_follower_fetch());
        Handled { outcome, pool }
    }

    /// Marks the connection as inactive and releases its unused buffers.
    fn become_inactive(&mut self) {
        self.permit.mark_inactive();
        self.commits = CommitQueue::default();
        self.channel.release_buffers();
    }
}

/// Timeout for sending the last responses on a closing connection.
const CLOSE_FLUSH_TIMEOUT: Duration = Duration::from_secs(1);
/// After a read of at least this many bytes, more data is usually available.
const LARGE_READ_BYTES: usize = 32 * 1024;
