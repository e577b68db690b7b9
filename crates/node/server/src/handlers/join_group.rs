//! JoinGroup, versions 0 to 9. The response is delayed until all members have joined or the rebalance times out.
//!
//! Version 1 adds the rebalance timeout. From version 4, a new member must first obtain a member ID. Version 5 adds static
//! members, version 7 makes the protocol name nullable, version 8 adds the reason for joining, and version 9 adds the
//! skip-assignment flag.

use klamm_coordinator::{GroupCall, GroupResponse};
use klamm_protocol::messages::{JoinGroupRequest, JoinGroupResponse};
use klamm_types::ErrorCode;

use crate::authorization::Operation;
use crate::request::{HandlerOutcome, RequestError, ResponseBuffer};
use crate::session::{PendingGroupCall, Session};

#[expect(clippy::unnecessary_wraps, reason = "the table of APIs requires this signature")]
pub(crate) fn handle(
    session: &Session<'_>,
    request: JoinGroupRequest,
    _: &mut ResponseBuffer,
) -> Result<HandlerOutcome, RequestError> {
    let version = session.call.version;
    let group = session.group(&request.group_id, Operation::Read);
    let pending = PendingGroupCall::submit(group, GroupCall::JoinGroup(request.into()));
    let outcome = HandlerOutcome::defer(session.call.to, async move {
        let mut response = match pending.response().await {
            GroupResponse::JoinGroup(response) => *response,
            _ => JoinGroupResponse {
                error_code: ErrorCode::UNKNOWN_SERVER_ERROR.0,
                ..Default::default()
            },
        };
        if version < FIRST_VERSION_WITHOUT_NAME {
            response.protocol_name.get_or_insert_default();
        } else if response.error_code != 0 {
            response.protocol_name = None;
        }
        Ok(response)
    });
    // The coordinator must not issue a member ID to a client that has died while its join was held.
    Ok(outcome.cancel_on_close())
}

const FIRST_VERSION_WITHOUT_NAME: i16 = 7;
