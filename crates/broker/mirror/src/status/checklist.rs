//! The definition of a proven promotion: a client that moves sees what it would have seen at the source.

use serde::{Deserialize, Serialize};

use super::{Finding, FindingKind};

/// One part of the definition. Scripts and stored promotions depend on the serialized names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Check {
    Records,
    LogStarts,
    GroupOffsets,
    Settings,
    Access,
}

/// The differences from the source that a promotion does not repair or cannot rule out.
#[derive(Clone, Debug, Default)]
pub struct Checklist(pub Vec<(Check, Finding)>);

impl Check {
    pub const ALL: [Self; 5] = [
        Self::Records,
        Self::LogStarts,
        Self::GroupOffsets,
        Self::Settings,
        Self::Access,
    ];

    pub fn title(self) -> &'static str {
        match self {
            Self::Records => "records",
            Self::LogStarts => "log starts",
            Self::GroupOffsets => "group offsets",
            Self::Settings => "settings",
            Self::Access => "access",
        }
    }

    /// Returns the check that a problem of this kind fails, or `None` if the problem keeps the checks from running.
    fn failed_by(kind: FindingKind) -> Option<Self> {
        use FindingKind::{Difference, Failure, Gap, Lag, MissingTopic, Offsets, OpenTransaction, SourceWritten};
        match kind {
            Failure | Gap | Difference | SourceWritten | MissingTopic | OpenTransaction | Lag => Some(Self::Records),
            Offsets => Some(Self::GroupOffsets),
            _ => None,
        }
    }
}

impl Checklist {
    pub fn add(&mut self, check: Check, differences: impl IntoIterator<Item = Finding>) {
        self.0.extend(differences.into_iter().map(|finding| (check, finding)));
    }

    pub fn differences(&self, check: Check) -> Vec<Finding> {
        self.0
            .iter()
            .filter(|(found, _)| *found == check)
            .map(|(_, finding)| finding.clone())
            .collect()
    }

    /// Returns the checks with a difference that applies to `topic`.
    pub fn unproven_checks(&self, topic: &str) -> Vec<Check> {
        let applies = |finding: &Finding| finding.topic.as_ref().is_none_or(|name| name == topic);
        let has_difference = |check: &Check| self.0.iter().any(|(found, finding)| found == check && applies(finding));
        Check::ALL.into_iter().filter(has_difference).collect()
    }

    /// Returns `proven`, `unproven`, `failed` or `unchecked`, for a promotion that has ended with `problems`.
    pub fn result(&self, check: Check, problems: &[Finding]) -> &'static str {
        if problems
            .iter()
            .any(|problem| Check::failed_by(problem.kind) == Some(check))
        {
            "failed"
        } else if self.0.iter().any(|(found, _)| *found == check) {
            "unproven"
        } else if problems.is_empty() {
            "proven"
        } else {
            "unchecked"
        }
    }
}
