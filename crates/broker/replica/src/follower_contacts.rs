//! Tracks whether the fetch requests of each Klamm follower arrive on time, without visiting any partition.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use klamm_io::Monotonic;
use klamm_types::{BrokerEpoch, NodeId};

use crate::partition::ActiveBrokers;

#[derive(Debug, Default)]
pub(crate) struct FollowerContacts {
    followers: BTreeMap<NodeId, Contact>,
    /// The number of checks since the last fetch at which all followers were overdue.
    silent_checks: u64,
    /// The number of partitions that this broker led at the last check.
    leaderships: usize,
}

#[derive(Debug)]
struct Contact {
    epoch: BrokerEpoch,
    /// The time at which the maximum wait of the last fetch expires, so that the next fetch is due.
    due_at: Monotonic,
    /// The arrival time of the last late fetch.
    late_at: Option<Monotonic>,
}

impl Contact {
    /// Returns whether the next fetch is late. After a long gap, the broker has probably stopped following this one.
    fn is_late(&self, now: Monotonic) -> bool {
        (LATENESS_MIN..LATENESS_MEMORY).contains(&now.since(self.due_at))
    }
}

impl FollowerContacts {
    pub(crate) fn is_empty(&self) -> bool {
        self.followers.is_empty()
    }

    pub(crate) fn record_fetch(&mut self, replica: NodeId, epoch: BrokerEpoch, max_wait: Duration, now: Monotonic) {
        let mut contact = Contact {
            epoch,
            due_at: now.plus(max_wait),
            late_at: None,
        };
        if let Some(known) = self.followers.get(&replica).filter(|known| known.epoch == epoch) {
            contact.due_at = contact.due_at.max(known.due_at);
            contact.late_at = known.is_late(now).then_some(now).or(known.late_at);
        }
        self.followers.insert(replica, contact);
        self.silent_checks = 0;
    }

    /// Returns the active brokers whose current incarnation is known to run Klamm.
    pub(crate) fn monitored(&self, active: &ActiveBrokers) -> BTreeSet<NodeId> {
        let followers = self.followers.iter();
        let current = followers.filter(|(id, contact)| active.get(*id) == Some(&contact.epoch));
        current.map(|(id, _)| *id).collect()
    }

    /// Returns each follower's broker epoch, and the time by which its next fetch is overdue.
    pub(crate) fn overdue(&self, now: Monotonic) -> BTreeMap<NodeId, (BrokerEpoch, Duration)> {
        let followers = self.followers.iter();
        followers
            .map(|(id, contact)| (*id, (contact.epoch, now.since(contact.due_at))))
            .collect()
    }

    /// Returns the followers that recently had a late fetch.
    pub(crate) fn late(&self, now: Monotonic) -> BTreeSet<NodeId> {
        let is_recent = |at: Monotonic| now.since(at) < LATENESS_MEMORY;
        let followers = self.followers.iter();
        let late = followers.filter(|(_, contact)| contact.is_late(now) || contact.late_at.is_some_and(is_recent));
        late.map(|(id, _)| *id).collect()
    }

    /// Counts one check, and returns the number of consecutive checks without any fetch. A change of `leaderships` restarts
    /// the count, because the followers may have had nothing to fetch before.
    pub(crate) fn count_silence(&mut self, now: Monotonic, leaderships: usize) -> u64 {
        let is_unchanged = std::mem::replace(&mut self.leaderships, leaderships) == leaderships;
        let is_silent = self.followers.len() > 1 && self.followers.values().all(|contact| contact.due_at < now);
        self.silent_checks = if is_unchanged && is_silent && leaderships > 0 {
            self.silent_checks + 1
        } else {
            0
        };
        self.silent_checks
    }
}

/// Slightly less than Linux's minimum TCP retransmission timeout.
const LATENESS_MIN: Duration = Duration::from_millis(150);
const LATENESS_MEMORY: Duration = Duration::from_secs(10);

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Monotonic {
        Monotonic::default().plus(Duration::from_secs(seconds))
    }

    fn fetch(contacts: &mut FollowerContacts, replica: i32, seconds: u64) {
        contacts.record_fetch(NodeId(replica), BrokerEpoch(1), Duration::from_secs(2), at(seconds));
    }

    #[test]
    fn silence_counts_only_while_all_fetches_are_overdue() {
        let mut contacts = FollowerContacts::default();
        fetch(&mut contacts, 2, 0);
        fetch(&mut contacts, 3, 1);
        let counts = [2, 3, 4, 60].map(|second| contacts.count_silence(at(second), 1));
        assert_eq!(counts, [0, 0, 1, 2], "a pause of this process counts once");
        fetch(&mut contacts, 2, 60);
        assert_eq!(contacts.count_silence(at(63), 1), 1);
        assert_eq!(contacts.count_silence(at(64), 2), 0);
    }

    #[test]
    fn a_late_fetch_is_remembered_for_a_limited_time() {
        let mut contacts = FollowerContacts::default();
        for (replica, second) in [(2, 0), (3, 0), (3, 2), (2, 3)] {
            fetch(&mut contacts, replica, second);
        }
        assert_eq!(contacts.late(at(4)), BTreeSet::from([NodeId(2)]));
        assert!(contacts.late(at(20)).is_empty());
    }
}
