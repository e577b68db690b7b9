//! The routes under `/schemas`. A client may read an ID or GUID if it may read any version that has it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;

use klamm_schema::{Guid, SchemaId};
use serde_json::json;

use super::permissions::can_read_version;
use super::schema_body::SchemaBody;
use super::{Call, Reply, reply};
use crate::error::{ApiError, ApiResult, code};
use crate::request::View;
use crate::state::Entry;
use crate::subject::{DEFAULT_CONTEXT, context_of, qualify_subject};

pub(super) fn list(call: &Call<'_>) -> Reply {
    let prefix = call.query.subject_prefix("");
    let is_latest_only = call.query.flag("latestOnly");
    let subjects = call
        .state
        .subjects_with_prefix(&prefix)
        .filter(|subject| call.can_see(subject));
    let entries = subjects.flat_map(|subject| {
        let mut versions = call
            .state
            .versions(subject)
            .filter(|entry| call.query.selects(entry.is_live()));
        let latest = versions.next_back();
        versions.take_while(move |_| !is_latest_only).chain(latest)
    });
    let page = call.query.page(entries.filter(|entry| call.state.owns_id(entry)))?;
    reply(page.into_iter().map(SchemaBody::stored).collect::<Vec<_>>())
}

pub(super) fn get_by_id(call: &Call<'_>, number: i32, view: View) -> Reply {
    let entry = find_by_id(call, number)?;
    let mut body = SchemaBody::stored(entry);
    body.id = None;
    body.max_id = call
        .query
        .flag("fetchMaxId")
        .then(|| call.state.ids.highest(context_of(entry.subject)));
    body.reply(call, view)
}

pub(super) fn list_subjects(call: &Call<'_>, number: i32) -> Reply {
    let subjects: BTreeSet<_> = find_uses(call, number)?
        .into_iter()
        .map(|(subject, _)| subject)
        .collect();
    reply(call.query.page(subjects)?)
}

pub(super) fn list_versions(call: &Call<'_>, number: i32) -> Reply {
    let uses = find_uses(call, number)?.into_iter();
    reply(
        call.query
            .page(uses.map(|(subject, version)| json!({"subject": subject, "version": version})))?,
    )
}

pub(super) fn get_by_guid(call: &Call<'_>, text: &str) -> Reply {
    let guid = Guid::parse(text).ok_or_else(|| not_found(text))?;
    let Some(entry) = choose(call, call.state.with_guid(guid))? else {
        call.state.unreadable.check_schemas_known()?;
        return Err(not_found(text));
    };
    let mut body = SchemaBody::stored(entry);
    body.subject = None;
    body.version = None;
    body.id = None;
    body.reply(call, View::Object)
}

/// Lists the highest ID of a GUID in each context. A deleted ID has no subject, so only an administrator sees it.
pub(super) fn list_ids(call: &Call<'_>, text: &str) -> Reply {
    let state = call.state;
    let guid = Guid::parse(text).ok_or_else(|| not_found(text))?;
    let deleted = state.ids.with_guid(guid).filter(|id| {
        state.ids.pinned(*id).is_some_and(|(pinned, _)| pinned == guid)
            && state.has_context(state.ids.context(*id))
            && call.access.can_administer()
    });
    let stored = state
        .with_guid(guid)
        .filter(|entry| state.owns_id(entry) && call.can_see(entry.subject));
    let mut ids = BTreeMap::new();
    for id in deleted.chain(stored.map(|entry| entry.id)) {
        ids.insert(state.ids.context(id), id.number);
    }
    reply(
        call.query.page(
            ids.into_iter()
                .map(|(context, id)| json!({"context": context, "id": id})),
        )?,
    )
}

/// Returns whether a lookup searches all contexts, because its subject is unqualified and lacks the ID in the default one.
pub(super) fn searches_contexts(call: &Call<'_>, number: i32) -> bool {
    let parameter = call.query.get("subject").unwrap_or_default();
    let subject = call.query.qualify(parameter);
    let subject = call.state.resolve_alias(&subject);
    let is_unqualified =
        call.query.context.is_none() && !parameter.starts_with(":.") && context_of(&subject) == DEFAULT_CONTEXT;
    is_unqualified && !subject.is_empty() && call.state.find_in_subject(&subject, SchemaId::Number(number)).is_none()
}

/// Finds a readable version with this ID, preferably in the subject that the `subject` parameter names.
fn find_by_id<'a>(call: &Call<'a>, number: i32) -> ApiResult<Entry<'a>> {
    let state = call.state;
    let parameter = call.query.get("subject").unwrap_or_default();
    let subject = call.query.qualify(parameter);
    let subject = state.resolve_alias(&subject);
    let find_in = |subject: &str| state.find_in_subject(subject, SchemaId::Number(number));
    let mut named = find_in(&subject);
    if named.is_none() && searches_contexts(call, number) {
        named = state
            .ids
            .contexts()
            .find_map(|context| find_in(&qualify_subject(context, &subject)));
    }
    if let Some(entry) = named.filter(|entry| call.can_see(entry.subject)) {
        return Ok(entry);
    }
    // Permissions do not affect the choice of context, because the ID means another schema in each one.
    let id = named
        .map(|entry| entry.id)
        .or_else(|| state.ids.find(context_of(&subject), number));
    let entries = id.into_iter().flat_map(|id| state.with_id(id).rev());
    if let Some(entry) = choose(call, entries.filter(|entry| state.owns_id(entry)))? {
        return Ok(entry);
    }
    state.unreadable.check_ids_known()?;
    if id.is_some_and(|id| state.ids.is_marked(id)) {
        state.unreadable.check_schemas_known()?;
    }
    Err(not_found(number))
}

fn find_uses<'a>(call: &Call<'a>, number: i32) -> ApiResult<BTreeSet<(&'a str, i32)>> {
    let entries = call.state.with_id(find_by_id(call, number)?.id);
    let entries = entries.filter(|entry| {
        call.query.selects(entry.is_live()) && call.state.owns_id(entry) && call.can_see(entry.subject)
    });
    Ok(entries.map(|entry| (entry.subject, entry.number)).collect())
}

/// Chooses the readable version that represents a schema: a live one among the first few, or else the first.
fn choose<'a>(call: &Call<'a>, entries: impl Iterator<Item = Entry<'a>>) -> ApiResult<Option<Entry<'a>>> {
    let mut entries = entries.peekable();
    if entries.peek().is_none() {
        return Ok(None);
    }
    let first = entries.find(|entry| can_read_version(call, *entry));
    let first = first.ok_or_else(|| ApiError::denied("read any subject of this schema"))?;
    if first.is_live() {
        return Ok(Some(first));
    }
    let live = entries
        .take(LIVE_SEARCH_MAX)
        .find(|entry| entry.is_live() && call.can_see(entry.subject));
    Ok(live.or(Some(first)))
}

fn not_found(id: impl Display) -> ApiError {
    ApiError::new(code::SCHEMA_NOT_FOUND, format!("Schema {id} not found"))
}

/// Limits the search for a live version, because thousands of deleted subjects can share one schema.
const LIVE_SEARCH_MAX: usize = 100;
