//! One connection: reads frames, dispatches them in order, and writes the responses.
//!
//! Invariants: a connection handles one request at a time, like a muted channel in Kafka, so responses are sent in request order.
//! A Produce request starts only after the earlier responses are sent, so at most one is stored without a response (decision 5).
//! Other responses that are ready when the input is drained are sent in one write. Work that may read from disk is awaited on a
//! disk thread, and a connection that exceeds its [`TurnBudget`] yields to the others on the thread.

use std::future::{Future, pending};
use std::ops::Range;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use klamm_io::{Placement, Progress, Stream, Tasks, TurnBudget, WakeGated, record_replication, time};
use klamm_protocol::ApiKey;

use super::channel::Channel;
use super::close_reason::{CloseReason, log_close};
use super::deadlines::{Deadlines, QUIET_INTERVAL, QuietTimer, wait_for_close};
use super::listener_metrics::ListenerMetrics;
use crate::authentication::{FailureLog, FrameKind, SaslSession};
use crate::dispatch::Apis;
use crate::quota::{ConnectionPermit, NetworkMemory, PoolKind, Stopwatch, measure, measure_polls};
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
    channel: Channel,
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
    pool: Option<PoolKind>,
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
            channel: Channel::new(stream, apis.clone(), limits, metrics),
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
        placement: Option<Box<Placement>>,
        tasks: Tasks,
        failure_log: Arc<FailureLog>,
    ) -> Pin<Box<impl Future<Output = CloseReason>>> {
        self.channel.placement = placement;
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
        Box::pin(self.send_last_responses(&reason, progress)).await;
        Err(reason)
    }

    async fn read_and_handle<F: Future<Output = CloseReason>>(
        &mut self,
        deadlines: &mut Deadlines<'_, F>,
    ) -> Result<(), CloseReason> {
        loop {
            let channel = &mut self.channel;
            channel.prepare_read(&self.client, deadlines).await?;
            let has_partial_frame = !channel.received.is_empty();
            let mut space = channel.received.space();
            let count = tokio::select! {
                biased;
                read = channel.stream.read_buf(&mut space) => read?,
                reason = deadlines.closing.as_mut() => return Err(reason),
                () = channel.memory.wait_for_stalled_request(), if has_partial_frame => return Err(CloseReason::StalledRequest),
                () = deadlines.quiet.elapsed() => {
                    channel.release_buffers();
                    return Ok(());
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

    /// Sends the responses to the earlier requests of a connection that closes for `reason`.
    async fn send_last_responses(&mut self, reason: &CloseReason, progress: &Progress) {
        match reason {
            // The peer is not reading, or has disconnected.
            CloseReason::Idle
            | CloseReason::Evicted
            | CloseReason::StalledRequest
            | CloseReason::StalledResponse
            | CloseReason::Io(_) => return,
            CloseReason::Stopping
            | CloseReason::Expired
            | CloseReason::ByPeer
            | CloseReason::Authentication(_)
            | CloseReason::Frame(_)
            | CloseReason::Request(_) => {}
        }
        if !self.channel.outgoing.is_empty() {
            let _ = time::timeout(CLOSE_FLUSH_TIMEOUT, self.channel.send(None, progress)).await;
        }
        self.apis.count_errors(&mut self.channel.outgoing);
    }

    /// Handles all complete frames in the buffer.
    async fn handle_frames<F: Future<Output = CloseReason>>(
        &mut self,
        deadlines: &mut Deadlines<'_, F>,
    ) -> Result<(), CloseReason> {
        while let Some(range) = self.channel.received.next_frame().map_err(CloseReason::Frame)? {
            self.channel.memory.record_complete_frame();
            if peek_api_key(self.channel.received.frame(range.clone())) == Some(ApiKey::Produce) {
                self.channel.flush(deadlines).await?;
            }
            // Boxed to keep the connection's future small.
            if self.sasl.is_some() && Box::pin(self.reauthenticate(range.clone(), deadlines)).await? {
                continue;
            }
            if let Some(wait) = self.apis.wait_if_not_ready(self.channel.received.frame(range.clone())) {
                self.channel.flush(deadlines).await?;
                tokio::select! {
                    biased;
                    () = wait => {}
                    reason = deadlines.closing.as_mut() => return Err(reason),
                }
            }
            self.serve_frame(range, deadlines).await?;
            if !self.channel.received.is_empty() && deadlines.turn.is_exhausted() {
                // Send finished responses before yielding to other connections.
                self.channel.flush(deadlines).await?;
                time::yield_now().await;
            }
        }
        Ok(())
    }

    /// Handles a frame, and waits for its response.
    async fn serve_frame<F: Future<Output = CloseReason>>(
        &mut self,
        range: Range<usize>,
        deadlines: &mut Deadlines<'_, F>,
    ) -> Result<(), CloseReason> {
        let is_replication = self
            .apis
            .is_replication_fetch(self.channel.received.frame(range.clone()));
        let estimate = match self.estimate_large_response(range.clone()) {
            Some(bytes) => Some(Box::pin(self.channel.reserve_response(bytes, deadlines)).await?),
            None => None,
        };
        if self.channel.stream.is_shut_down() {
            // The client has retried on another connection, so this request could duplicate or overwrite a newer one.
            return Err(CloseReason::Evicted);
        }
        let mut stopwatch = self.apis.start_stopwatch(self.channel.received.frame(range.clone()));
        self.channel.outgoing.exempt_from_request_quota();
        let request_bytes = range.len();
        let Handled { outcome, pool } = measure(stopwatch.as_deref_mut(), || self.handle(range));
        let mut outcome = outcome?;
        // Borrow the deferred reply instead of moving it, so that the connection's future stores only one copy.
        while let HandlerOutcome::Deferred(reply) = &mut outcome {
            let channel = &mut self.channel;
            channel.phases.deferred();
            // A request that only waits is not charged, because it may be waiting for requests that need the same pool.
            let pool = pool.filter(|_| reply.is_processing());
            let _request_memory = pool.map(|pool| channel.memory.charge_request(pool, request_bytes));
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
        let mute_ms = self.record_request_time(stopwatch);
        if estimate.is_some() || self.channel.has_large_responses() {
            self.channel.flush_estimated(estimate, deadlines).await?;
        }
        if mute_ms > 0 {
            self.client.traits.record_throttle();
            Box::pin(self.channel.mute(mute_ms, self.idle_max, deadlines)).await?;
        }
        Ok(())
    }

    fn estimate_large_response(&mut self, range: Range<usize>) -> Option<usize> {
        if !self.channel.memory.limits_responses() {
            return None;
        }
        self.apis.estimate_large_response(self.channel.received.frame(range))
    }

    /// Records a completed request's processing time and returns the throttle time in milliseconds.
    fn record_request_time(&mut self, stopwatch: Option<Box<Stopwatch>>) -> i32 {
        if let Some(mut stopwatch) = stopwatch {
            stopwatch.add(self.channel.outgoing.take_offloaded_time());
            self.apis
                .charge_time(&self.client, &stopwatch, &mut self.channel.outgoing);
        }
        let mute_ms = self.channel.outgoing.take_mute_ms();
        self.channel.phases.replied(mute_ms);
        mute_ms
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
            .process(&self.apis, &self.client, self.channel.received.frame(range), &mut reply)
            .await
        {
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

    fn handle(&mut self, range: Range<usize>) -> Handled {
        let Self {
            channel, apis, client, ..
        } = self;
        let api = peek_api_key(channel.received.frame(range.clone()));
        channel.phases.begin(api);
        client.traits.record_request(api);
        if let Some(ApiKey::Produce | ApiKey::Fetch) = api {
            channel.record_data_request();
        }
        let frame = channel.received.frame(range);
        if apis.is_replication_fetch(frame) {
            record_replication();
            channel.outgoing.mark_follower_fetch();
        }
        let is_charged = channel.memory.is_charged_request(frame.len());
        let pool = is_charged.then(|| apis.request_pool(client, frame, frame.len()));
        let outcome = apis.handle(client, frame, &mut channel.outgoing);
        channel.phases.handled(channel.outgoing.take_is_follower_fetch());
        Handled { outcome, pool }
    }

    /// Marks the connection as inactive and releases its unused buffers.
    fn become_inactive(&mut self) {
        self.permit.mark_inactive();
        self.channel.leave_shared_thread();
        self.channel.release_buffers();
    }
}

/// Timeout for sending the last responses on a closing connection.
const CLOSE_FLUSH_TIMEOUT: Duration = Duration::from_secs(1);
/// After a read of at least this many bytes, more data is usually available.
const LARGE_READ_BYTES: usize = 32 * 1024;
