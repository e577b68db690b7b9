//! The metadata sync: copies topics, partitions, topic configs, group offsets and ACLs by the rules of [`klamm_mirror::sync`].
//!
//! The broker with the lease repeats a round for each mirror ([`run_service`]), and commands run the same steps on demand
//! ([`MirrorSync`]). A round derives its work from the two clusters, so it can be cancelled at any point and can overlap with
//! another one. A failed topic or group becomes a finding and stops no other.

mod access;
mod acls;
mod command;
mod commit;
mod configs;
mod groups;
mod leaders;
mod lease;
mod ledger_backup;
mod metrics;
mod offsets;
mod positions;
mod round;
mod schemas;
mod service;
mod source_groups;
mod topics;
mod upkeep;

pub use command::{MirrorSync, PromotionStep};
pub use commit::CommitFence;
pub use service::{SyncParts, SyncReports, run_service};
