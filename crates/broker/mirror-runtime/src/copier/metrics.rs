//! The copier's metrics. Those of a topic are computed on demand, so the lag keeps growing while the source is unreachable.

use std::sync::Arc;

use klamm_io::Clock;
use klamm_io::metrics::{Collect, Metric, Sample};
use klamm_mirror::{PartitionReport, PartitionState};

use super::status::MirrorReports;

pub(super) struct TopicMetrics {
    pub(super) clock: Arc<dyn Clock>,
    pub(super) reports: MirrorReports,
}

impl Collect for TopicMetrics {
    fn collect(&self, samples: &mut Vec<Sample>) {
        let now_ms = self.clock.wall().0;
        for partitions in self.reports.topics() {
            let first = &partitions[0];
            if !first.entry.state.is_active() {
                continue;
            }
            let labels = || {
                vec![
                    ("mirror", first.mirror_name.to_string()),
                    ("topic", first.entry.name.to_string()),
                ]
            };
            let lags = partitions.iter().map(|partition| {
                let lag_ms = partition.status.lock().report(now_ms).lag_ms;
                lag_ms.unwrap_or((now_ms - partition.started_at_ms).max(0).unsigned_abs())
            });
            samples.push(Sample::float_gauge(
                &LAG_SECONDS,
                labels(),
                lags.max().unwrap_or(0) as f64 / 1000.0,
            ));
            let reports: Vec<_> = partitions
                .iter()
                .filter_map(|partition| partition.report(now_ms).ok())
                .collect();
            let count = |matches: fn(&&PartitionReport) -> bool| reports.iter().filter(matches).count() as u64;
            let gaps = || reports.iter().flat_map(|report| &report.gaps);
            let lost = gaps().map(|gap| gap.end_offset.abs_diff(gap.start_offset));
            let unavailable = (partitions.len() - reports.len()) as u64;
            let values = [
                (
                    &LAG_RECORDS,
                    reports
                        .iter()
                        .filter_map(PartitionReport::lag_records)
                        .fold(0, u64::saturating_add),
                ),
                (&FAILED, count(|report| report.state == PartitionState::Failed)),
                (&PAUSED, count(|report| report.state == PartitionState::Paused)),
                (
                    &STALLED,
                    count(|report| report.problem.is_some() || report.has_missed_marker) + unavailable,
                ),
                (&GAPS, gaps().count() as u64),
                (&LOST_OFFSETS, lost.fold(0, u64::saturating_add)),
            ];
            samples.extend(values.map(|(metric, value)| Sample::count(metric, labels(), value as usize)));
        }
    }
}

macro_rules! metrics {
    ($($constant:ident $name:literal $help:literal;)*) => {
        $(pub(super) static $constant: Metric = Metric { name: $name, mbean: None, help: $help };)*
    };
}

metrics! {
    LAG_RECORDS "klamm_mirror_lag_records" "Offsets between the local high watermarks and the source's last known ones";
    LAG_SECONDS "klamm_mirror_lag_seconds" "Longest time since a partition was known to have all records of the source";
    FAILED "klamm_mirror_failed_partitions" "Partitions whose copy the source can no longer continue";
    PAUSED "klamm_mirror_paused_partitions" "Partitions whose mirroring is paused";
    STALLED "klamm_mirror_stalled_partitions" "Partitions that are retrying after an error, or lack a transaction marker";
    GAPS "klamm_mirror_gaps" "Places at which the copy lacks records or could not be compared with the source";
    LOST_OFFSETS "klamm_mirror_lost_offsets" "Offsets that the source deleted before they were copied";
    FETCHED_BYTES "klamm_mirror_fetched_bytes_total" "Bytes of record batches fetched from the source";
    SESSIONS "klamm_mirror_fetch_sessions" "Fetch sessions with the source's brokers";
    CATCH_UP_FETCHES "klamm_mirror_catch_up_fetches" "Fetches of lagging partitions that are queued or in flight";
    HISTORY_BYTES "klamm_mirror_history_bytes" "Memory that the copier uses for the records of __klamm_mirror";
    PENDING_RECORDS "klamm_mirror_pending_history_records" "Records that are waiting to be stored in __klamm_mirror";
}
