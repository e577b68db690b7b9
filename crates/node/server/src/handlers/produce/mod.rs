//! Produce, versions 3 to 13.
//!
//! By version: zstd from 7; record errors and an error message from 8; the current leader of a moved partition from 10;
//! topic IDs instead of names in 13. acks is 0 (no response; an error closes the connection), 1 (the leader has the
//! records) or -1 (all in-sync replicas have them).
//!
//! This file runs the stages in order. A connection awaits [`PendingProduce::store`], and queues [`PendingProduce::commit`], so that
//! it can store further requests under the rule of [`work_ahead`]. Each stage has its own file:
//!
//! | stage | action | skipped if |
//! |---|---|---|
//! | [`parsing`] | decodes, authorizes and finds the partitions | |
//! | [`metadata_wait`] | waits for partitions that this broker does not know yet | all are known |
//! | [`verification`] | verifies transactions with their coordinators | they have already written to the partitions |
//! | [`schemas`] | validates records against the schema registry | no topic enables it |
//! | [`mod@append`] | validates and appends the batches, and waits for a slow disk | |
//! | [`commit_wait`] | waits for replication or a flush | the records are already committed |
//! | [`response`] | encodes the response | |

mod append;
mod commit_wait;
mod metadata_wait;
mod parsing;
mod rejection_log;
mod response;
mod schemas;
mod state;
mod verification;
mod work_ahead;

use bytes::{Buf, BytesMut};

use self::append::{append_all, finish_queued, validate_inline, wait_for_backlogs};
use self::commit_wait::{is_complete, wait_for_commits};
use self::metadata_wait::{has_pending_partitions, wait_for_partitions};
use self::parsing::parse_request;
use self::response::write_response;
use self::schemas::{has_validated_topics, validate_schemas, validate_schemas_inline};
use self::verification::{start_verifications, verify_claims};
use crate::quota::{MemoryPool, MemoryReservation};
use crate::request::{Call, HandlerOutcome, RequestError, ResponseBuffer};
use crate::session::Session;

pub(crate) use parsing::has_many_names;
pub(crate) use state::PendingProduce;
pub(crate) use work_ahead::{UnansweredBatches, WaitReason};

pub(crate) fn handle(
    session: &Session<'_>,
    body: &[u8],
    _: &mut ResponseBuffer,
) -> Result<HandlerOutcome, RequestError> {
    let request = parse_request(session, body)?;
    let may_append =
        || request.appends.iter().any(|append| append.partition.is_some()) || has_pending_partitions(&request);
    if request.acks != -1 && may_append() {
        let early_failover = session.broker.lifecycle.session().early_failover();
        early_failover.record_write(|| describe_write(session.call, request.acks));
    }
    Ok(HandlerOutcome::Produce(Box::new(request)))
}

impl PendingProduce {
    /// Appends the records of `frame`, from which this request was parsed. `pool` is charged while other threads process them.
    /// A request that only waits is not charged, because it may be waiting for requests that need the same pool.
    ///
    /// The rare waits are boxed to keep the future small.
    pub(crate) async fn store(mut self: Box<Self>, mut frame: BytesMut, pool: Option<MemoryPool>) -> Box<Self> {
        frame.advance(frame.len() - self.body_bytes);
        self.body = frame;
        self.arrived = self.broker.io.clock.monotonic();
        if has_pending_partitions(&self) {
            Box::pin(wait_for_partitions(&mut self)).await;
        }
        let verifications = start_verifications(&self);
        if !verifications.is_empty() {
            Box::pin(verify_claims(&mut self, verifications)).await;
        }
        if has_validated_topics(&self) && !validate_schemas_inline(&mut self) {
            self = Box::pin(validate_schemas(self, pool.as_ref())).await;
        }
        let queued;
        if validate_inline(&mut self) {
            queued = append_all(&mut self);
        } else {
            // The disk or the validation may be slow, so keep serving the other connections.
            let _charge = self.charge(pool.as_ref());
            Box::pin(wait_for_backlogs(&mut self)).await;
            (self, queued) = Box::pin(compute(self, None, append_all)).await;
        }
        self.body = BytesMut::new();
        if !queued.is_empty() {
            let _charge = self.charge(pool.as_ref());
            Box::pin(finish_queued(&mut self, queued)).await;
        }
        if self.appends.iter().any(|append| append.pending_commit.is_some()) {
            self.waiting = Some(self.broker.metrics.waiting_produces.increment_scoped());
        }
        self
    }

    /// Returns whether the response was ready when the request had been stored.
    pub(crate) fn is_ready(&self) -> bool {
        self.waiting.is_none()
    }

    /// Returns whether every append has been committed or has failed.
    pub(crate) fn is_committed(&mut self) -> bool {
        self.appends.iter_mut().all(|append| is_complete(append, &self.broker))
    }

    /// Waits until [`Self::is_committed`] holds, or until the producer's timeout.
    pub(crate) async fn commit(mut self: Box<Self>) -> Box<Self> {
        let time_left = self.arrived.plus(self.timeout).since(self.broker.io.clock.monotonic());
        let delay = wait_for_commits(&mut self.appends, &self.broker, time_left).await;
        self.delay = delay.or(self.delay.take());
        self
    }

    pub(crate) fn respond(&mut self, out: &mut ResponseBuffer) -> Result<(), RequestError> {
        if self.waiting.take().is_some() {
            let latency = self.broker.io.clock.monotonic().since(self.arrived);
            self.broker.metrics.commit_latency.record(latency);
        }
        let start = out.size();
        let written = write_response(self, out);
        if let Some(logged) = self.logged.take() {
            logged.complete(written.as_ref().map(|()| out.since(start)));
        }
        written
    }

    fn charge(&self, pool: Option<&MemoryPool>) -> Option<MemoryReservation> {
        pool.map(|pool| pool.charge(self.body_bytes))
    }
}

/// Runs `job` on a compute thread.
async fn compute<T: Send + 'static>(
    mut request: Box<PendingProduce>,
    pool: Option<&MemoryPool>,
    job: impl FnOnce(&mut PendingProduce) -> T + Send + 'static,
) -> (Box<PendingProduce>, T) {
    let _charge = request.charge(pool);
    let threads = request.broker.io.disk_threads.clone();
    let job = move || {
        let result = job(&mut request);
        (request, result)
    };
    threads.compute(job).await
}

fn describe_write(call: Call<'_>, acks: i16) -> String {
    format!(
        "acks={acks} from the client {:?} of {} at {}",
        String::from_utf8_lossy(call.client_id.unwrap_or_default()),
        call.client.principal.to_string().escape_debug(),
        call.client.peer.ip()
    )
}
