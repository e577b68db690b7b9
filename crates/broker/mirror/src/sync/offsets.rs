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
    /// The number of records that a share group has yet to process, if a command has read it from the source.
    pub share_lag: Option<i64>,
}

pub type GroupOffsets = BTreeMap<TopicPartition, GroupOffset>;

/// The writer of a group's local offset in one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OffsetOwner {
    Mirror,
    Client,
    /// Neither the commit nor the ledger shows the writer. It can be the mirror, if the ledger was lost.
    Unknown,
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
            ..Self::default()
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

    /// Returns the writer of a local offset. The ledger must have been loaded after `local` was read.
    pub fn owner(&self, group: &GroupKey, partition: &TopicPartition, local: &GroupOffset) -> OffsetOwner {
        let pages = self.pages(group, partition);
        let is_recorded =
            |page: &Page| page.contains(partition, local.offset) && (page.is_adopted || !local.has_leader_epoch);
        if pages.is_some_and(|pages| pages.values().any(is_recorded)) {
            OffsetOwner::Mirror
        } else if pages.is_some() || local.has_leader_epoch {
            OffsetOwner::Client
        } else {
            OffsetOwner::Unknown
        }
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

    /// Returns whether the mirror has recently synced this offset.
    pub fn contains(&self, group: &GroupKey, partition: &TopicPartition, offset: i64) -> bool {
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
/// A commit that more than this number of later ones have overtaken makes its partition appear moved, which is reported.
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
            self.ledger().record_commits(writer, &group(), &at(current), &at(next))
        }

        fn store(&mut self, records: Vec<Record>) {
            records.into_iter().for_each(|record| self.0.apply(record));
        }

        fn owner(&self, offset: i64, has_leader_epoch: bool) -> OffsetOwner {
            let local = GroupOffset {
                offset,
                has_leader_epoch,
                ..Default::default()
            };
            self.ledger().owner(&group(), &TopicPartition::new("t", 300), &local)
        }
    }

    fn group() -> GroupKey {
        GroupKey {
            is_share: false,
            id: "team/app".to_owned(),
        }
    }

    fn at(offset: i64) -> GroupOffsets {
        [(
            TopicPartition::new("t", 300),
            GroupOffset {
                offset,
                ..Default::default()
            },
        )]
        .into()
    }

    #[test]
    fn any_sign_of_a_local_client_protects_an_offset() {
        let mut fixture = Fixture::default();
        assert_eq!(fixture.owner(10, false), OffsetOwner::Unknown);
        assert_eq!(fixture.owner(10, true), OffsetOwner::Client);
        fixture.store(fixture.plan("1", 5, 10));
        assert_eq!(fixture.owner(10, false), OffsetOwner::Mirror);
        for (offset, has_leader_epoch) in [(7, false), (11, false), (10, true)] {
            assert_eq!(fixture.owner(offset, has_leader_epoch), OffsetOwner::Client);
        }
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
            assert_eq!(fixture.owner(offset, false), OffsetOwner::Mirror, "{offset}");
        }
        assert!(fixture.plan("1", 100, 100).is_empty(), "a recommit needs no record");
        fixture.store(fixture.ledger().record_removal(&group()));
        assert_eq!(fixture.0.keys().count(), 0);
    }

    #[test]
    fn an_adopted_group_is_synced_until_it_commits_here_again() {
        let mut fixture = Fixture::default();
        fixture.store(fixture.ledger().record_adoption(&group(), &at(10)));
        assert_eq!(fixture.owner(10, true), OffsetOwner::Mirror);
        assert_eq!(fixture.owner(11, false), OffsetOwner::Client);
    }
}
