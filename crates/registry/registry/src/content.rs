//! The content that an ID stands for, and its GUID.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::OnceLock;
use std::sync::atomic::AtomicU32;

use klamm_schema::{Guid, SchemaType};
use md5::{Digest, Md5};
use serde::{Deserialize, Deserializer, Serialize, de};
use serde_json::Value;

use crate::rule_set::{RULE_FIELDS, rules};

/// A schema's text with everything else that determines its ID. All versions with that ID share one instance.
#[derive(Debug)]
pub struct Content {
    pub(crate) schema_type: SchemaType,
    pub(crate) text: Box<str>,
    guid: Guid,
    /// Boxed, because most schemas have none.
    attachments: Option<Box<Attachments>>,
    /// A cache for lookups: the hash of the text as Klamm would print it, or 0 before the first use.
    pub(crate) reprinted_hash: AtomicU32,
    /// A cache for authorization: the names of the records that the schema declares.
    pub(crate) record_names: OnceLock<Box<[String]>>,
}

#[derive(Debug, Default, PartialEq)]
pub(crate) struct Attachments {
    pub(crate) references: Box<[Reference]>,
    pub(crate) metadata: Option<Box<Metadata>>,
    /// The rules of a data contract. Clients execute them, so the registry only passes them on.
    pub(crate) rule_set: Option<Box<Value>>,
}

/// Identifies a [`Content`] after its deletion. The GUID alone does not cover the type.
pub(crate) type Fingerprint = (Guid, SchemaType);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reference {
    pub name: String,
    /// A subject in the context of the referencing schema, unless it is qualified.
    pub subject: String,
    #[serde(deserialize_with = "coerce_integer")]
    pub version: i32,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Metadata {
    #[serde(deserialize_with = "null_as_default", skip_serializing_if = "BTreeMap::is_empty")]
    tags: BTreeMap<String, BTreeSet<String>>,
    #[serde(deserialize_with = "coerce_properties", skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) properties: BTreeMap<String, String>,
    #[serde(deserialize_with = "null_as_default", skip_serializing_if = "BTreeSet::is_empty")]
    sensitive: BTreeSet<String>,
}

impl Content {
    pub(crate) fn new(schema_type: SchemaType, text: String, attachments: Attachments) -> Self {
        Self {
            schema_type,
            guid: compute_guid(&text, &attachments),
            text: text.into(),
            attachments: (attachments != Attachments::default()).then(|| Box::new(attachments)),
            reprinted_hash: AtomicU32::new(0),
            record_names: OnceLock::new(),
        }
    }

    pub fn guid(&self) -> Guid {
        self.guid
    }

    /// Returns whether the two differ at most in layout. Other registries store one ID with several layouts.
    pub fn is_equivalent(&self, other: &Self) -> bool {
        if self.schema_type != other.schema_type || self.attachments != other.attachments {
            return false;
        }
        if self.text == other.text {
            return true;
        }
        if self.schema_type == SchemaType::Protobuf {
            // A line break is significant, because it ends a comment.
            return trimmed_lines(&self.text).eq(trimmed_lines(&other.text));
        }
        let parse = |text| serde_json::from_str::<Value>(text).ok();
        parse(&self.text).is_some_and(|value| Some(value) == parse(&other.text))
    }

    pub(crate) fn fingerprint(&self) -> Fingerprint {
        (self.guid, self.schema_type)
    }

    pub(crate) fn references(&self) -> &[Reference] {
        self.attachments
            .as_ref()
            .map_or(&[], |attachments| &attachments.references)
    }

    pub(crate) fn metadata(&self) -> Option<&Metadata> {
        self.attachments.as_ref()?.metadata.as_deref()
    }

    pub(crate) fn rule_set(&self) -> Option<&Value> {
        self.attachments.as_ref()?.rule_set.as_deref()
    }

    pub(crate) fn property(&self, name: &str) -> Option<&str> {
        self.metadata()?.properties.get(name).map(String::as_str)
    }
}

/// Compares everything, because MD5 collisions are easy to construct.
impl PartialEq for Content {
    fn eq(&self, other: &Self) -> bool {
        self.fingerprint() == other.fingerprint() && self.text == other.text && self.attachments == other.attachments
    }
}

impl Metadata {
    /// Combines the layers that are present. A later layer replaces the tags and properties with the same name.
    pub(crate) fn merge(layers: [Option<&Self>; 3]) -> Option<Self> {
        layers.into_iter().flatten().cloned().reduce(|mut merged, layer| {
            merged.tags.extend(layer.tags);
            merged.properties.extend(layer.properties);
            merged.sensitive.extend(layer.sensitive);
            merged
        })
    }
}

fn trimmed_lines(text: &str) -> impl Iterator<Item = &str> {
    text.lines().map(str::trim).filter(|line| !line.is_empty())
}

fn compute_guid(text: &str, attachments: &Attachments) -> Guid {
    let mut hash = Md5::new_with_prefix(text);
    for reference in &attachments.references {
        hash.update(&reference.name);
        hash.update(&reference.subject);
        hash.update(reference.version.to_be_bytes());
    }
    if let Some(metadata) = &attachments.metadata {
        hash.update([1]);
        let tags = metadata
            .tags
            .iter()
            .flat_map(|(path, tags)| [path].into_iter().chain(tags));
        let properties = metadata.properties.iter().flat_map(|(name, value)| [name, value]);
        tags.chain(properties)
            .chain(&metadata.sensitive)
            .for_each(|part| hash.update(part));
    }
    if let Some(rule_set) = &attachments.rule_set {
        hash.update([1]);
        for rule in rules(rule_set) {
            for field in RULE_FIELDS.iter().filter_map(|field| rule.get(field)) {
                hash_rule_field(&mut hash, field);
            }
        }
    }
    Guid(hash.finalize().into())
}

/// Hashes one field of a rule. Confluent stores tags and parameters in the sorted order that the hash requires.
fn hash_rule_field(hash: &mut Md5, field: &Value) {
    match field {
        Value::Bool(true) => hash.update([1]),
        Value::String(text) => hash.update(text),
        Value::Array(tags) => tags.iter().filter_map(Value::as_str).for_each(|tag| hash.update(tag)),
        Value::Object(parameters) => {
            for (name, value) in parameters {
                hash.update(name);
                hash.update(value.as_str().unwrap_or_default());
            }
        }
        _ => {}
    }
}

pub(crate) fn null_as_default<'de, D: Deserializer<'de>, T: Default + Deserialize<'de>>(
    input: D,
) -> Result<T, D::Error> {
    Ok(Option::deserialize(input)?.unwrap_or_default())
}

/// Accepts a quoted number too, as Jackson does.
pub(crate) fn coerce_integer<'de, D: Deserializer<'de>, T: de::DeserializeOwned>(input: D) -> Result<T, D::Error> {
    let value = Value::deserialize(input)?;
    let unquoted = value.as_str().and_then(|text| text.parse::<i32>().ok());
    T::deserialize(unquoted.map_or(value, Value::from)).map_err(de::Error::custom)
}

/// Converts numbers and booleans to strings, as Jackson does.
fn coerce_properties<'de, D: Deserializer<'de>>(input: D) -> Result<BTreeMap<String, String>, D::Error> {
    let properties: BTreeMap<String, Value> = null_as_default(input)?;
    let coerce = |(name, value)| match value {
        Value::String(text) => Ok((name, text)),
        Value::Bool(_) | Value::Number(_) => Ok((name, value.to_string())),
        _ => Err(de::Error::custom("a metadata property must be a string")),
    };
    properties.into_iter().map(coerce).collect()
}
