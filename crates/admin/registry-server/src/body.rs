//! Receives and sends bodies within a memory limit.
//!
//! A large body reserves its size from a pool. Small bodies are limited only by the number of connections, so slow clients
//! that exhaust a pool do not delay lookups.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use klamm_io::metrics::{Collect, Sample};
use klamm_io::{Metrics, time};
use klamm_registry::{ApiError, REQUEST_BYTES_MAX, code};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::metrics::{BUFFER_BYTES, BUFFER_BYTES_MAX};

/// The memory for large bodies, with one permit per byte.
pub(crate) struct BodyPools {
    requests: Arc<Semaphore>,
    responses: Arc<Semaphore>,
}

/// A body in memory, with its reservation.
pub(crate) struct BufferedBody {
    pub(crate) bytes: Bytes,
    reservation: Option<OwnedSemaphorePermit>,
}

impl BodyPools {
    pub(crate) fn new(metrics: &Metrics) -> Arc<Self> {
        let pools = Arc::new(Self {
            requests: Arc::new(Semaphore::new(POOL_BYTES)),
            responses: Arc::new(Semaphore::new(POOL_BYTES)),
        });
        metrics.register(&pools);
        pools
    }

    /// Reads the body of a request.
    pub(crate) async fn receive(&self, body: &mut Incoming) -> Result<BufferedBody, ApiError> {
        let received = time::timeout(RECEIVE_TIMEOUT, self.read_frames(body)).await;
        received.unwrap_or_else(|_| Err(ApiError::new(408, "Timed out while receiving the request body")))
    }

    async fn read_frames(&self, body: &mut Incoming) -> Result<BufferedBody, ApiError> {
        let too_large = || {
            ApiError::new(
                code::TOO_LARGE,
                format!("The request body exceeds {REQUEST_BYTES_MAX} bytes"),
            )
        };
        let expected_bytes = body.size_hint().exact().unwrap_or(REQUEST_BYTES_MAX as u64);
        if expected_bytes > REQUEST_BYTES_MAX as u64 {
            return Err(too_large());
        }
        let mut bytes = Vec::new();
        let mut reservation = None;
        while let Some(frame) = body.frame().await {
            let frame = frame.map_err(|_| ApiError::new(400, "The request body is incomplete or malformed"))?;
            let data = frame.into_data().unwrap_or_default();
            let length = bytes.len() + data.len();
            if length > REQUEST_BYTES_MAX {
                return Err(too_large());
            }
            // Reserve the whole size in one step, because partial reservations could wait for each other.
            if length > SMALL_BODY_BYTES_MAX && reservation.is_none() {
                reservation = self
                    .requests
                    .clone()
                    .acquire_many_owned(expected_bytes as u32)
                    .await
                    .ok();
            }
            bytes.extend_from_slice(&data);
        }
        let bytes = bytes.into();
        Ok(BufferedBody { bytes, reservation })
    }

    /// Buffers the body of a response. Returns `None` if the pool is exhausted, because waiting would hold the memory too.
    pub(crate) fn buffer(&self, bytes: Vec<u8>) -> Option<BufferedBody> {
        let mut body = BufferedBody::from(bytes);
        if body.bytes.len() > SMALL_BODY_BYTES_MAX {
            // Even the largest listing leaves some of the pool to the lookups of large schemas.
            let reserved_bytes = body.bytes.len().min(POOL_BYTES / 4 * 3) as u32;
            body.reservation = Some(self.responses.clone().try_acquire_many_owned(reserved_bytes).ok()?);
        }
        Some(body)
    }
}

impl BufferedBody {
    pub(crate) fn is_large(&self) -> bool {
        self.reservation.is_some()
    }
}

impl From<Vec<u8>> for BufferedBody {
    fn from(bytes: Vec<u8>) -> Self {
        Self {
            bytes: bytes.into(),
            reservation: None,
        }
    }
}

/// Yields the body in pieces, so that the reservation lasts until the client has read most of it.
impl Body for BufferedBody {
    type Data = Bytes;
    type Error = !;

    fn poll_frame(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, !>>> {
        let length = self.bytes.len().min(SMALL_BODY_BYTES_MAX);
        let mut piece = self.bytes.split_to(length);
        if self.is_large() {
            // A slice would keep the whole allocation alive after the reservation.
            piece = Bytes::copy_from_slice(&piece);
        }
        Poll::Ready((length > 0).then(|| Ok(Frame::data(piece))))
    }

    fn is_end_stream(&self) -> bool {
        self.bytes.is_empty()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.bytes.len() as u64)
    }
}

impl Collect for BodyPools {
    fn collect(&self, samples: &mut Vec<Sample>) {
        for (name, pool) in [("requests", &self.requests), ("responses", &self.responses)] {
            let labels = || vec![("pool", name.to_owned())];
            samples.push(Sample::count(
                &BUFFER_BYTES,
                labels(),
                POOL_BYTES - pool.available_permits(),
            ));
            samples.push(Sample::count(&BUFFER_BYTES_MAX, labels(), POOL_BYTES));
        }
    }
}

/// Skips the rest of a rejected request, for a limited time. Closing a connection with unread data would reset it, and the
/// client might never see the response.
pub(crate) async fn discard(mut body: Incoming) {
    let skip = async { while let Some(Ok(_)) = body.frame().await {} };
    let _ = time::timeout(DISCARD_TIMEOUT, skip).await;
}

const POOL_BYTES: usize = 64 << 20;
const SMALL_BODY_BYTES_MAX: usize = 16 << 10;
const RECEIVE_TIMEOUT: Duration = Duration::from_secs(30);
const DISCARD_TIMEOUT: Duration = Duration::from_secs(3);
