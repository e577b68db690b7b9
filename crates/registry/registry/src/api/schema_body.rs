//! A schema in a response. Each route includes its own selection of fields.

use std::borrow::Cow;
use std::sync::Arc;

use klamm_schema::SchemaType;
use serde::Serialize;
use serde_json::Value;

use super::{Call, Reply};
use crate::content::{Content, Metadata, Reference};
use crate::error::ApiResult;
use crate::request::View;
use crate::source::SchemaSource;
use crate::state::Entry;

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct SchemaBody<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) subject: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) id: Option<i32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) version: Option<i32>,
    guid: String,
    schema_type: SchemaType,
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    references: &'a [Reference],
    #[serde(skip_serializing_if = "Option::is_none")]
    metadata: Option<&'a Metadata>,
    #[serde(skip_serializing_if = "Option::is_none")]
    rule_set: Option<&'a Value>,
    schema: Cow<'a, str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) max_id: Option<i32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) ts: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) deleted: Option<bool>,
    #[serde(skip)]
    origin: (&'a str, &'a Arc<Content>),
}

impl<'a> SchemaBody<'a> {
    /// Returns the fields of the response to a registration.
    pub(super) fn registered(subject: &'a str, version: i32, id: i32, content: &'a Arc<Content>) -> Self {
        Self {
            subject: None,
            id: Some(id),
            version: Some(version),
            guid: content.guid().to_string(),
            schema_type: content.schema_type,
            references: content.references(),
            metadata: content.metadata(),
            rule_set: content.rule_set(),
            schema: Cow::Borrowed(&content.text),
            max_id: None,
            ts: None,
            deleted: None,
            origin: (subject, content),
        }
    }

    /// Returns all fields of a stored version.
    pub(super) fn stored(entry: Entry<'a>) -> Self {
        Self {
            subject: Some(entry.subject),
            ts: Some(entry.timestamp_ms),
            deleted: Some(!entry.is_live()),
            ..Self::registered(entry.subject, entry.number, entry.id.number, &entry.version.content)
        }
    }

    /// Encodes the response, with the text in the requested `format`.
    pub(super) fn reply(mut self, call: &Call<'_>, view: View) -> Reply {
        if let Some(text) = self.format_text(call)? {
            self.schema = Cow::Owned(text);
        }
        match view {
            View::Object => {
                // Escaping enlarges a typical schema by a quarter. A growing buffer would be copied several times.
                let mut bytes = Vec::with_capacity(self.schema.len() * 4 / 3 + OTHER_FIELDS_BYTES);
                serde_json::to_writer(&mut bytes, &self).expect("all maps of the registry have string keys");
                Ok(bytes)
            }
            View::Text => Ok(self.schema.into_owned().into_bytes()),
        }
    }

    fn format_text(&self, call: &Call<'_>) -> ApiResult<Option<String>> {
        let format = match self.schema_type {
            SchemaType::Avro => "resolved",
            SchemaType::Protobuf => "serialized",
            SchemaType::Json => return Ok(None),
        };
        if !call
            .query
            .format()
            .is_some_and(|requested| requested.eq_ignore_ascii_case(format))
        {
            return Ok(None);
        }
        let (subject, content) = self.origin;
        Ok(SchemaSource::collect(call.state, subject, content)?
            .parse()?
            .formatted_text(format)?)
    }
}

/// The typical size of a response without its schema text.
const OTHER_FIELDS_BYTES: usize = 256;
