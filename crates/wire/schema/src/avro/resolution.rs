//! Decides whether a reader's schema can read a writer's data, by the specification's rules for schema resolution.
//!
//! Each pair of types to compare is a condition that depends on other conditions. The checker builds that graph, and then
//! propagates the violations to the root. A cycle without a violation holds. The checker does not recurse,
//! because a flat schema can link thousands of records into one chain.

use std::collections::BTreeMap;
use std::fmt;

use super::model::{AvroSchema, Fields, Kind, Primitive, Type, TypeId, split_name};
use crate::compatibility::report;
use crate::{Budget, Incompatibility, SchemaError};

pub(super) fn check(reader: &AvroSchema, writer: &AvroSchema, budget: &mut Budget) -> Result<Vec<Incompatibility>> {
    let mut checker = Checker {
        reader,
        writer,
        budget,
        conditions: vec![Condition::default()],
        named_pairs: BTreeMap::new(),
        pending: Vec::new(),
    };
    let root = Site {
        condition: ROOT,
        field: None,
    };
    checker.require(root, reader.root, writer.root)?;
    while let Some((site, reader, writer)) = checker.pending.pop() {
        checker.expand(site, reader, writer)?;
    }
    propagate_failures(&mut checker.conditions);
    Ok(collect_violations(checker.conditions))
}

type Result<T = ()> = std::result::Result<T, SchemaError>;

struct Checker<'a> {
    reader: &'a AvroSchema,
    writer: &'a AvroSchema,
    budget: &'a mut Budget,
    conditions: Vec<Condition>,
    /// The condition for each pair of named types, so that the pair is compared only once.
    named_pairs: BTreeMap<(TypeId, TypeId), usize>,
    /// The conditions whose requirements are not known yet, with the reader's and the writer's type.
    pending: Vec<(Site<'a>, TypeId, TypeId)>,
}

#[derive(Default)]
struct Condition {
    violations: Vec<Incompatibility>,
    requirements: Vec<usize>,
    dependents: Vec<usize>,
    /// The number of requirements that may still fail. A reader's union needs only one of its branches.
    failures_tolerated: usize,
    has_failed: bool,
}

/// A condition, with the names of the reader's record and field that it concerns.
#[derive(Clone, Copy)]
struct Site<'a> {
    condition: usize,
    field: Option<(&'a str, &'a str)>,
}

impl<'a> Checker<'a> {
    /// Makes the condition of `site` depend on a pair of types.
    fn require(&mut self, site: Site<'a>, reader_id: TypeId, writer_id: TypeId) -> Result {
        self.budget.spend(1)?;
        let reader = &self.reader[reader_id];
        let writer = &self.writer[writer_id];
        if let Some(rule) = find_mismatch(reader, writer) {
            let description = format!(
                "the reader's {} cannot read the writer's {}",
                reader.describe(),
                writer.describe()
            );
            return self.violate(site, rule, &description);
        }
        if matches!((&reader.kind, &writer.kind), (Kind::Primitive(_), Kind::Primitive(_))) {
            return Ok(());
        }
        let mut condition = self.conditions.len();
        if reader.identity.is_some() && writer.identity.is_some() {
            condition = *self.named_pairs.entry((reader_id, writer_id)).or_insert(condition);
        }
        if condition == self.conditions.len() {
            self.budget.spend(STEPS_PER_CONDITION)?;
            self.conditions.push(Condition::default());
            self.pending.push((Site { condition, ..site }, reader_id, writer_id));
        }
        self.conditions[site.condition].requirements.push(condition);
        self.conditions[condition].dependents.push(site.condition);
        Ok(())
    }

    /// Compares the content of two types whose kinds and names match.
    fn expand(&mut self, site: Site<'a>, reader_id: TypeId, writer_id: TypeId) -> Result {
        let reader = &self.reader[reader_id];
        let name = reader.name();
        match (&reader.kind, &self.writer[writer_id].kind) {
            (_, Kind::Union(branches)) => branches
                .iter()
                .try_for_each(|branch| self.require(site, reader_id, *branch)),
            (Kind::Union(branches), _) => self.require_any(site, branches, writer_id),
            (Kind::Array(read), Kind::Array(written)) | (Kind::Map(read), Kind::Map(written)) => {
                self.require(site, *read, *written)
            }
            (Kind::Record { fields, .. }, Kind::Record { fields: written, .. }) => {
                self.require_fields(site, name, fields, written)
            }
            (Kind::Fixed(read), Kind::Fixed(written)) if read != written => {
                let description = format!("the reader's {name} has {read} bytes, but the writer's has {written}");
                self.violate(site, "FIXED_SIZE_MISMATCH", &description)
            }
            (Kind::Enum { symbols, default }, Kind::Enum { symbols: written, .. }) => {
                self.budget.spend(written.len())?;
                let missing: Vec<&str> = written
                    .difference(symbols)
                    .map(String::as_str)
                    .take(SYMBOLS_LISTED_MAX)
                    .collect();
                if missing.is_empty() || default.as_ref().is_some_and(|default| symbols.contains(default)) {
                    return Ok(());
                }
                let description = format!(
                    "the reader's enum {name} has no default, and lacks {}",
                    missing.join(", ")
                );
                self.violate(site, "MISSING_ENUM_SYMBOLS", &description)
            }
            _ => Ok(()),
        }
    }

    fn require_any(&mut self, site: Site<'a>, branches: &[TypeId], writer_id: TypeId) -> Result {
        self.budget.spend(branches.len())?;
        let writer = &self.writer[writer_id];
        let candidates: Vec<_> = branches
            .iter()
            .filter(|id| find_mismatch(&self.reader[**id], writer).is_none())
            .collect();
        let Some(alternatives) = candidates.len().checked_sub(1) else {
            let description = format!(
                "the reader's union has no branch for the writer's {}",
                writer.describe()
            );
            return self.violate(site, "MISSING_UNION_BRANCH", &description);
        };
        self.conditions[site.condition].failures_tolerated = alternatives;
        candidates
            .into_iter()
            .try_for_each(|id| self.require(site, *id, writer_id))
    }

    fn require_fields(&mut self, mut site: Site<'a>, record: &'a str, fields: &'a Fields, written: &Fields) -> Result {
        for (name, field) in fields {
            self.budget.spend(1 + field.aliases.len())?;
            site.field = Some((record, name));
            let mut sources = [name]
                .into_iter()
                .chain(&field.aliases)
                .filter_map(|name| written.get(name));
            match (sources.next(), sources.next()) {
                (Some(source), None) => self.require(site, field.type_id, source.type_id)?,
                (Some(_), Some(_)) => {
                    let description =
                        "the name and aliases of the reader's field match the writer's fields more than once";
                    self.violate(site, "AMBIGUOUS_FIELD_ALIAS", description)?;
                }
                (None, _) if field.default.is_some() => {}
                (None, _) => {
                    let description = "the reader's field has no default, and the writer lacks the field";
                    self.violate(site, "READER_FIELD_MISSING_DEFAULT_VALUE", description)?;
                }
            }
        }
        Ok(())
    }

    fn violate(&mut self, site: Site<'_>, rule: &'static str, description: &str) -> Result {
        let path = site.to_string();
        self.budget
            .spend(STEPS_PER_CONDITION + (path.len() + description.len()) / 8)?;
        let condition = &mut self.conditions[site.condition];
        condition.has_failed = true;
        report(&mut condition.violations, rule, path, description);
        Ok(())
    }
}

impl fmt::Display for Site<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.field
            .map_or(Ok(()), |(record, field)| write!(f, "{record}.{field}"))
    }
}

/// Compares the kinds and names of two types, and returns the rule that they violate. Namespaces matter only for aliases.
fn find_mismatch(reader: &Type, writer: &Type) -> Option<&'static str> {
    let kinds_match = match (&reader.kind, &writer.kind) {
        (Kind::Union(_), _) | (_, Kind::Union(_)) => return None,
        (Kind::Primitive(read), Kind::Primitive(written)) => read == written || is_promotion(*written, *read),
        (read, written) => std::mem::discriminant(read) == std::mem::discriminant(written),
    };
    if !kinds_match {
        return Some("TYPE_MISMATCH");
    }
    let aliases = &reader.identity.as_ref()?.aliases;
    let names_match = split_name(reader.name()).1 == split_name(writer.name()).1 || aliases.contains(writer.name());
    (!names_match).then_some("NAME_MISMATCH")
}

fn is_promotion(from: Primitive, to: Primitive) -> bool {
    use Primitive::{Bytes, Double, Float, Int, Long, String};
    matches!(
        (from, to),
        (Int, Long) | (Int | Long, Float) | (Int | Long | Float, Double) | (String, Bytes) | (Bytes, String)
    )
}

fn propagate_failures(conditions: &mut [Condition]) {
    let mut failed: Vec<usize> = (0..conditions.len())
        .filter(|index| conditions[*index].has_failed)
        .collect();
    while let Some(index) = failed.pop() {
        for dependent in std::mem::take(&mut conditions[index].dependents) {
            let condition = &mut conditions[dependent];
            if condition.failures_tolerated > 0 {
                condition.failures_tolerated -= 1;
            } else if !condition.has_failed {
                condition.has_failed = true;
                failed.push(dependent);
            }
        }
    }
}

/// Returns the violations that caused the root to fail, which excludes those that a union has an alternative for.
fn collect_violations(mut conditions: Vec<Condition>) -> Vec<Incompatibility> {
    let mut found = Vec::new();
    let mut pending = vec![ROOT];
    while let Some(index) = pending.pop() {
        let condition = std::mem::take(&mut conditions[index]);
        if condition.has_failed {
            found.extend(condition.violations);
            pending.extend(condition.requirements.iter().rev());
        }
    }
    found
}

const ROOT: usize = 0;
/// The cost of an allocation, through which the budget also limits the memory of the graph.
const STEPS_PER_CONDITION: usize = 10;
const SYMBOLS_LISTED_MAX: usize = 20;
