//! The routes under `/config` and `/mode`. A subject inherits from its context, and a context from `:.__GLOBAL:`.

use serde_json::json;

use super::deletion::check_unreferenced;
use super::permissions::{self, Permission};
use super::{Call, Reply, reply};
use crate::batch::Batch;
use crate::error::{ApiError, ApiResult, code};
use crate::record::{Key, encode_scoped};
use crate::settings::{Config, Mode};
use crate::subject::{GLOBAL_SCOPE, check_scope, context_of, is_context_scope, qualify_subject};

/// Authorizes access to the settings of a scope. Every client may read those of a context, which its subjects inherit.
pub(super) fn authorize(call: &Call<'_>, scope: &str, is_write: bool) -> ApiResult<()> {
    match (is_context_scope(scope), is_write) {
        (true, true) => authorize_context_change(call),
        (true, false) => Ok(()),
        (false, true) => permissions::authorize(call, Permission::Configure, scope),
        (false, false) if call.can_see(scope) || permissions::allows(call, Permission::Configure, scope) => Ok(()),
        (false, false) => permissions::authorize(call, Permission::Read, scope),
    }
}

pub(super) fn get_config(call: &Call<'_>, scope: &str) -> Reply {
    let config = if call.query.flag("defaultToGlobal") {
        Some(call.effective_config(scope))
    } else {
        own_config(call, scope)
    };
    let message = || format!("Subject '{scope}' does not have subject-level compatibility configured");
    reply(config.ok_or_else(|| ApiError::new(code::CONFIG_NOT_FOUND, message()))?)
}

pub(super) fn update_config(call: &Call<'_>, scope: &str, update: &Config, batch: &mut Batch<'_>) -> Reply {
    check_scope(scope)?;
    if let Some(alias) = update.alias.as_ref().filter(|alias| !alias.is_empty()) {
        permissions::authorize(call, Permission::Read, &qualify_subject(context_of(scope), alias))?;
    }
    call.check_writable(scope)?;
    let merged = update
        .clone()
        .or(call.state.configs.get(scope).unwrap_or(&Config::default()));
    batch.put(&Key::Config(scope.to_owned()), encode_scoped(scope, json!(merged)));
    batch.check_size()?;
    reply(merged.to_update())
}

pub(super) fn delete_config(call: &Call<'_>, scope: &str, batch: &mut Batch<'_>) -> Reply {
    let config = own_config(call, scope).ok_or_else(|| ApiError::subject_not_found(scope))?;
    call.check_writable(scope)?;
    batch.delete(&Key::Config(scope.to_owned()));
    reply(config)
}

pub(super) fn get_mode(call: &Call<'_>, scope: &str) -> Reply {
    let mode = if call.query.flag("defaultToGlobal") {
        Some(call.state.effective_mode(scope))
    } else {
        own_mode(call, scope)
    };
    let message = || format!("Subject '{scope}' does not have subject-level mode configured");
    reply(json!({"mode": mode.ok_or_else(|| ApiError::new(code::MODE_NOT_FOUND, message()))?}))
}

pub(super) fn update_mode(call: &Call<'_>, scope: &str, mode: Mode, batch: &mut Batch<'_>) -> Reply {
    check_scope(scope)?;
    authorize_override(call, scope)?;
    if mode == Mode::Import {
        // An imported ID affects the whole context: a high one uses up all IDs below it.
        call.authorize_administration()?;
        if !call.query.flag("force") && call.state.effective_mode(scope) != Mode::Import {
            clear_scope(call, scope, batch)?;
        }
    }
    batch.put(
        &Key::Mode(scope.to_owned()),
        encode_scoped(scope, json!({"mode": mode})),
    );
    reply(json!({"mode": mode}))
}

pub(super) fn delete_mode(call: &Call<'_>, scope: &str, batch: &mut Batch<'_>) -> Reply {
    authorize_override(call, scope)?;
    let mode = own_mode(call, scope).ok_or_else(|| ApiError::subject_not_found(scope))?;
    batch.delete(&Key::Mode(scope.to_owned()));
    reply(json!({"mode": mode}))
}

/// Keeps a subject's owner from bypassing the mode that an administrator set for its context.
fn authorize_override(call: &Call<'_>, scope: &str) -> ApiResult<()> {
    if call.state.effective_mode(&qualify_subject(context_of(scope), "")) == Mode::ReadWrite {
        return Ok(());
    }
    authorize_context_change(call)
}

fn authorize_context_change(call: &Call<'_>) -> ApiResult<()> {
    if !call.access.can_configure_contexts() {
        return Err(ApiError::denied(
            "change or override the settings of a context, which needs AlterConfigs on the cluster",
        ));
    }
    Ok(())
}

/// Checks that a scope has no live versions, and purges its soft-deleted ones.
fn clear_scope(call: &Call<'_>, scope: &str, batch: &mut Batch<'_>) -> ApiResult<()> {
    let state = call.state;
    let has_live_versions = if scope == GLOBAL_SCOPE {
        state.subjects_from("").any(|subject| state.latest(subject).is_some())
    } else {
        state.versions_in_scope(scope).any(|entry| entry.is_live())
    };
    if has_live_versions {
        return Err(ApiError::not_permitted(
            "Cannot import since found existing subjects. Set force=true to import alongside them",
        ));
    }
    let entries: Vec<_> = state.versions_in_scope(scope).collect();
    entries
        .iter()
        .try_for_each(|entry| permissions::authorize(call, Permission::Delete, entry.subject))?;
    check_unreferenced(state, &entries)?;
    batch.purge(&entries);
    batch.put(&Key::ClearSubject(scope.to_owned()), encode_scoped(scope, json!({})));
    Ok(())
}

/// Returns the config that the scope itself has. Clients require a level, so a missing one is filled in.
fn own_config(call: &Call<'_>, scope: &str) -> Option<Config> {
    let (mut config, level) = match call.state.configs.get(scope) {
        Some(config) => (config.clone(), call.effective_config(scope).level()),
        None => has_defaults(scope).then(|| (Config::default(), call.default_level))?,
    };
    config.compatibility_level = Some(level);
    Some(config)
}

fn own_mode(call: &Call<'_>, scope: &str) -> Option<Mode> {
    call.state
        .modes
        .get(scope)
        .copied()
        .or_else(|| has_defaults(scope).then(Mode::default))
}

fn has_defaults(scope: &str) -> bool {
    scope.is_empty() || scope == GLOBAL_SCOPE
}
