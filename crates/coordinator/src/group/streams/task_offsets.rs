//! How far a member says that its copies of tasks' state are, and which of them are close enough for their tasks to move there.
//!
//! Kafka Streams knows the end of a task's changelogs only once it has read a record from each. Of a store that was never written,
//! or a copy that has had nothing to read since a restart, it never tells it: such copies are judged by time.

use std::collections::{BTreeMap, BTreeSet};

use klamm_types::Timestamp;

use super::tasks::TaskId;

/// Offsets are sums over the changelogs of a task.
#[derive(Clone, Debug, Default)]
pub(super) struct TaskOffsets {
    pub(super) current: BTreeMap<TaskId, i64>,
    pub(super) end: BTreeMap<TaskId, i64>,
    /// The member's warm-ups whose lag is not known.
    unmeasured: BTreeMap<TaskId, Unmeasured>,
}

#[derive(Clone, Copy, Debug)]
struct Unmeasured {
    since: Timestamp,
    offset: Option<i64>,
    grown_at: Timestamp,
    has_had_its_time: bool,
}

impl TaskOffsets {
    /// The tasks whose copies lack at most so many records, or have had their time.
    pub(super) fn warm(&self, lag_max: i64) -> impl Iterator<Item = &TaskId> {
        let close = self
            .end
            .keys()
            .filter(move |task| self.lag(task).is_some_and(|lag| lag <= lag_max));
        let timed = self.unmeasured.iter().filter(|(_, copy)| copy.has_had_its_time);
        close.chain(timed.map(|(task, _)| task))
    }

    /// To be called with each heartbeat of a member that has these `warmups`, and tells offsets that change every `interval_ms`.
    pub(super) fn watch(&mut self, warmups: &BTreeSet<TaskId>, now: Timestamp, interval_ms: i32) {
        let mut before = std::mem::take(&mut self.unmeasured);
        let unmeasured = warmups.iter().filter(|task| self.lag(task).is_none()).map(|task| {
            let offset = self.current.get(task).copied();
            // After a clock was set back the wait begins anew.
            let known = before.remove(task).filter(|known| known.grown_at <= now);
            let since = known.map_or(now, |known| known.since);
            let grown_at = known
                .filter(|known| known.offset == offset)
                .map_or(now, |known| known.grown_at);
            let stands_still = now >= grown_at.plus_ms(2 * i64::from(interval_ms));
            let copy = Unmeasured {
                since,
                offset,
                grown_at,
                has_had_its_time: stands_still || now >= since.plus_ms(UNMEASURED_MS_MAX),
            };
            (task.clone(), copy)
        });
        self.unmeasured = unmeasured.collect();
    }

    /// Members tell the greatest number for what they do not know.
    fn lag(&self, task: &TaskId) -> Option<i64> {
        let known = |offsets: &BTreeMap<TaskId, i64>| {
            offsets
                .get(task)
                .copied()
                .filter(|offset| (0..i64::MAX).contains(offset))
        };
        Some(known(&self.end)? - known(&self.current)?)
    }
}

/// A copy that follows its task grows for ever. This is how often the classic protocol looks at copies, by default.
const UNMEASURED_MS_MAX: i64 = 600_000;
