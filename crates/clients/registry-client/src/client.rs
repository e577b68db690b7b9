//! The requests of Confluent's REST API that the console and the tools use. Responses are not cached here.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use hyper::Method;
use klamm_io::Io;
use klamm_schema::{SchemaId, SchemaType};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::{ErrorKind, RegistryError, encode_subject, split_context};

/// A client for one registry. Clones share their transport.
#[derive(Clone)]
pub struct RegistryClient {
    pub(crate) io: Io,
    transport: Arc<dyn Transport>,
}

/// Delivers requests to a registry.
pub trait Transport: Send + Sync {
    /// Sends a request and returns the body of a successful response. `path` includes the query, and `body` is JSON or empty.
    fn send<'a>(&'a self, method: Method, path: &'a str, body: Bytes) -> BoxFuture<'a, Result<Bytes, RegistryError>>;
}

/// A schema as the registry returns it. The route and the registry's release determine which optional fields it has.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RegisteredSchema {
    pub schema: String,
    /// `AVRO`, `PROTOBUF` or `JSON`. Older registries omit the type of an Avro schema.
    pub schema_type: Option<String>,
    pub references: Option<Vec<Reference>>,
    pub metadata: Option<Value>,
    pub rule_set: Option<Value>,
    pub subject: Option<String>,
    pub version: Option<i32>,
    pub id: Option<i32>,
    pub guid: Option<String>,
    pub deleted: Option<bool>,
}

/// A reference to another schema in the registry.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
pub struct Reference {
    /// The path in a Protobuf import or a `$ref`. In Avro, the name has no meaning.
    pub name: String,
    pub subject: String,
    pub version: i32,
}

#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct SubjectVersion {
    pub subject: String,
    pub version: i32,
}

#[derive(Deserialize)]
struct ContextId {
    context: String,
    id: i32,
}

impl RegistryClient {
    pub fn new(io: &Io, transport: impl Transport + 'static) -> Self {
        Self {
            io: io.clone(),
            transport: Arc::new(transport),
        }
    }

    /// Sends any request. `path` includes the query. An empty response is returned as `Value::Null`.
    pub async fn request(&self, method: Method, path: &str, body: Option<&Value>) -> Result<Value, RegistryError> {
        let body = body.map_or_else(Bytes::new, |body| body.to_string().into());
        let response = self.transport.send(method, path, body).await?;
        if response.is_empty() {
            Ok(Value::Null)
        } else {
            parse(&response, "JSON")
        }
    }

    /// Returns the subjects of all contexts, except for soft-deleted ones.
    pub async fn subjects(&self) -> Result<Vec<String>, RegistryError> {
        self.get("/subjects", "a list of subjects").await
    }

    /// Returns a subject's version numbers in ascending order, except for soft-deleted ones.
    pub async fn versions(&self, subject: &str) -> Result<Vec<i32>, RegistryError> {
        let path = format!("/subjects/{}/versions", path_segment(subject)?);
        let mut versions: Vec<i32> = self.get(&path, "a list of versions").await?;
        versions.sort_unstable();
        Ok(versions)
    }

    /// Returns a version even if it is soft-deleted, because records and references can still use it. Without a number,
    /// returns the latest version that is not deleted.
    pub async fn version(&self, subject: &str, number: Option<i32>) -> Result<RegisteredSchema, RegistryError> {
        let version = number.map_or_else(|| "latest".to_owned(), |number| format!("{number}?deleted=true"));
        let path = format!("/subjects/{}/versions/{version}", path_segment(subject)?);
        let mut schema: RegisteredSchema = self.get(&path, "a schema").await?;
        schema.subject.get_or_insert_with(|| subject.to_owned());
        Ok(schema)
    }

    /// Returns the schema of a record. Each context counts its own IDs, so the registry needs the record's subject.
    pub async fn schema(&self, id: SchemaId, subject: &str) -> Result<RegisteredSchema, RegistryError> {
        let path = match id {
            SchemaId::Number(number) => format!("/schemas/ids/{number}?subject={}", encode_subject(subject)),
            SchemaId::Guid(guid) => format!("/schemas/guids/{guid}"),
        };
        let mut schema: RegisteredSchema = self.get(&path, "a schema").await?;
        // References are relative to the schema's context, which only its subject reveals.
        if schema.subject.is_none() && schema.references.iter().flatten().next().is_some() {
            schema.subject = match self.versions_with(id, subject).await {
                Ok(versions) => versions.into_iter().next().map(|version| version.subject),
                Err(error) if error.is_unavailable() => return Err(error),
                // Older registries have neither that route nor contexts.
                Err(_) => None,
            };
        }
        Ok(schema)
    }

    /// Returns the versions that have a record's schema, including soft-deleted ones. Those of `subject` come first.
    pub async fn versions_with(&self, id: SchemaId, subject: &str) -> Result<Vec<SubjectVersion>, RegistryError> {
        let ids = match id {
            SchemaId::Number(number) => vec![(number, subject.to_owned())],
            SchemaId::Guid(guid) => {
                let ids: Vec<ContextId> = self.get(&format!("/schemas/guids/{guid}/ids"), "a list of IDs").await?;
                if ids.len() > CONTEXTS_MAX {
                    return Err(RegistryError::unavailable(format!(
                        "{id} is in more than {CONTEXTS_MAX} contexts"
                    )));
                }
                ids.iter()
                    .map(|found| (found.id, format!(":{}:", found.context)))
                    .collect()
            }
        };
        let mut versions = Vec::new();
        for (number, scope) in ids {
            let path = format!(
                "/schemas/ids/{number}/versions?deleted=true&subject={}",
                encode_subject(&scope)
            );
            versions.extend(self.get::<Vec<SubjectVersion>>(&path, "a list of versions").await?);
        }
        versions.sort_by_key(|found| (found.subject != subject, split_context(&found.subject).1 != subject));
        Ok(versions)
    }

    /// Returns the compatibility level that applies to a subject, or `None` if the registry does not report it.
    pub async fn compatibility_level(&self, subject: &str) -> Result<Option<String>, RegistryError> {
        let path = format!("/config/{}?defaultToGlobal=true", path_segment(subject)?);
        let config: Value = self.get(&path, "JSON").await?;
        Ok(config["compatibilityLevel"].as_str().map(str::to_owned))
    }

    /// Registers a schema unless the subject already has it, and returns its ID.
    pub async fn register(
        &self,
        subject: &str,
        schema: &RegisteredSchema,
        normalizes: bool,
    ) -> Result<i32, RegistryError> {
        let path = format!("/subjects/{}/versions?normalize={normalizes}", path_segment(subject)?);
        self.post_schema(&path, schema).await
    }

    /// Returns the ID of a schema that the subject already has.
    pub async fn look_up(
        &self,
        subject: &str,
        schema: &RegisteredSchema,
        normalizes: bool,
    ) -> Result<i32, RegistryError> {
        let path = format!("/subjects/{}?normalize={normalizes}", path_segment(subject)?);
        self.post_schema(&path, schema).await
    }

    /// Returns the reasons why the subject's compatibility level rejects a schema. The list is empty if it is compatible.
    pub async fn check_compatibility(
        &self,
        subject: &str,
        schema: &RegisteredSchema,
    ) -> Result<Vec<String>, RegistryError> {
        let path = format!(
            "/compatibility/subjects/{}/versions?verbose=true",
            path_segment(subject)?
        );
        let response = self.request(Method::POST, &path, Some(&schema.to_request()?)).await?;
        if response["is_compatible"] == true {
            return Ok(Vec::new());
        }
        let messages = response["messages"].as_array().into_iter().flatten();
        let mut reasons: Vec<String> = messages.filter_map(Value::as_str).map(str::to_owned).collect();
        if reasons.is_empty() {
            reasons.push("The registry did not confirm the compatibility, and reported no reason.".to_owned());
        }
        Ok(reasons)
    }

    pub async fn set_compatibility_level(&self, subject: &str, level: &str) -> Result<(), RegistryError> {
        let path = format!("/config/{}", path_segment(subject)?);
        self.request(Method::PUT, &path, Some(&json!({"compatibility": level})))
            .await?;
        Ok(())
    }

    /// Deletes one version or the whole subject, and returns the version numbers. A permanent deletion needs a soft one first.
    pub async fn delete(
        &self,
        subject: &str,
        version: Option<i32>,
        is_permanent: bool,
    ) -> Result<Vec<i32>, RegistryError> {
        let suffix = version.map(|number| format!("/versions/{number}")).unwrap_or_default();
        let path = format!("/subjects/{}{suffix}?permanent={is_permanent}", path_segment(subject)?);
        let response = self.transport.send(Method::DELETE, &path, Bytes::new()).await?;
        match version {
            Some(_) => Ok(vec![parse(&response, "a version")?]),
            None => parse(&response, "a list of versions"),
        }
    }

    async fn post_schema(&self, path: &str, schema: &RegisteredSchema) -> Result<i32, RegistryError> {
        let response = self.request(Method::POST, path, Some(&schema.to_request()?)).await?;
        require_id(response["id"].as_i64().and_then(|id| id.try_into().ok()))
    }

    async fn get<T: DeserializeOwned>(&self, path: &str, expected: &str) -> Result<T, RegistryError> {
        parse(&self.transport.send(Method::GET, path, Bytes::new()).await?, expected)
    }
}

impl RegisteredSchema {
    pub fn parsed_type(&self) -> Result<SchemaType, RegistryError> {
        let name = self.schema_type.as_deref().unwrap_or("AVRO");
        SchemaType::from_name(name)
            .ok_or_else(|| RegistryError::invalid(format!("the schema type {name} is not supported")))
    }

    /// Returns the references. An unqualified subject receives the context of this schema.
    pub fn qualified_references(&self) -> Vec<Reference> {
        let (context, _) = split_context(self.subject.as_deref().unwrap_or_default());
        let mut references = self.references.clone().unwrap_or_default();
        for reference in &mut references {
            if split_context(&reference.subject).0.is_empty() {
                reference.subject.insert_str(0, context);
            }
        }
        references
    }

    fn to_request(&self) -> Result<Value, RegistryError> {
        let mut body = json!({"schema": self.schema, "schemaType": self.parsed_type()?.name()});
        if let Some(references) = &self.references {
            body["references"] = json!(references);
        }
        Ok(body)
    }
}

pub(crate) fn require_id(id: Option<i32>) -> Result<i32, RegistryError> {
    id.ok_or_else(|| RegistryError::new(ErrorKind::Rejected, "the registry's response has no schema ID"))
}

/// Encodes a subject for a path. An empty segment, `.` and `..` would select another route.
fn path_segment(subject: &str) -> Result<String, RegistryError> {
    if matches!(subject, "" | "." | "..") {
        return Err(RegistryError::invalid(format!("the subject “{subject}” is invalid")));
    }
    Ok(encode_subject(subject))
}

fn parse<T: DeserializeOwned>(body: &[u8], expected: &str) -> Result<T, RegistryError> {
    let invalid = |error| {
        RegistryError::new(
            ErrorKind::Rejected,
            format!("the registry's response is not {expected} ({error})"),
        )
    };
    serde_json::from_slice(body).map_err(invalid)
}

/// The maximum number of contexts that are searched for the versions of a GUID, with one request each.
const CONTEXTS_MAX: usize = 1000;
