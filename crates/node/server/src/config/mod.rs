//! The settings of a running node that can change: dynamic configs, log levels, and each listener's security state.

mod broker_change;
mod dynamic_configs;
mod dynamic_secrets;
mod listener_change;
mod log_levels;
mod node_security;

pub(crate) use broker_change::{BrokerChange, BrokerChanges};
pub use dynamic_configs::DynamicConfigs;
pub(crate) use listener_change::ListenerChange;
pub(crate) use log_levels::LEVELS;
pub use log_levels::{LogLevels, ROOT_LOGGER};
pub use node_security::{NodeSecurity, SecurityError};
