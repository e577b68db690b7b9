//! A share group member (KIP-932), which acquires and acknowledges records individually.
//!
//! Heartbeats, fetches and acknowledgements all happen inside `poll`, `commit` and `close`. A member that calls none of them
//! within its session timeout is removed, and its acquired records go to other members. Each leader has one connection with
//! one request in flight. The coordinator has separate connections, so that its requests never wait behind a fetch.

mod config;
mod membership;
mod session;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use klamm_io::{Monotonic, time};
use klamm_protocol::messages::share_acknowledge_request::ShareAcknowledgeRequest;
use klamm_protocol::messages::share_acknowledge_response::ShareAcknowledgeResponse;
use klamm_protocol::messages::share_fetch_request::ShareFetchRequest;
use klamm_protocol::messages::share_fetch_response::{PartitionData, ShareFetchResponse, ShareFetchableTopicResponse};
use klamm_protocol::messages::share_group_heartbeat_response::Assignment;
use klamm_records::{Batches, DecompressionLimits};
use klamm_types::{ErrorCode, TopicPartition};

use self::session::{Acknowledgements, GAP, Session, TopicIdPartition};
use crate::group_consumer::HEARTBEAT_DELAY_MAX;
use crate::in_flight::InFlight;
use crate::leader_cache::LeaderCache;
use crate::{Client, ClientError, ConsumedRecord, Target};

pub use config::{AcknowledgementMode, AcquireMode, ShareConfig};

/// The way in which a record is acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(i8)]
pub enum AcknowledgeType {
    /// The record was processed.
    Accept = 1,
    /// The record may be redelivered.
    Release = 2,
    /// The record cannot be processed and must not be redelivered.
    Reject = 3,
    /// Extends the acquisition lock. Once the leader confirms the renewal, `poll` returns the record again.
    Renew = 4,
}

/// A record that this member has acquired.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AcquiredRecord {
    pub record: ConsumedRecord,
    /// The delivery count, including this delivery.
    pub delivery_count: i16,
    origin: Origin,
}

/// The leader and partition from which a record was acquired, and to which its acknowledgement must go.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Origin {
    leader: i32,
    id: TopicIdPartition,
}

/// The leader's response to the acknowledgements for one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AcknowledgementResult {
    pub partition: TopicPartition,
    /// The acknowledged offsets, in ascending order.
    pub offsets: Vec<i64>,
    pub error_code: ErrorCode,
}

/// A member of a share group.
#[derive(Debug)]
pub struct ShareConsumer {
    client: Client,
    coordinator: Client,
    config: ShareConfig,
    topics: Vec<String>,
    member_id: String,
    /// The member epoch, which is 0 until the member has joined the group.
    member_epoch: i32,
    next_heartbeat: Monotonic,
    assignment: BTreeSet<TopicIdPartition>,
    /// The last assignment, kept while one of its topics is missing from the metadata. The coordinator sends an assignment
    /// only once, so the member applies the saved assignment again at each heartbeat.
    unresolved_assignment: Option<Assignment>,
    leader_cache: LeaderCache,
    is_metadata_stale: bool,
    /// The share sessions, by leader ID.
    sessions: BTreeMap<i32, Session>,
    /// The leader that received the most recent fetch.
    last_leader: i32,
    requests: InFlight<'static, CompletedRequest>,
    ready: VecDeque<AcquiredRecord>,
    /// The records returned by the last `poll`. In implicit mode, the next `poll` or `commit` accepts them.
    delivered: Vec<(Origin, i64)>,
    renewing: Vec<AcquiredRecord>,
    acknowledgement_results: Vec<AcknowledgementResult>,
}

#[derive(Debug)]
struct CompletedRequest {
    leader: i32,
    sent_acks: Acknowledgements,
    response: Result<ShareFetchResponse, ClientError>,
}

impl ShareConsumer {
    /// Creates a consumer that has not joined the group yet.
    pub fn new(client: &Client, config: ShareConfig) -> Self {
        Self {
            client: client.clone(),
            coordinator: Client::new(client.io().clone(), client.config().clone()),
            config,
            topics: Vec::new(),
            member_id: String::new(),
            member_epoch: 0,
            next_heartbeat: Monotonic::default(),
            assignment: BTreeSet::new(),
            unresolved_assignment: None,
            leader_cache: LeaderCache::default(),
            is_metadata_stale: true,
            sessions: BTreeMap::new(),
            last_leader: -1,
            requests: InFlight::default(),
            ready: VecDeque::new(),
            delivered: Vec::new(),
            renewing: Vec::new(),
            acknowledgement_results: Vec::new(),
        }
    }

    /// Sets the subscribed topics. A change is sent with the next heartbeat.
    pub fn subscribe(&mut self, topics: Vec<String>) {
        if self.topics != topics {
            self.topics = topics;
            self.is_metadata_stale = true;
            self.member_epoch = 0;
        }
    }

    /// Returns the buffered records, or waits up to `timeout` for new ones. Returns an empty list on timeout. Also joins
    /// the group and sends heartbeats.
    pub async fn poll(&mut self, timeout: Duration) -> Result<Vec<AcquiredRecord>, ClientError> {
        let clock = self.client.io().clock.clone();
        let deadline = clock.monotonic().plus(timeout);
        self.acknowledgement_results.clear();
        self.accept_delivered();
        loop {
            if self.member_epoch == 0 || clock.monotonic() >= self.next_heartbeat {
                self.heartbeat().await?;
                continue;
            }
            if !self.ready.is_empty() {
                return Ok(self.deliver());
            }
            let lookup_deadline = deadline.min(self.next_heartbeat.plus(HEARTBEAT_DELAY_MAX));
            match time::timeout(lookup_deadline.since(clock.monotonic()), self.refresh_leaders()).await {
                Err(_) if clock.monotonic() >= deadline => return Ok(Vec::new()),
                Err(_) => continue,
                Ok(refreshed) => refreshed?,
            }
            let next = deadline.min(self.next_heartbeat);
            let step = async {
                self.send_requests();
                if self.requests.is_empty() {
                    // There is nothing to fetch, because no assigned partition has a leader or no partition is assigned.
                    self.client.backoff().wait().await;
                    return None;
                }
                Some(self.requests.next().await)
            };
            match time::timeout(next.since(clock.monotonic()), step).await {
                Err(_) if clock.monotonic() >= deadline => return Ok(Vec::new()),
                Err(_) | Ok(None) => {}
                Ok(Some(completed)) => self.handle_response(completed).await?,
            }
        }
    }

    /// Acknowledges a record. The acknowledgement is sent with the next `poll`, `commit` or `close`.
    pub fn acknowledge(&mut self, record: &AcquiredRecord, kind: AcknowledgeType) {
        assert_eq!(self.config.acknowledgement, AcknowledgementMode::Explicit);
        self.queue_acknowledgement(record.origin.clone(), record.record.offset, kind);
        if kind == AcknowledgeType::Renew {
            self.renewing.push(record.clone());
        }
    }

    /// Sends all pending acknowledgements and waits for the responses. [`ShareConsumer::take_acknowledgement_results`] returns the
    /// results.
    pub async fn commit(&mut self) -> Result<(), ClientError> {
        self.accept_delivered();
        loop {
            self.fail_orphaned_acknowledgements();
            let idle = self.sessions.iter().filter(|(_, session)| !session.is_busy);
            let leaders = idle.filter(|(_, session)| session.has_acknowledgements());
            let leaders: Vec<i32> = leaders.map(|(leader, _)| *leader).collect();
            for leader in leaders {
                self.send_acknowledgements(leader, false);
            }
            let is_waiting = |session: &Session| session.is_busy;
            if !self.sessions.values().any(is_waiting) {
                return Ok(());
            }
            let completed = self.requests.next().await;
            self.handle_response(completed).await?;
        }
    }

    /// Returns the acknowledgement results received since the last call, or since the last `poll` started.
    pub fn take_acknowledgement_results(&mut self) -> Vec<AcknowledgementResult> {
        std::mem::take(&mut self.acknowledgement_results)
    }

    /// Sends the pending acknowledgements, releases all other records, and leaves the group. Returns the results of
    /// those acknowledgements.
    pub async fn close(mut self) -> Result<Vec<AcknowledgementResult>, ClientError> {
        self.acknowledgement_results.clear();
        while self.sessions.values().any(|session| session.is_busy) {
            let completed = self.requests.next().await;
            self.handle_response(completed).await?;
        }
        self.fail_orphaned_acknowledgements();
        let open = self.sessions.iter().filter(|(_, session)| !session.is_new());
        let open: Vec<i32> = open.map(|(leader, _)| *leader).collect();
        for leader in &open {
            self.send_acknowledgements(*leader, true);
        }
        for _ in open {
            let completed = self.requests.next().await;
            self.handle_response(completed).await?;
        }
        self.leave().await?;
        Ok(self.acknowledgement_results)
    }

    fn queue_acknowledgement(&mut self, origin: Origin, offset: i64, kind: AcknowledgeType) {
        let session = self.sessions.entry(origin.leader).or_default();
        session.acknowledge(origin.id, offset, offset, kind as i8);
    }

    fn deliver(&mut self) -> Vec<AcquiredRecord> {
        let records: Vec<AcquiredRecord> = self.ready.drain(..).collect();
        if self.config.acknowledgement == AcknowledgementMode::Implicit {
            let delivered = records.iter().map(|r| (r.origin.clone(), r.record.offset));
            self.delivered = delivered.collect();
        }
        records
    }

    fn accept_delivered(&mut self) {
        for (origin, offset) in std::mem::take(&mut self.delivered) {
            self.queue_acknowledgement(origin, offset, AcknowledgeType::Accept);
        }
    }

    /// Fails the pending acknowledgements of share sessions that have been closed.
    fn fail_orphaned_acknowledgements(&mut self) {
        let orphaned = self.sessions.values_mut().map(Session::take_orphaned);
        let orphaned: Vec<_> = orphaned.filter(|acks| !acks.is_empty()).collect();
        for acks in orphaned {
            self.record_acknowledgement_results(acks, |_| ErrorCode::NOT_LEADER_OR_FOLLOWER);
        }
    }

    async fn refresh_leaders(&mut self) -> Result<(), ClientError> {
        if self.is_metadata_stale && !self.topics.is_empty() {
            self.leader_cache
                .update(&self.client.metadata(Some(&self.topics)).await?);
            self.is_metadata_stale = false;
        }
        Ok(())
    }

    /// Sends a request to each idle leader for which there are partitions to fetch, session changes or acknowledgements.
    fn send_requests(&mut self) {
        self.fail_orphaned_acknowledgements();
        let mut by_leader: BTreeMap<i32, BTreeSet<TopicIdPartition>> = BTreeMap::new();
        for id in &self.assignment {
            let partition = &id.partition;
            match self.leader_cache.leader(&partition.topic, partition.partition.0) {
                Some(leader) => drop(by_leader.entry(leader.node).or_default().insert(id.clone())),
                None => self.is_metadata_stale = true,
            }
        }
        let is_limited = self.config.acquire == AcquireMode::RecordLimit;
        let leaders: BTreeSet<i32> = self.sessions.keys().chain(by_leader.keys()).copied().collect();
        // Visit the leaders round-robin, starting after the leader that received the most recent fetch.
        let (before, after): (Vec<i32>, Vec<i32>) = leaders.into_iter().partition(|l| *l <= self.last_leader);
        for leader in after.into_iter().chain(before) {
            let session = self.sessions.entry(leader).or_default();
            if session.is_busy {
                continue;
            }
            let partitions = by_leader.remove(&leader).unwrap_or_default();
            if partitions.is_empty() && !session.is_outdated(&partitions) && !session.has_acknowledgements() {
                continue;
            }
            if !is_limited || self.requests.is_empty() {
                self.last_leader = leader;
                self.send_fetch(leader, partitions);
            } else if session.has_acknowledgements() {
                self.send_acknowledgements(leader, false);
            }
        }
    }

    fn send_fetch(&mut self, leader: i32, partitions: BTreeSet<TopicIdPartition>) {
        let mut request = ShareFetchRequest {
            group_id: Some(self.config.group.clone()),
            member_id: Some(self.member_id.clone()),
            max_wait_ms: i32::try_from(self.config.wait.as_millis()).unwrap_or(i32::MAX),
            min_bytes: self.config.bytes_min,
            max_bytes: self.config.bytes_max,
            max_records: self.config.records_max,
            batch_size: self.config.records_max,
            share_acquire_mode: self.config.acquire as i8,
            ..Default::default()
        };
        let sent_acks = self
            .sessions
            .entry(leader)
            .or_default()
            .prepare_fetch(&mut request, partitions);
        let client = self.client.clone();
        let wait = self.config.wait;
        self.requests.push(async move {
            let response = async {
                let connection = client.connection(Target::Node(leader)).await?;
                connection.send_with_extra_timeout(&request, wait).await
            };
            CompletedRequest {
                leader,
                sent_acks,
                response: response.await,
            }
        });
    }

    fn send_acknowledgements(&mut self, leader: i32, is_last: bool) {
        let mut request = ShareAcknowledgeRequest {
            group_id: Some(self.config.group.clone()),
            member_id: Some(self.member_id.clone()),
            ..Default::default()
        };
        let session = self.sessions.entry(leader).or_default();
        let sent_acks = session.prepare_acknowledge(&mut request, is_last);
        let client = self.client.clone();
        self.requests.push(async move {
            let response = async {
                let connection = client.connection(Target::Node(leader)).await?;
                connection.send(&request).await.map(to_fetch_response)
            };
            CompletedRequest {
                leader,
                sent_acks,
                response: response.await,
            }
        });
    }

    async fn handle_response(&mut self, completed: CompletedRequest) -> Result<(), ClientError> {
        let session = self.sessions.entry(completed.leader).or_default();
        session.is_busy = false;
        let failure = match &completed.response {
            Err(error) => {
                session.reset();
                Some((ErrorCode::NETWORK_EXCEPTION, error.clone()))
            }
            Ok(response) if response.error_code != 0 => {
                let code = ErrorCode(response.error_code);
                if is_session_error(code) {
                    session.reset()
                } else {
                    session.advance()
                }
                let message = response.error_message.clone();
                Some((code, ClientError::Code { code, message }))
            }
            Ok(_) => {
                session.advance();
                None
            }
        };
        if let Some((code, error)) = failure {
            self.record_acknowledgement_results(completed.sent_acks, |_| code);
            return if error.is_retriable() {
                self.backoff_and_refresh().await
            } else {
                Err(error)
            };
        }
        let topics = completed
            .response
            .map(|response| response.responses)
            .unwrap_or_default();
        let outcome = |id: &TopicIdPartition| {
            let partitions = topics.iter().filter(|topic| topic.topic_id == id.topic_id);
            let mut partitions = partitions.flat_map(|topic| &topic.partitions);
            let found = partitions.find(|data| data.partition_index == id.partition.partition.0);
            ErrorCode(found.map_or(0, |data| data.acknowledge_error_code))
        };
        self.record_acknowledgement_results(completed.sent_acks, outcome);
        self.buffer_records(completed.leader, &topics).await
    }

    /// Stores the results of acknowledgements. Records whose lock was renewed become ready for `poll` again.
    fn record_acknowledgement_results(
        &mut self,
        sent_acks: Acknowledgements,
        outcome: impl Fn(&TopicIdPartition) -> ErrorCode,
    ) {
        for (id, ranges) in sent_acks {
            let outcome = outcome(&id);
            let without_gaps = ranges.iter().filter(|(_, (_, kind))| *kind != GAP);
            let offsets: Vec<i64> = without_gaps.map(|(offset, _)| *offset).collect();
            let is_acknowledged =
                |record: &AcquiredRecord| record.origin.id == id && ranges.contains_key(&record.record.offset);
            let (renewed, others) = (self.renewing.drain(..)).partition(is_acknowledged);
            self.renewing = others;
            if outcome.is_none() {
                self.ready.extend::<Vec<AcquiredRecord>>(renewed);
            }
            if !offsets.is_empty() {
                self.acknowledgement_results.push(AcknowledgementResult {
                    partition: id.partition,
                    offsets,
                    error_code: outcome,
                });
            }
        }
    }

    async fn buffer_records(&mut self, leader: i32, topics: &[ShareFetchableTopicResponse]) -> Result<(), ClientError> {
        let mut has_retriable_error = false;
        for topic in topics {
            for data in &topic.partitions {
                match ErrorCode(data.error_code) {
                    ErrorCode::NONE => {}
                    code if code.is_retriable() => {
                        has_retriable_error = true;
                        continue;
                    }
                    code => {
                        let message = data.error_message.clone();
                        return Err(ClientError::Code { code, message });
                    }
                }
                let is_same_partition = |id: &&TopicIdPartition| {
                    id.topic_id == topic.topic_id && id.partition.partition.0 == data.partition_index
                };
                // Ignore the records of a partition that is no longer assigned. The leader releases them when their locks
                // expire.
                if let Some(id) = self.assignment.iter().find(is_same_partition).cloned() {
                    self.buffer_partition_records(Origin { leader, id }, data)?;
                }
            }
        }
        if has_retriable_error {
            self.backoff_and_refresh().await
        } else {
            Ok(())
        }
    }

    /// Buffers the acquired records of one partition. The response contains whole batches, which may include records that
    /// this member has not acquired.
    fn buffer_partition_records(&mut self, origin: Origin, data: &PartitionData) -> Result<(), ClientError> {
        let mut acquired: Vec<(i64, i64, i16)> = (data.acquired_records.iter())
            .map(|range| (range.first_offset, range.last_offset, range.delivery_count))
            .collect();
        acquired.sort_unstable();
        let partition = &origin.id.partition;
        let corrupt = |reason: String| ClientError::Records {
            topic: partition.topic.to_string(),
            partition: partition.partition.0,
            reason,
        };
        let mut offsets = Vec::new();
        for batch in Batches::new(data.records.bytes()) {
            let batch = batch.map_err(|e| corrupt(e.to_string()))?;
            if batch.is_control() {
                continue;
            }
            batch.verify_crc().map_err(|e| corrupt(e.to_string()))?;
            let mut records = batch
                .records(&DecompressionLimits::default())
                .map_err(|e| corrupt(e.to_string()))?;
            while let Some(record) = records.next_record().map_err(|e| corrupt(e.to_string()))? {
                let offset = record.offset.0;
                let index = acquired.partition_point(|(_, last, _)| *last < offset);
                let Some(&(_, _, delivery_count)) = acquired.get(index).filter(|(first, _, _)| *first <= offset) else {
                    continue;
                };
                offsets.push(offset);
                self.ready.push_back(AcquiredRecord {
                    record: ConsumedRecord::new(partition, &batch, &record),
                    delivery_count,
                    origin: origin.clone(),
                });
            }
        }
        let session = self.sessions.entry(origin.leader).or_default();
        for (first, last) in find_gaps(&acquired, &offsets) {
            session.acknowledge(origin.id.clone(), first, last, GAP);
        }
        Ok(())
    }

    /// Marks the metadata as stale and backs off.
    async fn backoff_and_refresh(&mut self) -> Result<(), ClientError> {
        self.is_metadata_stale = true;
        self.client.backoff().wait().await;
        Ok(())
    }
}

/// Returns the ranges within `acquired` that contain none of `offsets`. Both inputs must be sorted.
fn find_gaps(acquired: &[(i64, i64, i16)], offsets: &[i64]) -> Vec<(i64, i64)> {
    let mut gaps = Vec::new();
    for &(first, last, _) in acquired {
        let mut next = first;
        let from = offsets.partition_point(|offset| *offset < first);
        for &offset in offsets.iter().skip(from).take_while(|offset| **offset <= last) {
            if offset > next {
                gaps.push((next, offset - 1));
            }
            next = offset.saturating_add(1);
        }
        if next <= last {
            gaps.push((next, last));
        }
    }
    gaps
}

/// Converts a ShareAcknowledge response into the equivalent ShareFetch response.
fn to_fetch_response(response: ShareAcknowledgeResponse) -> ShareFetchResponse {
    let topics = response.responses.into_iter().map(|topic| ShareFetchableTopicResponse {
        topic_id: topic.topic_id,
        partitions: (topic.partitions.into_iter())
            .map(|data| PartitionData {
                partition_index: data.partition_index,
                acknowledge_error_code: data.error_code,
                acknowledge_error_message: data.error_message,
                ..Default::default()
            })
            .collect(),
        ..Default::default()
    });
    ShareFetchResponse {
        error_code: response.error_code,
        error_message: response.error_message,
        responses: topics.collect(),
        ..Default::default()
    }
}

/// Returns whether the error requires a new share session.
fn is_session_error(code: ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::SHARE_SESSION_NOT_FOUND
            | ErrorCode::INVALID_SHARE_SESSION_EPOCH
            | ErrorCode::SHARE_SESSION_LIMIT_REACHED
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offsets_without_records_are_gaps() {
        let check = |acquired: &[(i64, i64)], offsets: &[i64], expected: &[(i64, i64)]| {
            let acquired: Vec<_> = acquired.iter().map(|(first, last)| (*first, *last, 1)).collect();
            assert_eq!(find_gaps(&acquired, offsets), expected);
        };
        check(&[(0, 9)], &[0, 1, 5, 9], &[(2, 4), (6, 8)]);
        check(&[(0, 9)], &[4], &[(0, 3), (5, 9)]);
        check(&[(0, 3), (7, 9)], &[0, 1, 2, 3, 8], &[(7, 7), (9, 9)]);
        check(&[(5, i64::MAX)], &[], &[(5, i64::MAX)]);
        check(&[], &[1], &[]);
    }
}
