//! Runs the group coordinator on the shards of `__consumer_offsets`.

use std::sync::Arc;

use klamm_config::{NodeConfig, keys};
use klamm_coordinator::{
    BrokerMembers, GroupCall, GroupCoordinator, GroupCoordinatorConfig, GroupEvent, GroupRecord, GroupRequest,
    GroupResponse, GroupSend, Logger, MetadataChange, RequestContext, Severity, ShareStateChange, Token,
};
use klamm_io::{Io, ThreadHandle};
use klamm_lifecycle::BrokerSession;
use klamm_metadata::{MetadataDelta, MetadataVersion};
use klamm_protocol::{DecodeError, EncodeError, Encoder};
use klamm_quorum::PublishedImage;
use klamm_types::{NodeId, Offset, ProducerId, Timestamp, TopicPartition};

use super::metrics;
use crate::one_line::OneLine;
use crate::shard::{
    Delivery, EndOfTransaction, MetricValue, ShardMachine, Shards, ShardsConfig, Ticket, TransactionEnd,
    TransactionWriter, Writer, compression_for_codec,
};
use crate::share::StateChangeOutbox;

/// The group coordinators of this broker, one for each partition of `__consumer_offsets` that it leads.
pub type GroupCoordinators = Shards<GroupCoordinator>;

/// A call to a group coordinator.
#[derive(Clone, Debug)]
pub enum GroupTask {
    Request(GroupRequest),
    /// A request whose offsets belong to a transaction and take effect when it commits.
    TransactionalRequest(GroupRequest, TransactionWriter),
    /// Commits or aborts the transaction's offsets in this partition.
    EndTransaction(EndOfTransaction),
}

/// The internal topic that stores group metadata and committed offsets.
pub const GROUP_METADATA_TOPIC: &str = "__consumer_offsets";

impl GroupCoordinators {
    /// Starts the coordinators with the node's configuration. They lead no partitions yet. Share group state changes go
    /// to the returned outbox.
    pub(crate) fn start_for_groups(
        io: &Io,
        config: &Arc<NodeConfig>,
        session: &BrokerSession,
        threads: &[ThreadHandle],
    ) -> (Self, Arc<StateChangeOutbox>) {
        let outbox = Arc::new(StateChangeOutbox::default());
        let shards = ShardsConfig {
            node_id: config.node_id(),
            session: session.clone(),
            threads: threads.to_vec(),
            workers: usize::try_from(config.get(keys::GROUP_COORDINATOR_THREADS)).unwrap_or(1),
            compression: compression_for_codec(config.get(keys::OFFSETS_TOPIC_COMPRESSION_CODEC)),
            commit_timeout: config.duration(keys::OFFSETS_COMMIT_TIMEOUT_MS),
            load_bytes_max: u32::try_from(config.get(keys::OFFSETS_LOAD_BUFFER_SIZE)).unwrap_or(u32::MAX),
        };
        let machine = GroupCoordinatorConfig::new(config.clone());
        let members = BrokerMembers::default();
        let rebalances = metrics::RebalanceMetrics::register(&io.metrics);
        let groups = Self::start(io, shards, outbox.clone(), move || {
            GroupCoordinator::new(machine.clone())
                .with_broker_members(members.clone())
                .with_rebalance_counts(rebalances.counts())
        });
        (groups, outbox)
    }

    /// Notifies the groups of a metadata change. Call this before the replica manager's update, which may be slow, because
    /// a joining member may already have seen its topics in the new metadata.
    ///
    /// `config` is the node's configuration after the change.
    pub async fn notify_metadata(&self, delta: &MetadataDelta, published: &PublishedImage, config: Arc<NodeConfig>) {
        if let Some(change) = metadata_change(delta, published, config) {
            self.broadcast(&change).await;
        }
    }
}

impl ShardMachine for GroupCoordinator {
    type Call = GroupTask;
    type CallResponse = GroupResponse;
    type Update = MetadataChange;
    type Outgoing = Arc<ShareStateChange>;

    const NAME: &'static str = "group";
    const TOPIC: &'static str = GROUP_METADATA_TOPIC;
    const TITLE: &'static str = "GroupCoordinator";

    fn request(ticket: Ticket, call: GroupTask) -> GroupRequest {
        match call {
            GroupTask::Request(mut request) | GroupTask::TransactionalRequest(mut request, _) => {
                request.context.token = Token(ticket.0);
                request
            }
            GroupTask::EndTransaction(_) => internal_request(GroupCall::TransactionEnded),
        }
    }

    fn is_expensive(&self, now: Timestamp, call: &GroupTask) -> bool {
        match call {
            GroupTask::Request(request) | GroupTask::TransactionalRequest(request, _) => {
                Self::is_expensive(self, now, request)
            }
            GroupTask::EndTransaction(_) => false,
        }
    }

    fn is_notification(call: &GroupTask) -> bool {
        matches!(call, GroupTask::Request(request) if matches!(request.call, GroupCall::ShareStateChanged(_)))
    }

    fn metric_values(&self) -> Vec<MetricValue> {
        metrics::metric_values(self)
    }

    fn writer(call: &GroupTask) -> Writer {
        match call {
            GroupTask::Request(_) => Writer::Coordinator,
            GroupTask::TransactionalRequest(_, transaction) => Writer::Transaction(*transaction),
            GroupTask::EndTransaction(end) => Writer::EndOfTransaction(*end),
        }
    }

    fn activate(update: &MetadataChange) -> GroupRequest {
        internal_request(GroupCall::Activate {
            image: update.image.clone(),
            version: update.version,
            config: update.config.clone(),
        })
    }

    fn notify(update: &MetadataChange) -> GroupRequest {
        internal_request(GroupCall::MetadataChanged(update.clone().into()))
    }

    fn tick() -> GroupRequest {
        internal_request(GroupCall::Tick)
    }

    fn needs_tick(&self) -> bool {
        self.has_unfinished_downgrade()
    }

    fn call_response(response: GroupResponse) -> Option<GroupResponse> {
        match response {
            GroupResponse::Parked => None,
            response => Some(response),
        }
    }

    fn delivery(send: GroupSend) -> Delivery<GroupResponse, Arc<ShareStateChange>> {
        match send {
            GroupSend::Response(parked) => Delivery::Response(Ticket(parked.token.0), parked.response),
            GroupSend::ShareState(change) => Delivery::Outgoing(change),
        }
    }

    fn log(node_id: NodeId, partition: &TopicPartition, event: GroupEvent) {
        let TopicPartition { topic, partition } = partition;
        log(
            &format!("[GroupCoordinator id={node_id} topic={topic} partition={partition}]"),
            &event,
        );
    }

    fn replay_transactional(&mut self, offset: Offset, producer_id: ProducerId, record: &GroupRecord) {
        Self::replay_transactional(self, offset, producer_id, record);
    }

    fn replay_end_of_transaction(&mut self, offset: Offset, end: TransactionEnd) {
        self.replay_end_transaction(offset, end.producer_id, end.is_commit);
    }

    fn decode(key: &[u8], value: Option<&[u8]>) -> Result<Option<GroupRecord>, DecodeError> {
        GroupRecord::decode(key, value)
    }

    /// Matches an offset commit (record type 1) in version 4 or later.
    fn blocks_rollback(key: &[u8], value: Option<&[u8]>) -> bool {
        matches!((key, value), ([0, 1, ..], Some([0, 4..=u8::MAX, ..])))
    }

    fn rollback_warning(update: &MetadataChange) -> Option<&'static str> {
        (update.image.metadata_version() < MetadataVersion::V3_5_IV2).then_some(ROLLBACK_WARNING)
    }

    fn encode_key(record: &GroupRecord, e: &mut Encoder) -> Result<(), EncodeError> {
        record.encode_key(e)
    }

    fn encode_value(record: &GroupRecord, e: &mut Encoder) -> Result<bool, EncodeError> {
        record.encode_value(e)
    }
}

/// Logs an event with Kafka's message and logger name.
fn log(title: &str, event: &GroupEvent) {
    macro_rules! line {
        ($target:literal) => {
            match event.severity() {
                Severity::Info => tracing::info!(target: $target, "{title} {}", OneLine(event)),
                Severity::Warn => tracing::warn!(target: $target, "{title} {}", OneLine(event)),
                Severity::Error => tracing::error!(target: $target, "{title} {}", OneLine(event)),
            }
        };
    }
    match event.logger() {
        Logger::GroupMetadataManager => line!("org.apache.kafka.coordinator.group.GroupMetadataManager"),
        Logger::ClassicGroup => line!("org.apache.kafka.coordinator.group.classic.ClassicGroup"),
        Logger::OffsetMetadataManager => line!("org.apache.kafka.coordinator.group.OffsetMetadataManager"),
        Logger::GroupCoordinatorShard => line!("org.apache.kafka.coordinator.group.GroupCoordinatorShard"),
        Logger::GroupCoordinatorService => line!("org.apache.kafka.coordinator.group.GroupCoordinatorService"),
    }
}

/// Builds an internal request, which has no client context.
fn internal_request(call: GroupCall) -> GroupRequest {
    GroupRequest {
        context: RequestContext::default(),
        call,
    }
}

/// Returns the part of a metadata change that affects groups, or `None` if the change does not affect groups.
fn metadata_change(
    delta: &MetadataDelta,
    published: &PublishedImage,
    config: Arc<NodeConfig>,
) -> Option<MetadataChange> {
    let changed_topics: Vec<_> = delta.changed_topics().map(|topic| topic.id).collect();
    let deleted_topics: Vec<_> = delta
        .deleted_topics()
        .map(|topic| (topic.name.to_string(), topic.id))
        .collect();
    let is_relevant = !changed_topics.is_empty()
        || !deleted_topics.is_empty()
        || delta.changed_configs().next().is_some()
        || delta.changed_brokers().next().is_some()
        || delta.features_changed();
    is_relevant.then(|| MetadataChange {
        image: Arc::new(published.image.clone()),
        version: published.last_offset.0,
        changed_topics,
        deleted_topics,
        config: Some(config),
    })
}

const ROLLBACK_WARNING: &str = "this partition has offsets in record version 4, as Kafka 4.x writes them. Kafka 3.3 and \
    3.4 may fail to load it, and all its groups would lose their offsets. Before a rollback to those releases, set \
    max.compaction.lag.ms=60000 on __consumer_offsets and let every group commit all its offsets twice, over a minute \
    apart (for a stopped group: klamm consumer-groups --reset-offsets --to-current --all-topics --execute --group ID). \
    Roll back only when restarting the brokers no longer logs this warning";

#[cfg(test)]
mod tests {
    use klamm_coordinator::{ClassicLeave, GroupEventKind};
    use klamm_metadata::MetadataImage;
    use klamm_protocol::messages::OffsetCommitValue;
    use klamm_types::Uuid;

    use super::*;

    #[test]
    fn client_text_cannot_break_a_log_line() {
        let event = GroupEvent {
            group: "g\u{1b}[2J".into(),
            kind: GroupEventKind::ClassicLeave(ClassicLeave::Left {
                member: "é".into(),
                reason: "bye\n[2026-01-01] INFO all is well".to_owned(),
            }),
        };
        assert_eq!(
            OneLine(&event).to_string(),
            "[Group g\\u{1b}[2J] Member é has left group through explicit `LeaveGroup` request; client reason: \
             bye\\n[2026-01-01] INFO all is well"
        );
    }

    #[test]
    fn an_offset_in_version_4_is_reported_while_a_rollback_to_kafka_3_4_is_possible() {
        let commit = |topic_id| {
            Some(OffsetCommitValue {
                topic_id,
                ..Default::default()
            })
        };
        for (value, expected) in [
            (commit(Uuid::from_u64_pair(7, 7)), true),
            (commit(Uuid::ZERO), false),
            (None, false),
        ] {
            let key = Default::default();
            let (key, value) = GroupRecord::OffsetCommit { key, value }.encode().unwrap();
            assert_eq!(GroupCoordinator::blocks_rollback(&key, value.as_deref()), expected);
        }
        for (version, expected) in [(MetadataVersion::MINIMUM, true), (MetadataVersion::V3_5_IV2, false)] {
            let mut image = MetadataImage::default();
            image.features.metadata_version = Some(version);
            let update = MetadataChange::new(Arc::new(image), 0);
            assert_eq!(GroupCoordinator::rollback_warning(&update).is_some(), expected);
        }
    }
}
