//! Share group heartbeats: requests carry the subscription, and responses carry the assignment.

use std::time::Duration;

use klamm_protocol::messages::share_group_heartbeat_request::ShareGroupHeartbeatRequest;
use klamm_protocol::messages::share_group_heartbeat_response::{Assignment, ShareGroupHeartbeatResponse};
use klamm_types::{ErrorCode, TopicPartition};

use super::{ShareConsumer, TopicIdPartition};
use crate::{ClientError, CoordinatorKey};

impl ShareConsumer {
    /// Sends a heartbeat, joining the group if needed.
    pub(super) async fn heartbeat(&mut self) -> Result<(), ClientError> {
        if self.member_id.is_empty() {
            self.member_id = self.client.io().random.uuid().to_string();
        }
        let is_joining = self.member_epoch == JOIN_EPOCH;
        let request = ShareGroupHeartbeatRequest {
            rack_id: self.config.rack.clone().filter(|_| is_joining),
            subscribed_topic_names: is_joining.then(|| self.topics.clone()),
            ..self.heartbeat_request(self.member_epoch)
        };
        let error_code = |response: &ShareGroupHeartbeatResponse| ErrorCode(response.error_code);
        let response = self
            .coordinator
            .send_to_coordinator(CoordinatorKey::Group(&self.config.group), &request, error_code)
            .await?;
        match ErrorCode(response.error_code) {
            ErrorCode::NONE => {}
            // A fenced or unknown member loses its assignment and rejoins.
            ErrorCode::UNKNOWN_MEMBER_ID | ErrorCode::FENCED_MEMBER_EPOCH if !is_joining => {
                self.member_epoch = JOIN_EPOCH;
                self.assignment.clear();
                self.unresolved_assignment = None;
                return Ok(());
            }
            code => ClientError::check(code.0, response.error_message.as_deref())?,
        }
        self.member_epoch = response.member_epoch;
        if let Some(assignment) = response.assignment.or_else(|| self.unresolved_assignment.clone()) {
            self.apply_assignment(&assignment).await?;
        }
        // The interval starts after the assignment's metadata lookup, which could otherwise leave no time to fetch.
        let interval = u64::try_from(response.heartbeat_interval_ms).unwrap_or(0).max(1);
        let now = self.client.io().clock.monotonic();
        self.next_heartbeat = now.plus(Duration::from_millis(interval));
        Ok(())
    }

    pub(super) async fn leave(&self) -> Result<(), ClientError> {
        if self.member_epoch == JOIN_EPOCH {
            return Ok(());
        }
        let group = CoordinatorKey::Group(&self.config.group);
        let request = self.heartbeat_request(LEAVE_EPOCH);
        // Ignore error codes in the response, because a member that the coordinator does not know has already left the
        // group.
        let sent = self
            .coordinator
            .send_to_coordinator(group, &request, |_| ErrorCode::NONE);
        sent.await.map(drop)
    }

    fn heartbeat_request(&self, epoch: i32) -> ShareGroupHeartbeatRequest {
        ShareGroupHeartbeatRequest {
            group_id: self.config.group.clone(),
            member_id: self.member_id.clone(),
            member_epoch: epoch,
            ..Default::default()
        }
    }

    /// Replaces the member's assignment. The new assignment takes effect with the next fetch.
    async fn apply_assignment(&mut self, assignment: &Assignment) -> Result<(), ClientError> {
        let is_known = |leader_cache: &crate::LeaderCache| {
            let mut topics = assignment.topic_partitions.iter();
            topics.all(|topic| leader_cache.topic_name(topic.topic_id).is_some())
        };
        if !is_known(&self.leader_cache) {
            self.is_metadata_stale = true;
            self.refresh_leaders().await?;
        }
        self.unresolved_assignment = (!is_known(&self.leader_cache)).then(|| assignment.clone());
        self.assignment.clear();
        for topic in &assignment.topic_partitions {
            // A topic ID can be missing from the metadata because the topic was just created, or because it was deleted and
            // its partitions are about to be revoked.
            let Some(name) = self.leader_cache.topic_name(topic.topic_id) else {
                continue;
            };
            let ids = topic.partitions.iter().map(|partition| TopicIdPartition {
                topic_id: topic.topic_id,
                partition: TopicPartition::new(name, *partition),
            });
            self.assignment.extend(ids);
        }
        Ok(())
    }
}

/// The special member epochs with which a heartbeat joins or leaves the group.
const JOIN_EPOCH: i32 = 0;
const LEAVE_EPOCH: i32 = -1;
