//! Applies a subject's compatibility level: selects the earlier versions, and the directions in which to compare them.

use klamm_schema::limits::STEPS_MAX;
use klamm_schema::{Budget, Incompatibility, Schema};
use serde_json::json;

use super::call::PARSED_BYTES_MAX;
use super::candidate::Candidate;
use super::{Call, Reply, reply};
use crate::error::{ApiError, ApiResult, code};
use crate::request::{SchemaRequest, Selector};
use crate::source::SchemaSource;
use crate::state::Entry;

pub(super) fn test(call: &Call<'_>, subject: &str, selector: Option<Selector>, request: &SchemaRequest) -> Reply {
    let only = match selector {
        Some(Selector::Number(number)) => {
            let entry = call.state.version(subject, number).filter(|entry| entry.is_live());
            Some(entry.ok_or_else(|| ApiError::version_not_found(number))?)
        }
        Some(Selector::Latest) => call.state.latest(subject),
        None => None,
    };
    let messages = find_incompatibilities(call, &Candidate::new(call, subject, request)?, subject, only)?;
    if call.query.flag("verbose") {
        return reply(json!({"is_compatible": messages.is_empty(), "messages": messages}));
    }
    reply(json!({"is_compatible": messages.is_empty()}))
}

/// Rejects the registration of an incompatible schema.
pub(super) fn check(call: &Call<'_>, candidate: &Candidate<'_>) -> ApiResult<()> {
    let messages = find_incompatibilities(call, candidate, candidate.subject, None)?;
    if messages.is_empty() {
        return Ok(());
    }
    // Clients and their tests search for the start of this message.
    let message = format!(
        "Schema being registered is incompatible with an earlier schema for subject \"{}\", details: [{}]",
        candidate.subject,
        messages.join("; ")
    );
    Err(ApiError::new(code::INCOMPATIBLE, message))
}

/// Returns whether the compatibility level of another subject accepts the schema.
pub(super) fn is_compatible_with(call: &Call<'_>, candidate: &Candidate<'_>, subject: &str) -> ApiResult<bool> {
    Ok(find_incompatibilities(call, candidate, subject, None)?.is_empty())
}

/// Describes the incompatibilities with the latest version of `subject` that has any.
fn find_incompatibilities(
    call: &Call<'_>,
    candidate: &Candidate<'_>,
    subject: &str,
    only: Option<Entry<'_>>,
) -> ApiResult<Vec<String>> {
    let (new, _) = candidate.parse()?;
    let config = call.effective_config(subject);
    let level = config.level();
    let is_in_group = |entry: &Entry<'_>| {
        config.compatibility_group.as_ref().is_none_or(|name| {
            let value = candidate
                .metadata
                .as_ref()
                .and_then(|metadata| metadata.properties.get(name));
            entry.content.property(name) == value.map(String::as_str)
        })
    };
    let versions = call.state.versions(subject).rev();
    let versions = versions.filter(|entry| entry.is_live() && only.is_none_or(|only| only.number == entry.number));
    let mut budget = Budget::new(REQUEST_STEPS_MAX);
    let mut messages = Vec::new();
    for entry in versions.filter(is_in_group).take(level.depth()) {
        let old = parse_earlier(call, entry)?;
        let number = entry.number;
        if level.is_backward() {
            let found = compare(new, &old, &mut budget)?.into_iter();
            messages.extend(
                found.map(|reason| format!("The new schema cannot read data of version {number} (BACKWARD): {reason}")),
            );
        }
        if level.is_forward() {
            let found = compare(&old, new, &mut budget)?.into_iter();
            messages.extend(
                found.map(|reason| format!("Version {number} cannot read data of the new schema (FORWARD): {reason}")),
            );
        }
        if !messages.is_empty() {
            break;
        }
    }
    Ok(messages)
}

/// Compares one pair of schemas within its own budget, and charges the steps to the budget of the request.
fn compare(reader: &Schema, writer: &Schema, total: &mut Budget) -> ApiResult<Vec<Incompatibility>> {
    let mut budget = Budget::new(STEPS_MAX);
    let found = reader.check_reads(writer, &mut budget)?;
    total.spend(STEPS_MAX - budget.steps_left()).map_err(|_| {
        ApiError::invalid_schema(
            "comparing it with all versions is too complex. Delete old versions, or use a level that is not transitive",
        )
    })?;
    Ok(found)
}

fn parse_earlier(call: &Call<'_>, entry: Entry<'_>) -> ApiResult<Schema> {
    let source = SchemaSource::of(call.state, entry)?;
    if !call.may_parse(&source) {
        let limit = PARSED_BYTES_MAX >> 20;
        let message = format!(
            "The versions to compare exceed {limit} MiB. Delete old versions, or use a level that is not transitive"
        );
        return Err(ApiError::new(code::TOO_LARGE, message));
    }
    source.parse().map_err(|error| {
        let message = format!(
            "Cannot compare with version {}. Delete it, or use the level NONE. {error}",
            entry.number
        );
        ApiError::new(error.code, message)
    })
}

/// Limits a long history of pairs that each nearly exhaust their budget. Ordinary schemas reach [`PARSED_BYTES_MAX`] first.
const REQUEST_STEPS_MAX: usize = 40 * STEPS_MAX;
