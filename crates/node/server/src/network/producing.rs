//! A connection's handling of Produce requests: it stores one request at a time, and sends the responses as their commits finish.

use std::future::Future;
use std::pin::{Pin, pin};

use bytes::BytesMut;
use futures_util::future::poll_immediate;

use super::close_reason::CloseReason;
use super::commit_queue::{Measurement, StoredProduce};
use super::connection::Connection;
use super::deadlines::Deadlines;
use super::request_phases::SuspendedTiming;
use crate::handlers::produce::PendingProduce;
use crate::quota::{MemoryPool, Stopwatch, measure, measure_polls};

impl Connection {
    /// Stores a parsed request as soon as the earlier ones allow it, and then answers it or queues its response.
    pub(super) async fn serve_produce<F: Future<Output = CloseReason>>(
        &mut self,
        request: Box<PendingProduce>,
        frame: BytesMut,
        pool: Option<MemoryPool>,
        mut stopwatch: Option<Box<Stopwatch>>,
        deadlines: &mut Deadlines<'_, F>,
    ) -> Result<(), CloseReason> {
        if let Some(stopwatch) = &mut stopwatch {
            stopwatch.add(self.channel.outgoing.take_offloaded_time());
        }
        if let Some(reason) = self.commits.reason_to_wait(&request) {
            request.count_wait(reason);
            Box::pin(self.wait_for_turn(&request, deadlines)).await?;
        }
        let is_retried = request.is_retried();
        let request = {
            let mut storing = pin!(measure_polls(stopwatch.as_deref_mut(), request.store(frame, pool)));
            match poll_immediate(storing.as_mut()).await {
                Some(request) => request,
                None => Box::pin(self.wait_for_store(storing, is_retried, deadlines)).await?,
            }
        };
        self.channel.phases.handled(false);
        let is_ready = self.commits.is_empty() && request.is_ready();
        // The request quota is charged only with the response, and one mute would cover all requests that were stored until then.
        let is_throttled = request.throttle_ms() > 0 || self.was_throttled;
        if !is_ready {
            self.channel.phases.deferred();
        }
        let mut timing = SuspendedTiming::default();
        self.channel.phases.swap(&mut timing);
        let measurement = Measurement { stopwatch, timing };
        let stored = StoredProduce { request, measurement };
        if is_ready {
            return self.respond(stored);
        }
        self.commits.push(stored);
        if is_throttled {
            Box::pin(self.finish_commits(deadlines)).await?;
        }
        Ok(())
    }

    /// The receive buffer stays charged during this wait, because it holds the request.
    async fn wait_for_turn<F: Future<Output = CloseReason>>(
        &mut self,
        request: &PendingProduce,
        deadlines: &mut Deadlines<'_, F>,
    ) -> Result<(), CloseReason> {
        while self.commits.reason_to_wait(request).is_some() {
            self.finish_next_commit(deadlines).await?;
        }
        self.mute_if_throttled(deadlines).await?;
        self.channel.phases.dequeued();
        self.check_not_shut_down()
    }

    /// Sends earlier responses while a request waits for a disk or for other requests. Such a wait can take minutes, and each retry
    /// would add another one, so it ends once the client has closed the connection.
    async fn wait_for_store<F: Future<Output = CloseReason>>(
        &mut self,
        mut storing: Pin<&mut impl Future<Output = Box<PendingProduce>>>,
        is_retried: bool,
        deadlines: &mut Deadlines<'_, F>,
    ) -> Result<Box<PendingProduce>, CloseReason> {
        self.channel.phases.deferred();
        self.channel.release_buffers_for_wait(false);
        loop {
            tokio::select! {
                biased;
                committed = self.commits.next() => self.send_committed(committed, deadlines).await?,
                request = storing.as_mut() => return Ok(request),
                reason = deadlines.closing.as_mut() => return Err(reason),
                () = deadlines.quiet.elapsed() => {
                    if is_retried {
                        self.channel.check_open()?;
                    }
                    self.channel.release_buffers();
                }
            }
        }
    }

    /// Sends the responses to all stored requests.
    pub(super) async fn finish_commits<F: Future<Output = CloseReason>>(
        &mut self,
        deadlines: &mut Deadlines<'_, F>,
    ) -> Result<(), CloseReason> {
        while !self.commits.is_empty() {
            self.channel.release_buffers_for_wait(false);
            self.finish_next_commit(deadlines).await?;
        }
        Ok(())
    }

    async fn finish_next_commit<F: Future<Output = CloseReason>>(
        &mut self,
        deadlines: &mut Deadlines<'_, F>,
    ) -> Result<(), CloseReason> {
        tokio::select! {
            biased;
            committed = self.commits.next() => self.send_committed(committed, deadlines).await,
            reason = deadlines.closing.as_mut() => Err(reason),
        }
    }

    /// Sends the response to the oldest request, together with those of the following complete ones.
    pub(super) async fn send_committed<F: Future<Output = CloseReason>>(
        &mut self,
        oldest: StoredProduce,
        deadlines: &mut Deadlines<'_, F>,
    ) -> Result<(), CloseReason> {
        self.respond(oldest)?;
        while let Some(next) = self.commits.pop_committed() {
            self.respond(next)?;
        }
        self.channel.flush(deadlines).await
    }

    fn respond(
        &mut self,
        StoredProduce {
            mut request,
            measurement,
        }: StoredProduce,
    ) -> Result<(), CloseReason> {
        let Measurement {
            mut stopwatch,
            mut timing,
        } = measurement;
        self.channel.outgoing.exempt_from_request_quota();
        measure(stopwatch.as_deref_mut(), || request.respond(&mut self.channel.outgoing))?;
        self.channel.phases.swap(&mut timing);
        self.finish_request(stopwatch);
        self.channel.phases.swap(&mut timing);
        Ok(())
    }
}
