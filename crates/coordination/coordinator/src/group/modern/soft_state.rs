//! The soft state common to consumer, share and streams groups. It is only a cache, and a new leader starts without it.

use std::collections::BTreeMap;
use std::sync::Arc;

use klamm_metadata::MetadataImage;
use klamm_types::Timestamp;

use super::{GroupSettings, Intervals, MemberCount, ModernGroup, SettingKeys, TopicHashes};
use crate::GroupCoordinatorConfig;

/// The cached topic hashes and per-group values of all consumer, share and streams groups.
#[derive(Debug, Default)]
pub(crate) struct ModernGroups {
    pub(crate) hashes: TopicHashes,
    pub(crate) members: MemberCount,
    groups: BTreeMap<Arc<str>, GroupSoftState>,
}

#[derive(Debug, Default)]
struct GroupSoftState {
    /// The group epoch for which the metadata hash was last computed, or `None` if it must be recomputed.
    hashed_epoch: Option<i32>,
    settings: Option<GroupSettings>,
}

impl ModernGroups {
    /// Drops the cached state of a deleted group.
    pub(crate) fn remove_group(&mut self, id: &str) {
        self.groups.remove(id);
    }

    /// Invalidates all cached settings after a configuration change.
    pub(crate) fn invalidate_settings(&mut self) {
        self.groups.values_mut().for_each(|group| group.settings = None);
    }

    /// Invalidates the hashes of changed or deleted topics, and of the groups for which `is_subscribed` returns true.
    pub(crate) fn invalidate_hashes(&mut self, topics: &[String], is_subscribed: impl Fn(&str) -> bool) {
        topics.iter().for_each(|topic| self.hashes.invalidate(topic));
        for (id, group) in &mut self.groups {
            if is_subscribed(id) {
                group.hashed_epoch = None;
            }
        }
    }

    /// Returns a group's settings. The settings are cached only if the group has members.
    pub(crate) fn settings(
        &mut self,
        id: &Arc<str>,
        has_members: bool,
        keys: &SettingKeys,
        config: &GroupCoordinatorConfig,
        image: &MetadataImage,
    ) -> GroupSettings {
        let resolve = || GroupSettings::resolve(id, keys, config, image);
        if has_members {
            *self.group(id).settings.get_or_insert_with(resolve)
        } else {
            resolve()
        }
    }

    /// Returns the intervals of a group with `group_members` members, at the broker's current load.
    pub(crate) fn intervals(
        &self,
        settings: GroupSettings,
        group_members: usize,
        config: &GroupCoordinatorConfig,
    ) -> Intervals {
        Intervals {
            settings,
            group_members,
            broker_members: self.members.broker_total(),
            heartbeats_per_second: config.heartbeats_per_second,
        }
    }

    /// Records that the metadata hash is up to date for `group_epoch`.
    pub(crate) fn mark_hash_current(&mut self, id: &Arc<str>, group_epoch: i32) {
        self.group(id).hashed_epoch = Some(group_epoch);
    }

    /// Returns whether a topic may have changed since the metadata hash was computed. A group epoch below the hashed
    /// epoch means that the group was rolled back.
    pub(crate) fn is_metadata_stale(&self, id: &str, group_epoch: i32) -> bool {
        let hashed_epoch = self.groups.get(id).and_then(|group| group.hashed_epoch);
        hashed_epoch.is_none_or(|hashed_epoch| group_epoch < hashed_epoch)
    }

    /// Cheaply estimates whether a heartbeat may compute a new target assignment. `is_change` is whether the heartbeat
    /// changes the subscription.
    pub(crate) fn may_compute_target(
        &self,
        id: &str,
        group: &impl ModernGroup,
        is_change: bool,
        config: &GroupCoordinatorConfig,
        now: Timestamp,
    ) -> bool {
        let epochs = group.epochs();
        let Some(cached) = self.groups.get(id) else {
            return true;
        };
        let is_target_stale = epochs.assignment_epoch < epochs.group_epoch;
        if !is_change && !is_target_stale && !self.is_metadata_stale(id, epochs.group_epoch) {
            return false;
        }
        cached.settings.is_none_or(|settings| {
            let intervals = self.intervals(settings, group.member_count(), config);
            epochs.may_assign(now, intervals.assignment_ms())
        })
    }

    fn group(&mut self, id: &Arc<str>) -> &mut GroupSoftState {
        self.groups.entry(id.clone()).or_default()
    }
}
