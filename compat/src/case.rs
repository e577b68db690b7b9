//! The interface between the harness and a case.

use crate::Options;
use crate::node::Implementation;

/// The context passed to a case that starts its own nodes.
pub(crate) struct CaseContext<'a> {
    pub(crate) implementation: Implementation,
    pub(crate) options: &'a Options,
    /// An empty directory for the case's nodes.
    pub(crate) directory: &'a std::path::Path,
}

impl CaseContext<'_> {
    /// Returns `short` in a run with `--short`, and otherwise `full`.
    pub(crate) fn short_or_full<T>(&self, short: T, full: T) -> T {
        if self.options.short { short } else { full }
    }
}
