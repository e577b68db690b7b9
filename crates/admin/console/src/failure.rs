//! The error for a page or form that failed: an HTTP status and one or two sentences for the user.

use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use klamm_client::ClientError;
use klamm_protocol::ApiKey;
use klamm_types::ErrorCode;
use maud::{Output, ToHtml, html};

use crate::pages::{Page, Section};
use crate::render::Name;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Failure {
    pub(crate) status: StatusCode,
    pub(crate) reason: String,
    /// The items of a list below the reason.
    pub(crate) details: Vec<String>,
}

impl Failure {
    pub(crate) fn new(status: StatusCode, reason: impl Into<String>) -> Self {
        let reason = reason.into();
        Self {
            status,
            reason,
            details: Vec::new(),
        }
    }

    /// Creates a failure for invalid user input.
    pub(crate) fn invalid(reason: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, reason)
    }

    pub(crate) fn not_found(reason: impl Into<String>) -> Self {
        Self::new(StatusCode::NOT_FOUND, reason)
    }

    /// Creates a failure for a cluster condition that may be transient.
    pub(crate) fn unavailable(reason: impl Into<String>) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, reason)
    }

    pub(crate) fn is_transient(&self) -> bool {
        self.status == StatusCode::SERVICE_UNAVAILABLE
    }

    /// Returns `Ok` if a broker's error code is 0, and otherwise converts the code into a failure.
    pub(crate) fn check(code: i16, message: Option<&str>) -> Result<(), Self> {
        Ok(ClientError::check(code, message)?)
    }
}

impl From<ErrorCode> for Failure {
    fn from(code: ErrorCode) -> Self {
        ClientError::Code { code, message: None }.into()
    }
}

impl From<ClientError> for Failure {
    fn from(error: ClientError) -> Self {
        if matches!(&error, ClientError::RequestTimeout { api } if CHANGE_APIS.contains(api)) {
            return Self::unavailable(format!(
                "The change was not confirmed: {error}. It may still take effect, so check the result before you repeat it."
            ));
        }
        let ClientError::Code { code, message } = error else {
            return Self::unavailable(format!("A request to a broker failed: {}.", without_address(&error)));
        };
        let message = message.filter(|message| !message.is_empty());
        let message = message.unwrap_or_else(|| describe(code));
        match code {
            ErrorCode::THROTTLING_QUOTA_EXCEEDED => {
                Self::new(StatusCode::TOO_MANY_REQUESTS, format!("{message} ({code})"))
            }
            _ if code.is_retriable() => Self::unavailable(format!("{message} ({code})")),
            ErrorCode::TOPIC_AUTHORIZATION_FAILED
            | ErrorCode::GROUP_AUTHORIZATION_FAILED
            | ErrorCode::CLUSTER_AUTHORIZATION_FAILED => Self::new(
                StatusCode::FORBIDDEN,
                format!(
                    "{message} The console uses its broker's principal; run klamm acls explain to find the missing permission."
                ),
            ),
            _ => Self::invalid(format!("{message} ({code})")),
        }
    }
}

/// Describes a connection error without the address of the inter-broker listener, which not every visitor may see.
fn without_address(error: &ClientError) -> String {
    match error {
        ClientError::Connect { error, .. } => format!("cannot connect: {}", error.kind()),
        ClientError::UnknownHost { .. } => "its host name does not resolve".to_owned(),
        ClientError::Handshake { .. } => "the TLS handshake failed".to_owned(),
        ClientError::Disconnected { reason, .. } => format!("the connection was lost: {reason}"),
        error => error.to_string(),
    }
}

/// Describes an error for which the broker sent no message.
fn describe(code: ErrorCode) -> String {
    let known = DESCRIPTIONS.iter().find(|(known, _)| *known == code);
    known.map_or_else(
        || {
            format!(
                "The broker reported the error: {}.",
                code.to_string().to_lowercase().replace('_', " ")
            )
        },
        |(_, description)| (*description).to_owned(),
    )
}

/// Renders the failure as a notice, which a page shows above a form or in place of a table.
impl ToHtml for Failure {
    fn append_html_to(&self, output: &mut Output) {
        output.push(html! {
            p.notice.bad role="alert" { (Name(&self.reason, 1000)) }
            @if !self.details.is_empty() { ul.prose { @for detail in &self.details { li { (Name(detail, 1000)) } } } }
        });
    }
}

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        let title = match self.status {
            StatusCode::NOT_FOUND => "Not found",
            StatusCode::FORBIDDEN => "Access denied",
            StatusCode::SERVICE_UNAVAILABLE => "Temporarily unavailable",
            _ => "Request rejected",
        };
        let page = Page::new(Section::None, title, html! { h1 { (title) } (self) });
        page.failed(Some(&self)).into_response()
    }
}

/// The requests with which the console changes the cluster.
const CHANGE_APIS: &[ApiKey] = &[
    ApiKey::AlterClientQuotas,
    ApiKey::AlterShareGroupOffsets,
    ApiKey::AlterUserScramCredentials,
    ApiKey::CreateAcls,
    ApiKey::CreatePartitions,
    ApiKey::CreateTopics,
    ApiKey::DeleteAcls,
    ApiKey::DeleteGroups,
    ApiKey::DeleteRecords,
    ApiKey::DeleteTopics,
    ApiKey::IncrementalAlterConfigs,
    ApiKey::OffsetCommit,
    ApiKey::Produce,
];

const DESCRIPTIONS: &[(ErrorCode, &str)] = &[
    (
        ErrorCode::UNKNOWN_SERVER_ERROR,
        "The broker failed to process the request. Its log has the reason.",
    ),
    (
        ErrorCode::OFFSET_OUT_OF_RANGE,
        "The offset is no longer in the log, probably because of retention.",
    ),
    (
        ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
        "The broker does not know this topic or partition.",
    ),
    (ErrorCode::LEADER_NOT_AVAILABLE, "The partition has no leader."),
    (
        ErrorCode::NOT_LEADER_OR_FOLLOWER,
        "The partition's leader has just changed. Try again.",
    ),
    (
        ErrorCode::REQUEST_TIMED_OUT,
        "The request was not confirmed in time. It may still take effect.",
    ),
    (
        ErrorCode::MESSAGE_TOO_LARGE,
        "The record is larger than the topic's max.message.bytes.",
    ),
    (
        ErrorCode::RECORD_LIST_TOO_LARGE,
        "The record is larger than the topic's segment.bytes.",
    ),
    (
        ErrorCode::NOT_ENOUGH_REPLICAS,
        "The partition has fewer in-sync replicas than min.insync.replicas. Nothing was written.",
    ),
    (
        ErrorCode::NOT_ENOUGH_REPLICAS_AFTER_APPEND,
        "The record was written, but to fewer replicas than min.insync.replicas.",
    ),
    (
        ErrorCode::KAFKA_STORAGE_ERROR,
        "The broker cannot access the partition's log directory, which may be full or have failed, or cannot read a remote \
         segment. Check the broker's log.",
    ),
    (
        ErrorCode::THROTTLING_QUOTA_EXCEEDED,
        "A quota is exceeded. Try again later.",
    ),
    (
        ErrorCode::COORDINATOR_LOAD_IN_PROGRESS,
        "The group's coordinator is still loading.",
    ),
    (
        ErrorCode::COORDINATOR_NOT_AVAILABLE,
        "The group's coordinator is not available.",
    ),
    (
        ErrorCode::NOT_COORDINATOR,
        "The group's coordinator has just changed. Try again.",
    ),
    (
        ErrorCode::NON_EMPTY_GROUP,
        "The group has active members. Stop them first.",
    ),
    (
        ErrorCode::UNKNOWN_MEMBER_ID,
        "The group has active members. Stop them first.",
    ),
    (ErrorCode::GROUP_ID_NOT_FOUND, "The group does not exist."),
    (
        ErrorCode::TOPIC_DELETION_DISABLED,
        "Topic deletion is disabled by delete.topic.enable.",
    ),
    (ErrorCode::TOPIC_AUTHORIZATION_FAILED, "Topic authorization failed."),
    (ErrorCode::GROUP_AUTHORIZATION_FAILED, "Group authorization failed."),
    (ErrorCode::CLUSTER_AUTHORIZATION_FAILED, "Cluster authorization failed."),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_connection_error_does_not_reveal_the_address() {
        let error = ClientError::Connect {
            endpoint: "internal:9093".to_owned(),
            error: std::sync::Arc::new(std::io::ErrorKind::TimedOut.into()),
        };
        assert_eq!(
            Failure::from(error).reason,
            "A request to a broker failed: cannot connect: timed out."
        );
    }

    #[test]
    fn a_change_that_times_out_may_still_take_effect() {
        let may_take_effect = |api: ApiKey| {
            let failure = Failure::from(ClientError::RequestTimeout { api });
            failure.reason.contains("may still take effect")
        };
        assert!(may_take_effect(ApiKey::AlterUserScramCredentials));
        assert!(!may_take_effect(ApiKey::Fetch));
    }

    #[test]
    fn an_error_without_a_message_names_its_cause() {
        let reason = |code: ErrorCode| Failure::from(code).reason;
        assert!(reason(ErrorCode::NOT_ENOUGH_REPLICAS).contains("min.insync.replicas"));
        assert_eq!(
            reason(ErrorCode::INVALID_TIMESTAMP),
            "The broker reported the error: invalid timestamp. (INVALID_TIMESTAMP)"
        );
        for code in ErrorCode::ALL {
            assert!(!reason(*code).contains("unexpected error"), "{code}");
        }
    }
}
