//! The three values of a verdict, and the missing information that leads to the third.

use klamm_client::{ClientError, UnknownView};
use serde::Serialize;

use crate::java;

/// The result of a check. Only [`Verdict::Yes`] allows a script to continue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Verdict {
    Yes,
    No,
    Unknown,
}

/// The information that a status lacks.
#[derive(Debug, Default, Serialize)]
#[serde(transparent)]
pub(super) struct Unknowns {
    /// One sentence for each cause.
    pub(super) causes: Vec<String>,
    /// Whether the metadata is not proven current, so that the problems in it may be outdated too.
    #[serde(skip)]
    pub(super) may_be_stale: bool,
    /// Whether the client lacks a permission, so that waiting does not help.
    #[serde(skip)]
    pub(super) is_denied: bool,
}

impl Unknowns {
    /// Returns the verdict of a check. A problem in current metadata is a no, even if other information is missing.
    pub(super) fn verdict(&self, has_problem: bool) -> Verdict {
        if has_problem && !self.may_be_stale {
            Verdict::No
        } else if self.may_be_stale || !self.causes.is_empty() {
            Verdict::Unknown
        } else {
            Verdict::Yes
        }
    }

    pub(super) fn add_failed_proof(&mut self, unknown: &UnknownView) {
        if let UnknownView::Request(error) = unknown {
            return self.add_failed_request("verify that the metadata is current and complete", error);
        }
        let mut sentence = unknown.to_string();
        if let Some(first) = sentence.get_mut(..1) {
            first.make_ascii_uppercase();
        }
        self.causes.push(sentence);
        self.is_denied |= !unknown.is_transient();
    }

    pub(super) fn add_failed_request(&mut self, purpose: &str, error: &ClientError) {
        let reason = java::error_message(error);
        self.causes.push(format!("Cannot {purpose}: {reason}"));
    }

    pub(super) fn add_denial(&mut self, purpose: &str, permission: &str) {
        let cause = format!("This client is not authorized to {purpose}; grant it {permission}");
        if !self.causes.contains(&cause) {
            self.causes.push(cause);
        }
        self.is_denied = true;
    }
}
