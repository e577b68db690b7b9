//! Waits for the first metadata image. The broker waits before it registers, because dynamic configs can change the
//! listeners that it registers.

use std::sync::Arc;
use std::time::Duration;

use klamm_io::{Backoff, Io, time};
use klamm_quorum::{MetadataCache, PublishedImage, QuorumHandle};
use klamm_types::{NodeId, Offset};

use super::{BrokerLifecycleError, TARGET};

/// The delay before the first warning that metadata has not arrived. The delay doubles after each warning.
const FIRST_WARNING_DELAY: Duration = Duration::from_secs(3);

/// Waits until the node has caught up with the metadata log, and logs the reason for any delay. Fails if there is no active
/// controller after `timeout`; loading a large log from a working controller may take longer.
pub async fn wait_for_first_image(
    io: &Io,
    node_id: NodeId,
    quorum: &QuorumHandle,
    metadata: &MetadataCache,
    timeout: Duration,
) -> Result<Arc<PublishedImage>, BrokerLifecycleError> {
    let start = io.clock.monotonic();
    let mut backoff = Backoff::unlimited(FIRST_WARNING_DELAY);
    loop {
        let remaining = timeout.saturating_sub(io.clock.monotonic().since(start));
        let wait = if remaining.is_zero() {
            timeout.max(FIRST_WARNING_DELAY)
        } else {
            backoff.next_delay().min(remaining)
        };
        let is_published = metadata.wait_until(|published| published.last_offset != Offset::UNKNOWN);
        if time::timeout(wait, is_published).await.is_ok() {
            return Ok(metadata.load());
        }
        let status = quorum.status();
        let reason = status.no_leader_reason();
        let reason = reason.unwrap_or_else(|| "this node has not caught up with the metadata log".to_owned());
        if wait >= remaining && !status.has_controller() {
            return Err(BrokerLifecycleError::RegistrationTimeout(reason));
        }
        tracing::warn!(target: TARGET, "[BrokerLifecycleManager id={node_id}] This broker is not registered yet: {reason}");
    }
}
