//! The records that a controller writes when it becomes active.
//!
//! On an empty log, it writes the bootstrap records from formatting, which hold `metadata.version` and the other
//! features, in a metadata transaction if that version supports them (KIP-868). On any log, it aborts a transaction
//! that the previous controller left open.

use klamm_machine::Outcome;
use klamm_metadata::{ELIGIBLE_LEADER_REPLICAS_VERSION, METADATA_VERSION, MetadataVersion};
use klamm_protocol::MetadataRecord;
use klamm_protocol::messages::{AbortTransactionRecord, BeginTransactionRecord, ConfigRecord, EndTransactionRecord};
use klamm_types::Offset;

use crate::controller::Decision;
use crate::{Controller, ControllerResponse};

/// The driver's input to controller activation.
#[derive(Clone, Debug, Default)]
pub struct Activation {
    /// The cluster's initial metadata records, which were written when the storage directory was formatted.
    pub bootstrap_records: Vec<MetadataRecord>,
}

impl Controller {
    pub(crate) fn activate(&self, activation: Activation) -> Decision {
        let open_transaction = self.transaction_start();
        let records = if self.image_before_transaction().features.metadata_version.is_some() {
            open_transaction.map(|_| abort_record()).into_iter().collect()
        } else {
            self.bootstrap(open_transaction, activation.bootstrap_records)
        };
        Outcome::new(records, ControllerResponse::Activate)
    }

    fn bootstrap(&self, open_transaction: Option<Offset>, bootstrap: Vec<MetadataRecord>) -> Vec<MetadataRecord> {
        let level = |requested: &str| {
            bootstrap.iter().rev().find_map(|record| match record {
                MetadataRecord::FeatureLevel(feature) if feature.name == requested => Some(feature.feature_level),
                _ => None,
            })
        };
        let version = level(METADATA_VERSION).and_then(MetadataVersion::from_level);
        let in_transaction = version.is_some_and(MetadataVersion::supports_transactions);
        let elr_enabled = level(ELIGIBLE_LEADER_REPLICAS_VERSION).is_some_and(|level| level > 0);

        let mut records = Vec::with_capacity(bootstrap.len() + 4);
        records.extend(open_transaction.map(|_| abort_record()));
        if in_transaction {
            records.push(MetadataRecord::BeginTransaction(BeginTransactionRecord {
                name: Some("Bootstrap records".to_owned()),
                ..Default::default()
            }));
        }
        records.extend(bootstrap);
        if elr_enabled {
            records.push(self.cluster_min_isr_record());
        }
        if in_transaction {
            records.push(MetadataRecord::EndTransaction(EndTransactionRecord::default()));
        }
        records
    }

    /// Returns the record that sets the cluster-level `min.insync.replicas`. ELR requires all brokers to use the same
    /// value.
    pub(crate) fn cluster_min_isr_record(&self) -> MetadataRecord {
        MetadataRecord::Config(ConfigRecord {
            resource_type: 4,
            resource_name: String::new(),
            name: "min.insync.replicas".to_owned(),
            value: self.config.schema.static_topic_value("min.insync.replicas"),
            ..Default::default()
        })
    }
}

fn abort_record() -> MetadataRecord {
    MetadataRecord::AbortTransaction(AbortTransactionRecord {
        reason: Some("Controller failover".to_owned()),
        ..Default::default()
    })
}
