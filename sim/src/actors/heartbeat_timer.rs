//! Makes a member of a consumer, share or streams group keep the heartbeat interval that its coordinator returns.

use crate::world::World;

/// The time of a member's next heartbeat. The first heartbeat is due immediately.
#[derive(Clone, Copy, Debug, Default)]
pub struct HeartbeatTimer {
    due_ms: u64,
}

impl HeartbeatTimer {
    pub fn is_due(self, world: &World) -> bool {
        world.moment().ms >= self.due_ms
    }

    /// Restarts the timer after a successful heartbeat, and reports an interval outside the coordinator's range.
    pub fn restart(&mut self, world: &World, interval_ms: i32) {
        if !INTERVALS_MS.contains(&interval_ms) {
            let message = format!("a member received a heartbeat interval of {interval_ms} ms");
            world.verdict.report("groups", message);
        }
        self.due_ms = world.moment().ms + u64::from(interval_ms.unsigned_abs());
    }
}

/// The range from the shortest adaptive interval to Kafka's default.
const INTERVALS_MS: std::ops::RangeInclusive<i32> = 100..=5000;
