//! The routes under `/contexts`. The first registration in a context creates it.

use std::collections::BTreeSet;

use super::{Call, Reply, reply};
use crate::batch::Batch;
use crate::error::{ApiError, code};
use crate::record::Key;
use crate::subject::{DEFAULT_CONTEXT, context_of, qualify_subject};

pub(super) fn list(call: &Call<'_>) -> Reply {
    let state = call.state;
    let prefix = call.query.get("contextPrefix").unwrap_or_default();
    let is_visible = |context: &str| {
        context == DEFAULT_CONTEXT
            || call.access.can_administer()
            || state
                .subjects_with_prefix(&qualify_subject(context, ""))
                .any(|subject| call.can_see(subject))
    };
    let declared = state.declared_contexts.iter().map(String::as_str);
    let mut contexts: BTreeSet<_> = declared.chain(state.ids.contexts()).chain([DEFAULT_CONTEXT]).collect();
    contexts.retain(|context| context.starts_with(prefix) && state.has_context(context) && is_visible(context));
    reply(call.query.page(contexts)?)
}

/// Deletes an empty context. Its ID markers remain, so a new context with the same name continues its IDs.
pub(super) fn delete(call: &Call<'_>, scope: &str, batch: &mut Batch<'_>) -> Reply {
    call.authorize_administration()?;
    let context = context_of(scope);
    if call.state.versions_in_scope(scope).next().is_some() {
        let message = format!("The context '{context}' is not empty. Delete its subjects permanently first");
        return Err(ApiError::new(code::CONTEXT_NOT_EMPTY, message));
    }
    if call.state.declared_contexts.contains(context) {
        batch.delete(&Key::Context(context.to_owned()));
    }
    Ok(Vec::new())
}
