//! The keys and values of `_schemas`: compact JSON with Confluent's field order, because compaction compares key bytes.
//!
//! An unknown `keytype` stops Confluent's reader, so Klamm's own records are NOOP keys with additional fields. Their values
//! are not null, so compaction retains them.
//!
//! ```text
//! {"keytype":"NOOP","klamm":"id","context":".","id":7,"magic":0}   {"context":".","id":7,"guid":"…","schemaType":"AVRO"}
//! {"keytype":"NOOP","klamm":"floor","magic":0}                     {"id":1004711000,"mirrors":[83711]}
//! {"keytype":"NOOP","klamm":"acknowledgement","magic":0}           {}
//! ```

use klamm_schema::{Guid, SchemaType};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::content::{Attachments, Content, Fingerprint, Metadata, Reference, null_as_default};
use crate::subject::{DEFAULT_CONTEXT, qualify_subject};

/// A record to append. A value of `None` is a tombstone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    pub key: Vec<u8>,
    pub value: Option<Vec<u8>>,
}

/// The meaning of a key. Registries encode the same key with different bytes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Key {
    /// A subject and a version.
    Schema(String, i32),
    Config(String),
    Mode(String),
    DeleteSubject(String),
    ClearSubject(String),
    Context(String),
    /// An association of a subject with the named resource.
    Association(String),
    /// A context and an ID that must never stand for another schema.
    IdMarker(String, i32),
    IdFloor,
    /// The operator's acceptance of all earlier unreadable records.
    Acknowledgement,
    Noop,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct KeyFields {
    keytype: String,
    subject: Option<String>,
    version: Option<i32>,
    context: Option<String>,
    resource_name: Option<String>,
    klamm: Option<String>,
    id: Option<i32>,
    seq: Option<i64>,
}

/// One version of a subject: the value of a SCHEMA record, and an entry of an export.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SchemaValue {
    pub subject: String,
    pub version: i32,
    pub id: i32,
    #[serde(default, deserialize_with = "null_as_default")]
    pub schema_type: SchemaType,
    #[serde(default, deserialize_with = "null_as_default", skip_serializing_if = "Vec::is_empty")]
    pub references: Vec<Reference>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub metadata: Option<Metadata>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rule_set: Option<Value>,
    pub schema: String,
    #[serde(default, deserialize_with = "null_as_default")]
    pub deleted: bool,
}

/// An ID that stays in use without a version. If it has a GUID, that schema can still be imported under it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ReservedId {
    #[serde(default = "default_context")]
    pub context: String,
    pub id: i32,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub guid: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub schema_type: Option<SchemaType>,
}

impl Record {
    /// Returns a record that every registry ignores.
    pub fn noop() -> Self {
        Self {
            key: Key::Noop.encode(),
            value: None,
        }
    }
}

impl Key {
    /// Returns the key and, if Redpanda wrote it, the offset at which the writer expected the record.
    pub(crate) fn decode(bytes: &[u8]) -> Result<(Self, Option<i64>), String> {
        let fields: KeyFields = decode_json(bytes)?;
        let subject = fields
            .subject
            .map(|subject| qualify_subject(DEFAULT_CONTEXT, &subject).into_owned());
        let key = match (fields.keytype.as_str(), fields.klamm.as_deref()) {
            ("SCHEMA", _) => subject
                .zip(fields.version)
                .map(|(subject, version)| Self::Schema(subject, version)),
            ("CONFIG", _) => Some(Self::Config(subject.unwrap_or_default())),
            ("MODE", _) => Some(Self::Mode(subject.unwrap_or_default())),
            ("DELETE_SUBJECT", _) => subject.map(Self::DeleteSubject),
            ("CLEAR_SUBJECT", _) => Some(Self::ClearSubject(subject.unwrap_or_default())),
            ("CONTEXT", _) => fields.context.map(Self::Context),
            ("ASSOC", _) => fields.resource_name.map(Self::Association),
            ("NOOP", Some("id")) => fields
                .context
                .zip(fields.id)
                .map(|(context, id)| Self::IdMarker(context, id)),
            ("NOOP", Some("floor")) => Some(Self::IdFloor),
            ("NOOP", Some("acknowledgement")) => Some(Self::Acknowledgement),
            ("NOOP", _) => Some(Self::Noop),
            _ => return Err("the keytype is unknown".to_owned()),
        };
        Ok((key.ok_or("the key lacks a required field")?, fields.seq))
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let field = |name: &str, text: &str| format!(r#""{name}":{},"#, Value::from(text));
        let scoped = |scope: &str| {
            if scope.is_empty() {
                String::new()
            } else {
                field("subject", scope)
            }
        };
        let (keytype, fields) = match self {
            Self::Schema(subject, version) => (
                "SCHEMA",
                format!(r#"{}"version":{version},"#, field("subject", subject)),
            ),
            Self::Config(scope) => ("CONFIG", scoped(scope)),
            Self::Mode(scope) => ("MODE", scoped(scope)),
            Self::DeleteSubject(subject) => ("DELETE_SUBJECT", field("subject", subject)),
            Self::ClearSubject(scope) => ("CLEAR_SUBJECT", scoped(scope)),
            Self::Context(context) => ("CONTEXT", field("tenant", TENANT) + &field("context", context)),
            Self::Association(resource) => ("ASSOC", field("resourceName", resource)),
            Self::IdMarker(context, id) => (
                "NOOP",
                format!(r#""klamm":"id",{}"id":{id},"#, field("context", context)),
            ),
            Self::IdFloor => ("NOOP", field("klamm", "floor")),
            Self::Acknowledgement => ("NOOP", field("klamm", "acknowledgement")),
            Self::Noop => ("NOOP", String::new()),
        };
        let magic = u8::from(matches!(self, Self::Schema(..)));
        format!(r#"{{"keytype":"{keytype}",{fields}"magic":{magic}}}"#).into_bytes()
    }
}

impl SchemaValue {
    pub(crate) fn new(subject: &str, version: i32, id: i32, content: &Content) -> Self {
        Self {
            subject: subject.to_owned(),
            version,
            id,
            schema_type: content.schema_type,
            references: content.references().to_vec(),
            metadata: content.metadata().cloned(),
            rule_set: content.rule_set().cloned(),
            schema: content.text.to_string(),
            deleted: false,
        }
    }

    pub fn into_content(self) -> Content {
        let attachments = Attachments {
            references: self.references.into(),
            metadata: self.metadata.map(Box::new),
            rule_set: self.rule_set.map(Box::new),
        };
        Content::new(self.schema_type, self.schema, attachments)
    }
}

impl ReservedId {
    pub fn new(context: &str, id: i32, fingerprint: Option<(Guid, SchemaType)>) -> Self {
        Self {
            context: context.to_owned(),
            id,
            guid: fingerprint.map(|(guid, _)| guid.to_string()),
            schema_type: fingerprint.map(|(_, schema_type)| schema_type),
        }
    }

    pub(crate) fn fingerprint(&self) -> Option<Fingerprint> {
        Some((
            Guid::parse(self.guid.as_deref()?)?,
            self.schema_type.unwrap_or_default(),
        ))
    }
}

/// Encodes the value of a record that repeats its scope before `fields`.
pub(crate) fn encode_scoped(subject: &str, fields: Value) -> Vec<u8> {
    #[derive(Serialize)]
    struct Scoped<'a> {
        #[serde(skip_serializing_if = "str::is_empty")]
        subject: &'a str,
        #[serde(flatten)]
        fields: Value,
    }
    encode_json(&Scoped { subject, fields })
}

pub(crate) fn encode_context(context: &str) -> Vec<u8> {
    encode_json(&serde_json::json!({"tenant": TENANT, "context": context}))
}

pub(crate) fn encode_json(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("all maps of the registry have string keys")
}

/// Decodes a JSON object. The error is short, although serde's messages quote the input.
pub(crate) fn decode_json<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<T, String> {
    let bytes = bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(bytes);
    if !bytes.trim_ascii_start().starts_with(b"{") {
        return Err("expected a JSON object".to_owned());
    }
    serde_json::from_slice(bytes).map_err(|error| format!("{:.200}", error.to_string()))
}

fn default_context() -> String {
    DEFAULT_CONTEXT.to_owned()
}

/// The default name of the registry's topic.
pub const TOPIC: &str = "_schemas";
/// The maximum size of a new record's key and value, which fits Kafka's default `max.message.bytes`.
pub const RECORD_BYTES_MAX: usize = 1_000_000;
const TENANT: &str = "default";
