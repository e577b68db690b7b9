//! Protobuf schemas in the proto2 and proto3 syntax, as text or as a Base64 `FileDescriptorProto`.
//!
//! Printing and compatibility checks use the declarations as they were written. The types are linked only for the first payload,
//! so a schema that has no valid encoding, such as one with a duplicate field number, can still be stored and compared.

mod built_in;
mod compatibility;
mod decoder;
mod descriptor_reader;
mod descriptor_writer;
mod encoder;
mod field_path;
mod linker;
mod model;
mod normalizer;
mod printer;
mod source;
mod symbols;
mod tokens;
mod validator;
mod well_known;

use std::borrow::Cow;
use std::sync::OnceLock;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use indexmap::IndexMap;
use prost_reflect::MessageDescriptor;

use self::linker::LinkedTypes;
use self::model::{FieldType, File, ImportKind, Message};
use self::printer::{Layout, print_file};
use self::symbols::Symbols;
use crate::format::Format;
use crate::json_text::Json;
use crate::limits::PAYLOAD_DEPTH_MAX;
use crate::wire_format::Payload;
use crate::{Budget, EncodedPayload, Incompatibility, ResolvedReference, SchemaError, Strictness};

pub use self::field_path::FieldPath;

pub(crate) struct ProtobufSchema {
    file: File,
    references: IndexMap<String, File>,
    /// The number of types, fields and constants in all files.
    declaration_count: usize,
    linked: OnceLock<Result<LinkedTypes, String>>,
}

impl ProtobufSchema {
    /// Returns the full names of the messages at any depth.
    pub(crate) fn message_names(&self) -> Vec<String> {
        let messages = self.main_file().body.scopes().into_iter().skip(1);
        messages.map(|message| message.full_name.clone()).collect()
    }

    /// Returns the files, each before those that it depends on.
    fn files(&self) -> impl Iterator<Item = &File> {
        [&self.file].into_iter().chain(self.references.values().rev())
    }

    fn symbols(&self) -> Symbols<'_> {
        Symbols::new(self.files())
    }

    /// Returns the file that message indexes refer to. A schema that only imports one file publicly stands for that file.
    fn main_file(&self) -> &File {
        match self.file.imports.as_slice() {
            [(ImportKind::Public, path)] if self.file.body.messages.is_empty() => {
                self.references.get(path).unwrap_or(&self.file)
            }
            _ => &self.file,
        }
    }

    fn select_message(&self, payload: Payload<'_>) -> Result<&Message, String> {
        let selected = payload.indexes().try_fold(&self.main_file().body, select_nested);
        selected.ok_or_else(|| "the message indexes select no message type of the schema".to_owned())
    }

    pub(crate) fn find_field(&self, message: &str, names: &[&str]) -> Option<FieldPath> {
        Some(FieldPath::resolve(self.link_message(message).ok()?.1, names))
    }

    fn link_message(&self, full_name: &str) -> Result<(&LinkedTypes, MessageDescriptor), String> {
        let linked = self.linked.get_or_init(|| LinkedTypes::link(&self.symbols()));
        let linked = linked
            .as_ref()
            .map_err(|reason| format!("the schema is invalid: {reason}"))?;
        Ok((linked, linked.find_message(full_name)?))
    }
}

impl Format for ProtobufSchema {
    fn parse(text: &str, references: &[ResolvedReference<'_>], strictness: Strictness) -> Result<Self, SchemaError> {
        let mut references_budget = Budget::new(tokens::TOKENS_MAX);
        let mut schema = Self {
            file: parse_file(text, &mut Budget::new(tokens::TOKENS_MAX))?,
            references: IndexMap::new(),
            declaration_count: 0,
            linked: OnceLock::new(),
        };
        for ResolvedReference { name, text } in references {
            let file = parse_file(text, &mut references_budget).map_err(|error| format!("{name}: {error}"))?;
            schema.references.insert((*name).to_owned(), file);
        }
        schema.declaration_count = schema
            .files()
            .flat_map(|file| file.body.scopes())
            .map(count_declarations)
            .sum();
        if strictness == Strictness::Strict {
            schema.symbols().check_file(&schema.file)?;
        }
        Ok(schema)
    }

    fn check_reads(&self, writer: &Self, budget: &mut Budget) -> Result<Vec<Incompatibility>, SchemaError> {
        compatibility::compare_schemas(self, writer, budget)
    }

    fn stored_text(&self) -> Result<String, SchemaError> {
        print_file(&self.file, Layout::Stored)
    }

    fn normalized_text(&self) -> Result<String, SchemaError> {
        print_file(
            &normalizer::normalize_file(&self.file, &self.symbols())?,
            Layout::Normalized,
        )
    }

    fn formatted_text(&self, format: &str) -> Result<Option<String>, SchemaError> {
        if format != "serialized" {
            return Ok(None);
        }
        Ok(Some(STANDARD.encode(descriptor_writer::serialize_file(
            &self.file,
            &self.symbols(),
        )?)))
    }

    fn name(&self) -> Option<Cow<'_, str>> {
        Some(Cow::Borrowed(&self.main_file().body.messages.first()?.full_name))
    }

    fn record_name(&self, payload: Payload<'_>) -> Result<Option<Cow<'_, str>>, String> {
        Ok(Some(Cow::Borrowed(&self.select_message(payload)?.full_name)))
    }

    fn validate(&self, payload: Payload<'_>) -> Result<(), String> {
        let (linked, descriptor) = self.link_message(&self.select_message(payload)?.full_name)?;
        linked.validate_message(&descriptor, payload.bytes)
    }

    fn decode(&self, payload: Payload<'_>, bytes_max: usize) -> Result<Vec<u8>, String> {
        let (_, descriptor) = self.link_message(&self.select_message(payload)?.full_name)?;
        decoder::print_message(descriptor, payload.bytes, bytes_max)
    }

    fn encode(&self, json: &str, message_name: Option<&str>) -> Result<EncodedPayload, String> {
        let first = self.name();
        let name = message_name
            .or(first.as_deref())
            .ok_or("the schema has no message")?
            .trim_start_matches('.');
        let indexes = find_indexes(&self.main_file().body, name);
        let indexes = indexes.ok_or_else(|| format!("the schema has no message with the full name '{name}'"))?;
        let json = Json::parse_payload(json, PAYLOAD_DEPTH_MAX)?;
        let (linked, descriptor) = self.link_message(name)?;
        let bytes = encoder::encode_message(&descriptor, &json)?;
        linked.validate_message(&descriptor, &bytes)?;
        Ok(EncodedPayload { indexes, bytes })
    }

    fn weight(&self, text_bytes: usize) -> usize {
        // The linked form of a declaration has several copies of its full name.
        let weigh = |scope: &Message| count_declarations(scope) * (1536 + 4 * scope.full_name.len());
        16 * text_bytes
            + self
                .files()
                .flat_map(|file| file.body.scopes())
                .map(weigh)
                .sum::<usize>()
    }
}

fn parse_file(text: &str, token_budget: &mut Budget) -> Result<File, SchemaError> {
    // Every declaration contains a character that Base64 does not have.
    let Some(bytes) = encoder::decode_base64(text.trim_ascii()).filter(|bytes| !bytes.is_empty()) else {
        return source::parse_text(text, token_budget);
    };
    let text = descriptor_reader::decode_descriptor(&bytes)
        .map_err(|reason| format!("it is neither Protobuf text nor a valid Base64 descriptor: {reason}"))?;
    source::parse_text(&text, token_budget)
}

/// Returns the message that one index selects.
///
/// Java's serializer counts the messages that the stored text declares, which takes precedence. Python's also counts the
/// entry types of `map<>` fields and groups, which precede the declared messages in that text. No serializer selects an entry.
fn select_nested(parent: &Message, index: usize) -> Option<&Message> {
    let is_selectable = |message: &&Message| message.map_entry().is_none();
    match parent.messages.get(index) {
        Some(message) if is_selectable(&message) => Some(message),
        Some(_) => parent.messages.iter().filter(is_selectable).nth(index),
        None => {
            let implied = parent
                .own_fields()
                .filter(|field| matches!(field.field_type, FieldType::Map(..) | FieldType::Group(_)));
            parent
                .messages
                .get(index.checked_sub(implied.count())?)
                .filter(is_selectable)
        }
    }
}

/// Returns the message indexes of a type, as Java's serializer counts them.
fn find_indexes(parent: &Message, full_name: &str) -> Option<Vec<usize>> {
    let mut selectable = parent
        .messages
        .iter()
        .enumerate()
        .filter(|(_, message)| message.map_entry().is_none());
    selectable.find_map(|(index, message)| {
        let rest = if message.full_name == full_name {
            Vec::new()
        } else {
            find_indexes(message, full_name)?
        };
        Some([vec![index], rest].concat())
    })
}

fn count_declarations(scope: &Message) -> usize {
    let in_enums: usize = scope
        .enums
        .iter()
        .map(|enumeration| 1 + enumeration.constants.len())
        .sum();
    1 + scope.oneofs.len() + scope.declared_fields().count() + in_enums
}
