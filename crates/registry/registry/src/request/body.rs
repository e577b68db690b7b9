//! The bodies of requests. Confluent's routes ignore unknown and null fields. A known field is never ignored: it is
//! applied, stored or rejected.

use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::{Map, Value};

use super::{HttpRequest, REQUEST_BYTES_MAX};
use crate::content::{Metadata, Reference, coerce_integer, null_as_default};
use crate::error::{ApiError, ApiResult, code};
use crate::record::{ReservedId, decode_json};
use crate::response::check_content_type;
use crate::rule_set;
use crate::settings::{Config, Mode};

/// The body of a registration, a lookup or a compatibility test.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct SchemaRequest {
    pub(crate) schema: Option<String>,
    pub(crate) schema_type: Option<String>,
    #[serde(deserialize_with = "null_as_default")]
    pub(crate) references: Vec<Reference>,
    pub(crate) metadata: Option<Metadata>,
    pub(crate) rule_set: Option<Box<Value>>,
    #[serde(deserialize_with = "coerce_integer")]
    pub(crate) id: Option<i32>,
    #[serde(deserialize_with = "coerce_integer")]
    pub(crate) version: Option<i32>,
    pub(crate) guid: Option<String>,
    schema_tags_to_add: Option<Vec<IgnoredAny>>,
    schema_tags_to_remove: Option<Vec<IgnoredAny>>,
    propagate_schema_tags: Option<bool>,
}

/// The body of `POST /klamm/ids`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub(crate) struct IdUpdate {
    pub(crate) reserve: Vec<ReservedId>,
    pub(crate) release: Vec<ReservedId>,
    pub(crate) acknowledge_unreadable: bool,
}

pub(super) fn parse<T: DeserializeOwned>(http: &HttpRequest<'_>) -> ApiResult<T> {
    check_content_type(http.content_type)?;
    if http.body.len() > REQUEST_BYTES_MAX {
        return Err(ApiError::new(
            code::TOO_LARGE,
            format!("The request exceeds {REQUEST_BYTES_MAX} bytes"),
        ));
    }
    decode_json(http.body)
        .map_err(|reason| ApiError::new(code::BAD_REQUEST, format!("Malformed request body: {reason}")))
}

pub(super) fn parse_schema(http: &HttpRequest<'_>) -> ApiResult<Box<SchemaRequest>> {
    let request: Box<SchemaRequest> = parse(http)?;
    // Tags select the fields that a rule encrypts, so a schema must not be stored without those that were requested.
    let mut edits = request.schema_tags_to_add.iter().chain(&request.schema_tags_to_remove);
    if edits.any(|tags| !tags.is_empty()) || request.propagate_schema_tags == Some(true) {
        return Err(ApiError::invalid_schema(
            "schemaTagsToAdd, schemaTagsToRemove and propagateSchemaTags are not supported. Put the tags in the schema's \
             text or in metadata.tags",
        ));
    }
    Ok(request)
}

pub(super) fn parse_config(http: &HttpRequest<'_>) -> ApiResult<Box<Config>> {
    let mut config: Box<Config> = parse(http)?;
    if let Some(level) = config.other.get("compatibility").filter(|level| !level.is_null()) {
        let message = "Invalid compatibility level. Valid values are NONE, BACKWARD, FORWARD, FULL, BACKWARD_TRANSITIVE, \
                       FORWARD_TRANSITIVE and FULL_TRANSITIVE";
        config.compatibility_level =
            Some(parse_name(level).ok_or_else(|| ApiError::new(code::INVALID_LEVEL, message))?);
    }
    for rules in config.default_rule_set.iter_mut().chain(&mut config.override_rule_set) {
        **rules = rule_set::canonicalize(rules)?;
    }
    for (name, value) in std::mem::take(&mut config.other) {
        if let Some(value) = parse_setting(&name, &value)? {
            config.other.insert(name, value);
        }
    }
    Ok(config)
}

/// Returns the value to store for a setting of [`Config::other`], or `None` if the setting is unknown or null. A value of the
/// wrong type would make the record unreadable for Confluent's registry.
fn parse_setting(name: &str, value: &Value) -> ApiResult<Option<Value>> {
    let text = value.as_str();
    let (parsed, expected) = match name {
        _ if value.is_null() => return Ok(None),
        "validateFields" | "validateNewSchemas" | "validateRules" => {
            let flag = value.as_bool().or_else(|| text?.to_ascii_lowercase().parse().ok());
            (flag.map(Value::Bool), "true or false")
        }
        "compatibilityPolicy" => {
            let policy = text.map(str::to_ascii_uppercase);
            let policy = policy.filter(|policy| ["STRICT", "LENIENT"].contains(&policy.as_str()));
            (policy.map(Value::String), "STRICT or LENIENT")
        }
        "aliasForDeks" => (text.map(Value::from), "a string"),
        _ => return Ok(None),
    };
    let invalid = || {
        ApiError::new(
            code::BAD_REQUEST,
            format!("Malformed request body: {name} must be {expected}"),
        )
    };
    parsed.map(Some).ok_or_else(invalid)
}

pub(super) fn parse_mode(http: &HttpRequest<'_>) -> ApiResult<Mode> {
    let fields: Map<String, Value> = parse(http)?;
    let message = "Invalid mode. Valid values are READWRITE, READONLY, READONLY_OVERRIDE and IMPORT";
    fields
        .get("mode")
        .and_then(parse_name)
        .ok_or_else(|| ApiError::new(code::INVALID_MODE, message))
}

fn parse_name<T: DeserializeOwned>(name: &Value) -> Option<T> {
    T::deserialize(Value::from(name.as_str()?.to_ascii_uppercase())).ok()
}
