//! The Produce requests of one connection that are appended and wait for replication, while the connection reads further ones.
//!
//! Their responses leave in request order. They hold no records, and the purgatory size of Produce counts them.

use std::collections::VecDeque;
use std::task::{Context, Poll};

use super::producer_pace::ProducerPace;
use super::request_phases::{PhaseTimer, RequestTiming};
use crate::request::{DeferredReply, HandlerOutcome, RequestError, ResponseBuffer};

#[derive(Default)]
pub(super) struct Pipeline {
    groups: VecDeque<WaitingGroup>,
    pub(super) pace: ProducerPace,
}

/// Requests that arrived together.
struct WaitingGroup {
    /// The responses to its first requests, if they did not have to wait.
    ready: Option<ResponseBuffer>,
    reply: DeferredReply,
    size: GroupSize,
    timing: Option<RequestTiming>,
}

#[derive(Clone, Copy)]
pub(super) struct GroupSize {
    pub(super) requests: usize,
    pub(super) bytes: usize,
}

impl Pipeline {
    pub(super) fn is_empty(&self) -> bool {
        self.groups.is_empty()
    }

    pub(super) fn has_space(&self) -> bool {
        self.requests_count() < REQUESTS_MAX
            && self.groups.iter().map(|group| group.size.bytes).sum::<usize>() < BYTES_MAX
    }

    pub(super) fn requests_count(&self) -> usize {
        self.groups.iter().map(|group| group.size.requests).sum()
    }

    pub(super) fn push(
        &mut self,
        ready: Option<ResponseBuffer>,
        reply: DeferredReply,
        size: GroupSize,
        timing: Option<RequestTiming>,
    ) {
        self.groups.push_back(WaitingGroup {
            ready,
            reply,
            size,
            timing,
        });
    }

    /// Waits until responses are ready, and appends them to `out`. Cancel safe.
    pub(super) fn write_responses(
        &mut self,
        out: &mut ResponseBuffer,
        phases: &mut PhaseTimer,
    ) -> impl Future<Output = Result<(), RequestError>> {
        std::future::poll_fn(move |context| self.poll_responses(context, out, phases))
    }

    fn poll_responses(
        &mut self,
        context: &mut Context<'_>,
        out: &mut ResponseBuffer,
        phases: &mut PhaseTimer,
    ) -> Poll<Result<(), RequestError>> {
        let mut result = Poll::Pending;
        while let Some(group) = self.groups.front_mut() {
            if let Some(ready) = group.ready.take().filter(|ready| !ready.is_empty()) {
                out.append(ready);
                result = Poll::Ready(Ok(()));
            }
            match group.reply.poll_write_to(context, out) {
                Poll::Pending => break,
                Poll::Ready(Ok(HandlerOutcome::Deferred(rest))) => group.reply = rest,
                Poll::Ready(Ok(HandlerOutcome::Done)) => {
                    phases.finish_suspended(self.groups.pop_front().and_then(|group| group.timing))
                }
                Poll::Ready(Err(error)) => {
                    self.groups.clear();
                    return Poll::Ready(Err(error));
                }
            }
            result = Poll::Ready(Ok(()));
        }
        result
    }
}

/// The connection stops reading at either limit.
const REQUESTS_MAX: usize = 16;
const BYTES_MAX: usize = 256 << 10;
