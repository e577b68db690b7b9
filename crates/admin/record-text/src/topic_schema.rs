//! Selects the schema for the keys or values that a user writes to a topic, because data without a schema ID breaks the
//! topic's deserializers, and a key with another ID is another key.

use klamm_registry_client::{PayloadEncoder, RecordPart, RegistryClient, RegistryError};
use klamm_schema::{SchemaId, SchemaType};

use crate::TopicSample;

/// The encoder for one part of a topic's records, or else a lowercase clause that says why the user must select one.
pub struct TopicSchema(pub Result<PayloadEncoder, String>);

impl TopicSchema {
    /// Loads the latest version of the topic's subject. Returns `None` if the topic has no subject.
    pub async fn find(registry: &RegistryClient, topic: &str, part: RecordPart) -> Result<Option<Self>, RegistryError> {
        let latest = PayloadEncoder::for_latest(registry, &part.subject(topic)).await?;
        Ok(latest.map(|encoder| match encoder.schema_type() {
            SchemaType::Json => Self(Err(
                "its consumers may expect JSON with or without a schema ID".to_owned()
            )),
            _ => Self(Ok(encoder)),
        }))
    }

    /// Switches to the schema that the keys in `sample` have.
    pub async fn follow_keys(
        self,
        registry: &RegistryClient,
        topic: &str,
        sample: &TopicSample,
    ) -> Result<Self, RegistryError> {
        Ok(match sample.schema_ids(RecordPart::Key)[..] {
            [] => self,
            [Some(SchemaId::Number(id))] => Self(Ok(PayloadEncoder::for_id(
                registry,
                id,
                &RecordPart::Key.subject(topic),
            )
            .await?)),
            ref ids => {
                let names = ids
                    .iter()
                    .map(|id| id.map_or("no schema ID".to_owned(), |id| id.to_string()));
                Self(Err(format!("its keys have {}", Vec::from_iter(names).join(" and "))))
            }
        })
    }
}
