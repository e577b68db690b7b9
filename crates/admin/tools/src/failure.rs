//! The ways in which a tool can fail. Kafka's tools exit with 1 for every error, but differ in what they print and to
//! which stream.

use std::io;

use klamm_client::ClientError;
use klamm_registry_client::RegistryError;
use klamm_types::ErrorCode;

pub(crate) type Outcome = Result<(), Failure>;

/// Why a tool stops early.
#[derive(Debug)]
pub(crate) enum Failure {
    /// An invalid command line. The message and the option table go to standard error.
    Usage(String),
    /// An error whose message goes to standard error.
    Message(String),
    /// The command line uses an option from an older Kafka version. The message names the option that replaces it.
    Replaced(String),
    /// The error is already printed; exit with 1.
    Reported,
    /// The output is already printed; exit with 0 (`--version`, and `--help` of some tools).
    Done,
    /// The output is already printed; exit with this code.
    Exit(u8),
    /// An error from the cluster or the network.
    Client(ClientError),
    /// An I/O error on standard output or a file.
    Io(io::Error),
}

/// Builds a [`Failure::Message`] from format arguments.
macro_rules! failure {
    ($($text:tt)+) => { $crate::failure::Failure::Message(format!($($text)+)) };
}

/// Returns early with a [`Failure::Message`].
macro_rules! bail {
    ($($text:tt)+) => { return Err($crate::failure::failure!($($text)+)) };
}

/// Returns early with a [`Failure::Usage`].
macro_rules! bail_usage {
    ($($text:tt)+) => { return Err($crate::failure::Failure::Usage(format!($($text)+))) };
}

pub(crate) use {bail, bail_usage, failure};

impl Failure {
    pub(crate) fn message(text: impl Into<String>) -> Self {
        Self::Message(text.into())
    }

    pub(crate) fn usage(text: impl Into<String>) -> Self {
        Self::Usage(text.into())
    }

    /// Returns whether the user lacks a permission on the cluster resource.
    pub(crate) fn is_cluster_denial(&self) -> bool {
        matches!(self, Self::Client(error) if error.code() == Some(ErrorCode::CLUSTER_AUTHORIZATION_FAILED))
    }
}

impl From<ClientError> for Failure {
    fn from(error: ClientError) -> Self {
        Self::Client(error)
    }
}

impl From<RegistryError> for Failure {
    fn from(error: RegistryError) -> Self {
        failure!(
            "A request to the schema registry failed: {}.",
            error.to_string().replace(char::is_control, " ")
        )
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}

impl std::fmt::Display for Failure {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Usage(text) | Self::Message(text) | Self::Replaced(text) => f.write_str(text),
            Self::Reported | Self::Done | Self::Exit(_) => Ok(()),
            Self::Client(error) => error.fmt(f),
            Self::Io(error) => error.fmt(f),
        }
    }
}
