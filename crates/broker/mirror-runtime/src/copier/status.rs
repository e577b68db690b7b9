//! The live state of the mirror partitions that this broker leads, from which the report and the metrics are computed.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use klamm_log::ActiveProducer;
use klamm_mirror::batch::ProducerIdMapping;
use klamm_mirror::divergence::LagTracker;
use klamm_mirror::{
    BrokerReport, Failure, Gap, PartitionKey, PartitionReport, PartitionState, SyncProblem, TopicEntry, TopicReport,
};
use klamm_replica::{MirrorLeader, PartitionError};
use klamm_types::Offset;
use parking_lot::Mutex;

use crate::sync::SyncReports;

/// A handle to the state of mirroring on this broker. It is empty while no mirror exists.
#[derive(Clone, Default)]
pub struct MirrorReports {
    /// The partitions, grouped by topic.
    pub(super) partitions: Arc<Mutex<Vec<Arc<LedPartition>>>>,
    pub(super) syncs: SyncReports,
}

/// A partition in one local leader epoch and one revision of its topic's entry.
pub(super) struct LedPartition {
    pub(super) mirror_name: Arc<str>,
    pub(super) entry: TopicEntry,
    pub(super) follows_log_start: bool,
    pub(super) leader: MirrorLeader,
    pub(super) started_at_ms: i64,
    pub(super) status: Mutex<Status>,
}

#[derive(Default)]
pub(super) struct Status {
    pub(super) state: PartitionState,
    pub(super) failure: Option<Failure>,
    pub(super) problem: Option<String>,
    /// The gaps by their first offset.
    pub(super) gaps: BTreeMap<i64, Gap>,
    /// The gaps that end at or before this offset are acknowledged.
    pub(super) acknowledged_offset: Option<i64>,
    /// Whether compaction may have removed records at the source before they were copied.
    pub(super) has_holes: bool,
    /// Whether one of these holes may have been the marker of a copied transaction.
    pub(super) may_lack_marker: bool,
    /// The source's last stable offset when the copy last had all of its records.
    pub(super) source_stable_offset: Option<Offset>,
    pub(super) transactions: OpenTransactions,
    pub(super) lag: Option<LagTracker>,
    /// The confirmation time of the fetch session in which the partition waits. All its partitions share it, so that idle
    /// ones need no update.
    pub(super) confirmed_at_ms: Option<Arc<AtomicI64>>,
}

/// The copied transactions that were open at the last report.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct OpenTransactions {
    count: u32,
    has_ended_on_source: bool,
}

impl MirrorReports {
    /// Selects the topics and groups that a principal may see. The returned function builds the report for the given wall
    /// clock time. It locks every selected partition, so a network thread must not call it.
    pub fn select(
        &self,
        shows_topic: &dyn Fn(&str) -> bool,
        shows_group: &dyn Fn(&str) -> bool,
    ) -> impl FnOnce(i64) -> BrokerReport + Send + use<> {
        let mut topics = self.topics();
        topics.retain(|partitions| shows_topic(&partitions[0].entry.name));
        let is_visible = |problem: &SyncProblem| {
            problem.topic.as_deref().is_none_or(shows_topic) && problem.group.as_deref().is_none_or(shows_group)
        };
        let mut syncs = self.syncs.all();
        for sync in &mut syncs {
            sync.problems.retain(is_visible);
            sync.notes.retain(is_visible);
        }
        move |now_ms| {
            let topics = topics.iter().map(|partitions| {
                let reports = partitions.iter().filter_map(|partition| partition.report(now_ms).ok());
                TopicReport::new(&partitions[0].entry, reports.collect())
            });
            BrokerReport {
                now_ms,
                topics: topics.collect(),
                syncs,
            }
        }
    }

    /// Returns the partitions of each topic. No list is empty.
    pub(super) fn topics(&self) -> Vec<Vec<Arc<LedPartition>>> {
        let partitions = self.partitions.lock();
        partitions
            .chunk_by(|a, b| a.entry.topic_id == b.entry.topic_id)
            .map(<[_]>::to_vec)
            .collect()
    }
}

impl LedPartition {
    pub(super) fn key(&self) -> PartitionKey {
        self.entry.partition_key(self.leader.partition.name().partition.0)
    }

    /// Returns the open transactions that were copied from the source.
    pub(super) fn mirrored_transactions(&self) -> Result<Vec<ActiveProducer>, PartitionError> {
        let mut open = self.leader.open_transactions()?;
        open.retain(|producer| !self.entry.state.is_stopped() || ProducerIdMapping::is_foreign(producer.producer_id));
        Ok(open)
    }

    /// Fails if the leader epoch or the topic's state has changed, or the log is unavailable.
    pub(super) fn report(&self, now_ms: i64) -> Result<PartitionReport, PartitionError> {
        // Read the status first, so that the offsets of a stopped partition are final.
        let status = self.status.lock().report(now_ms);
        let source_stable_offset = self.status.lock().source_stable_offset;
        let log = self.leader.log()?;
        let open = self.mirrored_transactions();
        let open = self.status.lock().observe_transactions(open, source_stable_offset)?;
        let (gaps, acknowledged_gaps) = self.status.lock().split_gaps(log.start);
        Ok(PartitionReport {
            gaps,
            acknowledged_gaps,
            size_bytes: log.size_bytes,
            partition: self.key().partition,
            leader_epoch: self.leader.epoch.0,
            log_start_offset: log.start.0,
            high_watermark: log.high_watermark.0,
            log_end_offset: log.end.0,
            is_compacted: log.tombstone_retention_ms.is_some(),
            open_transactions: open.count,
            has_missed_marker: status.has_holes && open.has_ended_on_source,
            ..status
        })
    }
}

impl Status {
    /// Summarizes the open transactions. A write that waits for the disk hides them, but only if there is at least one, so the
    /// last summary stands in for them.
    fn observe_transactions(
        &mut self,
        open: Result<Vec<ActiveProducer>, PartitionError>,
        source_stable_offset: Option<Offset>,
    ) -> Result<OpenTransactions, PartitionError> {
        match open {
            Ok(open) => {
                let has_ended = |producer: &ActiveProducer| producer.current_txn_start_offset < source_stable_offset;
                self.transactions = OpenTransactions {
                    count: open.len() as u32,
                    has_ended_on_source: open.iter().any(has_ended),
                };
            }
            Err(PartitionError::SlowDisk) => self.transactions.count = self.transactions.count.max(1),
            Err(error) => return Err(error),
        }
        Ok(self.transactions)
    }

    /// Returns the open and the acknowledged gaps. A gap ends once the copy's log starts after it.
    pub(super) fn split_gaps(&self, log_start: Offset) -> (Vec<Gap>, Vec<Gap>) {
        let gaps = self.gaps.values().filter(|gap| gap.end_offset > log_start.0);
        gaps.partition(|gap| Some(gap.end_offset) > self.acknowledged_offset)
    }

    /// Returns the lag, including the confirmations of the fetch session.
    pub(super) fn current_lag(&self) -> Option<LagTracker> {
        let mut lag = self.lag?;
        if let Some(confirmed) = &self.confirmed_at_ms {
            let progress = lag.progress();
            let end = Offset(progress.source_end_offset);
            lag.observe(end, progress.seen_at_ms.max(confirmed.load(Ordering::Relaxed)), end);
        }
        Some(lag)
    }

    pub(super) fn report(&self, now_ms: i64) -> PartitionReport {
        let lag = self.current_lag();
        let lag_ms = lag.map(|lag| lag.lag_ms(now_ms).unsigned_abs());
        let is_current = self.confirmed_at_ms.is_some() && lag_ms < Some(LONG_POLL_AGE_MS);
        PartitionReport {
            state: if self.failure.is_some() {
                PartitionState::Failed
            } else {
                self.state
            },
            progress: lag.map(|lag| lag.progress()),
            lag_ms: lag_ms.map(|lag_ms| if is_current { 0 } else { lag_ms }),
            failure: self.failure.clone(),
            problem: self.problem.clone(),

            has_holes: self.has_holes,
            may_lack_marker: self.may_lack_marker,
            ..PartitionReport::default()
        }
    }
}

/// The confirmation of a healthy idle session reaches this age, which is no lag, because a record would complete the fetch.
const LONG_POLL_AGE_MS: u64 = 1500;
const _: () = assert!(LONG_POLL_AGE_MS > super::session::IDLE_WAIT_MS as u64);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_write_hides_neither_the_partition_nor_its_open_transaction() {
        let mut status = Status::default();
        let mut count = |open| status.observe_transactions(open, None).unwrap().count;
        assert_eq!(count(Err(PartitionError::SlowDisk)), 1);
        assert_eq!(count(Ok(Vec::new())), 0);
    }
}
