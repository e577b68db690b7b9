//! The outcome of a cell, its summary, and the rules that it must satisfy.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use super::injection::Incident;
use super::matrix::{Cell, Hiccup, Reaction};
use super::partition_changes::PartitionChange;
use super::producers::{Acks, Delivery, Record};

pub(super) struct Outcome {
    pub(super) cell: Cell,
    pub(super) victim: i32,
    pub(super) incident: Incident,
    pub(super) changes: Vec<PartitionChange>,
    pub(super) records: Vec<Record>,
    /// The number of stored copies by record key.
    pub(super) copies: BTreeMap<String, usize>,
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
                "{key} {topic}-{partition} sent {:.3} {result} copies {}",
                seconds(record.sent_at),
                self.copies_of(record)
            ));
        }
        lines.join("\n") + "\n"
    }

    /// Returns the broken rules. `kafka` is Apache Kafka's [`Self::summary`] of the same cell.
    pub(super) fn violations(&self, kafka: &str) -> Vec<String> {
        let mut violations = [self.incident.violations.clone(), self.check_reaction()].concat();
        if self.has_leader_change() {
            let counts = self.count(|record, anomaly| !self.is_cost_of_failover(record, anomaly));
            violations.extend(describe("the leader change does not justify", &counts));
        } else {
            let in_kafka = kafka.split(SEPARATOR).filter_map(|part| part.rsplit_once(' '));
            let in_kafka: BTreeSet<&str> = in_kafka.map(|(name, _)| name).collect();
            let mut counts = self.count(|_, _| true);
            counts.retain(|name, _| !in_kafka.contains(name.as_str()));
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
        if !removed.is_empty() {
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

    /// Returns whether a leader change may cause the anomaly.
    ///
    /// A new leader can lack an `acks=1` record that was sent before the fault took effect. Any later record can only have been
    /// acknowledged by the new leader, or by the old one after its fault, so it must be stored.
    fn is_cost_of_failover(&self, record: &Record, anomaly: Anomaly) -> bool {
        let moves_partition =
            |change: &PartitionChange| change.is_leader_change && change.partition == record.partition;
        match (anomaly, record.client.acks) {
            (Anomaly::Failed, _) | (Anomaly::Lost, Acks::None) => true,
            (Anomaly::Lost, Acks::Leader) => {
                record.sent_at < self.incident.period.start && self.changes.iter().any(moves_partition)
            }
            (Anomaly::Lost, Acks::All | Acks::AllIdempotent) => false,
            (Anomaly::Duplicated, acks) => acks != Acks::AllIdempotent,
        }
    }

    /// Counts the anomalies that `is_counted` selects, and the errors of the bulk load.
    fn count(&self, is_counted: impl Fn(&Record, Anomaly) -> bool) -> Counts {
        let mut counts = Counts::new();
        for record in &self.records {
            let is_acknowledged = matches!(record.delivery, Delivery::Acknowledged(_));
            let copies = self.copies_of(record);
            for (anomaly, name, occurs) in [
                (Anomaly::Failed, "failed", !is_acknowledged),
                (Anomaly::Lost, "lost", is_acknowledged && copies == 0),
                (Anomaly::Duplicated, "duplicated", copies > 1),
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

    fn copies_of(&self, record: &Record) -> usize {
        self.copies.get(&record.key).copied().unwrap_or_default()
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

fn describe(rule: &str, counts: &Counts) -> Option<String> {
    let parts: Vec<String> = counts.iter().map(|(name, count)| format!("{name} {count}")).collect();
    (!parts.is_empty()).then(|| format!("{rule}: {}", parts.join(SEPARATOR)))
}

const SEPARATOR: &str = "; ";
const KILL_TIME_MAX: Duration = Duration::from_secs(3);

#[cfg(test)]
mod tests {
    use super::super::matrix::CELLS;
    use super::super::producers::CLIENTS;
    use super::*;

    const VICTIM: i32 = 1;
    const FAULT_START_S: u64 = 10;
    const CLEAN: &str = "leaders stayed; ISRs stayed";

    /// Builds the outcome of a cell with one acknowledged record. A change is a leader change or not, and an out-of-sync node.
    fn outcome(cell: &str, change: Option<(bool, i32)>, client: &str, sent_s: u64, copies: usize) -> Outcome {
        let origin = Instant::now();
        let at = |seconds| origin + Duration::from_secs(seconds);
        let changes = change.map(|(is_leader_change, node)| PartitionChange {
            time: at(FAULT_START_S + 2),
            partition: 0,
            is_leader_change,
            out_of_sync: vec![node],
        });
        let record = Record {
            client: CLIENTS.into_iter().find(|known| known.name == client).unwrap(),
            key: "key".to_owned(),
            topic: "cell.min-isr-1".to_owned(),
            partition: 0,
            sent_at: at(sent_s),
            delivery: Delivery::Acknowledged(at(sent_s + 1)),
        };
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
            copies: BTreeMap::from([("key".to_owned(), copies)]),
        }
    }

    #[test]
    fn only_justified_changes_and_anomalies_pass() {
        let failover = Some((true, VICTIM));
        for (cell, change, client, sent_s, copies, expected) in [
            ("long-pause", None, "kafka-go", 11, 1, true),
            ("long-pause", None, "kafka-go", 11, 0, false),
            ("long-pause", None, "sarama", 11, 2, false),
            ("long-pause", failover, "kafka-go", 11, 0, true),
            ("long-pause", failover, "sarama", 9, 0, true),
            ("long-pause", failover, "sarama", 11, 0, false),
            ("long-pause", failover, "sarama", 11, 2, true),
            ("long-pause", failover, "librdkafka", 9, 0, false),
            ("long-pause", failover, "java", 11, 2, false),
            ("long-pause", Some((true, 2)), "java", 11, 1, false),
            ("short-pauses", failover, "java", 11, 1, false),
            ("short-pauses", Some((false, VICTIM)), "java", 11, 1, true),
            ("distant-replica", Some((false, VICTIM)), "java", 11, 1, false),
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
    fn an_anomaly_passes_if_kafka_shows_it_for_the_same_client() {
        let duplicate = |client| outcome("long-pause", None, client, 11, 2);
        let kafka = duplicate("sarama").summary();
        assert_eq!(kafka, format!("{CLEAN}; min-isr-1 sarama duplicated 1"));
        assert!(duplicate("sarama").violations(&kafka).is_empty());
        assert!(!duplicate("librdkafka").violations(&kafka).is_empty());
    }
}
