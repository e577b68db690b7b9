//! Checks idempotence: a retried batch gets its original offset, and sequence gaps and stale epochs are rejected. This
//! also holds after a restart, as long as the log contains the producer's previous batch.

use klamm_types::ErrorCode;

use crate::actors::produce::ProduceOutcome;
use crate::coverage::Coverage;
use crate::durability::Tick;
use crate::history::PartitionKey;
use crate::world::World;

/// The last batch that had been acknowledged to a producer when it sent a request whose outcome depends on that batch.
#[derive(Clone, Copy, Debug)]
pub struct PreviousBatch {
    pub key: PartitionKey,
    pub offset: i64,
    /// When the batch was sent.
    pub since: Tick,
}

impl PreviousBatch {
    /// Returns whether the leader must still have the producer's state, because the batch cannot have been lost or deleted.
    pub fn is_retained(&self, world: &World) -> bool {
        world.history.is_retained(self.key, self.offset, self.since)
    }

    /// Returns whether no node has stopped since the batch was sent. A producer snapshot holds only each producer's
    /// last batch, so a restarted leader may lack earlier ones.
    pub fn is_since_last_restart(&self, world: &World) -> bool {
        !world.history.has_stopped_since(self.since)
    }
}

/// Checks the response to a retry of one of the last five batches (`ProducerStateEntry` keeps five).
pub fn check_retry(world: &World, previous: PreviousBatch, is_last: bool, outcome: &ProduceOutcome) {
    let is_cached = || previous.is_retained(world) && (is_last || previous.is_since_last_restart(world));
    match outcome {
        ProduceOutcome::Acked { base_offset } if *base_offset == previous.offset => {
            world.counters.hit(Coverage::DuplicateDetected);
            if !previous.is_since_last_restart(world) {
                world.counters.hit(Coverage::DuplicateAfterRestart);
            }
        }
        ProduceOutcome::Acked { .. } if is_cached() => report(world, previous, "a retry", outcome),
        // A new replica of a tiered partition loads a producer snapshot, which has only the last batch of each producer.
        ProduceOutcome::Rejected(ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER)
            if !is_last && world.swarm.operations.tiering => {}
        ProduceOutcome::Rejected(code) if is_producer_state_error(*code) && is_cached() => {
            report(world, previous, "a retry", outcome);
        }
        _ => {}
    }
}

/// Checks the response to a batch with a sequence gap.
pub fn check_sequence_gap(world: &World, previous: PreviousBatch, outcome: &ProduceOutcome) {
    match outcome {
        ProduceOutcome::Rejected(ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER) => {
            world.counters.hit(Coverage::SequenceRejected)
        }
        ProduceOutcome::Acked { .. } if previous.is_retained(world) => {
            report(world, previous, "a gap in the sequence", outcome)
        }
        _ => {}
    }
}

/// Checks the response to a batch with a stale producer epoch.
pub fn check_stale_epoch(world: &World, previous: PreviousBatch, outcome: &ProduceOutcome) {
    match outcome {
        ProduceOutcome::Rejected(ErrorCode::INVALID_PRODUCER_EPOCH) => world.counters.hit(Coverage::ProducerFenced),
        ProduceOutcome::Acked { .. } if previous.is_retained(world) => report(world, previous, "an old epoch", outcome),
        _ => {}
    }
}

/// Checks that the next batch in sequence was not rejected for its sequence or epoch.
pub fn check_rejection(world: &World, previous: Option<PreviousBatch>, outcome: &ProduceOutcome) {
    let (Some(previous), ProduceOutcome::Rejected(code)) = (previous, outcome) else {
        return;
    };
    if is_producer_state_error(*code) && previous.is_retained(world) {
        report(world, previous, "the next batch", outcome);
    }
}

/// Checks the rejection of the retry of a producer's oldest unacknowledged batch. While the leader has the `previous` batch,
/// the retried one is either next in sequence or already stored, however many batches have followed it.
pub fn check_rejected_retry(world: &World, previous: Option<PreviousBatch>, later_count: usize, code: ErrorCode) {
    let Some(previous) = previous.filter(|previous| is_producer_state_error(code) && previous.is_retained(world))
    else {
        return;
    };
    // The stored batch may be only in remote storage, or lost in a hole that later batches follow.
    if !world.swarm.operations.tiering && !world.history.has_gaps(previous.key) && keeps_codec(world, previous.key) {
        let description = format!("the retry (with {later_count} later batches sent) of the batch");
        report(world, previous, &description, &ProduceOutcome::Rejected(code));
    }
}

/// Returns whether a retry is stored with the codec of its original. Otherwise, the leader rejects it as Kafka does.
fn keeps_codec(world: &World, key: PartitionKey) -> bool {
    let history = world.history.lock();
    !history.recompressed.contains(&*history.partitions[&key].named.topic)
}

/// Returns whether `code` concerns producer state rather than the topic or its configuration.
fn is_producer_state_error(code: ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER
            | ErrorCode::INVALID_PRODUCER_EPOCH
            | ErrorCode::DUPLICATE_SEQUENCE_NUMBER
            | ErrorCode::UNKNOWN_PRODUCER_ID
    )
}

fn report(world: &World, previous: PreviousBatch, description: &str, outcome: &ProduceOutcome) {
    let name = world.history.name(previous.key);
    let offset = previous.offset;
    let message = format!("{name}: {description} after the batch at {offset} had the outcome {outcome:?}");
    world.verdict.report("producers", message);
}
