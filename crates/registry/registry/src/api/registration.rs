//! Registers and imports schemas. No other module assigns IDs or version numbers.

use std::sync::Arc;

use super::candidate::Candidate;
use super::schema_body::SchemaBody;
use super::{Call, Reply, compatibility, permissions};
use crate::batch::Batch;
use crate::content::Content;
use crate::error::{ApiError, ApiResult};
use crate::record::{Key, SchemaValue, encode_context, encode_json};
use crate::request::{SchemaRequest, View};
use crate::source::resolve_reference;
use crate::state::{Entry, IdFloor, RegistryState};
use crate::subject::{DEFAULT_CONTEXT, check_subject, context_of};

struct NewVersion {
    number: i32,
    id: i32,
    content: Arc<Content>,
}

pub(super) fn register(call: &Call<'_>, subject: &str, request: &SchemaRequest, batch: &mut Batch<'_>) -> Reply {
    check_subject(subject)?;
    let candidate = Candidate::new(call, subject, request)?;
    // Some clients send 0 or -1 for an ID that they do not have.
    let id = request.id.filter(|id| *id > 0 || (*id == 0 && candidate.is_import));
    let verbatim = id
        .filter(|_| candidate.is_import)
        .and_then(|_| candidate.to_verbatim_content());
    if verbatim.is_none()
        && let Some(entry) = find_existing(call, &candidate, id)?
    {
        return SchemaBody::registered(subject, entry.number, entry.id.number, &entry.content)
            .reply(call, View::Object);
    }
    call.check_writable(subject)?;
    permissions::authorize_namesake(call, &candidate)?;
    let new = match (id, candidate.is_import) {
        (None, false) => prepare_registration(call, &candidate, batch)?,
        (Some(id), true) => prepare_import(call.state, &candidate, id, verbatim)?,
        (Some(_), false) => {
            return Err(ApiError::not_permitted(format!(
                "Subject {subject} is not in import mode"
            )));
        }
        (None, true) => {
            return Err(ApiError::not_permitted(format!(
                "Subject {subject} is in import mode, which requires an ID"
            )));
        }
    };
    let context = context_of(subject);
    if context != DEFAULT_CONTEXT && !call.state.declared_contexts.contains(context) {
        batch.put(&Key::Context(context.to_owned()), encode_context(context));
    }
    batch.put_version(&SchemaValue::new(subject, new.number, new.id, &new.content));
    batch.check_size()?;
    SchemaBody::registered(subject, new.number, new.id, &new.content).reply(call, View::Object)
}

/// Finds a live version that has the schema, and the ID and number if the request specifies them.
fn find_existing<'a>(call: &Call<'_>, candidate: &Candidate<'a>, id: Option<i32>) -> ApiResult<Option<Entry<'a>>> {
    let number = match candidate.request.version {
        Some(-1) => call.state.latest(candidate.subject).map(|entry| entry.number),
        number => number.filter(|number| *number > 0),
    };
    candidate.find_version(&|version| {
        version.is_live()
            && id.is_none_or(|id| id == version.id.number)
            && number.is_none_or(|number| number == version.number)
    })
}

fn prepare_registration(call: &Call<'_>, candidate: &Candidate<'_>, batch: &mut Batch<'_>) -> ApiResult<NewVersion> {
    let state = call.state;
    let subject = candidate.subject;
    let number = next_version(state, subject)?;
    if candidate
        .request
        .version
        .is_some_and(|requested| requested > 0 && requested != number)
    {
        return Err(ApiError::invalid_schema(format_args!(
            "the next version of subject '{subject}' is {number}"
        )));
    }
    let content = Arc::new(candidate.to_content(number)?);
    for reference in content.references() {
        let target = resolve_reference(state, subject, reference)?;
        if !target.is_live() {
            let reason = format!(
                "the referenced version {} of subject '{}' is deleted",
                target.number, target.subject
            );
            return Err(ApiError::invalid_schema(reason));
        }
    }
    compatibility::check(call, candidate)?;

    // A soft-deleted version with this schema passes its ID on to the new version, which replaces it.
    let predecessor = state
        .versions(subject)
        .rfind(|entry| entry.content == content && state.owns_id(entry));
    let id = match predecessor {
        Some(entry) => entry.id.number,
        None => assign_id(call, context_of(subject), &content, batch)?,
    };
    if let Some(entry) = predecessor.filter(|entry| !entry.is_live() && state.referrers(*entry).next().is_none()) {
        batch.delete(&Key::Schema(subject.to_owned(), entry.number));
    }
    Ok(NewVersion { number, id, content })
}

fn prepare_import(
    state: &RegistryState,
    candidate: &Candidate<'_>,
    id: i32,
    verbatim: Option<Content>,
) -> ApiResult<NewVersion> {
    let subject = candidate.subject;
    let existing = || {
        state
            .versions(subject)
            .rfind(|entry| entry.is_live() && entry.id.number == id)
    };
    let number = candidate
        .request
        .version
        .filter(|number| *number > 0)
        .or_else(|| Some(existing()?.number));
    let number = number.map_or_else(|| next_version(state, subject), Ok)?;
    let content = Arc::new(verbatim.map_or_else(|| candidate.to_content(number), Ok)?);
    check_imported_id(state, context_of(subject), id, &content)?;
    if let Some(entry) = state.version(subject, number).filter(|entry| entry.id.number != id) {
        let message = format!(
            "Version {number} of subject '{subject}' has ID {}. Delete it permanently first",
            entry.id.number
        );
        return Err(ApiError::not_permitted(message));
    }
    Ok(NewVersion { number, id, content })
}

fn check_imported_id(state: &RegistryState, context: &str, number: i32, content: &Content) -> ApiResult<()> {
    match state.ids.find(context, number) {
        Some(id) if state.matches_id(id, content) => Ok(()),
        Some(id) if state.owner(id).is_some() => Err(ApiError::not_permitted(format!(
            "ID {number} belongs to another schema"
        ))),
        Some(id) if state.ids.is_marked(id) => {
            let release = serde_json::json!({"release": [{"context": context, "id": number}]});
            Err(ApiError::not_permitted(format!(
                "ID {number} is reserved, because records may use it for another schema. If none does, POST {release} to /klamm/ids"
            )))
        }
        _ => state.unreadable.check_ids_known(),
    }
}

/// Returns the ID that the content has in another subject of the context, or else a new one.
fn assign_id(call: &Call<'_>, context: &str, content: &Content, batch: &mut Batch<'_>) -> ApiResult<i32> {
    let state = call.state;
    let has_content = |id| {
        state
            .owner(id)
            .is_some_and(|owner| owner.content.is_equivalent(content))
    };
    if let Some(id) = state
        .ids
        .with_guid(content.guid())
        .rfind(|id| state.ids.context(*id) == context && has_content(*id))
    {
        return Ok(id.number);
    }
    state.unreadable.check_ids_known()?;
    let exhausted = || {
        ApiError::not_permitted(format!(
            "Context '{context}' has used the highest possible ID. Use another context"
        ))
    };
    let raised = IdFloor::raise(state, call.mirrors);
    if let Some(floor) = &raised {
        batch.put(&Key::IdFloor, encode_json(floor));
    }
    let floor = raised.as_ref().or(state.id_floor.as_ref()).map_or(0, |floor| floor.id);
    state
        .ids
        .highest(context)
        .max(floor)
        .checked_add(1)
        .ok_or_else(exhausted)
}

/// Returns the number after all stored versions. It skips unreadable records, which a new version would overwrite.
fn next_version(state: &RegistryState, subject: &str) -> ApiResult<i32> {
    let last = state
        .versions(subject)
        .next_back()
        .map_or(0, |entry| entry.number.max(0));
    let next = (last..=i32::MAX)
        .skip(1)
        .find(|number| !state.unreadable.contains(&Key::Schema(subject.to_owned(), *number)));
    next.ok_or_else(|| ApiError::not_permitted(format!("Subject '{subject}' has used the highest possible version")))
}
