//! Tests replication with three replicas. Mixed clusters cover a rolling replacement under load, and leaders of each
//! implementation with followers of both. Klamm-only clusters cover repeated kills, power loss, and network and disk
//! faults.
//!
//! Acknowledged records must be present exactly once and in order, and committed data must be byte-identical on every replica.

mod cluster;
pub(crate) mod experiments;
mod faults;
mod kills;
mod load;
pub(crate) mod mirroring;
mod mixed_log_comparison;
mod mixed_replicas;
mod mixed_transactions;
mod namespaces;
mod ordinary_events;
mod outage_alerts;
mod power_loss;
mod resizing;
mod rolling_replacement;
mod rolling_upgrade;
mod runbooks;
mod stored_state;
mod tiered_replacement;
mod unflushed_tails;
mod zookeeper_migration;

pub(crate) use faults::{disk_faults, disk_hangs, mixed_disk_hangs, network_faults, network_faults_inside, slow_rolls};
pub(crate) use kills::{check as kills, copies, freezes, queue};
pub(crate) use mixed_log_comparison::check as mixed_log_comparison;
pub(crate) use mixed_replicas::check as mixed_replicas;
pub(crate) use mixed_transactions::check as mixed_transactions;
pub(crate) use ordinary_events::check as ordinary_events;
pub(crate) use outage_alerts::check as outage_alerts;
pub(crate) use power_loss::check as power_loss;
pub(crate) use resizing::{klamm_only as resize, mixed as resize_mixed};
pub(crate) use rolling_replacement::{combined, dedicated, secured};
pub(crate) use rolling_upgrade::check as rolling_upgrade;
pub(crate) use runbooks::check as runbooks;
pub(crate) use tiered_replacement::check as tiered;
pub(crate) use unflushed_tails::check as unflushed_tails;
pub(crate) use zookeeper_migration::check as zookeeper_migration;
