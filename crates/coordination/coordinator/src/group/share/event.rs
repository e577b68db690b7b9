//! Log events of share groups, with the message texts of Kafka's GroupMetadataManager and GroupCoordinatorService.

use std::sync::Arc;

use klamm_types::ErrorCode;

use crate::event_macro::log_events;

log_events! {
    group_id = group;

    /// A share group event to log.
    pub enum ShareEvent {
        Joined { member: Arc<str> } =>
            "[GroupId {group}] Member {member} joins the share group using the share protocol.";
        TopicsChanged { member: Arc<str>, topics: Arc<[Arc<str>]> } =>
            "[GroupId {group}] Member {member} updated its subscribed topics to: [{}].",
            topics.join(", ");
        Left { member: Arc<str> } => "[GroupId {group}] Member {member} left the share group.";
        /// A share coordinator failed to initialize the state of partitions.
        InitializeFailed { error: ErrorCode } =>
            "Received error while calling initialize state for {group} on persister, errorCode: {}.",
            error.0;
        /// A share coordinator failed to delete the state of partitions.
        DeleteFailed { error: ErrorCode } =>
            "Error deleting share group {group} due to error {}",
            error.name().unwrap_or_default();
    }
}

impl ShareEvent {
    pub(crate) fn is_error(&self) -> bool {
        matches!(self, Self::InitializeFailed { .. } | Self::DeleteFailed { .. })
    }
}
