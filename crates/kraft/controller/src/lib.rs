//! The KRaft controller, which decides metadata changes: brokers, topics, partitions, configurations, features and
//! ACLs.
//!
//! [`Controller`] is a state machine ([`klamm_machine::Machine`]): a request and the current state produce records and
//! a response, and only replaying records changes the state. Each request type has a module of the same name. Shared
//! logic is in [`leadership`](self) (leader and ISR changes on broker events), `partition_change` (building a partition
//! change record) and `replica_assigner` (replica assignments). Error codes and messages match Kafka's.
//!
//! The crate uses no clock and no source of randomness: each request carries the time and a seed.

mod absences;
mod acls;
mod activation;
mod allocate_producer_ids;
mod alter_configs;
mod alter_partition;
mod alter_partition_reassignments;
mod alter_user_scram_credentials;
mod assign_replicas_to_dirs;
mod broker_heartbeat;
mod broker_registration;
mod client_quotas;
mod config_schema;
mod controller;
mod controller_registration;
mod create_partitions;
mod create_topics;
mod deadline;
mod delegation_tokens;
mod delete_topics;
mod elect_leaders;
mod error;
mod event;
mod leadership;
mod log_reports;
mod lost_replica_candidates;
mod mirror_revisions;
mod mutation_quotas;
mod partition_change;
mod placement;
mod random;
mod reassignment;
mod replica_assigner;
mod request;
mod sessions;
mod unclean_recovery;
mod unregister_broker;
mod unregister_controller;
mod update_features;

pub use activation::Activation;
pub use config_schema::ConfigSchema;
pub use controller::{Controller, ControllerConfig};
pub use delegation_tokens::DELEGATION_TOKENS_MAX;
pub use error::ApiError;
pub use event::ControllerEvent;
pub use klamm_healing::{Remedy, Symptom};
pub use mirror_revisions::check_mirror_revisions;
pub use placement::{UsableBroker, place};
pub use random::Random;
pub use request::{
    Connectivity, ConnectivityChange, ControllerCall, ControllerRequest, ControllerResponse, FORWARDING_MS_MAX,
    RequestContext,
};

/// The most records that one request of a client may write.
pub(crate) const RECORDS_PER_REQUEST_MAX: usize = 10_000;
