//! Members that leave a streams group, permanently or temporarily, and requests to shut down the application.

use std::sync::Arc;

use klamm_protocol::messages::{StreamsGroupHeartbeatRequest, StreamsGroupHeartbeatResponse};

use super::decider::Decider;
use super::event::StreamsEvent;
use super::member::{CurrentAssignment, Member};
use super::tasks::AssignedTasks;
use crate::group::modern::{LEAVE_GROUP_STATIC_MEMBER_EPOCH, RecordBuilder, Rejection};

impl Decider<'_> {
    /// Handles the heartbeat of a leaving member.
    pub(super) fn leave(
        &mut self,
        request: &StreamsGroupHeartbeatRequest,
    ) -> Result<StreamsGroupHeartbeatResponse, Rejection> {
        if request.shutdown_application {
            self.request_shutdown(&request.member_id);
        }
        let member = self.find_sender(&request.member_id, request.instance_id.as_deref())?;
        let is_temporary = request.instance_id.is_some() && request.member_epoch == LEAVE_GROUP_STATIC_MEMBER_EPOCH;
        self.log_event(StreamsEvent::Left {
            member: member.member_id.clone(),
            instance: request.instance_id.as_deref().map(Arc::from),
            is_temporary,
        });
        if is_temporary {
            self.leave_temporarily(&member);
        } else {
            self.fence(&member);
        }
        Ok(StreamsGroupHeartbeatResponse {
            member_id: member.member_id.to_string(),
            member_epoch: request.member_epoch,
            ..Default::default()
        })
    }

    /// Lets a static member leave temporarily. It keeps its tasks, with assignment epoch 0, until it rejoins or its
    /// session expires.
    fn leave_temporarily(&mut self, member: &Member) {
        let current = CurrentAssignment {
            epoch: LEAVE_GROUP_STATIC_MEMBER_EPOCH,
            assigned: member.current.assigned.with_epoch_zero(),
            pending_revocation: AssignedTasks::default(),
            ..member.current.clone()
        };
        self.emit(|records| records.current(&member.member_id, Some(&current)));
    }

    /// Records a request to shut down the whole application. All members are notified in their heartbeat responses.
    pub(super) fn request_shutdown(&mut self, member_id: &str) {
        if self.soft.shutdown_requested_by.is_none() {
            self.soft.shutdown_requested_by = Some(member_id.into());
            self.log_event(StreamsEvent::ShutdownRequested {
                member: member_id.into(),
            });
        }
    }
}
