//! A member of a classic group. It joins, receives its share of one topic's partitions, commits increasing offsets and
//! reads them back. Occasionally it leaves, stalls or loses its member ID. A static member keeps its instance ID.
//!
//! [`crate::ownership`] tracks its partitions from the SyncGroup response until the next join.

use std::collections::BTreeSet;
use std::time::Duration;

use klamm_builders::requests;
use klamm_io::Random;
use klamm_io::sim::SimRandom;
use klamm_io::time;
use klamm_protocol::messages::heartbeat_request::HeartbeatRequest;
use klamm_protocol::messages::join_group_request::JoinGroupRequest;
use klamm_protocol::messages::join_group_response::{JoinGroupResponse, JoinGroupResponseMember};
use klamm_protocol::messages::sync_group_request::{SyncGroupRequest, SyncGroupRequestAssignment};
use klamm_types::ErrorCode;

use super::offsets::{self, Committer};
use super::think;
use crate::coverage::Coverage;
use crate::groups::OffsetKey;
use crate::history::Moment;
use crate::link::{Link, NEWEST, Route};
use crate::ownership::{Holder, TopicIdPartition};
use crate::subscriptions::Subscription;
use crate::topics::LiveTopic;
use crate::world::World;

pub struct GroupMember {
    world: World,
    link: Link,
    random: SimRandom,
    group: String,
    /// The client's name, which stays the same across member IDs.
    name: String,
    instance_id: Option<String>,
    /// The member ID; empty until the coordinator assigns one.
    id: String,
    /// The previous member ID of a static member that restarted.
    former_id: Option<String>,
    session_timeout_ms: i32,
}

/// A member's assignment in one generation.
struct Membership {
    generation: i32,
    topic: LiveTopic,
    /// The topic's partition count when the leader computed the assignment.
    assigned_count: i32,
    partitions: Vec<i32>,
}

impl GroupMember {
    pub fn new(world: World, link: Link, random: SimRandom, group: &str, name: &str) -> Self {
        let session_timeout_ms = random.between(1000, 6000) as i32;
        let is_static = random.one_in(3);
        Self {
            world,
            link,
            random,
            group: group.to_owned(),
            name: name.to_owned(),
            instance_id: is_static.then(|| format!("instance-{name}")),
            id: String::new(),
            former_id: None,
            session_timeout_ms,
        }
    }

    pub async fn run(mut self) {
        loop {
            think(&self.random, 200).await;
            let Some(membership) = self.join().await else {
                continue;
            };
            while self.step(&membership).await {
                think(&self.random, self.world.swarm.think_ms_max * 2).await;
            }
        }
    }

    fn topic(&self) -> Option<LiveTopic> {
        self.world.groups.topic(&self.group, self.world.topics.live_topics())
    }

    async fn join(&mut self) -> Option<Membership> {
        let topic = self.topic()?;
        let subscription = Subscription::Names(vec![topic.name.clone()]);
        self.world.subscriptions.set(&self.group, &self.name, subscription);
        self.link.find_coordinator(&self.group).await?;
        let joined = self.join_group().await?;
        let assignments = if joined.leader == joined.member_id {
            assign_partitions(&joined, topic.partitions)
        } else {
            Vec::new()
        };
        let request = SyncGroupRequest {
            group_id: self.group.clone(),
            generation_id: joined.generation_id,
            member_id: self.id.clone(),
            group_instance_id: self.instance_id.clone(),
            protocol_type: joined.protocol_type.clone(),
            protocol_name: joined.protocol_name.clone(),
            assignments,
            ..Default::default()
        };
        let sent = self.world.moment();
        let response = self
            .link
            .call(Route::Coordinator(&self.group), &request, NEWEST)
            .await
            .ok()?;
        self.trace("syncs", joined.generation_id, response.error_code);
        if response.error_code != 0 {
            self.clear_id_if_unknown(ErrorCode(response.error_code));
            return None;
        }
        self.world
            .groups
            .record_assignment(self.world.moment(), &self.group, joined.generation_id);
        let numbers = response.assignment.as_chunks().0;
        let mut numbers = numbers.iter().copied().map(i32::from_be_bytes);
        let membership = Membership {
            generation: joined.generation_id,
            topic,
            assigned_count: numbers.next().unwrap_or(0),
            partitions: numbers.collect(),
        };
        self.record_ownership(&membership, sent);
        self.world.counters.hit(Coverage::GroupJoined);
        if joined.members.len() > 1 {
            self.world.counters.hit(Coverage::GroupShared);
        }
        self.check_former_id_is_fenced(&membership).await;
        Some(membership)
    }

    fn record_ownership(&self, membership: &Membership, sent: Moment) {
        let topic_id = membership.topic.id;
        let partitions = membership.partitions.iter();
        let partitions: BTreeSet<TopicIdPartition> = partitions.map(|partition| (topic_id, *partition)).collect();
        // JoinGroup and SyncGroup do not extend the session of a member that is already in the generation, so ownership
        // is not guaranteed before the first heartbeat.
        let now = self.world.moment();
        let until_ms = 0;
        let violation = self.world.ownership.record_assignment(
            now,
            sent,
            &self.holder(),
            membership.generation,
            &partitions,
            until_ms,
        );
        self.world.verdict.report_groups(violation);
    }

    fn trace(&mut self, action: &str, generation: i32, error_code: i16) {
        let code = ErrorCode(error_code);
        self.link.handle_error(code);
        let line = || {
            format!(
                "{} {action} in {}, generation {generation}: {code}",
                self.id, self.group
            )
        };
        self.world.verdict.trace(line);
    }

    fn holder(&self) -> Holder {
        Holder::new(&self.group, self.instance_id.as_deref(), &self.id)
    }

    /// Returns the earliest time at which a rebalance can complete without this member, given a successful request sent
    /// at `sent_ms`.
    fn safe_until_ms(&self, sent_ms: u64) -> u64 {
        sent_ms + self.session_timeout_ms.min(REBALANCE_TIMEOUT_MS).unsigned_abs() as u64
    }

    /// Checks that a static member's old ID is fenced after it rejoins under a new one (KIP-345).
    async fn check_former_id_is_fenced(&mut self, membership: &Membership) {
        let Some(former_id) = self.former_id.take().filter(|former| *former != self.id) else {
            return;
        };
        let request = HeartbeatRequest {
            member_id: former_id,
            ..self.heartbeat_request(membership)
        };
        let Ok(response) = self.link.call(Route::Coordinator(&self.group), &request, NEWEST).await else {
            return;
        };
        match ErrorCode(response.error_code) {
            ErrorCode::FENCED_INSTANCE_ID => self.world.counters.hit(Coverage::StaticMemberReplaced),
            code @ (ErrorCode::NONE | ErrorCode::REBALANCE_IN_PROGRESS) => {
                let message = format!(
                    "{:?}: a heartbeat with its former ID {} returned {code}",
                    self.holder(),
                    request.member_id
                );
                self.world.verdict.report("groups", message);
            }
            _ => {}
        }
    }

    async fn join_group(&mut self) -> Option<JoinGroupResponse> {
        self.world.ownership.release_all(&self.holder());
        let request = JoinGroupRequest {
            group_id: self.group.clone(),
            session_timeout_ms: self.session_timeout_ms,
            rebalance_timeout_ms: REBALANCE_TIMEOUT_MS,
            member_id: self.id.clone(),
            group_instance_id: self.instance_id.clone(),
            protocol_type: "sim".to_owned(),
            protocols: vec![requests::group_protocol("rounds", Vec::new())],
            ..Default::default()
        };
        let response = self
            .link
            .call(Route::Coordinator(&self.group), &request, NEWEST)
            .await
            .ok()?;
        self.trace("joins", response.generation_id, response.error_code);
        match ErrorCode(response.error_code) {
            ErrorCode::NONE => {
                self.id.clone_from(&response.member_id);
                Some(response)
            }
            ErrorCode::MEMBER_ID_REQUIRED => {
                self.id = response.member_id;
                None
            }
            code => {
                self.clear_id_if_unknown(code);
                None
            }
        }
    }

    fn clear_id_if_unknown(&mut self, code: ErrorCode) {
        if matches!(
            code,
            ErrorCode::UNKNOWN_MEMBER_ID | ErrorCode::FENCED_INSTANCE_ID | ErrorCode::GROUP_ID_NOT_FOUND
        ) {
            self.id.clear();
        }
    }

    /// Performs one random action. Returns whether the member stays in the generation.
    async fn step(&mut self, membership: &Membership) -> bool {
        let may_misbehave = !self.world.phase.is_liveness();
        match self.random.below(60) {
            _ if !may_misbehave => {}
            0 => {
                self.leave().await;
                return false;
            }
            // Stay silent for longer than the session timeout.
            1 => {
                let session_ms = u64::try_from(self.session_timeout_ms).unwrap_or(0);
                time::sleep(Duration::from_millis(session_ms + 500)).await;
            }
            // Rejoin as a new member. The old member stays in the group until its session expires, unless it is a static
            // member, which the new member replaces.
            2 => {
                let id = std::mem::take(&mut self.id);
                self.former_id = self.instance_id.is_some().then_some(id);
                return false;
            }
            _ => {}
        }
        if self
            .topic()
            .is_some_and(|topic| topic.partitions > membership.assigned_count)
        {
            // Rejoin as a real client would. Rejoining triggers a rebalance if the member is the group leader.
            return false;
        }
        match self.random.below(5) {
            0 => return self.heartbeat(membership).await,
            1 | 2 => self.fetch(membership).await,
            _ => return self.commit(membership).await,
        }
        true
    }

    async fn heartbeat(&mut self, membership: &Membership) -> bool {
        let request = self.heartbeat_request(membership);
        let sent_ms = self.world.verdict.now_ms();
        let Ok(response) = self.link.call(Route::Coordinator(&self.group), &request, NEWEST).await else {
            return true;
        };
        self.trace("heartbeats", membership.generation, response.error_code);
        if response.error_code == 0 && !self.link.has_former_coordinator(&self.group, &self.world.history) {
            let until_ms = self.safe_until_ms(sent_ms);
            self.world
                .ownership
                .extend_session(self.world.moment(), &self.holder(), until_ms);
        }
        self.handle_group_error(ErrorCode(response.error_code))
    }

    fn heartbeat_request(&self, membership: &Membership) -> HeartbeatRequest {
        requests::heartbeat(&self.group, &self.id, membership.generation, self.instance_id.clone())
    }

    async fn commit(&mut self, membership: &Membership) -> bool {
        let Some(partition) = self.pick_partition(&membership.partitions) else {
            return self.heartbeat(membership).await;
        };
        let offset_key: OffsetKey = (self.group.clone(), membership.topic.name.clone(), partition);
        let committer = Committer {
            id: &self.id,
            instance_id: self.instance_id.as_deref(),
            epoch: membership.generation,
        };
        match offsets::commit(&self.world, &mut self.link, committer, &offset_key).await {
            Some(code) => self.handle_group_error(code),
            None => true,
        }
    }

    async fn fetch(&mut self, membership: &Membership) {
        let partition = self.random.below(membership.topic.partitions.max(1) as u64) as i32;
        let offset_key: OffsetKey = (self.group.clone(), membership.topic.name.clone(), partition);
        offsets::fetch(&self.world, &mut self.link, &self.random, None, &offset_key).await;
    }

    async fn leave(&mut self) {
        self.world.ownership.release_all(&self.holder());
        let request = requests::leave_group(&self.group, std::mem::take(&mut self.id), self.instance_id.clone());
        // If the request is lost, the member is removed when its session expires.
        let _ = self.link.call(Route::Coordinator(&self.group), &request, NEWEST).await;
    }

    /// Returns whether the member is still in the generation. Clears a member ID that the coordinator does not know.
    fn handle_group_error(&mut self, code: ErrorCode) -> bool {
        self.clear_id_if_unknown(code);
        !offsets::is_membership_error(code)
    }

    fn pick_partition(&self, partitions: &[i32]) -> Option<i32> {
        let index = self.random.below(partitions.len().max(1) as u64) as usize;
        partitions.get(index).copied()
    }
}

/// Assigns partitions round-robin. Each encoded assignment starts with the topic's partition count.
fn assign_partitions(joined: &JoinGroupResponse, partitions: i32) -> Vec<SyncGroupRequestAssignment> {
    let count = joined.members.len().max(1);
    let assignment = |(index, member): (usize, &JoinGroupResponseMember)| {
        let own = (0..partitions).filter(|partition| *partition as usize % count == index);
        let numbers = std::iter::once(partitions).chain(own);
        let bytes: Vec<u8> = numbers.flat_map(i32::to_be_bytes).collect();
        requests::member_assignment(&member.member_id, &bytes)
    };
    joined.members.iter().enumerate().map(assignment).collect()
}

const REBALANCE_TIMEOUT_MS: i32 = 3000;
