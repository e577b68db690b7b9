//! The rules of the metadata sync, which copies topics, partitions, topic configs, group offsets and ACLs.
//!
//! Each rule compares the two clusters and returns only the differences, so an unchanged source causes no write. The sync
//! changes an existing topic, offset or ACL only with evidence that the mirror created it.

mod acls;
mod configs;
mod offsets;
mod outcome;
mod protection;
mod revocations;
mod topics;
mod vendor_values;

pub use acls::{AclPlan, AclScope, acl_record, created_acls};
pub use configs::{BARRIER, ConfigPlan, Retention, TopicConfigs, barrier_change, described_keys};
pub use offsets::{GroupKey, GroupOffset, GroupOffsets, OffsetLedger, OffsetOwner};
pub use outcome::{SyncFinding, SyncFindingKind, SyncOutcome};
pub use protection::ProtectionPlan;
pub use revocations::{
    RevocationChoice, Revocations, applies_to_writers, has_write_grant, lacks_writer, restricts_writes,
};
pub use topics::{MARKER_KEY, creation_configs, creation_marker, is_created_by, is_internal_topic, replication_factor};
