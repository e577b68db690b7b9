//! JSON Schema, from draft 4 to draft 2020-12. A schema without `$schema` is draft 7.
//!
//! The loader translates a schema and its references into one graph that is independent of the draft. Compatibility checks
//! and payload validation walk that graph with a step budget. A `$ref` is never downloaded or read from a file.

mod assertions;
mod compatibility;
mod documents;
mod graph;
mod keywords;
mod loader;
mod meta_schemas;
mod numbers;
mod pattern_syntax;
mod type_rules;
mod validation;

use std::borrow::Cow;

use serde::de::IgnoredAny;

use self::documents::Documents;
use self::graph::Graph;
use crate::format::Format;
use crate::json_text::Json;
use crate::json_writer::check_decoded_size;
use crate::limits::{DEPTH_MAX, PAYLOAD_DEPTH_MAX};
use crate::wire_format::Payload;
use crate::{Budget, EncodedPayload, Incompatibility, ResolvedReference, SchemaError, Strictness};

pub(crate) struct JsonSchema {
    stored_text: String,
    title: Option<String>,
    graph: Graph,
}

impl Format for JsonSchema {
    fn parse(text: &str, references: &[ResolvedReference<'_>], strictness: Strictness) -> Result<Self, SchemaError> {
        let root = parse_text(text)?;
        let mut referenced = Vec::new();
        for ResolvedReference { name, text } in references {
            let json = parse_text(text).map_err(|reason| format!("in the reference {name}: {reason}"))?;
            referenced.push((*name, numbers::to_value(&json)));
        }
        let value = numbers::to_value(&root);
        // The first references have the lowest precedence, so a registered copy replaces the built-in one.
        let built_in = meta_schemas::find_referenced(referenced.iter().map(|(_, value)| value).chain([&value]));
        let (addresses, schemas): (Vec<String>, Vec<_>) = built_in.into_iter().unzip();
        for (address, schema) in addresses.iter().zip(schemas) {
            referenced.insert(0, (address.as_str(), schema));
        }
        Ok(Self {
            graph: loader::load(&Documents::index(&value, &referenced)?, strictness)?,
            stored_text: root.to_string(),
            title: root.get("title").and_then(Json::as_str).map(str::to_owned),
        })
    }

    fn check_reads(&self, writer: &Self, budget: &mut Budget) -> Result<Vec<Incompatibility>, SchemaError> {
        compatibility::check(&writer.graph, &self.graph, budget)
    }

    fn stored_text(&self) -> Result<String, SchemaError> {
        Ok(self.stored_text.clone())
    }

    fn normalized_text(&self) -> Result<String, SchemaError> {
        let mut root = parse_text(&self.stored_text)?;
        root.sort_keys();
        Ok(root.to_string())
    }

    fn name(&self) -> Option<Cow<'_, str>> {
        self.title.as_deref().map(Cow::Borrowed)
    }

    fn validate(&self, payload: Payload<'_>) -> Result<(), String> {
        validation::validate(&self.graph, payload.bytes)
    }

    fn decode(&self, payload: Payload<'_>, bytes_max: usize) -> Result<Vec<u8>, String> {
        check_decoded_size(payload.bytes.len(), bytes_max)?;
        let text = str::from_utf8(payload.bytes).map_err(|error| error.to_string())?;
        serde_json::from_str::<IgnoredAny>(text).map_err(|error| error.to_string())?;
        Ok(payload.bytes.to_vec())
    }

    fn encode(&self, json: &str, _message_name: Option<&str>) -> Result<EncodedPayload, String> {
        let bytes = json.as_bytes().trim_ascii();
        validation::validate(&self.graph, bytes)?;
        Json::parse_payload(json, PAYLOAD_DEPTH_MAX)?;
        Ok(EncodedPayload {
            indexes: Vec::new(),
            bytes: bytes.to_vec(),
        })
    }

    fn weight(&self, text_bytes: usize) -> usize {
        2 * text_bytes + self.graph.weight()
    }
}

/// Parses a schema's text as Confluent's registry does, which ignores everything after the first value.
fn parse_text(text: &str) -> Result<Json, String> {
    let (mut json, _) = Json::parse_prefix(text, TEXT_DEPTH_MAX).map_err(|error| error.to_string())?;
    json.visit_mut(&mut |value| {
        if let Some(spelling) = value.as_number().and_then(numbers::respell) {
            *value = Json::Number(spelling);
        }
    });
    Ok(json)
}

/// Shortens untrusted text for a message.
fn abbreviate(text: &str) -> Cow<'_, str> {
    const END_BYTES: usize = 100;
    if text.len() <= 2 * END_BYTES {
        return text.into();
    }
    let (start, _) = text.split_at(text.floor_char_boundary(END_BYTES));
    let (_, end) = text.split_at(text.ceil_char_boundary(text.len() - END_BYTES));
    format!("{start}…{end}").into()
}

/// The maximum nesting of the JSON text. A nullable object takes four levels.
const TEXT_DEPTH_MAX: usize = 4 * DEPTH_MAX;
/// The maximum number of subschemas that a compatibility check enters at the same time, which limits its stack.
const WALK_DEPTH_MAX: usize = 5 * DEPTH_MAX;
