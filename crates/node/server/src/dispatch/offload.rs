//! Moves the work of a large request or response to a compute thread, so that only its own connection waits.

use std::future::Future;
use std::sync::Arc;

use klamm_io::Io;
use tokio::runtime::Handle;

use crate::broker::Broker;
use crate::request::{
    DeferredResponses, HandlerOutcome, INLINE_ENTRIES_MAX, Listing, ReplyTo, RequestError, ResponseBuffer,
};
use crate::session::record_listing_size;

/// Runs `respond` on a compute thread, and records its duration for the client's request quota.
pub(super) fn run<F>(io: &Io, respond: F) -> impl Future<Output = DeferredResponses> + Send + use<F>
where
    F: FnOnce(&mut ResponseBuffer) -> Result<HandlerOutcome, RequestError> + Send + 'static,
{
    let threads = io.disk_threads.clone();
    let clock = io.clock.clone();
    // The other thread needs the runtime, because handlers start timers and tasks.
    let runtime = Handle::current();
    let job = move || {
        let _entered = runtime.enter();
        let started_at = clock.monotonic();
        let mut responses = ResponseBuffer::default();
        let next = respond(&mut responses);
        responses.add_offloaded_time(clock.monotonic().since(started_at));
        DeferredResponses { responses, next }
    };
    async move { threads.compute(job).await }
}

/// Awaits a response, then encodes and frees it: on a compute thread if it is large, and otherwise on this thread.
pub(super) async fn encode_listing<R: Listing>(
    broker: Arc<Broker>,
    to: ReplyTo,
    response: impl Future<Output = R>,
) -> DeferredResponses {
    let response = response.await;
    if response.count_entries() <= INLINE_ENTRIES_MAX {
        let encoded = DeferredResponses::encode(to, &response);
        record_listing_size::<R>(&broker.resources, encoded.responses.size());
        return encoded;
    }
    broker.metrics.offloads.add(1);
    let encoded = run(&broker.io, move |out| {
        out.reply(to, &response)?;
        Ok(HandlerOutcome::Done)
    });
    let encoded = encoded.await;
    record_listing_size::<R>(&broker.resources, encoded.responses.size());
    encoded
}
