//! The routes of the REST API. Those under `/klamm` are Klamm's own.

use percent_encoding::percent_decode_str;

use super::body::{self, IdUpdate, SchemaRequest};
use super::{HttpRequest, Query};
use crate::error::{ApiError, ApiResult, code};
use crate::settings::{Config, Mode};
use crate::subject::{parse_context, qualify_subject};

#[derive(Clone, Debug)]
pub(crate) enum Operation {
    Root,
    ClusterId(String),
    ServerVersion,
    ListTypes,
    ListSubjects,
    ListSchemas,
    ListContexts,
    /// Deletes the context with this scope.
    DeleteContext(String),
    ListAssociations {
        namespace: String,
        resource: String,
    },
    GetById(i32, View),
    SubjectsOfId(i32),
    VersionsOfId(i32),
    GetByGuid(String),
    IdsOfGuid(String),
    /// An operation on a subject, or on the target of its alias.
    Subject(String, SubjectOperation),
    /// An operation on the config or mode of a scope. Aliases do not apply.
    Settings(String, SettingsOperation),
    Export,
    UpdateIds(IdUpdate),
}

#[derive(Clone, Debug)]
pub(crate) enum SubjectOperation {
    ListVersions,
    GetVersion(Selector, View),
    ListReferrers(Selector),
    FindByMetadata,
    LookUp(Box<SchemaRequest>),
    Register(Box<SchemaRequest>),
    /// Tests against one version, or against those that a registration would be checked against.
    TestCompatibility(Option<Selector>, Box<SchemaRequest>),
    Delete,
    DeleteVersion(Selector),
}

#[derive(Clone, Debug)]
pub(crate) enum SettingsOperation {
    GetConfig,
    UpdateConfig(Box<Config>),
    DeleteConfig,
    GetMode,
    UpdateMode(Mode),
    DeleteMode,
}

/// The version in a path.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Selector {
    Latest,
    Number(i32),
}

/// The form in which a response contains a schema.
#[derive(Clone, Copy, Debug)]
pub(crate) enum View {
    Object,
    Text,
}

pub(super) fn parse(http: &HttpRequest<'_>) -> ApiResult<(Operation, Query)> {
    let (path, query) = http.path_and_query.split_once('?').unwrap_or((http.path_and_query, ""));
    // An empty segment inside the path matches no route, so that an empty variable in a script cannot select another one.
    let segments = path.trim_matches('/').split_terminator('/');
    let decoded: Result<Vec<_>, _> = segments
        .map(|segment| percent_decode_str(segment).decode_utf8())
        .collect();
    let decoded = decoded.map_err(|_| ApiError::new(code::BAD_REQUEST, "The path is not valid UTF-8"))?;
    let segments: Vec<&str> = decoded.iter().map(|segment| &**segment).collect();
    let (context, segments) = match segments.as_slice() {
        segments if segments.contains(&"") => return Err(unknown_route()),
        ["contexts", context, rest @ ..] if !rest.is_empty() => (Some(parse_context(context)?), rest),
        segments => (None, segments),
    };
    let query = Query::parse(context, query)?;
    let method = if http.method == "HEAD" { "GET" } else { http.method };
    if let Some(operation) = route(method, segments, &query, http)? {
        return Ok((operation, query));
    }
    let has_route = |method| !matches!(route(method, segments, &query, &HttpRequest::default()), Ok(None));
    if ["GET", "POST", "DELETE"].into_iter().any(has_route) {
        return Err(ApiError::new(code::WRONG_METHOD, "HTTP 405 Method Not Allowed"));
    }
    Err(unknown_route())
}

fn route(method: &str, path: &[&str], query: &Query, http: &HttpRequest<'_>) -> ApiResult<Option<Operation>> {
    let parse_id = |id: &str| id.parse().map_err(|_| unknown_route());
    Ok(Some(match (method, path) {
        ("GET" | "POST", []) => Operation::Root,
        ("GET", ["v1", "metadata", "id"]) => Operation::ClusterId(String::new()),
        ("GET", ["v1", "metadata", "version"]) => Operation::ServerVersion,
        ("GET", ["schemas"]) => Operation::ListSchemas,
        ("GET", ["schemas", "types"]) => Operation::ListTypes,
        ("GET", ["schemas", "ids", id]) => Operation::GetById(parse_id(id)?, View::Object),
        ("GET", ["schemas", "ids", id, "schema"]) => Operation::GetById(parse_id(id)?, View::Text),
        ("GET", ["schemas", "ids", id, "subjects"]) => Operation::SubjectsOfId(parse_id(id)?),
        ("GET", ["schemas", "ids", id, "versions"]) => Operation::VersionsOfId(parse_id(id)?),
        ("GET", ["schemas", "guids", guid]) => Operation::GetByGuid(guid.to_string()),
        ("GET", ["schemas", "guids", guid, "ids"]) => Operation::IdsOfGuid(guid.to_string()),
        ("GET", ["subjects"]) => Operation::ListSubjects,
        ("GET", ["contexts"]) => Operation::ListContexts,
        ("DELETE", ["contexts", context]) => {
            Operation::DeleteContext(qualify_subject(&parse_context(context)?, "").into())
        }
        ("GET", ["associations", "resources", namespace, resource]) => Operation::ListAssociations {
            namespace: namespace.to_string(),
            resource: resource.to_string(),
        },
        ("GET", ["klamm", "export"]) => Operation::Export,
        ("POST", ["klamm", "ids"]) => Operation::UpdateIds(body::parse(http)?),
        ("POST", ["compatibility", "subjects", subject, "versions", version @ ..]) if version.len() <= 1 => {
            let selector = version.first().copied().map(parse_selector).transpose()?;
            Operation::Subject(
                query.qualify(subject).into(),
                SubjectOperation::TestCompatibility(selector, body::parse_schema(http)?),
            )
        }
        (_, ["subjects", subject, rest @ ..]) => {
            let operation = route_subject(method, rest, http)?;
            return Ok(operation.map(|operation| Operation::Subject(query.qualify(subject).into(), operation)));
        }
        (_, [resource, scope @ ..]) if scope.len() <= 1 => {
            let scope = query.qualify(scope.first().unwrap_or(&""));
            return Ok(
                route_settings(method, resource, http)?.map(|operation| Operation::Settings(scope.into(), operation))
            );
        }
        _ => return Ok(None),
    }))
}

fn route_subject(method: &str, path: &[&str], http: &HttpRequest<'_>) -> ApiResult<Option<SubjectOperation>> {
    Ok(Some(match (method, path) {
        ("POST", []) => SubjectOperation::LookUp(body::parse_schema(http)?),
        ("DELETE", []) => SubjectOperation::Delete,
        ("GET", ["metadata"]) => SubjectOperation::FindByMetadata,
        ("GET", ["versions"]) => SubjectOperation::ListVersions,
        ("POST", ["versions"]) => SubjectOperation::Register(body::parse_schema(http)?),
        ("GET", ["versions", version]) => SubjectOperation::GetVersion(parse_selector(version)?, View::Object),
        ("DELETE", ["versions", version]) => SubjectOperation::DeleteVersion(parse_selector(version)?),
        ("GET", ["versions", version, "schema"]) => SubjectOperation::GetVersion(parse_selector(version)?, View::Text),
        ("GET", ["versions", version, "referencedby"]) => SubjectOperation::ListReferrers(parse_selector(version)?),
        _ => return Ok(None),
    }))
}

fn route_settings(method: &str, resource: &str, http: &HttpRequest<'_>) -> ApiResult<Option<SettingsOperation>> {
    Ok(Some(match (method, resource) {
        ("GET", "config") => SettingsOperation::GetConfig,
        ("PUT", "config") => SettingsOperation::UpdateConfig(body::parse_config(http)?),
        ("DELETE", "config") => SettingsOperation::DeleteConfig,
        ("GET", "mode") => SettingsOperation::GetMode,
        ("PUT", "mode") => SettingsOperation::UpdateMode(body::parse_mode(http)?),
        ("DELETE", "mode") => SettingsOperation::DeleteMode,
        _ => return Ok(None),
    }))
}

fn parse_selector(text: &str) -> ApiResult<Selector> {
    match text.parse() {
        Ok(number @ 1..) => Ok(Selector::Number(number)),
        Ok(-1) => Ok(Selector::Latest),
        _ if text.eq_ignore_ascii_case("latest") => Ok(Selector::Latest),
        _ => {
            let message = format!(
                "The specified version '{text}' is not a valid version id. Use a positive number or \"latest\""
            );
            Err(ApiError::new(code::INVALID_VERSION, message))
        }
    }
}

fn unknown_route() -> ApiError {
    ApiError::new(code::UNKNOWN_ROUTE, "HTTP 404 Not Found")
}
