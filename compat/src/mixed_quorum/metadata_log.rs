//! Reads broker registrations from the metadata log.

use anyhow::Result;
use klamm_protocol::MetadataRecord;

use crate::partition_log::{PartitionLog, metadata_records};

/// Returns the epochs of a broker's registrations.
pub(super) fn registrations(log: &PartitionLog, broker: i32) -> Result<Vec<i64>> {
    let mut epochs = Vec::new();
    for (_, record) in metadata_records(log.values())? {
        if let MetadataRecord::RegisterBroker(registration) = record
            && registration.broker_id == broker
        {
            epochs.push(registration.broker_epoch);
        }
    }
    Ok(epochs)
}
