//! Sets aside the records that other replicas have in the gaps of a log that was elected after a power loss (decision 41).
//!
//! Those replicas cannot see the leader's gap, so a reassignment or a reconciliation would remove the only copy.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Weak};
use std::time::Duration;

use klamm_io::{LogRateLimiter, time};
use klamm_log::TailPart;
use klamm_records::Batches;
use klamm_types::{NodeId, Offset};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::SegmentRepairer;
use crate::cluster::ClusterView;
use crate::context::BrokerContext;
use crate::partition::Partition;
use crate::set_aside::SetAsideRecords;

#[derive(Debug)]
pub(crate) struct GapCopier {
    context: Arc<BrokerContext>,
    cluster: Arc<ClusterView>,
    set_aside: Arc<SetAsideRecords>,
    /// At most one entry for each recovered segment.
    gaps: Mutex<Vec<Gap>>,
    added: Notify,
    failure_logs: LogRateLimiter,
}

#[derive(Debug)]
struct Gap {
    partition: Weak<Partition>,
    offsets: Range<Offset>,
    was_elected: bool,
    /// The next offset to copy from each replica. All replicas are read, because each can have a different part.
    positions: BTreeMap<NodeId, Offset>,
}

impl GapCopier {
    pub(crate) fn new(
        context: &Arc<BrokerContext>,
        cluster: &Arc<ClusterView>,
        set_aside: &Arc<SetAsideRecords>,
    ) -> Arc<Self> {
        Arc::new(Self {
            context: context.clone(),
            cluster: cluster.clone(),
            set_aside: set_aside.clone(),
            gaps: Mutex::default(),
            added: Notify::new(),
            failure_logs: LogRateLimiter::default(),
        })
    }

    /// Registers the gaps that recovery has found in a log.
    pub(crate) fn watch(&self, partition: &Arc<Partition>, gaps: Vec<Range<Offset>>) {
        for offsets in gaps {
            self.gaps.lock().push(Gap {
                partition: Arc::downgrade(partition),
                offsets,
                was_elected: false,
                positions: BTreeMap::new(),
            });
            self.added.notify_one();
        }
    }

    pub(super) async fn run(self: Arc<Self>, repairer: Arc<SegmentRepairer>) {
        loop {
            self.added.notified().await;
            let gaps = std::mem::take(&mut *self.gaps.lock());
            for mut gap in gaps {
                if !self.advance(&repairer, &mut gap).await {
                    self.gaps.lock().push(gap);
                    self.added.notify_one();
                }
            }
            time::sleep(RETRY_BACKOFF).await;
        }
    }

    /// Returns whether the gap needs no further work.
    async fn advance(&self, repairer: &SegmentRepairer, gap: &mut Gap) -> bool {
        let Some(partition) = gap.partition.upgrade() else {
            return true;
        };
        let Some(status) = partition.inspect(|log| *log.status()) else {
            return true;
        };
        if status.suspect_offset.is_some() || partition.is_disk_hung() {
            return false;
        }
        let start = gap.offsets.start.max(status.log_start_offset);
        let end = gap.offsets.end;
        // A follower has fetched the records again, even if it has become the leader since.
        gap.was_elected = gap.was_elected || (partition.is_leader() && !self.has_records(&partition, start..end).await);
        if !gap.was_elected {
            return true;
        }
        let mut is_done = true;
        for (replica, is_in_sync) in repairer.other_replicas(&partition) {
            let mut remaining = gap.positions.get(&replica).map_or(start, |next| start.max(*next))..end;
            if is_in_sync
                && !remaining.is_empty()
                && let Err(reason) = self.copy_from(repairer, replica, &partition, &mut remaining).await
                && self.failure_logs.is_due(self.context.io.clock.monotonic())
            {
                tracing::warn!(
                    partition = %partition.name(), %replica, %reason,
                    "cannot set aside the records in a gap yet; retrying. Do not remove that replica"
                );
            }
            gap.positions.insert(replica, remaining.start);
            is_done &= remaining.is_empty();
        }
        is_done
    }

    async fn has_records(&self, partition: &Arc<Partition>, offsets: Range<Offset>) -> bool {
        let partition = partition.clone();
        let check = move || {
            let part = partition.read_log(|log| TailPart::first_from(log, offsets.start));
            matches!(part, Some(Ok(Some(part))) if part.offsets.start < offsets.end)
        };
        self.context.io.disk_threads.run(check).await
    }

    /// Copies the replica's records in `remaining`, and advances its start past them.
    async fn copy_from(
        &self,
        repairer: &SegmentRepairer,
        replica: NodeId,
        partition: &Arc<Partition>,
        remaining: &mut Range<Offset>,
    ) -> Result<(), String> {
        let connection = self.cluster.connect(replica, "repair").await?;
        while remaining.start < remaining.end {
            let mut records = repairer
                .fetch(&connection, partition, remaining.start, remaining.end)
                .await?;
            if records.is_empty() {
                return Err("the replica returns no records".to_owned());
            }
            let Some((offsets, size_bytes)) = find_batches_in(&records, remaining) else {
                remaining.start = remaining.end;
                break;
            };
            records.truncate(size_bytes);
            let next = offsets.end;
            let set_aside = self.set_aside.clone();
            let partition = partition.clone();
            let store = move || set_aside.store(&partition, offsets, &records);
            self.context.io.disk_threads.run(store).await?;
            remaining.start = next;
        }
        Ok(())
    }
}

/// Returns the offsets and the size of the leading batches that overlap `gap`, or `None` if there are none.
fn find_batches_in(records: &[u8], gap: &Range<Offset>) -> Option<(Range<Offset>, usize)> {
    Batches::new(records)
        .map_while(Result::ok)
        .map(|batch| (batch.first_offset()..batch.next_offset(), batch.size_bytes()))
        .take_while(|(offsets, _)| offsets.start < gap.end && offsets.end > gap.start)
        .reduce(|(first, total), (last, size)| (first.start..last.end, total + size))
}

const RETRY_BACKOFF: Duration = Duration::from_secs(1);
