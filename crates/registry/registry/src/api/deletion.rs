//! Deletes subjects and versions. A soft delete hides a version but keeps its ID, and must precede a permanent delete.

use std::collections::BTreeSet;

use serde_json::json;

use super::{Call, Reply, reply};
use crate::batch::Batch;
use crate::error::{ApiError, ApiResult, code};
use crate::record::{Key, SchemaValue, encode_scoped};
use crate::request::Selector;
use crate::state::{Entry, RegistryState, Status};
use crate::subject::is_context_scope;

pub(super) fn delete_subject(call: &Call<'_>, subject: &str, batch: &mut Batch<'_>) -> Reply {
    let is_permanent = call.query.flag("permanent");
    let is_live = call.find_latest(subject, true)?.is_live();
    if !is_live && !is_permanent {
        let message = format!("Subject '{subject}' was soft deleted. Set permanent=true to delete permanently");
        return Err(ApiError::new(code::SUBJECT_SOFT_DELETED, message));
    }
    call.check_writable(subject)?;
    if is_live && is_permanent {
        let message = format!("Subject '{subject}' was not deleted first before being permanently deleted");
        return Err(ApiError::new(code::SUBJECT_NOT_SOFT_DELETED, message));
    }
    let entries: Vec<_> = call
        .state
        .versions(subject)
        .filter(|entry| is_permanent || entry.is_live())
        .collect();
    check_unreferenced(call.state, &entries)?;
    if is_permanent {
        batch.purge(&entries);
        delete_settings(call.state, subject, batch);
    } else if let Some(last) = call
        .state
        .versions(subject)
        .rfind(|entry| entry.status != Status::Deleted)
    {
        batch.put(
            &Key::DeleteSubject(subject.to_owned()),
            encode_scoped(subject, json!({"version": last.number})),
        );
    }
    reply(entries.iter().map(|entry| entry.number).collect::<Vec<_>>())
}

pub(super) fn delete_version(call: &Call<'_>, subject: &str, selector: Selector, batch: &mut Batch<'_>) -> Reply {
    let is_permanent = call.query.flag("permanent");
    let entry = call.find_version(
        subject,
        selector,
        is_permanent || matches!(selector, Selector::Number(_)),
    )?;
    let number = entry.number;
    if !entry.is_live() && !is_permanent {
        let message =
            format!("Subject '{subject}' Version {number} was soft deleted. Set permanent=true to delete permanently");
        return Err(ApiError::new(code::VERSION_SOFT_DELETED, message));
    }
    call.check_writable(subject)?;
    if entry.is_live() && is_permanent {
        let message =
            format!("Subject '{subject}' Version {number} was not deleted first before being permanently deleted");
        return Err(ApiError::new(code::VERSION_NOT_SOFT_DELETED, message));
    }
    check_unreferenced(call.state, &[entry])?;
    if is_permanent {
        batch.purge(&[entry]);
        if call.state.versions(subject).nth(1).is_none() {
            delete_settings(call.state, subject, batch);
        }
    } else {
        batch.put_version(&SchemaValue {
            deleted: true,
            ..entry.to_value()
        });
    }
    reply(number)
}

/// Checks that no remaining version needs the ones to delete. A soft-deleted version only prevents a permanent delete.
pub(super) fn check_unreferenced(state: &RegistryState, entries: &[Entry<'_>]) -> ApiResult<()> {
    let deleted: BTreeSet<_> = entries.iter().map(|entry| (entry.subject, entry.number)).collect();
    for entry in entries {
        let mut remaining = state
            .referrers(*entry)
            .filter(|referrer| !deleted.contains(&(referrer.subject, referrer.number)));
        if remaining.any(|referrer| referrer.is_live() || !entry.is_live()) {
            let message = format!(
                "One or more references exist to version {} of subject '{}'",
                entry.number, entry.subject
            );
            return Err(ApiError::new(code::REFERENCED, message));
        }
    }
    Ok(())
}

fn delete_settings(state: &RegistryState, subject: &str, batch: &mut Batch<'_>) {
    // Old registries allowed an empty subject name, but the settings under that name belong to the context.
    if is_context_scope(subject) {
        return;
    }
    if state.modes.contains_key(subject) {
        batch.delete(&Key::Mode(subject.to_owned()));
    }
    if state.configs.contains_key(subject) {
        batch.delete(&Key::Config(subject.to_owned()));
    }
}
