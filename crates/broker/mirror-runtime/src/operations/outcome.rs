//! The results and errors of the operations.

use klamm_client::ClientError;
use klamm_mirror::status::{Checklist, Finding, FindingKind};
use klamm_mirror::sync::{SyncFinding, SyncFindingKind, SyncOutcome};
use klamm_types::ErrorCode;
use thiserror::Error;

use crate::store::is_overtaken;

/// The result of an operation, which has succeeded if there are no problems.
#[derive(Clone, Debug, Default)]
pub struct Outcome {
    /// The topics that are in the requested state, or that would be after a dry run.
    pub topics: Vec<String>,
    pub problems: Vec<Finding>,
    pub notes: Vec<Finding>,
    /// The result of a promotion's checks, or `None` for another operation.
    pub checklist: Option<Checklist>,
}

#[derive(Clone, Debug, Error)]
pub enum OperationError {
    #[error("a request to the destination failed: {0}")]
    Destination(#[from] ClientError),
    #[error("a request to the source failed: {0}")]
    Source(ClientError),
    #[error("{0}")]
    Rejected(String),
}

impl Outcome {
    pub fn rejected(problems: Vec<Finding>) -> Self {
        Self {
            problems,
            ..Self::default()
        }
    }

    /// Returns whether a promotion has proven that a client sees what it would have seen at the source.
    pub fn is_proven(&self) -> bool {
        self.problems.is_empty() && self.checklist.as_ref().is_some_and(|checklist| checklist.0.is_empty())
    }

    /// Adds the problems and notes of `other`.
    pub(super) fn add_findings(&mut self, other: Self) {
        self.problems.extend(other.problems);
        self.notes.extend(other.notes);
    }
}

impl From<SyncOutcome> for Outcome {
    fn from(outcome: SyncOutcome) -> Self {
        Self {
            topics: outcome.topics,
            problems: outcome.problems.into_iter().map(convert).collect(),
            notes: outcome
                .differences
                .into_iter()
                .map(|(_, finding)| finding)
                .chain(outcome.notes)
                .map(convert)
                .collect(),
            checklist: None,
        }
    }
}

impl OperationError {
    /// Returns whether repeating the operation can succeed without any other change.
    pub fn is_transient(&self) -> bool {
        match self {
            Self::Destination(error) | Self::Source(error) => {
                error.is_retriable()
                    || is_overtaken(error)
                    || matches!(error, ClientError::Timeout(_) | ClientError::NoListener(_))
            }
            Self::Rejected(_) => false,
        }
    }
}

impl From<OperationError> for Finding {
    fn from(error: OperationError) -> Self {
        let denials = [
            ErrorCode::CLUSTER_AUTHORIZATION_FAILED,
            ErrorCode::TOPIC_AUTHORIZATION_FAILED,
        ]
        .map(Some);
        let kind = match &error {
            _ if error.is_transient() => FindingKind::Unknown,
            OperationError::Destination(cause) | OperationError::Source(cause) if denials.contains(&cause.code()) => {
                FindingKind::Permission
            }
            OperationError::Destination(_) => FindingKind::Broker,
            OperationError::Source(_) => FindingKind::Source,
            OperationError::Rejected(_) => FindingKind::State,
        };
        Self::new(kind, error.to_string())
    }
}

pub(super) fn convert(finding: SyncFinding) -> Finding {
    let kind = match finding.kind {
        SyncFindingKind::Setting => FindingKind::Setting,
        SyncFindingKind::Permission => FindingKind::Permission,
        SyncFindingKind::Source => FindingKind::Source,
        SyncFindingKind::Broker => FindingKind::Unknown,
        SyncFindingKind::TopicExists => FindingKind::TopicExists,
        SyncFindingKind::MissingTopic => FindingKind::MissingTopic,
        SyncFindingKind::Offsets => FindingKind::Offsets,
    };
    Finding {
        topic: finding.topic,
        ..Finding::new(kind, finding.message)
    }
}
