//! The Produce requests of one connection that are stored, and whose responses wait for their commit or for earlier responses.
//!
//! Only the oldest request waits at its partitions. One fetch commits the records of many requests, so most of the others are
//! complete when their turn comes, and never need a wakeup or a timer.

use std::collections::VecDeque;
use std::future::pending;

use futures_util::future::BoxFuture;

use super::request_phases::SuspendedTiming;
use crate::handlers::produce::{PendingProduce, UnansweredBatches, WaitReason};
use crate::quota::Stopwatch;

/// Allocated by the first request, so that other connections use little memory.
#[derive(Default)]
pub(super) struct CommitQueue(Option<Box<Queue>>);

#[derive(Default)]
struct Queue {
    /// The commit of the oldest request, once that has had to wait.
    oldest: Option<(BoxFuture<'static, Box<PendingProduce>>, Measurement)>,
    others: VecDeque<StoredProduce>,
    batches: UnansweredBatches,
}

pub(super) struct StoredProduce {
    pub(super) request: Box<PendingProduce>,
    pub(super) measurement: Measurement,
}

/// The times of a request so far, for the request quota and the latency metrics.
pub(super) struct Measurement {
    pub(super) stopwatch: Option<Box<Stopwatch>>,
    pub(super) timing: SuspendedTiming,
}

impl CommitQueue {
    pub(super) fn is_empty(&self) -> bool {
        let queue = self.0.as_ref();
        queue.is_none_or(|queue| queue.oldest.is_none() && queue.others.is_empty())
    }

    /// Returns `None` if the parsed request `next` may be stored now.
    pub(super) fn reason_to_wait(&self, next: &PendingProduce) -> Option<WaitReason> {
        self.0.as_ref()?.batches.reason_to_wait(next)
    }

    pub(super) fn push(&mut self, stored: StoredProduce) {
        let queue = self.0.get_or_insert_default();
        queue.batches.add(&stored.request);
        queue.others.push_back(stored);
    }

    /// Removes the oldest request if it is complete and has never had to wait.
    pub(super) fn pop_committed(&mut self) -> Option<StoredProduce> {
        let queue = self.0.as_mut().filter(|queue| queue.oldest.is_none())?;
        let stored = queue.others.pop_front_if(|stored| stored.request.is_committed())?;
        queue.batches.remove(&stored.request);
        Some(stored)
    }

    /// Removes the oldest request once it is complete. Never completes if the queue is empty. Cancel safe.
    pub(super) async fn next(&mut self) -> StoredProduce {
        let Some(queue) = &mut self.0 else {
            return pending().await;
        };
        if queue.oldest.is_none() {
            let Some(StoredProduce { request, measurement }) = queue.others.pop_front() else {
                return pending().await;
            };
            queue.oldest = Some((Box::pin(request.commit()), measurement));
        }
        let request = queue
            .oldest
            .as_mut()
            .expect("the commit was just started")
            .0
            .as_mut()
            .await;
        let (_, measurement) = queue.oldest.take().expect("the commit was just awaited");
        queue.batches.remove(&request);
        StoredProduce { request, measurement }
    }
}
