//! Klamm's own routes for administrators: the complete export, and the reservation of IDs.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::json;

use super::{Call, Reply, reply};
use crate::batch::Batch;
use crate::error::{ApiError, code};
use crate::record::{Key, ReservedId, encode_json};
use crate::request::IdUpdate;
use crate::settings::{Config, Level};
use crate::subject::{check_scope, is_context_scope, parse_context, qualify_subject};

/// Returns the settings and reserved IDs or, given `subject` and `version`, the next page of versions after that one.
///
/// Confluent's routes cannot list aliases or deleted IDs, and silently omit subjects that the client may not read. This one
/// fails rather than omit anything. Pages belong together if they have the same `revision`.
pub(super) fn export(call: &Call<'_>) -> Reply {
    let state = call.state;
    call.authorize_administration()?;
    state.unreadable.check_schemas_known()?;
    let denied = || ApiError::denied("read all subjects");
    let Some(first) = call.query.get("subject") else {
        let mut scopes = state.configs.keys().chain(state.modes.keys());
        if !scopes.all(|scope| is_context_scope(scope) || call.can_see(scope)) {
            return Err(denied());
        }
        let unused = state.ids.marked().filter(|id| !state.ids.is_used(*id));
        let mut reserved: Vec<_> = unused.filter_map(|id| state.ids.marker(id)).collect();
        reserved.sort_by(|a, b| (&a.context, a.id).cmp(&(&b.context, b.id)));
        return reply(
            json!({"revision": state.revision, "configs": export_configs(call), "modes": state.modes, "reservedIds": reserved}),
        );
    };
    let cursor = (first, call.query.number("version")?);
    let entries = state.subjects_from(first).flat_map(|subject| state.versions(subject));
    let mut versions = Vec::new();
    let mut bytes = 0;
    for entry in entries.skip_while(|entry| (entry.subject, Some(entry.number)) <= cursor) {
        if !call.can_see(entry.subject) {
            return Err(denied());
        }
        call.check_owns_id(entry)?;
        let value = entry.to_value();
        bytes += encode_json(&value).len();
        versions.push(value);
        if bytes >= PAGE_BYTES {
            break;
        }
    }
    reply(json!({"revision": state.revision, "versions": versions}))
}

/// Returns the stored configs. A level from the node's properties is added to each context that uses it, so that an import keeps it.
fn export_configs(call: &Call<'_>) -> BTreeMap<String, Config> {
    let mut configs = call.state.configs.clone();
    for context in call
        .state
        .ids
        .contexts()
        .filter(|context| call.state.has_context(context))
    {
        let scope = qualify_subject(context, "");
        if call.default_level != Level::default() && call.state.effective_config(&scope).compatibility_level.is_none() {
            configs.entry(scope.into_owned()).or_default().compatibility_level = Some(call.default_level);
        }
    }
    configs
}

pub(super) fn update_ids(call: &Call<'_>, update: &IdUpdate, batch: &mut Batch<'_>) -> Reply {
    let ids = &call.state.ids;
    call.authorize_administration()?;
    let mut reserved = BTreeSet::new();
    for marker in &update.reserve {
        let context = parse_context(&marker.context)?;
        check_scope(&context)?;
        if marker.id < 0 || marker.guid.is_some() != marker.fingerprint().is_some() {
            return Err(ApiError::new(
                code::BAD_REQUEST,
                "A reserved ID is negative or has a malformed GUID",
            ));
        }
        let is_known = ids
            .find(&context, marker.id)
            .is_some_and(|id| ids.is_used(id) || ids.is_marked(id));
        if !is_known && reserved.insert((context.clone(), marker.id)) {
            batch.put_marker(&ReservedId::new(&context, marker.id, marker.fingerprint()));
        }
    }
    let mut released = BTreeSet::new();
    for marker in &update.release {
        // The marker of an ID that still has its schema stays, because it decides conflicts.
        let id = ids.find(&parse_context(&marker.context)?, marker.id);
        released.extend(id.filter(|id| ids.is_marked(*id) && call.state.owner(*id).is_none()));
    }
    for id in &released {
        batch.delete(&Key::IdMarker(ids.context(*id).to_owned(), id.number));
    }
    if update.acknowledge_unreadable {
        batch.put(&Key::Acknowledgement, b"{}".to_vec());
    }
    reply(json!({"reserved": reserved.len(), "released": released.len()}))
}

/// The size at which a page of an export ends.
const PAGE_BYTES: usize = 4 << 20;
