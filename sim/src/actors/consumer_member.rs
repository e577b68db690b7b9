//! A member of a consumer group (KIP-848) or streams group (KIP-1071).
//!
//! It subscribes by name or regular expression, reconciles its assignment and commits increasing offsets for its
//! partitions. Occasionally it leaves, stalls, crashes, changes its subscription, or sends an invalid request that must
//! be rejected. The subscription of a streams member is the group's topology and never changes.

use std::collections::BTreeSet;
use std::time::Duration;

use klamm_client::ClientError;
use klamm_io::sim::SimRandom;
use klamm_io::{Random, time};
use klamm_types::ErrorCode;

use super::heartbeat::{Heartbeat, HeartbeatResult, MemberState, Protocol};
use super::heartbeat_timer::HeartbeatTimer;
use super::membership::{LEAVE_EPOCH, Membership, STATIC_LEAVE_EPOCH, ends_membership};
use super::offsets::{self, Committer};
use super::{MembershipEnd, think};
use crate::coverage::Coverage;
use crate::groups::OffsetKey;
use crate::link::Link;
use crate::subscriptions::Subscription;
use crate::world::World;

pub struct ConsumerMember {
    world: World,
    link: Link,
    random: SimRandom,
    group: String,
    /// The client's name, which stays the same across member IDs.
    name: String,
    protocol: Protocol,
    membership: Membership,
    timer: HeartbeatTimer,
    subscription: Subscription,
    /// The number of commit attempts.
    commits: usize,
    /// Whether the join failed because the group uses another protocol and cannot be upgraded.
    is_rejected: bool,
}

impl ConsumerMember {
    pub fn new(
        world: World,
        link: Link,
        random: SimRandom,
        group: &str,
        name: &str,
        instance_id: Option<String>,
    ) -> Self {
        Self {
            group: group.to_owned(),
            name: name.to_owned(),
            protocol: Protocol::Consumer,
            membership: Membership::new(world.clone(), group, instance_id),
            subscription: Subscription::draw(&random),
            timer: HeartbeatTimer::default(),
            commits: 0,
            is_rejected: false,
            world,
            link,
            random,
        }
    }

    /// Converts the member into a streams group member that reads `topics`.
    pub fn with_topology(self, topics: &[String]) -> Self {
        Self {
            protocol: Protocol::Streams,
            subscription: Subscription::Names(topics.to_vec()),
            ..self
        }
    }

    pub async fn run(mut self) {
        loop {
            self.run_membership().await;
        }
    }

    /// Joins and runs until the membership ends.
    pub async fn run_membership(&mut self) -> MembershipEnd {
        self.subscribe();
        loop {
            think(&self.random, 200).await;
            if self.join().await {
                break;
            }
            if std::mem::take(&mut self.is_rejected) {
                return MembershipEnd::Rejected;
            }
        }
        while self.step().await {
            think(&self.random, self.world.swarm.think_ms_max * 2).await;
        }
        MembershipEnd::Ended
    }

    fn subscribe(&self) {
        let subscription = self.subscription.clone();
        self.world.subscriptions.set(&self.group, &self.name, subscription);
    }

    async fn join(&mut self) -> bool {
        if self.link.find_coordinator(&self.group).await.is_none() {
            return false;
        }
        self.membership.prepare_join(&self.random);
        let has_joined = self.heartbeat().await && self.membership.epoch > 0;
        if has_joined {
            self.world.counters.hit(Coverage::ConsumerJoined);
        }
        has_joined
    }

    /// Performs one random action. Returns whether the membership continues.
    async fn step(&mut self) -> bool {
        if !self.world.phase.is_liveness() {
            match self.random.below(80) {
                0 | 1 => return self.leave().await,
                // The pause may exceed the session timeout.
                2 | 3 => {
                    let pause_ms = self.random.below(self.world.swarm.session_timeout_ms * 3 / 2);
                    time::sleep(Duration::from_millis(pause_ms)).await;
                }
                4 => return self.crash(),
                5 if self.protocol == Protocol::Consumer => {
                    self.subscription = Subscription::draw(&self.random);
                    self.subscribe();
                    self.membership.request_full_heartbeat();
                }
                6 | 7 => return self.send_invalid_request().await,
                _ => {}
            }
        }
        self.membership.maybe_revoke(&self.random);
        // Like a real client, the member sends an early heartbeat only to report a change or to retry.
        let is_due = self.timer.is_due(&self.world) || self.membership.needs_full_heartbeat();
        if is_due && !self.heartbeat().await {
            return false;
        }
        match self.random.below(5) {
            0 | 1 => true,
            2 => {
                self.fetch().await;
                true
            }
            _ => self.commit().await,
        }
    }

    /// Sends a heartbeat, with the owned partitions if they changed. Returns whether the membership continues.
    async fn heartbeat(&mut self) -> bool {
        let heartbeat = self.next_heartbeat();
        let sent = self.world.moment();
        let Ok(reply) = self.send(&heartbeat).await else {
            self.membership.record_unanswered_heartbeat();
            return true;
        };
        let code = reply.code;
        self.link.handle_error(code);
        self.world.verdict.trace(|| {
            let id = &self.membership.id;
            let epoch = reply.epoch;
            format!(
                "heartbeat of {id} in {}: {code}, epoch {epoch}, owns {:?}",
                self.group,
                self.membership.owned()
            )
        });
        match code {
            ErrorCode::NONE if reply.has_unknown_topic => self.membership.mark_out_of_sync(),
            ErrorCode::NONE => {
                self.timer.restart(&self.world, reply.interval_ms);
                let is_full = heartbeat.full_state.is_some();
                self.membership
                    .apply_response(reply.epoch, reply.new_assignment, sent, is_full, &self.link);
            }
            code if ends_membership(code) => {
                self.is_rejected = self.membership.epoch == 0 && code == ErrorCode::GROUP_ID_NOT_FOUND;
                self.membership.handle_fencing(code);
                return false;
            }
            // Only a joining member gets this error. It means that the previous member with the same instance ID still has
            // a session.
            ErrorCode::UNRELEASED_INSTANCE_ID => {
                self.world.counters.hit(Coverage::InstanceUnreleased);
                return false;
            }
            _ => self.membership.mark_out_of_sync(),
        }
        true
    }

    fn next_heartbeat(&self) -> Heartbeat {
        let full_state = || MemberState {
            subscription: self.subscription.clone(),
            owned: self.membership.owned().clone(),
        };
        Heartbeat {
            group: self.group.clone(),
            member_id: self.membership.id.clone(),
            instance_id: self.membership.instance_id.clone(),
            epoch: self.membership.epoch,
            full_state: self.membership.needs_full_heartbeat().then(full_state),
        }
    }

    async fn send(&mut self, heartbeat: &Heartbeat) -> Result<HeartbeatResult, ClientError> {
        heartbeat.send(self.protocol, &self.world.topics, &mut self.link).await
    }

    async fn commit(&mut self) -> bool {
        self.commits += 1;
        let Some(offset_key) = self.pick_owned_partition() else {
            return true;
        };
        let code = self.commit_as(self.membership.epoch, &offset_key).await;
        match code {
            Some(ErrorCode::STALE_MEMBER_EPOCH) => {
                if self.membership.is_state_certain() {
                    let message = format!(
                        "{offset_key:?}: a commit in the member's epoch {} was stale",
                        self.membership.epoch
                    );
                    self.world.verdict.report("groups", message);
                }
                self.membership.request_full_heartbeat();
            }
            Some(code) if ends_membership(code) => {
                self.membership.handle_fencing(code);
                return false;
            }
            _ => {}
        }
        true
    }

    async fn commit_as(&mut self, epoch: i32, offset_key: &OffsetKey) -> Option<ErrorCode> {
        let world = self.world.clone();
        let id = self.membership.id.clone();
        let committer = Committer {
            id: &id,
            instance_id: self.membership.instance_id.as_deref(),
            epoch,
        };
        offsets::commit(&world, &mut self.link, committer, offset_key).await
    }

    async fn fetch(&mut self) {
        let Some(offset_key) = self.pick_owned_partition() else {
            return;
        };
        let member = Committer {
            id: &self.membership.id,
            instance_id: None,
            epoch: self.membership.epoch,
        };
        let member = self.random.one_in(2).then_some(member);
        offsets::fetch(&self.world, &mut self.link, &self.random, member, &offset_key).await;
    }

    /// Picks an owned partition whose topic name is known.
    fn pick_owned_partition(&self) -> Option<OffsetKey> {
        let index = offsets::pick_index(&self.world, &self.random, self.commits, self.membership.owned().len());
        let (topic_id, partition) = self.membership.owned().iter().nth(index)?;
        let topic = self
            .world
            .topics
            .live_topics()
            .into_iter()
            .find(|topic| topic.id == *topic_id)?;
        Some((self.group.clone(), topic.name, *partition))
    }

    /// Leaves the group permanently, or temporarily if the member is static. Always returns `false`.
    async fn leave(&mut self) -> bool {
        let is_temporary = self.membership.instance_id.is_some() && !self.random.one_in(3);
        let offset_key = self.pick_owned_partition();
        self.membership.leave(is_temporary);
        let heartbeat = Heartbeat {
            epoch: if is_temporary { STATIC_LEAVE_EPOCH } else { LEAVE_EPOCH },
            ..self.next_heartbeat()
        };
        let result = self.send(&heartbeat).await;
        let has_left = result.is_ok_and(|reply| reply.code.is_none());
        self.world
            .verdict
            .trace(|| format!("{} leaves {}: {has_left}", self.membership.id, self.group));
        if has_left {
            self.world.counters.hit(if is_temporary {
                Coverage::StaticMemberLeft
            } else {
                Coverage::ConsumerLeft
            });
            if let Some(offset_key) = offset_key {
                self.expect_commit_rejection("a member that has left", self.membership.epoch, &offset_key)
                    .await;
            }
            let downtime_ms = self.random.below(self.world.swarm.session_timeout_ms / 2);
            time::sleep(Duration::from_millis(downtime_ms)).await;
        }
        if self.membership.instance_id.is_none() || self.random.one_in(2) {
            self.membership.id.clear();
        }
        false
    }

    /// Simulates a crash and restart. The old member keeps its partitions until its session expires.
    fn crash(&mut self) -> bool {
        self.membership.id.clear();
        false
    }

    /// Sends an invalid request, which the coordinator must reject.
    async fn send_invalid_request(&mut self) -> bool {
        let Some(offset_key) = self.pick_owned_partition() else {
            return true;
        };
        if self.membership.instance_id.is_some() && self.random.one_in(2) {
            self.join_with_same_instance_id().await
        } else {
            self.expect_commit_rejection("a future epoch", self.membership.epoch + 1, &offset_key)
                .await;
            true
        }
    }

    async fn expect_commit_rejection(&mut self, committer: &str, epoch: i32, offset_key: &OffsetKey) {
        let last_success = self.membership.last_success();
        let is_state_certain = self.membership.is_state_certain();
        let code = self.commit_as(epoch, offset_key).await;
        if code == Some(ErrorCode::NONE) && self.world.moment().is_still_valid(last_success) && is_state_certain {
            let message = format!("{offset_key:?}: a commit from {committer} was accepted");
            self.world.verdict.report("groups", message);
        }
    }

    /// Joins as a second process with the instance ID of this live member (KIP-345, KIP-848).
    async fn join_with_same_instance_id(&mut self) -> bool {
        let id = self.random.uuid().to_string();
        let last_success = self.membership.last_success();
        let heartbeat = Heartbeat {
            member_id: id.clone(),
            epoch: 0,
            full_state: Some(MemberState {
                subscription: self.subscription.clone(),
                owned: BTreeSet::new(),
            }),
            ..self.next_heartbeat()
        };
        let reply = self.send(&heartbeat).await;
        let now = self.world.moment();
        match reply.map(|reply| reply.code) {
            Ok(ErrorCode::UNRELEASED_INSTANCE_ID) => {
                self.world.counters.hit(Coverage::InstanceUnreleased);
                return true;
            }
            Ok(ErrorCode::NONE) if self.membership.is_state_certain() && now.is_still_valid(last_success) => {
                let message = format!(
                    "{:?}: another member joined with the instance ID of a live member",
                    self.membership.holder()
                );
                self.world.verdict.report("groups", message);
            }
            _ => {}
        }
        // Reset this member's state, because the second process may have joined and taken over all its partitions.
        self.membership.reset();
        self.membership.id = id;
        false
    }
}
