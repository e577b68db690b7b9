//! The application statuses that a heartbeat response reports.

use klamm_protocol::messages::streams_group_heartbeat_response::Status as ResponseStatus;

use crate::group::modern::HeartbeatPace;

/// A condition that the application or its operator should know about.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Status {
    pub(super) code: StatusCode,
    pub(super) detail: String,
}

/// The status codes of `StreamsGroupHeartbeatResponse.Status`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StatusCode {
    StaleTopology = 0,
    MissingSourceTopics = 1,
    IncorrectlyPartitionedTopics = 2,
    MissingInternalTopics = 3,
    ShutdownApplication = 4,
    AssignmentDelayed = 5,
    MissingClientTags = 6,
}

impl Status {
    pub(super) fn new(code: StatusCode, detail: impl Into<String>) -> Self {
        Self {
            code,
            detail: detail.into(),
        }
    }

    /// Returns the fastest pace for a member with this status. Kafka Streams logs a warning for every response that has a
    /// status, and fails if a source topic is missing for two heartbeat intervals.
    pub(super) fn heartbeat_pace(&self) -> HeartbeatPace {
        match self.code {
            StatusCode::AssignmentDelayed | StatusCode::MissingInternalTopics => HeartbeatPace::Starting,
            StatusCode::StaleTopology
            | StatusCode::MissingSourceTopics
            | StatusCode::IncorrectlyPartitionedTopics
            | StatusCode::ShutdownApplication
            | StatusCode::MissingClientTags => HeartbeatPace::Configured,
        }
    }

    pub(super) fn into_response(self) -> ResponseStatus {
        ResponseStatus {
            status_code: self.code as i8,
            status_detail: self.detail,
            ..Default::default()
        }
    }
}
