//! A node's membership in the cluster: registration, heartbeats and controlled shutdown, the reports of ISR changes and
//! directory assignments to the controller, and the channel to the controller.

mod alter_partition;
mod broker_lifecycle;
mod broker_registration_tracker;
mod broker_session;
mod controller_channel;
mod controller_registration;
mod directory_assignments;
mod early_failover;
mod election_preview;
mod fencing_check;
mod large_packet_check;
mod log_probe;
mod log_reporter;

pub use alter_partition::start_alter_partition_sender;
pub use broker_lifecycle::{
    AdvertisedListener, BrokerLifecycle, BrokerLifecycleConfig, BrokerLifecycleError, BrokerState, BrokerStatus,
    wait_for_first_image,
};
pub use broker_session::BrokerSession;
pub use controller_channel::{ControllerChannel, ControllerChannelConfig};
pub use controller_registration::{ControllerRegistrar, ControllerRegistrationConfig};
pub use directory_assignments::DirectoryAssignments;
pub use early_failover::EarlyFailover;
pub use election_preview::ElectionPreview;
pub use fencing_check::FencingCheck;
pub use large_packet_check::LargePacketCheck;
pub use log_reporter::{LogMailbox, start_log_reporter};
