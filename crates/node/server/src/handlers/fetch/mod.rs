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

mod partition;
mod read;
mod request;
mod response;

use std::sync::Arc;

use klamm_io::Monotonic;
use klamm_protocol::Decoder;
use klamm_protocol::messages::fetch_request::FetchRequestRef;
use klamm_replica::Partition;

use crate::broker::Broker;
use crate::request::{Delay, HandlerOutcome, RequestError, ResponseBuffer};
use crate::session::Session;
use partition::PartitionFetch;
use read::Fetch;
pub(crate) use request::follower;
use response::{respond, respond_error};

pub(crate) fn handle(
    session: &Session<'_>,
    body: &[u8],
    out: &mut ResponseBuffer,
) -> Result<HandlerOutcome, RequestError> {
    let call = session.call;
    let request = FetchRequestRef::decode(&mut Decoder::new(body), call.version)?;
    if follower(&request).is_some() {
        out.mark_follower_fetch();
    } else {
        call.client.count_request(call.client_id);
    }
    let mut fetch = match Fetch::prepare(session, &request) {
        Ok(fetch) => fetch,
        Err(error) => {
            respond_error(call.to, error, out)?;
            return Ok(HandlerOutcome::Done);
        }
    };
    let is_cold = fetch.may_block_on_disk();
    if !is_cold {
        fetch.read_all();
        if fetch.is_enough() && fetch.partitions.iter().all(PartitionFetch::is_cached) {
            respond(session, fetch, out)?;
            return Ok(HandlerOutcome::Done);
        }
    }
    let broker = session.broker.clone();
    let call = call.to_owned();
    Ok(HandlerOutcome::defer_writing(async move {
        let mut delay = None;
        if is_cold {
            let started = broker.io.clock.monotonic();
            let read = move || {
                fetch.read_all();
                fetch
            };
            // Boxed to keep the future of a waiting fetch small.
            fetch = Box::pin(broker.io.disk_threads.read_cold(read)).await;
            delay = fetch
                .find_cold_partition(true)
                .map(|partition| Delay::new(&partition, Vec::new()));
            add_read_time(&mut delay, started, &broker);
        }
        if !fetch.is_enough() {
            fetch.wait(&broker).await;
        }
        if let Some(partition) = fetch.find_cold_partition(false) {
            delay
                .get_or_insert_with(|| Delay::new(&partition, Vec::new()))
                .partition = partition.clone();
        }
        let started = delay.as_ref().map(|_| broker.io.clock.monotonic());
        fetch.load_and_verify(&broker).await;
        started
            .into_iter()
            .for_each(|started| add_read_time(&mut delay, started, &broker));
        move |out: &mut ResponseBuffer| {
            out.delay = delay;
            Ok(respond(&Session::new(&broker, call.as_call()), fetch, out)?)
        }
    }))
}

fn add_read_time(delay: &mut Option<Box<Delay>>, started: Monotonic, broker: &Broker) {
    delay
        .iter_mut()
        .for_each(|delay| delay.read_time += broker.io.clock.monotonic().since(started));
}

impl Fetch {
    /// Returns a partition whose records are not in the page cache, or with `accepts_any` one that has records.
    fn find_cold_partition(&self, accepts_any: bool) -> Option<Arc<Partition>> {
        let mut with_records = self.partitions.iter().filter(|one| one.region().is_some());
        with_records
            .find(|one| accepts_any || !one.is_cached())?
            .partition
            .clone()
    }
}
