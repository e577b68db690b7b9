//! What there is to count in a coordinator; the driver measures it.

use std::collections::BTreeMap;

use crate::group::classic::ClassicGroups;
use crate::group::streams::StreamsGroups;
use crate::group::type_and_state;
use crate::store::GroupStore;

/// Counts of one partition at one moment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupGauges {
    /// How many groups there are of a type (`classic`, `consumer`, …) in a state (`Stable`, …).
    pub groups: BTreeMap<(&'static str, &'static str), usize>,
    /// How many offsets are committed.
    pub offsets: usize,
    /// What the descriptions of topologies take.
    pub description_bytes: usize,
}

impl GroupGauges {
    /// Takes time in proportion to groups and topics, not to members.
    pub(crate) fn count(store: &GroupStore, classic: &ClassicGroups, streams: &StreamsGroups) -> Self {
        let mut groups = BTreeMap::new();
        for (id, group) in store.groups() {
            *groups.entry(type_and_state(id, group, classic)).or_default() += 1;
        }
        Self {
            groups,
            offsets: store.offsets().len(),
            description_bytes: streams.description_bytes(),
        }
    }
}
