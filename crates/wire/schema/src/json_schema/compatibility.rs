//! Compares the structure of a writer's and a reader's schema: references, combinations and constants.
//!
//! The rules reproduce the recorded verdicts of Confluent's registry, which are not a proof that one set of values contains the
//! other. They ignore changes within `if`, `then`, `else`, `contains`, `format`, `propertyNames`, `patternProperties` and the
//! `unevaluated` keywords, and they reject some safe changes, such as from `const` to `enum`.

use std::collections::{BTreeMap, VecDeque};
use std::fmt::{self, Display};
use std::mem;

use indexmap::IndexSet;

use super::graph::{Combinator, Graph, Kind, NodeId, count_steps};
use super::{WALK_DEPTH_MAX, abbreviate};
use crate::compatibility::report;
use crate::{Budget, Incompatibility, SchemaError};

pub(super) fn check(writer: &Graph, reader: &Graph, budget: &mut Budget) -> Result<Vec<Incompatibility>, SchemaError> {
    let mut checker = Checker {
        budget,
        compatible: IndexSet::new(),
        incompatible: BTreeMap::new(),
        found: Vec::new(),
        has_failed: false,
        is_probing: false,
        depth: 0,
    };
    let root = |graph, is_reader| Cursor {
        graph,
        is_reader,
        id: Graph::ROOT,
    };
    checker.compare(root(writer, false), root(reader, true), &"#")?;
    Ok(checker.found)
}

pub(super) struct Checker<'b> {
    pub(super) budget: &'b mut Budget,
    /// The pairs that are compatible or still being compared. Assuming the latter to be compatible ends recursion.
    compatible: IndexSet<Pair>,
    /// The incompatible pairs, and whether `found` has their reasons.
    incompatible: BTreeMap<Pair, bool>,
    found: Vec<Incompatibility>,
    /// Whether the innermost pair is incompatible.
    has_failed: bool,
    /// Whether an alternative is being tried, whose incompatibilities are not reported.
    is_probing: bool,
    depth: usize,
}

/// Two nodes, and whether `not` has swapped the roles of their graphs.
type Pair = (NodeId, NodeId, bool);
/// The location in the schema, which is formatted only for a report.
pub(super) type Path<'a> = &'a dyn Display;
/// An error means that the verdict is unknown.
pub(super) type CheckResult<T = ()> = Result<T, SchemaError>;

/// A node in one of the two graphs.
#[derive(Clone, Copy)]
pub(super) struct Cursor<'a> {
    graph: &'a Graph,
    is_reader: bool,
    id: NodeId,
}

impl<'a> Cursor<'a> {
    pub(super) fn at(self, id: NodeId) -> Self {
        Self { id, ..self }
    }

    pub(super) fn kind(self) -> &'a Kind {
        &self.graph.nodes[self.id].kind
    }

    pub(super) fn has_default(self) -> bool {
        self.graph.nodes[self.id].has_default
    }

    /// Follows references. A cycle that consists only of references has no meaning, and is an error.
    pub(super) fn resolve(mut self, budget: &mut Budget) -> CheckResult<Self> {
        for _ in 0..WALK_DEPTH_MAX {
            budget.spend(1)?;
            match self.kind() {
                Kind::Reference(inner) | Kind::Unevaluated { inner, .. } => self.id = *inner,
                _ => return Ok(self),
            }
        }
        Err(SchemaError::TooComplex)
    }
}

impl Checker<'_> {
    pub(super) fn compare(&mut self, writer: Cursor<'_>, reader: Cursor<'_>, path: Path<'_>) -> CheckResult {
        let writer = writer.resolve(self.budget)?;
        let reader = reader.resolve(self.budget)?;
        let pair = (writer.id, reader.id, writer.is_reader);
        let is_settled = self
            .incompatible
            .get(&pair)
            .is_some_and(|is_reported| *is_reported || self.is_probing);
        if is_settled || (self.is_probing && self.has_failed) {
            self.has_failed = true;
            return Ok(());
        }
        let (position, is_new) = self.compatible.insert_full(pair);
        if !is_new {
            return Ok(());
        }
        self.budget.spend(PAIR_STEPS)?;
        if self.depth == WALK_DEPTH_MAX {
            return Err(SchemaError::TooComplex);
        }
        let has_parent_failed = mem::take(&mut self.has_failed);
        self.depth += 1;
        self.compare_kinds(writer, reader, path)?;
        self.depth -= 1;
        if self.has_failed {
            // The later pairs may rest on the assumption that this one is compatible.
            self.compatible.truncate(position);
            self.incompatible.insert(pair, !self.is_probing);
        }
        self.has_failed |= has_parent_failed;
        Ok(())
    }

    pub(super) fn is_compatible(&mut self, writer: Cursor<'_>, reader: Cursor<'_>) -> CheckResult<bool> {
        let was_probing = mem::replace(&mut self.is_probing, true);
        let had_failed = mem::take(&mut self.has_failed);
        self.compare(writer, reader, &"")?;
        self.is_probing = was_probing;
        Ok(!mem::replace(&mut self.has_failed, had_failed))
    }

    pub(super) fn report(&mut self, rule: &'static str, path: Path<'_>, description: impl Display) {
        self.has_failed = true;
        if !self.is_probing {
            report(&mut self.found, rule, path, description);
        }
    }

    fn compare_kinds(&mut self, writer: Cursor<'_>, reader: Cursor<'_>, path: Path<'_>) -> CheckResult {
        match (writer.kind(), reader.kind()) {
            (Kind::Never, _) | (_, Kind::Always | Kind::Any) | (Kind::Conditional { .. }, Kind::Conditional { .. }) => {
            }
            (Kind::Malformed(reason), _) | (_, Kind::Malformed(reason)) => {
                self.report("SCHEMA_MALFORMED", path, reason)
            }
            (Kind::Combined(..), _) | (_, Kind::Combined(..)) => self.compare_combined(writer, reader, path)?,
            (Kind::Typed(written), Kind::Typed(read)) if read.value_type.includes(written.value_type) => {
                self.compare_typed((writer, written), (reader, read), path)?;
            }
            (Kind::Const(written), Kind::Const(read)) => {
                self.budget.spend(count_steps(written))?;
                if written != read {
                    self.report(
                        "CONST_CHANGED",
                        path,
                        "the reader requires another constant than the writer",
                    );
                }
            }
            (Kind::Enum(written), Kind::Enum(read)) => {
                self.budget.spend(written.iter().map(count_steps).sum())?;
                if let Some(missing) = written.difference(read).next() {
                    let missing = fmt::from_fn(|output| abbreviate(&missing.to_string()).fmt(output));
                    self.report(
                        "ENUM_ARRAY_NARROWED",
                        path,
                        format_args!("the reader's enum lacks {missing}"),
                    );
                }
            }
            (Kind::Not(written), Kind::Not(read)) => {
                if !self.is_compatible(reader.at(*read), writer.at(*written))? {
                    self.report(
                        "NOT_TYPE_EXTENDED",
                        path,
                        "the reader excludes more values than the writer",
                    );
                }
            }
            (written, read) => self.report_kinds("TYPE_CHANGED", written, read, path),
        }
        Ok(())
    }

    fn compare_combined(&mut self, writer: Cursor<'_>, reader: Cursor<'_>, path: Path<'_>) -> CheckResult {
        let (written, read) = match (writer.kind(), reader.kind()) {
            (Kind::Combined(from, written), Kind::Combined(to, read)) => {
                let is_equivalent = from == to || written.len() == 1 || (*from == Combinator::All && read.len() == 1);
                if !is_equivalent && *to != Combinator::Any {
                    self.report_kinds("COMBINED_TYPE_CHANGED", writer.kind(), reader.kind(), path);
                    return Ok(());
                } else if *to == Combinator::All && read.len() > written.len() {
                    self.report(
                        "PRODUCT_TYPE_EXTENDED",
                        path,
                        "the reader has more constraints than the writer",
                    );
                    return Ok(());
                } else if *from != Combinator::All && read.len() < written.len() {
                    self.report(
                        "SUM_TYPE_NARROWED",
                        path,
                        "the reader has fewer alternatives than the writer",
                    );
                    return Ok(());
                }
                (written.as_slice(), read.as_slice())
            }
            (Kind::Combined(from, written), _)
                if written.len() == 1 || (*from == Combinator::All && written.len() > 1) =>
            {
                (written.as_slice(), std::slice::from_ref(&reader.id))
            }
            (_, Kind::Combined(to, read)) if read.len() == 1 || (*to != Combinator::All && read.len() > 1) => {
                (std::slice::from_ref(&writer.id), read.as_slice())
            }
            (written, read) => {
                self.report_kinds("TYPE_CHANGED", written, read, path);
                return Ok(());
            }
        };
        self.compare_branches((writer, written), (reader, read), path)
    }

    /// Requires a compatible partner for every subschema of the shorter list. No two subschemas share a partner.
    fn compare_branches(
        &mut self,
        (writer, written): (Cursor<'_>, &[NodeId]),
        (reader, read): (Cursor<'_>, &[NodeId]),
        path: Path<'_>,
    ) -> CheckResult {
        self.budget.spend(written.len() + read.len())?;
        let mut matching = Matching {
            right_of: vec![None; written.len()],
            left_of: vec![None; read.len()],
            next_right: 0,
        };
        for left in 0..written.len() {
            matching.extend(left, &mut |left, right| {
                self.is_compatible(writer.at(written[left]), reader.at(read[right]))
            })?;
        }
        let first_unmatched = |partners: &[Option<usize>]| partners.iter().position(Option::is_none);
        let Some((left, right)) = first_unmatched(&matching.right_of).zip(first_unmatched(&matching.left_of)) else {
            return Ok(());
        };
        let description = format_args!("the reader has no counterpart for the writer's subschema {left}");
        self.report("COMBINED_TYPE_SUBSCHEMAS_CHANGED", path, description);
        // The two leftovers are usually versions of each other, so their comparison names the changed field.
        self.compare(writer.at(written[left]), reader.at(read[right]), path)
    }

    fn report_kinds(&mut self, rule: &'static str, written: &Kind, read: &Kind, path: Path<'_>) {
        self.report(
            rule,
            path,
            format_args!("the writer has {}, but the reader has {}", written.name(), read.name()),
        );
    }
}

/// A maximum bipartite matching, which grows by augmenting paths.
struct Matching {
    right_of: Vec<Option<usize>>,
    left_of: Vec<Option<usize>>,
    /// A search starts after the last match, so lists in the same order take linear time.
    next_right: usize,
}

impl Matching {
    fn extend(&mut self, start: usize, has_edge: &mut dyn FnMut(usize, usize) -> CheckResult<bool>) -> CheckResult {
        let mut reached_from = BTreeMap::new();
        let mut queue = VecDeque::from([start]);
        while let Some(left) = queue.pop_front() {
            for right in (self.next_right..self.left_of.len()).chain(0..self.next_right) {
                // `has_edge` comes first, because it charges the budget for this iteration.
                if !has_edge(left, right)? || reached_from.contains_key(&right) {
                    continue;
                }
                reached_from.insert(right, left);
                if let Some(partner) = self.left_of[right] {
                    queue.push_back(partner);
                    continue;
                }
                self.next_right = right + 1;
                let mut freed = Some(right);
                while let Some(right) = freed {
                    let left = reached_from[&right];
                    self.left_of[right] = Some(left);
                    freed = self.right_of[left].replace(right);
                }
                return Ok(());
            }
        }
        Ok(())
    }
}

/// The cost of comparing and remembering a pair.
const PAIR_STEPS: usize = 8;
