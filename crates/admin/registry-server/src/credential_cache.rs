//! Caches the results of authentication, because an HTTP client repeats its credentials in every request.
//!
//! A key is a salted hash of the credentials and the client's address, so the cache holds no secrets, and a client at another
//! address cannot use it to guess passwords faster than the rate limit allows.

use core::net::IpAddr;
use std::collections::BTreeMap;
use std::sync::Arc;

use klamm_io::Io;
use klamm_io::metrics::Gauge;
use klamm_registry::ApiError;
use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use tokio::sync::OnceCell;

use crate::metrics;

pub(crate) struct CredentialCache<T> {
    salt: [u8; 16],
    verified: Mutex<BTreeMap<CacheKey, Arc<T>>>,
    /// The verifications in progress, of which each connection has at most one.
    pending: Mutex<BTreeMap<CacheKey, Verification<T>>>,
    size: Gauge,
    _size_max: Gauge,
}

pub(crate) type CacheKey = [u8; 32];
type Verification<T> = Arc<OnceCell<Result<Arc<T>, ApiError>>>;

/// Removes a pending verification, even if its request is cancelled.
struct PendingGuard<'a, T>(&'a CredentialCache<T>, CacheKey);

impl<T> CredentialCache<T> {
    pub(crate) fn new(io: &Io) -> Self {
        let mut salt = [0; 16];
        io.random.fill(&mut salt);
        let size_max = io.metrics.gauge(&metrics::CREDENTIALS_MAX, Vec::new());
        size_max.set(ENTRIES_MAX as i64);
        Self {
            salt,
            verified: Mutex::default(),
            pending: Mutex::default(),
            size: io.metrics.gauge(&metrics::CREDENTIALS, Vec::new()),
            _size_max: size_max,
        }
    }

    pub(crate) fn key(&self, address: IpAddr, header: &[u8]) -> CacheKey {
        let address = match address {
            IpAddr::V4(address) => address.to_ipv6_mapped(),
            IpAddr::V6(address) => address,
        };
        Sha256::new_with_prefix(self.salt)
            .chain_update(address.octets())
            .chain_update(header)
            .finalize()
            .into()
    }

    pub(crate) fn get(&self, key: &CacheKey) -> Option<Arc<T>> {
        self.verified.lock().get(key).cloned()
    }

    /// Runs `verify`, and caches a success. Concurrent calls for a key share one verification, so that a client that opens many
    /// connections does not exceed the rate limit.
    pub(crate) async fn load(
        &self,
        key: CacheKey,
        verify: impl Future<Output = Result<T, ApiError>>,
    ) -> Result<Arc<T>, ApiError> {
        let verification = self.pending.lock().entry(key).or_default().clone();
        let _guard = PendingGuard(self, key);
        let verify_and_insert = || async { verify.await.map(|value| self.insert(key, value)) };
        verification.get_or_init(verify_and_insert).await.clone()
    }

    fn insert(&self, key: CacheKey, value: T) -> Arc<T> {
        let mut verified = self.verified.lock();
        if verified.len() == ENTRIES_MAX {
            // The next key is a random one, unless this entry is being replaced.
            let evicted = verified
                .range(key..)
                .chain(verified.iter())
                .next()
                .map_or(key, |(next, _)| *next);
            verified.remove(&evicted);
        }
        let value = Arc::new(value);
        verified.insert(key, value.clone());
        self.size.set(verified.len() as i64);
        value
    }
}

impl<T> Drop for PendingGuard<'_, T> {
    fn drop(&mut self) {
        self.0.pending.lock().remove(&self.1);
    }
}

const ENTRIES_MAX: usize = 16_384;
