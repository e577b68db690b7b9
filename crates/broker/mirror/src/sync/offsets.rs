//! Distinguishes the offsets that a mirror has committed from those of a group that has moved to this cluster.
//!
//! A commit cannot identify its writer, because its metadata belongs to the application. The mirror therefore records each
//! offset in a ledger before it commits it. The ledger keeps the last few offsets of a partition, because a commit can fail
//! or arrive late. A ledger record is named `WRITER/TOPIC/PAGE/GROUP`, so concurrent writers do not replace each other's.

use std::collections::BTreeMap;

use klamm_types::{TopicName, TopicPartition};
use serde::{Deserialize, Serialize};

use crate::{HISTORY_TOPIC, History, MirrorId, Record, RecordKey, SyncedKind};

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct GroupKey {
    pub is_share: bool,
    pub id: String,
}

/// A committed offset, or the start offset of a share group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupOffset {
    pub offset: i64,
    pub metadata: String,
    /// Whether the commit had a leader epoch, which the mirror's commits never have.
    pub has_leader_epoch: bool,
}

pub type GroupOffsets = BTreeMap<TopicPartition, GroupOffset>;

/// A group in this cluster. The default is a group that does not exist.
#[derive(Clone, Debug, Default)]
pub struct LocalGroup {
    pub has_members: bool,
    /// Whether the group has a protocol type that only a member can have set.
    pub has_had_members: bool,
    pub offsets: GroupOffsets,
}

/// The offsets that one mirror may have committed.
#[derive(Debug)]
pub struct OffsetLedger {
    mirror: MirrorId,
    /// The pages of each group, by their position and their writer.
    groups: BTreeMap<GroupKey, BTreeMap<PageKey, BTreeMap<String, Page>>>,
}

type PageKey = (TopicName, i32);

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Page {
    /// The recent offsets of each partition, newest first.
    offsets: BTreeMap<i32, Vec<i64>>,
    /// Whether a reversal has taken over the group, whose earlier members have moved to the source.
    is_adopted: bool,
}

impl GroupOffset {
    /// Limits a source's offset to the copied records. A consumer would reset an offset that is out of range.
    pub fn clamped(&self, high_watermark: i64) -> Self {
        Self {
            offset: self.offset.min(high_watermark),
            metadata: self.metadata.clone(),
            has_leader_epoch: false,
        }
    }

    pub fn is_same_position(&self, other: &Self) -> bool {
        self.offset == other.offset && self.metadata == other.metadata
    }
}

impl OffsetLedger {
    pub fn load(history: &History, mirror: MirrorId) -> Result<Self, String> {
        let mut ledger = Self {
            mirror,
            groups: BTreeMap::new(),
        };
        for is_share in [false, true] {
            for name in history.synced_names(mirror, kind_of(is_share)) {
                let invalid = || format!("{HISTORY_TOPIC} has an invalid record of synced offsets");
                let (writer, key, id) = parse_name(name).ok_or_else(invalid)?;
                let page = history.synced(mirror, kind_of(is_share), name)?.ok_or_else(invalid)?;
                let pages = ledger
                    .groups
                    .entry(GroupKey {
                        is_share,
                        id: id.to_owned(),
                    })
                    .or_default();
                pages.entry(key).or_default().insert(writer.to_owned(), page);
            }
        }
        Ok(ledger)
    }

    pub fn groups(&self) -> impl Iterator<Item = &GroupKey> {
        self.groups.keys()
    }

    /// Returns whether a client has used the group in this cluster. The ledger must have been loaded after `local` was read.
    pub fn has_moved(&self, group: &GroupKey, local: &LocalGroup, is_mirrored: impl Fn(&str) -> bool) -> bool {
        let pages = self.groups.get(group).into_iter().flat_map(BTreeMap::values);
        let is_adopted = pages.flat_map(BTreeMap::values).any(|page| page.is_adopted);
        let was_used = local.has_had_members || local.offsets.values().any(|offset| offset.has_leader_epoch);
        let mut mirrored = local
            .offsets
            .iter()
            .filter(|(partition, _)| is_mirrored(&partition.topic));
        local.has_members
            || (was_used && !is_adopted)
            || mirrored.any(|(partition, offset)| !self.contains(group, partition, offset.offset))
    }

    /// Returns whether a group lags behind its `source` offsets with no sign of a local consumer. The mirror may then have
    /// committed its offsets, and lost their records in the ledger.
    pub fn may_be_stale(&self, group: &GroupKey, local: &LocalGroup, source: &GroupOffsets) -> bool {
        let was_used = local.has_had_members || local.offsets.values().any(|offset| offset.has_leader_epoch);
        let is_lagging = source.iter().any(|(partition, original)| {
            self.pages(group, partition).is_none()
                && local
                    .offsets
                    .get(partition)
                    .is_none_or(|copy| copy.offset < original.offset)
        });
        is_lagging && !was_used && !local.has_members
    }

    /// Returns the records that must be stored before `commits` replace the `current` offsets.
    pub fn record_commits(
        &self,
        writer: &str,
        group: &GroupKey,
        current: &GroupOffsets,
        commits: &GroupOffsets,
    ) -> Vec<Record> {
        let mut changed: BTreeMap<PageKey, Page> = BTreeMap::new();
        for (partition, commit) in commits {
            let stored = self.pages(group, partition).and_then(|pages| pages.get(writer));
            if stored.is_some_and(|page| page.contains(partition, commit.offset)) {
                continue;
            }
            let page = changed
                .entry(page_key(partition))
                .or_insert_with(|| stored.cloned().unwrap_or_default());
            let recent = page.offsets.entry(partition.partition.0).or_default();
            // The current offset stays, however many commits fail.
            for kept in current.get(partition).into_iter().chain([commit]) {
                recent.retain(|offset| *offset != kept.offset);
                recent.insert(0, kept.offset);
            }
            recent.truncate(RECENT_OFFSETS_MAX);
        }
        self.to_records(writer, group, &changed)
    }

    /// Returns the records with which the mirror takes over the existing offsets of a group.
    pub fn record_adoption(&self, group: &GroupKey, offsets: &GroupOffsets) -> Vec<Record> {
        let mut pages: BTreeMap<PageKey, Page> = BTreeMap::new();
        for (partition, offset) in offsets {
            let page = pages.entry(page_key(partition)).or_default();
            page.is_adopted = true;
            page.offsets.insert(partition.partition.0, vec![offset.offset]);
        }
        self.to_records("reversal", group, &pages)
    }

    /// Returns the tombstones for a group that has no offsets in either cluster.
    pub fn record_removal(&self, group: &GroupKey) -> Vec<Record> {
        let pages = self.groups.get(group).into_iter().flatten();
        let names = pages.flat_map(|(key, writers)| writers.keys().map(move |writer| format_name(writer, key, group)));
        names
            .map(|name| Record::tombstone(RecordKey::Synced(self.mirror, kind_of(group.is_share), name)))
            .collect()
    }

    fn contains(&self, group: &GroupKey, partition: &TopicPartition, offset: i64) -> bool {
        self.pages(group, partition)
            .is_some_and(|pages| pages.values().any(|page| page.contains(partition, offset)))
    }

    fn pages(&self, group: &GroupKey, partition: &TopicPartition) -> Option<&BTreeMap<String, Page>> {
        self.groups.get(group)?.get(&page_key(partition))
    }

    fn to_records(&self, writer: &str, group: &GroupKey, pages: &BTreeMap<PageKey, Page>) -> Vec<Record> {
        let kind = kind_of(group.is_share);
        pages
            .iter()
            .map(|(key, page)| Record::synced(self.mirror, kind, &format_name(writer, key, group), page))
            .collect()
    }
}

impl Page {
    fn contains(&self, partition: &TopicPartition, offset: i64) -> bool {
        self.offsets
            .get(&partition.partition.0)
            .is_some_and(|recent| recent.contains(&offset))
    }
}

fn page_key(partition: &TopicPartition) -> PageKey {
    (partition.topic.clone(), partition.partition.0 / PARTITIONS_PER_PAGE)
}

fn kind_of(is_share: bool) -> SyncedKind {
    if is_share {
        SyncedKind::ShareGroup
    } else {
        SyncedKind::Group
    }
}

fn format_name(writer: &str, (topic, page): &PageKey, group: &GroupKey) -> String {
    format!("{writer}/{topic}/{page}/{}", group.id)
}

fn parse_name(name: &str) -> Option<(&str, PageKey, &str)> {
    let mut fields = name.splitn(4, '/');
    Some((
        fields.next()?,
        (fields.next()?.into(), fields.next()?.parse().ok()?),
        fields.next()?,
    ))
}

const PARTITIONS_PER_PAGE: i32 = 128;
/// A commit that more than this number of later ones have overtaken makes its group appear moved, which is reported.
const RECENT_OFFSETS_MAX: usize = 8;

#[cfg(test)]
mod tests {
    use super::*;

    /// Loads the ledger again for each step, as after a restart.
    #[derive(Default)]
    struct Fixture(History);

    impl Fixture {
        fn ledger(&self) -> OffsetLedger {
            OffsetLedger::load(&self.0, MirrorId(1)).unwrap()
        }

        fn plan(&self, writer: &str, current: i64, next: i64) -> Vec<Record> {
            self.ledger()
                .record_commits(writer, &group(), &at(current).offsets, &at(next).offsets)
        }

        fn store(&mut self, records: Vec<Record>) {
            records.into_iter().for_each(|record| self.0.apply(record));
        }

        fn has_moved(&self, local: &LocalGroup) -> bool {
            self.ledger().has_moved(&group(), local, |_| true)
        }
    }

    fn group() -> GroupKey {
        GroupKey {
            is_share: false,
            id: "team/app".to_owned(),
        }
    }

    fn at(offset: i64) -> LocalGroup {
        let offsets = [(
            TopicPartition::new("t", 300),
            GroupOffset {
                offset,
                ..Default::default()
            },
        )]
        .into();
        LocalGroup {
            offsets,
            ..Default::default()
        }
    }

    #[test]
    fn any_sign_of_a_local_client_protects_a_group() {
        let mut fixture = Fixture::default();
        assert!(!fixture.has_moved(&LocalGroup::default()));
        assert!(fixture.has_moved(&at(10)), "a lost ledger is no evidence");
        fixture.store(fixture.plan("1", 5, 10));
        assert!(!fixture.has_moved(&at(10)));
        let mut with_epoch = at(10);
        with_epoch
            .offsets
            .values_mut()
            .for_each(|offset| offset.has_leader_epoch = true);
        let active = LocalGroup {
            has_members: true,
            ..at(10)
        };
        let idle = LocalGroup {
            has_had_members: true,
            ..at(10)
        };
        for local in [at(7), at(11), with_epoch, active, idle] {
            assert!(fixture.has_moved(&local), "{local:?}");
        }
    }

    #[test]
    fn a_lagging_group_may_be_stale_only_without_a_ledger_and_a_consumer() {
        let mut fixture = Fixture::default();
        let is_stale = |fixture: &Fixture, local| fixture.ledger().may_be_stale(&group(), &local, &at(10).offsets);
        assert!(is_stale(&fixture, at(7)));
        assert!(!is_stale(&fixture, at(10)));
        assert!(!is_stale(
            &fixture,
            LocalGroup {
                has_had_members: true,
                ..at(7)
            }
        ));
        fixture.store(fixture.plan("1", 5, 10));
        assert!(!is_stale(&fixture, at(7)));
    }

    #[test]
    fn failed_late_and_concurrent_commits_remain_the_mirrors() {
        let mut fixture = Fixture::default();
        let concurrent = fixture.plan("2", 5, 500);
        for next in 10..=100 {
            fixture.store(fixture.plan("1", 6, next));
        }
        fixture.store(concurrent);
        for offset in [6, 98, 100, 500] {
            assert!(!fixture.has_moved(&at(offset)), "{offset}");
        }
        assert!(fixture.plan("1", 100, 100).is_empty(), "a recommit needs no record");
        fixture.store(fixture.ledger().record_removal(&group()));
        assert_eq!(fixture.0.keys().count(), 0);
    }

    #[test]
    fn an_adopted_group_is_synced_until_it_commits_here_again() {
        let mut fixture = Fixture::default();
        fixture.store(fixture.ledger().record_adoption(&group(), &at(10).offsets));
        assert!(!fixture.has_moved(&LocalGroup {
            has_had_members: true,
            ..at(10)
        }));
        assert!(fixture.has_moved(&at(11)));
    }
}
