//! Fetch, versions 4 to 18.
//!
//! Up to version 5, storage errors are reported as NOT_LEADER_OR_FOLLOWER. Version 7 adds sessions, version 9 adds leader
//! epochs, and version 13 replaces topic names with IDs. From version 11, a consumer may fetch from followers, and the
//! leader redirects the consumer to a replica in the consumer's rack (KIP-392). From version 16, the response names the
//! current leader of a moved partition. A follower sends its broker ID, and from version 15 also its broker epoch. The
//! follower's fetch offset is its log end offset.
//!
//! A fetch that finds fewer than `min_bytes` waits until its deadline, and rereads only partitions that change. Data that
//! is not in the page cache is loaded by a disk thread before the response is sent, so that a consumer of old data never
//! stalls producers on the same thread. A partition whose records are being downloaded from remote storage is like one that
//! has no records yet, except that an otherwise empty fetch waits for at least `remote.fetch.max.wait.ms`.

mod read;
mod request;
mod response;

use std::sync::Arc;

use klamm_protocol::Decoder;
use klamm_protocol::messages::fetch_request::FetchRequestRef;
use klamm_replica::PartitionError;

use crate::broker::Broker;
use crate::error_code::map_partition_error;
use crate::request::{HandlerOutcome, RequestError, ResponseBuffer};
use crate::session::Session;
use read::{Fetch, Unstarted, prepare};
pub(crate) use request::follower;
use response::{FetchResults, PartitionResult, respond, respond_error};

/// The state of a fetch with a deferred response.
enum PendingFetch {
    /// The fetch has not read anything yet, because even its first read may block on disk I/O.
    Unstarted(Fetch<Unstarted>),
    Waiting(Fetch),
    /// The read is complete, but its data must still be loaded into the page cache.
    Done(FetchResults),
}

pub(crate) fn handle(
    session: &Session<'_>,
    body: &[u8],
    out: &mut ResponseBuffer,
) -> Result<HandlerOutcome, RequestError> {
    let call = session.call;
    let request = FetchRequestRef::decode(&mut Decoder::new(body), call.version)?;
    if follower(&request).is_some() {
        out.mark_follower_fetch();
    }
    let fetch = match prepare(session, &request) {
        Ok(fetch) => fetch,
        Err(error) => {
            respond_error(call.to, error, out)?;
            return Ok(HandlerOutcome::Done);
        }
    };
    if fetch.may_block_on_disk() {
        return Ok(respond_later(session, PendingFetch::Unstarted(fetch)));
    }
    let fetch = fetch.read_all();
    if !fetch.is_enough() {
        return Ok(respond_later(session, PendingFetch::Waiting(fetch)));
    }
    let results = fetch.finish(session);
    if !results.fetched.iter().all(PartitionResult::is_cached) {
        return Ok(respond_later(session, PendingFetch::Done(results)));
    }
    respond(session, results, out)?;
    Ok(HandlerOutcome::Done)
}

fn respond_later(session: &Session<'_>, results: PendingFetch) -> HandlerOutcome {
    let broker = session.broker.clone();
    let call = session.call.to_owned();
    HandlerOutcome::defer_responses(async move {
        let session = Session::new(&broker, call.as_call());
        let mut results = match results {
            PendingFetch::Unstarted(fetch) => {
                let fetch = broker.io.disk_threads.read_cold(move || fetch.read_all()).await;
                if fetch.is_enough() {
                    fetch.finish(&session)
                } else {
                    fetch.wait(&session).await
                }
            }
            PendingFetch::Done(results) => results,
            PendingFetch::Waiting(fetch) => fetch.wait(&session).await,
        };
        load_and_verify(&broker, &mut results.fetched).await;
        let mut reply = ResponseBuffer::default();
        respond(&session, results, &mut reply)?;
        Ok(reply)
    })
}

/// Loads uncached file regions into the page cache on disk threads and verifies them, because data may have been corrupted
/// on disk. Data that kernel readahead has already cached is not verified here; only the client and the scrubber check that
/// data.
async fn load_and_verify(broker: &Arc<Broker>, fetched: &mut [PartitionResult]) {
    for fetched in fetched {
        let cold = fetched.region().filter(|region| !region.is_ready());
        let Some((region, partition)) = cold.and_then(|region| Some((region.clone(), fetched.partition.clone()?)))
        else {
            continue;
        };
        let checker = broker.clone();
        let checked = partition.clone();
        let check = move |blocking| checker.resources.check_region(blocking, &checked, &region);
        if let Err(error) = broker.io.disk_threads.read_cold_blocking(check).await {
            if let PartitionError::Log(error) = &error {
                broker.resources.report_log_error(&partition, error);
            }
            fetched.read = Err(map_partition_error(&error));
        }
    }
}
