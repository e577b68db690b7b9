//! A consumer group member, using the classic or the consumer protocol (KIP-848).
//!
//! Joining, heartbeats and commits happen inside `poll`. There is no background task, so a caller that may process the
//! records of one poll for longer than the session timeout must call `keep_alive`. Commits use the offsets that the
//! caller has marked.

mod assignor;
mod classic;
mod consumer;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use klamm_io::Monotonic;
use klamm_protocol::Request;
use klamm_protocol::messages::consumer_group_heartbeat_response::Assignment;
use klamm_protocol::messages::offset_commit_request::OffsetCommitRequest;
use klamm_protocol::messages::offset_fetch_request::{
    OffsetFetchRequest, OffsetFetchRequestGroup, OffsetFetchRequestTopic, OffsetFetchRequestTopics,
};
use klamm_types::{ErrorCode, TopicPartition};

use crate::consumer::EpochOffset;
use crate::offset_commit::{LAST_VERSION_BY_NAME, commit_error, commit_topics, fetch_error};
use crate::{Client, ClientError, ConsumedRecord, ConsumerConfig, CoordinatorKey, PartitionConsumer};

pub use assignor::Assignor;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GroupProtocol {
    /// The group leader assigns the partitions.
    Classic,
    /// The coordinator assigns the partitions.
    Consumer,
}

#[derive(Clone, Debug)]
pub struct GroupConfig {
    pub group: String,
    pub protocol: GroupProtocol,
    /// The assignor for the classic protocol.
    pub assignor: Assignor,
    /// The `group.remote.assignor` setting of the consumer protocol, or `None` for the coordinator's default.
    pub server_assignor: Option<String>,
    /// The `group.instance.id` setting. If it is set, the consumer is a static member of the group.
    pub instance_id: Option<String>,
    /// The session timeout for the classic protocol. In the consumer protocol, the coordinator sets the timeout.
    pub session_timeout: Duration,
    pub rebalance_timeout: Duration,
    pub heartbeat_interval: Duration,
    /// `auto.commit.interval.ms`, or `None` to commit only on request.
    pub auto_commit: Option<Duration>,
    /// The metadata that is stored with each committed offset.
    pub commit_metadata: String,
    /// The fetch settings, and the start position for partitions without a committed offset.
    pub consumer: ConsumerConfig,
}

/// A change of a member's assignment, corresponding to a call of Java's `ConsumerRebalanceListener`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RebalanceEvent {
    Revoked(Vec<TopicPartition>),
    /// A rebalance has completed and added these partitions, of which there may be none.
    Assigned(Vec<TopicPartition>),
}

/// A member of a group.
#[derive(Debug)]
pub struct GroupConsumer {
    /// The client used for fetches. Coordinator requests use separate connections, so that they never wait behind a fetch.
    client: Client,
    coordinator: Client,
    config: GroupConfig,
    topics: Vec<String>,
    member_id: String,
    membership: Option<Membership>,
    consumer: PartitionConsumer,
    /// The offset to commit and resume from for each assigned partition, once it is known.
    positions: BTreeMap<TopicPartition, Option<EpochOffset>>,
    /// The last assignment (consumer protocol), kept while one of its topics is missing from the metadata. The coordinator
    /// sends an assignment only once, so the member applies the saved assignment again at each heartbeat.
    unresolved_assignment: Option<Assignment>,
    /// The assignment (consumer protocol) that `keep_alive` has received and the next `poll` applies.
    deferred_assignment: Option<Assignment>,
    /// The state that the classic protocol carries from one generation to the next.
    generation: classic::Generation,
    /// The events that the caller has not taken yet, or `None` if the caller does not observe rebalances. `poll` returns
    /// as soon as there is an event, so the list holds the events of at most one heartbeat.
    events: Option<Vec<RebalanceEvent>>,
    next_heartbeat: Monotonic,
    next_keep_alive: Monotonic,
    next_commit: Monotonic,
    heartbeat_interval: Duration,
}

/// The member's current registration with the group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Membership {
    /// The generation (classic protocol) or the member epoch (consumer protocol).
    epoch: i32,
}

impl GroupConsumer {
    /// Creates a consumer that has not joined the group yet.
    pub fn new(client: &Client, config: GroupConfig) -> Self {
        Self {
            client: client.clone(),
            coordinator: Client::new(client.io().clone(), client.config().clone()),
            topics: Vec::new(),
            member_id: String::new(),
            membership: None,
            consumer: PartitionConsumer::new(client.clone(), config.consumer.clone()),
            positions: BTreeMap::new(),
            unresolved_assignment: None,
            deferred_assignment: None,
            generation: classic::Generation::default(),
            events: None,
            next_heartbeat: Monotonic::default(),
            next_keep_alive: Monotonic::default(),
            next_commit: Monotonic::default(),
            heartbeat_interval: config.heartbeat_interval,
            config,
        }
    }

    /// Sets the subscribed topics. A change makes the member rejoin.
    pub fn subscribe(&mut self, topics: Vec<String>) {
        if self.topics != topics {
            self.topics = topics;
            self.membership = None;
        }
    }

    /// Makes `poll` return without records after each change of the assignment. The caller must then call
    /// [`Self::take_rebalance_events`].
    pub fn observe_rebalances(&mut self) {
        self.events.get_or_insert_default();
    }

    pub fn take_rebalance_events(&mut self) -> Vec<RebalanceEvent> {
        self.events.as_mut().map(std::mem::take).unwrap_or_default()
    }

    /// Returns the currently assigned partitions.
    pub fn assignment(&self) -> impl Iterator<Item = &TopicPartition> {
        self.positions.keys()
    }

    /// Returns the buffered records, or waits up to `limit` for new ones. Returns an empty list on timeout. Also joins
    /// the group and sends heartbeats.
    pub async fn poll(&mut self, limit: Duration) -> Result<Vec<ConsumedRecord>, ClientError> {
        let clock = self.client.io().clock.clone();
        let deadline = clock.monotonic().plus(limit);
        loop {
            if self.membership.is_none() && !self.is_cooperative() {
                self.revoke_all();
            }
            if self.events.as_ref().is_some_and(|events| !events.is_empty()) {
                return Ok(Vec::new());
            }
            if self.membership.is_none() {
                self.join().await?;
                continue;
            }
            if clock.monotonic() >= self.next_heartbeat {
                self.heartbeat().await?;
                continue;
            }
            if let Some(interval) = self.config.auto_commit
                && clock.monotonic() >= self.next_commit
            {
                self.next_commit = clock.monotonic().plus(interval);
                self.commit_or_rejoin().await?;
                continue;
            }
            let next = deadline.min(self.next_heartbeat);
            let lookup_deadline = match self.config.protocol {
                GroupProtocol::Classic => next,
                GroupProtocol::Consumer => deadline.min(self.next_heartbeat.plus(HEARTBEAT_DELAY_MAX)),
            };
            let records = self.consumer.poll_until(next, lookup_deadline).await?;
            self.initialize_positions(&records);
            if !records.is_empty() || self.is_at_end() || clock.monotonic() >= deadline {
                return Ok(records);
            }
        }
    }

    /// Returns the time until [`Self::keep_alive`] is due.
    pub fn keep_alive_delay(&self) -> Duration {
        let now = self.client.io().clock.monotonic();
        self.next_heartbeat.max(self.next_keep_alive).since(now)
    }

    /// Sends a heartbeat and any due commit while the caller still processes records. The assignment stays unchanged: the
    /// heartbeat of the next `poll` is still due, and handles a rebalance or the loss of the membership.
    pub async fn keep_alive(&mut self) -> Result<(), ClientError> {
        let clock = self.client.io().clock.clone();
        match (self.membership, self.config.protocol) {
            (None, _) => {}
            (Some(_), GroupProtocol::Classic) => self.send_classic_heartbeat().await.map(drop)?,
            (Some(membership), GroupProtocol::Consumer) => self.keep_alive_consumer(membership.epoch).await?,
        }
        if let Some(interval) = self.config.auto_commit
            && clock.monotonic() >= self.next_commit
        {
            self.next_commit = clock.monotonic().plus(interval);
            match self.commit().await {
                Err(ClientError::Code { code, .. }) if is_membership_error(code) => {}
                result => result?,
            }
        }
        self.next_keep_alive = clock.monotonic().plus(self.heartbeat_interval);
        Ok(())
    }

    /// Marks a record as processed, so that the next commit includes it.
    pub fn mark(&mut self, record: &ConsumedRecord) {
        if let Some(position) = self.positions.get_mut(&record.partition) {
            *position = Some(EpochOffset {
                offset: record.offset + 1,
                epoch: record.leader_epoch,
            });
        }
    }

    /// Marks everything that `poll` has returned or skipped, such as transaction markers.
    pub fn mark_polled(&mut self) {
        for (tp, position) in &mut self.positions {
            *position = self.consumer.epoch_offset(tp).or(*position);
        }
    }

    /// See [`PartitionConsumer::is_at_end`].
    pub fn is_at_end(&self) -> bool {
        self.consumer.is_at_end()
    }

    /// See [`PartitionConsumer::position`].
    pub fn position(&self, partition: &TopicPartition) -> Option<i64> {
        self.consumer.position(partition)
    }

    /// Initializes each unknown position from the partition's first record in `records`, or from the fetch position if
    /// `records` has no record of that partition.
    fn initialize_positions(&mut self, records: &[ConsumedRecord]) {
        for record in records {
            if let Some(position @ None) = self.positions.get_mut(&record.partition) {
                *position = Some(EpochOffset {
                    offset: record.offset,
                    epoch: record.leader_epoch,
                });
            }
        }
        for (tp, position) in &mut self.positions {
            if position.is_none() {
                *position = self.consumer.epoch_offset(tp);
            }
        }
    }

    /// Commits the marked offsets.
    pub async fn commit(&mut self) -> Result<(), ClientError> {
        let positions = self.positions.iter();
        let offsets =
            positions.filter_map(|(tp, position)| Some((tp, (*position)?, self.config.commit_metadata.clone())));
        let topics = commit_topics(offsets.collect());
        let (Some(membership), false) = (self.membership, topics.is_empty()) else {
            return Ok(());
        };
        let request = OffsetCommitRequest {
            group_id: self.config.group.clone(),
            generation_id_or_member_epoch: membership.epoch,
            member_id: self.member_id.clone(),
            group_instance_id: self.config.instance_id.clone(),
            topics,
            ..Default::default()
        };
        let response = self.send(&request, LAST_VERSION_BY_NAME, commit_error).await?;
        let mut partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
        partitions.try_for_each(|partition| ClientError::check(partition.error_code, None))
    }

    /// Commits the marked offsets. A membership error makes the member rejoin the group and is not returned as a failure.
    async fn commit_or_rejoin(&mut self) -> Result<(), ClientError> {
        match self.commit().await {
            Err(ClientError::Code { code, .. }) if is_membership_error(code) => {
                self.reset_membership(code);
                Ok(())
            }
            result => result,
        }
    }

    /// Disables auto-commit, also for [`Self::close`].
    pub fn stop_committing(&mut self) {
        self.config.auto_commit = None;
    }

    /// Commits if auto-commit is enabled, and leaves the group. A static member keeps its membership. Returns `false` if
    /// the coordinator has rejected the commit because the membership had ended.
    pub async fn close(mut self) -> Result<bool, ClientError> {
        let membership = self.membership;
        if self.config.auto_commit.is_some() {
            self.commit_or_rejoin().await?;
        }
        let is_accepted = self.membership == membership;
        match self.config.protocol {
            GroupProtocol::Classic => self.leave_classic().await?,
            GroupProtocol::Consumer => self.leave_consumer().await?,
        }
        Ok(is_accepted)
    }

    /// Sends a request to the group's coordinator, and retries it while `error_code` returns a retriable code.
    async fn send<R: Request>(
        &self,
        request: &R,
        version_max: i16,
        error_code: impl Fn(&R::Response) -> ErrorCode,
    ) -> Result<R::Response, ClientError> {
        let key = CoordinatorKey::Group(&self.config.group);
        self.coordinator
            .send_to_coordinator_with_max_version(key, request, version_max, error_code)
            .await
    }

    async fn join(&mut self) -> Result<(), ClientError> {
        match self.config.protocol {
            GroupProtocol::Classic => self.join_classic().await,
            GroupProtocol::Consumer => self.join_consumer().await,
        }
    }

    async fn heartbeat(&mut self) -> Result<(), ClientError> {
        match self.config.protocol {
            GroupProtocol::Classic => self.heartbeat_classic().await,
            GroupProtocol::Consumer => self.heartbeat_consumer().await,
        }
    }

    /// Makes the member rejoin the group. The member gets a new ID if the coordinator does not know its current ID.
    fn reset_membership(&mut self, code: ErrorCode) {
        self.membership = None;
        if code == ErrorCode::UNKNOWN_MEMBER_ID {
            self.member_id.clear();
        }
        // After any error other than a rebalance, other members may already own this member's partitions.
        if self.is_cooperative() && code != ErrorCode::REBALANCE_IN_PROGRESS {
            self.revoke_all();
        }
    }

    /// Returns whether the member keeps its partitions while it rejoins a classic group (KIP-429).
    fn is_cooperative(&self) -> bool {
        self.config.protocol == GroupProtocol::Classic && self.config.assignor == Assignor::CooperativeSticky
    }

    fn revoke_all(&mut self) {
        let revoked: Vec<TopicPartition> = std::mem::take(&mut self.positions).into_keys().collect();
        if !revoked.is_empty() {
            self.record_event(RebalanceEvent::Revoked(revoked));
        }
    }

    fn record_event(&mut self, event: RebalanceEvent) {
        if let Some(events) = &mut self.events {
            events.push(event);
        }
    }

    fn schedule_heartbeat(&mut self) {
        let now = self.client.io().clock.monotonic();
        self.next_heartbeat = now.plus(self.heartbeat_interval);
    }

    /// Replaces the assignment with `partitions`. Newly assigned partitions start at their committed offsets.
    async fn assign(&mut self, partitions: BTreeSet<TopicPartition>) -> Result<(), ClientError> {
        let new: Vec<TopicPartition> = partitions
            .iter()
            .filter(|tp| !self.positions.contains_key(tp))
            .cloned()
            .collect();
        let committed = self.fetch_committed_offsets(&new).await?;
        let uncommitted = committed.iter().filter(|(_, offset)| offset.is_none());
        let uncommitted: Vec<String> = uncommitted.map(|(tp, _)| tp.to_string()).collect();
        if self.config.consumer.forbids_reset && !uncommitted.is_empty() {
            return Err(ClientError::NoOffset(uncommitted.join(", ")));
        }
        let (retained, revoked): (BTreeMap<_, _>, BTreeMap<_, _>) = std::mem::take(&mut self.positions)
            .into_iter()
            .partition(|(tp, _)| partitions.contains(tp));
        if !revoked.is_empty() {
            self.record_event(RebalanceEvent::Revoked(revoked.into_keys().collect()));
        }
        self.record_event(RebalanceEvent::Assigned(new));
        // Replace the consumer, because its in-flight fetches may be for revoked partitions.
        self.consumer = PartitionConsumer::new(self.client.clone(), self.config.consumer.clone());
        let reset = self.config.consumer.reset;
        for (tp, position) in retained.into_iter().chain(committed) {
            match position {
                Some(position) => self.consumer.resume(tp.clone(), position),
                None => self.consumer.assign(tp.clone(), reset),
            }
            self.positions.insert(tp, position);
        }
        let now = self.client.io().clock.monotonic();
        self.next_commit = self.config.auto_commit.map_or(now, |interval| now.plus(interval));
        Ok(())
    }

    /// Fetches the committed offsets. A partition without a committed offset maps to `None`.
    async fn fetch_committed_offsets(
        &self,
        partitions: &[TopicPartition],
    ) -> Result<BTreeMap<TopicPartition, Option<EpochOffset>>, ClientError> {
        let mut committed: BTreeMap<TopicPartition, Option<EpochOffset>> =
            partitions.iter().map(|tp| (tp.clone(), None)).collect();
        if committed.is_empty() {
            return Ok(committed);
        }
        let request = offset_fetch_request(&self.config.group, partitions);
        let response = self.send(&request, LAST_VERSION_BY_NAME, fetch_error).await?;
        ClientError::check(fetch_error(&response).0, None)?;
        let groups = response.groups.iter().flat_map(|group| &group.topics);
        for topic in groups {
            for partition in &topic.partitions {
                ClientError::check(partition.error_code, None)?;
                let offset = partition.committed_offset;
                committed.insert(
                    TopicPartition::new(&topic.name, partition.partition_index),
                    (offset >= 0).then_some(EpochOffset {
                        offset,
                        epoch: partition.committed_leader_epoch,
                    }),
                );
            }
        }
        Ok(committed)
    }
}

fn offset_fetch_request(group: &str, partitions: &[TopicPartition]) -> OffsetFetchRequest {
    let topics = TopicPartition::by_topic(partitions);
    let batched = topics
        .into_iter()
        .map(|(topic, partition_indexes)| OffsetFetchRequestTopics {
            name: topic.to_string(),
            partition_indexes,
            ..Default::default()
        });
    OffsetFetchRequest {
        groups: vec![OffsetFetchRequestGroup {
            group_id: group.to_owned(),
            topics: Some(batched.collect()),
            ..Default::default()
        }],
        require_stable: true,
        topics: Some(Vec::<OffsetFetchRequestTopic>::new()),
        ..Default::default()
    }
}

/// Returns whether the error requires the member to rejoin.
fn is_membership_error(code: ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::ILLEGAL_GENERATION
            | ErrorCode::UNKNOWN_MEMBER_ID
            | ErrorCode::REBALANCE_IN_PROGRESS
            | ErrorCode::FENCED_MEMBER_EPOCH
            | ErrorCode::STALE_MEMBER_EPOCH
    )
}

/// Returns the code that decides on a retry. The member handles a membership error, such as a rebalance, by rejoining instead.
fn heartbeat_error(code: i16) -> ErrorCode {
    match ErrorCode(code) {
        code if is_membership_error(code) => ErrorCode::NONE,
        code => code,
    }
}

/// How long a lookup of leaders or offsets may delay a heartbeat. The coordinator can choose an interval that is shorter than a
/// round trip, so a lookup that every heartbeat interrupted would never finish.
pub(crate) const HEARTBEAT_DELAY_MAX: Duration = Duration::from_secs(3);
