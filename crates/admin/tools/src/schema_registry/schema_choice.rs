//! Selects the schema and the subject for the console producer's keys or values.

use std::path::Path;

use klamm_config::Properties;
use klamm_registry_client::{ErrorKind, PayloadEncoder, RecordPart, RegisteredSchema, RegistryClient, RegistryError};
use klamm_schema::SchemaType;
use serde_json::Value;

use crate::failure::{Failure, bail, failure};
use crate::terminal::Terminal;
use crate::{properties, text_file};

pub(crate) struct SchemaChoice {
    part: RecordPart,
    source: Source,
    strategy: SubjectStrategy,
    registers: bool,
    normalizes: bool,
    uses_latest: bool,
    /// The full name of the Protobuf message, and of the record for the subject's name.
    pub(super) message_name: Option<String>,
}

enum Source {
    Latest,
    Id(i32),
    Text(Box<RegisteredSchema>),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum SubjectStrategy {
    Topic,
    Record,
    TopicRecord,
}

impl SchemaChoice {
    /// Returns whether the properties specify a schema for `part`.
    pub(super) fn is_specified(part: RecordPart, properties: &Properties) -> bool {
        SOURCE_KEYS
            .iter()
            .any(|key| properties.contains(&format!("{part}.{key}")))
    }

    /// Reads the properties and the schema file. `class_format` is the format of Confluent's reader or serializer class.
    pub(crate) fn new(
        part: RecordPart,
        class_format: Option<SchemaType>,
        properties: &Properties,
        terminal: &Terminal<'_>,
    ) -> Result<Self, Failure> {
        let get = |key: &str| properties.get(&format!("{part}.{key}")).map(str::trim);
        let class = |key: &str| get(key).and_then(|class| class.rsplit('.').next());
        let from_text = |text: String| -> Result<Source, Failure> {
            if text.trim().is_empty() {
                bail!("The {part} schema is empty. Check {part}.schema or the file in {part}.schema.file.");
            }
            let parse_type = |name: &str| {
                SchemaType::from_name(&name.to_ascii_uppercase())
                    .ok_or_else(|| failure!("{part}.schema.type must be AVRO, PROTOBUF or JSON."))
            };
            let schema_type = get("schema.type").map(parse_type).transpose()?.or(class_format);
            let references = get("refs").map(serde_json::from_str).transpose();
            Ok(Source::Text(Box::new(RegisteredSchema {
                schema_type: Some(schema_type.unwrap_or_else(|| detect_type(&text)).name().to_owned()),
                references: references.map_err(|error| {
                    failure!("{part}.refs must be a JSON array of objects with name, subject and version: {error}.")
                })?,
                schema: text,
                ..RegisteredSchema::default()
            })))
        };
        let source = match SOURCE_KEYS.map(get) {
            [None, None, None] => Source::Latest,
            [Some(text), None, None] => from_text(text.trim_start_matches('\u{feff}').to_owned())?,
            [None, Some(path), None] => from_text(read_schema(path, terminal)?)?,
            [None, None, Some(id)] => Source::Id(
                id.parse()
                    .map_err(|_| failure!("{part}.schema.id must be a number, not '{id}'."))?,
            ),
            _ => bail!("Set only one of {part}.schema, {part}.schema.file and {part}.schema.id."),
        };
        let strategy = match class("subject.name.strategy") {
            None | Some("TopicNameStrategy") => SubjectStrategy::Topic,
            Some("RecordNameStrategy") => SubjectStrategy::Record,
            Some("TopicRecordNameStrategy") => SubjectStrategy::TopicRecord,
            Some(_) => bail!(
                "{part}.subject.name.strategy must be TopicNameStrategy, RecordNameStrategy or TopicRecordNameStrategy."
            ),
        };
        if class("schema.id.serializer").is_some_and(|class| class != "PrefixSchemaIdSerializer") {
            bail!("This tool writes the schema ID only as a prefix. Remove {part}.schema.id.serializer.");
        }
        let flag = |key, default| properties::flag(properties, key, default);
        Ok(Self {
            part,
            source,
            strategy,
            registers: flag("auto.register", flag("auto.register.schemas", true)),
            normalizes: flag("normalize.schemas", false),
            uses_latest: flag("use.latest.version", false),
            message_name: get("schema.full.name").map(str::to_owned),
        })
    }

    /// Checks the syntax and the references of a schema's text. If [`Self::load`] would register it, returns an encoder
    /// for testing the input first.
    pub(crate) async fn check(&self, client: &RegistryClient) -> Result<Option<PayloadEncoder>, RegistryError> {
        let Source::Text(schema) = &self.source else {
            return Ok(None);
        };
        let compiled = client.compile(schema).await?;
        Ok(self.registers.then(|| PayloadEncoder::unregistered(compiled)))
    }

    /// Loads the schema, and registers it if necessary. Returns `None` if the latest version of a missing subject is needed.
    pub(crate) async fn load(
        &self,
        client: &RegistryClient,
        topic: &str,
    ) -> Result<Option<PayloadEncoder>, RegistryError> {
        let subject = self.subject(client, topic).await?;
        let loaded = self.load_from(client, &subject).await;
        loaded.map_err(|error| error.prefixed(format!("for subject {subject}, ")))
    }

    async fn load_from(&self, client: &RegistryClient, subject: &str) -> Result<Option<PayloadEncoder>, RegistryError> {
        let id = match &self.source {
            Source::Id(id) => *id,
            // As in Confluent's serializers, registration takes precedence over `use.latest.version`.
            Source::Text(schema) if self.registers => client.register(subject, schema, self.normalizes).await?,
            Source::Text(schema) if !self.uses_latest => client.look_up(subject, schema, self.normalizes).await?,
            Source::Text(_) | Source::Latest => return PayloadEncoder::for_latest(client, subject).await,
        };
        PayloadEncoder::for_id(client, id, subject).await.map(Some)
    }

    async fn subject(&self, client: &RegistryClient, topic: &str) -> Result<String, RegistryError> {
        let part = self.part;
        let record_name = match (self.strategy, &self.message_name, &self.source) {
            (SubjectStrategy::Topic, ..) | (_, None, Source::Id(_)) => return Ok(part.subject(topic)),
            (_, Some(name), _) => Some(name.clone()),
            (_, None, Source::Text(schema)) => client.compile(schema).await?.name().map(String::from),
            (_, None, Source::Latest) => None,
        };
        let Some(record_name) = record_name else {
            let reason = format!("{part}.subject.name.strategy needs a schema with a name, or {part}.schema.full.name");
            return Err(RegistryError::new(ErrorKind::InvalidData, reason));
        };
        Ok(if self.strategy == SubjectStrategy::Record {
            record_name
        } else {
            format!("{topic}-{record_name}")
        })
    }
}

/// Returns the format that a file's extension indicates. A `.json` file is a JSON Schema unless only Avro has its type.
pub(crate) fn detect_file_type(path: &str, terminal: &Terminal<'_>) -> Option<SchemaType> {
    let extension = Path::new(path).extension()?.to_ascii_lowercase();
    match extension.to_str()? {
        "avsc" | "avro" => Some(SchemaType::Avro),
        "proto" => Some(SchemaType::Protobuf),
        "json" => {
            let text = read_schema(path, terminal).ok()?;
            Some(match serde_json::from_str::<Value>(&text) {
                Ok(schema) if has_avro_type(&schema) => SchemaType::Avro,
                Ok(_) => SchemaType::Json,
                Err(_) => detect_type(&text),
            })
        }
        _ => None,
    }
}

/// Returns whether a schema, or the items of an array, have a type that JSON Schema lacks.
fn has_avro_type(schema: &Value) -> bool {
    let items = &schema["items"];
    schema.is_string()
        || schema.is_array()
        || schema["type"]
            .as_str()
            .is_some_and(|name| AVRO_ONLY_TYPES.contains(&name))
        || ((items.is_string() || items.is_object()) && has_avro_type(items))
}

fn read_schema(path: &str, terminal: &Terminal<'_>) -> Result<String, Failure> {
    text_file::read_valid(path, terminal).map_err(|error| failure!("Cannot read the schema file {path}: {error}."))
}

/// Detects the format of a schema. Text that is valid in two formats, such as `{"type":"string"}`, counts as Avro, which is
/// the registry's default.
fn detect_type(text: &str) -> SchemaType {
    let mut text = text.trim_start();
    // Both Avro and Protobuf allow comments.
    while let Some((_, rest)) = [("//", "\n"), ("/*", "*/")]
        .into_iter()
        .find_map(|(start, end)| text.strip_prefix(start)?.split_once(end))
    {
        text = rest.trim_start();
    }
    if text.starts_with(|first: char| first.is_ascii_alphabetic()) {
        return SchemaType::Protobuf;
    }
    let Ok(Value::Object(schema)) = serde_json::from_str(text) else {
        return SchemaType::Avro;
    };
    let mut innermost = &schema;
    while let Some(Value::Object(items)) = innermost.get("items") {
        innermost = items;
    }
    let type_name = innermost.get("type").and_then(Value::as_str);
    let lacks_avro_type = matches!(type_name, None | Some("object" | "integer" | "number"));
    if !innermost.contains_key("fields") && (lacks_avro_type || schema.contains_key("$schema")) {
        SchemaType::Json
    } else {
        SchemaType::Avro
    }
}

/// The alternative properties that specify a schema, after `key.` or `value.`.
const SOURCE_KEYS: [&str; 3] = ["schema", "schema.file", "schema.id"];
const AVRO_ONLY_TYPES: [&str; 9] = [
    "record", "enum", "fixed", "map", "int", "long", "float", "double", "bytes",
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_format_is_detected_from_the_text() {
        for (text, expected) in [
            ("\"int\"", SchemaType::Avro),
            (
                "/* License */ // Text\r\n{\"type\":\"record\",\"fields\":[]}",
                SchemaType::Avro,
            ),
            (r#"{"type":"array","items":{"type":"string"}}"#, SchemaType::Avro),
            (r#"{"type":"array","items":{"type":"number"}}"#, SchemaType::Json),
            (r#"{"$schema":"","type":"string"}"#, SchemaType::Json),
            (r#"{"oneOf":[]}"#, SchemaType::Json),
            ("// {\nmessage M {}", SchemaType::Protobuf),
        ] {
            assert_eq!(detect_type(text), expected, "{text}");
        }
    }
}
