//! The coordinator's timers, stored as plain data.
//!
//! Postponing a deadline, as every heartbeat does, only updates the timer. Its queue entry is moved when the old
//! deadline arrives. A heartbeat therefore costs one lookup, at the price of occasional early wakeups.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use klamm_types::Timestamp;

use crate::group::modern::Punctuality;

/// Identifies a timer. Each key has at most one deadline. Timers with equal deadlines expire in the order of their keys.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum TimerKey {
    /// The session timeout of a classic group member, or of a pending member that has an ID but has not rejoined.
    ClassicSession { group: Arc<str>, member: Arc<str> },
    /// The end of a classic group's join phase.
    ClassicJoin { group: Arc<str> },
    /// The deadline for the members of a classic group to send SyncGroup.
    ClassicSync { group: Arc<str> },
    /// Expires after a consumer group was downgraded to a classic group, and starts the members' sessions. It also starts a
    /// rebalance if the timer's epoch is 1.
    ClassicDowngraded { group: Arc<str> },
    /// A timeout of a consumer group member.
    ConsumerMember {
        timeout: MemberTimeout,
        group: Arc<str>,
        member: Arc<str>,
    },
    /// Triggers the resolution of a consumer group's regular expressions against the topics.
    ConsumerRegexes { group: Arc<str> },
    /// A timeout of a share group member.
    ShareMember {
        timeout: MemberTimeout,
        group: Arc<str>,
        member: Arc<str>,
    },
    /// A timeout of a streams group member.
    StreamsMember {
        timeout: MemberTimeout,
        group: Arc<str>,
        member: Arc<str>,
    },
    /// The end of a streams group's initial rebalance delay.
    StreamsInitialRebalance { group: Arc<str> },
    /// Triggers the removal of deleted topics from the records of share groups.
    ShareTopicDeletion,
    /// Triggers the periodic check for expired offsets.
    OffsetExpiration,
    /// Triggers the removal of the offsets of deleted topics.
    TopicDeletion,
}

/// A timeout after which a member of a consumer, share or streams group is fenced.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum MemberTimeout {
    /// The timeout within which the member must send a heartbeat.
    Session,
    /// The timeout within which the member must revoke its partitions or tasks.
    Rebalance,
    /// The timeout within which a classic-protocol member of a consumer group must send JoinGroup.
    Join,
    /// The timeout within which a classic-protocol member of a consumer group must send SyncGroup.
    Sync,
}

/// An expired timer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ExpiredTimer {
    pub(crate) key: TimerKey,
    /// The generation or epoch for which the timer was scheduled.
    pub(crate) epoch: i32,
}

/// All timers of a coordinator.
#[derive(Debug, Default)]
pub(crate) struct Timers {
    timers: BTreeMap<TimerKey, Timer>,
    queue: BTreeSet<(Timestamp, TimerKey)>,
    is_restoring: bool,
    session_count: usize,
}

#[derive(Debug)]
struct Timer {
    at: Timestamp,
    epoch: i32,
    /// The time of the timer's queue entry, which is never later than `at`.
    queued_at: Timestamp,
    /// Only the session timers of consumer, share and streams groups use this field.
    punctuality: Punctuality,
}

impl TimerKey {
    fn is_modern_session(&self) -> bool {
        match self {
            Self::ConsumerMember { timeout, .. }
            | Self::ShareMember { timeout, .. }
            | Self::StreamsMember { timeout, .. } => *timeout == MemberTimeout::Session,
            _ => false,
        }
    }
}

impl Timers {
    /// Sets the deadline of `key`, replacing any existing one.
    pub(crate) fn schedule(&mut self, key: TimerKey, at: Timestamp, epoch: i32) {
        if let Some(timer) = self.timers.get_mut(&key) {
            if self.is_restoring && timer.epoch == epoch && timer.at <= at {
                return;
            }
            timer.at = at;
            timer.epoch = epoch;
            if timer.queued_at > at {
                self.queue.remove(&(timer.queued_at, key.clone()));
                timer.queued_at = at;
                self.queue.insert((at, key));
            }
            return;
        }
        self.queue.insert((at, key.clone()));
        self.session_count += usize::from(key.is_modern_session());
        let timer = Timer {
            at,
            epoch,
            queued_at: at,
            punctuality: Punctuality::default(),
        };
        self.timers.insert(key, timer);
    }

    /// Returns the number of member sessions in consumer, share and streams groups.
    pub(crate) fn session_count(&self) -> usize {
        self.session_count
    }

    /// Sets whether timers are being restored after a rollback. During a restore, [`Timers::schedule`] does not postpone an
    /// existing deadline of the same epoch. Otherwise every failed write would extend the sessions of dead members.
    pub(crate) fn set_restoring(&mut self, is_restoring: bool) {
        self.is_restoring = is_restoring;
    }

    pub(crate) fn cancel(&mut self, key: &TimerKey) {
        if let Some((key, timer)) = self.timers.remove_entry(key) {
            self.session_count -= usize::from(key.is_modern_session());
            self.queue.remove(&(timer.queued_at, key));
        }
    }

    /// Removes and returns the timer of `key`, whatever its deadline is.
    pub(crate) fn take(&mut self, key: TimerKey) -> Option<ExpiredTimer> {
        let epoch = self.timers.get(&key)?.epoch;
        self.cancel(&key);
        Some(ExpiredTimer { key, epoch })
    }

    pub(crate) fn deadline(&self, key: &TimerKey) -> Option<Timestamp> {
        self.timers.get(key).map(|timer| timer.at)
    }

    /// Returns the heartbeat history of a session, which ends with its timer.
    pub(crate) fn punctuality(&mut self, session: &TimerKey) -> Option<&mut Punctuality> {
        self.timers.get_mut(session).map(|timer| &mut timer.punctuality)
    }

    pub(crate) fn is_scheduled(&self, key: &TimerKey) -> bool {
        self.timers.contains_key(key)
    }

    /// Returns the latest time at which [`Timers::pop_expired`] must be called next.
    pub(crate) fn next(&self) -> Option<Timestamp> {
        self.queue.first().map(|(at, _)| *at)
    }

    /// Removes and returns the earliest expired timer, or `None` if no timer has expired.
    pub(crate) fn pop_expired(&mut self, now: Timestamp) -> Option<ExpiredTimer> {
        while self.next()? <= now {
            let (_, key) = self.queue.pop_first()?;
            let timer = self.timers.get_mut(&key)?;
            if timer.at > now {
                timer.queued_at = timer.at;
                self.queue.insert((timer.at, key));
                continue;
            }
            let epoch = timer.epoch;
            self.timers.remove(&key);
            self.session_count -= usize::from(key.is_modern_session());
            return Some(ExpiredTimer { key, epoch });
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(member: &str) -> TimerKey {
        TimerKey::ClassicSession {
            group: "g".into(),
            member: member.into(),
        }
    }

    fn pop_all_expired(timers: &mut Timers, now: i64) -> Vec<(String, i32)> {
        let expired = std::iter::from_fn(|| timers.pop_expired(Timestamp(now)));
        expired
            .map(|expired| match expired.key {
                TimerKey::ClassicSession { member, .. } => (member.to_string(), expired.epoch),
                other => panic!("{other:?}"),
            })
            .collect()
    }

    #[test]
    fn timers_expire_in_order_and_only_once() {
        let mut timers = Timers::default();
        timers.schedule(key("b"), Timestamp(20), 2);
        timers.schedule(key("a"), Timestamp(10), 1);
        timers.schedule(key("c"), Timestamp(30), 3);
        assert_eq!(
            pop_all_expired(&mut timers, 20),
            [("a".to_owned(), 1), ("b".to_owned(), 2)]
        );
        assert_eq!(timers.next(), Some(Timestamp(30)));
        timers.cancel(&key("c"));
        assert_eq!((timers.next(), pop_all_expired(&mut timers, 99)), (None, vec![]));
    }

    #[test]
    fn a_deadline_can_be_postponed_and_advanced() {
        let mut timers = Timers::default();
        timers.schedule(key("a"), Timestamp(10), 0);
        timers.schedule(key("a"), Timestamp(50), 0);
        assert_eq!(pop_all_expired(&mut timers, 49), []);
        assert_eq!(timers.next(), Some(Timestamp(50)));
        timers.schedule(key("a"), Timestamp(40), 7);
        assert_eq!(timers.next(), Some(Timestamp(40)));
        assert_eq!(pop_all_expired(&mut timers, 40), [("a".to_owned(), 7)]);
        assert!(!timers.is_scheduled(&key("a")));
    }
}
