//! The memory that one connection has charged to its node's pools.
//!
//! A connection is charged for its receive buffer, which grows with the received bytes. The first [`UNCHARGED_BYTES`] are
//! free, so a small request never waits and never touches a pool. Once the pool is scarce, a buffer grows only after the rest
//! of its frame has been reserved in one step, so every frame that receives more memory can finish.
//!
//! Kafka closes no slow client, so a stalled connection expires only while its memory is needed. Stalls are measured in
//! timer ticks that occur while the connection waits for its peer. A pause of the process, or a period in which the
//! connection does not read, therefore counts as at most one tick.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use klamm_io::{Progress, time};

use crate::quota::{MemoryPool, MemoryReservation, NetworkMemory, PoolKind};

#[derive(Debug)]
pub(super) struct ConnectionMemory {
    pools: Arc<NetworkMemory>,
    /// `None` while the receive buffer is small. Boxed so that idle connections use little memory.
    buffer: Option<Box<BufferCharge>>,
}

/// The charge for a large receive buffer.
#[derive(Debug)]
struct BufferCharge {
    pool: PoolKind,
    reservation: MemoryReservation,
    /// The buffer size that the reservation covers.
    buffer_bytes: usize,
    /// Whether `buffer_bytes` includes the part of the current frame that has not arrived yet.
    covers_frame: bool,
    /// The timer for `stalled_ticks`, which starts when the connection first waits for the rest of a frame.
    timer: Option<time::Interval>,
    stalled_ticks: u32,
    /// The bytes received since `stalled_ticks` was reset.
    received_bytes: usize,
}

impl ConnectionMemory {
    pub(super) fn new(pools: Arc<NetworkMemory>) -> Self {
        Self { pools, buffer: None }
    }

    pub(super) fn limits_requests(&self) -> bool {
        self.pools.pool(PoolKind::Requests).is_bounded()
    }

    pub(super) fn limits_responses(&self) -> bool {
        self.pools.pool(PoolKind::Responses).is_bounded()
    }

    /// Returns the size up to which the receive buffer may grow without a further charge.
    pub(super) fn buffer_bytes_max(&self) -> usize {
        match &self.buffer {
            Some(charge) => charge.buffer_bytes,
            None if self.limits_requests() => UNCHARGED_BYTES,
            None => usize::MAX,
        }
    }

    /// Returns whether the connection should return its spare buffer capacity to the pool.
    pub(super) fn is_buffer_memory_scarce(&self) -> bool {
        let charge = self.buffer.as_ref();
        charge.is_some_and(|charge| self.pools.pool(charge.pool).is_scarce())
    }

    /// Returns whether responses of `bytes` should be sent before the next request adds to them.
    pub(super) fn is_response_memory_scarce(&self, bytes: usize) -> bool {
        bytes > UNCHARGED_BYTES && self.pools.pool(PoolKind::Responses).is_scarce()
    }

    /// Raises [`Self::buffer_bytes_max`] to `buffer_bytes`, unless `pool` would then be scarce.
    pub(super) fn try_grow_buffer(&mut self, pool: PoolKind, buffer_bytes: usize) {
        let charge = self.charge_in(pool);
        if charge.reservation.try_grow_to(charged_bytes(buffer_bytes)) {
            charge.buffer_bytes = buffer_bytes;
        }
    }

    /// Waits until `pool` has memory for a whole frame, and raises [`Self::buffer_bytes_max`] to `frame_bytes`.
    pub(super) async fn reserve_frame(&mut self, pool: PoolKind, frame_bytes: usize) {
        let charge = self.charge_in(pool);
        charge.reservation.grow_to(charged_bytes(frame_bytes)).await;
        charge.buffer_bytes = frame_bytes;
        charge.covers_frame = true;
        charge.record_progress();
    }

    /// Releases the memory that a buffer of `buffer_bytes` does not need.
    pub(super) fn shrink_buffer(&mut self, buffer_bytes: usize) {
        let Some(charge) = self.buffer.as_mut().filter(|charge| !charge.covers_frame) else {
            return;
        };
        if buffer_bytes <= UNCHARGED_BYTES {
            self.buffer = None;
        } else {
            charge.buffer_bytes = buffer_bytes;
            charge.reservation.resize(charged_bytes(buffer_bytes));
        }
    }

    pub(super) fn record_read(&mut self, bytes: usize) {
        if let Some(charge) = &mut self.buffer {
            charge.received_bytes += bytes;
            if charge.received_bytes >= PROGRESS_BYTES_MIN {
                charge.record_progress();
            }
        }
    }

    pub(super) fn record_complete_frame(&mut self) {
        if let Some(charge) = &mut self.buffer {
            charge.covers_frame = false;
            charge.record_progress();
        }
    }

    /// Returns whether a request of `bytes` must be charged while it is being processed.
    pub(super) fn is_charged_request(&self, bytes: usize) -> bool {
        bytes > UNCHARGED_BYTES && self.limits_requests()
    }

    pub(super) fn pool(&self, kind: PoolKind) -> MemoryPool {
        self.pools.pool(kind).clone()
    }

    /// Waits until there is memory to build a response of about `bytes`.
    pub(super) async fn reserve_response(&self, bytes: usize) -> MemoryReservation {
        self.pools.pool(PoolKind::Responses).reserve(bytes).await
    }

    /// Completes when the partial frame has stalled and another connection waits for its memory. Poll it only while waiting
    /// for the rest of the frame. Cancel safe.
    pub(super) async fn wait_for_stalled_request(&mut self) {
        match &mut self.buffer {
            // Boxed to keep the future of an idle connection small.
            Some(charge) => Box::pin(charge.wait_for_stall(&self.pools)).await,
            None => pending().await,
        }
    }

    /// Charges `bytes` of responses that the socket did not accept immediately, in place of their `estimate`. Completes when
    /// the peer has stopped reading and the connection's memory is needed.
    pub(super) async fn wait_for_stalled_response(
        &self,
        bytes: usize,
        estimate: Option<MemoryReservation>,
        progress: &Progress,
    ) {
        let responses = self.pools.pool(PoolKind::Responses);
        let is_charged = bytes > UNCHARGED_BYTES && responses.is_bounded();
        let _unsent = is_charged.then(|| responses.charge(bytes));
        drop(estimate);
        if !is_charged && self.buffer.is_none() {
            return pending().await;
        }
        let mut stalled_ticks: u32 = 0;
        loop {
            let writes = progress.count();
            // Boxed to keep the future of every send small.
            Box::pin(time::sleep(TICK)).await;
            let is_stalled = progress.count() == writes;
            stalled_ticks = if is_stalled { stalled_ticks.saturating_add(1) } else { 0 };
            if is_charged && stalled_ticks >= RESPONSE_STALL_TICKS && responses.is_exhausted() {
                return self.pools.count_expired_connection(PoolKind::Responses);
            }
            if let Some(charge) = &self.buffer
                && stalled_ticks >= REQUEST_STALL_TICKS
                && self.pools.pool(charge.pool).has_waiters()
            {
                return self.pools.count_expired_connection(charge.pool);
            }
        }
    }

    /// Returns the buffer's charge, after moving it to `pool` if the previous frame belonged to another pool.
    fn charge_in(&mut self, pool: PoolKind) -> &mut BufferCharge {
        let pools = &self.pools;
        let charge = self.buffer.get_or_insert_with(|| {
            Box::new(BufferCharge {
                pool,
                reservation: pools.pool(pool).charge(0),
                buffer_bytes: UNCHARGED_BYTES,
                covers_frame: false,
                timer: None,
                stalled_ticks: 0,
                received_bytes: 0,
            })
        });
        if charge.pool != pool {
            charge.reservation = pools.pool(pool).charge(charged_bytes(charge.buffer_bytes));
            charge.pool = pool;
        }
        charge
    }
}

impl BufferCharge {
    async fn wait_for_stall(&mut self, pools: &NetworkMemory) {
        let timer = self.timer.get_or_insert_with(|| time::interval(TICK));
        loop {
            timer.tick().await;
            self.stalled_ticks = self.stalled_ticks.saturating_add(1);
            if self.stalled_ticks >= REQUEST_STALL_TICKS && pools.pool(self.pool).has_waiters() {
                return pools.count_expired_connection(self.pool);
            }
        }
    }

    fn record_progress(&mut self) {
        self.stalled_ticks = 0;
        self.received_bytes = 0;
    }
}

fn charged_bytes(buffer_bytes: usize) -> usize {
    buffer_bytes.saturating_sub(UNCHARGED_BYTES)
}

/// The size of a receive buffer, a request or the unsent responses that a connection may hold without a charge.
const UNCHARGED_BYTES: usize = 8 * 1024;
const TICK: Duration = Duration::from_millis(500);
/// A request has stalled after 10 seconds. That outlasts a client's usual pauses, and leaves the waiting clients most of
/// their request timeout.
const REQUEST_STALL_TICKS: u32 = 20;
/// A request that advances by less than this has stalled, so that sending single bytes does not keep the memory.
const PROGRESS_BYTES_MIN: usize = 8 * 1024;
/// A response has stalled after 5 seconds. It may expire sooner than a request, because large responses belong to reads,
/// which every client retries.
const RESPONSE_STALL_TICKS: u32 = 10;
const _: () = assert!(RESPONSE_STALL_TICKS <= REQUEST_STALL_TICKS);
const _: () = assert!(TICK.saturating_mul(REQUEST_STALL_TICKS).as_millis() < crate::quota::BLOCKED_MAX.as_millis());
