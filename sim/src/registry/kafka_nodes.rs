//! Lets nodes appear as Apache Kafka, by hiding their Klamm version, and detects the registry changes that are sent to them.
//!
//! These nodes still reject an overtaken change, which Kafka would append. The check is therefore stricter than the outcome:
//! sending a change counts, whether or not a record overtakes it.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use klamm_io::sim::{Interceptor, SimNet};
use klamm_types::ProducerId;

#[derive(Clone, Debug, Default)]
pub(super) struct KafkaNodes {
    has_received_change: Arc<AtomicBool>,
}

impl KafkaNodes {
    /// Swaps a node's software at the same address. Its registration stays, as it does in a peer's stale metadata.
    pub(super) fn swap(&self, net: &SimNet, node: IpAddr, is_kafka: bool) {
        let interceptor: Arc<dyn Interceptor> = Arc::new(self.clone());
        net.set_interceptor(node, is_kafka.then_some(interceptor));
    }

    pub(super) fn has_received_change(&self) -> bool {
        self.has_received_change.load(Ordering::Relaxed)
    }
}

impl Interceptor for KafkaNodes {
    fn inspect_request(&self, bytes: &[u8]) {
        let producer = ProducerId::SCHEMA_REGISTRY.0.to_be_bytes();
        let is_change = |fields: &[u8]| fields.starts_with(&producer) && !fields.ends_with(&1_i32.to_be_bytes());
        if bytes.windows(PRODUCER_FIELDS_BYTES).any(is_change) {
            self.has_received_change.store(true, Ordering::Relaxed);
        }
    }

    fn edit_response(&self, bytes: &mut [u8]) {
        let mut field = VERSION_TAG.to_vec();
        field.push(VERSION.len() as u8);
        field.extend_from_slice(VERSION.as_bytes());
        if let Some(position) = bytes.windows(field.len()).position(|window| window == field.as_slice()) {
            // The next lower tag is unused, so the client ignores the field.
            bytes[position] -= 1;
        }
    }
}

/// The size of the last fields of a batch header: producer ID, producer epoch, base sequence and record count.
const PRODUCER_FIELDS_BYTES: usize = 18;
/// The tag of the Klamm version in an ApiVersions response, as a varint.
const VERSION_TAG: [u8; 3] = [0xcc, 0x96, 0x01];
const VERSION: &str = env!("CARGO_PKG_VERSION");
