//! Writes this node's schemas back after `_schemas` was deleted, truncated or expired.
//!
//! The published state is the last copy, so it stays untouched and keeps serving known IDs. A private store follows the
//! current log, and replaces the published state once the log has every schema. Several nodes may recover concurrently,
//! because they append with compare-and-swap.

use std::sync::Arc;
use std::time::Duration;

use klamm_io::{LogRateLimiter, time};

use crate::barrier::Barrier;
use crate::reader::Reader;
use crate::store::Store;
use crate::writer::Writer;
use crate::{RegistryParts, StoreError, topic};

/// Repairs the log and recovers from each loss. Returns if the registry cannot resume without an operator.
pub(crate) async fn maintain(parts: &RegistryParts, store: &Store, writer: &Writer) {
    loop {
        let mut was_mirror = false;
        tokio::select! {
            biased;
            () = track_mirror(parts, &mut was_mirror) => {}
            () = writer.run_repairs() => {}
        }
        if !recover(parts, store, was_mirror).await {
            return;
        }
    }
}

/// Records whether the topic is a mirror, which the metadata no longer shows after its deletion. Never returns.
async fn track_mirror(parts: &RegistryParts, was_mirror: &mut bool) {
    loop {
        let is_mirror = topic::is_mirror(&parts.metadata.load().image, &parts.topic);
        *was_mirror = is_mirror.unwrap_or(*was_mirror);
        parts
            .metadata
            .wait_for(|published| topic::is_mirror(&published.image, &parts.topic) != is_mirror)
            .await;
    }
}

/// Recovers from the loss that `store` has reported. Returns `false` if the registry cannot resume without an operator.
async fn recover(parts: &RegistryParts, store: &Store, was_mirror: bool) -> bool {
    if !store.has_last_copy() {
        return false;
    }
    let parts = RegistryParts {
        accepted_start_offset: i64::MAX,
        ..parts.clone()
    };
    loop {
        let current = Arc::new(store.create_private());
        let barrier = Arc::new(Barrier::new(&parts, current.clone()));
        let writer = Writer::new(&parts, current.clone(), barrier.clone());
        let result = tokio::select! {
            biased;
            result = Box::pin(write_back(&writer, store, &current, was_mirror)) => result,
            () = Box::pin(Reader::new(&parts, current.clone()).run()) => continue,
            () = Box::pin(barrier.run()) => continue,
        };
        match result {
            Ok(()) => {
                tracing::warn!(topic = parts.topic, "restored the schemas from memory");
                // Nodes that start later cannot verify this, so the operator must still accept a new log start offset.
                if matches!(store.tail(), Err(StoreError::Expired(_))) {
                    return false;
                }
                store.resume_from(&current).await;
                return true;
            }
            Err(error @ StoreError::Diverged) => {
                store.fail(error);
                return false;
            }
            Err(_) => time::sleep(RETRY_BACKOFF).await,
        }
    }
}

/// Retries until the log has the schemas, contradicts them, or loses records again.
async fn write_back(writer: &Writer, lost: &Store, current: &Store, was_mirror: bool) -> Result<(), StoreError> {
    let warnings = LogRateLimiter::new();
    loop {
        current.tail()?;
        match time::timeout(ATTEMPT_TIMEOUT, writer.restore(lost, was_mirror)).await {
            Ok(result @ (Ok(()) | Err(StoreError::Diverged))) => return result,
            Ok(Err(error)) if warnings.is_due(lost.io.clock.monotonic()) => {
                tracing::error!(%error, "cannot restore the schemas from memory; retrying");
            }
            _ => {}
        }
        time::sleep(RETRY_BACKOFF).await;
    }
}

const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(15);
const RETRY_BACKOFF: Duration = Duration::from_millis(250);
