//! The errors that end a broker's lifecycle.

use klamm_types::Uuid;

/// A fatal lifecycle error that shuts the node down.
#[derive(Debug, thiserror::Error)]
pub enum BrokerLifecycleError {
    #[error("Shutting down because we were unable to register with the controller quorum. Reason: {0}")]
    RegistrationTimeout(String),
    #[error("Shutting down because couldn't communicate offline log dir {0} with controllers")]
    DirectoryFailureTimeout(Uuid),
    #[error(
        "Shutting down because log dir {0} has failed, and handling a failed log dir requires metadata.version \
        3.7-IV2 or later"
    )]
    DirectoryFailureUnsupported(Uuid),
}
