//! The rule under which a connection stores a Produce request while earlier ones wait for their commit (decision 5).
//!
//! After a leader change, a producer sends all unanswered batches again. The rule keeps the outcome as it is on Kafka: the next
//! leader recognizes the idempotent batches, and each partition gets at most one other batch twice.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;

use klamm_replica::{Partition, StoredAhead};
use klamm_types::{PartitionId, Uuid};

use super::state::PendingProduce;

/// The reason for which a request must wait for an earlier response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WaitReason {
    Error,
    Replicas,
    Idempotence,
    Limit,
}

/// The facts about a request and the unanswered ones before it.
#[derive(Clone, Copy, Debug)]
struct Conditions {
    /// Whether a batch was rejected. Its producer must be able to react before later batches are stored.
    has_rejection: bool,
    /// Whether every replica of every partition is known to recognize every retry.
    replicas_recognize_retries: bool,
    /// Whether a partition would have several unanswered batches, one of which is not idempotent.
    repeats_without_idempotence: bool,
    is_within_limits: bool,
}

/// The stored batches of one connection that have no response yet.
#[derive(Debug, Default)]
pub(crate) struct UnansweredBatches {
    partitions: BTreeMap<(Uuid, PartitionId), PartitionBatches>,
    requests_count: usize,
    batches_count: usize,
    /// Whether the newest request has a rejected batch. No other one can have, because no request follows it.
    has_rejection: bool,
}

#[derive(Debug)]
struct PartitionBatches {
    count: usize,
    are_idempotent: bool,
    /// Present if one of the batches was stored while an earlier request was unanswered.
    stored_ahead: Option<StoredAhead>,
}

impl WaitReason {
    pub(crate) const ALL: [Self; 4] = [Self::Error, Self::Replicas, Self::Idempotence, Self::Limit];

    pub(crate) fn label(self) -> &'static str {
        match self {
            Self::Error => "error",
            Self::Replicas => "replicas",
            Self::Idempotence => "idempotence",
            Self::Limit => "limit",
        }
    }
}

/// Returns `None` if the request may be stored.
fn choose(conditions: Conditions) -> Option<WaitReason> {
    if conditions.has_rejection {
        Some(WaitReason::Error)
    } else if !conditions.replicas_recognize_retries {
        Some(WaitReason::Replicas)
    } else if conditions.repeats_without_idempotence {
        Some(WaitReason::Idempotence)
    } else if !conditions.is_within_limits {
        Some(WaitReason::Limit)
    } else {
        None
    }
}

impl UnansweredBatches {
    /// Returns `None` if the parsed request `next` may be stored now.
    pub(crate) fn reason_to_wait(&self, next: &PendingProduce) -> Option<WaitReason> {
        if self.requests_count == 0 {
            return None;
        }
        // Several requests are unanswered only if the partitions of all of them have passed this check.
        let unchecked = self.partitions.keys().copied().take_while(|_| self.requests_count == 1);
        let partitions = unchecked.chain(batches(next).map(|(partition, _)| key(partition)));
        choose(Conditions {
            has_rejection: self.has_rejection || has_rejection(next),
            replicas_recognize_retries: next.broker.resources.replicas_recognize_retries(partitions),
            repeats_without_idempotence: batches(next).any(|(partition, is_idempotent)| {
                let earlier = self.partitions.get(&key(partition));
                earlier.is_some_and(|earlier| !(earlier.are_idempotent && is_idempotent))
            }),
            is_within_limits: self.requests_count < REQUESTS_MAX
                && self.batches_count + next.appends.len() <= BATCHES_MAX,
        })
    }

    pub(crate) fn add(&mut self, stored: &PendingProduce) {
        self.requests_count += 1;
        self.batches_count += stored.appends.len();
        self.has_rejection = has_rejection(stored);
        for (partition, are_idempotent) in batches(stored) {
            let new = PartitionBatches {
                count: 0,
                are_idempotent,
                stored_ahead: None,
            };
            let batches = self.partitions.entry(key(partition)).or_insert(new);
            batches.count += 1;
            if self.requests_count > 1 && batches.stored_ahead.is_none() {
                batches.stored_ahead = Some(StoredAhead::new(partition.clone()));
            }
        }
    }

    pub(crate) fn remove(&mut self, answered: &PendingProduce) {
        self.requests_count -= 1;
        self.batches_count -= answered.appends.len();
        for (partition, _) in batches(answered) {
            if let Entry::Occupied(mut entry) = self.partitions.entry(key(partition)) {
                entry.get_mut().count -= 1;
                if entry.get().count == 0 {
                    entry.remove();
                }
            }
        }
    }
}

impl PendingProduce {
    pub(crate) fn count_wait(&self, reason: WaitReason) {
        self.broker.metrics.produce_waits[reason as usize].add(1);
    }
}

/// Returns the partition of each batch that has one, and whether the batch is idempotent.
fn batches(request: &PendingProduce) -> impl Iterator<Item = (&Arc<Partition>, bool)> {
    let appends = request.appends.iter();
    appends.filter_map(|append| Some((append.partition.as_ref()?, append.is_idempotent)))
}

fn key(partition: &Partition) -> (Uuid, PartitionId) {
    (partition.topic_id(), partition.name().partition)
}

/// A topic without partitions counts too, because no limit would cover the memory for its name.
fn has_rejection(request: &PendingProduce) -> bool {
    request.appends.iter().any(|append| append.reply.error_code != 0)
        || request.topics.iter().any(|topic| topic.partitions_count == 0)
}

/// The limits of a connection's unanswered requests, which hold no records. Together they take about half a MiB.
const REQUESTS_MAX: usize = 128;
const BATCHES_MAX: usize = 1024;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_works_ahead_only_if_no_condition_is_violated() {
        for violations in 0..16_u8 {
            let [has_rejection, has_other_replica, repeats_without_idempotence, is_full] =
                [0, 1, 2, 3].map(|bit| violations >> bit & 1 == 1);
            let reason = choose(Conditions {
                has_rejection,
                replicas_recognize_retries: !has_other_replica,
                repeats_without_idempotence,
                is_within_limits: !is_full,
            });
            let first_violation = WaitReason::ALL.get(violations.trailing_zeros() as usize);
            assert_eq!(reason.as_ref(), first_violation, "{violations:04b}");
        }
    }
}
