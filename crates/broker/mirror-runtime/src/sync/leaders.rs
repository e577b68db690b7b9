//! Queries the local leaders of a mirror's partitions.

use std::collections::BTreeSet;
use std::time::Duration;

use klamm_io::Monotonic;
use klamm_mirror::sync::SyncFindingKind;
use klamm_mirror::{BrokerReport, TopicEntry};

use super::round::Round;

/// Finds the leaders without mirroring, which export no metric that could raise an alert.
#[derive(Default)]
pub(super) struct KafkaLeaderCheck {
    /// The brokers that need no query before the next interval, because a report can be large.
    checked: BTreeSet<i32>,
    interval_start: Option<Monotonic>,
}

impl KafkaLeaderCheck {
    pub(super) async fn run(&mut self, round: &mut Round<'_>) {
        let now = round.store.cluster().now();
        if self
            .interval_start
            .is_none_or(|start| now.since(start) >= CHECK_INTERVAL)
        {
            self.interval_start = Some(now);
            self.checked.clear();
        }
        let mut leaders: BTreeSet<i32> = BTreeSet::new();
        for (name, topic) in &round.local.topics {
            if round.entry(name).is_some_and(|entry| entry.state.is_active()) {
                leaders.extend(topic.leaders.values().filter(|leader| **leader >= 0));
            }
        }
        let brokers: Vec<i32> = leaders.difference(&self.checked).copied().collect();
        let reports = Box::pin(round.store.reports(&brokers, REPORT_TIMEOUT)).await;
        for (broker, report) in reports {
            if matches!(report, Ok(None)) {
                let message = format!(
                    "broker {broker} leads partitions but sends no mirror report. If it runs another release of Klamm, finish \
                     the rolling upgrade. Apache Kafka does not mirror; move its leadership with klamm brokers maintenance {broker}"
                );
                round.outcome.problems.push(SyncFindingKind::Setting.finding(message));
            } else {
                self.checked.insert(broker);
            }
        }
    }
}

/// Returns the reports of the brokers that respond.
pub(super) async fn read_reports(round: &Round<'_>) -> Vec<BrokerReport> {
    let reports = Box::pin(round.store.reports(&round.local.brokers, REPORT_TIMEOUT)).await;
    reports.into_values().flatten().flatten().collect()
}

/// Returns whether every partition of a topic is known to lag by at most `limit_ms`.
pub(super) fn is_within_lag(round: &Round<'_>, reports: &[BrokerReport], topic: &str, limit_ms: u64) -> bool {
    let (Some(entry), Some(listed)) = (round.entry(topic), round.local.topics.get(topic)) else {
        return false;
    };
    let current = find_within_lag(reports, entry, limit_ms);
    listed.leaders.keys().all(|partition| current.contains(partition))
}

fn find_within_lag(reports: &[BrokerReport], entry: &TopicEntry, limit_ms: u64) -> BTreeSet<i32> {
    reports
        .iter()
        .flat_map(|report| &report.topics)
        .filter(|report| report.is_current(entry))
        .flat_map(|report| &report.partitions)
        .filter(|report| report.lag_ms.is_some_and(|lag_ms| lag_ms <= limit_ms))
        .map(|report| report.partition)
        .collect()
}

const CHECK_INTERVAL: Duration = Duration::from_secs(60);
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);

#[cfg(test)]
mod tests {
    use klamm_mirror::{MirrorId, PartitionReport, TopicReport, TopicState};
    use klamm_types::Uuid;

    use super::*;

    #[test]
    fn an_unknown_or_outdated_lag_is_not_within_the_tombstone_retention() {
        let entry = TopicEntry::new(MirrorId(1), "orders", Uuid::from_u64_pair(7, 7), None, None);
        let partitions = [(0, Some(100)), (1, Some(101)), (2, None)].map(|(partition, lag_ms)| PartitionReport {
            partition,
            lag_ms,
            ..Default::default()
        });
        let reports = [BrokerReport {
            topics: vec![TopicReport::new(&entry, partitions.to_vec())],
            ..Default::default()
        }];
        assert_eq!(find_within_lag(&reports, &entry, 100), BTreeSet::from([0]));
        let resumed = entry.with_state(TopicState::Mirroring).unwrap();
        assert!(find_within_lag(&reports, &resumed, 100).is_empty());
    }
}
