//! A schema and its references as a graph, which may have cycles.
//!
//! Each node has one kind of constraint. A subschema with several kinds, such as `type` and `enum`, becomes an `allOf`, and a
//! list of types becomes an `anyOf`. The verdicts of Confluent's registry depend on this shape.

use std::sync::Arc;

use indexmap::{IndexMap, IndexSet};
use serde_json::Value;

use super::assertions::{Assertions, Pattern};
use super::numbers::is_integer;

#[derive(Default)]
pub(super) struct Graph {
    pub(super) nodes: Vec<Node>,
    /// The distinct regular expressions.
    pub(super) patterns: IndexMap<String, Arc<Pattern>>,
}

/// An index into [`Graph::nodes`].
pub(super) type NodeId = usize;

pub(super) struct Node {
    pub(super) kind: Kind,
    pub(super) has_default: bool,
}

pub(super) enum Kind {
    /// `true`.
    Always,
    /// An object without constraints.
    Any,
    /// `false`.
    Never,
    Reference(NodeId),
    Const(Box<Value>),
    Enum(IndexSet<Value>),
    Combined(Combinator, Vec<NodeId>),
    Not(NodeId),
    Conditional {
        condition: NodeId,
        then: Option<NodeId>,
        otherwise: Option<NodeId>,
    },
    Typed(Box<Typed>),
    /// `unevaluatedProperties` and `unevaluatedItems`, around the other keywords of their subschema.
    Unevaluated {
        inner: NodeId,
        properties: Option<NodeId>,
        items: Option<NodeId>,
    },
    /// A malformed part of a stored schema, with the reason. Only a check that reaches it fails.
    Malformed(String),
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Combinator {
    All,
    Any,
    One,
}

/// The keywords for values of one type.
pub(super) struct Typed {
    pub(super) value_type: ValueType,
    /// Whether `type` names the type. Otherwise the keywords imply it, and values of other types are valid.
    pub(super) is_declared: bool,
    pub(super) assertions: Assertions,
    pub(super) content: Content,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ValueType {
    Null,
    Boolean,
    Integer,
    Number,
    String,
    Array,
    Object,
}

pub(super) enum Content {
    Scalar,
    String(Option<Arc<Pattern>>),
    Array(ArrayContent),
    Object(Box<ObjectContent>),
}

pub(super) struct ArrayContent {
    /// The schemas of a tuple's leading items.
    pub(super) prefix: Vec<NodeId>,
    /// The schema of all other items.
    pub(super) additional: Option<NodeId>,
    /// `additionalItems` without a tuple. It constrains no value, but Confluent's registry compares it.
    pub(super) unused_additional: Option<NodeId>,
    /// The schema of `contains`, and the permitted number of matches.
    pub(super) contains: Option<(NodeId, std::ops::RangeInclusive<u64>)>,
}

#[derive(Default)]
pub(super) struct ObjectContent {
    pub(super) properties: IndexMap<String, NodeId>,
    pub(super) patterns: Vec<(Arc<Pattern>, NodeId)>,
    /// The schema of all other properties.
    pub(super) additional: Option<NodeId>,
    pub(super) names: Option<NodeId>,
    pub(super) required: IndexSet<String>,
    pub(super) dependent_required: IndexMap<String, IndexSet<String>>,
    pub(super) dependent_schemas: IndexMap<String, NodeId>,
}

impl Graph {
    pub(super) const ROOT: NodeId = 0;

    pub(super) fn add(&mut self, kind: Kind) -> NodeId {
        self.nodes.push(Node {
            kind,
            has_default: false,
        });
        self.nodes.len() - 1
    }

    /// Estimates the memory in bytes, including the validators that are compiled on first use.
    pub(super) fn weight(&self) -> usize {
        let nodes = self.nodes.iter().map(|node| match &node.kind {
            Kind::Const(value) => 128 * count_steps(value),
            Kind::Enum(values) => 128 * values.iter().map(count_steps).sum::<usize>(),
            Kind::Typed(_) => 1024,
            _ => 256,
        });
        nodes.sum::<usize>() + self.patterns.len() * (64 << 10)
    }
}

impl Kind {
    pub(super) fn name(&self) -> &'static str {
        match self {
            Self::Always | Self::Any => "any value",
            Self::Never => "false",
            Self::Reference(_) => "$ref",
            Self::Const(_) => "const",
            Self::Enum(_) => "enum",
            Self::Combined(Combinator::All, _) => "allOf (or several kinds of keywords)",
            Self::Combined(Combinator::Any, _) => "anyOf (or a list of types)",
            Self::Combined(Combinator::One, _) => "oneOf",
            Self::Not(_) => "not",
            Self::Conditional { .. } => "if",
            Self::Typed(typed) => typed.value_type.name(),
            Self::Unevaluated { .. } => "unevaluatedProperties or unevaluatedItems",
            Self::Malformed(_) => "a malformed schema",
        }
    }
}

impl Combinator {
    pub(super) fn keyword(self) -> &'static str {
        match self {
            Self::All => "allOf",
            Self::Any => "anyOf",
            Self::One => "oneOf",
        }
    }
}

impl ValueType {
    pub(super) fn parse(name: &Value) -> Option<Self> {
        let all = [
            Self::Null,
            Self::Boolean,
            Self::Integer,
            Self::Number,
            Self::String,
            Self::Array,
            Self::Object,
        ];
        all.into_iter().find(|value_type| name == value_type.name())
    }

    pub(super) fn of(value: &Value) -> Self {
        match value {
            Value::Null => Self::Null,
            Value::Bool(_) => Self::Boolean,
            Value::Number(_) if is_integer(value) => Self::Integer,
            Value::Number(_) => Self::Number,
            Value::String(_) => Self::String,
            Value::Array(_) => Self::Array,
            Value::Object(_) => Self::Object,
        }
    }

    pub(super) fn includes(self, other: Self) -> bool {
        self == other || (self, other) == (Self::Number, Self::Integer)
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Null => "null",
            Self::Boolean => "boolean",
            Self::Integer => "integer",
            Self::Number => "number",
            Self::String => "string",
            Self::Array => "array",
            Self::Object => "object",
        }
    }
}

/// Returns the cost of hashing or comparing a value.
pub(super) fn count_steps(value: &Value) -> usize {
    match value {
        Value::String(text) => count_text_steps(text),
        Value::Array(items) => items.iter().fold(1, |sum, item| sum + count_steps(item)),
        Value::Object(members) => members.iter().fold(1, |sum, (name, member)| {
            sum + count_text_steps(name) + count_steps(member)
        }),
        _ => 1,
    }
}

pub(super) fn count_text_steps(text: &str) -> usize {
    1 + text.len() / 64
}
