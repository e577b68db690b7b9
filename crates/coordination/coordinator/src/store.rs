//! The hard state of one `__consumer_offsets` partition: its groups and their offsets.
//!
//! The store changes only in `replay`. It keeps the inverse of each change until the change is committed, so that the
//! change can be rolled back. The store does not depend on requests, time or soft state. It reports each change that
//! requires an update of the soft state.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use klamm_machine::{UndoLog, replace_entry};
use klamm_protocol::messages::{
    GroupMetadataKey, GroupMetadataValue, LegacyOffsetCommitKey, LegacyOffsetCommitValue, OffsetCommitKey,
    OffsetCommitValue,
};
use klamm_types::{Offset, ProducerId};

use crate::GroupRecord;
use crate::group::Group;
use crate::group::consumer::{self, ConsumerGroup};
use crate::group::share::{self, ShareGroup};
use crate::group::streams::{self, StreamsGroup};
use crate::offsets::{self, OffsetStore};

/// The groups and offsets, with an undo log for rollbacks.
#[derive(Debug, Default)]
pub(crate) struct GroupStore {
    groups: BTreeMap<Arc<str>, Group>,
    offsets: OffsetStore,
    undo: UndoLog<Undo>,
}

/// A change to a group's hard state that requires an update of the group's soft state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum GroupChange {
    /// A classic group's metadata record was written, by this coordinator or a previous one.
    ClassicWritten(Arc<str>),
    /// A classic group was created implicitly by an offset commit, or removed by a tombstone.
    ClassicReplaced(Arc<str>),
    /// A consumer, share or streams group was deleted.
    ModernDeleted(Arc<str>),
}

/// The groups that a rollback changed.
#[derive(Debug, Default)]
pub(crate) struct RolledBackGroups {
    /// Groups that were restored, removed or replaced as a whole.
    pub(crate) replaced: BTreeSet<Arc<str>>,
    /// Consumer, share and streams groups in which individual changes were undone.
    pub(crate) changed: BTreeSet<Arc<str>>,
}

/// The information needed to undo the effect of one record.
#[derive(Debug)]
enum Undo {
    Group {
        id: Arc<str>,
        before: Option<Group>,
    },
    /// An incremental change to a consumer, share or streams group.
    Change {
        id: Arc<str>,
        inverse: Change,
    },
    Offset(offsets::Undo),
}

/// An incremental change to a group whose state is spread over several records.
#[derive(Debug)]
pub(crate) enum Change {
    Consumer(consumer::Change),
    Share(share::Change),
    Streams(streams::Change),
}

/// A group type whose state is spread over several records.
pub(crate) trait MultiRecordGroup: Default {
    type Change: Into<Change>;

    /// Applies a change and returns its inverse.
    fn apply(&mut self, change: Self::Change) -> Self::Change;

    /// Returns the group if it is of this type.
    fn downcast(group: &mut Group) -> Option<&mut Self>;

    fn into_group(self) -> Group;
}

/// Connects a group type and its change type to their variants of [`Group`] and [`Change`].
macro_rules! multi_record_group {
    ($variant:ident, $group:ty, $change:ty) => {
        impl MultiRecordGroup for $group {
            type Change = $change;

            fn apply(&mut self, change: Self::Change) -> Self::Change {
                Self::apply(self, change)
            }

            fn downcast(group: &mut Group) -> Option<&mut Self> {
                match group {
                    Group::$variant(group) => Some(group),
                    _ => None,
                }
            }

            fn into_group(self) -> Group {
                Group::$variant(self.into())
            }
        }

        impl From<$change> for Change {
            fn from(change: $change) -> Self {
                Self::$variant(change)
            }
        }
    };
}

multi_record_group!(Consumer, ConsumerGroup, consumer::Change);
multi_record_group!(Share, ShareGroup, share::Change);
multi_record_group!(Streams, StreamsGroup, streams::Change);

impl GroupStore {
    pub(crate) fn get(&self, id: &str) -> Option<&Group> {
        self.groups.get(id)
    }

    pub(crate) fn contains(&self, id: &str) -> bool {
        self.groups.contains_key(id)
    }

    pub(crate) fn len(&self) -> usize {
        self.groups.len()
    }

    /// Returns all groups, ordered by ID.
    pub(crate) fn groups(&self) -> impl Iterator<Item = (&Arc<str>, &Group)> {
        self.groups.iter()
    }

    /// Returns the groups ordered by ID, starting at `from` (inclusive).
    pub(crate) fn groups_from(&self, from: &str) -> impl Iterator<Item = (&Arc<str>, &Group)> {
        self.groups.range::<str, _>((Bound::Included(from), Bound::Unbounded))
    }

    /// Returns the store's shared copy of a group ID, or allocates one if the group is unknown.
    pub(crate) fn shared_id(&self, id: &str) -> Arc<str> {
        let known = self.groups.get_key_value(id);
        known.map_or_else(|| id.into(), |(id, _)| id.clone())
    }

    pub(crate) fn offsets(&self) -> &OffsetStore {
        &self.offsets
    }

    /// Reserves undo log capacity for `records` records that are about to be replayed.
    pub(crate) fn reserve(&mut self, records: usize) {
        self.undo.reserve(records);
    }

    pub(crate) fn replay(&mut self, offset: Offset, record: &GroupRecord) -> Option<GroupChange> {
        use GroupRecord as R;
        match record {
            R::OffsetCommit { key, value } => self.replay_offset(offset, None, key, value.as_ref()),
            R::LegacyOffsetCommit { key, value } => self.replay_offset(
                offset,
                None,
                &convert_legacy_key(key),
                value.as_ref().map(convert_legacy_value).as_ref(),
            ),
            R::GroupMetadata { key, value } => self.replay_group_metadata(offset, key, value.as_ref()),
            R::ConsumerGroupMetadata { .. }
            | R::ConsumerGroupPartitionMetadata { .. }
            | R::ConsumerGroupMemberMetadata { .. }
            | R::ConsumerGroupTargetAssignmentMetadata { .. }
            | R::ConsumerGroupTargetAssignmentMember { .. }
            | R::ConsumerGroupCurrentMemberAssignment { .. }
            | R::ConsumerGroupRegularExpression { .. } => consumer::replay(self, offset, record),
            R::ShareGroupMetadata { .. }
            | R::ShareGroupMemberMetadata { .. }
            | R::ShareGroupTargetAssignmentMetadata { .. }
            | R::ShareGroupTargetAssignmentMember { .. }
            | R::ShareGroupCurrentMemberAssignment { .. }
            | R::ShareGroupStatePartitionMetadata { .. } => share::replay(self, offset, record),
            R::StreamsGroupMetadata { .. }
            | R::StreamsGroupMemberMetadata { .. }
            | R::StreamsGroupTargetAssignmentMetadata { .. }
            | R::StreamsGroupTargetAssignmentMember { .. }
            | R::StreamsGroupCurrentMemberAssignment { .. }
            | R::StreamsGroupTopology { .. } => streams::replay(self, offset, record),
        }
    }

    /// Applies a record of a transactional batch.
    pub(crate) fn replay_transactional(
        &mut self,
        offset: Offset,
        producer: ProducerId,
        record: &GroupRecord,
    ) -> Option<GroupChange> {
        match record {
            GroupRecord::OffsetCommit { key, value } => self.replay_offset(offset, Some(producer), key, value.as_ref()),
            GroupRecord::LegacyOffsetCommit { key, value } => {
                let value = value.as_ref().map(convert_legacy_value);
                self.replay_offset(offset, Some(producer), &convert_legacy_key(key), value.as_ref())
            }
            other => self.replay(offset, other),
        }
    }

    /// Applies a transaction's commit or abort marker.
    pub(crate) fn replay_end_transaction(&mut self, offset: Offset, producer: ProducerId, is_committed: bool) {
        self.offsets
            .replay_end_transaction(offset, producer, is_committed, &mut self.undo);
    }

    /// Discards the undo entries of the records before `up_to`, because committed records are never rolled back.
    pub(crate) fn commit(&mut self, up_to: Offset) {
        self.undo.commit(up_to);
    }

    /// Undoes all records replayed at or after `offset`, and returns the affected groups.
    pub(crate) fn roll_back_to(&mut self, offset: Offset) -> RolledBackGroups {
        // Changes are undone newest first, so each group ends up in the state before its oldest undone change.
        let mut groups = RolledBackGroups::default();
        while let Some(undo) = self.undo.pop_from(offset) {
            match &undo {
                Undo::Group { id, .. } => drop(groups.replaced.insert(id.clone())),
                Undo::Change { id, .. } => drop(groups.changed.insert(id.clone())),
                Undo::Offset(_) => {}
            }
            self.undo_change(undo);
        }
        groups
    }

    /// Inserts or replaces a group, or removes it if `group` is `None`.
    pub(crate) fn put(&mut self, offset: Offset, id: Arc<str>, group: Option<Group>) {
        let before = replace_entry(&mut self.groups, &id, group);
        self.undo.push(offset, Undo::Group { id, before });
    }

    /// Deletes the group if it is of type `G`.
    pub(crate) fn delete_group<G: MultiRecordGroup>(&mut self, offset: Offset, id: &str) -> Option<GroupChange> {
        self.groups.get_mut(id).and_then(G::downcast)?;
        let id = self.shared_id(id);
        self.put(offset, id.clone(), None);
        Some(GroupChange::ModernDeleted(id))
    }

    pub(crate) fn change_group<G: MultiRecordGroup>(
        &mut self,
        offset: Offset,
        id: &str,
        may_create: bool,
        change: impl FnOnce(&G) -> Option<G::Change>,
    ) {
        let id = self.shared_id(id);
        if may_create && self.groups.get_mut(&id).and_then(G::downcast).is_none() {
            // The new group may replace a simple group that only holds offsets. A group of any other type would already
            // have been deleted by an earlier tombstone.
            self.put(offset, id.clone(), Some(G::default().into_group()));
        }
        if let Some(group) = self.groups.get_mut(&id).and_then(G::downcast)
            && let Some(change) = change(group)
        {
            let inverse = group.apply(change).into();
            self.undo.push(offset, Undo::Change { id, inverse });
        }
    }

    fn replay_offset(
        &mut self,
        offset: Offset,
        producer: Option<ProducerId>,
        key: &OffsetCommitKey,
        value: Option<&OffsetCommitValue>,
    ) -> Option<GroupChange> {
        // A commit for an unknown group creates a simple group: a classic group with no protocol and no members.
        let mut change = None;
        if value.is_some() && !self.groups.contains_key(key.group.as_str()) {
            let simple = GroupMetadataValue {
                protocol: None,
                leader: None,
                ..Default::default()
            };
            let id: Arc<str> = key.group.as_str().into();
            self.put(offset, id.clone(), Some(Group::Classic(Arc::new(simple))));
            change = Some(GroupChange::ClassicReplaced(id));
        }
        match producer {
            Some(producer) => self
                .offsets
                .replay_transactional(offset, producer, key, value, &mut self.undo),
            None => self.offsets.replay(offset, key, value, &mut self.undo),
        }
        change
    }

    fn replay_group_metadata(
        &mut self,
        offset: Offset,
        key: &GroupMetadataKey,
        value: Option<&GroupMetadataValue>,
    ) -> Option<GroupChange> {
        let id = self.shared_id(&key.group);
        match value {
            Some(value) => {
                self.put(offset, id.clone(), Some(Group::Classic(Arc::new(value.clone()))));
                Some(GroupChange::ClassicWritten(id))
            }
            None if matches!(self.groups.get(&id), Some(Group::Classic(_))) => {
                self.put(offset, id.clone(), None);
                Some(GroupChange::ClassicReplaced(id))
            }
            None => None,
        }
    }

    fn undo_change(&mut self, undo: Undo) {
        match undo {
            Undo::Group {
                id,
                before: Some(group),
            } => drop(self.groups.insert(id, group)),
            Undo::Group { id, before: None } => drop(self.groups.remove(&id)),
            Undo::Change { id, inverse } => match (self.groups.get_mut(&id), inverse) {
                (Some(Group::Consumer(group)), Change::Consumer(inverse)) => drop(group.apply(inverse)),
                (Some(Group::Share(group)), Change::Share(inverse)) => drop(group.apply(inverse)),
                (Some(Group::Streams(group)), Change::Streams(inverse)) => drop(group.apply(inverse)),
                _ => {}
            },
            Undo::Offset(undo) => self.offsets.undo(undo),
        }
    }
}

impl From<offsets::Undo> for Undo {
    fn from(undo: offsets::Undo) -> Self {
        Self::Offset(undo)
    }
}

/// Converts the key of a legacy offset commit record, which Kafka wrote before 0.8.2, to the current key type.
fn convert_legacy_key(key: &LegacyOffsetCommitKey) -> OffsetCommitKey {
    OffsetCommitKey {
        group: key.group.clone(),
        topic: key.topic.clone(),
        partition: key.partition,
    }
}

fn convert_legacy_value(value: &LegacyOffsetCommitValue) -> OffsetCommitValue {
    OffsetCommitValue {
        offset: value.offset,
        metadata: value.metadata.clone(),
        commit_timestamp: value.commit_timestamp,
        ..Default::default()
    }
}
