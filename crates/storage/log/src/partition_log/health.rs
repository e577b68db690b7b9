//! Tracks whether a log accepts changes. A failed log stays failed until it is reopened, and reports its first failure.

use crate::error::{LogError, Result};

#[derive(Debug, Default)]
pub struct LogHealth {
    failure: Option<Box<Failure>>,
}

/// The reason why a log rejects all changes.
#[derive(Debug)]
pub(super) enum Failure {
    /// A write or a sync failed, or the log was closed.
    Storage(String),
    Invariant(String),
}

impl Failure {
    pub(super) fn to_error(&self) -> LogError {
        match self {
            Self::Storage(reason) => LogError::Failed(reason.clone()),
            Self::Invariant(reason) => LogError::InvariantViolated(reason.clone()),
        }
    }
}

impl LogHealth {
    pub fn is_failed(&self) -> bool {
        self.failure.is_some()
    }

    pub(super) fn failure(&self) -> Option<&Failure> {
        self.failure.as_deref()
    }

    /// The reason why the log rejects all changes, or `None` if it accepts them.
    pub fn failure_reason(&self) -> Option<&str> {
        self.failure().map(|failure| match failure {
            Failure::Storage(reason) | Failure::Invariant(reason) => reason.as_str(),
        })
    }

    /// Returns the error that made the log fail, if any.
    pub fn failure_error(&self) -> Option<LogError> {
        self.failure().map(Failure::to_error)
    }

    /// Returns an error if the log has failed.
    pub(super) fn check(&self) -> Result<()> {
        self.failure_error().map_or(Ok(()), Err)
    }

    /// Fails the log permanently if `result` is a disk error, because memory and disk may now differ.
    pub(super) fn fail_on_disk_error<T>(&mut self, result: Result<T>) -> Result<T> {
        if let Err(error @ LogError::Disk { .. }) = &result {
            self.failure
                .get_or_insert_with(|| Failure::Storage(error.to_string()).into());
        }
        result
    }

    /// Like [`Self::fail_on_disk_error`], but fails the log on any error. Use this for a step that leaves partial changes
    /// when it fails. The producer state may then include unwritten batches, and a retry of those batches must not be
    /// acknowledged as a duplicate.
    pub(super) fn fail_on_any_error<T>(&mut self, result: Result<T>) -> Result<T> {
        if let Err(error) = &result {
            self.failure
                .get_or_insert_with(|| Failure::Storage(error.to_string()).into());
        }
        result
    }

    pub(super) fn fail_invariant(&mut self, reason: String) {
        self.failure.get_or_insert(Failure::Invariant(reason).into());
    }

    /// Rejects all further changes because the log was closed or deleted. Replaces an earlier failure.
    pub(super) fn close(&mut self, reason: &str) {
        self.failure = Some(Failure::Storage(reason.to_owned()).into());
    }
}
