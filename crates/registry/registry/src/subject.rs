//! Subject names and contexts.
//!
//! `:.c:s` is subject `s` in context `.c`, and the default context `.` has no prefix. A *scope* is the owner of a config or
//! mode: a subject, or a context written as a subject with an empty name. The scope of `/config` is thus the empty string.

use std::borrow::Cow;

use crate::error::{ApiError, ApiResult, code};

/// Splits a qualified subject into its context, such as `.` or `.eu`, and its name.
pub fn split_subject(subject: &str) -> (&str, &str) {
    split_prefix(subject).unwrap_or((DEFAULT_CONTEXT, subject))
}

/// Returns the canonical form of `subject`, which is in `context` unless it specifies its own.
pub fn qualify_subject<'a>(context: &str, subject: &'a str) -> Cow<'a, str> {
    let (mut context, mut name) = split_prefix(subject).unwrap_or((context, subject));
    // Dropping the prefix `:.:` must not expose another prefix, or one subject would have two canonical forms.
    while context == DEFAULT_CONTEXT {
        let Some(inner) = split_prefix(name) else {
            return Cow::Borrowed(name);
        };
        (context, name) = inner;
    }
    Cow::Owned(format!(":{context}:{name}"))
}

pub(crate) fn context_of(subject: &str) -> &str {
    split_subject(subject).0
}

pub(crate) fn is_context_scope(scope: &str) -> bool {
    split_subject(scope).1.is_empty()
}

/// Converts `c`, `.c` or `:.c:` to `.c`.
pub(crate) fn parse_context(text: &str) -> ApiResult<String> {
    let name = text.trim_matches(':');
    if name.contains(':') {
        return Err(ApiError::new(
            code::INVALID_SUBJECT,
            "A context name cannot contain a colon",
        ));
    }
    Ok(format!(".{}", name.strip_prefix('.').unwrap_or(name)))
}

/// Checks the scope of a new config or mode.
pub(crate) fn check_scope(scope: &str) -> ApiResult<()> {
    if scope.len() > SUBJECT_BYTES_MAX {
        return Err(ApiError::new(
            code::INVALID_SUBJECT,
            format!("A subject cannot exceed {SUBJECT_BYTES_MAX} bytes"),
        ));
    }
    let is_reserved = matches!(split_subject(scope).1, "__GLOBAL" | "__EMPTY")
        || scope.starts_with(ALL_CONTEXTS)
        || (scope.starts_with(GLOBAL_SCOPE) && scope != GLOBAL_SCOPE);
    if is_reserved || scope.contains(char::is_control) {
        return Err(invalid_subject(scope));
    }
    Ok(())
}

/// Checks the subject of a new version.
pub(crate) fn check_subject(subject: &str) -> ApiResult<()> {
    check_scope(subject)?;
    if is_context_scope(subject) {
        return Err(invalid_subject(subject));
    }
    Ok(())
}

fn invalid_subject(subject: &str) -> ApiError {
    ApiError::new(
        code::INVALID_SUBJECT,
        format!("The subject {subject:?} is reserved, is empty or has a control character"),
    )
}

fn split_prefix(subject: &str) -> Option<(&str, &str)> {
    let rest = subject.strip_prefix(':').filter(|rest| rest.starts_with('.'))?;
    Some(rest.split_once(':').unwrap_or((rest, "")))
}

pub(crate) const DEFAULT_CONTEXT: &str = ".";
/// The scope from which every context inherits.
pub(crate) const GLOBAL_SCOPE: &str = ":.__GLOBAL:";
/// The start of a `subjectPrefix` that matches in every context.
pub(crate) const ALL_CONTEXTS: &str = ":*:";
const SUBJECT_BYTES_MAX: usize = 4096;
