//! An object store with timeouts, retries, metrics, and one log message for each outage.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use klamm_io::metrics::{Counter, Gauge};
use klamm_io::object_store::{ObjectInfo, ObjectStore, StoreError, StoreErrorKind, StoreFuture};
use klamm_io::{Backoff, Io, LogRateLimiter, time};

use crate::metrics::{STORE_ERRORS, STORE_FAILING, STORE_REQUESTS};

#[derive(Debug)]
pub(super) struct Bucket {
    io: Io,
    pub(super) store: Arc<dyn ObjectStore>,
    name: String,
    timeout: Duration,
    /// The number of times that a failed request is repeated.
    pub(super) retries: u32,
    requests: Counter,
    errors: Counter,
    failing: Gauge,
    /// Whether the current outage has been logged.
    is_reported: AtomicBool,
    /// Limits the messages if requests fail and succeed alternately.
    reports: LogRateLimiter,
}

impl Bucket {
    pub(super) fn new(io: &Io, store: Arc<dyn ObjectStore>, name: String, timeout: Duration) -> Self {
        Self {
            io: io.clone(),
            store,
            name,
            timeout,
            retries: 1,
            requests: io.metrics.counter(&STORE_REQUESTS, Vec::new()),
            errors: io.metrics.counter(&STORE_ERRORS, Vec::new()),
            failing: io.metrics.gauge(&STORE_FAILING, Vec::new()),
            is_reported: AtomicBool::new(false),
            reports: LogRateLimiter::new(),
        }
    }

    pub(super) async fn get(&self, key: &str) -> Result<Bytes, StoreError> {
        self.retry(|| self.store.get(key, None)).await
    }

    /// Reads exactly `range`.
    pub(super) async fn get_range(&self, key: &str, range: Range<u64>) -> Result<Bytes, StoreError> {
        if range.is_empty() {
            return Ok(Bytes::new());
        }
        let (start, end) = (range.start, range.end);
        let get = || -> StoreFuture<'_, Bytes> {
            Box::pin(async move {
                let bytes = self.store.get(key, Some(start..end)).await?;
                if bytes.len() as u64 == end - start {
                    return Ok(bytes);
                }
                let (received, expected) = (bytes.len(), end - start);
                let reason = format!("received {received} instead of {expected} bytes at position {start} of {key}");
                Err(StoreError::unavailable(reason))
            })
        };
        self.retry(get).await
    }

    pub(super) async fn put(&self, key: &str, mut pieces: Vec<Bytes>) -> Result<(), StoreError> {
        // A vectored write of only empty pieces writes no bytes, which a file reports as an error.
        pieces.retain(|piece| !piece.is_empty());
        self.retry(|| self.store.put(key, pieces.clone())).await
    }

    pub(super) async fn delete(&self, key: &str) -> Result<(), StoreError> {
        self.retry(|| self.store.delete(key)).await
    }

    /// Lists all objects below `directory`, which takes one request for each thousand objects.
    pub(super) async fn list(&self, directory: &str) -> Result<Vec<ObjectInfo>, StoreError> {
        let list = || self.store.list(directory, usize::MAX);
        self.retry_with_timeout(self.timeout * LIST_TIMEOUT_FACTOR, list).await
    }

    /// Checks that the bucket exists and accepts the credentials, without changing it or logging.
    pub(super) async fn probe(&self, directory: &str) -> Result<(), StoreError> {
        let listed = time::timeout(self.timeout, self.store.list(directory, 1)).await;
        listed.map_err(|_| timed_out(self.timeout))?.map(drop)
    }

    pub(super) fn outage(&self) -> Option<String> {
        (self.failing.get() > 0).then(|| format!("requests to the remote storage {} fail", self.name))
    }

    /// Runs a request that cannot be repeated.
    pub(super) async fn once<T>(&self, request: StoreFuture<'_, T>) -> Result<T, StoreError> {
        let outcome = self.attempt(self.timeout, request).await;
        self.report(outcome)
    }

    pub(super) async fn retry<'a, T>(&self, request: impl Fn() -> StoreFuture<'a, T>) -> Result<T, StoreError> {
        self.retry_with_timeout(self.timeout, request).await
    }

    async fn retry_with_timeout<'a, T>(
        &self,
        timeout: Duration,
        request: impl Fn() -> StoreFuture<'a, T>,
    ) -> Result<T, StoreError> {
        let mut backoff = Backoff::new(&self.io, RETRY_BACKOFF, RETRY_BACKOFF_MAX);
        for _ in 0..self.retries {
            match self.attempt(timeout, request()).await {
                Err(error) if error.kind == StoreErrorKind::Unavailable => {}
                outcome => return self.report(outcome),
            }
            backoff.wait().await;
        }
        let outcome = self.attempt(timeout, request()).await;
        self.report(outcome)
    }

    async fn attempt<T>(&self, timeout: Duration, request: StoreFuture<'_, T>) -> Result<T, StoreError> {
        self.requests.add(1);
        let outcome = time::timeout(timeout, request)
            .await
            .unwrap_or_else(|_| Err(timed_out(timeout)));
        if outcome
            .as_ref()
            .is_err_and(|error| error.kind != StoreErrorKind::NotFound)
        {
            self.errors.add(1);
        }
        outcome
    }

    /// Logs the start and the end of an outage. A missing object is left to the caller.
    fn report<T>(&self, outcome: Result<T, StoreError>) -> Result<T, StoreError> {
        let store = &self.name;
        match &outcome {
            Err(error) if error.kind == StoreErrorKind::NotFound => {}
            Err(error) => {
                self.failing.set(1);
                if !self.is_reported.load(Ordering::Relaxed) && self.reports.is_due(self.io.clock.monotonic()) {
                    self.is_reported.store(true, Ordering::Relaxed);
                    tracing::warn!(
                        store, %error,
                        "requests to remote storage fail and are retried; until they succeed, segments stay on disk and \
                         consumers of remote records wait"
                    );
                }
            }
            Ok(_) => {
                self.failing.set(0);
                if self.is_reported.swap(false, Ordering::Relaxed) {
                    tracing::info!(store, "requests to remote storage succeed again");
                }
            }
        }
        outcome
    }
}

fn timed_out(timeout: Duration) -> StoreError {
    StoreError::unavailable(format!("no response within {} ms", timeout.as_millis()))
}

const RETRY_BACKOFF: Duration = Duration::from_millis(100);
const RETRY_BACKOFF_MAX: Duration = Duration::from_secs(10);
/// The timeout for listing a whole bucket, as a multiple of the timeout for one request.
const LIST_TIMEOUT_FACTOR: u32 = 60;
