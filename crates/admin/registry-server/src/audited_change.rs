//! Writes the audit event of a request that can change the registry.

use hyper::http::request::Parts;
use klamm_audit::{Activity, RegistryChange};
use klamm_io::SocketAddr;
use klamm_registry::{Request, Response};
use klamm_server::Audit;
use serde_json::Value;

/// A change in progress. The event is written on drop, because the change can take effect even if its connection is closed.
pub(crate) struct AuditedChange<'a> {
    audit: &'a Audit,
    peer: SocketAddr,
    user: &'a str,
    head: &'a Parts,
    operation: &'static str,
    subject: Option<String>,
    status: u16,
    result: Value,
}

impl<'a> AuditedChange<'a> {
    /// Returns `None` if the request cannot change anything, or if changes are not audited.
    pub(crate) fn start(
        audit: &'a Audit,
        peer: SocketAddr,
        user: &'a str,
        head: &'a Parts,
        request: &Request,
    ) -> Option<Self> {
        (request.may_write() && audit.records_changes()).then(|| Self {
            audit,
            peer,
            user,
            head,
            operation: request.operation(),
            subject: request.subject().map(str::to_owned),
            status: 500,
            result: Value::Null,
        })
    }

    pub(crate) fn complete(mut self, response: &Response) {
        self.status = response.status;
        self.result = serde_json::from_slice(&response.body).unwrap_or_default();
        match &mut self.result {
            Value::Object(fields) => fields.retain(|name, value| {
                RESULT_FIELDS.contains(&name.as_str()) && value.as_str().is_none_or(|text| text.len() <= LENGTH_MAX)
            }),
            Value::Array(versions) => versions.truncate(LENGTH_MAX),
            _ => {}
        }
    }
}

impl Drop for AuditedChange<'_> {
    fn drop(&mut self) {
        // A denial has its own event.
        if self.status == 403 {
            return;
        }
        let change = RegistryChange {
            operation: self.operation,
            activity: match self.head.method.as_str() {
                "POST" => Activity::Create,
                "DELETE" => Activity::Delete,
                _ => Activity::Update,
            },
            subject: self.subject.as_deref(),
            path: self.head.uri.path_and_query().map_or("", |target| target.as_str()),
            result: self.result.take(),
            status: self.status,
        };
        self.audit.record_registry_change(self.peer, self.user, &change);
    }
}

/// The audited fields of a response. Schemas, metadata and error messages are omitted, because they may be confidential.
const RESULT_FIELDS: [&str; 9] = [
    "id",
    "version",
    "guid",
    "compatibility",
    "compatibilityGroup",
    "normalize",
    "alias",
    "mode",
    "error_code",
];
/// The maximum length of a string, or of a list of versions, in an event.
const LENGTH_MAX: usize = 1000;
