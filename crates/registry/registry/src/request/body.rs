//! The bodies of requests. Confluent's routes ignore unknown and null fields.

use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use super::{HttpRequest, REQUEST_BYTES_MAX};
use crate::content::{Metadata, Reference, coerce_integer, null_as_default};
use crate::error::{ApiError, ApiResult, code};
use crate::record::{ReservedId, decode_json};
use crate::response::check_content_type;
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

pub(super) fn parse_config(http: &HttpRequest<'_>) -> ApiResult<Box<Config>> {
    let mut config: Box<Config> = parse(http)?;
    if let Some(level) = config.other.get("compatibility").filter(|level| !level.is_null()) {
        let message = "Invalid compatibility level. Valid values are NONE, BACKWARD, FORWARD, FULL, BACKWARD_TRANSITIVE, \
                       FORWARD_TRANSITIVE and FULL_TRANSITIVE";
        config.compatibility_level =
            Some(parse_name(level).ok_or_else(|| ApiError::new(code::INVALID_LEVEL, message))?);
    }
    // A value of the wrong type would make the record unreadable for Confluent's registry.
    config.other.retain(|name, value| match name.as_str() {
        "validateFields" | "validateNewSchemas" | "validateRules" => value.is_boolean(),
        "compatibilityPolicy" => matches!(value.as_str(), Some("STRICT" | "LENIENT")),
        _ => false,
    });
    Ok(config)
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
