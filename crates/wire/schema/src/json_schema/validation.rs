//! Validates a payload by applying the subschemas of the graph to its values.
//!
//! The budget grows with the size of the payload, so a schema with exponential fan-out cannot stall a broker. `format` is only an
//! annotation, as in draft 2020-12. Messages contain property names but no values, because they reach logs.

use std::fmt::{self, Display};
use std::mem;

use serde_json::{Map, Value};

use super::graph::{
    ArrayContent, Combinator, Content, Graph, Kind, NodeId, ObjectContent, Typed, ValueType, count_steps,
    count_text_steps,
};
use super::{abbreviate, numbers};
use crate::json_text::Json;
use crate::json_writer::check_decoded_size;
use crate::limits::{JSON_BYTES_MAX, PAYLOAD_DEPTH_MAX};
use crate::{Budget, SchemaError};

pub(super) fn validate(graph: &Graph, payload: &[u8]) -> Result<(), String> {
    check_decoded_size(payload.len(), JSON_BYTES_MAX)?;
    let mut value = parse_payload(payload)?;
    numbers::unify_integers(&mut value);
    let mut walk = Walk {
        graph,
        budget: Budget::new((STEPS_MIN + STEPS_PER_BYTE * payload.len()).min(STEPS_MAX)),
        evaluated: None,
        depth: 0,
    };
    walk.apply(Graph::ROOT, &value).map_err(|failure| failure.to_string())
}

fn parse_payload(payload: &[u8]) -> Result<Value, String> {
    let reason = match serde_json::from_slice(payload) {
        Ok(value) => return Ok(value),
        Err(error) => format!("invalid JSON: {error}"),
    };
    // The faster parser stops at 128 levels.
    let text = str::from_utf8(payload)
        .ok()
        .filter(|_| reason.contains("recursion limit"));
    match Json::parse_prefix(text.ok_or(reason)?, PAYLOAD_DEPTH_MAX).map_err(|error| error.to_string())? {
        (json, "") => Ok(numbers::to_value(&json)),
        _ => Err("invalid JSON: there is text after the value".to_owned()),
    }
}

struct Walk<'g> {
    graph: &'g Graph,
    budget: Budget,
    /// The positions of the current value's members that a subschema has covered, if an `unevaluated` keyword needs them.
    evaluated: Option<Vec<usize>>,
    depth: usize,
}

enum Failure {
    /// The value is invalid. The path starts with the innermost member.
    Invalid { path: Vec<String>, reason: String },
    /// The result is unknown, so neither `not` nor an alternative can make the value valid.
    Unknown(SchemaError),
}

type Verdict<T = ()> = Result<T, Box<Failure>>;

impl Walk<'_> {
    fn apply(&mut self, id: NodeId, value: &Value) -> Verdict {
        self.budget.spend(1)?;
        if self.depth == WALK_DEPTH_MAX {
            return Err(SchemaError::from("the value or a chain of $refs is nested too deeply").into());
        }
        self.depth += 1;
        let verdict = self.apply_kind(&self.graph.nodes[id].kind, value);
        self.depth -= 1;
        verdict
    }

    fn apply_kind(&mut self, kind: &Kind, value: &Value) -> Verdict {
        match kind {
            Kind::Always | Kind::Any => Ok(()),
            Kind::Never => require(false, "the schema allows no value here"),
            Kind::Reference(target) => self.apply(*target, value),
            Kind::Const(constant) => {
                self.budget.spend(count_steps(constant))?;
                require(**constant == *value, "the value differs from the constant")
            }
            Kind::Enum(values) => {
                self.budget.spend(count_steps(value))?;
                require(values.contains(value), "the value is not in the enum")
            }
            Kind::Combined(Combinator::All, parts) => parts.iter().try_for_each(|part| self.apply(*part, value)),
            Kind::Combined(combinator, branches) => self.apply_alternatives(*combinator, branches, value),
            Kind::Not(excluded) => require(
                self.probe(*excluded, value)?.is_err(),
                "the value matches the schema of `not`",
            ),
            Kind::Conditional {
                condition,
                then,
                otherwise,
            } => {
                let branch = if self.probe(*condition, value)?.is_ok() {
                    then
                } else {
                    otherwise
                };
                branch.map_or(Ok(()), |branch| self.apply(branch, value))
            }
            Kind::Typed(typed) => self.apply_typed(typed, value),
            Kind::Unevaluated {
                inner,
                properties,
                items,
            } => match (value, properties, items) {
                (Value::Object(_), Some(rest), _) | (Value::Array(_), _, Some(rest)) => {
                    self.apply_unevaluated(*inner, *rest, value)
                }
                _ => self.apply(*inner, value),
            },
            Kind::Malformed(reason) => Err(SchemaError::from(format!("the schema is malformed {reason}")).into()),
        }
    }

    /// Applies a subschema that the value need not match. The outer error is [`Failure::Unknown`].
    fn probe(&mut self, id: NodeId, value: &Value) -> Verdict<Verdict> {
        let count = self.evaluated.as_ref().map_or(0, Vec::len);
        let verdict = self.apply(id, value);
        if let (Err(_), Some(evaluated)) = (&verdict, &mut self.evaluated) {
            evaluated.truncate(count);
        }
        separate_unknown(verdict)
    }

    fn apply_alternatives(&mut self, combinator: Combinator, branches: &[NodeId], value: &Value) -> Verdict {
        let mut matches = 0;
        // The alternative that fails deepest in the value is most likely the intended one.
        let mut deepest: Option<Box<Failure>> = None;
        for branch in branches {
            match self.probe(*branch, value)? {
                Ok(()) if combinator == Combinator::Any && self.evaluated.is_none() => return Ok(()),
                Ok(()) => matches += 1,
                Err(failure) if failure.depth() > deepest.as_deref().map_or(0, Failure::depth) => {
                    deepest = Some(failure)
                }
                Err(_) => {}
            }
        }
        if matches == 0 {
            return deepest.map_or_else(|| require(false, "the value matches none of the alternatives"), Err);
        }
        require(
            matches == 1 || combinator == Combinator::Any,
            "the value matches several alternatives of oneOf",
        )
    }

    fn apply_typed(&mut self, typed: &Typed, value: &Value) -> Verdict {
        let found = ValueType::of(value);
        if !typed.value_type.includes(found) {
            return require(
                !typed.is_declared,
                format_args!("expected {}, found {}", typed.value_type.name(), found.name()),
            );
        }
        if let Some(reason) = typed.assertions.find_violation(value, &mut self.budget)? {
            return require(false, reason);
        }
        match (&typed.content, value) {
            (Content::String(Some(pattern)), Value::String(text)) => require(
                pattern.is_match(text, &mut self.budget)?,
                format_args!("the value does not match {}", abbreviate(&pattern.text)),
            ),
            (Content::Array(array), Value::Array(items)) => self.apply_items(array, items),
            (Content::Object(object), Value::Object(members)) => {
                self.apply_requirements(object, value)?;
                self.apply_properties(object, members)
            }
            _ => Ok(()),
        }
    }

    fn apply_items(&mut self, array: &ArrayContent, items: &[Value]) -> Verdict {
        let schemas = array.prefix.iter().chain(array.additional.iter().cycle());
        for (position, (schema, item)) in schemas.zip(items).enumerate() {
            self.apply_member(*schema, position, None, item)?;
        }
        let Some((schema, permitted)) = &array.contains else {
            return Ok(());
        };
        let mut matches = 0;
        for (position, item) in items.iter().enumerate() {
            matches += u64::from(separate_unknown(self.apply_member(*schema, position, None, item))?.is_ok());
        }
        require(
            permitted.contains(&matches),
            format_args!("{matches} items match the schema of `contains`"),
        )
    }

    fn apply_requirements(&mut self, object: &ObjectContent, value: &Value) -> Verdict {
        let mut required = vec![&object.required];
        for (name, others) in &object.dependent_required {
            required.extend(self.has_property(value, name)?.then_some(others));
        }
        for name in required.into_iter().flatten() {
            require(
                self.has_property(value, name)?,
                format_args!("the required property {} is missing", abbreviate(name)),
            )?;
        }
        for (name, schema) in &object.dependent_schemas {
            if self.has_property(value, name)? {
                self.apply(*schema, value)?;
            }
        }
        Ok(())
    }

    fn has_property(&mut self, value: &Value, name: &str) -> Verdict<bool> {
        self.budget.spend(count_text_steps(name))?;
        Ok(value.get(name).is_some())
    }

    fn apply_properties(&mut self, object: &ObjectContent, members: &Map<String, Value>) -> Verdict {
        // Scalars come first, so that a discriminator rejects a wrong alternative before its subtrees are visited. Otherwise a
        // recursive `oneOf` takes exponential time.
        let is_scalar = |member: &Value| !member.is_object() && !member.is_array();
        let select = |scalars| {
            members
                .iter()
                .enumerate()
                .filter(move |(_, (_, member))| is_scalar(member) == scalars)
        };
        self.budget.spend(members.len() / 16)?;
        for (position, (name, member)) in select(true).chain(select(false)) {
            self.budget.spend(count_text_steps(name))?;
            if let Some(schema) = object.names {
                let is_valid = self.probe(schema, &name.as_str().into())?.is_ok();
                require(
                    is_valid,
                    format_args!("the property name {} is not allowed", abbreviate(name)),
                )?;
            }
            let mut additional = object.additional;
            for (pattern, schema) in &object.patterns {
                if pattern.is_match(name, &mut self.budget)? {
                    additional = None;
                    self.apply_member(*schema, position, Some(name), member)?;
                }
            }
            if let Some(schema) = object.properties.get(name).copied().or(additional) {
                self.apply_member(schema, position, Some(name), member)?;
            }
        }
        Ok(())
    }

    fn apply_unevaluated(&mut self, inner: NodeId, rest: NodeId, value: &Value) -> Verdict {
        let outer = self.evaluated.replace(Vec::new());
        let verdict = self.apply(inner, value);
        let mut evaluated = mem::replace(&mut self.evaluated, outer).unwrap_or_default();
        verdict?;
        self.budget.spend(evaluated.len())?;
        evaluated.sort_unstable();
        let items = value.as_array().into_iter().flatten().map(|item| (None, item));
        let properties = value
            .as_object()
            .into_iter()
            .flatten()
            .map(|(name, member)| (Some(name.as_str()), member));
        for (position, (name, member)) in items.chain(properties).enumerate() {
            if evaluated.binary_search(&position).is_err() {
                self.apply_member(rest, position, name, member)?;
            }
        }
        if let Some(outer) = &mut self.evaluated {
            outer.extend(evaluated);
        }
        Ok(())
    }

    /// Applies a subschema to a property, or to an item if `name` is `None`.
    fn apply_member(&mut self, schema: NodeId, position: usize, name: Option<&str>, member: &Value) -> Verdict {
        let outer = self.evaluated.take();
        let mut verdict = self.apply(schema, member);
        self.evaluated = outer;
        match (verdict.as_mut().map_err(Box::as_mut), &mut self.evaluated) {
            (Ok(()), Some(evaluated)) => evaluated.push(position),
            (Err(Failure::Invalid { path, .. }), _) => {
                path.push(name.map_or_else(|| position.to_string(), |name| abbreviate(name).into_owned()))
            }
            _ => {}
        }
        verdict
    }
}

impl Failure {
    fn depth(&self) -> usize {
        match self {
            Self::Invalid { path, .. } => path.len(),
            Self::Unknown(_) => 0,
        }
    }
}

impl From<SchemaError> for Box<Failure> {
    fn from(error: SchemaError) -> Self {
        Self::new(Failure::Unknown(error))
    }
}

impl Display for Failure {
    fn fmt(&self, output: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unknown(error) => error.fmt(output),
            Self::Invalid { path, reason } if path.is_empty() => reason.fmt(output),
            Self::Invalid { path, reason } => {
                let pointer: String = path.iter().rev().flat_map(|name| ["/", name]).collect();
                write!(output, "at {}: {reason}", abbreviate(&pointer))
            }
        }
    }
}

fn require(condition: bool, reason: impl Display) -> Verdict {
    if condition {
        return Ok(());
    }
    Err(Box::new(Failure::Invalid {
        path: Vec::new(),
        reason: reason.to_string(),
    }))
}

fn separate_unknown(verdict: Verdict) -> Verdict<Verdict> {
    match verdict {
        Err(failure) if matches!(*failure, Failure::Unknown(_)) => Err(failure),
        verdict => Ok(verdict),
    }
}

/// The maximum number of subschemas that a walk enters at the same time, which limits its stack.
const WALK_DEPTH_MAX: usize = 640;
const STEPS_MIN: usize = 20_000;
const STEPS_PER_BYTE: usize = 128;
const STEPS_MAX: usize = 4 * JSON_BYTES_MAX;
