//! Parses an HTTP request into an operation, without the state.

mod body;
mod query;
mod route;

use std::collections::BTreeSet;

pub(crate) use self::body::{IdUpdate, SchemaRequest};
pub(crate) use self::query::Query;
pub(crate) use self::route::{Operation, Selector, SettingsOperation, SubjectOperation, View};
use crate::error::ApiError;
use crate::response::{Response, negotiate};
use crate::settings::Level;

/// The parts of an HTTP request that the API reads.
#[derive(Clone, Copy, Debug, Default)]
pub struct HttpRequest<'a> {
    pub method: &'a str,
    pub path_and_query: &'a str,
    pub content_type: Option<&'a str>,
    pub accept: Option<&'a str>,
    pub body: &'a [u8],
}

/// A well-formed request of the REST API.
#[derive(Clone, Debug)]
pub struct Request {
    pub(crate) operation: Operation,
    pub(crate) query: Query,
    pub(crate) response_type: &'static str,
    pub(crate) default_level: Level,
    pub(crate) mirrors: BTreeSet<u64>,
}

impl Request {
    /// Parses a request, or returns the error response to send.
    pub fn parse(http: &HttpRequest<'_>) -> Result<Self, Response> {
        let response_type = negotiate(http.accept)?;
        let (operation, query) = route::parse(http).map_err(|error| Response::error(&error, response_type))?;
        Ok(Self {
            operation,
            query,
            response_type,
            default_level: Level::default(),
            mirrors: BTreeSet::new(),
        })
    }

    /// Supplies the Kafka cluster ID that `/v1/metadata/id` returns.
    pub fn with_cluster_id(mut self, cluster_id: &str) -> Self {
        if let Operation::ClusterId(id) = &mut self.operation {
            cluster_id.clone_into(id);
        }
        self
    }

    /// Supplies the compatibility level of the subjects for which the state has none.
    pub fn with_default_level(self, default_level: Level) -> Self {
        Self { default_level, ..self }
    }

    /// Supplies the IDs of the mirrors whose sources may have assigned schema IDs that the state lacks.
    pub fn with_mirrors(self, mirrors: BTreeSet<u64>) -> Self {
        Self { mirrors, ..self }
    }

    /// Returns whether the decision can contain records.
    pub fn may_write(&self) -> bool {
        use SubjectOperation::{Delete, DeleteVersion, Register};
        match &self.operation {
            Operation::Subject(_, operation) => matches!(operation, Register(_) | Delete | DeleteVersion(_)),
            Operation::Settings(_, operation) => {
                !matches!(operation, SettingsOperation::GetConfig | SettingsOperation::GetMode)
            }
            operation => matches!(operation, Operation::DeleteContext(_) | Operation::UpdateIds(_)),
        }
    }

    /// Returns whether the decision can take long, because it parses schemas or lists a part of the registry.
    pub fn is_expensive(&self) -> bool {
        let reads_one_value = matches!(
            self.operation,
            Operation::GetById(..)
                | Operation::GetByGuid(_)
                | Operation::Subject(_, SubjectOperation::GetVersion(..))
                | Operation::Settings(..)
                | Operation::ListAssociations { .. }
        );
        self.needs_state() && (!reads_one_value || self.may_write() || self.query.format().is_some())
    }

    /// Returns whether an outdated state may serve the request, if it has the result. These are the reads of a deserializer.
    /// An ID or a version keeps its schema until it is deleted, and Klamm never changes an association.
    pub fn accepts_stale_state(&self) -> bool {
        use SubjectOperation::{GetVersion, LookUp};
        match self.operation {
            Operation::GetById(..) | Operation::GetByGuid(_) => !self.query.flag("fetchMaxId"),
            Operation::Subject(_, GetVersion(Selector::Number(_), _) | LookUp(_))
            | Operation::ListAssociations { .. } => true,
            _ => false,
        }
    }

    /// Returns whether an outdated state may serve the request once the wait for a current one has timed out.
    pub fn accepts_stale_state_after_timeout(&self) -> bool {
        use SubjectOperation::{FindByMetadata, GetVersion};
        self.accepts_stale_state() || matches!(self.operation, Operation::Subject(_, GetVersion(..) | FindByMetadata))
    }

    /// Returns `false` if the response is the same for every state.
    pub fn needs_state(&self) -> bool {
        !matches!(
            self.operation,
            Operation::Root | Operation::ListTypes | Operation::ClusterId(_) | Operation::ServerVersion
        )
    }

    /// Returns the name of the operation for audit events.
    pub fn operation(&self) -> &'static str {
        let is_permanent = self.query.flag("permanent");
        match &self.operation {
            Operation::Root | Operation::ClusterId(_) | Operation::ServerVersion | Operation::ListTypes => {
                "DescribeRegistry"
            }
            Operation::ListSubjects => "ListSubjects",
            Operation::ListSchemas => "ListSchemas",
            Operation::ListContexts => "ListContexts",
            Operation::DeleteContext(_) => "DeleteContext",
            Operation::ListAssociations { .. } => "ListAssociations",
            Operation::GetById(..) | Operation::GetByGuid(_) => "GetSchema",
            Operation::SubjectsOfId(_) | Operation::VersionsOfId(_) | Operation::IdsOfGuid(_) => "ListSchemaUses",
            Operation::Export => "ExportSchemas",
            Operation::UpdateIds(_) => "UpdateSchemaIds",
            Operation::Subject(_, operation) => match operation {
                SubjectOperation::ListVersions => "ListVersions",
                SubjectOperation::GetVersion(..) | SubjectOperation::FindByMetadata => "GetVersion",
                SubjectOperation::ListReferrers(_) => "ListReferences",
                SubjectOperation::LookUp(_) => "LookUpSchema",
                SubjectOperation::Register(_) => "RegisterSchema",
                SubjectOperation::TestCompatibility(..) => "TestCompatibility",
                SubjectOperation::Delete if is_permanent => "DeleteSubjectPermanently",
                SubjectOperation::Delete => "DeleteSubject",
                SubjectOperation::DeleteVersion(_) if is_permanent => "DeleteVersionPermanently",
                SubjectOperation::DeleteVersion(_) => "DeleteVersion",
            },
            Operation::Settings(_, operation) => match operation {
                SettingsOperation::GetConfig => "GetConfig",
                SettingsOperation::UpdateConfig(_) => "UpdateConfig",
                SettingsOperation::DeleteConfig => "DeleteConfig",
                SettingsOperation::GetMode => "GetMode",
                SettingsOperation::UpdateMode(_) => "UpdateMode",
                SettingsOperation::DeleteMode => "DeleteMode",
            },
        }
    }

    /// Returns the qualified subject or context in the path, before aliases apply.
    pub fn subject(&self) -> Option<&str> {
        match &self.operation {
            Operation::Subject(scope, _) | Operation::Settings(scope, _) | Operation::DeleteContext(scope)
                if !scope.is_empty() =>
            {
                Some(scope)
            }
            _ => None,
        }
    }

    /// Returns an error response with the media type that the client accepts.
    pub fn error_response(&self, error: &ApiError) -> Response {
        Response::error(error, self.response_type)
    }
}

/// The maximum size of a request body. It exceeds that of a record, because stored text has no comments or indentation.
pub const REQUEST_BYTES_MAX: usize = 4 << 20;
const _: () = assert!(REQUEST_BYTES_MAX > crate::RECORD_BYTES_MAX);
