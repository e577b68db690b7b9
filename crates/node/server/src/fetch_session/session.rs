//! One fetch session, and the three fetch contexts: sessionless, full and incremental.

use std::collections::BTreeMap;
use std::hash::BuildHasher;
use std::sync::Arc;
use std::time::Duration;

use foldhash::fast::FixedState;
use hashbrown::HashTable;
use klamm_authorizer::Acls;
use klamm_io::Monotonic;
use klamm_replica::{FetchClock, IdleFetch, Interest, Isolation, ParkGuard, Partition, ReadyQueue, ReadySlots};
use klamm_types::{BrokerEpoch, ErrorCode, NodeId, PartitionId, TopicName, Uuid};
use parking_lot::Mutex;
use slab::Slab;

use super::dropped_partitions::DroppedPartitions;
use crate::request::ConnectionId;

/// A topic as the client identified it: by name up to version 12, by ID from version 13.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum TopicRef {
    Name(TopicName),
    Id(Uuid),
}

/// The fetch parameters for one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PartitionRequest {
    pub(crate) topic: TopicRef,
    /// The resolved name of a topic requested by ID. The session keeps it after the topic is deleted, so that the client
    /// gets an unknown-partition error instead of an unknown-ID error.
    pub(crate) name: Option<TopicName>,
    pub(crate) partition: PartitionId,
    pub(crate) fetch_offset: i64,
    pub(crate) log_start_offset: i64,
    pub(crate) max_bytes: i32,
    pub(crate) current_leader_epoch: i32,
    pub(crate) last_fetched_epoch: i32,
}

impl PartitionRequest {
    /// Returns whether the name is too long for a topic.
    pub(crate) fn has_long_name(&self) -> bool {
        matches!(&self.topic, TopicRef::Name(name) if name.len() > NAME_BYTES_MAX)
    }
}

/// The parts of a partition's response that a session tracks.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReportedState {
    pub(crate) high_watermark: i64,
    pub(crate) log_start_offset: i64,
    pub(crate) has_records: bool,
    pub(crate) is_error: bool,
    /// Whether the response has a diverging epoch or a preferred read replica.
    pub(crate) has_redirect_or_divergence: bool,
}

impl ReportedState {
    /// Returns the high watermark that the client will remember from this response. Returns -1 if the response has an
    /// error, a preferred read replica or a diverging epoch, because the client then ignores the high watermark and it must
    /// be sent again. For example, a follower that must truncate takes the high watermark and log start offset only from
    /// the next response.
    fn retained_high_watermark(self) -> i64 {
        if self.is_error || self.has_redirect_or_divergence {
            -1
        } else {
            self.high_watermark
        }
    }
}

#[derive(Debug)]
pub(crate) struct FetchSession {
    epoch: i32,
    uses_topic_ids: bool,
    partitions: Slab<SessionPartition>,
    /// The slots of `partitions`, hashed by topic and partition.
    slots: HashTable<Slot>,
    /// The partitions that the next request must read, keyed by their position in the serving order. All other partitions
    /// are idle.
    active: BTreeMap<u64, Slot>,
    next_turn: u64,
    /// The client that sent the last request. The cached results of the idle partitions are valid only for this client.
    reader: Option<Reader>,
    ready: ReadyQueue,
    clock: FetchClock,
    dropped: DroppedPartitions,
}

pub(crate) type SharedSession = Arc<Mutex<FetchSession>>;

/// Identifies a partition within its session. Slots are reused, so a late event can cause a needless read.
pub(crate) type Slot = u32;

#[derive(Debug)]
struct SessionPartition {
    request: PartitionRequest,
    high_watermark: i64,
    log_start_offset: i64,
    /// The position in the serving order. A partition that returned records moves to the end, so that none starves.
    turn: u64,
    /// The position among the partitions of the latest request. It is valid while the partition is active.
    position: u32,
    /// Whether the last result had records.
    had_records: bool,
    /// The subscription to the partition's next change, which is present while the partition is idle.
    subscription: Option<Subscription>,
}

/// A session's subscription to the next change of a partition.
#[derive(Debug)]
pub(crate) struct Subscription {
    partition: Arc<Partition>,
    _guard: ParkGuard,
    /// Keeps a follower in sync while the partition is idle.
    pub(crate) idle_fetch: Option<IdleFetch>,
}

/// The inputs that a partition's fetch result depends on, other than the partition's own state and fetch parameters.
#[derive(Debug)]
pub(crate) struct Reader {
    /// The connection, which determines the principal, the peer address and the listener.
    pub(crate) connection: ConnectionId,
    pub(crate) acls: Arc<Acls>,
    pub(crate) version: i16,
    pub(crate) isolation: Isolation,
    pub(crate) follower: Option<(NodeId, BrokerEpoch)>,
    /// The brokers to which a consumer may be redirected.
    pub(crate) near: Vec<NodeId>,
}

/// A request's relation to the fetch sessions.
#[derive(Debug)]
pub(crate) enum FetchContext {
    /// The request neither uses nor creates a session.
    Sessionless,
    /// The request asks for a new session. If the cache has capacity, the session is created when the response is built.
    Full { is_follower: bool, uses_topic_ids: bool },
    /// The request continues a session, whose epoch must still be `epoch` when the response is built.
    Incremental {
        id: i32,
        epoch: i32,
        session: SharedSession,
    },
}

impl FetchSession {
    /// Creates a session from a full fetch and its results. All its partitions are active.
    pub(super) fn new(uses_topic_ids: bool, results: Vec<(PartitionRequest, ReportedState)>) -> Self {
        let mut session = Self {
            epoch: 1,
            uses_topic_ids,
            partitions: Slab::with_capacity(results.len()),
            slots: HashTable::with_capacity(results.len()),
            active: BTreeMap::new(),
            next_turn: 0,
            reader: None,
            ready: ReadyQueue::default(),
            clock: FetchClock::default(),
            dropped: DroppedPartitions::default(),
        };
        for (request, reported) in results {
            session.insert(request, Some(reported));
        }
        session
    }

    pub(crate) fn len(&self) -> usize {
        self.partitions.len()
    }

    pub(crate) fn epoch(&self) -> i32 {
        self.epoch
    }

    pub(crate) fn ready_queue(&self) -> &ReadyQueue {
        &self.ready
    }

    pub(super) fn clock(&self) -> &FetchClock {
        &self.clock
    }

    /// Adds, updates and removes the session's partitions as an incremental request specifies. A returned error is the
    /// top-level error of the response.
    pub(super) fn update(
        &mut self,
        epoch: i32,
        uses_topic_ids: bool,
        changed: &[PartitionRequest],
        forgotten: &[(TopicRef, PartitionId)],
    ) -> Result<(), ErrorCode> {
        if self.epoch != epoch {
            return Err(ErrorCode::INVALID_FETCH_SESSION_EPOCH);
        }
        if self.uses_topic_ids != uses_topic_ids {
            return Err(ErrorCode::FETCH_SESSION_TOPIC_ID_ERROR);
        }
        for request in changed {
            let slot = self.slot_of(&request.topic, request.partition);
            match slot.and_then(|slot| Some((slot, self.partitions.get_mut(slot as usize)?))) {
                Some((slot, entry)) => {
                    entry.change(request);
                    entry.activate(slot, &mut self.active);
                }
                None => {
                    self.dropped.record_addition();
                    self.insert(request.clone(), None);
                }
            }
        }
        for (topic, partition) in forgotten {
            if self.remove(topic, *partition).is_some_and(|entry| entry.had_records) {
                self.dropped.record_drop();
            }
        }
        self.epoch = next_epoch(epoch);
        Ok(())
    }

    /// Starts a request. The idle partitions are not read, but count as fetched at `now`.
    pub(super) fn start_request(&mut self, reader: Reader, now: Monotonic) {
        if !self.reader.as_ref().is_some_and(|previous| previous.is_same(&reader)) {
            for (slot, entry) in &mut self.partitions {
                entry.activate(slot as Slot, &mut self.active);
            }
            self.reader = Some(reader);
        }
        self.activate_ready(|_, _, _| 0);
        self.clock.advance(now);
    }

    /// Returns the limit on the wait of a consumer's request that starts `now`.
    pub(super) fn limit_wait(&mut self, now: Monotonic) -> Option<Duration> {
        self.dropped.start_request(now)
    }

    /// Returns the active partitions in serving order, which becomes their order in the request.
    pub(super) fn list_active(&mut self) -> impl Iterator<Item = (Slot, PartitionRequest)> {
        self.active.values().enumerate().map(|(position, slot)| {
            let entry = &mut self.partitions[*slot as usize];
            entry.position = position as u32;
            (*slot, entry.request.clone())
        })
    }

    /// Marks the partitions that have changed since they were subscribed to as active, and returns their positions in the
    /// request. `add` returns the position of a partition that was idle.
    pub(super) fn activate_ready(
        &mut self,
        mut add: impl FnMut(Slot, &PartitionRequest, Arc<Partition>) -> usize,
    ) -> ReadySlots {
        let activate = |slot: Slot| {
            let entry = self.partitions.get_mut(slot as usize)?;
            if let Some(partition) = entry.activate(slot, &mut self.active) {
                entry.position = add(slot, &entry.request, partition) as u32;
            }
            Some(entry.position)
        };
        self.ready.take().into_iter().filter_map(activate).collect()
    }

    /// Records a partition's result, and returns whether the response must include it. With a `subscription`, the partition becomes idle.
    pub(crate) fn record_result(
        &mut self,
        slot: Slot,
        reported: ReportedState,
        subscription: Option<Subscription>,
    ) -> bool {
        let Some(entry) = self.partitions.get_mut(slot as usize) else {
            return false;
        };
        let is_new = entry.high_watermark != reported.high_watermark
            || entry.log_start_offset != reported.log_start_offset
            || reported.has_records
            || reported.has_redirect_or_divergence
            || reported.is_error;
        entry.high_watermark = reported.retained_high_watermark();
        entry.log_start_offset = reported.log_start_offset;
        entry.had_records = reported.has_records;
        if reported.has_records {
            self.active.remove(&entry.turn);
            entry.turn = self.next_turn;
            self.next_turn += 1;
            self.active.insert(entry.turn, slot);
        } else if subscription.is_some() {
            self.active.remove(&entry.turn);
            entry.subscription = subscription;
        }
        is_new
    }

    /// Adds an active partition at the end of the serving order, with the result that the client has received, if any.
    fn insert(&mut self, request: PartitionRequest, reported: Option<ReportedState>) {
        self.remove(&request.topic, request.partition);
        let slot = self.partitions.vacant_key() as Slot;
        let turn = self.next_turn;
        self.next_turn += 1;
        self.active.insert(turn, slot);
        let entry = SessionPartition {
            request,
            high_watermark: reported.map_or(-1, ReportedState::retained_high_watermark),
            log_start_offset: reported.map_or(-1, |reported| reported.log_start_offset),
            turn,
            position: 0,
            had_records: reported.is_some_and(|reported| reported.has_records),
            subscription: None,
        };
        self.partitions.insert(entry);
        let hash_of_slot = |slot: &Slot| {
            let request = &self.partitions[*slot as usize].request;
            hash(&request.topic, request.partition)
        };
        self.slots.insert_unique(hash_of_slot(&slot), slot, hash_of_slot);
    }

    fn slot_of(&self, topic: &TopicRef, partition: PartitionId) -> Option<Slot> {
        let is_match = |slot: &Slot| {
            let request = &self.partitions[*slot as usize].request;
            request.partition == partition && request.topic == *topic
        };
        self.slots.find(hash(topic, partition), is_match).copied()
    }

    fn remove(&mut self, topic: &TopicRef, partition: PartitionId) -> Option<SessionPartition> {
        let slot = self.slot_of(topic, partition)?;
        if let Ok(entry) = self.slots.find_entry(hash(topic, partition), |other| *other == slot) {
            entry.remove();
        }
        let entry = self.partitions.remove(slot as usize);
        self.active.remove(&entry.turn);
        Some(entry)
    }
}

fn hash(topic: &TopicRef, partition: PartitionId) -> u64 {
    FixedState::default().hash_one((topic, partition))
}

impl Subscription {
    pub(super) fn new(partition: &Arc<Partition>, guard: ParkGuard) -> Self {
        Self {
            partition: partition.clone(),
            _guard: guard,
            idle_fetch: None,
        }
    }
}

impl Reader {
    pub(super) fn interest(&self) -> Interest {
        if self.follower.is_some() {
            Interest::OF_FOLLOWER
        } else if self.near.is_empty() {
            Interest::OF_CONSUMER
        } else {
            Interest::OF_REDIRECTABLE_CONSUMER
        }
    }

    fn is_same(&self, other: &Self) -> bool {
        let fields = |reader: &Self| (reader.connection, reader.version, reader.isolation, reader.follower);
        fields(self) == fields(other) && self.near == other.near && self.acls.is_same_version(&other.acls)
    }
}

impl SessionPartition {
    /// Ends the subscription to this partition's changes and marks the partition as active. Returns the partition if it was
    /// idle.
    fn activate(&mut self, slot: Slot, active: &mut BTreeMap<u64, Slot>) -> Option<Arc<Partition>> {
        let subscription = self.subscription.take()?;
        active.insert(self.turn, slot);
        Some(subscription.partition)
    }

    fn change(&mut self, request: &PartitionRequest) {
        if request.current_leader_epoch != self.request.current_leader_epoch {
            // Send the high watermark again, because the client discards a response that arrives after its leader epoch
            // changed.
            self.high_watermark = -1;
        }
        let name = request.name.clone().or_else(|| self.request.name.take());
        self.request = PartitionRequest {
            name,
            ..request.clone()
        };
    }
}

/// The maximum length of a topic name.
const NAME_BYTES_MAX: usize = 249;

/// Returns the next session epoch. Epochs start at 1 and wrap to 1, because 0 requests a new session and -1 closes one.
pub(super) fn next_epoch(epoch: i32) -> i32 {
    if epoch == i32::MAX { 1 } else { epoch + 1 }
}
