//! The result of a compatibility check, and the limit on its work.

use std::fmt;

use crate::SchemaError;
use crate::limits::{INCOMPATIBILITIES_MAX, STEPS_MAX};

/// One reason why a reader's schema cannot read the data of a writer's schema.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Incompatibility {
    /// The violated rule, such as `READER_FIELD_MISSING_DEFAULT_VALUE`.
    pub rule: &'static str,
    /// The field or type, such as `shop.Order.total` or `#/properties/total`. It is empty for the schema as a whole.
    pub path: String,
    /// A lowercase clause that describes the difference between the reader and the writer.
    pub description: String,
}

/// The number of steps that checks may still take. Unlike a timeout, it gives the same result on every node.
///
/// A step is a small, roughly constant amount of work, such as comparing two fields.
#[derive(Debug)]
pub struct Budget {
    steps_left: usize,
}

impl Budget {
    pub fn new(steps: usize) -> Self {
        Self { steps_left: steps }
    }

    pub fn steps_left(&self) -> usize {
        self.steps_left
    }

    /// Consumes `steps`, or fails with [`SchemaError::TooComplex`] if fewer are left.
    pub fn spend(&mut self, steps: usize) -> Result<(), SchemaError> {
        let left = self.steps_left.checked_sub(steps);
        self.steps_left = left.unwrap_or(0);
        left.map(drop).ok_or(SchemaError::TooComplex)
    }
}

impl Default for Budget {
    fn default() -> Self {
        Self::new(STEPS_MAX)
    }
}

impl fmt::Display for Incompatibility {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let separator = if self.path.is_empty() { "" } else { " at " };
        write!(f, "{}{separator}{}: {}", self.rule, self.path, self.description)
    }
}

/// Adds an incompatibility to `found`, unless that has reached its limit.
pub(crate) fn report(
    found: &mut Vec<Incompatibility>,
    rule: &'static str,
    path: impl fmt::Display,
    description: impl fmt::Display,
) {
    if found.len() < INCOMPATIBILITIES_MAX {
        found.push(Incompatibility {
            rule,
            path: path.to_string(),
            description: description.to_string(),
        });
    }
}
