//! The records that replay could not decode, and the IDs that can be salvaged from them.

use std::collections::BTreeMap;

use serde::de::DeserializeOwned;

use crate::error::{ACKNOWLEDGE_REMEDY, ApiError, ApiResult, RESERVE_REMEDY, code};
use crate::record::Key;
use crate::subject::context_of;

/// The offsets of the unreadable records by their key bytes. A readable record with the same key replaces an entry, as it
/// does in compaction.
#[derive(Clone, Debug, Default)]
pub(crate) struct UnreadableRecords {
    all: BTreeMap<Vec<u8>, i64>,
    schemas: BTreeMap<Vec<u8>, i64>,
    unknown_ids: BTreeMap<Vec<u8>, i64>,
}

/// The information that an unreadable record may have contained.
pub(super) enum Loss {
    NoSchema,
    Schema { context: String, id: i32 },
    SchemaWithUnknownId,
}

impl UnreadableRecords {
    pub(super) fn count(&self) -> usize {
        self.all.len()
    }

    pub(crate) fn contains(&self, key: &Key) -> bool {
        self.all.contains_key(&key.encode())
    }

    pub(super) fn hide_schemas(&self) -> bool {
        !self.schemas.is_empty()
    }

    /// Fails if an unreadable record may contain any ID.
    pub(crate) fn check_ids_known(&self) -> ApiResult<()> {
        fail_on_any(&self.unknown_ids, "an unknown ID", RESERVE_REMEDY)
    }

    /// Fails if an unreadable record may contain a schema.
    pub(crate) fn check_schemas_known(&self) -> ApiResult<()> {
        self.check_ids_known()?;
        fail_on_any(&self.schemas, "a schema", ACKNOWLEDGE_REMEDY)
    }

    pub(super) fn insert(&mut self, key: &[u8], offset: i64, loss: &Loss) {
        self.all.insert(key.to_vec(), offset);
        if !matches!(loss, Loss::NoSchema) {
            self.schemas.insert(key.to_vec(), offset);
        }
        if matches!(loss, Loss::SchemaWithUnknownId) {
            self.unknown_ids.insert(key.to_vec(), offset);
        }
    }

    pub(super) fn remove(&mut self, key: &[u8]) {
        self.all.remove(key);
        self.schemas.remove(key);
        self.unknown_ids.remove(key);
    }
}

impl Loss {
    pub(super) fn assess(key: &[u8], value: &[u8]) -> Self {
        if key.is_empty() && value.is_empty() {
            return Self::SchemaWithUnknownId;
        }
        let key_text = String::from_utf8_lossy(key);
        let value = String::from_utf8_lossy(value);
        let id = salvage::<i32>(&value, "id").or_else(|| salvage::<String>(&value, "id")?.parse().ok());
        let subject = match Key::decode(key) {
            Ok((Key::Schema(subject, _), _)) => Some(subject),
            Ok((Key::IdMarker(context, id), _)) => return Self::Schema { context, id },
            Ok(_) => return Self::NoSchema,
            Err(_) => salvage(&key_text, "subject").or_else(|| salvage(&value, "subject")),
        };
        match subject.zip(id) {
            Some((subject, id)) => Self::Schema {
                context: context_of(&subject).to_owned(),
                id,
            },
            None if key_text.contains("\"SCHEMA") || value.contains("\"schema\"") => Self::SchemaWithUnknownId,
            None => Self::NoSchema,
        }
    }
}

/// Finds a field in malformed JSON. Returns `None` if the name occurs twice, or if the value may be truncated.
fn salvage<T: DeserializeOwned>(text: &str, name: &str) -> Option<T> {
    let quoted = format!("\"{name}\"");
    let mut occurrences = text
        .split(&quoted)
        .skip(1)
        .filter_map(|rest| rest.trim_start().strip_prefix(':'));
    let rest = occurrences.next()?;
    let mut values = serde_json::Deserializer::from_str(rest).into_iter();
    let value = values.next()?.ok()?;
    (values.byte_offset() < rest.len() && occurrences.next().is_none()).then_some(value)
}

fn fail_on_any(records: &BTreeMap<Vec<u8>, i64>, loss: &str, remedy: &str) -> ApiResult<()> {
    let Some(offset) = records.values().next() else {
        return Ok(());
    };
    let message = format!("The unreadable record at offset {offset} of the schemas topic may contain {loss}. {remedy}");
    Err(ApiError::new(code::STORE_ERROR, message))
}
