//! The requests that the test's group members send, and checks of the responses.

use std::time::Duration;

use anyhow::{Result, ensure};
use klamm_builders::requests;
use klamm_protocol::messages::consumer_group_heartbeat_request::ConsumerGroupHeartbeatRequest;
use klamm_protocol::messages::consumer_group_heartbeat_response::ConsumerGroupHeartbeatResponse;
use klamm_protocol::messages::join_group_request::JoinGroupRequest;
use klamm_protocol::messages::join_group_response::JoinGroupResponse;
use klamm_protocol::messages::leave_group_request::{LeaveGroupRequest, MemberIdentity};
use klamm_protocol::messages::sync_group_request::SyncGroupRequest;
use klamm_testkit::{Connection, Reply, decode_response};

use super::{LONG_TIMEOUT_MS, TOPIC};
use crate::hostile::classic_groups::{self, EMPTY_PROTOCOL_MESSAGE, subscription_to};
use crate::hostile::consumer_groups::join_heartbeat;

/// The version of ConsumerGroupHeartbeat.
pub(super) const HEARTBEAT_VERSION: i16 = 1;
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);

/// A consumer group member that never revokes partitions.
pub(super) struct Member {
    group: &'static str,
    id: &'static str,
    instance: Option<&'static str>,
    epoch: i32,
}

impl Member {
    pub(super) fn join(
        connection: &mut Connection,
        group: &'static str,
        id: &'static str,
        instance: Option<&'static str>,
        rebalance_timeout_ms: i32,
    ) -> Result<Self> {
        let request = consumer_join(group, id, instance, rebalance_timeout_ms);
        let response = connection.call(HEARTBEAT_VERSION, &request)?;
        ensure!(response.error_code == 0, "{id} joins: {response:?}");
        let epoch = response.member_epoch;
        Ok(Self {
            group,
            id,
            instance,
            epoch,
        })
    }

    pub(super) fn request(&self) -> ConsumerGroupHeartbeatRequest {
        ConsumerGroupHeartbeatRequest {
            instance_id: self.instance.map(str::to_owned),
            ..requests::consumer_heartbeat(self.group, self.id, self.epoch)
        }
    }

    pub(super) fn heartbeat(&mut self, connection: &mut Connection) -> Result<ConsumerGroupHeartbeatResponse> {
        let response = connection.call(HEARTBEAT_VERSION, &self.request())?;
        self.epoch = response.member_epoch;
        Ok(response)
    }

    pub(super) fn leave(&self, connection: &mut Connection, epoch: i32) -> Result<()> {
        let request = ConsumerGroupHeartbeatRequest {
            member_epoch: epoch,
            ..self.request()
        };
        let response = connection.call(HEARTBEAT_VERSION, &request)?;
        ensure!(response.error_code == 0, "{} leaves: {response:?}", self.id);
        Ok(())
    }
}

pub(super) fn consumer_join(
    group: &str,
    member: &str,
    instance: Option<&str>,
    rebalance_timeout_ms: i32,
) -> ConsumerGroupHeartbeatRequest {
    ConsumerGroupHeartbeatRequest {
        instance_id: instance.map(str::to_owned),
        rebalance_timeout_ms,
        ..join_heartbeat(group, member, TOPIC)
    }
}

pub(super) fn join(group: &str, member: &str, reason: Option<&str>) -> JoinGroupRequest {
    JoinGroupRequest {
        session_timeout_ms: LONG_TIMEOUT_MS,
        rebalance_timeout_ms: LONG_TIMEOUT_MS,
        reason: reason.map(str::to_owned),
        ..classic_groups::join(group, member, &subscription_to(TOPIC))
    }
}

/// Returns the generation and member ID from a successful JoinGroup response.
pub(super) fn check_joined(response: JoinGroupResponse) -> Result<(i32, String)> {
    ensure!(response.error_code == 0, "join: {response:?}");
    Ok((response.generation_id, response.member_id))
}

/// Receives the response to an earlier JoinGroup request.
pub(super) fn receive_join_response(connection: &mut Connection, version: i16) -> Result<JoinGroupResponse> {
    let Reply::Frame(bytes) = connection.receive(RESPONSE_TIMEOUT)? else {
        anyhow::bail!("no response to JoinGroup");
    };
    decode_response::<JoinGroupRequest>(version, &bytes)
}

/// Sends SyncGroup as the leader, with an empty assignment for itself and none for other members.
pub(super) fn sync(connection: &mut Connection, group: &str, member: &str, generation: i32) -> Result<()> {
    sync_as(connection, group, member, None, generation)
}

pub(super) fn sync_as(
    connection: &mut Connection,
    group: &str,
    member: &str,
    instance: Option<&str>,
    generation: i32,
) -> Result<()> {
    let request = SyncGroupRequest {
        group_instance_id: instance.map(str::to_owned),
        assignments: vec![requests::member_assignment(member, EMPTY_PROTOCOL_MESSAGE)],
        ..requests::sync_group(group, member, generation)
    };
    let response = connection.call(5, &request)?;
    ensure!(response.error_code == 0, "sync {group}: {response:?}");
    Ok(())
}

pub(super) fn leave(
    connection: &mut Connection,
    group: &str,
    members: &[(&str, Option<&str>)],
    reason: Option<&str>,
) -> Result<()> {
    let members = members.iter().map(|(member, instance)| MemberIdentity {
        member_id: (*member).to_owned(),
        group_instance_id: instance.map(str::to_owned),
        reason: reason.map(str::to_owned),
        ..Default::default()
    });
    let request = LeaveGroupRequest {
        group_id: group.to_owned(),
        members: members.collect(),
        ..Default::default()
    };
    let response = connection.call(5, &request)?;
    let code = response
        .members
        .first()
        .map_or(response.error_code, |member| member.error_code);
    ensure!(code == 0, "leave {group}: {response:?}");
    Ok(())
}
