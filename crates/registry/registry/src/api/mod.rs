//! Decides the response to a request, and the records that carry out its change.

mod call;
mod candidate;
mod compatibility;
mod contexts;
mod deletion;
mod maintenance;
mod permissions;
mod registration;
mod schema_body;
mod schemas;
mod settings;
mod subjects;

use serde::Serialize;
use serde_json::json;

use self::call::Call;
use crate::access::Access;
use crate::batch::Batch;
use crate::error::ApiResult;
use crate::record::{Record, encode_json};
use crate::request::{Operation, Request, SettingsOperation, SubjectOperation};
use crate::response::Response;
use crate::state::RegistryState;

/// The outcome of a request. The caller sends the response once the records are committed directly after the state's last one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Decision {
    pub response: Response,
    /// The records to append in order. Every prefix leaves a valid state, so they may span several batches.
    pub records: Vec<Record>,
    /// Whether a lookup by ID had to search for its context. An outdated state may then return another context's schema.
    pub is_context_inferred: bool,
}

/// The body of a successful response, or an error.
type Reply = ApiResult<Vec<u8>>;

/// Decides a request on behalf of the client with the permissions `access`.
pub fn decide(state: &RegistryState, request: &Request, access: &dyn Access) -> Decision {
    let call = Call::new(state, access, request);
    let mut batch = Batch::new(state);
    let mut records = Vec::new();
    let response = match dispatch(&call, request, &mut batch) {
        Ok(body) => {
            if !batch.records.is_empty() {
                records = state.due_records();
                records.append(&mut batch.records);
            }
            let status = if body.is_empty() { 204 } else { 200 };
            Response {
                status,
                content_type: request.response_type,
                body,
            }
        }
        Err(error) => request.error_response(&error),
    };
    let is_context_inferred =
        matches!(request.operation, Operation::GetById(id, _) if schemas::searches_contexts(&call, id));
    Decision {
        response,
        records,
        is_context_inferred,
    }
}

fn dispatch(call: &Call<'_>, request: &Request, batch: &mut Batch<'_>) -> Reply {
    match &request.operation {
        Operation::Root => reply(json!({})),
        Operation::ClusterId(id) => {
            let clusters = json!({"kafka-cluster": id, "schema-registry-cluster": "schema-registry"});
            reply(json!({"scope": {"path": [], "clusters": clusters}}))
        }
        Operation::ServerVersion => reply(json!({"version": API_VERSION, "commitId": BUILD})),
        Operation::ListTypes => reply(["JSON", "PROTOBUF", "AVRO"]),
        Operation::ListSubjects => subjects::list(call),
        Operation::ListSchemas => schemas::list(call),
        Operation::ListContexts => contexts::list(call),
        Operation::DeleteContext(scope) => contexts::delete(call, scope, batch),
        Operation::ListAssociations { namespace, resource } => subjects::list_associations(call, namespace, resource),
        Operation::GetById(id, view) => schemas::get_by_id(call, *id, *view),
        Operation::SubjectsOfId(id) => schemas::list_subjects(call, *id),
        Operation::VersionsOfId(id) => schemas::list_versions(call, *id),
        Operation::GetByGuid(guid) => schemas::get_by_guid(call, guid),
        Operation::IdsOfGuid(guid) => schemas::list_ids(call, guid),
        Operation::Export => maintenance::export(call),
        Operation::UpdateIds(update) => maintenance::update_ids(call, update, batch),
        Operation::Subject(subject, operation) => {
            let target = call.state.resolve_alias(subject);
            permissions::authorize_operation(call, subject, &target, operation)?;
            dispatch_subject(call, &target, operation, batch)
        }
        Operation::Settings(scope, operation) => {
            settings::authorize(call, scope, request.may_write())?;
            match operation {
                SettingsOperation::GetConfig => settings::get_config(call, scope),
                SettingsOperation::UpdateConfig(update) => settings::update_config(call, scope, update, batch),
                SettingsOperation::DeleteConfig => settings::delete_config(call, scope, batch),
                SettingsOperation::GetMode => settings::get_mode(call, scope),
                SettingsOperation::UpdateMode(mode) => settings::update_mode(call, scope, *mode, batch),
                SettingsOperation::DeleteMode => settings::delete_mode(call, scope, batch),
            }
        }
    }
}

fn dispatch_subject(call: &Call<'_>, subject: &str, operation: &SubjectOperation, batch: &mut Batch<'_>) -> Reply {
    match operation {
        SubjectOperation::ListVersions => subjects::list_versions(call, subject),
        SubjectOperation::GetVersion(selector, view) => subjects::get_version(call, subject, *selector, *view),
        SubjectOperation::ListReferrers(selector) => subjects::list_referrers(call, subject, *selector),
        SubjectOperation::FindByMetadata => subjects::find_by_metadata(call, subject),
        SubjectOperation::LookUp(request) => subjects::look_up(call, subject, request),
        SubjectOperation::Register(request) => registration::register(call, subject, request, batch),
        SubjectOperation::TestCompatibility(selector, request) => {
            compatibility::test(call, subject, *selector, request)
        }
        SubjectOperation::Delete => deletion::delete_subject(call, subject, batch),
        SubjectOperation::DeleteVersion(selector) => deletion::delete_version(call, subject, *selector, batch),
    }
}

fn reply(body: impl Serialize) -> Reply {
    Ok(encode_json(&body))
}

/// The release of Confluent's registry whose API this crate implements. Tools select features by it.
const API_VERSION: &str = "8.3.1";
const BUILD: &str = concat!("klamm-", env!("CARGO_PKG_VERSION"));
