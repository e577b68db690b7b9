//! The recent rebalances of the groups of one coordinator, with their causes and durations. No behavior depends on them.
//!
//! A classic group's events mark the start and the end of a rebalance. For the other types, a rebalance lasts from a new group
//! epoch until every member has its assignment. That state exists only after a decision's records are replayed, so the history
//! examines it at the start of the next decision.

use std::collections::VecDeque;
use std::sync::Arc;

use klamm_types::Timestamp;

use crate::decision::Effects;
use crate::group::Group;
use crate::group::modern::ModernGroup;
use crate::store::GroupStore;
use crate::{
    ClassicJoin, ClassicLeave, ClassicRebalance, ConsumerChange, ConsumerJoin, ConsumerLeave, GroupEventKind,
    GroupRecord, ModernEvent, ShareEvent, StreamsEvent,
};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rebalance {
    pub started_at: Timestamp,
    /// `None` while the rebalance is in progress.
    pub finished_at: Option<Timestamp>,
    pub cause: String,
    /// The member that has caused the rebalance, or an empty string.
    pub member_id: String,
    pub client_id: String,
}

#[derive(Debug, Default)]
pub(crate) struct RebalanceHistory {
    /// Oldest first.
    entries: VecDeque<(Arc<str>, Rebalance)>,
    /// The group whose records the last decision has written, and the time of that decision.
    changed: Option<(Arc<str>, Timestamp)>,
}

/// The sender of a request.
pub(crate) struct Sender<'a> {
    pub(crate) client_id: &'a str,
    /// The member ID of a JoinGroup request.
    pub(crate) joining_member: Option<String>,
}

impl RebalanceHistory {
    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    /// Returns a group's rebalances, newest first.
    pub(crate) fn of_group(&self, id: &str) -> Vec<Rebalance> {
        let own = self.entries.iter().rev().filter(|(group, _)| **group == *id);
        own.map(|(_, rebalance)| rebalance.clone()).collect()
    }

    /// Finishes the rebalances that the previous decision has completed.
    pub(crate) fn settle(&mut self, store: &GroupStore) {
        let Some((id, at)) = self.changed.take() else { return };
        let state = match store.get(&id) {
            Some(Group::Consumer(group)) => group.state(),
            Some(Group::Share(group)) => group.state(),
            Some(Group::Streams(group)) => group.state(),
            Some(Group::Classic(_)) | None => return,
        };
        if matches!(state, "Stable" | "Empty") {
            self.finish(&id, at);
        }
    }

    /// Examines a decision whose records are not replayed yet.
    pub(crate) fn observe(&mut self, now: Timestamp, sender: &Sender<'_>, effects: &Effects, store: &GroupStore) {
        let start = |history: &mut Self, id: &str, fallback: &str, member: Option<&str>| {
            let mut events = effects.events.iter().filter(|event| *event.group == *id);
            let found = events.find_map(|event| describe_cause(&event.kind));
            let (member, cause) = found.unwrap_or((member.unwrap_or_default(), fallback.to_owned()));
            let client_id = find_client_id(store, id, member).or((!member.is_empty()).then_some(sender.client_id));
            let rebalance = Rebalance {
                started_at: now,
                finished_at: None,
                cause: truncate(&cause),
                member_id: truncate(member),
                client_id: truncate(client_id.unwrap_or_default()),
            };
            history.push(id, rebalance);
        };
        for event in &effects.events {
            match &event.kind {
                GroupEventKind::ClassicRebalance(ClassicRebalance::Started { reason, .. }) => {
                    let member = sender.joining_member.as_deref();
                    let rejoin = member.and(reason.split_once("client reason: "));
                    let cause = rejoin.map(|(_, reason)| format!("rejoined: {reason}"));
                    start(self, &event.group, cause.as_ref().unwrap_or(reason), member);
                }
                GroupEventKind::ClassicRebalance(
                    ClassicRebalance::Assigned { .. } | ClassicRebalance::BecameEmpty { .. },
                )
                | GroupEventKind::ConsumerChange(ConsumerChange::Downgraded) => self.finish(&event.group, now),
                _ => {}
            }
        }
        let mut member = None;
        for record in &effects.records {
            match classify(record) {
                Some(Change::Member(id)) => member = Some(id),
                Some(Change::Epoch(id, epoch)) if epoch > group_epoch(store, id) => {
                    let fallback = if member.is_some() {
                        "changed its subscription"
                    } else {
                        "the subscribed topics changed"
                    };
                    start(self, id, fallback, member);
                    self.changed = Some((id.into(), now));
                }
                Some(Change::Progress(id)) if self.changed.is_none() => self.changed = Some((id.into(), now)),
                Some(Change::Deleted(id)) => self.entries.retain(|(group, _)| **group != *id),
                _ => {}
            }
        }
    }

    fn push(&mut self, id: &str, rebalance: Rebalance) {
        let mut own = (0..self.entries.len()).filter(|index| *self.entries[*index].0 == *id);
        let oldest = own.next();
        let group = oldest.map_or_else(|| id.into(), |index| self.entries[index].0.clone());
        if let Some(oldest) = oldest.filter(|_| own.count() + 1 == ENTRIES_PER_GROUP_MAX) {
            self.entries.remove(oldest);
        } else if self.entries.len() == ENTRIES_MAX {
            self.entries.pop_front();
        }
        self.entries.push_back((group, rebalance));
    }

    fn finish(&mut self, id: &str, now: Timestamp) {
        let unfinished = self
            .entries
            .iter_mut()
            .filter(|(_, rebalance)| rebalance.finished_at.is_none());
        unfinished
            .filter(|(group, _)| **group == *id)
            .for_each(|(_, rebalance)| rebalance.finished_at = Some(now));
    }
}

/// The meaning of a record, with the ID of its group or member.
enum Change<'a> {
    Member(&'a str),
    Epoch(&'a str, i32),
    Progress(&'a str),
    Deleted(&'a str),
}

fn classify(record: &GroupRecord) -> Option<Change<'_>> {
    use GroupRecord as R;
    let epoch = |id, epoch: Option<i32>| epoch.map_or(Change::Deleted(id), |epoch| Change::Epoch(id, epoch));
    Some(match record {
        R::GroupMetadata { key, value: None } => Change::Deleted(&key.group),
        R::ConsumerGroupMetadata { key, value } => epoch(&key.group_id, value.as_ref().map(|value| value.epoch)),
        R::ShareGroupMetadata { key, value } => epoch(&key.group_id, value.as_ref().map(|value| value.epoch)),
        R::StreamsGroupMetadata { key, value } => epoch(&key.group_id, value.as_ref().map(|value| value.epoch)),
        R::ConsumerGroupMemberMetadata { key, .. } => Change::Member(&key.member_id),
        R::ShareGroupMemberMetadata { key, .. } => Change::Member(&key.member_id),
        R::StreamsGroupMemberMetadata { key, .. } => Change::Member(&key.member_id),
        R::ConsumerGroupCurrentMemberAssignment { key, .. } => Change::Progress(&key.group_id),
        R::StreamsGroupCurrentMemberAssignment { key, .. } => Change::Progress(&key.group_id),
        _ => return None,
    })
}

/// Returns the member and the cause if an event can start a rebalance.
fn describe_cause(event: &GroupEventKind) -> Option<(&str, String)> {
    use GroupEventKind as K;
    Some(match event {
        K::ClassicJoin(
            ClassicJoin::Pending { member, .. }
            | ClassicJoin::Dynamic { member, .. }
            | ClassicJoin::Static { member, .. },
        )
        | K::ConsumerJoin(ConsumerJoin::Dynamic { member, .. } | ConsumerJoin::Static { member, .. })
        | K::ShareEvent(ShareEvent::Joined { member })
        | K::StreamsEvent(StreamsEvent::Joined { member, .. }) => (member, "joined".to_owned()),
        K::ClassicJoin(ClassicJoin::Replacement { existing: member, .. })
        | K::ConsumerJoin(ConsumerJoin::Replacement { member, .. })
        | K::StreamsEvent(StreamsEvent::Replaced { member, .. }) => (member, "restarted as a static member".to_owned()),
        K::ClassicLeave(ClassicLeave::Left { member, reason }) => (member, format!("left: {reason}")),
        K::ConsumerLeave(ConsumerLeave::LeftByRequest { member, reason, .. }) => (member, format!("left: {reason}")),
        K::ConsumerLeave(ConsumerLeave::Left { member } | ConsumerLeave::StaticLeft { member, .. })
        | K::ShareEvent(ShareEvent::Left { member })
        | K::StreamsEvent(StreamsEvent::Left { member, .. }) => (member, "left".to_owned()),
        K::ClassicLeave(ClassicLeave::Failed { member }) => {
            (member, "removed, because the member session expired".to_owned())
        }
        K::ModernEvent(ModernEvent::Fenced { member, reason })
        | K::StreamsEvent(StreamsEvent::Fenced { member, reason }) => (member, format!("removed, because {reason}")),
        _ => return None,
    })
}

fn group_epoch(store: &GroupStore, id: &str) -> i32 {
    match store.get(id) {
        Some(Group::Consumer(group)) => group.epochs().group_epoch,
        Some(Group::Share(group)) => group.epochs().group_epoch,
        Some(Group::Streams(group)) => group.epochs().group_epoch,
        Some(Group::Classic(_)) | None => 0,
    }
}

fn find_client_id<'a>(store: &'a GroupStore, group: &str, member: &str) -> Option<&'a str> {
    Some(match store.get(group)? {
        Group::Classic(group) => &group.members.iter().find(|other| other.member_id == member)?.client_id,
        Group::Consumer(group) => &group.member(member)?.metadata.client_id,
        Group::Share(group) => &group.member(member)?.metadata.client_id,
        Group::Streams(group) => &group.member(member)?.metadata.client_id,
    })
}

fn truncate(text: &str) -> String {
    text[..text.floor_char_boundary(TEXT_BYTES_MAX)].to_owned()
}

const ENTRIES_MAX: usize = 200;
const ENTRIES_PER_GROUP_MAX: usize = 20;
const TEXT_BYTES_MAX: usize = 256;
