//! A simulated object store with latency, outages and requests whose outcome is unknown to the caller.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use klamm_types::Timestamp;
use parking_lot::Mutex;

use super::{SimRandom, Trace};
use crate::object_store::{
    MultipartUpload, ObjectInfo, ObjectStore, PART_BYTES, StoreError, StoreErrorKind, StoreFuture,
};
use crate::{Clock, Random, time};

/// A bucket that all hosts of a simulation share. Clones refer to the same bucket.
#[derive(Clone, Debug)]
pub struct SimBucket {
    random: SimRandom,
    trace: Trace,
    state: Arc<Mutex<BucketState>>,
}

/// The faults of a bucket. A field that ends in `_one_in` is the inverse of a probability per request, or 0 for never.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BucketBehavior {
    pub latency: Duration,
    /// The error with which every request fails.
    pub outage: Option<StoreErrorKind>,
    /// A request fails without effect, as with the status 429 or 503.
    pub rejected_one_in: u64,
    /// A request never completes.
    pub hung_one_in: u64,
    /// A write takes effect, but its response is lost.
    pub lost_response_one_in: u64,
    /// A read returns only the first half of the data.
    pub truncated_one_in: u64,
}

#[derive(Debug, Default)]
struct BucketState {
    objects: BTreeMap<String, (Bytes, Timestamp)>,
    behavior: BucketBehavior,
    requests: u64,
    bytes_read: u64,
}

/// One host's access to a bucket.
#[derive(Clone, Debug)]
struct BucketClient {
    bucket: SimBucket,
    clock: Arc<dyn Clock>,
}

struct SimUpload {
    client: BucketClient,
    key: String,
    parts: Vec<Vec<u8>>,
}

impl SimBucket {
    pub(super) fn new(random: SimRandom, trace: Trace) -> Self {
        Self {
            random,
            trace,
            state: Arc::default(),
        }
    }

    /// Returns a client whose writes get their modification times from `clock`.
    pub fn client(&self, clock: Arc<dyn Clock>) -> Arc<dyn ObjectStore> {
        Arc::new(BucketClient {
            bucket: self.clone(),
            clock,
        })
    }

    pub fn set_behavior(&self, behavior: BucketBehavior) {
        self.state.lock().behavior = behavior;
    }

    pub fn keys(&self) -> Vec<String> {
        self.state.lock().objects.keys().cloned().collect()
    }

    pub fn object(&self, key: &str) -> Option<Bytes> {
        self.state.lock().objects.get(key).map(|(bytes, _)| bytes.clone())
    }

    /// Creates or replaces an object, or deletes it if `bytes` is `None`. The object is older than all others.
    pub fn set_object(&self, key: &str, bytes: Option<Bytes>) {
        let objects = &mut self.state.lock().objects;
        match bytes {
            Some(bytes) => objects.insert(key.to_owned(), (bytes, Timestamp(0))),
            None => objects.remove(key),
        };
    }

    /// Returns the number of requests so far.
    pub fn requests(&self) -> u64 {
        self.state.lock().requests
    }

    pub fn bytes_read(&self) -> u64 {
        self.state.lock().bytes_read
    }

    fn happens(&self, one_in: u64) -> bool {
        one_in > 0 && self.random.below(one_in) == 0
    }

    /// Simulates the part of a request before it takes effect.
    async fn admit(&self) -> Result<BucketBehavior, StoreError> {
        let (behavior, number) = {
            let mut state = self.state.lock();
            state.requests += 1;
            (state.behavior, state.requests)
        };
        self.trace.record("bucket request", &[number]);
        time::sleep(behavior.latency).await;
        if self.happens(behavior.hung_one_in) {
            std::future::pending::<()>().await;
        }
        match behavior.outage {
            Some(kind) => Err(StoreError::new(kind, "simulated outage")),
            None if self.happens(behavior.rejected_one_in) => Err(StoreError::unavailable("503 Slow Down")),
            None => Ok(behavior),
        }
    }

    async fn write(&self, key: &str, object: Option<(Bytes, Timestamp)>) -> Result<(), StoreError> {
        let behavior = self.admit().await?;
        match object {
            Some(object) => self.state.lock().objects.insert(key.to_owned(), object),
            None => self.state.lock().objects.remove(key),
        };
        if self.happens(behavior.lost_response_one_in) {
            return Err(StoreError::unavailable("the connection was reset"));
        }
        Ok(())
    }
}

impl ObjectStore for BucketClient {
    fn get<'a>(&'a self, key: &'a str, range: Option<Range<u64>>) -> StoreFuture<'a, Bytes> {
        Box::pin(async move {
            let behavior = self.bucket.admit().await?;
            let missing = || StoreError::new(StoreErrorKind::NotFound, format!("{key} does not exist"));
            let object = self.bucket.object(key).ok_or_else(missing)?;
            let clamp = |position: u64| (position as usize).min(object.len());
            let is_whole = range.is_none();
            let mut bytes = range.map_or(object.clone(), |range| {
                object.slice(clamp(range.start)..clamp(range.end))
            });
            if self.bucket.happens(behavior.truncated_one_in) {
                if is_whole {
                    // The caller does not know the length, but an HTTP client does.
                    return Err(StoreError::unavailable("the response body is incomplete"));
                }
                bytes.truncate(bytes.len() / 2);
            }
            self.bucket.state.lock().bytes_read += bytes.len() as u64;
            Ok(bytes)
        })
    }

    fn put<'a>(&'a self, key: &'a str, pieces: Vec<Bytes>) -> StoreFuture<'a, ()> {
        Box::pin(
            self.bucket
                .write(key, Some((pieces.concat().into(), self.clock.wall()))),
        )
    }

    fn start_upload<'a>(&'a self, key: &'a str) -> StoreFuture<'a, Box<dyn MultipartUpload>> {
        Box::pin(async move {
            self.bucket.admit().await?;
            let upload: Box<dyn MultipartUpload> = Box::new(SimUpload {
                client: self.clone(),
                key: key.to_owned(),
                parts: Vec::new(),
            });
            Ok(upload)
        })
    }

    fn delete<'a>(&'a self, key: &'a str) -> StoreFuture<'a, ()> {
        Box::pin(self.bucket.write(key, None))
    }

    fn list<'a>(&'a self, directory: &'a str, limit: usize) -> StoreFuture<'a, Vec<ObjectInfo>> {
        Box::pin(async move {
            self.bucket.admit().await?;
            let state = self.bucket.state.lock();
            let objects = state.objects.iter().filter(|(key, _)| key.starts_with(directory));
            let describe = |(key, (bytes, modified)): (&String, &(Bytes, Timestamp))| ObjectInfo {
                key: key.clone(),
                size_bytes: bytes.len() as u64,
                modified: *modified,
            };
            Ok(objects.take(limit).map(describe).collect())
        })
    }
}

impl MultipartUpload for SimUpload {
    fn put_part(&mut self, pieces: Vec<Bytes>) -> StoreFuture<'static, ()> {
        let is_previous_full = self.parts.last().is_none_or(|part| part.len() == PART_BYTES);
        assert!(is_previous_full, "only the last part may have another size");
        self.parts.push(pieces.concat());
        let bucket = self.client.bucket.clone();
        Box::pin(async move { bucket.admit().await.map(drop) })
    }

    fn complete(&mut self) -> StoreFuture<'_, ()> {
        self.client.put(&self.key, vec![self.parts.concat().into()])
    }

    fn abort(&mut self) -> StoreFuture<'_, ()> {
        Box::pin(async move { self.client.bucket.admit().await.map(drop) })
    }
}
