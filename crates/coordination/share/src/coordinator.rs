//! The share coordinator state machine for one partition of `__share_group_state`.

use std::collections::BTreeMap;
use std::sync::Arc;

use klamm_machine::{Machine, Outcome, UndoLog, replace_entry};
use klamm_metadata::MetadataImage;
use klamm_types::{ErrorCode, LeaderEpoch, Offset, Timestamp};

use crate::batch::combine;
use crate::request::invalid_request;
use crate::{
    Prune, ShareCall, ShareError, ShareEvent, ShareMetadata, SharePartitionKey, ShareRecord, ShareResponse, ShareState,
    ShareStateUpdate,
};

/// The share coordinator configuration, which applies to all of its partitions.
#[derive(Clone, Copy, Debug)]
pub struct ShareCoordinatorConfig {
    /// `share.coordinator.snapshot.update.records.per.snapshot`
    pub updates_per_snapshot: i32,
    /// `share.coordinator.cold.partition.snapshot.interval.ms`
    pub snapshot_interval_ms: i64,
    /// `share.coordinator.state.topic.prune.interval.ms`
    pub prune_interval_ms: i64,
}

/// Holds the share partition states stored in one partition of `__share_group_state`. A new instance is created each
/// time a node becomes that partition's leader. The runtime replays the log, sends [`ShareCall::Activate`], and then
/// forwards broker requests.
pub struct ShareCoordinator {
    config: ShareCoordinatorConfig,
    entries: BTreeMap<SharePartitionKey, Entry>,
    /// The entry that each uncommitted record replaced, which a rollback restores.
    undo: UndoLog<(SharePartitionKey, Option<Entry>)>,
    /// The cluster metadata, or `None` until the coordinator is activated.
    image: Option<Arc<MetadataImage>>,
    /// Whether the coordinator may still hold share partitions of deleted topics.
    may_have_orphans: bool,
    /// The time of the next snapshot round for cold share partitions, or `None` while the coordinator is idle.
    snapshots_due: Option<Timestamp>,
    /// The time of the next pruning round, or `None` if nothing was written since the last round.
    pruning_due: Option<Timestamp>,
    /// The offset up to which the log was last pruned.
    pruned_to: Offset,
    /// The offset after the last replayed record.
    end: Offset,
}

/// The coordinator's entry for one share partition.
#[derive(Clone, Debug)]
struct Entry {
    state: Arc<ShareState>,
    /// The highest leader epoch in any record of this share partition. Leaders with an older epoch are fenced.
    leader_epoch: LeaderEpoch,
    /// The highest state epoch in any record. It fences requests from before a group deletion or an offset reset.
    state_epoch: i32,
    /// The number of updates since the latest snapshot.
    updates: i32,
    /// The log offset of the latest snapshot.
    snapshot_at: Offset,
}

type Decision = Outcome<ShareRecord, ShareResponse, Prune, ShareEvent>;

impl ShareCoordinator {
    /// Creates an empty coordinator.
    pub fn new(config: ShareCoordinatorConfig) -> Self {
        Self {
            config,
            entries: BTreeMap::new(),
            undo: UndoLog::new(),
            image: None,
            may_have_orphans: false,
            snapshots_due: None,
            pruning_due: None,
            pruned_to: Offset::ZERO,
            end: Offset::ZERO,
        }
    }

    pub fn states(&self) -> impl Iterator<Item = (&SharePartitionKey, &ShareState)> {
        self.entries.iter().map(|(key, entry)| (key, &*entry.state))
    }

    fn initialize(
        &self,
        now: Timestamp,
        key: SharePartitionKey,
        state_epoch: i32,
        start: Offset,
    ) -> Result<Decision, ShareError> {
        check_partition(&key)?;
        check_not_negative(state_epoch, NEGATIVE_STATE_EPOCH)?;
        let entry = self.entries.get(&key);
        check_state_epoch(entry, state_epoch)?;
        self.check_topic(&key)?;
        let snapshot_epoch = entry.map_or(0, |entry| entry.state.snapshot_epoch.saturating_add(1));
        let state = Some(Arc::new(ShareState::initial(snapshot_epoch, state_epoch, start, now)));
        Ok(Outcome::new(
            vec![ShareRecord::Snapshot { key, state }],
            ShareResponse::Done,
        ))
    }

    fn read(&self, now: Timestamp, key: SharePartitionKey, leader_epoch: LeaderEpoch) -> Result<Decision, ShareError> {
        check_partition(&key)?;
        check_not_negative(leader_epoch.0, NEGATIVE_LEADER_EPOCH)?;
        let entry = self.entries.get(&key).ok_or(READ_UNINITIALIZED)?;
        check_leader_epoch(entry, leader_epoch)?;
        self.check_topic(&key)?;
        let mut outcome = Outcome::reply(ShareResponse::State(Some(entry.state.clone())));
        if leader_epoch != entry.leader_epoch {
            let change = ShareStateUpdate {
                leader_epoch,
                start: entry.state.start,
                delivery_complete_count: entry.state.delivery_complete_count,
                batches: Vec::new(),
            };
            outcome.records.push(self.record_for(now, &key, entry, change));
            outcome.events.push(ShareEvent::LeaderChanged { key, leader_epoch });
        }
        Ok(outcome)
    }

    fn write(
        &self,
        now: Timestamp,
        key: &SharePartitionKey,
        state_epoch: i32,
        change: ShareStateUpdate,
    ) -> Result<Decision, ShareError> {
        check_partition(key)?;
        check_not_negative(change.leader_epoch.0, NEGATIVE_LEADER_EPOCH)?;
        check_not_negative(state_epoch, NEGATIVE_STATE_EPOCH)?;
        let entry = self.entries.get(key).ok_or(WRITE_UNINITIALIZED)?;
        check_leader_epoch(entry, change.leader_epoch)?;
        check_state_epoch(Some(entry), state_epoch)?;
        self.check_topic(key)?;
        let change = ShareStateUpdate {
            // A write request does not change the stored leader epoch. Only a read request advances that epoch.
            leader_epoch: entry.state.leader_epoch,
            ..change
        };
        let record = self.record_for(now, key, entry, change);
        Ok(Outcome::new(vec![record], ShareResponse::Done))
    }

    fn delete(&self, key: SharePartitionKey) -> Result<Decision, ShareError> {
        check_partition(&key)?;
        self.check_topic(&key)?;
        if !self.entries.contains_key(&key) {
            let mut outcome = Outcome::reply(ShareResponse::Done);
            outcome.events.push(ShareEvent::DeleteOfUnknownPartition { key });
            return Ok(outcome);
        }
        Ok(Outcome::new(
            vec![ShareRecord::Snapshot { key, state: None }],
            ShareResponse::Done,
        ))
    }

    fn summarize(&self, key: &SharePartitionKey) -> Result<Decision, ShareError> {
        check_partition(key)?;
        self.check_topic(key)?;
        let state = self.entries.get(key).map(|entry| entry.state.clone());
        Ok(Outcome::reply(ShareResponse::State(state)))
    }

    /// Returns the record that persists `change`. It is normally an update record, but a full snapshot after
    /// `updates_per_snapshot` updates.
    fn record_for(
        &self,
        now: Timestamp,
        key: &SharePartitionKey,
        entry: &Entry,
        change: ShareStateUpdate,
    ) -> ShareRecord {
        if entry.updates >= self.config.updates_per_snapshot {
            return snapshot(key, entry.state.with_update(&change), now, now);
        }
        ShareRecord::Update {
            key: key.clone(),
            snapshot_epoch: entry.state.snapshot_epoch,
            change: ShareStateUpdate {
                batches: combine(change.batches.iter().copied(), change.start),
                ..change
            },
        }
    }

    fn check_topic(&self, key: &SharePartitionKey) -> Result<(), ShareError> {
        let topic = self.image.as_ref().and_then(|image| image.topics.get(key.topic_id));
        match topic.and_then(|topic| topic.partition(key.partition)) {
            Some(_) => Ok(()),
            None => Err(NO_SUCH_PARTITION),
        }
    }

    fn set_metadata(&mut self, metadata: ShareMetadata) {
        self.image = Some(metadata.image);
        self.may_have_orphans |= metadata.has_deletions;
    }

    /// Schedules the maintenance that follows a write: a snapshot round for cold share partitions and a pruning round. A
    /// round that is already scheduled keeps its time.
    fn schedule_maintenance(&mut self, now: Timestamp) {
        let snapshots = now.plus_ms(self.config.snapshot_interval_ms);
        self.snapshots_due.get_or_insert(snapshots);
        let pruning = now.plus_ms(self.config.prune_interval_ms);
        self.pruning_due.get_or_insert(pruning);
    }

    fn tick(&mut self, now: Timestamp) -> Decision {
        let mut outcome = Outcome::reply(ShareResponse::Done);
        if self.may_have_orphans {
            let is_orphan = |key: &&SharePartitionKey| {
                let topics = self.image.as_ref().map(|image| &image.topics);
                topics.is_some_and(|topics| topics.get(key.topic_id).is_none())
            };
            let orphans = self.entries.keys().filter(is_orphan).take(RECORDS_MAX);
            let tombstone = |key: &SharePartitionKey| ShareRecord::Snapshot {
                key: key.clone(),
                state: None,
            };
            outcome.records.extend(orphans.map(tombstone));
            // Keep scanning for share partitions of deleted topics until none are found, because the tombstones of the
            // previous tick may have been rolled back.
            self.may_have_orphans = !outcome.records.is_empty();
        } else if self.snapshots_due.is_some_and(|due| due <= now) {
            let is_cold = |entry: &Entry| now.ms_since(entry.state.written_at) >= self.config.snapshot_interval_ms;
            let cold = self.entries.iter().filter(|(_, entry)| is_cold(entry));
            let snapshots = cold.map(|(key, entry)| snapshot(key, (*entry.state).clone(), entry.state.created_at, now));
            outcome.records.extend(snapshots.take(RECORDS_MAX));
            if outcome.records.len() < RECORDS_MAX {
                self.snapshots_due = None;
            }
        } else if self.pruning_due.is_some_and(|due| due <= now) {
            self.pruning_due = None;
            let needed = self.entries.values().map(|entry| entry.snapshot_at).min();
            let before = needed.unwrap_or(self.end);
            if before > self.pruned_to {
                self.pruned_to = before;
                outcome.sends.push(Prune { before });
            }
        }
        outcome
    }

    fn put(&mut self, offset: Offset, key: SharePartitionKey, next: Option<Entry>) {
        let before = replace_entry(&mut self.entries, &key, next);
        self.undo.push(offset, (key, before));
    }
}

impl Machine for ShareCoordinator {
    type Request = ShareCall;
    type Response = ShareResponse;
    type Record = ShareRecord;
    type Send = Prune;
    type Event = ShareEvent;

    fn decide(&mut self, now: Timestamp, call: ShareCall) -> Decision {
        let is_tick = matches!(call, ShareCall::Tick);
        let outcome = match call {
            ShareCall::Initialize {
                key,
                state_epoch,
                start,
            } => self.initialize(now, key, state_epoch, start),
            ShareCall::Read { key, leader_epoch } => self.read(now, key, leader_epoch),
            ShareCall::Write {
                key,
                state_epoch,
                change,
            } => self.write(now, &key, state_epoch, change),
            ShareCall::Delete(key) => self.delete(key),
            ShareCall::Summarize(key) => self.summarize(&key),
            ShareCall::MetadataChanged(metadata) => {
                self.set_metadata(metadata);
                Ok(Outcome::reply(ShareResponse::Done))
            }
            ShareCall::Activate(metadata) => {
                self.set_metadata(metadata);
                self.may_have_orphans = !self.entries.is_empty();
                if self.end > Offset::ZERO {
                    self.schedule_maintenance(now);
                }
                Ok(Outcome::reply(ShareResponse::Done))
            }
            ShareCall::Tick => Ok(self.tick(now)),
        };
        let outcome = outcome.unwrap_or_else(|error| Outcome::reply(ShareResponse::Rejected(error)));
        if !outcome.records.is_empty() {
            if is_tick {
                // If the tick wrote records, schedule a pruning round. Unlike other writes, these records do not schedule a
                // snapshot round.
                let pruning = now.plus_ms(self.config.prune_interval_ms);
                self.pruning_due.get_or_insert(pruning);
            } else {
                self.schedule_maintenance(now);
            }
        }
        outcome
    }

    fn replay(&mut self, offset: Offset, record: &ShareRecord) {
        self.end = offset + 1;
        match record {
            ShareRecord::Snapshot { key, state } => {
                let before = self.entries.get(key);
                let next = state.as_ref().map(|state| Entry {
                    state: state.clone(),
                    leader_epoch: before.map_or(state.leader_epoch, |entry| entry.leader_epoch.max(state.leader_epoch)),
                    state_epoch: before.map_or(state.state_epoch, |entry| entry.state_epoch.max(state.state_epoch)),
                    updates: 0,
                    snapshot_at: offset,
                });
                self.put(offset, key.clone(), next);
            }
            ShareRecord::Update {
                key,
                snapshot_epoch,
                change,
            } => {
                let next = match self.entries.get(key) {
                    Some(entry) => Entry {
                        state: Arc::new(entry.state.with_update(change)),
                        leader_epoch: entry.leader_epoch.max(change.leader_epoch),
                        updates: entry.updates + 1,
                        ..entry.clone()
                    },
                    // The log no longer contains the snapshot that precedes this update, so apply the update to an initial
                    // state.
                    None => Entry {
                        state: Arc::new(
                            ShareState::initial(*snapshot_epoch, 0, change.start, Timestamp(0)).with_update(change),
                        ),
                        leader_epoch: change.leader_epoch,
                        state_epoch: 0,
                        updates: 1,
                        snapshot_at: offset,
                    },
                };
                self.put(offset, key.clone(), Some(next));
            }
        }
    }

    fn next_deadline(&self) -> Option<Timestamp> {
        self.image.as_ref()?;
        if self.may_have_orphans {
            return Some(Timestamp(0));
        }
        self.snapshots_due.into_iter().chain(self.pruning_due).min()
    }

    fn commit(&mut self, up_to: Offset) {
        self.undo.commit(up_to);
    }

    fn roll_back_to(&mut self, offset: Offset) {
        while let Some((key, before)) = self.undo.pop_from(offset) {
            match before {
                Some(before) => drop(self.entries.insert(key, before)),
                None => drop(self.entries.remove(&key)),
            }
        }
    }
}

/// Returns a snapshot record of `state` with the next snapshot epoch.
fn snapshot(key: &SharePartitionKey, state: ShareState, created_at: Timestamp, now: Timestamp) -> ShareRecord {
    let state = ShareState {
        snapshot_epoch: state.snapshot_epoch.saturating_add(1),
        created_at,
        written_at: now,
        ..state
    };
    ShareRecord::Snapshot {
        key: key.clone(),
        state: Some(Arc::new(state)),
    }
}

fn check_partition(key: &SharePartitionKey) -> Result<(), ShareError> {
    check_not_negative(key.partition.0, NEGATIVE_PARTITION)
}

fn check_not_negative(value: i32, error: ShareError) -> Result<(), ShareError> {
    if value < 0 { Err(error) } else { Ok(()) }
}

fn check_leader_epoch(entry: &Entry, requested: LeaderEpoch) -> Result<(), ShareError> {
    if requested < entry.leader_epoch {
        return Err(FENCED_LEADER_EPOCH);
    }
    Ok(())
}

fn check_state_epoch(entry: Option<&Entry>, requested: i32) -> Result<(), ShareError> {
    if entry.is_some_and(|entry| requested < entry.state_epoch) {
        return Err(FENCED_STATE_EPOCH);
    }
    Ok(())
}

const NEGATIVE_PARTITION: ShareError = invalid_request("The partition id cannot be a negative number.");
const NEGATIVE_LEADER_EPOCH: ShareError = invalid_request("The leader epoch cannot be a negative number.");
const NEGATIVE_STATE_EPOCH: ShareError = invalid_request("The state epoch cannot be a negative number.");
const READ_UNINITIALIZED: ShareError = invalid_request("Read operation on uninitialized share partition not allowed.");
const WRITE_UNINITIALIZED: ShareError =
    invalid_request("Write operation on uninitialized share partition not allowed.");
const NO_SUCH_PARTITION: ShareError = ShareError {
    code: ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
    message: "This server does not host this topic-partition.",
};
const FENCED_LEADER_EPOCH: ShareError = ShareError {
    code: ErrorCode::FENCED_LEADER_EPOCH,
    message: "The leader epoch in the request is older than the epoch on the broker.",
};
const FENCED_STATE_EPOCH: ShareError = ShareError {
    code: ErrorCode::FENCED_STATE_EPOCH,
    message: "The coordinator rejected the request because the state epoch did not match.",
};

/// The maximum number of records that one tick writes.
const RECORDS_MAX: usize = 100;
