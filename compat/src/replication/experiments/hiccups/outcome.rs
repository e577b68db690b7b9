//! The outcome of a cell, its summary, and the rules that it must satisfy.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use super::injection::Incident;
use super::matrix::{Cell, Hiccup, Reaction};
use super::producers::{Acks, Delivery, FAST_LOAD, Record};
use crate::replication::experiments::partition_changes::PartitionChange;

pub(super) struct Outcome {
    pub(super) cell: Cell,
    pub(super) victim: i32,
    pub(super) incident: Incident,
    pub(super) changes: Vec<PartitionChange>,
    pub(super) records: Vec<Record>,
    pub(super) copies: Copies,
}

/// The stored copies of each record key, in log order.
pub(super) type Copies = BTreeMap<String, Vec<Location>>;

/// The batch that contains a copy of a record.
#[derive(Clone, Copy, Debug)]
pub(super) struct Location {
    pub(super) leader_epoch: i32,
    /// The position among the batches of the partition.
    pub(super) batch_index: usize,
}

/// The numbers of affected records. A key names the topic, the client and the anomaly, as in `min-isr-1 sarama lost`.
type Counts = BTreeMap<String, usize>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Anomaly {
    /// The client reported an error.
    Failed,
    /// The client reported success, but the topic lacks the record.
    Lost,
    Duplicated,
    /// A record that the client sent later is stored in an earlier batch. Only the layouts with zones count this.
    Reordered,
}

impl Outcome {
    /// Returns one line with the changes of the partitions and all anomalies. The file with Kafka's results has such lines.
    pub(super) fn summary(&self) -> String {
        let leaders = if self.has_leader_change() {
            "a leader changed"
        } else {
            "leaders stayed"
        };
        let isrs = if self.out_of_sync().is_empty() {
            "ISRs stayed"
        } else {
            "an ISR shrank"
        };
        let counts = self
            .count(|_, _| true)
            .into_iter()
            .map(|(name, count)| format!("{name} {count}"));
        let parts: Vec<String> = [leaders, isrs].map(str::to_owned).into_iter().chain(counts).collect();
        parts.join(SEPARATOR)
    }

    /// Returns the longest time that a client waited for a result.
    pub(super) fn wait_max(&self) -> Duration {
        let waits = self.records.iter().filter_map(|record| match record.delivery {
            Delivery::Acknowledged(time) | Delivery::Failed(time, _) => Some(time - record.sent_at),
            Delivery::Pending => None,
        });
        waits.max().unwrap_or_default()
    }

    /// Returns one line for each partition change, bulk error and record. Times are seconds after the start of the fault.
    pub(super) fn details(&self) -> String {
        let start = self.incident.period.start;
        let seconds = |time: Instant| (time - start).as_secs_f64() - (start - time).as_secs_f64();
        let mut lines = vec![format!(
            "the fault of node {} ended at {:.3}",
            self.victim,
            seconds(self.incident.period.end)
        )];
        for change in &self.changes {
            let PartitionChange {
                time,
                partition,
                is_leader_change,
                out_of_sync,
            } = change;
            lines.push(format!(
                "partition {partition} at {:.3}: leader change {is_leader_change}, out of sync {out_of_sync:?}",
                seconds(*time)
            ));
        }
        let bulk = &self.incident.bulk;
        lines.push(format!(
            "bulk batches: {} acknowledged, errors {:?}",
            bulk.acknowledged, bulk.errors
        ));
        for record in &self.records {
            let Record {
                key, topic, partition, ..
            } = record;
            let result = match &record.delivery {
                Delivery::Pending => "pending".to_owned(),
                Delivery::Acknowledged(time) => format!("acknowledged {:.3}", seconds(*time)),
                Delivery::Failed(time, error) => format!("failed {:.3} ({error})", seconds(*time)),
            };
            lines.push(format!(
                "{key} {topic}-{partition} sent {:.3} {result} copies {:?}",
                seconds(record.sent_at),
                self.copies_of(record)
            ));
        }
        lines.join("\n") + "\n"
    }

    /// Returns the broken rules. `kafka` is Apache Kafka's [`Self::summary`] of the same cell.
    pub(super) fn violations(&self, kafka: &str) -> Vec<String> {
        let mut violations = [self.incident.violations.clone(), self.check_reaction()].concat();
        let in_kafka = parse_counts(kafka);
        if self.cell.hiccup.is_series() {
            violations.extend(self.check_series(&in_kafka));
        } else if self.has_leader_change() {
            let counts = self.count(|record, anomaly| !self.is_cost_of_failover(record, anomaly));
            violations.extend(describe("the leader change does not justify", &counts));
        } else {
            let mut counts = self.count(|_, _| true);
            counts.retain(|name, _| !in_kafka.contains_key(name));
            violations.extend(describe("Apache Kafka does not show", &counts));
        }
        if self.cell.hiccup.requires_progress() {
            violations.extend(self.check_progress());
        }
        violations
    }

    fn check_reaction(&self) -> Vec<String> {
        let permitted = self.cell.permitted_reaction();
        let mut violations = Vec::new();
        if self.has_leader_change() && permitted < Reaction::ReplaceLeader {
            violations.push("a leader changed, although the fault does not justify it".to_owned());
        }
        let mut removed = self.out_of_sync();
        if permitted >= Reaction::ShrinkIsr {
            removed.remove(&self.victim);
        }
        if !removed.is_empty() && permitted < Reaction::ReplaceAll {
            violations.push(format!(
                "nodes {removed:?} left an ISR, although the fault does not justify it"
            ));
        }
        // The controller can react a moment before the test sees that the victim has exited.
        let is_early = |change: &PartitionChange| change.time + KILL_TIME_MAX < self.incident.period.start;
        if self.cell.hiccup == Hiccup::FreezeAndKill && self.changes.iter().any(is_early) {
            violations.push("a partition changed while all data disks were frozen".to_owned());
        }
        violations
    }

    /// Checks that every client that waits for the broker has written to every partition during the fault.
    fn check_progress(&self) -> Option<String> {
        let period = &self.incident.period;
        let mut has_progress = BTreeMap::new();
        for record in self.records.iter().filter(|record| record.client.acks != Acks::None) {
            let is_in_period = matches!(record.delivery, Delivery::Acknowledged(time) if period.contains(&time));
            let writer = (record.client.name, &record.topic, record.partition);
            *has_progress.entry(writer).or_insert(false) |= is_in_period && period.contains(&record.sent_at);
        }
        has_progress.retain(|_, has_progress| !*has_progress);
        let blocked: BTreeSet<&str> = has_progress.keys().map(|(client, ..)| *client).collect();
        (!blocked.is_empty()).then(|| format!("a partition acknowledged no record of {blocked:?} during the fault"))
    }

    /// Checks that a series of leader changes costs no more than in Apache Kafka.
    fn check_series(&self, in_kafka: &Counts) -> Vec<String> {
        let is_forbidden = |record: &Record, anomaly| match record.client.acks {
            Acks::AllIdempotent => true,
            Acks::All => matches!(anomaly, Anomaly::Failed | Anomaly::Lost),
            Acks::Leader | Acks::None => false,
        };
        // While a follower is stopped, each partition can have an unanswered batch, where Kafka has one per connection.
        let is_stalled = matches!(self.cell.hiccup, Hiccup::Elections | Hiccup::Reassignments);
        let may_exceed = |anomaly| anomaly == Anomaly::Duplicated && (is_stalled || !self.cell.layout.has_zones());
        let forbidden = self.count(is_forbidden);
        let mut excessive = self.count(|record, anomaly| !is_forbidden(record, anomaly) && !may_exceed(anomaly));
        excessive.retain(|name, count| {
            let kafka_count = in_kafka.get(name).copied().unwrap_or_default();
            // A single leader change can reorder a client's whole backlog.
            let tolerated_min = if name.ends_with(REORDERED) {
                FAST_LOAD.pending_count_max
            } else {
                TOLERATED_COUNT_MIN
            };
            *count > tolerated_min.max(KAFKA_COUNT_FACTOR * kafka_count)
        });
        let violations = [
            describe("a leader change does not justify", &forbidden),
            describe("Apache Kafka shows far fewer", &excessive),
            describe(
                "several batches of one leader epoch are stored again",
                &self.count_repeated_batches(),
            ),
        ];
        violations.into_iter().flatten().collect()
    }

    /// Counts, by client, the leader epochs with more than one batch whose records are stored again later.
    ///
    /// Apache Kafka handles one request of a connection at a time, so a replaced leader has appended at most one batch that the
    /// client retries. The rule counts batches, because the number of records in a batch depends on timing.
    fn count_repeated_batches(&self) -> Counts {
        let mut repeated: BTreeMap<_, BTreeSet<usize>> = BTreeMap::new();
        for record in &self.records {
            for copy in self.copies_of(record).iter().rev().skip(1) {
                let epoch = (record.client.name, &record.topic, record.partition, copy.leader_epoch);
                repeated.entry(epoch).or_default().insert(copy.batch_index);
            }
        }
        let mut counts = Counts::new();
        for ((client, ..), _) in repeated.iter().filter(|(_, batches)| batches.len() > 1) {
            *counts.entry(format!("{client} epochs")).or_default() += 1;
        }
        counts
    }

    /// Returns whether a leader change may cause the anomaly.
    ///
    /// A new leader can lack the `acks=1` records that the old one acknowledged before it was killed.
    fn is_cost_of_failover(&self, record: &Record, anomaly: Anomaly) -> bool {
        let moves_partition =
            |change: &PartitionChange| change.is_leader_change && change.partition == record.partition;
        match (anomaly, record.client.acks) {
            (Anomaly::Failed, _) | (Anomaly::Lost, Acks::None) => true,
            (Anomaly::Lost, Acks::Leader) => {
                record.sent_at < self.incident.period.start && self.changes.iter().any(moves_partition)
            }
            (Anomaly::Lost, Acks::All | Acks::AllIdempotent) => false,
            (Anomaly::Duplicated | Anomaly::Reordered, acks) => acks != Acks::AllIdempotent,
        }
    }

    /// Counts the anomalies that `is_counted` selects, and the errors of the bulk load.
    fn count(&self, is_counted: impl Fn(&Record, Anomaly) -> bool) -> Counts {
        let mut counts = Counts::new();
        // The first batch with a later record, by client and partition. Each client's records are in the order of sending.
        let mut later_batches = BTreeMap::new();
        for record in self.records.iter().rev() {
            let later = later_batches
                .entry((record.client.name, &record.topic, record.partition))
                .or_insert(usize::MAX);
            let batch = self.copies_of(record).first().map(|copy| copy.batch_index);
            let is_reordered = self.cell.layout.has_zones() && batch.is_some_and(|batch| batch > *later);
            *later = batch.unwrap_or(usize::MAX).min(*later);
            let is_acknowledged = matches!(record.delivery, Delivery::Acknowledged(_));
            let copies = self.copies_of(record).len();
            for (anomaly, name, occurs) in [
                (Anomaly::Failed, "failed", !is_acknowledged),
                (Anomaly::Lost, "lost", is_acknowledged && copies == 0),
                (Anomaly::Duplicated, "duplicated", copies > 1),
                (Anomaly::Reordered, REORDERED, is_reordered),
            ] {
                if occurs && is_counted(record, anomaly) {
                    let topic = record.topic.rsplit('.').next().unwrap_or_default();
                    *counts
                        .entry(format!("{topic} {} {name}", record.client.name))
                        .or_default() += 1;
                }
            }
        }
        for count in self.incident.bulk.errors.values() {
            *counts.entry("bulk load failed".to_owned()).or_default() += count;
        }
        counts
    }

    fn copies_of(&self, record: &Record) -> &[Location] {
        self.copies.get(&record.key).map_or(&[], Vec::as_slice)
    }

    fn has_leader_change(&self) -> bool {
        self.changes.iter().any(|change| change.is_leader_change)
    }

    fn out_of_sync(&self) -> BTreeSet<i32> {
        self.changes
            .iter()
            .flat_map(|change| change.out_of_sync.iter().copied())
            .collect()
    }
}

/// Returns the counts in an [`Outcome::summary`].
fn parse_counts(summary: &str) -> Counts {
    let parts = summary.split(SEPARATOR).filter_map(|part| part.rsplit_once(' '));
    parts
        .filter_map(|(name, count)| Some((name.to_owned(), count.parse().ok()?)))
        .collect()
}

fn describe(rule: &str, counts: &Counts) -> Option<String> {
    let parts: Vec<String> = counts.iter().map(|(name, count)| format!("{name} {count}")).collect();
    (!parts.is_empty()).then(|| format!("{rule}: {}", parts.join(SEPARATOR)))
}

const SEPARATOR: &str = "; ";
const REORDERED: &str = "reordered";
/// The tolerated multiple of Apache Kafka's anomalies. These counts depend on the time that a leader needs
/// to learn of its replacement, which varies with the machine's load.
const KAFKA_COUNT_FACTOR: usize = 3;
/// The tolerated count of an anomaly that is so rare that Apache Kafka's recorded run can lack it.
const TOLERATED_COUNT_MIN: usize = 10;
const KILL_TIME_MAX: Duration = Duration::from_secs(3);

#[cfg(test)]
mod tests {
    use super::super::matrix::CELLS;
    use super::super::producers::STEADY_LOAD;
    use super::*;

    const VICTIM: i32 = 1;
    const FAULT_START_S: u64 = 10;
    const CLEAN: &str = "leaders stayed; ISRs stayed";

    /// Builds the outcome of a cell with one acknowledged record. A change is a leader change or not, and an out-of-sync node.
    fn outcome(cell: &str, change: Option<(bool, i32)>, client: &str, sent_s: u64, copies: usize) -> Outcome {
        let origin = Instant::now();
        let at = |seconds| origin + Duration::from_secs(seconds);
        let changes = change.map(|(is_leader_change, node)| PartitionChange {
            time: at(FAULT_START_S + 7),
            partition: 0,
            is_leader_change,
            out_of_sync: vec![node],
        });
        let record = Record {
            client: *STEADY_LOAD.clients.iter().find(|known| known.name == client).unwrap(),
            key: "key".to_owned(),
            topic: "cell.min-isr-1".to_owned(),
            partition: 0,
            sent_at: at(sent_s),
            delivery: Delivery::Acknowledged(at(sent_s + 1)),
        };
        let copies = (0..).zip(0..copies).map(|(leader_epoch, batch_index)| Location {
            leader_epoch,
            batch_index,
        });
        Outcome {
            cell: CELLS
                .into_iter()
                .find(|known| known.to_string() == format!("three-nodes.{cell}"))
                .unwrap(),
            victim: VICTIM,
            incident: Incident {
                period: at(FAULT_START_S)..at(FAULT_START_S + 5),
                bulk: Default::default(),
                violations: Vec::new(),
            },
            changes: changes.into_iter().collect(),
            records: vec![record],
            copies: BTreeMap::from([("key".to_owned(), copies.collect())]),
        }
    }

    #[test]
    fn only_justified_changes_and_anomalies_pass() {
        let failover = Some((true, VICTIM));
        for (cell, change, client, sent_s, copies, expected) in [
            ("pause-8s", None, "kafka-go", 11, 1, true),
            ("pause-8s", None, "kafka-go", 11, 0, false),
            ("pause-8s", None, "sarama", 11, 2, false),
            ("pause-8s", failover, "java", 11, 1, false),
            ("freeze-and-kill", failover, "kafka-go", 11, 0, true),
            ("freeze-and-kill", failover, "sarama", 9, 0, true),
            ("freeze-and-kill", failover, "sarama", 11, 0, false),
            ("freeze-and-kill", failover, "sarama", 11, 2, true),
            ("freeze-and-kill", failover, "librdkafka", 9, 0, false),
            ("freeze-and-kill", failover, "java", 11, 2, false),
            ("freeze-and-kill", Some((true, 2)), "java", 11, 1, false),
            ("short-pauses", failover, "java", 11, 1, false),
            ("short-pauses", Some((false, VICTIM)), "java", 11, 1, true),
            ("distant-replica", Some((false, VICTIM)), "java", 11, 1, false),
            ("elections", failover, "librdkafka", 11, 3, true),
            ("elections", failover, "librdkafka", 11, 0, false),
            ("elections", failover, "java", 11, 2, false),
            ("elections", failover, "sarama", 11, 0, true),
            ("rolling-restarts", Some((true, 2)), "java", 11, 1, true),
            ("stalled-producers", None, "java", 11, 1, true),
            ("stalled-producers", None, "java", 14, 1, false),
        ] {
            let violations = outcome(cell, change, client, sent_s, copies).violations(CLEAN);
            assert_eq!(
                violations.is_empty(),
                expected,
                "{cell} {change:?} {client} {sent_s} {copies}: {violations:?}"
            );
        }
    }

    #[test]
    fn an_idempotent_producer_must_keep_its_order_across_zones() {
        for (second_batch, expected) in [(4, false), (5, true), (6, true)] {
            let mut outcome = outcome("elections", Some((true, VICTIM)), "java", 11, 1);
            outcome.cell.layout = super::super::matrix::Layout::Zones;
            let key = "second".to_owned();
            outcome.records.push(Record {
                key: key.clone(),
                ..outcome.records[0].clone()
            });
            for (key, batch_index) in [("key".to_owned(), 5), (key, second_batch)] {
                let leader_epoch = 0;
                outcome.copies.insert(
                    key,
                    vec![Location {
                        leader_epoch,
                        batch_index,
                    }],
                );
            }
            assert_eq!(outcome.violations(CLEAN).is_empty(), expected, "{second_batch}");
        }
    }

    #[test]
    fn an_anomaly_passes_if_kafka_shows_it_for_the_same_client() {
        let duplicate = |client| outcome("pause-8s", None, client, 11, 2);
        let kafka = duplicate("sarama").summary();
        assert_eq!(kafka, format!("{CLEAN}; min-isr-1 sarama duplicated 1"));
        assert!(duplicate("sarama").violations(&kafka).is_empty());
        assert!(!duplicate("librdkafka").violations(&kafka).is_empty());
    }

    #[test]
    fn a_planned_leader_change_costs_no_more_than_in_kafka() {
        // Each record is a list of its copies, each with a leader epoch and a batch index.
        type Records<'a> = &'a [&'a [(i32, usize)]];
        let kafka = format!("{CLEAN}; min-isr-1 sarama lost 4");
        let lost: &[(i32, usize)] = &[];
        let cases: [(&str, Records<'_>, bool); 5] = [
            ("librdkafka", &[&[(0, 0), (1, 2)], &[(0, 0), (1, 3)]], true),
            ("librdkafka", &[&[(0, 0), (1, 2)], &[(1, 3), (2, 4)]], true),
            ("librdkafka", &[&[(0, 0), (1, 2)], &[(0, 1), (1, 2)]], false),
            ("sarama", &[lost; 12], true),
            ("sarama", &[lost; 13], false),
        ];
        for (client, records, expected) in cases {
            let mut outcome = outcome("elections", Some((true, VICTIM)), client, 11, 1);
            let template = outcome.records.remove(0);
            for (number, copies) in records.iter().enumerate() {
                let key = number.to_string();
                let copies = copies.iter().map(|&(leader_epoch, batch_index)| Location {
                    leader_epoch,
                    batch_index,
                });
                outcome.copies.insert(key.clone(), copies.collect());
                outcome.records.push(Record {
                    key,
                    ..template.clone()
                });
            }
            assert_eq!(outcome.violations(&kafka).is_empty(), expected, "{client} {records:?}");
        }
    }
}
