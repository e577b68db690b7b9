//! Builds the graph from the subschemas that the root reaches. A queue replaces recursion, because a chain of `$ref`s can be
//! much longer than the text is deep.

use std::collections::{BTreeMap, VecDeque};
use std::fmt::Display;
use std::sync::Arc;

use indexmap::IndexSet;
use serde_json::Value;

use super::abbreviate;
use super::assertions::{Assertions, Pattern};
use super::documents::{Documents, Subschema};
use super::graph::{ArrayContent, Combinator, Content, Graph, Kind, Node, NodeId, ObjectContent, Typed, ValueType};
use super::keywords::{Draft, Keywords};
use crate::{SchemaError, Strictness};

pub(super) fn load(documents: &Documents<'_>, strictness: Strictness) -> Result<Graph, SchemaError> {
    let mut loader = Loader {
        documents,
        is_strict: strictness == Strictness::Strict,
        graph: Graph::default(),
        ids: BTreeMap::new(),
        queue: VecDeque::new(),
        current: documents.root(),
        location: String::new(),
        pattern_bytes: 0,
    };
    loader.enqueue(documents.root(), "#")?;
    while let Some((id, subschema, location)) = loader.queue.pop_front() {
        loader.current = subschema;
        loader.location = location;
        let kind = match loader
            .load_current()
            .map_err(|reason| format!("at {}: {reason}", loader.location))
        {
            Ok(kind) => kind,
            Err(reason) if loader.is_strict => return Err(reason.into()),
            Err(reason) => Kind::Malformed(reason),
        };
        let has_default = subschema.value.get("default").is_some();
        loader.graph.nodes[id] = Node { kind, has_default };
    }
    Ok(loader.graph)
}

struct Loader<'a> {
    documents: &'a Documents<'a>,
    is_strict: bool,
    graph: Graph,
    ids: BTreeMap<*const Value, NodeId>,
    /// The subschemas whose nodes are still placeholders, with their locations.
    queue: VecDeque<(NodeId, Subschema<'a>, String)>,
    current: Subschema<'a>,
    /// The location of `current`, for messages.
    location: String,
    pattern_bytes: usize,
}

impl<'a> Loader<'a> {
    fn load_current(&mut self) -> Result<Kind, String> {
        let members = match self.current.value {
            Value::Bool(true) => return Ok(Kind::Always),
            Value::Bool(false) => return Ok(Kind::Never),
            Value::Object(members) => members,
            _ => return Err("a schema must be an object or a boolean".to_owned()),
        };
        let draft = self.documents.draft(self.current);
        let keywords = Keywords { members, draft };
        if let Some(reference) = keywords.text("$ref").filter(|_| draft < Draft::V2020) {
            return self.load_reference(reference);
        }
        keywords.check_constraints()?;
        if self.is_strict {
            keywords.check_registration()?;
            for (name, definition) in keywords.entries("$defs") {
                self.child(definition, format_args!("$defs/{name}"))?;
            }
        }
        let mut parts = self.load_types(keywords)?;
        parts.extend(self.load_untyped(keywords)?);
        let kind = if parts.len() > 1 {
            self.combine(Combinator::All, parts)
        } else {
            parts.pop().unwrap_or(Kind::Any)
        };
        let properties = self.optional_child(keywords, "unevaluatedProperties")?;
        let items = self.optional_child(keywords, "unevaluatedItems")?;
        if properties.or(items).is_none() {
            return Ok(kind);
        }
        let inner = self.graph.add(kind);
        Ok(Kind::Unevaluated {
            inner,
            properties,
            items,
        })
    }

    /// Loads the keywords that apply to values of every type.
    fn load_untyped(&mut self, keywords: Keywords<'a>) -> Result<Vec<Kind>, String> {
        if keywords.get("$recursiveRef").or(keywords.get("$dynamicRef")).is_some()
            && self.documents.has_dynamic_scopes()
        {
            return Err("a dynamic reference with several possible targets is not supported; use $ref".to_owned());
        }
        let mut parts = Vec::new();
        for reference in ["$ref", "$recursiveRef", "$dynamicRef"]
            .into_iter()
            .filter_map(|keyword| keywords.text(keyword))
        {
            parts.push(self.load_reference(reference)?);
        }
        parts.extend(keywords.get("const").map(|value| Kind::Const(Box::new(value.clone()))));
        if let Some(Value::Array(values)) = keywords.get("enum") {
            parts.push(Kind::Enum(values.iter().cloned().collect()));
        }
        for combinator in [Combinator::All, Combinator::Any, Combinator::One] {
            if keywords.get(combinator.keyword()).is_some() {
                parts.push(Kind::Combined(
                    combinator,
                    self.children(keywords, combinator.keyword())?,
                ));
            }
        }
        parts.extend(self.optional_child(keywords, "not")?.map(Kind::Not));
        if let Some(condition) = self.optional_child(keywords, "if")? {
            let then = self.optional_child(keywords, "then")?;
            let otherwise = self.optional_child(keywords, "else")?;
            parts.push(Kind::Conditional {
                condition,
                then,
                otherwise,
            });
        }
        Ok(parts)
    }

    fn load_types(&mut self, keywords: Keywords<'a>) -> Result<Vec<Kind>, String> {
        let declared = keywords.get("type");
        let mut parts = Vec::new();
        for value_type in keywords.types() {
            let content = match value_type {
                ValueType::String => Content::String(
                    keywords
                        .text("pattern")
                        .map(|text| self.load_pattern(text))
                        .transpose()?,
                ),
                ValueType::Array => Content::Array(self.load_array(keywords)?),
                ValueType::Object => Content::Object(Box::new(self.load_object(keywords)?)),
                _ => Content::Scalar,
            };
            parts.push(Kind::Typed(Box::new(Typed {
                value_type,
                is_declared: declared.is_some(),
                assertions: Assertions::new(keywords.assertions(value_type)),
                content,
            })));
        }
        if declared.is_some_and(Value::is_array) {
            parts = vec![self.combine(Combinator::Any, parts)];
        }
        Ok(parts)
    }

    fn load_array(&mut self, keywords: Keywords<'a>) -> Result<ArrayContent, String> {
        let (prefix, additional) = match keywords.get("items") {
            Some(Value::Array(_)) => ("items", "additionalItems"),
            _ => ("prefixItems", "items"),
        };
        let count = |keyword| keywords.get(keyword).and_then(Value::as_f64).map(|count| count as u64);
        let matches = count("minContains").unwrap_or(1)..=count("maxContains").unwrap_or(u64::MAX);
        let unused_additional = if additional == "items" && keywords.draft < Draft::V2020 {
            self.optional_child(keywords, "additionalItems")?
        } else {
            None
        };
        Ok(ArrayContent {
            unused_additional,
            prefix: self.children(keywords, prefix)?,
            additional: self.optional_child(keywords, additional)?,
            contains: self
                .optional_child(keywords, "contains")?
                .map(|schema| (schema, matches)),
        })
    }

    fn load_object(&mut self, keywords: Keywords<'a>) -> Result<ObjectContent, String> {
        let mut object = ObjectContent {
            additional: self.optional_child(keywords, "additionalProperties")?,
            names: self.optional_child(keywords, "propertyNames")?,
            required: keywords.get("required").and_then(read_names).unwrap_or_default(),
            ..ObjectContent::default()
        };
        for (name, value) in keywords.entries("properties") {
            let schema = self.child(value, format_args!("properties/{name}"))?;
            object.properties.insert(name.clone(), schema);
        }
        for (pattern, value) in keywords.entries("patternProperties") {
            let schema = self.child(value, format_args!("patternProperties/{pattern}"))?;
            object.patterns.push((self.load_pattern(pattern)?, schema));
        }
        for keyword in ["dependencies", "dependentRequired", "dependentSchemas"] {
            for (name, value) in keywords.entries(keyword) {
                if let Some(names) = read_names(value) {
                    object.dependent_required.insert(name.clone(), names);
                } else {
                    let schema = self.child(value, format_args!("{keyword}/{name}"))?;
                    object.dependent_schemas.insert(name.clone(), schema);
                }
            }
        }
        Ok(object)
    }

    fn load_reference(&mut self, reference: &str) -> Result<Kind, String> {
        let target = self.documents.resolve(self.current, reference)?;
        self.enqueue(target, reference).map(Kind::Reference)
    }

    fn load_pattern(&mut self, text: &str) -> Result<Arc<Pattern>, String> {
        if let Some(pattern) = self.graph.patterns.get(text) {
            return Ok(Arc::clone(pattern));
        }
        self.pattern_bytes += text.len();
        if self.graph.patterns.len() == PATTERNS_MAX || self.pattern_bytes > PATTERN_BYTES_MAX {
            return Err(format!(
                "a schema may have {PATTERNS_MAX} different patterns of {PATTERN_BYTES_MAX} bytes in total"
            ));
        }
        // Confluent's registry and its Java serializer compile patterns with `java.util.regex`.
        if self.is_strict && klamm_pattern::Pattern::has_syntax_error(text) {
            return Err(format!("{} is not a valid regular expression", abbreviate(text)));
        }
        let pattern = Arc::new(Pattern::new(text));
        self.graph.patterns.insert(text.to_owned(), Arc::clone(&pattern));
        Ok(pattern)
    }

    fn combine(&mut self, combinator: Combinator, parts: Vec<Kind>) -> Kind {
        Kind::Combined(combinator, parts.into_iter().map(|part| self.graph.add(part)).collect())
    }

    fn children(&mut self, keywords: Keywords<'a>, keyword: &str) -> Result<Vec<NodeId>, String> {
        let values = keywords
            .get(keyword)
            .and_then(Value::as_array)
            .map_or(&[][..], Vec::as_slice);
        // A repeated member of `allOf` is not an additional constraint.
        let is_repeated = |index: usize| {
            keyword == "allOf" && values[index.saturating_sub(REPETITION_DISTANCE_MAX)..index].contains(&values[index])
        };
        values
            .iter()
            .enumerate()
            .filter(|(index, _)| !is_repeated(*index))
            .map(|(index, value)| self.child(value, format_args!("{keyword}/{index}")))
            .collect()
    }

    fn optional_child(&mut self, keywords: Keywords<'a>, keyword: &str) -> Result<Option<NodeId>, String> {
        keywords
            .get(keyword)
            .map(|value| self.child(value, keyword))
            .transpose()
    }

    fn child(&mut self, value: &'a Value, path: impl Display) -> Result<NodeId, String> {
        self.enqueue(
            self.documents.child(self.current, value),
            &format!("{}/{path}", self.location),
        )
    }

    fn enqueue(&mut self, subschema: Subschema<'a>, location: &str) -> Result<NodeId, String> {
        if self.ids.len() > SUBSCHEMAS_MAX {
            return Err(format!("a schema may have {SUBSCHEMAS_MAX} subschemas"));
        }
        Ok(*self.ids.entry(subschema.value).or_insert_with(|| {
            let id = self.graph.add(Kind::Any);
            self.queue.push_back((id, subschema, abbreviate(location).into_owned()));
            id
        }))
    }
}

fn read_names(value: &Value) -> Option<IndexSet<String>> {
    Some(
        value
            .as_array()?
            .iter()
            .filter_map(Value::as_str)
            .map(str::to_owned)
            .collect(),
    )
}

const SUBSCHEMAS_MAX: usize = 50_000;
/// Keeps the search for repeated subschemas linear.
const REPETITION_DISTANCE_MAX: usize = 16;
const PATTERNS_MAX: usize = 256;
const PATTERN_BYTES_MAX: usize = 32 << 10;
