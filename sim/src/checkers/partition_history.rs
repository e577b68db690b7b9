//! The history of one partition, indexed for the checkers.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::{lost_write, surviving_records};
use crate::coverage::{Counters, Coverage};
use crate::durability::{Acks, Durability, PermittedLosses, Tick};
use crate::history::{Observation, Operation, Partition, PartitionKey, State};
use crate::value::ValueId;

/// All responses about one partition.
pub struct PartitionHistory<'a> {
    pub state: &'a State,
    pub key: PartitionKey,
    pub partition: &'a Partition,
    /// The operations on the partition, ordered by the time of their response.
    pub operations: Vec<&'a Operation>,
    /// The observations of values at offsets, ordered by the time of their request.
    pub facts: Vec<Fact>,
    pub losses: PermittedLosses,
}

/// An observation of a value at an offset.
#[derive(Clone, Copy, Debug)]
pub struct Fact {
    pub offset: i64,
    pub value: ValueId,
    pub since: Tick,
    pub until: Tick,
    pub durability: Durability,
    pub is_acked: bool,
}

/// A lower bound on an offset, derived from one response. Responses to requests that are sent afterwards must report at
/// least `floor`.
#[derive(Clone, Copy, Debug)]
pub struct Bound {
    pub since: Tick,
    pub until: Tick,
    pub durability: Durability,
    pub floor: i64,
}

/// Removes a follower's reads of records whose loss was already permitted, because a follower keeps serving those records
/// until it has truncated its log to the new leader's. The earlier observation of each record is still checked. `facts`
/// must be ordered by request time.
fn drop_stale_reads(facts: &mut Vec<Fact>, losses: &PermittedLosses) {
    let mut first_facts: BTreeMap<(i64, ValueId), Fact> = BTreeMap::new();
    facts.retain(|fact| {
        let first = first_facts.entry((fact.offset, fact.value)).or_insert(*fact);
        if fact.is_acked {
            return true;
        }
        // The read shows that the record was committed, even if it was acknowledged with acks=1.
        let durability = Durability {
            acks: Acks::All,
            ..first.durability
        };
        let is_follower_read = || !losses.led_throughout(fact.durability.leader, &(fact.since..fact.until));
        let may_be_lost =
            first.since < fact.since && fact.offset >= losses.lost_from(durability, &(first.since..fact.since));
        !(may_be_lost && is_follower_read())
    });
}

impl<'a> PartitionHistory<'a> {
    pub fn all(state: &'a State) -> impl Iterator<Item = Self> {
        let mut operations: BTreeMap<PartitionKey, Vec<&Operation>> = BTreeMap::new();
        for operation in &state.operations {
            operations.entry(operation.partition).or_default().push(operation);
        }
        let convert = move |(key, partition): (&PartitionKey, &'a Partition)| {
            let operations = operations.remove(key).unwrap_or_default();
            Self::new(state, *key, partition, operations)
        };
        state.partitions.iter().map(convert)
    }

    fn new(state: &'a State, key: PartitionKey, partition: &'a Partition, operations: Vec<&'a Operation>) -> Self {
        let mut facts = Vec::new();
        for operation in &operations {
            let mut add_fact = |offset: i64, value: ValueId, acks: Acks, is_acked: bool| {
                facts.push(Fact {
                    offset,
                    value,
                    since: operation.call,
                    until: operation.returned,
                    durability: operation.durability(acks),
                    is_acked,
                });
            };
            match &operation.observation {
                Observation::Acked {
                    values,
                    base_offset,
                    acks,
                } => {
                    for (index, value) in values.iter().enumerate() {
                        add_fact(base_offset + index as i64, *value, *acks, true);
                    }
                }
                Observation::Polled { records, .. } | Observation::FullRead { records, .. } => {
                    for (offset, value) in records {
                        add_fact(*offset, *value, Acks::All, false);
                    }
                }
                Observation::Unacknowledged { .. }
                | Observation::Deposed { .. }
                | Observation::Rejected { .. }
                | Observation::OutOfRange { .. }
                | Observation::ListedBounds { .. }
                | Observation::FetchedBounds { .. }
                | Observation::Deleted { .. } => {}
            }
        }
        let losses = state.losses(key);
        // Ignore acks=1 writes acknowledged by a leader that did not know it was deposed.
        let is_by_leader = |fact: &Fact| {
            let is_led = || losses.led_throughout(fact.durability.leader, &(fact.since..fact.until));
            fact.durability.acks == Acks::All || losses.is_unreplicated() || is_led()
        };
        facts.retain(is_by_leader);
        facts.sort_by_key(|fact| fact.since);
        drop_stale_reads(&mut facts, &losses);
        Self {
            losses,
            state,
            key,
            partition,
            operations,
            facts,
        }
    }

    /// Updates the coverage counters with the states that this partition reached.
    pub fn update_coverage(&self, counters: &Counters) {
        counters.add(Coverage::LogTruncated, lost_write::count_lost(self) as u64);
        counters.add(Coverage::RecordRescued, surviving_records::count_rescued(self));
        counters.add(Coverage::UncleanElection, self.losses.unclean_elections_count() as u64);
        let acked: BTreeSet<ValueId> = self.facts.iter().filter(|f| f.is_acked).map(|f| f.value).collect();
        let mut survived = 0;
        let mut has_moved = false;
        for operation in &self.operations {
            match &operation.observation {
                Observation::FullRead { start, records, .. } => {
                    survived += records.iter().filter(|(_, value)| !acked.contains(value)).count();
                    has_moved |= *start > 0;
                }
                Observation::ListedBounds { log_start, .. } | Observation::FetchedBounds { log_start, .. } => {
                    has_moved |= *log_start > 0
                }
                _ => {}
            }
        }
        counters.add(Coverage::UnackedSurvived, survived as u64);
        counters.add(Coverage::LogStartMoved, u64::from(has_moved));
    }

    /// Returns whether the log may lack `offset` while it has later offsets, because a replica with a hole at `offset` may
    /// have been elected.
    pub fn may_be_hole(&self, offset: i64) -> bool {
        self.losses.may_have_lost_since(0) && self.partition.holes.iter().any(|hole| hole.contains(&offset))
    }

    pub fn lost_from(&self, durability: Durability, between: Range<Tick>) -> i64 {
        self.losses.lost_from(durability, &between)
    }

    /// Returns the lower bounds on the high watermark that responses imply. A produce response gives only a lower bound,
    /// because the response to a retry may refer to a batch far below the high watermark.
    pub fn high_watermark_floors(&self) -> Vec<Bound> {
        let acked = self
            .operations
            .iter()
            .filter_map(|operation| match &operation.observation {
                Observation::Acked {
                    values,
                    base_offset,
                    acks: Acks::All,
                } => Some(self.bound(operation, base_offset + values.len() as i64)),
                _ => None,
            });
        // A follower repeats its value until it has truncated to a new leader's log, so only its first report is evidence.
        let mut last_reports = BTreeMap::new();
        let is_evidence = |bound: &Bound| {
            let previous = last_reports.insert(bound.durability.leader, bound.floor);
            previous != Some(bound.floor) || self.is_by_leader(bound)
        };
        let reported = self.high_watermarks().into_iter().map(|(_, bound)| bound);
        acked.chain(reported.filter(is_evidence)).collect()
    }

    /// Returns the high watermarks that responses reported.
    pub fn high_watermarks(&self) -> Vec<(&'a Operation, Bound)> {
        let convert = |operation: &&'a Operation| {
            let floor = match &operation.observation {
                Observation::ListedBounds { high_watermark, .. }
                | Observation::FetchedBounds { high_watermark, .. } => *high_watermark,
                Observation::FullRead { end, .. } => *end,
                _ => return None,
            };
            let mut bound = self.bound(operation, floor);
            if !self.is_by_leader(&bound) {
                // A follower may report a value from before its last restart.
                let stopped_at = self.losses.last_stop(bound.durability.leader, bound.since);
                bound.since = stopped_at.unwrap_or(bound.since);
            }
            Some((*operation, bound))
        };
        self.operations.iter().filter_map(convert).collect()
    }

    /// Returns whether the reporting node was the leader throughout the request. A deposed leader may be stale.
    pub fn is_by_leader(&self, bound: &Bound) -> bool {
        self.losses
            .led_throughout(bound.durability.leader, &(bound.since..bound.until))
    }

    /// Returns whether two bounds were reported by the same leader without an interruption of its leadership. That leader
    /// must not contradict its earlier responses.
    pub fn are_by_one_leader(&self, earlier: &Bound, later: &Bound) -> bool {
        earlier.durability.leader == later.durability.leader
            && self
                .losses
                .led_throughout(later.durability.leader, &(earlier.since..later.until))
    }

    pub fn bound(&self, operation: &Operation, floor: i64) -> Bound {
        Bound {
            since: operation.call,
            until: operation.returned,
            durability: operation.durability(Acks::All),
            floor,
        }
    }

    /// Finds the first bound in `later` that violates one in `earlier`, and returns both. `remaining_floor` computes the floor
    /// that still applies between two bounds.
    pub fn first_below(
        &self,
        earlier: &[Bound],
        later: &[Bound],
        remaining_floor: impl Fn(&Bound, &Bound) -> i64,
    ) -> Option<(Bound, Bound)> {
        let mut returned = earlier.to_vec();
        let mut called = later.to_vec();
        returned.sort_by_key(|bound| bound.until);
        called.sort_by_key(|bound| bound.since);
        let mut returned = returned.into_iter().peekable();
        // Between two node stops or leader changes, only the highest floor matters.
        let transitions = self.losses.transitions();
        let mut highest: Vec<Option<Bound>> = vec![None; transitions.len() + 1];
        for later in called {
            while let Some(bound) = returned.next_if(|bound| bound.until < later.since) {
                let transitions_before = transitions.iter().filter(|at| **at < bound.since).count();
                let known = &mut highest[transitions_before];
                if known.is_none_or(|known| known.floor < bound.floor) {
                    *known = Some(bound);
                }
            }
            let broken = highest
                .iter()
                .flatten()
                .find(|earlier| later.floor < remaining_floor(earlier, &later));
            if let Some(earlier) = broken {
                return Some((*earlier, later));
            }
        }
        None
    }
}
