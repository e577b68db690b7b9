//! The client side of an incremental fetch session (KIP-227): the fetch positions that the leader already knows, and
//! the changes that the next request must send.

use std::collections::BTreeMap;

use klamm_client::fetch_topic;
use klamm_protocol::messages::fetch_request::{FetchPartition, FetchTopic, ForgottenTopic};
use klamm_types::{PartitionId, Uuid};

use crate::partition::FetchPosition;

pub(super) type Replica = (Uuid, PartitionId);
/// A map that stores its entries densely. A plain hash table can be more than half empty.
pub(super) type ReplicaMap<T> = indexmap::IndexMap<Replica, T, foldhash::fast::FixedState>;

#[derive(Debug, Default)]
pub struct FetcherSession {
    id: i32,
    /// The session epoch. If it is 0, the next request is a full fetch that opens a session.
    epoch: i32,
    /// The fetch positions that the leader knows.
    sent: ReplicaMap<FetchPosition>,
    /// Positions that changed since the last request. `None` removes the partition from the session.
    changed: BTreeMap<Replica, Option<FetchPosition>>,
    /// The last partition that received records. It is tracked for fairness: a leader that has no free session slot fills
    /// each response in request order, so a partition that is always last in the request could starve.
    served: Option<Replica>,
    /// Whether the current response contained records for any partition.
    has_served: bool,
    /// Whether every request is a full fetch that opens no session.
    is_sessionless: bool,
}

/// The part of a request that concerns sessions.
#[derive(Debug)]
pub struct SessionRequest {
    pub id: i32,
    pub epoch: i32,
    pub topics: Vec<FetchTopic>,
    pub forgotten: Vec<ForgottenTopic>,
}

impl FetcherSession {
    pub fn new(is_sessionless: bool) -> Self {
        Self {
            is_sessionless,
            ..Self::default()
        }
    }

    /// Sets the fetch position of a partition. `None` removes it from the session.
    pub fn set(&mut self, replica: Replica, position: Option<FetchPosition>) {
        if self.sent.get(&replica) == position.as_ref() {
            self.changed.remove(&replica);
        } else {
            self.changed.insert(replica, position);
        }
    }

    /// Returns the position that the last request used for `replica`.
    pub fn sent_position(&self, replica: &Replica) -> Option<FetchPosition> {
        self.sent.get(replica).copied()
    }

    /// Records that the last response contained records for `replica`.
    pub fn mark_served(&mut self, replica: Replica) {
        // A small sessionless fetch leaves only a remainder for the partitions after the first, so they keep their turn.
        if !self.is_sessionless || !self.has_served {
            self.served = Some(replica);
        }
        self.has_served = true;
    }

    /// Whether there is nothing to fetch.
    pub fn is_empty(&self) -> bool {
        let has_left = |replica: &Replica| matches!(self.changed.get(replica), Some(None));
        self.sent.keys().all(has_left) && self.changed.values().all(Option::is_none)
    }

    pub fn next_request(&mut self, partition_max_bytes: i32) -> SessionRequest {
        let mut forgotten: Vec<ForgottenTopic> = Vec::new();
        let mut topics = Vec::new();
        let is_full = self.epoch == 0;
        for (replica, position) in std::mem::take(&mut self.changed) {
            match position {
                Some(position) => {
                    self.sent.insert(replica, position);
                    if !is_full {
                        add(&mut topics, replica, position, partition_max_bytes);
                    }
                }
                None if self.sent.swap_remove(&replica).is_some() && !is_full => match forgotten.last_mut() {
                    Some(topic) if topic.topic_id == replica.0 => topic.partitions.push(replica.1.0),
                    _ => forgotten.push(ForgottenTopic {
                        topic_id: replica.0,
                        partitions: vec![replica.1.0],
                        ..ForgottenTopic::default()
                    }),
                },
                None => {}
            }
        }
        if is_full {
            let mut all: Vec<_> = self.sent.iter().collect();
            all.sort_unstable_by_key(|(replica, _)| (Some(**replica) <= self.served, **replica));
            for (replica, position) in all {
                add(&mut topics, *replica, *position, partition_max_bytes);
            }
        }
        SessionRequest {
            id: self.id,
            epoch: if self.is_sessionless {
                SESSIONLESS_EPOCH
            } else {
                self.epoch
            },
            topics,
            forgotten,
        }
    }

    /// Advances the session after a response with session `id`, which is 0 if the leader has no free session slot.
    pub fn handle_response(&mut self, id: i32) {
        self.epoch = match id {
            0 => 0,
            _ if id == self.id || self.epoch == 0 => self.epoch.checked_add(1).unwrap_or(1),
            _ => 0,
        };
        self.id = id;
        self.has_served = false;
    }

    /// Resets the session after a lost or failed response. The next request opens a new session and closes the old one.
    pub fn restart(&mut self) {
        self.epoch = 0;
    }
}

fn add(topics: &mut Vec<FetchTopic>, (topic_id, partition): Replica, position: FetchPosition, max_bytes: i32) {
    let partition = FetchPartition {
        partition: partition.0,
        current_leader_epoch: position.leader_epoch.0,
        fetch_offset: position.offset.0,
        last_fetched_epoch: position.last_epoch.0,
        log_start_offset: position.log_start.0,
        partition_max_bytes: max_bytes,
        ..FetchPartition::default()
    };
    match topics.last_mut() {
        Some(topic) if topic.topic_id == topic_id => topic.partitions.push(partition),
        _ => topics.push(fetch_topic("", topic_id, vec![partition])),
    }
}

const SESSIONLESS_EPOCH: i32 = -1;

#[cfg(test)]
mod tests {
    use klamm_types::{LeaderEpoch, Offset};

    use super::*;

    fn replica(partition: i32) -> Replica {
        (Uuid::from_u64_pair(1, partition as u64 / 2), PartitionId(partition))
    }

    fn at(offset: i64) -> FetchPosition {
        FetchPosition {
            leader_epoch: LeaderEpoch(3),
            offset: Offset(offset),
            last_epoch: LeaderEpoch(2),
            log_start: Offset(0),
        }
    }

    /// Returns the next request's session ID, session epoch, partitions with offsets, and forgotten partitions.
    fn next(session: &mut FetcherSession) -> (i32, i32, Vec<(i32, i64)>, Vec<i32>) {
        let request = session.next_request(7);
        let named = request.topics.iter().flat_map(|topic| &topic.partitions);
        let forgotten = request.forgotten.iter().flat_map(|topic| &topic.partitions);
        (
            request.id,
            request.epoch,
            named.map(|one| (one.partition, one.fetch_offset)).collect(),
            forgotten.copied().collect(),
        )
    }

    #[test]
    fn an_incremental_request_lists_only_changed_partitions() {
        let mut session = FetcherSession::default();
        assert!(session.is_empty());
        for partition in 0..3 {
            session.set(replica(partition), Some(at(0)));
        }
        assert_eq!(next(&mut session), (0, 0, vec![(0, 0), (1, 0), (2, 0)], vec![]));
        session.handle_response(9);
        session.set(replica(0), Some(at(0)));
        session.set(replica(1), Some(at(5)));
        session.set(replica(2), None);
        session.set(replica(3), None);
        assert_eq!(next(&mut session), (9, 1, vec![(1, 5)], vec![2]));
        assert_eq!(session.sent_position(&replica(1)), Some(at(5)));
        session.handle_response(9);
        assert_eq!(next(&mut session), (9, 2, vec![], vec![]));
        for partition in 0..2 {
            assert!(!session.is_empty());
            session.set(replica(partition), None);
        }
        assert!(session.is_empty());
    }

    #[test]
    fn the_last_served_partition_is_listed_last() {
        let mut session = FetcherSession::default();
        for partition in 0..4 {
            session.set(replica(partition), Some(at(0)));
        }
        for (served, expected) in [(1, [2, 3, 0, 1]), (3, [0, 1, 2, 3]), (0, [1, 2, 3, 0])] {
            session.mark_served(replica(served));
            let named = next(&mut session).2.into_iter().map(|(partition, _)| partition);
            assert_eq!(named.collect::<Vec<_>>(), expected);
            session.handle_response(0);
        }
    }

    #[test]
    fn each_partition_of_a_sessionless_fetcher_is_listed_first_in_turn() {
        let mut session = FetcherSession::new(true);
        (0..3).for_each(|partition| session.set(replica(partition), Some(at(0))));
        for first in [0, 1, 2, 0] {
            let (id, epoch, named, _) = next(&mut session);
            assert_eq!((id, epoch, named.len(), named[0].0), (0, -1, 3, first));
            session.handle_response(0);
            named
                .iter()
                .for_each(|(partition, _)| session.mark_served(replica(*partition)));
        }
    }

    #[test]
    fn a_lost_response_or_a_full_session_cache_causes_a_full_fetch() {
        let mut session = FetcherSession::default();
        session.set(replica(0), Some(at(0)));
        assert_eq!(next(&mut session).1, 0);
        session.handle_response(9);
        session.restart();
        session.set(replica(1), Some(at(1)));
        assert_eq!(next(&mut session), (9, 0, vec![(0, 0), (1, 1)], vec![]));
        session.handle_response(0);
        assert_eq!(next(&mut session), (0, 0, vec![(0, 0), (1, 1)], vec![]));
        session.handle_response(4);
        assert_eq!(next(&mut session), (4, 1, vec![], vec![]));
    }
}
