//! The context in which the coordinator makes a decision, for every group type.

use std::sync::Arc;

use klamm_metadata::MetadataImage;
use klamm_types::Timestamp;

use crate::group::modern::ModernGroups;
use crate::store::GroupStore;
use crate::timers::{TimerKey, Timers};
use crate::{Completion, GroupCoordinatorConfig, GroupEvent, GroupRecord, RebalanceCounts, ShareStateChange};

/// The inputs of a decision and the buffers for its effects. A decision only reads the store. The store changes later, when
/// the decision's records are replayed.
pub(crate) struct DecisionContext<'a> {
    pub(crate) now: Timestamp,
    pub(crate) config: &'a GroupCoordinatorConfig,
    pub(crate) image: &'a MetadataImage,
    /// The metadata log offset of `image`.
    pub(crate) image_version: i64,
    pub(crate) store: &'a GroupStore,
    pub(crate) modern: &'a mut ModernGroups,
    pub(crate) timers: &'a mut Timers,
    pub(crate) rebalances: &'a RebalanceCounts,
    pub(crate) effects: &'a mut Effects,
}

/// The side effects of a decision, apart from its response.
#[derive(Debug, Default)]
pub(crate) struct Effects {
    pub(crate) records: Vec<GroupRecord>,
    pub(crate) sends: Vec<Completion>,
    pub(crate) state_changes: Vec<Arc<ShareStateChange>>,
    pub(crate) events: Vec<GroupEvent>,
}

impl DecisionContext<'_> {
    /// Reborrows the context for one part of the decision.
    pub(crate) fn reborrow(&mut self) -> DecisionContext<'_> {
        DecisionContext {
            now: self.now,
            config: self.config,
            image: self.image,
            image_version: self.image_version,
            store: self.store,
            modern: self.modern,
            timers: self.timers,
            rebalances: self.rebalances,
            effects: self.effects,
        }
    }

    /// Sets a timer to expire in `delay_ms`.
    pub(crate) fn schedule(&mut self, key: TimerKey, delay_ms: i64) {
        self.timers.schedule(key, self.now.plus_ms(delay_ms), 0);
    }

    /// Runs one part of the decision, and discards that part's records if it returns an error.
    pub(crate) fn attempt<R, E>(&mut self, decide: impl FnOnce(DecisionContext<'_>) -> Result<R, E>) -> Result<R, E> {
        let before = self.effects.records.len();
        let result = decide(self.reborrow());
        if result.is_err() {
            self.effects.records.truncate(before);
        }
        result
    }
}
