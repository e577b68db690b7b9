//! Fetch, versions 4 to 18.
//!
//! By version: sessions from 7; a storage error told as "not leader" up to 5; leader epochs from 9; topics by id instead
//! of name from 13; the current leader of a partition that moved from 16.
//! A follower says who it is, from version 15 on with the epoch of its broker; what it asks for tells where its log ends.
//! From version 11 on a consumer may read from followers, and a leader sends it to one in its rack (KIP-392).
//!
//! A fetch that finds fewer than `min_bytes` waits until its deadline, and looks again only where something happens. A
//! range that is not in the page cache is read by a disk thread before the reply leaves, so that a reader of old data never
//! stalls the producers beside it.

use std::sync::Arc;
use std::time::Duration;

use klamm_io::time;
use klamm_protocol::Decoder;
use klamm_protocol::messages::fetch_request::{FetchPartition, FetchRequestRef};
use klamm_replica::{
    Isolation, Noted, Partition, PartitionError, Read, ReadFrom, ReadLimits, ReadRequest, Reading, ReplicaFetch,
};
use klamm_types::{BrokerEpoch, ErrorCode, LeaderEpoch, NodeId, Offset, PartitionId, TopicName, Uuid};

use crate::access::Operation;
use crate::broker::Broker;
use crate::dispatch::Refused;
use crate::error_code::{Failure, of_partition};
use crate::fetch_session::{FetchContext, PartitionRequest, SessionRequest, TopicRef};
use crate::handled::Handled;
use crate::handlers::fetch_response::{Fetched, is_unknown, respond, respond_error};
use crate::outgoing::Outgoing;
use crate::repetition::keep_last_requests;
use crate::session::Session;

/// One request, from its first look at the partitions to the last.
struct Fetch<R = Reading> {
    context: FetchContext,
    /// What `reading` reads, in its order.
    wanted: Vec<PartitionRequest>,
    reading: R,
    /// Partitions that are not read here. What the cluster does not have is told at the end of an answer that waits for
    /// the others all the same: a reader that does not yet know of a deletion would ask without a pause.
    settled: Vec<Fetched>,
    max_wait: Duration,
    /// Whether a broker asks, which may read every topic.
    is_copied: bool,
    /// For how long the client's quota holds it back; then nothing is read.
    quota_wait_ms: i32,
}

/// What was found, ready to be told.
pub(super) struct Found {
    pub(super) context: FetchContext,
    pub(super) fetched: Vec<Fetched>,
    /// Whether a broker asks.
    pub(super) is_copied: bool,
    /// For how long the client's quota holds it back; then nothing was read.
    pub(super) quota_wait_ms: i32,
}

/// A partition of this broker and what is wanted of it.
type Place = (Arc<Partition>, ReadRequest);
/// What is to be read, before the first look at it.
type Unread = (ReadLimits, Vec<Place>);
type Follower = (NodeId, BrokerEpoch);

/// One partition of a request.
enum Placed {
    Here(Place),
    Settled(Result<Read, Failure>),
}

/// How far a fetch is whose reply comes later.
enum Finding {
    /// The look itself may wait for a disk.
    Unread(Fetch<Unread>),
    Waiting(Fetch),
    /// It only waits for a disk.
    Done(Found),
}

pub(crate) fn handle(session: &Session<'_>, body: &[u8], out: &mut Outgoing) -> Result<Handled, Refused> {
    let call = session.call;
    let request = FetchRequestRef::decode(&mut Decoder::new(body), call.version)?;
    if follower(&request).is_some() {
        out.note_follower();
    }
    let fetch = match begin(session, &request) {
        Ok(fetch) => fetch,
        Err(error) => {
            respond_error(call.to, error, out)?;
            return Ok(Handled::Done);
        }
    };
    if fetch.searches() {
        return Ok(respond_later(session, Finding::Unread(fetch)));
    }
    let fetch = fetch.look();
    if !fetch.is_enough() {
        return Ok(respond_later(session, Finding::Waiting(fetch)));
    }
    let found = fetch.finish(session);
    if !found.fetched.iter().all(Fetched::is_cached) {
        return Ok(respond_later(session, Finding::Done(found)));
    }
    respond(session, found, out)?;
    Ok(Handled::Done)
}

fn respond_later(session: &Session<'_>, found: Finding) -> Handled {
    let (broker, call) = (session.broker.clone(), session.call.to_owned());
    Handled::later_with(async move {
        let session = Session::new(&broker, call.as_call());
        let mut found = match found {
            Finding::Unread(fetch) => {
                let fetch = broker.io.disk_threads.look_cold(move || fetch.look()).await;
                match fetch.is_enough() {
                    true => fetch.finish(&session),
                    false => fetch.wait(&session).await,
                }
            }
            Finding::Done(found) => found,
            Finding::Waiting(fetch) => fetch.wait(&session).await,
        };
        warm(&broker, &mut found.fetched).await;
        let mut reply = Outgoing::default();
        respond(&session, found, &mut reply)?;
        Ok(reply)
    })
}

/// Settles the session, and finds every partition. The error is the whole response's.
fn begin(session: &Session<'_>, request: &FetchRequestRef<'_>) -> Result<Fetch<Unread>, ErrorCode> {
    let follower = follower(request);
    let is_copied = follower.is_some();
    let (context, all) = settle_session(session, request, is_copied)?;
    let (quota_wait_ms, quota_room) = match is_copied || session.is_inspection() {
        true => (0, i32::MAX),
        false => session.broker.quotas.before_fetch(session.call),
    };
    let all = if quota_wait_ms > 0 { Vec::new() } else { all };
    let max_bytes = request
        .max_bytes
        .min(session.broker.fetch_max_bytes)
        .min(quota_room)
        .max(0);
    let isolation = match request.isolation_level {
        _ if is_copied => Isolation::Replica,
        1 => Isolation::ReadCommitted,
        _ => Isolation::ReadUncommitted,
    };
    let (mut wanted, mut places) = (Vec::with_capacity(all.len()), Vec::with_capacity(all.len()));
    let mut settled = Vec::new();
    let settle = |request, read: Result<Read, Failure>| Fetched {
        request,
        partition: None,
        read,
    };
    let near = session.nearer_brokers(request.rack_id);
    for request in all {
        match place(session, &request, isolation, &near) {
            Placed::Here(place) => {
                places.push(place);
                wanted.push(request);
            }
            Placed::Settled(read) => settled.push(settle(request, read)),
        }
    }
    if let Some(follower) = follower {
        klamm_io::note_replication();
        let all_noted = note_fetches(session, follower, &places, &wanted);
        let all = std::mem::take(&mut places).into_iter().zip(std::mem::take(&mut wanted));
        for ((place, request), noted) in all.zip(all_noted) {
            match noted {
                Ok(Noted::Serve) => {
                    places.push(place);
                    wanted.push(request);
                }
                Ok(Noted::HoldBack) => {
                    let (partition, read) = place;
                    settled.push(settle(request, partition.stand(&read).map_err(|e| of_partition(&e))));
                }
                Err(error) => settled.push(settle(request, Err(of_partition(&error)))),
            }
        }
    }
    // Those that exist come first.
    settled.sort_by_key(Fetched::is_unknown);
    let limits = ReadLimits {
        min_bytes: size(request.min_bytes.min(max_bytes)),
        max_bytes: size(max_bytes),
    };
    Ok(Fetch {
        context,
        wanted,
        reading: (limits, places),
        settled,
        max_wait: Duration::from_millis(u64::try_from(request.max_wait_ms).unwrap_or(0)),
        is_copied,
        quota_wait_ms,
    })
}

/// Where to read, unless the reader is told something else: an error, or which replica among the brokers `near` it to ask.
fn place(session: &Session<'_>, request: &PartitionRequest, isolation: Isolation, near: &[NodeId]) -> Placed {
    let is_copied = isolation == Isolation::Replica;
    let partition = match locate(session, request, is_copied) {
        Ok(partition) => partition,
        Err(code) => return Placed::Settled(Err(code.into())),
    };
    let read = ReadRequest {
        offset: Offset(request.fetch_offset),
        max_bytes: u32::try_from(request.max_bytes).unwrap_or(0),
        min_one_message: false,
        isolation,
        from: match !is_copied && session.call.version >= FIRST_VERSION_WITH_RACKS {
            true => ReadFrom::AnyReplica,
            false => ReadFrom::Leader,
        },
        leader_epoch: LeaderEpoch(request.current_leader_epoch),
        last_fetched_epoch: LeaderEpoch(request.last_fetched_epoch),
    };
    match partition.redirect(&read, near) {
        Some(redirected) => Placed::Settled(Ok(redirected)),
        None => Placed::Here((partition, read)),
    }
}

/// The broker that fetches to copy, and its epoch; -1 if it does not tell.
pub(crate) fn follower(request: &FetchRequestRef<'_>) -> Option<Follower> {
    let state = &request.replica_state;
    [(request.replica_id, -1), (state.replica_id, state.replica_epoch)]
        .into_iter()
        .find(|(id, _)| *id >= 0)
        .map(|(id, epoch)| (NodeId(id), BrokerEpoch(epoch)))
}

/// Tells the leaders how far the follower has come.
fn note_fetches(
    session: &Session<'_>,
    (replica, broker_epoch): Follower,
    places: &[Place],
    wanted: &[PartitionRequest],
) -> Vec<Result<Noted, PartitionError>> {
    let fetches = places.iter().zip(wanted).map(|((partition, read), request)| {
        let fetch = ReplicaFetch {
            replica,
            broker_epoch,
            offset: Offset(request.fetch_offset),
            start: Offset(request.log_start_offset),
        };
        (&**partition, fetch, read)
    });
    session.note_fetches(fetches)
}

/// How the request stands to the sessions, and what it asks for: by itself, or all that its session does.
fn settle_session(
    session: &Session<'_>,
    request: &FetchRequestRef<'_>,
    is_follower: bool,
) -> Result<(FetchContext, Vec<PartitionRequest>), ErrorCode> {
    let (broker, metadata) = (session.broker, session.metadata());
    let uses_topic_ids = session.call.version >= FIRST_VERSION_WITH_IDS;
    let topic_ref = |name: &str, id: Uuid| match uses_topic_ids {
        true => TopicRef::Id(id),
        false => TopicRef::Name(TopicName::new(name)),
    };
    let mut changed = Vec::new();
    for topic in &request.topics {
        let asked = topic_ref(topic.topic, topic.topic_id);
        let name = match asked {
            TopicRef::Id(id) => metadata.fetched_name(id, is_follower).cloned(),
            TopicRef::Name(_) => None,
        };
        let partitions = topic.partitions.iter();
        changed.extend(partitions.map(|partition| wanted(asked.clone(), name.clone(), partition)));
    }
    keep_last_requests(&mut changed);
    let mut forgotten = Vec::new();
    for topic in &request.forgotten_topics_data {
        let named = topic_ref(topic.topic, topic.topic_id);
        forgotten.extend(
            topic
                .partitions
                .iter()
                .map(|index| (named.clone(), PartitionId(*index))),
        );
    }
    let of_session = SessionRequest {
        id: request.session_id,
        epoch: request.session_epoch,
        is_follower,
        uses_topic_ids,
        changed: &changed,
        forgotten: &forgotten,
    };
    let context = broker.fetch_sessions.context(broker.io.clock.wall(), &of_session)?;
    let wanted = match &context {
        FetchContext::Incremental { session, .. } => session.lock().requests(),
        FetchContext::Sessionless | FetchContext::Full { .. } => changed,
    };
    Ok((context, wanted))
}

fn wanted(topic: TopicRef, name: Option<TopicName>, partition: &FetchPartition) -> PartitionRequest {
    PartitionRequest {
        topic,
        name,
        partition: PartitionId(partition.partition),
        fetch_offset: partition.fetch_offset,
        log_start_offset: partition.log_start_offset,
        max_bytes: partition.partition_max_bytes,
        current_leader_epoch: partition.current_leader_epoch,
        last_fetched_epoch: partition.last_fetched_epoch,
    }
}

impl Fetch<Unread> {
    /// Whether a look may have to wait for a disk. A follower that keeps up must not queue behind readers of old records.
    fn searches(&self) -> bool {
        let (_, places) = &self.reading;
        places.iter().any(|(partition, read)| match self.is_copied {
            true => partition.is_unsearched(read.offset),
            false => partition.is_cold(read.offset),
        })
    }

    /// Looks at every partition once.
    fn look(self) -> Fetch {
        let (limits, places) = self.reading;
        Fetch {
            context: self.context,
            wanted: self.wanted,
            reading: Reading::new(limits, places),
            settled: self.settled,
            max_wait: self.max_wait,
            is_copied: self.is_copied,
            quota_wait_ms: self.quota_wait_ms,
        }
    }
}

impl Fetch {
    /// Whether the reader is answered without a wait.
    fn is_enough(&self) -> bool {
        // A follower that is held back asks again only after a while.
        let has_some = !self.wanted.is_empty() || self.settled.iter().any(|one| one.read.is_ok());
        let has_nothing_to_wait_for = !has_some || self.max_wait.is_zero();
        has_nothing_to_wait_for || self.reading.is_enough() || self.settled.iter().any(Fetched::is_urgent)
    }

    /// Sleeps until there is enough, or until the deadline.
    async fn wait(mut self, session: &Session<'_>) -> Found {
        let waiting = session.broker.metrics.waiting_fetches.raise();
        // At the deadline the reader gets what there is.
        let _ = time::timeout(self.max_wait, self.reading.wait()).await;
        drop(waiting);
        self.finish(session)
    }

    fn finish(self, session: &Session<'_>) -> Found {
        let is_copied = self.is_copied;
        let read = self.reading.finish().zip(self.wanted);
        let mut fetched: Vec<Fetched> = read
            .map(|((partition, read), request)| Fetched {
                read: read.map_err(|e| failed(session, &partition, &request, is_copied, &e)),
                partition: Some(partition),
                request,
            })
            .collect();
        fetched.extend(self.settled);
        Found {
            context: self.context,
            fetched,
            is_copied,
            quota_wait_ms: self.quota_wait_ms,
        }
    }
}

fn locate(session: &Session<'_>, wanted: &PartitionRequest, is_copied: bool) -> Result<Arc<Partition>, ErrorCode> {
    let topic = match &wanted.topic {
        TopicRef::Name(name) if is_copied => session.replicated_topic(name),
        TopicRef::Id(id) if is_copied => session.replicated_topic_with_id(*id),
        TopicRef::Name(name) => session.topic(name, Operation::Read),
        TopicRef::Id(id) => session.topic_with_id(*id, Operation::Read),
    };
    match (topic.and_then(|topic| topic.partition(wanted.partition)), &wanted.name) {
        // The topic has been deleted, and perhaps made again.
        (Err(ErrorCode::UNKNOWN_TOPIC_ID), Some(name)) => {
            let namesake = session.topic(name, Operation::Read)?.partition(wanted.partition);
            namesake.and(Err(ErrorCode::INCONSISTENT_TOPIC_ID))
        }
        (held, _) => held,
    }
}

fn failed(
    session: &Session<'_>,
    partition: &Partition,
    wanted: &PartitionRequest,
    is_copied: bool,
    error: &PartitionError,
) -> Failure {
    if let PartitionError::Log(e) = error {
        session.broker.resources.log_failed(partition, e);
    }
    match (error, locate(session, wanted, is_copied)) {
        // It has gone while the reader waited.
        (PartitionError::NotLeader | PartitionError::Offline, Err(why)) if is_unknown(why) => why.into(),
        _ => of_partition(error),
    }
}

/// Brings what is not in the page cache there, on disk threads. It is checked then: a disk may have changed it since it was
/// written. What the kernel has read ahead is left to the reader's own check, and to the scrubber.
async fn warm(broker: &Arc<Broker>, fetched: &mut [Fetched]) {
    for fetched in fetched {
        let (Some(region), Some(partition)) = (fetched.region().cloned(), fetched.partition.clone()) else {
            continue;
        };
        let range = region.position..region.position + u64::from(region.len);
        if region.file.is_cached(range.clone()) {
            continue;
        }
        let (file, checker, checked) = (region.file.clone(), broker.clone(), partition.clone());
        // What cannot be read fails again in the check.
        let check = move |_| checker.resources.check_region(&checked, &region);
        if let Err(error) = broker.io.disk_threads.warm_and(&file, range, check).await {
            if let PartitionError::Log(error) = &error {
                broker.resources.log_failed(&partition, error);
            }
            fetched.read = Err(of_partition(&error));
        }
    }
}

fn size(bytes: i32) -> usize {
    usize::try_from(bytes).unwrap_or(0)
}

const FIRST_VERSION_WITH_RACKS: i16 = 11;
const FIRST_VERSION_WITH_IDS: i16 = 13;
