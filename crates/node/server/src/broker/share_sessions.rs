//! Share sessions: the partitions that a share group member fetches from this broker, cached so that requests need not
//! list them all. A session ends with the connection that opened it, which releases the member's acquired records.
//!
//! In a large session, a partition that has no records for a while becomes idle. Fetches read only the active partitions.
//!
//! A request in an existing session locks only that session. The lock order is connections, session map, session.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use klamm_authorizer::Acls;
use klamm_io::Monotonic;
use klamm_io::sharding::ShardedMap;
use klamm_replica::ReadyQueue;
use klamm_share_partitions::IdleSubscription;
use klamm_types::{ErrorCode, TopicIdPartition};
use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};

use super::idle_share_partitions::IdlePartitions;
use crate::request::ConnectionId;

/// A broker's bounded share session cache.
#[derive(Debug)]
pub(crate) struct ShareSessions {
    /// The value of `group.share.max.share.sessions`.
    sessions_max: usize,
    /// Maximum number of partitions in all sessions. Kafka limits only the session count, but one request can name millions
    /// of partitions.
    partitions_max: usize,
    /// The number of partitions above which a session can have idle partitions.
    small_session_max: usize,
    /// The sessions. Closing a session leaves `None` for the requests that have already looked it up.
    sessions: ShardedMap<ShareMember, Arc<Mutex<Option<Session>>>>,
    /// The number of partitions in all sessions.
    partitions: AtomicUsize,
    connections: Mutex<Connections>,
}

#[derive(Debug, Default)]
struct Connections {
    members: BTreeSet<(ConnectionId, ShareMember)>,
    /// The number of sessions that ended because their connection closed.
    evictions: u64,
}

/// A member of a share group.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct ShareMember {
    pub(crate) group: Arc<str>,
    pub(crate) id: Arc<str>,
}

#[derive(Debug)]
struct Session {
    connection: ConnectionId,
    /// The expected epoch of the next request.
    epoch: i32,
    /// The active partitions, in serving order. A partition that returned records moves to the end, so that none starves.
    partitions: Vec<SessionPartition>,
    /// The idle partitions, and the ACLs that allowed the member to read them.
    idle: Option<Box<(IdlePartitions, Acls)>>,
}

#[derive(Debug)]
struct SessionPartition {
    partition: TopicIdPartition,
    /// Whether the next response must include the partition even if it has no records. This is the case for a new partition
    /// and after an error.
    must_report: bool,
    /// When a response first had no records for the partition, unless a later one had some.
    empty_since: Option<Monotonic>,
}

/// What a response contains for one partition.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PartitionSummary {
    pub(crate) partition: TopicIdPartition,
    pub(crate) has_records: bool,
    pub(crate) is_error: bool,
}

/// A closed session.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ClosedSession {
    pub(crate) member: ShareMember,
    pub(crate) partitions: Vec<TopicIdPartition>,
}

impl ShareSessions {
    pub(crate) fn new(sessions_max: usize) -> Self {
        Self {
            sessions_max,
            partitions_max: sessions_max.saturating_mul(PARTITIONS_PER_SESSION),
            small_session_max: SMALL_SESSION_MAX,
            sessions: ShardedMap::default(),
            partitions: AtomicUsize::new(0),
            connections: Mutex::default(),
        }
    }

    /// Applies `klamm.lazy.partition.threshold`, which can only lower the size of a small session.
    pub(crate) fn with_lazy_threshold(mut self, threshold: usize) -> Self {
        self.small_session_max = self.small_session_max.min(threshold);
        self
    }

    /// Returns two (count, limit) pairs: the first for sessions, and the second for the partitions in all sessions.
    pub(crate) fn usage(&self) -> [(usize, usize); 2] {
        [
            (self.sessions.lock().len(), self.sessions_max),
            (self.partitions.load(Ordering::Relaxed), self.partitions_max),
        ]
    }

    /// Returns the number of sessions that ended without being closed by their members.
    pub(crate) fn evictions(&self) -> u64 {
        self.connections.lock().evictions
    }

    /// Opens a member's session, replacing any existing one. If this fails because the cache is full, the caller must close
    /// the member's existing session.
    pub(crate) fn open(
        &self,
        member: &ShareMember,
        connection: ConnectionId,
        partitions: &[TopicIdPartition],
    ) -> Result<(), ErrorCode> {
        if partitions.len() > self.partitions_max {
            return Err(ErrorCode::SHARE_SESSION_LIMIT_REACHED);
        }
        let mut session = Session {
            connection,
            epoch: 1,
            partitions: Vec::new(),
            idle: None,
        };
        session.add(partitions, partitions.iter().copied().collect(), false);
        let mut connections = self.connections.lock();
        let mut sessions = self.sessions.lock();
        let slot = sessions.get(member).cloned().unwrap_or_default();
        let mut current = slot.lock();
        let is_full = sessions.len() - usize::from(current.is_some()) >= self.sessions_max;
        if is_full || !self.try_resize(current.as_ref().map_or(0, Session::len), session.len()) {
            return Err(ErrorCode::SHARE_SESSION_LIMIT_REACHED);
        }
        if let Some(previous) = current.replace(session) {
            connections.members.remove(&(previous.connection, member.clone()));
        }
        connections.members.insert((connection, member.clone()));
        sessions.insert(member.clone(), slot.clone());
        Ok(())
    }

    /// Applies an incremental request to a member's session. Returns the active partitions and whether the request added
    /// a partition. If the partition limit keeps the session from growing, the session is reported as not found and the
    /// caller must close it.
    pub(crate) fn update(
        &self,
        member: &ShareMember,
        epoch: i32,
        added: &[TopicIdPartition],
        forgotten: &BTreeSet<TopicIdPartition>,
    ) -> Result<(Vec<TopicIdPartition>, bool), ErrorCode> {
        if added.len() > self.partitions_max {
            return Err(ErrorCode::SHARE_SESSION_NOT_FOUND);
        }
        let new = added.iter().filter(|partition| !forgotten.contains(partition));
        let mut new: BTreeSet<_> = new.copied().collect();
        let slot = self.sessions.get(member);
        let mut guard = slot.as_deref().and_then(lock_if_open);
        let session = guard.as_deref_mut().ok_or(ErrorCode::SHARE_SESSION_NOT_FOUND)?;
        session.advance_epoch(epoch)?;
        for partition in added.iter().chain(forgotten) {
            session.activate(*partition);
        }
        let mut retained = 0;
        for entry in &session.partitions {
            new.remove(&entry.partition);
            retained += usize::from(!forgotten.contains(&entry.partition));
        }
        if !self.try_resize(session.partitions.len(), retained + new.len()) {
            return Err(ErrorCode::SHARE_SESSION_NOT_FOUND);
        }
        session.partitions.retain(|entry| !forgotten.contains(&entry.partition));
        let has_grown = !new.is_empty();
        session.add(added, new, true);
        let active = session.active().collect();
        Ok((active, has_grown))
    }

    /// Activates and returns the idle partitions that a fetch must read. Also returns the queue that signals a change in
    /// one of the remaining idle partitions, if there are any.
    pub(crate) fn activate_due(
        &self,
        member: &ShareMember,
        acls: &Acls,
        now: Monotonic,
    ) -> (Vec<TopicIdPartition>, Option<ReadyQueue>) {
        let slot = self.sessions.get(member);
        let mut guard = slot.as_deref().and_then(lock_if_open);
        let Some(Session {
            partitions,
            idle: Some(idle),
            ..
        }) = guard.as_deref_mut()
        else {
            return (Vec::new(), None);
        };
        let (idle, checked_acls) = &mut **idle;
        let due = if checked_acls.is_same_version(acls) {
            idle.take_due(now)
        } else {
            *checked_acls = acls.clone();
            idle.take_all()
        };
        partitions.extend(due.iter().map(|partition| SessionPartition::new(*partition, false)));
        (due, (idle.len() > 0).then(|| idle.ready_queue().clone()))
    }

    /// Validates and advances the session epoch for a ShareAcknowledge request.
    pub(crate) fn acknowledge(&self, member: &ShareMember, epoch: i32) -> Result<(), ErrorCode> {
        match epoch {
            INITIAL_EPOCH => Err(ErrorCode::INVALID_SHARE_SESSION_EPOCH),
            FINAL_EPOCH => self.check(member),
            epoch => {
                let slot = self.sessions.get(member);
                let guard = slot.as_deref().and_then(lock_if_open);
                guard.ok_or(ErrorCode::SHARE_SESSION_NOT_FOUND)?.advance_epoch(epoch)
            }
        }
    }

    /// Checks that the member has a session.
    pub(crate) fn check(&self, member: &ShareMember) -> Result<(), ErrorCode> {
        if self.sessions.get(member).is_some() {
            Ok(())
        } else {
            Err(ErrorCode::SHARE_SESSION_NOT_FOUND)
        }
    }

    /// Returns which partitions the response must include.
    pub(crate) fn report(&self, member: &ShareMember, results: &[PartitionSummary], now: Monotonic) -> Vec<bool> {
        let positions = results.iter().enumerate();
        let positions: BTreeMap<_, _> = positions
            .map(|(position, result)| (result.partition, position))
            .collect();
        let mut is_included = vec![true; results.len()];
        let slot = self.sessions.get(member);
        let mut guard = slot.as_deref().and_then(lock_if_open);
        let Some(session) = guard.as_deref_mut() else {
            return is_included;
        };
        let served = session.partitions.extract_if(.., |entry| {
            let Some(position) = positions.get(&entry.partition) else {
                return false;
            };
            let PartitionSummary {
                has_records, is_error, ..
            } = results[*position];
            is_included[*position] = has_records || is_error || entry.must_report;
            entry.must_report = is_error;
            entry.empty_since = (!has_records && !is_error).then(|| entry.empty_since.unwrap_or(now));
            has_records
        });
        let served: Vec<_> = served.collect();
        session.partitions.extend(served);
        is_included
    }

    /// Makes the partitions idle that have had no records for a while and for which `subscribe` returns a subscription.
    /// `acls` are the ACLs that the last fetch was authorized with.
    pub(crate) fn deactivate_empty(
        &self,
        member: &ShareMember,
        acls: &Acls,
        now: Monotonic,
        subscribe: impl Fn(TopicIdPartition, &ReadyQueue, u32) -> Option<IdleSubscription>,
    ) {
        let slot = self.sessions.get(member);
        let mut guard = slot.as_deref().and_then(lock_if_open);
        let session = guard.as_deref_mut();
        let Some(session) = session.filter(|session| session.len() > self.small_session_max) else {
            return;
        };
        let (idle, _) = &mut **session
            .idle
            .get_or_insert_with(|| Box::new((IdlePartitions::default(), acls.clone())));
        session.partitions.retain(|entry| {
            let is_quiet = entry.empty_since.is_some_and(|since| now.since(since) >= IDLE_AFTER);
            !(is_quiet
                && idle.try_insert(entry.partition, now, |ready, slot| {
                    subscribe(entry.partition, ready, slot)
                }))
        });
    }

    /// Calls `close` if no member of the group has a share session on this broker. New sessions are blocked while `close`
    /// runs, because a new session would acquire records from share partitions that are about to discard their state.
    pub(crate) fn if_group_has_no_session(&self, group: &Arc<str>, close: impl FnOnce()) {
        let sessions = self.sessions.lock();
        let next = sessions.range(ShareMember::before_all(group)..).next();
        if next.is_none_or(|(next, _)| next.group != *group) {
            close();
        }
    }

    /// Ends the session of a member, if it has one.
    pub(crate) fn close(&self, member: &ShareMember) -> Option<ClosedSession> {
        self.remove(&mut self.connections.lock(), member)
    }

    /// Closes the sessions that a connection opened.
    pub(crate) fn disconnect(&self, connection: ConnectionId) -> Vec<ClosedSession> {
        let mut connections = self.connections.lock();
        let first = (connection, ShareMember::before_all(&"".into()));
        let owned = connections
            .members
            .range(first..)
            .take_while(|(owner, _)| *owner == connection);
        let members: Vec<_> = owned.map(|(_, member)| member.clone()).collect();
        connections.evictions += members.len() as u64;
        members
            .iter()
            .filter_map(|member| self.remove(&mut connections, member))
            .collect()
    }

    fn remove(&self, connections: &mut Connections, member: &ShareMember) -> Option<ClosedSession> {
        let slot = self.sessions.lock().remove(member)?;
        let session = slot.lock().take()?;
        self.partitions.fetch_sub(session.len(), Ordering::Relaxed);
        connections.members.remove(&(session.connection, member.clone()));
        Some(ClosedSession {
            member: member.clone(),
            partitions: session.all(),
        })
    }

    /// Records a change in the partition count of a locked session. Returns `false` if it would exceed the limit.
    fn try_resize(&self, before: usize, after: usize) -> bool {
        let resize = |total: usize| {
            let total = total - before + after;
            (total <= self.partitions_max).then_some(total)
        };
        before == after
            || self
                .partitions
                .try_update(Ordering::Relaxed, Ordering::Relaxed, resize)
                .is_ok()
    }
}

impl ShareMember {
    /// Returns a key that sorts before all members of the group.
    fn before_all(group: &Arc<str>) -> Self {
        Self {
            group: group.clone(),
            id: "".into(),
        }
    }
}

fn lock_if_open(slot: &Mutex<Option<Session>>) -> Option<MappedMutexGuard<'_, Session>> {
    MutexGuard::try_map(slot.lock(), Option::as_mut).ok()
}

impl Session {
    fn advance_epoch(&mut self, epoch: i32) -> Result<(), ErrorCode> {
        if self.epoch != epoch {
            return Err(ErrorCode::INVALID_SHARE_SESSION_EPOCH);
        }
        self.epoch = epoch.checked_add(1).unwrap_or(1);
        Ok(())
    }

    /// Adds the `new` partitions, each once, in the order of `requested`.
    fn add(&mut self, requested: &[TopicIdPartition], mut new: BTreeSet<TopicIdPartition>, must_report: bool) {
        let new = requested.iter().copied().filter(|partition| new.remove(partition));
        self.partitions
            .extend(new.map(|partition| SessionPartition::new(partition, must_report)));
        // Release the vector's spare capacity, because there are thousands of sessions and their partitions rarely change.
        self.partitions.shrink_to_fit();
    }

    fn activate(&mut self, partition: TopicIdPartition) {
        if self.idle.as_mut().is_some_and(|idle| idle.0.remove(&partition)) {
            self.partitions.push(SessionPartition::new(partition, false));
        }
    }

    fn len(&self) -> usize {
        self.partitions.len() + self.idle.as_ref().map_or(0, |idle| idle.0.len())
    }

    fn active(&self) -> impl Iterator<Item = TopicIdPartition> {
        self.partitions.iter().map(|entry| entry.partition)
    }

    fn all(&self) -> Vec<TopicIdPartition> {
        let idle = self.idle.iter().flat_map(|idle| idle.0.partitions());
        self.active().chain(idle).collect()
    }
}

impl SessionPartition {
    fn new(partition: TopicIdPartition, must_report: bool) -> Self {
        Self {
            partition,
            must_report,
            empty_since: None,
        }
    }
}

/// The epoch that opens a session.
pub(crate) const INITIAL_EPOCH: i32 = 0;
/// The epoch that closes a session.
pub(crate) const FINAL_EPOCH: i32 = -1;
/// The average number of partitions allowed per session, which is more than a member usually reads. Each entry takes about
/// 40 bytes, or 200 while it is idle.
const PARTITIONS_PER_SESSION: usize = 500;
/// A session with at most this many partitions keeps them all active. Reading them is cheap, whereas the first record of an
/// idle partition waits for a request to the share coordinator.
const SMALL_SESSION_MAX: usize = 32;
/// The time without records after which a partition becomes idle.
const IDLE_AFTER: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use klamm_types::Uuid;

    use super::*;
    use crate::request::Client;

    fn partition(index: i32) -> TopicIdPartition {
        TopicIdPartition::new(Uuid::ZERO, index)
    }

    fn summary(index: i32, has_records: bool, is_error: bool) -> PartitionSummary {
        PartitionSummary {
            partition: partition(index),
            has_records,
            is_error,
        }
    }

    fn member(group: &str, id: &str) -> ShareMember {
        ShareMember {
            group: group.into(),
            id: id.into(),
        }
    }

    fn is_unused(sessions: &ShareSessions) -> bool {
        let mut is_unused = false;
        sessions.if_group_has_no_session(&"g".into(), || is_unused = true);
        is_unused
    }

    #[test]
    fn each_request_advances_the_session_epoch() {
        let sessions = ShareSessions::new(2);
        let a = member("g", "a");
        let unknown = member("g", "b");
        let none = BTreeSet::new();
        sessions
            .open(&a, ConnectionId::new(), &[partition(0), partition(1), partition(0)])
            .unwrap();
        assert_eq!(
            sessions.update(&a, 2, &[], &none),
            Err(ErrorCode::INVALID_SHARE_SESSION_EPOCH)
        );
        assert_eq!(
            sessions.update(&unknown, 1, &[], &none),
            Err(ErrorCode::SHARE_SESSION_NOT_FOUND)
        );
        let all = sessions.update(&a, 1, &[partition(2)], &[partition(0)].into()).unwrap();
        assert_eq!(all, (vec![partition(1), partition(2)], true));
        assert_eq!(sessions.acknowledge(&a, 2), Ok(()));
        assert_eq!(
            sessions.acknowledge(&a, INITIAL_EPOCH),
            Err(ErrorCode::INVALID_SHARE_SESSION_EPOCH)
        );
        assert_eq!(sessions.acknowledge(&a, FINAL_EPOCH), Ok(()));
        assert_eq!(sessions.usage()[1].0, 2);
        let closed = sessions.close(&a).unwrap();
        assert_eq!(closed.partitions, [partition(1), partition(2)]);
        assert!(is_unused(&sessions));
        assert_eq!(sessions.close(&a), None);
        assert_eq!(sessions.usage()[1].0, 0);
    }

    #[test]
    fn sessions_end_with_their_connection() {
        let sessions = ShareSessions::new(2);
        let [a, b, c] = ["a", "b", "c"].map(|id| member("g", id));
        let [first, second, third] = [(); 3].map(|()| ConnectionId::new());
        sessions.open(&a, first, &[]).unwrap();
        sessions.open(&b, first, &[]).unwrap();
        let full = sessions.open(&c, second, &[]);
        assert_eq!(full, Err(ErrorCode::SHARE_SESSION_LIMIT_REACHED));
        // The member reconnects before its old connection is detected as dead.
        sessions.open(&a, third, &[]).unwrap();
        let closed = |connection| {
            let closed = sessions.disconnect(connection).into_iter();
            (
                closed.map(|closed| closed.member).collect::<Vec<_>>(),
                is_unused(&sessions),
            )
        };
        assert_eq!(closed(first), (vec![b], false));
        assert_eq!(closed(third), (vec![a], true));
        assert_eq!(closed(third), (vec![], true));
        assert_eq!(sessions.evictions(), 2);
    }

    #[test]
    fn a_session_does_not_end_with_another_connection_from_its_address() {
        let sessions = ShareSessions::new(2);
        let [own, other] = [(); 2].map(|()| Client::new("CLIENTS".into(), ([10, 0, 0, 7], 5000).into(), None));
        sessions.open(&member("g", "a"), own.connection, &[]).unwrap();
        assert_eq!(sessions.disconnect(other.connection), []);
    }

    #[test]
    fn a_session_over_the_limit_still_returns_its_partitions_when_closed() {
        let sessions = ShareSessions::new(2);
        let [a, b] = ["a", "b"].map(|id| member("g", id));
        let many: Vec<_> = (0..600).map(partition).collect();
        sessions.open(&b, ConnectionId::new(), &many).unwrap();
        sessions.open(&a, ConnectionId::new(), &[partition(7)]).unwrap();
        let grown = sessions.update(&a, 1, &many, &BTreeSet::new());
        assert_eq!(grown, Err(ErrorCode::SHARE_SESSION_NOT_FOUND));
        let opened = sessions.open(&a, ConnectionId::new(), &many);
        assert_eq!(opened, Err(ErrorCode::SHARE_SESSION_LIMIT_REACHED));
        assert_eq!(sessions.close(&a).unwrap().partitions, [partition(7)]);
        assert_eq!(sessions.usage()[1].0, 600);
    }

    #[test]
    fn a_response_omits_unchanged_partitions() {
        let sessions = ShareSessions::new(2);
        let a = member("g", "a");
        let check = |results: [(i32, bool, bool); 2], expected: [bool; 2]| {
            let results = results.map(|(index, has_records, is_error)| summary(index, has_records, is_error));
            assert_eq!(sessions.report(&a, &results, Monotonic::default()), expected);
        };
        sessions.open(&a, ConnectionId::new(), &[partition(0)]).unwrap();
        sessions.update(&a, 1, &[partition(1)], &BTreeSet::new()).unwrap();
        check([(0, false, false), (1, false, false)], [false, true]);
        check([(0, true, false), (1, false, false)], [true, false]);
        check([(1, false, true), (0, false, false)], [true, false]);
        check([(1, false, false), (0, false, false)], [true, false]);
        check([(1, false, false), (0, false, false)], [false, false]);
        sessions.report(&a, &[summary(0, true, false)], Monotonic::default());
        let all = sessions.update(&a, 2, &[], &BTreeSet::new()).unwrap();
        assert_eq!(all, (vec![partition(1), partition(0)], false));
    }

    #[test]
    fn concurrent_requests_of_the_same_members_keep_the_counts_exact() {
        let sessions = &ShareSessions::new(2);
        std::thread::scope(|scope| {
            for id in ["a", "a", "b", "c"] {
                scope.spawn(move || {
                    let own = member("g", id);
                    let connection = ConnectionId::new();
                    for _ in 0..1000 {
                        // Either request fails if another thread has taken the slot or the session.
                        let _ = sessions.open(&own, connection, &[partition(0)]);
                        let _ = sessions.update(&own, 1, &[partition(1)], &BTreeSet::new());
                        let [(count, _), (partitions, _)] = sessions.usage();
                        assert!(count <= 2 && partitions <= 4);
                        sessions.disconnect(connection);
                    }
                });
            }
        });
        assert_eq!(sessions.usage().map(|(count, _)| count), [0, 0]);
    }
}
