//! Converts keys and values between JSON text and Confluent's wire format.

use std::sync::Arc;

use klamm_schema::limits::JSON_BYTES_MAX;
use klamm_schema::{Envelope, Schema, SchemaId, SchemaType, Strictness};
use serde_json::Value;

use crate::client::require_id;
use crate::{ErrorKind, RegisteredSchema, RegistryClient, RegistryError};

/// Converts the keys or values of one schema to JSON. Clones share the schema.
#[derive(Clone, Debug)]
pub struct PayloadDecoder(Arc<Schema>);

/// Converts JSON to keys or values that start with one schema ID.
#[derive(Debug)]
pub struct PayloadEncoder {
    id: i32,
    schema: Schema,
    /// The name of a data contract rule that requires encryption, which only a serializer can perform.
    encryption_rule: Option<String>,
    /// The Protobuf message for input that names none, or `None` for the first one.
    default_message: Option<String>,
}

impl PayloadDecoder {
    pub(crate) async fn load(client: &RegistryClient, id: SchemaId, subject: &str) -> Result<Self, RegistryError> {
        let registered = client.schema(id, subject).await?;
        let schema = if registered.parsed_type()? == SchemaType::Json {
            // The records of a JSON Schema are readable without it, even if its references are missing.
            Schema::parse(SchemaType::Json, "{}", &[], Strictness::Lenient).map_err(RegistryError::invalid)?
        } else {
            client.compile(&registered).await?
        };
        Ok(Self(Arc::new(schema)))
    }

    /// Returns JSON text of at most `bytes_max` bytes.
    pub fn decode(&self, envelope: &Envelope<'_>, bytes_max: usize) -> Result<Vec<u8>, RegistryError> {
        self.0.decode(envelope, bytes_max).map_err(RegistryError::invalid)
    }

    pub fn schema(&self) -> &Schema {
        &self.0
    }
}

impl PayloadEncoder {
    /// Loads the latest version of a subject. Returns `None` if the subject does not exist.
    pub async fn for_latest(client: &RegistryClient, subject: &str) -> Result<Option<Self>, RegistryError> {
        let registered = match client.version(subject, None).await {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            result => result?,
        };
        let id = require_id(registered.id)?;
        Self::compile(client, id, &registered).await.map(Some)
    }

    /// Loads a schema by its ID. Even a caller that has just registered the schema needs this, because Protobuf message
    /// indexes refer to the stored text.
    pub async fn for_id(client: &RegistryClient, id: i32, subject: &str) -> Result<Self, RegistryError> {
        let registered = client.schema(SchemaId::Number(id), subject).await?;
        Self::compile(client, id, &registered).await
    }

    async fn compile(client: &RegistryClient, id: i32, registered: &RegisteredSchema) -> Result<Self, RegistryError> {
        Ok(Self {
            id,
            schema: client.compile(registered).await?,
            encryption_rule: registered.rule_set.as_ref().and_then(find_encryption_rule),
            default_message: None,
        })
    }

    /// Creates an encoder that only tests input, because its output has no valid ID.
    pub fn unregistered(schema: Schema) -> Self {
        Self {
            id: 0,
            schema,
            encryption_rule: None,
            default_message: None,
        }
    }

    /// Encodes JSON text. `message_name` is the full name of a Protobuf message, by default the first one.
    pub fn encode(&self, json: &str, message_name: Option<&str>) -> Result<Vec<u8>, RegistryError> {
        self.check_unencrypted()?;
        let message_name = message_name.or(self.default_message.as_deref());
        let encoded = self.schema.encode(json, message_name).map_err(RegistryError::invalid)?;
        Ok(encoded.with_prefix(self.id))
    }

    /// Selects the Protobuf message of the first example, and returns whether this encoder writes each example's own bytes.
    pub fn imitate(&mut self, examples: &[Vec<u8>]) -> bool {
        let first = examples.first().and_then(|bytes| Envelope::parse(None, bytes));
        let name = first.and_then(|first| self.schema.record_name(&first).ok()?);
        self.default_message = name
            .filter(|_| self.schema_type() == SchemaType::Protobuf)
            .map(String::from);
        let encode_again = |bytes: &[u8]| {
            let json = self
                .schema
                .decode(&Envelope::parse(None, bytes)?, JSON_BYTES_MAX)
                .ok()?;
            self.encode(str::from_utf8(&json).ok()?, None).ok()
        };
        self.schema.has_one_encoding() && examples.iter().all(|bytes| encode_again(bytes).as_ref() == Some(bytes))
    }

    /// Encodes text that is in Avro's JSON encoding.
    pub fn encode_avro_json(&self, json: &str) -> Result<Vec<u8>, RegistryError> {
        self.check_unencrypted()?;
        let encoded = self.schema.encode_avro_json(json).map_err(RegistryError::invalid)?;
        Ok(encoded.with_prefix(self.id))
    }

    /// Fails if the schema has a rule that requires encryption.
    pub fn check_unencrypted(&self) -> Result<(), RegistryError> {
        let Some(rule) = &self.encryption_rule else {
            return Ok(());
        };
        let reason = format!(
            "the rule {rule} of schema {} requires encryption, so write these records with a serializer that executes it",
            self.id
        );
        Err(RegistryError::new(ErrorKind::InvalidData, reason))
    }

    pub fn id(&self) -> SchemaId {
        SchemaId::Number(self.id)
    }

    pub fn schema_type(&self) -> SchemaType {
        self.schema.schema_type()
    }
}

/// Returns the name of the first enabled rule that encrypts fields or the payload in a write.
fn find_encryption_rule(rule_set: &Value) -> Option<String> {
    let lists = ["domainRules", "encodingRules"].map(|list| rule_set[list].as_array());
    let rule = lists.into_iter().flatten().flatten().find(|rule| {
        matches!(rule["type"].as_str(), Some("ENCRYPT" | "ENCRYPT_PAYLOAD"))
            && rule["mode"] != "READ"
            && rule["disabled"] != true
    })?;
    Some(rule["name"].to_string())
}
