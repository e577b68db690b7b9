//! Selects the schema for the keys or values that a user writes to a topic, because data without a schema ID breaks the
//! topic's deserializers, and a key with another ID is another key.

use klamm_registry_client::{ErrorKind, PayloadEncoder, RecordPart, RegistryClient, RegistryError};
use klamm_schema::{SchemaId, SchemaType};

use crate::TopicSample;

/// The schema that one part of a topic's records needs.
pub struct TopicSchema {
    /// The encoder, or else a lowercase clause that says why the user must select one.
    pub encoder: Result<PayloadEncoder, String>,
    /// Whether the registry has the subject that is named after the topic.
    pub has_subject: bool,
}

impl TopicSchema {
    /// Loads the latest version of the topic's subject. Returns `None` if the topic has no subject.
    pub async fn find(registry: &RegistryClient, topic: &str, part: RecordPart) -> Result<Option<Self>, RegistryError> {
        let latest = PayloadEncoder::for_latest(registry, &part.subject(topic)).await?;
        Ok(latest.map(|encoder| Self {
            encoder: match encoder.schema_type() {
                SchemaType::Json => Err("its consumers may expect JSON with or without a schema ID".to_owned()),
                _ => Ok(encoder),
            },
            has_subject: true,
        }))
    }

    /// Returns a schema that the user must select, for this `reason`.
    pub fn unknown(reason: String) -> Self {
        Self {
            encoder: Err(reason),
            has_subject: false,
        }
    }

    /// Adjusts the result of [`Self::find`] to the topic's records. A topic without a subject has a schema if most of them have an
    /// ID, and new keys get the version and the Protobuf message of the existing ones.
    pub async fn follow(
        found: Option<Self>,
        registry: Option<&RegistryClient>,
        topic: &str,
        part: RecordPart,
        sample: &TopicSample,
    ) -> Result<Option<Self>, RegistryError> {
        let ids = sample.schema_ids(part);
        let subject = part.subject(topic);
        let mut schema = match found {
            Some(schema) => schema,
            None if !sample.has_schema(part) => return Ok(None),
            None if registry.is_some() => Self::unknown(format!("the registry has no subject {subject}")),
            None => Self::unknown("no schema registry is known".to_owned()),
        };
        let Some(registry) = registry.filter(|_| part == RecordPart::Key && !ids.is_empty()) else {
            return Ok(Some(schema));
        };
        schema.encoder = match ids[..] {
            _ if sample.key_forms.has_headers() => Err("its keys have their schema ID in a header".to_owned()),
            [Some(SchemaId::Number(id))] => match PayloadEncoder::for_id(registry, id, &subject).await {
                Ok(mut encoder) => encoder.imitate(&sample.key_examples).then_some(encoder).ok_or_else(|| {
                    "its keys have several Protobuf messages, or an encoding with several forms".to_owned()
                }),
                Err(error) if error.kind() == ErrorKind::NotFound => Err(format!("the registry lacks schema ID {id}")),
                Err(error) => return Err(error),
            },
            _ => Err(format!("its keys have {}", describe_ids(ids.into_iter()))),
        };
        Ok(Some(schema))
    }

    /// Makes a key schema that the user has selected write the Protobuf message of the topic's keys.
    pub fn follow_message(encoder: &mut PayloadEncoder, sample: &TopicSample) {
        let has_id = |key: &&Vec<u8>| SchemaId::from_prefix(key).is_some_and(|(id, _)| id == encoder.id());
        let examples = Vec::from_iter(sample.key_examples.iter().filter(has_id).cloned());
        encoder.imitate(&examples);
    }
}

fn describe_ids(ids: impl Iterator<Item = Option<SchemaId>>) -> String {
    let names = ids
        .take(IDS_SHOWN)
        .map(|id| id.map_or("no schema ID".to_owned(), |id| id.to_string()));
    Vec::from_iter(names).join(" and ")
}

const IDS_SHOWN: usize = 5;
