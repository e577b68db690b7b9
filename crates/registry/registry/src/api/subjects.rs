//! The routes that read subjects and their versions.

use std::collections::BTreeSet;

use serde_json::Value;

use super::candidate::Candidate;
use super::schema_body::SchemaBody;
use super::{Call, Reply, reply};
use crate::error::{ApiError, code};
use crate::request::{SchemaRequest, Selector, View};
use crate::subject::ALL_CONTEXTS;

pub(super) fn list(call: &Call<'_>) -> Reply {
    let prefix = call.query.subject_prefix(ALL_CONTEXTS);
    let is_listed = |subject: &&str| call.query.selects(call.state.latest(subject).is_some()) && call.can_see(subject);
    reply(
        call.query
            .page(call.state.subjects_with_prefix(&prefix).filter(is_listed))?,
    )
}

pub(super) fn list_versions(call: &Call<'_>, subject: &str) -> Reply {
    call.find_latest(subject, call.query.selects(false))?;
    let versions = call
        .state
        .versions(subject)
        .filter(|entry| call.query.selects(entry.is_live()));
    reply(call.query.page(versions.map(|entry| entry.number))?)
}

pub(super) fn get_version(call: &Call<'_>, subject: &str, selector: Selector, view: View) -> Reply {
    let entry = call.find_version(subject, selector, call.query.flag("deleted"))?;
    if matches!(view, View::Object) {
        call.check_owns_id(entry)?;
    }
    SchemaBody::stored(entry).reply(call, view)
}

pub(super) fn list_referrers(call: &Call<'_>, subject: &str, selector: Selector) -> Reply {
    let referrers = call.state.referrers(call.find_version(subject, selector, true)?);
    let referrers = referrers.filter(|entry| entry.is_live() && call.can_see(entry.subject));
    reply(
        call.query
            .page(referrers.map(|entry| entry.id.number).collect::<BTreeSet<_>>())?,
    )
}

pub(super) fn find_by_metadata(call: &Call<'_>, subject: &str) -> Reply {
    call.find_latest(subject, call.query.flag("deleted"))?;
    let wanted: Vec<_> = call.query.all("key").zip(call.query.all("value")).collect();
    let entry = call.state.versions(subject).rfind(|entry| {
        call.query.selects(entry.is_live())
            && wanted
                .iter()
                .all(|(key, value)| entry.content.property(key) == Some(value))
    });
    let entry = entry.ok_or_else(schema_not_found)?;
    call.check_owns_id(entry)?;
    SchemaBody::stored(entry).reply(call, View::Object)
}

pub(super) fn look_up(call: &Call<'_>, subject: &str, request: &SchemaRequest) -> Reply {
    let includes_deleted = call.query.flag("deleted");
    call.find_latest(subject, includes_deleted)?;
    // Only a registration treats a missing schema as the latest one.
    if request.schema.as_ref().is_none_or(|text| text.trim().is_empty()) {
        return Err(schema_not_found());
    }
    let candidate = Candidate::new(call, subject, request)?;
    let entry = candidate.find_version(&|version| includes_deleted || version.is_live())?;
    let mut body = SchemaBody::stored(entry.ok_or_else(schema_not_found)?);
    body.ts = None;
    body.deleted = None;
    body.reply(call, View::Object)
}

/// Lists the associations that Confluent's registry stored, so that serializers keep choosing the same subjects.
pub(super) fn list_associations(call: &Call<'_>, namespace: &str, resource: &str) -> Reply {
    let stored = call.state.associations.range((resource.to_owned(), Vec::new())..);
    let stored = stored
        .take_while(|((name, _), _)| name == resource)
        .map(|(_, association)| association);
    let is_listed = |association: &&Value| {
        let field = |name| association.get(name).and_then(Value::as_str).unwrap_or_default();
        let matches = |name| call.query.get(name).is_none() || call.query.all(name).any(|value| value == field(name));
        (namespace == "-" || namespace == field("resourceNamespace"))
            && ["resourceType", "associationType", "lifecycle"]
                .into_iter()
                .all(matches)
            && call.can_see(field("subject"))
    };
    reply(call.query.page(stored.filter(is_listed))?)
}

fn schema_not_found() -> ApiError {
    ApiError::new(code::SCHEMA_NOT_FOUND, "Schema not found")
}
