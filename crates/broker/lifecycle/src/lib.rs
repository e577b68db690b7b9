//! A node's membership in the cluster: registration, heartbeats and controlled shutdown, the reports of ISR changes and
//! directory assignments to the controller, and the channels to the controller and to other brokers.

mod alter_partition;
mod broker_channels;
mod broker_lifecycle;
mod broker_registration_tracker;
mod broker_session;
mod controller_channel;
mod controller_registration;
mod directory_assignments;
mod fencing_check;
mod large_packet_check;
mod node_properties;

pub use alter_partition::start_alter_partition_sender;
pub use broker_channels::BrokerChannels;
pub use broker_lifecycle::{
    AdvertisedListener, BrokerLifecycle, BrokerLifecycleConfig, BrokerLifecycleError, BrokerState, BrokerStatus,
    wait_for_first_image,
};
pub use broker_session::BrokerSession;
pub use controller_channel::{ControllerChannel, ControllerChannelConfig};
pub use controller_registration::{ControllerRegistrar, ControllerRegistrationConfig};
pub use directory_assignments::DirectoryAssignments;
pub use fencing_check::{FencingCheck, PeerContact};
pub use large_packet_check::LargePacketCheck;
pub use node_properties::{LocalSource, NodePropertiesError, read_node_properties, resolve_node_properties};
