//! Applies a client's permissions to the stored subjects and versions.
//!
//! Two rules depend on the state. A version is readable if a readable version references it. A subject `T-name` also has the
//! permissions of `T-value` if its first schema declares the record `name`, as under `TopicRecordNameStrategy`.

use std::collections::BTreeSet;

use super::candidate::Candidate;
use super::{Call, compatibility};
use crate::access::Access;
use crate::error::{ApiError, ApiResult};
use crate::request::SubjectOperation;
use crate::source::SchemaSource;
use crate::state::Entry;
use crate::subject::split_subject;

#[derive(Clone, Copy, Debug)]
pub(super) enum Permission {
    Read,
    Register,
    Delete,
    Configure,
}

impl Permission {
    fn is_granted(self, access: &dyn Access, subject: &str) -> bool {
        match self {
            Self::Read => access.can_read(subject) || access.can_write(subject),
            Self::Register => access.can_write(subject),
            Self::Delete => access.can_delete(subject),
            Self::Configure => access.can_configure(subject),
        }
    }

    /// Returns the part of the subject after its topic, if the client has this permission on that topic.
    fn granted_record_name<'a>(self, access: &dyn Access, subject: &'a str) -> Option<&'a str> {
        let (topic, name) = subject.rsplit_once('-')?;
        let may_be_record = !split_subject(topic).1.is_empty() && !matches!(name, "key" | "value");
        (may_be_record && self.is_granted(access, &format!("{topic}-value"))).then_some(name)
    }
}

pub(super) fn allows(call: &Call<'_>, permission: Permission, subject: &str) -> bool {
    let is_declared = |name: &str| {
        call.state
            .versions(subject)
            .next()
            .is_some_and(|first| declares_record(call, first, name))
    };
    permission.is_granted(call.access, subject)
        || permission
            .granted_record_name(call.access, subject)
            .is_some_and(is_declared)
}

pub(super) fn authorize(call: &Call<'_>, permission: Permission, subject: &str) -> ApiResult<()> {
    // The subject's own permission is checked again, because the audit log reports the last denial.
    if allows(call, permission, subject) || permission.is_granted(call.access, subject) {
        return Ok(());
    }
    let (action, operation) = match permission {
        Permission::Read => ("read", "Read or Write"),
        Permission::Register => ("change", "Write"),
        Permission::Delete => ("delete", "Delete"),
        Permission::Configure => ("configure", "AlterConfigs"),
    };
    Err(ApiError::denied(format_args!(
        "{action} subject '{subject}', which needs {operation} on its topic"
    )))
}

/// Authorizes an operation on a subject. `target` is the subject that its alias names, or else the subject itself.
pub(super) fn authorize_operation(
    call: &Call<'_>,
    subject: &str,
    target: &str,
    operation: &SubjectOperation,
) -> ApiResult<()> {
    let permission = match operation {
        SubjectOperation::Register(_) => Permission::Register,
        SubjectOperation::Delete | SubjectOperation::DeleteVersion(_) => Permission::Delete,
        _ => Permission::Read,
    };
    if target != subject {
        authorize(call, permission, subject)?;
    } else if allows(call, permission, subject)
        || reads_reference(call, subject, operation)
        || names_new_record(call, permission, subject, operation)
    {
        return Ok(());
    }
    authorize(call, permission, target)
}

/// Requires the permission to configure a subject for creating it in another context, if the default context would reject the
/// schema. A lookup by ID and unqualified subject searches all contexts, so the subject's consumers would accept it.
pub(super) fn authorize_namesake(call: &Call<'_>, candidate: &Candidate<'_>) -> ApiResult<()> {
    let state = call.state;
    let subject = candidate.subject;
    let (_, name) = split_subject(subject);
    let original = state.resolve_alias(name);
    let is_new_namesake = name != subject && state.latest(subject).is_none() && state.latest(&original).is_some();
    if !is_new_namesake || state.has_mode_in_context(subject) || allows(call, Permission::Configure, subject) {
        return Ok(());
    }
    let conflict = if state.effective_mode(&original).is_read_only() {
        format!("while '{name}' is read-only")
    } else if !state.has_config_in_context(subject) && !compatibility::is_compatible_with(call, candidate, &original)? {
        format!("with a schema that is incompatible with '{name}'")
    } else {
        return Ok(());
    };
    Err(ApiError::denied(format_args!(
        "create subject '{subject}' {conflict}, which needs AlterConfigs on its topic"
    )))
}

/// Returns whether the client may read the version's subject, or that of a version that references it at any depth.
pub(super) fn can_read_version<'a>(call: &Call<'a>, entry: Entry<'a>) -> bool {
    if call.can_see(entry.subject) {
        return true;
    }
    let mut visited = BTreeSet::new();
    let mut pending = vec![entry];
    while let Some(target) = pending.pop() {
        // Old registries stored -1, for the latest version, in references.
        let is_latest = call
            .state
            .latest(target.subject)
            .is_some_and(|latest| latest.number == target.number);
        let numbers = [target.number].into_iter().chain(is_latest.then_some(-1));
        for referrer in numbers.flat_map(|number| call.state.referrers_of(target.subject, number)) {
            if visited.insert((referrer.subject, referrer.number)) {
                if call.can_see(referrer.subject) {
                    return true;
                }
                pending.push(referrer);
            }
        }
    }
    false
}

/// Returns whether the operation returns only a version that is readable as a reference.
fn reads_reference(call: &Call<'_>, subject: &str, operation: &SubjectOperation) -> bool {
    let includes_deleted = call.query.flag("deleted");
    match operation {
        SubjectOperation::GetVersion(selector, _) => call
            .find_version(subject, *selector, includes_deleted)
            .is_ok_and(|entry| can_read_version(call, entry)),
        SubjectOperation::LookUp(request)
            if call.state.versions(subject).any(|entry| can_read_version(call, entry)) =>
        {
            let candidate = Candidate::new(call, subject, request);
            let found = candidate
                .and_then(|candidate| candidate.find_version(&|version| includes_deleted || version.is_live()));
            matches!(found, Ok(Some(entry)) if can_read_version(call, entry))
        }
        _ => false,
    }
}

/// Returns whether the subject has no version yet, and the request's schema would make it a subject of the client's topic.
fn names_new_record(call: &Call<'_>, permission: Permission, subject: &str, operation: &SubjectOperation) -> bool {
    use SubjectOperation::{LookUp, Register, TestCompatibility};
    let (Register(request) | LookUp(request) | TestCompatibility(_, request)) = operation else {
        return false;
    };
    let is_declared = |name: &str| {
        let names =
            Candidate::new(call, subject, request).and_then(|candidate| Ok(candidate.parse()?.0.record_names()));
        names.is_ok_and(|names| names.iter().any(|declared| declared == name))
    };
    call.state.versions(subject).next().is_none()
        && permission
            .granted_record_name(call.access, subject)
            .is_some_and(is_declared)
}

fn declares_record(call: &Call<'_>, entry: Entry<'_>, name: &str) -> bool {
    let names = entry.content.record_names.get_or_init(|| {
        let schema = SchemaSource::of(call.state, entry).and_then(|source| source.parse());
        schema
            .map(|schema| schema.record_names().into_boxed_slice())
            .unwrap_or_default()
    });
    names.iter().any(|declared| declared == name)
}
