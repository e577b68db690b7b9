//! Reads the partitions of a fetch, and waits for more data.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use klamm_io::time;
use klamm_protocol::messages::fetch_request::FetchRequestRef;
use klamm_replica::{FetchDecision, Interest, Isolation, ReadBudget, ReplicaFetch, batch_fetch_wakeups};
use klamm_types::{ErrorCode, NodeId, Offset};

use super::partition::PartitionFetch;
use super::request::{Follower, ReadOptions, crosses_racks, follower, resolve_session};
use crate::broker::Broker;
use crate::error_code::map_partition_error;
use crate::fetch_session::{FetchContext, PartitionRequest, Reader, Subscriber};
use crate::session::Session;

/// The state of one fetch request, from its first read to its response.
pub(super) struct Fetch {
    pub(super) context: FetchContext,
    /// The link to the fetch session. A request without a session gets one only when it waits.
    subscriber: Option<Subscriber>,
    /// The partitions in serving order. An idle partition of the session joins them when it changes.
    pub(super) partitions: Vec<PartitionFetch>,
    pub(super) options: ReadOptions,
    budget: ReadBudget,
    max_wait: Duration,
    /// The quota throttle time. A throttled fetch reads nothing.
    pub(super) throttle_ms: i32,
    /// Whether the reader is in another rack, or `None` if either rack is unknown.
    pub(super) crosses_racks: Option<bool>,
}

impl Fetch {
    /// Resolves the fetch session and looks up the partitions to read. A returned error is the top-level error of the response.
    pub(super) fn prepare(session: &Session<'_>, request: &FetchRequestRef<'_>) -> Result<Self, ErrorCode> {
        let follower = follower(request);
        let (context, named) = resolve_session(session, request, follower.is_some())?;
        let (throttle_ms, quota_bytes) = if follower.is_some() || session.is_inspection() {
            (0, i32::MAX)
        } else {
            session.broker.quotas.check_fetch_quota(session.call)
        };
        let options = ReadOptions::new(request, session.call.version);
        let near = session.brokers_in_client_rack(request.rack_id);
        let new = |(slot, request)| PartitionFetch::new(slot, request, None);
        let (subscriber, partitions) = match &context {
            _ if throttle_ms > 0 => (None, Vec::new()),
            FetchContext::Incremental {
                session: shared, epoch, ..
            } => {
                let reader = Reader {
                    connection: session.call.client.connection,
                    acls: session.acls(),
                    version: session.call.version,
                    isolation: options.isolation,
                    follower,
                    near: near.clone(),
                };
                let now = session.broker.io.clock.monotonic();
                let (subscriber, active) = Subscriber::start(shared, *epoch, reader, now, new);
                (Some(subscriber), active)
            }
            FetchContext::Sessionless | FetchContext::Full { .. } => (None, (0..).zip(named).map(new).collect()),
        };
        session.broker.metrics.fetch_visits.add(partitions.len() as u64);
        let broker_limit = session.broker.fetch_max_bytes.min(quota_bytes);
        let max_bytes = request.max_bytes.min(broker_limit).max(0);
        let max_wait = Duration::from_millis(u64::try_from(request.max_wait_ms).unwrap_or(0));
        // A consumer that sets `fetch.min.bytes` wants few responses rather than early ones.
        let wants_latency = |_: &Duration| request.min_bytes <= 1;
        let session_wait_max = subscriber.as_ref().and_then(Subscriber::wait_max).filter(wants_latency);
        let mut fetch = Self {
            context,
            subscriber,
            partitions,
            options,
            budget: ReadBudget::new(size(request.min_bytes.min(max_bytes)), size(max_bytes)),
            max_wait: max_wait.min(session_wait_max.unwrap_or(max_wait)),
            throttle_ms,
            crosses_racks: crosses_racks(session, request),
        };
        fetch.locate(session, &near);
        if let Some(follower) = follower {
            batch_fetch_wakeups(|| fetch.record_positions(session, follower));
        }
        Ok(fetch)
    }

    /// Resolves each partition to a local log, an error, or a preferred read replica among the `near` brokers.
    fn locate(&mut self, session: &Session<'_>, near: &[NodeId]) {
        for one in &mut self.partitions {
            let partition = match one.locate(session, self.options) {
                Ok(partition) => partition,
                Err(code) => {
                    one.complete(Err(code.into()));
                    continue;
                }
            };
            one.subscription = (self.subscriber.as_ref()).map(|subscriber| subscriber.subscribe(one.slot, &partition));
            match partition.redirect(&self.options.read_request(&one.request), near) {
                Some(redirected) => one.complete(Ok(redirected)),
                None => one.partition = Some(partition),
            }
        }
    }

    /// Reports the follower's fetch positions to the partition leaders. Partitions that the follower may not read get their
    /// final result here and are not read.
    fn record_positions(&mut self, session: &Session<'_>, (replica, broker_epoch): Follower) {
        let clock = self.subscriber.as_ref().and_then(Subscriber::clock);
        session.record_follower_request(replica, broker_epoch, self.max_wait, clock);
        let record = session.follower_fetch_recorder(clock);
        for one in &mut self.partitions {
            let Some(partition) = &one.partition else { continue };
            let read = self.options.read_request(&one.request);
            let fetch = ReplicaFetch {
                replica,
                broker_epoch,
                offset: read.offset,
                start: Offset(one.request.log_start_offset),
            };
            let result = match (record(partition, fetch, &read), &mut one.subscription) {
                (Ok(FetchDecision::Serve(idle_fetch)), Some(subscription)) => {
                    subscription.idle_fetch = idle_fetch;
                    continue;
                }
                (Ok(FetchDecision::Serve(_)), None) => continue,
                (Ok(FetchDecision::Throttle), _) => partition.read_offsets(&read),
                (Err(error), _) => Err(error),
            };
            one.complete(result.map_err(|error| map_partition_error(&error)));
        }
    }

    /// Returns whether reading may block on disk. A caught-up follower must not queue behind consumers of old data.
    pub(super) fn may_block_on_disk(&self) -> bool {
        self.partitions.iter().any(|one| {
            let offset = Offset(one.request.fetch_offset);
            one.partition.as_ref().is_some_and(|partition| {
                if self.options.is_follower() {
                    partition.is_unsearched(offset)
                } else {
                    partition.is_cold(offset, self.options.isolation)
                }
            })
        })
    }

    /// Reads every partition once.
    pub(super) fn read_all(&mut self) {
        for one in &mut self.partitions {
            one.read_log(&mut self.budget, self.options);
        }
        if self.budget.awaits_download() {
            let reads = self.partitions.iter().flat_map(|one| &one.read);
            let wait_ms = reads.map(|read| read.remote_wait_ms).max().unwrap_or(0);
            self.max_wait = self.max_wait.max(Duration::from_millis(wait_ms.into()));
        }
    }

    /// Returns whether the fetch can complete without waiting.
    pub(super) fn is_enough(&self) -> bool {
        let has_idle = self.subscriber.as_ref().is_some_and(Subscriber::has_idle_partitions);
        // A throttled follower waits too, so that it does not fetch again immediately.
        let has_some = has_idle || self.partitions.iter().any(|one| one.read.is_ok());
        let has_nothing_to_wait_for = !has_some || self.max_wait.is_zero();
        has_nothing_to_wait_for || self.budget.is_enough() || self.partitions.iter().any(PartitionFetch::is_urgent)
    }

    /// Waits until enough data is available or the deadline passes. Reads only the partitions that change.
    pub(super) async fn wait(&mut self, broker: &Broker) {
        let _waiting = broker.metrics.waiting_fetches.increment_scoped();
        let subscriber = self
            .subscriber
            .take()
            .unwrap_or_else(|| self.subscribe_without_session());
        let mut deadline = pin!(time::sleep(self.max_wait));
        let mut is_expired = false;
        while !is_expired && !self.budget.is_enough() {
            is_expired = tokio::select! {
                biased;
                () = &mut deadline => true,
                () = subscriber.ready_queue().woken() => false,
            };
            let add = |slot, request: &PartitionRequest, partition| {
                (self.partitions).push(PartitionFetch::new(slot, request.clone(), Some(partition)));
                self.partitions.len() - 1
            };
            let Some(ready) = subscriber.take_ready(add) else { break };
            broker.metrics.fetch_visits.add(ready.len() as u64);
            for position in ready {
                let one = &mut self.partitions[position as usize];
                if let Some(load) = find_cold_read(one, self.options) {
                    Box::pin(broker.io.disk_threads.read_cold(load)).await;
                }
                one.had_event = true;
                subscribe_and_read(one, &subscriber, &mut self.budget, self.options);
            }
        }
        self.subscriber = Some(subscriber);
        if !self.budget.is_enough() && self.budget.awaits_download() {
            broker.metrics.expired_remote_fetches.add(1);
        }
    }

    /// Reads all partitions again, because they may have changed before the subscription.
    fn subscribe_without_session(&mut self) -> Subscriber {
        let subscriber = Subscriber::without_session(if self.options.is_follower() {
            Interest::OF_FOLLOWER
        } else {
            Interest::OF_CONSUMER
        });
        for one in &mut self.partitions {
            subscribe_and_read(one, &subscriber, &mut self.budget, self.options);
        }
        subscriber
    }

    /// Loads uncached file regions into the page cache on disk threads and verifies them, because data may have been corrupted
    /// on disk. Data that kernel readahead has already cached is not verified here; only the client and the scrubber check that
    /// data.
    pub(super) async fn load_and_verify(&mut self, broker: &Arc<Broker>) {
        for one in self.partitions.iter_mut().filter(|one| !one.is_cached()) {
            let Some((mut region, partition)) = one.region().cloned().zip(one.partition.clone()) else {
                continue;
            };
            let checker = broker.clone();
            let check =
                move |blocking| (checker.resources.check_region(blocking, &partition, &mut region)).map(|()| region);
            match (broker.io.disk_threads.read_cold_blocking(check).await, &mut one.read) {
                (Ok(region), Ok(read)) => read.region = Some(region),
                (Ok(_), Err(_)) => {}
                (Err(error), _) => one.fail(error),
            }
        }
    }

    /// Completes the results, and puts them in the order of the response.
    pub(super) fn finish(&mut self, session: &Session<'_>) {
        let clock = self.subscriber.as_ref().and_then(Subscriber::clock);
        if let Some(clock) = clock.filter(|_| self.options.is_follower()) {
            clock.record_response(session.broker.io.clock.monotonic());
        }
        for one in &mut self.partitions {
            one.finish(session, self.options);
        }
        // The partitions that were read come first, and the unknown ones last.
        let rank = |one: &PartitionFetch| one.partition.is_none().then(|| one.is_unknown());
        if !self.partitions.is_sorted_by_key(rank) {
            self.partitions.sort_by_key(rank);
        }
    }
}

/// Renews the subscription to a partition's next change, and then reads the partition.
fn subscribe_and_read(
    one: &mut PartitionFetch,
    subscriber: &Subscriber,
    budget: &mut ReadBudget,
    options: ReadOptions,
) {
    one.subscription = (one.partition.as_ref()).map(|partition| subscriber.subscribe(one.slot, partition));
    one.read_log(budget, options);
}

/// Returns a job that fills the page cache, if the read of a changed partition may block on disk. The end of a long transaction
/// exposes old records to a `read_committed` consumer, whereas other readers wait for new records.
fn find_cold_read(one: &PartitionFetch, options: ReadOptions) -> Option<impl FnOnce() + use<>> {
    let request = options.read_request(&one.request);
    let partition = (one.partition.as_ref()).filter(|_| options.isolation == Isolation::ReadCommitted)?;
    let partition = (partition.is_cold(request.offset, request.isolation)).then(|| partition.clone())?;
    // The read that follows reports any error.
    Some(move || drop(partition.read(request)))
}

fn size(bytes: i32) -> usize {
    usize::try_from(bytes).unwrap_or(0)
}
