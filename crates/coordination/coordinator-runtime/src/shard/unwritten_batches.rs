//! The batches that a shard has submitted to its partition and whose results it does not know yet.
//!
//! The list is empty unless the segment rolls or the disk is slow. Each batch names the offset at which the log must end, so
//! none is written after an earlier one has failed.

use std::collections::VecDeque;
use std::sync::Arc;

use klamm_replica::{Append, AppendResult, Partition, PartitionError, PendingWrite, Submission};
use klamm_types::Offset;

use super::error::ShardError;
use super::pending_responses::{PendingResponses, fail};

pub(super) struct UnwrittenBatches<A> {
    batches: VecDeque<UnwrittenBatch<A>>,
    /// The number of batches plus the number of their responses.
    size: usize,
}

/// What a shard must know about a batch if its write fails.
#[derive(Clone, Copy, Debug)]
pub(super) struct BatchInfo {
    pub(super) base_offset: Offset,
    /// Whether the batch belongs to a producer, which may simply be fenced.
    pub(super) is_transactional: bool,
    /// Whether a rollback cannot undo the batch, so that the shard must be reloaded instead.
    pub(super) needs_reload: bool,
}

pub(super) struct FailedBatch {
    pub(super) info: BatchInfo,
    pub(super) error: Arc<PartitionError>,
    /// The error of the newest batch. It differs from `error` if that batch only followed the failed one.
    pub(super) newest_error: ShardError,
}

struct UnwrittenBatch<A> {
    info: BatchInfo,
    write: PendingWrite<AppendResult>,
    result: Option<Result<(), PartitionError>>,
    responses: Vec<PendingResponses<A>>,
    /// The number of leading `responses` whose records are in this batch. The others only depend on those records.
    own_count: usize,
}

impl<A> UnwrittenBatches<A> {
    pub(super) fn new() -> Self {
        Self {
            batches: VecDeque::new(),
            size: 0,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.batches.is_empty()
    }

    /// Returns whether so much waits for the disk that the shard must reject further calls.
    pub(super) fn is_full(&self) -> bool {
        self.size >= SIZE_MAX
    }

    pub(super) fn first_offset(&self) -> Option<Offset> {
        self.batches.front().map(|batch| batch.info.base_offset)
    }

    /// Submits a batch, together with the responses that wait for it.
    pub(super) fn submit(
        &mut self,
        partition: &Arc<Partition>,
        (batch, append): (Submission<'_>, Append),
        info: BatchInfo,
        responses: Vec<PendingResponses<A>>,
    ) {
        let batch = Submission {
            expected_offset: Some(info.base_offset),
            ..batch
        };
        self.size += 1 + responses.len();
        self.batches.push_back(UnwrittenBatch {
            info,
            write: partition.append(batch, append),
            result: None,
            own_count: responses.len(),
            responses,
        });
    }

    /// Declares the newest batch, if it is still unwritten, to be a transaction marker that the machine is about to replay. The next
    /// response belongs to the marker, and a failure reloads the shard.
    pub(super) fn mark_as_replayed_marker(&mut self) {
        if let Some(newest) = self.batches.back_mut() {
            newest.info.needs_reload = true;
            newest.own_count = 1;
        }
    }

    /// Moves `responses` behind the newest batch, if there is one.
    pub(super) fn attach(&mut self, responses: &mut Vec<PendingResponses<A>>) {
        if let Some(newest) = self.batches.back_mut() {
            self.size += responses.len();
            newest.responses.append(responses);
        }
    }

    /// Removes a batch whose write has finished, and returns its responses. Batches succeed in order, but the newest one can be
    /// rejected first, so that the calls after it are not affected.
    ///
    /// # Errors
    /// If the write failed, the later batches are removed too, and all their responses have failed.
    pub(super) fn pop_written(&mut self) -> Result<Option<Vec<PendingResponses<A>>>, FailedBatch> {
        let is_newest = self.batches.len() == 1;
        let (batch, is_newest) = match self.batches.pop_back_if(UnwrittenBatch::is_rejected) {
            Some(rejected) => (Some(rejected), true),
            None => (self.batches.pop_front_if(UnwrittenBatch::poll), is_newest),
        };
        let Some(mut batch) = batch else { return Ok(None) };
        self.size -= 1 + batch.responses.len();
        let Some(Err(error)) = batch.result else {
            return Ok(Some(batch.responses));
        };
        let error = Arc::new(error);
        let own_error = match *error {
            // The write may have been running when the leader changed.
            PartitionError::NotLeader if batch.write.is_queued() => ShardError::NotCoordinator,
            _ => ShardError::Append(error.clone()),
        };
        let rolled_back = ShardError::rolled_back(batch.info.base_offset);
        let own_count = batch.own_count.min(batch.responses.len());
        fail(batch.responses.drain(..own_count), &own_error);
        fail(batch.responses, &rolled_back);
        if !is_newest {
            self.fail_all(&rolled_back);
        }
        Err(FailedBatch {
            info: batch.info,
            error,
            newest_error: if is_newest { own_error } else { rolled_back },
        })
    }

    /// Fails all responses, and cancels the writes that have not started.
    pub(super) fn fail_all(&mut self, error: &ShardError) {
        self.size = 0;
        fail(self.batches.drain(..).flat_map(|batch| batch.responses), error);
    }
}

impl<A> UnwrittenBatch<A> {
    /// Returns whether the result is known.
    fn poll(&mut self) -> bool {
        if self.result.is_none() {
            self.result = self.write.try_result().map(|result| result.map(drop));
        }
        self.result.is_some()
    }

    /// Returns whether the batch has failed regardless of the batches before it.
    fn is_rejected(&mut self) -> bool {
        let is_own = |error: &PartitionError| !matches!(error, PartitionError::UnexpectedLogEnd(_));
        !self.write.is_queued() && self.poll() && matches!(&self.result, Some(Err(error)) if is_own(error))
    }
}

const SIZE_MAX: usize = 16_384;
