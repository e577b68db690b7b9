//! Collects the evidence that a source leader's log continues the local copy, and finds the offset to fetch from.

use futures_util::future::{try_join, try_join_all};
use klamm_client::IsolationLevel::{ReadCommitted, ReadUncommitted};
use klamm_client::{EARLIEST_TIMESTAMP, LATEST_TIMESTAMP, fetched_bytes};
use klamm_mirror::batch::InvalidBatch;
use klamm_mirror::divergence::{Evidence, Verdict, epoch_reaches, is_initial_copy};
use klamm_mirror::{Definition, FailureKind};
use klamm_records::{Batch, BatchHeader};
use klamm_types::{ErrorCode, LeaderEpoch, Offset};

use super::interruption::{Interruption, Result};
use super::link::SourceLeader;
use super::local_copy::LocalCopy;

pub(super) struct Validation<'a> {
    pub(super) copy: &'a mut LocalCopy,
    pub(super) source: &'a SourceLeader,
    pub(super) definition: &'a Definition,
}

#[derive(Clone, Copy)]
pub(super) struct Position {
    /// The offset to fetch. It is after the local log end at the start of the copy and at a gap.
    pub(super) next: Offset,
    /// Whether the copy starts at `next`, so that the earlier offsets are no gap.
    pub(super) is_initial: bool,
    pub(super) source_start: Offset,
    pub(super) source_end: Offset,
}

impl Validation<'_> {
    pub(super) async fn find_position(mut self) -> Result<Position> {
        let source = self.source;
        let _turn = source.link.validations.acquire().await;
        let end = self.copy.led.leader.log()?.end;
        self.copy.end = end;
        self.check_leader_epoch()?;
        let now_ms = self.copy.io.clock.wall().0;
        let list = |timestamp| source.list_offset(timestamp, ReadUncommitted);
        let (source_start, source_end) = try_join(list(EARLIEST_TIMESTAMP), list(LATEST_TIMESTAMP)).await?;
        if source_end < end {
            return Err(self.explain_shorter_source(source_end).await);
        }
        if source_start < end {
            self.compare_last_batch().await?;
        } else {
            self.check_earlier_failure()?;
            if source_start == end {
                self.check_expired_epoch().await?;
            }
        }
        if end > Offset::ZERO {
            self.recover_initial_state(source_start).await?;
        }
        let progress = self.copy.lag().map(|lag| lag.progress());
        let is_initial = is_initial_copy(&self.copy.led.entry, end.0, progress);
        let wanted = if is_initial { self.find_start().await? } else { end };
        let next = wanted.max(source_start);
        let source_end = source_end.max(next);
        self.copy.observe_source(source_end, now_ms);
        Ok(Position {
            next,
            is_initial,
            source_start,
            source_end,
        })
    }

    /// Fails if the source has replaced the last copied offset, and stores an empty gap if that cannot be ruled out.
    pub(super) async fn compare_last_batch(&mut self) -> Result<()> {
        let end = self.copy.end;
        let last = end - 1;
        let (kind, cause) = match self.judge_last_batch().await? {
            Verdict::Continuous => {
                self.copy.clear_failures();
                return Ok(());
            }
            Verdict::Unknown => {
                self.check_earlier_failure()?;
                let has_not_started = self.copy.last_source_epoch().is_none() && self.find_start().await? >= end;
                return if has_not_started {
                    Ok(())
                } else {
                    self.copy.store_gap(end).await
                };
            }
            Verdict::Truncated => (FailureKind::SourceTruncated, "is from another leader epoch"),
            Verdict::Diverged => (FailureKind::Diverged, "has different records"),
        };
        Err(Interruption::Fail(
            kind,
            format!("the source's batch at offset {last} {cause} than the copy; {CAUSES}"),
        ))
    }

    /// Stores a marker hole unless the source still has the first batch of each transaction that is open in the copy. The
    /// caller has received a response with holes, and has not appended it yet.
    ///
    /// A cleaner removes a marker only after all batches of its transaction, so that response cannot lack the marker of a
    /// batch that the source still has. The same holds for the transactions that start within the response.
    pub(super) async fn check_open_transactions(&mut self) -> Result<()> {
        if self.copy.led.status.lock().may_lack_marker {
            return Ok(());
        }
        let mut checks = Vec::new();
        for producer in self.copy.led.mirrored_transactions()? {
            if let Some(start) = producer.current_txn_start_offset {
                checks.push(self.has_transactional_batch(start));
            }
        }
        let found = try_join_all(checks).await?;
        if found.contains(&false) {
            self.copy.store_marker_hole().await?;
        }
        Ok(())
    }

    /// Returns whether the source serves a transactional batch that starts at `offset`.
    async fn has_transactional_batch(&self, offset: Offset) -> Result<bool> {
        let _turn = self.source.link.validations.acquire().await;
        let fetched = match self.source.fetch_batch(offset, REMOTE_READ_WAIT_MS).await {
            Err(error) if error.code() == Some(ErrorCode::OFFSET_OUT_OF_RANGE) => return Ok(false),
            fetched => fetched?,
        };
        let header = BatchHeader::parse(fetched_bytes(&fetched.data)).map_err(InvalidBatch::from)?;
        let header = header.ok_or_else(|| Interruption::no_records(offset))?;
        Ok(header.base_offset() == offset && header.is_transactional())
    }

    async fn judge_last_batch(&self) -> Result<Verdict> {
        let end = self.copy.end;
        let fetched = self.source.fetch_batch(end - 1, REMOTE_READ_WAIT_MS).await?;
        let batch = Batch::parse(fetched_bytes(&fetched.data)).map_err(InvalidBatch::from)?;
        let shows_epoch = batch.is_some_and(|batch| batch.base_offset() < end);
        let epoch = self.copy.last_source_epoch();
        let epoch_end = match epoch.filter(|_| !shows_epoch) {
            Some(epoch) => self.source.find_epoch_end(epoch).await?,
            None => None,
        };
        let has_same_topic_id = self.source.has_topic_id;
        let mapping = self.copy.translator()?.mapping;
        let leader = self.copy.led.leader.clone();
        let judge = move || {
            let local = leader.read_batch(end - 1)?;
            let evidence = Evidence {
                end,
                local: Batch::parse(&local).map_err(InvalidBatch::from)?,
                source: Batch::parse(fetched_bytes(&fetched.data)).map_err(InvalidBatch::from)?,
                epoch,
                epoch_end,
                has_same_topic_id,
                is_compacted: leader.log()?.tombstone_retention_ms.is_some(),
                mapping,
            };
            Ok(evidence.judge()?)
        };
        self.copy.io.disk_threads.read_cold(judge).await
    }

    /// Stores an empty gap if the source has deleted the last copied offset, but its leader epochs show that it had replaced
    /// that offset. After a known gap, the last batch may be the mirror's own, to which the stored epoch does not apply.
    async fn check_expired_epoch(&mut self) -> Result<()> {
        let end = self.copy.end;
        let has_gap = !self.copy.led.status.lock().gaps.is_empty();
        let Some(epoch) = self.copy.last_source_epoch().filter(|_| !has_gap) else {
            return Ok(());
        };
        let epoch_end = self.source.find_epoch_end(epoch).await?;
        if epoch_end.is_some_and(|epoch_end| !epoch_reaches(epoch_end, epoch, end)) {
            self.copy.store_gap(end).await?;
        }
        Ok(())
    }

    /// Rejects a leader that is older than the copied records, because its log proves nothing.
    fn check_leader_epoch(&self) -> Result<()> {
        let current = self.source.epoch;
        let copied = self.copy.last_source_epoch().unwrap_or(LeaderEpoch::NONE);
        if current == LeaderEpoch::NONE || current >= copied {
            return Ok(());
        }
        let fact = format!("the source's leader epoch has decreased from {copied} to {current}");
        Err(if self.source.has_topic_id {
            Interruption::Retry(format!("{fact}; its metadata is stale"))
        } else {
            Interruption::Suspect(
                FailureKind::SourceRecreated,
                format!("{fact}; the topic was re-created"),
            )
        })
    }

    /// Repeats an earlier failure when there is no evidence, so that `resume` cannot hide it once the evidence has expired.
    fn check_earlier_failure(&self) -> Result<()> {
        self.copy.lasting_failure().map_or(Ok(()), |failure| {
            Err(Interruption::Fail(failure.kind, failure.message.clone()))
        })
    }

    /// Distinguishes a truncated log from a new leader whose high watermark has not caught up (KIP-207).
    async fn explain_shorter_source(&self, source_end: Offset) -> Interruption {
        let end = self.copy.end;
        let fact = format!("the source ends at offset {source_end}, but the copy ends at {end}");
        match self.source.fetch_batch(end, 0).await {
            Err(error) if error.code() == Some(ErrorCode::OFFSET_OUT_OF_RANGE) => {
                Interruption::Fail(FailureKind::SourceTruncated, format!("{fact}; {CAUSES}"))
            }
            _ => Interruption::Retry(format!("{fact}; waiting for the source's high watermark to advance")),
        }
    }

    /// Returns the offset of the start time. It is at most the last stable offset, so open transactions are copied entirely.
    /// It is 0 if the records before it have no timestamps, because they may be newer than the start time.
    async fn find_start(&self) -> Result<Offset> {
        // The old records of a compact-only topic, such as `_schemas`, are still part of its state.
        let is_compact_only = self.copy.led.leader.log()?.is_compact_only;
        let Some(time) = self.definition.start_time_ms.filter(|_| !is_compact_only) else {
            return Ok(Offset::ZERO);
        };
        // In the other order, a record that arrives between the two requests would be skipped.
        let stable = self.source.list_offset(LATEST_TIMESTAMP, ReadCommitted).await?;
        let start = match self.source.list_offset(time, ReadUncommitted).await {
            Ok(found) if found < Offset::ZERO => Some(stable),
            Ok(found) => Some(found.min(stable)),
            Err(error) if error.code() == Some(ErrorCode::UNSUPPORTED_FOR_MESSAGE_FORMAT) => None,
            Err(error) => return Err(error.into()),
        };
        if let Some(start) = start
            && !self.lacks_timestamp_before(start).await?
        {
            return Ok(start);
        }
        tracing::info!(
            mirror = %self.copy.led.mirror_name, partition = %self.source.name,
            "the source's records have no timestamps; ignoring the start time and copying from the log start"
        );
        Ok(Offset::ZERO)
    }

    /// Returns whether the source's batch before `start` has records without a timestamp, which a lookup by time skips.
    async fn lacks_timestamp_before(&self, start: Offset) -> Result<bool> {
        if start == Offset::ZERO {
            return Ok(false);
        }
        let fetched = match self.source.fetch_batch(start - 1, START_READ_WAIT_MS).await {
            Err(error) if error.code() == Some(ErrorCode::OFFSET_OUT_OF_RANGE) => return Ok(false),
            fetched => fetched?,
        };
        match BatchHeader::parse(fetched_bytes(&fetched.data)).map_err(InvalidBatch::from)? {
            Some(header) => Ok(header.records_count() != 0 && header.max_timestamp().0 < 0),
            // Compaction has removed the evidence, and copying more records is safe.
            None if self.copy.led.leader.log()?.tombstone_retention_ms.is_some() => Ok(true),
            None => Err(Interruption::Retry(format!(
                "the source returns no records before offset {start}; check its remote storage"
            ))),
        }
    }

    /// Derives from the log the state that an interrupted first append or a lost history leaves unset.
    async fn recover_initial_state(&mut self, source_start: Offset) -> Result<()> {
        let end = self.copy.end;
        if self.copy.lag().is_none() {
            let last = self.read_header(end - 1).await?;
            // A lost history may have had a gap in the offsets that the source no longer has.
            if self.copy.last_source_epoch().is_none() && self.copy.led.leader.log()?.start < source_start {
                self.copy.store_gap(end).await?;
            }
            self.copy.store_holes().await?;
            self.copy.store_marker_hole().await?;
            let written_at_ms = last.map_or(0, |header| header.max_timestamp().0);
            self.copy
                .observe_source(end, written_at_ms.min(self.copy.io.clock.wall().0));
        }
        let limit = if self.definition.start_time_ms.is_some() {
            end
        } else {
            source_start
        };
        // If the history is lost, only the log start distinguishes this gap from the start of a new copy.
        let starts_with_gap = self.copy.led.status.lock().gaps.contains_key(&0);
        if limit > Offset::ZERO
            && !starts_with_gap
            && self.copy.led.leader.log()?.start == Offset::ZERO
            && let Some(first) = self.read_header(Offset::ZERO).await?
            && first.magic() == 2
        {
            // The log has no record below this offset.
            let start = if first.records_count() == 0 {
                first.next_offset()
            } else {
                first.base_offset()
            };
            self.copy.advance_log_start(start.min(limit)).await?;
        }
        Ok(())
    }

    async fn read_header(&self, offset: Offset) -> Result<Option<BatchHeader>> {
        let leader = self.copy.led.leader.clone();
        let read = move || Ok(BatchHeader::parse(&leader.read_batch(offset)?).map_err(InvalidBatch::from)?);
        self.copy.io.disk_threads.read_cold(read).await
    }
}

const CAUSES: &str = "the source was truncated or re-created, or an Apache Kafka leader accepted writes to the copy";
const REMOTE_READ_WAIT_MS: i32 = 2000;
/// Longer than the other wait, because a slower remote read would keep the copy from starting.
const START_READ_WAIT_MS: i32 = 10_000;
const _: () = assert!(START_READ_WAIT_MS > REMOTE_READ_WAIT_MS);
