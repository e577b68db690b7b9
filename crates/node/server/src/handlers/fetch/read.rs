//! Reads the partitions of a fetch, and waits for more data.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use klamm_io::time;
use klamm_protocol::messages::fetch_request::FetchRequestRef;
use klamm_replica::{
    FetchDecision, Isolation, MultiRead, Partition, PartitionError, Read, ReadLimits, ReadRequest, ReplicaFetch,
    batch_fetch_wakeups,
};
use klamm_types::{ErrorCode, NodeId, Offset};

use super::request::{Follower, ReadOptions, crosses_racks, follower, resolve_session};
use super::response::{FetchResults, PartitionResult, is_unknown};
use crate::authorization::Operation;
use crate::error_code::{Failure, map_partition_error};
use crate::fetch_session::{
    FetchContext, PartitionRequest, Reader, ReadyPartition, Slot, Subscriber, Subscription, TopicRef,
};
use crate::session::Session;

/// The state of one fetch request, from its first read to its last.
pub(super) struct Fetch<R = MultiRead> {
    context: FetchContext,
    /// The link to the fetch session, which is present only for an incremental request.
    subscriber: Option<Subscriber>,
    /// The partitions that this request reads from the local log, in the same order as in `reading`.
    visits: Vec<Visit>,
    options: ReadOptions,
    reading: R,
    /// The results of the partitions that are not read from the local log. Unknown partitions come last in the response and
    /// do not end the wait for the other partitions. Otherwise, a client that has not yet seen a topic deletion would fetch
    /// in a busy loop.
    completed: Vec<PartitionResult>,
    max_wait: Duration,
    /// The quota throttle time. A throttled fetch reads nothing.
    throttle_ms: i32,
    crosses_racks: Option<bool>,
}

/// A local partition and what to read from it.
type LocalRead = (Arc<Partition>, ReadRequest);
/// The limits and partitions of a fetch before its first read.
pub(super) type Unstarted = (ReadLimits, Vec<LocalRead>);

/// A partition that this request reads.
struct Visit {
    request: PartitionRequest,
    subscription: Option<Subscription>,
    /// Whether the partition changed while the fetch was waiting. Such a partition stays active in the session, because the
    /// next request must record a follower's position or redirect a consumer.
    had_event: bool,
}

/// Resolves the fetch session and looks up the partitions to read. A returned error is the top-level error of the response.
pub(super) fn prepare(session: &Session<'_>, request: &FetchRequestRef<'_>) -> Result<Fetch<Unstarted>, ErrorCode> {
    let follower = follower(request);
    let (context, named) = resolve_session(session, request, follower.is_some())?;
    let (throttle_ms, quota_bytes) = if follower.is_some() || session.is_inspection() {
        (0, i32::MAX)
    } else {
        session.broker.quotas.check_fetch_quota(session.call)
    };
    let options = ReadOptions::new(request, session.call.version);
    let near = session.brokers_in_client_rack(request.rack_id);
    let (subscriber, requests) = match &context {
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
            let (subscriber, active) = Subscriber::start(shared, *epoch, reader, now);
            (Some(subscriber), active)
        }
        FetchContext::Sessionless | FetchContext::Full { .. } => (None, (0..).zip(named).collect()),
    };
    session.broker.metrics.fetch_visits.add(requests.len() as u64);
    let broker_limit = session.broker.fetch_max_bytes.min(quota_bytes);
    let max_bytes = request.max_bytes.min(broker_limit).max(0);
    let limits = ReadLimits {
        min_bytes: size(request.min_bytes.min(max_bytes)),
        max_bytes: size(max_bytes),
    };
    let max_wait = Duration::from_millis(u64::try_from(request.max_wait_ms).unwrap_or(0));
    // A consumer that sets `fetch.min.bytes` wants few responses rather than early ones.
    let wants_latency = |_: &Duration| request.min_bytes <= 1;
    let session_wait_max = subscriber.as_ref().and_then(Subscriber::wait_max).filter(wants_latency);
    let mut fetch = Fetch {
        context,
        subscriber,
        visits: Vec::with_capacity(requests.len()),
        options,
        reading: (limits, Vec::with_capacity(requests.len())),
        completed: Vec::new(),
        max_wait: max_wait.min(session_wait_max.unwrap_or(max_wait)),
        throttle_ms,
        crosses_racks: crosses_racks(session, request),
    };
    for (slot, request) in requests {
        fetch.add(session, slot, request, &near);
    }
    if let Some(follower) = follower {
        klamm_io::record_replication();
        batch_fetch_wakeups(|| fetch.record_positions(session, follower));
    }
    // Partitions that exist come first.
    fetch.completed.sort_by_key(PartitionResult::is_unknown);
    Ok(fetch)
}

impl Visit {
    /// Returns whether the client has received all records that it may read, so that its next result can differ only after
    /// the partition changes.
    fn is_up_to_date(&self, read: &Read, isolation: Isolation) -> bool {
        let offset = Offset(self.request.fetch_offset);
        let is_at_end = match isolation {
            Isolation::Replica => (self.subscription.as_ref()).is_some_and(|one| one.idle_fetch.is_some()),
            Isolation::ReadUncommitted => offset >= read.high_watermark,
            Isolation::ReadCommitted => offset >= read.last_stable_offset,
        };
        is_at_end && !self.had_event && read.region.is_none() && read.diverging.is_none()
    }
}

impl Fetch<Unstarted> {
    /// Resolves a partition to a local read, an error, or a preferred read replica among the `near` brokers.
    fn add(&mut self, session: &Session<'_>, slot: Slot, request: PartitionRequest, near: &[NodeId]) {
        let partition = match locate(session, &request, self.options.is_follower()) {
            Ok(partition) => partition,
            Err(code) => return self.complete(request, Err(code.into())),
        };
        let subscription = self.subscriber.as_ref().map(|one| one.subscribe(slot, &partition));
        let read = self.options.read_request(&request);
        if let Some(redirected) = partition.redirect(&read, near) {
            return self.complete(request, Ok(redirected));
        }
        self.reading.1.push((partition, read));
        self.visits.push(Visit {
            request,
            subscription,
            had_event: false,
        });
    }

    fn complete(&mut self, request: PartitionRequest, read: Result<Read, Failure>) {
        self.completed.push(PartitionResult {
            request,
            partition: None,
            read,
            subscription: None,
        });
    }

    /// Reports the follower's fetch positions to the partition leaders. Partitions that the follower may not read get their
    /// final result here and are not read.
    fn record_positions(&mut self, session: &Session<'_>, (replica, broker_epoch): Follower) {
        let clock = self.subscriber.as_ref().map(Subscriber::clock);
        session.record_follower_request(replica, broker_epoch, self.max_wait, clock);
        let reads = std::mem::take(&mut self.reading.1);
        let visits = std::mem::take(&mut self.visits);
        self.reading.1.reserve(reads.len());
        self.visits.reserve(visits.len());
        let fetches = reads.iter().zip(&visits).map(|((partition, read), visit)| {
            let fetch = ReplicaFetch {
                replica,
                broker_epoch,
                offset: read.offset,
                start: Offset(visit.request.log_start_offset),
            };
            (&**partition, fetch, read)
        });
        let decisions = session.record_follower_fetches(fetches, self.subscriber.as_ref().map(Subscriber::clock));
        for (((partition, read), mut visit), decision) in reads.into_iter().zip(visits).zip(decisions) {
            match decision {
                Ok(FetchDecision::Serve(idle_fetch)) => {
                    if let Some(subscription) = &mut visit.subscription {
                        subscription.idle_fetch = idle_fetch;
                    }
                    self.reading.1.push((partition, read));
                    self.visits.push(visit);
                }
                Ok(FetchDecision::Throttle) => {
                    let offsets = partition.read_offsets(&read).map_err(|e| map_partition_error(&e));
                    self.complete(visit.request, offsets);
                }
                Err(error) => self.complete(visit.request, Err(map_partition_error(&error))),
            }
        }
    }

    /// Returns whether reading may block on disk. A caught-up follower must not queue behind consumers of old data.
    pub(super) fn may_block_on_disk(&self) -> bool {
        let (_, reads) = &self.reading;
        reads.iter().any(|(partition, read)| {
            if self.options.is_follower() {
                partition.is_unsearched(read.offset)
            } else {
                partition.is_cold(read.offset, read.isolation)
            }
        })
    }

    /// Reads every partition once.
    pub(super) fn read_all(self) -> Fetch {
        let (limits, reads) = self.reading;
        let reading = MultiRead::new(limits, reads);
        Fetch {
            context: self.context,
            subscriber: self.subscriber,
            visits: self.visits,
            options: self.options,
            max_wait: self.max_wait.max(reading.remote_wait()),
            reading,
            completed: self.completed,
            throttle_ms: self.throttle_ms,
            crosses_racks: self.crosses_racks,
        }
    }
}

impl Fetch {
    /// Returns whether the fetch can complete without waiting.
    pub(super) fn is_enough(&self) -> bool {
        let has_idle = self.subscriber.as_ref().is_some_and(Subscriber::has_idle_partitions);
        // A throttled follower waits too, so that it does not fetch again immediately.
        let has_some = has_idle || !self.visits.is_empty() || self.completed.iter().any(|one| one.read.is_ok());
        let has_nothing_to_wait_for = !has_some || self.max_wait.is_zero();
        has_nothing_to_wait_for || self.reading.is_enough() || self.completed.iter().any(PartitionResult::is_urgent)
    }

    /// Waits until enough data is available or the deadline passes. At the deadline, returns whatever is available.
    pub(super) async fn wait(mut self, session: &Session<'_>) -> FetchResults {
        let waiting = session.broker.metrics.waiting_fetches.increment_scoped();
        match self.subscriber.take() {
            Some(subscriber) => {
                self.wait_in_session(session, &subscriber).await;
                self.subscriber = Some(subscriber);
            }
            None => drop(time::timeout(self.max_wait, self.reading.wait()).await),
        }
        drop(waiting);
        if !self.reading.is_enough() && !self.reading.remote_wait().is_zero() {
            session.broker.metrics.expired_remote_fetches.add(1);
        }
        self.finish(session)
    }

    async fn wait_in_session(&mut self, session: &Session<'_>, subscriber: &Subscriber) {
        let slots = self.visits.iter().flat_map(|visit| &visit.subscription);
        let mut indexes: BTreeMap<Slot, usize> = slots.map(|subscription| subscription.slot).zip(0..).collect();
        let mut is_woken = self.reading.is_enough();
        let mut deadline = pin!(time::sleep(self.max_wait));
        loop {
            let is_expired = !std::mem::take(&mut is_woken)
                && tokio::select! {
                    biased;
                    () = &mut deadline => true,
                    () = subscriber.ready_queue().woken() => false,
                };
            let Some(ready) = subscriber.take_ready() else { return };
            session.broker.metrics.fetch_visits.add(ready.len() as u64);
            for partition in ready {
                if let Some((cold, request)) = self.find_cold_read(&partition, &indexes) {
                    // This read only fills the page cache. The one below reports any error.
                    let load = move || drop(cold.read(request));
                    Box::pin(session.broker.io.disk_threads.read_cold(load)).await;
                }
                self.read_ready(subscriber, partition, &mut indexes);
            }
            if is_expired || self.reading.is_enough() {
                return;
            }
        }
    }

    /// Returns the read of a changed partition if it may block on disk. The end of a long transaction exposes old records
    /// to a `read_committed` consumer, whereas other readers wait for new records.
    fn find_cold_read(&self, ready: &ReadyPartition, indexes: &BTreeMap<Slot, usize>) -> Option<LocalRead> {
        if self.options.isolation != Isolation::ReadCommitted {
            return None;
        }
        let (partition, request) = match ready {
            ReadyPartition::Active(slot) => {
                let index = *indexes.get(slot)?;
                (self.reading.partition(index), &self.visits[index].request)
            }
            ReadyPartition::WasIdle(_, request, partition) => (partition, request),
        };
        let read = self.options.read_request(request);
        partition
            .is_cold(read.offset, read.isolation)
            .then(|| (partition.clone(), read))
    }

    /// Renews the subscription to a partition that has changed, and reads the partition. `indexes` maps session slots to
    /// indexes in `visits`.
    fn read_ready(&mut self, subscriber: &Subscriber, ready: ReadyPartition, indexes: &mut BTreeMap<Slot, usize>) {
        match ready {
            ReadyPartition::Active(slot) => {
                // A partition that is missing from `indexes` already has its final result.
                let Some(&index) = indexes.get(&slot) else { return };
                let visit = &mut self.visits[index];
                visit.subscription = Some(subscriber.subscribe(slot, self.reading.partition(index)));
                visit.had_event = true;
                self.reading.reread(std::iter::once(index));
            }
            ReadyPartition::WasIdle(slot, request, partition) => {
                let subscription = Some(subscriber.subscribe(slot, &partition));
                self.reading.push(partition, self.options.read_request(&request));
                indexes.insert(slot, self.visits.len());
                self.visits.push(Visit {
                    request,
                    subscription,
                    had_event: true,
                });
            }
        }
    }

    pub(super) fn finish(self, session: &Session<'_>) -> FetchResults {
        let is_follower = self.options.is_follower();
        if let Some(subscriber) = self.subscriber.as_ref().filter(|_| is_follower) {
            subscriber.clock().record_response(session.broker.io.clock.monotonic());
        }
        let isolation = self.options.isolation;
        let reads = self.reading.finish().zip(self.visits);
        let mut fetched: Vec<PartitionResult> = reads
            .map(|((partition, read), visit)| {
                let is_idle = read.as_ref().is_ok_and(|read| visit.is_up_to_date(read, isolation));
                PartitionResult {
                    read: read.map_err(|e| failed(session, &partition, &visit.request, is_follower, &e)),
                    partition: Some(partition),
                    request: visit.request,
                    subscription: visit.subscription.filter(|_| is_idle),
                }
            })
            .collect();
        fetched.extend(self.completed);
        FetchResults {
            context: self.context,
            fetched,
            is_follower,
            throttle_ms: self.throttle_ms,
            crosses_racks: self.crosses_racks,
        }
    }
}

fn locate(session: &Session<'_>, request: &PartitionRequest, is_follower: bool) -> Result<Arc<Partition>, ErrorCode> {
    let topic = match &request.topic {
        TopicRef::Name(name) if is_follower => session.replicated_topic(name),
        TopicRef::Id(id) if is_follower => session.replicated_topic_with_id(*id),
        TopicRef::Name(name) => session.topic(name, Operation::Read),
        TopicRef::Id(id) => session.topic_with_id(*id, Operation::Read),
    };
    match (
        topic.and_then(|topic| topic.partition(request.partition)),
        &request.name,
    ) {
        // The topic was deleted, and possibly recreated.
        (Err(ErrorCode::UNKNOWN_TOPIC_ID), Some(name)) => {
            let recreated = session.topic(name, Operation::Read)?.partition(request.partition);
            recreated.and(Err(ErrorCode::INCONSISTENT_TOPIC_ID))
        }
        (result, _) => result,
    }
}

fn failed(
    session: &Session<'_>,
    partition: &Partition,
    request: &PartitionRequest,
    is_follower: bool,
    error: &PartitionError,
) -> Failure {
    if let PartitionError::Log(e) = error {
        session.broker.resources.report_log_error(partition, e);
    }
    match (error, locate(session, request, is_follower)) {
        // The partition was deleted while the fetch waited.
        (PartitionError::NotLeader | PartitionError::Offline, Err(code)) if is_unknown(code) => code.into(),
        _ => map_partition_error(error),
    }
}

fn size(bytes: i32) -> usize {
    usize::try_from(bytes).unwrap_or(0)
}
