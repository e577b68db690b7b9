//! The facts that the requests of a connection have revealed about its peer.

use std::sync::atomic::{AtomicBool, Ordering};

use klamm_protocol::ApiKey;

#[derive(Debug, Default)]
pub(crate) struct PeerTraits {
    /// Whether the peer named Klamm as its software. Other nodes may pause for garbage collection.
    pub(super) is_klamm: AtomicBool,
    /// Whether the peer has sent an idempotent batch, or a request that a producer without idempotence never sends.
    has_repeatable_request: AtomicBool,
    has_plain_batch: AtomicBool,
}

impl PeerTraits {
    pub(crate) fn record_request(&self, api: Option<ApiKey>) {
        if api.is_some_and(|api| !PLAIN_PRODUCER_APIS.contains(&api)) {
            self.has_repeatable_request.store(true, Ordering::Relaxed);
        }
    }

    pub(crate) fn record_batch(&self, is_idempotent: bool) {
        let fact = if is_idempotent {
            &self.has_repeatable_request
        } else {
            &self.has_plain_batch
        };
        fact.store(true, Ordering::Relaxed);
    }

    /// Returns whether closing the connection costs the peer only a retry. That is unknown until it has shown its purpose.
    pub(crate) fn is_retry_safe(&self) -> bool {
        self.has_repeatable_request.load(Ordering::Relaxed) && !self.has_plain_batch.load(Ordering::Relaxed)
    }
}

const PLAIN_PRODUCER_APIS: [ApiKey; 7] = [
    ApiKey::Produce,
    ApiKey::Metadata,
    ApiKey::ApiVersions,
    ApiKey::SaslHandshake,
    ApiKey::SaslAuthenticate,
    ApiKey::GetTelemetrySubscriptions,
    ApiKey::PushTelemetry,
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_known_peer_without_plain_batches_retries_safely() {
        let cases: [(ApiKey, &[bool], bool); 5] = [
            (ApiKey::Metadata, &[], false),
            (ApiKey::Fetch, &[], true),
            (ApiKey::Fetch, &[false], false),
            (ApiKey::Produce, &[true], true),
            (ApiKey::Produce, &[false, true], false),
        ];
        for (api, batches, expected) in cases {
            let traits = PeerTraits::default();
            traits.record_request(Some(api));
            batches
                .iter()
                .for_each(|is_idempotent| traits.record_batch(*is_idempotent));
            assert_eq!(traits.is_retry_safe(), expected, "{api} {batches:?}");
        }
    }
}
