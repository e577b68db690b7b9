//! Interprets a Fetch request: its sender, its read settings and the changes to its session.

use klamm_protocol::messages::fetch_request::{FetchPartition, FetchRequestRef};
use klamm_replica::{Isolation, ReadFrom, ReadRequest};
use klamm_types::{BrokerEpoch, ErrorCode, LeaderEpoch, NodeId, Offset, PartitionId, TopicName, Uuid};

use crate::fetch_session::{FetchContext, PartitionRequest, SessionRequest, TopicRef};
use crate::request::keep_last_requests;
use crate::session::Session;

/// A follower's broker ID and broker epoch.
pub(super) type Follower = (NodeId, BrokerEpoch);

/// The read settings that all partitions of a request share.
#[derive(Clone, Copy)]
pub(super) struct ReadOptions {
    pub(super) isolation: Isolation,
    from: ReadFrom,
}

impl ReadOptions {
    pub(super) fn new(request: &FetchRequestRef<'_>, version: i16) -> Self {
        let is_follower = follower(request).is_some();
        Self {
            isolation: match request.isolation_level {
                _ if is_follower => Isolation::Replica,
                1 => Isolation::ReadCommitted,
                _ => Isolation::ReadUncommitted,
            },
            from: if !is_follower && version >= FIRST_VERSION_WITH_RACKS {
                ReadFrom::AnyReplica
            } else {
                ReadFrom::Leader
            },
        }
    }

    pub(super) fn is_follower(self) -> bool {
        self.isolation == Isolation::Replica
    }

    pub(super) fn read_request(self, request: &PartitionRequest) -> ReadRequest {
        ReadRequest {
            offset: Offset(request.fetch_offset),
            max_bytes: u32::try_from(request.max_bytes).unwrap_or(0),
            min_one_message: false,
            isolation: self.isolation,
            from: self.from,
            leader_epoch: LeaderEpoch(request.current_leader_epoch),
            last_fetched_epoch: LeaderEpoch(request.last_fetched_epoch),
        }
    }
}

/// Returns the follower's broker ID and epoch (-1 if not sent), or `None` for a consumer.
pub(crate) fn follower(request: &FetchRequestRef<'_>) -> Option<Follower> {
    let state = &request.replica_state;
    [(request.replica_id, -1), (state.replica_id, state.replica_epoch)]
        .into_iter()
        .find(|(id, _)| *id >= 0)
        .map(|(id, epoch)| (NodeId(id), BrokerEpoch(epoch)))
}

/// Returns whether the sender is in another rack than this broker, or `None` if either rack is unknown.
pub(super) fn crosses_racks(session: &Session<'_>, request: &FetchRequestRef<'_>) -> Option<bool> {
    let own_rack = session.broker.rack.as_deref()?;
    match follower(request) {
        Some((id, _)) => Some(session.metadata().cluster().broker(id)?.rack.as_deref()? != own_rack),
        None => (!request.rack_id.is_empty()).then(|| request.rack_id != own_rack),
    }
}

/// Returns the fetch context and the partitions that the request names.
pub(super) fn resolve_session(
    session: &Session<'_>,
    request: &FetchRequestRef<'_>,
    is_follower: bool,
) -> Result<(FetchContext, Vec<PartitionRequest>), ErrorCode> {
    let broker = session.broker;
    let metadata = session.metadata();
    let uses_topic_ids = session.call.version >= FIRST_VERSION_WITH_IDS;
    let topic_ref = |name: &str, id: Uuid| {
        if uses_topic_ids {
            TopicRef::Id(id)
        } else {
            TopicRef::Name(TopicName::new(name))
        }
    };
    let mut changed = Vec::new();
    for topic in &request.topics {
        let topic_key = topic_ref(topic.topic, topic.topic_id);
        let name = match topic_key {
            TopicRef::Id(id) => metadata.fetchable_topic_name(id, is_follower).cloned(),
            TopicRef::Name(_) => None,
        };
        let partitions = topic.partitions.iter();
        changed.extend(partitions.map(|partition| partition_request(topic_key.clone(), name.clone(), partition)));
    }
    keep_last_requests(&mut changed);
    let mut forgotten = Vec::new();
    for topic in &request.forgotten_topics_data {
        let topic_key = topic_ref(topic.topic, topic.topic_id);
        forgotten.extend(
            topic
                .partitions
                .iter()
                .map(|index| (topic_key.clone(), PartitionId(*index))),
        );
    }
    let session_request = SessionRequest {
        id: request.session_id,
        epoch: request.session_epoch,
        is_follower,
        uses_topic_ids,
        changed: &changed,
        forgotten: &forgotten,
    };
    broker
        .fetch_sessions
        .allow_for_replicas(broker.resources.replicas_count());
    let context = broker
        .fetch_sessions
        .context(broker.io.clock.wall(), &session_request)?;
    Ok((context, changed))
}

fn partition_request(topic: TopicRef, name: Option<TopicName>, partition: &FetchPartition) -> PartitionRequest {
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

const FIRST_VERSION_WITH_RACKS: i16 = 11;
const FIRST_VERSION_WITH_IDS: i16 = 13;
