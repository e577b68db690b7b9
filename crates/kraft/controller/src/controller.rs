//! The controller's state machine.
//!
//! Its state is a metadata image that includes uncommitted records. Images are persistent data structures, so the state
//! before each run of uncommitted records is cheap to keep. A rollback restores such a state and replays the records of
//! that run that remain. Broker sessions are kept separately and are not in the metadata log.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use klamm_config::{NodeConfig, SelfHealingConfig, TopicPolicy, keys};
use klamm_machine::{Machine, Outcome};
use klamm_metadata::{MetadataDelta, MetadataImage, MetadataVersion, ReplayError};
use klamm_protocol::MetadataRecord;
use klamm_sasl::TokenKey;
use klamm_types::{NodeId, Offset, Timestamp};

use crate::absences::Absences;
use crate::deadline::Timers;
use crate::delegation_tokens::DelegationTokens;
use crate::log_reports::LogReports;
use crate::lost_replica_candidates::LostReplicaCandidates;
use crate::mutation_quotas::{MutationQuota, MutationQuotas};
use crate::sessions::BrokerSessions;
use crate::{ConfigSchema, ControllerCall, ControllerEvent, ControllerRequest, ControllerResponse, RequestContext};

pub(crate) type Decision = Outcome<MetadataRecord, ControllerResponse, (), ControllerEvent>;

/// The state machine that decides metadata changes. Only the active controller handles requests; standbys replay
/// records.
#[derive(Clone)]
pub struct Controller {
    pub(crate) config: ControllerConfig,
    state: ReplayedState,
    /// The undo history for uncommitted records, oldest first.
    history: VecDeque<UndoSegment>,
    pub(crate) sessions: BrokerSessions,
    fault: Option<(Offset, ReplayError)>,
    pub(crate) timers: Timers,
    mutation_quotas: MutationQuotas,
    tokens: DelegationTokens,
    lost_replica_candidates: LostReplicaCandidates,
    pub(crate) log_reports: LogReports,
    pub(crate) absences: Absences,
}

/// The state that results from replaying the records. Clones share all data.
#[derive(Clone)]
struct ReplayedState {
    image: MetadataImage,
    /// The start offset of the open metadata transaction, and the image that an abort restores.
    transaction: Option<(Offset, MetadataImage)>,
    /// The offset of each broker's registration record, used to determine when the broker has caught up with it.
    registration_offsets: Arc<BTreeMap<NodeId, Offset>>,
}

/// A run of uncommitted records, and the controller's state before the first record of the run.
///
/// Saving one state per record would retain kilobytes of old map nodes for each record, and a single decision can have many
/// records: fencing or unfencing a broker changes all its partitions.
#[derive(Clone)]
struct UndoSegment {
    before: ReplayedState,
    records: Vec<(Offset, MetadataRecord)>,
}

/// The controller's settings from the node configuration.
#[derive(Clone)]
pub struct ControllerConfig {
    pub node_id: NodeId,
    pub cluster_id: String,
    /// `broker.session.timeout.ms`
    pub session_timeout_ms: i64,
    /// `klamm.self.healing.*`
    pub self_healing: SelfHealingConfig,
    /// `metadata.max.idle.interval.ms`; 0 writes no records to an idle log.
    pub idle_interval_ms: i64,
    /// `leader.imbalance.check.interval.seconds`, in milliseconds; 0 if `auto.leader.rebalance.enable` is off.
    pub rebalance_interval_ms: i64,
    /// `unclean.leader.election.interval.ms`
    pub unclean_election_interval_ms: i64,
    /// `klamm.unclean.recovery.timeout.ms`
    pub unclean_recovery_timeout_ms: i64,
    /// `num.partitions`
    pub default_partitions: i32,
    /// `default.replication.factor`
    pub default_replication_factor: i16,
    /// `delete.topic.enable`
    pub delete_topic_enable: bool,
    /// `controller.quota.window.num`
    pub quota_windows: i32,
    /// `controller.quota.window.size.seconds`
    pub quota_window_seconds: i32,
    /// `delegation.token.secret.key`, or `None` if delegation tokens are disabled.
    pub token_key: Option<TokenKey>,
    /// `delegation.token.max.lifetime.ms`
    pub token_lifetime_ms_max: i64,
    /// `delegation.token.expiry.time.ms`
    pub token_renewal_ms_max: i64,
    /// `delegation.token.expiry.check.interval.ms`
    pub token_check_interval_ms: i64,
    /// `klamm.topic.policy.*`
    pub topic_policy: TopicPolicy,
    pub schema: ConfigSchema,
}

impl ControllerConfig {
    pub fn new(node: Arc<NodeConfig>, cluster_id: &str) -> Self {
        let rebalances = node.get(keys::AUTO_LEADER_REBALANCE_ENABLE);
        let rebalance_seconds = node.get(keys::LEADER_IMBALANCE_CHECK_INTERVAL_SECONDS);
        Self {
            node_id: node.node_id(),
            cluster_id: cluster_id.to_owned(),
            session_timeout_ms: node.get(keys::BROKER_SESSION_TIMEOUT_MS).into(),
            self_healing: SelfHealingConfig::new(&node),
            idle_interval_ms: node.get(keys::METADATA_MAX_IDLE_INTERVAL_MS).into(),
            rebalance_interval_ms: if rebalances {
                rebalance_seconds.saturating_mul(1000)
            } else {
                0
            },
            unclean_election_interval_ms: node.get(keys::UNCLEAN_LEADER_ELECTION_INTERVAL_MS),
            unclean_recovery_timeout_ms: node.get(keys::KLAMM_UNCLEAN_RECOVERY_TIMEOUT_MS).into(),
            default_partitions: node.get(keys::NUM_PARTITIONS),
            default_replication_factor: i16::try_from(node.get(keys::DEFAULT_REPLICATION_FACTOR)).unwrap_or(i16::MAX),
            delete_topic_enable: node.get(keys::DELETE_TOPIC_ENABLE),
            quota_windows: node.get(keys::CONTROLLER_QUOTA_WINDOW_NUM),
            quota_window_seconds: node.get(keys::CONTROLLER_QUOTA_WINDOW_SIZE_SECONDS),
            token_key: TokenKey::new(node.get(keys::DELEGATION_TOKEN_SECRET_KEY)),
            token_lifetime_ms_max: node.get(keys::DELEGATION_TOKEN_MAX_LIFETIME_MS),
            token_renewal_ms_max: node.get(keys::DELEGATION_TOKEN_EXPIRY_TIME_MS),
            token_check_interval_ms: node.get(keys::DELEGATION_TOKEN_EXPIRY_CHECK_INTERVAL_MS),
            // A `NodeConfig` cannot be built with an invalid policy, so the default never applies.
            topic_policy: TopicPolicy::new(&node).unwrap_or_default(),
            schema: ConfigSchema::new(node),
        }
    }
}

impl Controller {
    /// Creates a controller that starts from `image`, which is either empty or loaded from a snapshot.
    pub fn new(config: ControllerConfig, image: MetadataImage) -> Self {
        let registered = image.cluster.brokers.keys().map(|id| (*id, Offset::ZERO));
        Self {
            lost_replica_candidates: LostReplicaCandidates::new(&image),
            log_reports: LogReports::default(),
            absences: Absences::new(config.session_timeout_ms, &image),
            tokens: DelegationTokens::new(&config, &image),
            sessions: BrokerSessions::new(&config),
            state: ReplayedState {
                registration_offsets: Arc::new(registered.collect()),
                transaction: None,
                image,
            },
            history: VecDeque::new(),
            fault: None,
            timers: Timers::default(),
            mutation_quotas: MutationQuotas::new(config.quota_windows, config.quota_window_seconds),
            config,
        }
    }

    /// Returns the controller's metadata image, including uncommitted changes.
    pub fn image(&self) -> &MetadataImage {
        &self.state.image
    }

    /// Returns the offset and error of a record that failed to replay. Unless the record is rolled back, the node must
    /// stop, because its state no longer matches the log.
    pub fn fault(&self) -> Option<&(Offset, ReplayError)> {
        self.fault.as_ref()
    }

    /// Returns the start offset of the open metadata transaction, if any.
    pub fn transaction_start(&self) -> Option<Offset> {
        self.state.transaction.as_ref().map(|(offset, _)| *offset)
    }

    /// Returns the number of leaderless partitions that have a lost replica as a leader candidate.
    pub fn lost_replica_candidates_count(&self) -> usize {
        self.lost_replica_candidates.len()
    }

    /// Returns the number of elections that wait for the logs of their replicas.
    pub fn delayed_elections_count(&self) -> usize {
        self.log_reports.waiting_since().len()
    }

    /// Returns the time by which all delayed elections will have taken place, or `None` if there are none.
    pub fn delayed_elections_deadline(&self) -> Option<Timestamp> {
        self.log_reports.last_timeout_at()
    }

    /// Returns the registration of a disconnected broker that is fenced early only after [`crate::Connectivity::Exited`].
    pub fn broker_without_consent(&self, id: NodeId) -> Option<&klamm_metadata::BrokerRegistration> {
        let broker = self.image().cluster.broker(id)?;
        (!broker.is_fenced && !self.sessions.arbiter.allows_early_failover(id)).then_some(broker)
    }

    /// Returns whether the broker has sent a heartbeat since this controller became active.
    pub fn has_heartbeat_from(&self, id: NodeId) -> bool {
        let broker = self.image().cluster.broker(id);
        broker.is_some_and(|broker| self.sessions.has_sent_heartbeat(id, broker.epoch))
    }

    /// Tells a standby the append time of the records that it replays next.
    pub fn set_append_time(&mut self, time: Timestamp) {
        self.absences.tick(time);
    }

    /// Clears all sessions and timers after this node loses the quorum leadership.
    pub fn resign(&mut self) {
        self.sessions.clear();
        self.log_reports = LogReports::default();
        self.timers = Timers::default();
    }

    /// Returns the image without the changes of an open metadata transaction.
    pub(crate) fn image_before_transaction(&self) -> &MetadataImage {
        let transaction = self.state.transaction.as_ref();
        transaction.map_or(&self.state.image, |(_, image)| image)
    }

    pub(crate) fn version(&self) -> MetadataVersion {
        self.image().metadata_version()
    }

    pub(crate) fn registration_offset(&self, broker: NodeId) -> Option<Offset> {
        self.state.registration_offsets.get(&broker).copied()
    }

    /// Updates the state that is not in the metadata log: sessions and timers.
    fn update_soft_state(&mut self, now: Timestamp, request: &ControllerRequest) {
        self.absences.tick(now);
        let is_log_committed = self.history.is_empty();
        self.sessions
            .arbiter
            .observe(now, is_log_committed, &self.state.image.cluster);
        match &request.call {
            ControllerCall::BrokerHeartbeat(heartbeat) => {
                self.log_reports.on_heartbeat(heartbeat, &self.state.image);
                self.sessions.touch(now, heartbeat, &self.state.image.cluster)
            }
            ControllerCall::Activate(_) => {
                self.sessions.start(now, &self.state.image.cluster);
                self.timers = Timers::start(now, &self.config);
                if self.config.unclean_recovery_timeout_ms > 0 {
                    self.log_reports = LogReports::start(now, &self.state.image);
                }
            }
            ControllerCall::ConnectivityChange(change) => {
                self.sessions
                    .on_connectivity_change(now, *change, &self.state.image.cluster)
            }
            _ => {}
        }
    }

    /// Dispatches a request to its handler.
    fn decide_call(&mut self, now: Timestamp, context: &RequestContext, call: ControllerCall) -> Decision {
        match call {
            ControllerCall::RegisterBroker(request) => self.register_broker(now, context, request),
            ControllerCall::BrokerHeartbeat(request) => self.broker_heartbeat(now, context, request),
            ControllerCall::UnregisterBroker(request) => self.unregister_broker(request),
            ControllerCall::UnregisterController(request) => self.unregister_controller(request),
            ControllerCall::RegisterController(request) => self.register_controller(request),
            ControllerCall::CreateTopics(request) => {
                let create = |this: &Self, quota: &mut _| this.create_topics(context, request, quota);
                self.within_quota(now, context, CREATE_TOPICS_STRICT_SINCE, create)
            }
            ControllerCall::DeleteTopics(request) => {
                let delete = |this: &Self, quota: &mut _| this.delete_topics(context, request, quota);
                self.within_quota(now, context, DELETE_TOPICS_STRICT_SINCE, delete)
            }
            ControllerCall::CreatePartitions(request) => {
                let create = |this: &Self, quota: &mut _| this.create_partitions(context, request, quota);
                self.within_quota(now, context, CREATE_PARTITIONS_STRICT_SINCE, create)
            }
            ControllerCall::AlterConfigs(request) => self.alter_configs(context, request),
            ControllerCall::IncrementalAlterConfigs(request) => self.incremental_alter_configs(context, request),
            ControllerCall::AlterPartition(request) => self.alter_partition(context, request),
            ControllerCall::AlterPartitionReassignments(request) => self.alter_partition_reassignments(request),
            ControllerCall::ListPartitionReassignments(request) => self.list_partition_reassignments(request),
            ControllerCall::ElectLeaders(request) => self.elect_leaders(now, context, request),
            ControllerCall::AllocateProducerIds(request) => self.allocate_producer_ids(request),
            ControllerCall::UpdateFeatures(request) => self.update_features(context, request),
            ControllerCall::AssignReplicasToDirs(request) => self.assign_replicas_to_dirs(now, request),
            ControllerCall::CreateAcls(request) => self.create_acls(context, request),
            ControllerCall::DeleteAcls(request) => self.delete_acls(request),
            ControllerCall::AlterClientQuotas(request) => self.alter_client_quotas(context, request),
            ControllerCall::AlterUserScramCredentials(request) => self.alter_user_scram_credentials(request),
            ControllerCall::CreateDelegationToken(request) => self.tokens.create(self.image(), context, request),
            ControllerCall::RenewDelegationToken(request) => self.tokens.renew(self.image(), context, &request),
            ControllerCall::ExpireDelegationToken(request) => self.tokens.expire(self.image(), context, &request),
            ControllerCall::Activate(activation) => self.activate(activation),
            ControllerCall::Deadline => self.run_due_task(now, context.wall_time),
            ControllerCall::ConnectivityChange(_) => Outcome::reply(ControllerResponse::ConnectivityChange),
        }
    }

    /// Runs a handler that creates or deletes partitions under the client's controller mutation quota.
    fn within_quota(
        &mut self,
        now: Timestamp,
        context: &RequestContext,
        strict_from: i16,
        decide: impl FnOnce(&Self, &mut MutationQuota) -> Decision,
    ) -> Decision {
        let quotas = &self.state.image.client_quotas;
        let mut quota = self.mutation_quotas.for_request(now, context, quotas, strict_from);
        let decision = decide(self, &mut quota);
        self.mutation_quotas.store(quota);
        decision
    }
}

/// The first request versions in which the controller rejects, rather than only throttles, a client that has exceeded its
/// mutation quota (KIP-599).
const CREATE_TOPICS_STRICT_SINCE: i16 = 6;
const DELETE_TOPICS_STRICT_SINCE: i16 = 5;
const CREATE_PARTITIONS_STRICT_SINCE: i16 = 3;
/// The maximum number of records per saved state in the undo history.
const UNDO_SEGMENT_RECORDS_MAX: usize = 1_000;

impl Machine for Controller {
    type Request = ControllerRequest;
    type Response = ControllerResponse;
    type Record = MetadataRecord;
    type Send = ();
    type Event = ControllerEvent;

    fn decide(&mut self, now: Timestamp, request: ControllerRequest) -> Decision {
        self.update_soft_state(now, &request);
        self.decide_call(now, &request.context, request.call)
    }

    fn replay(&mut self, offset: Offset, record: &MetadataRecord) {
        let is_full = |segment: &UndoSegment| segment.records.len() >= UNDO_SEGMENT_RECORDS_MAX;
        if self.history.back().is_none_or(is_full) {
            self.history.push_back(UndoSegment {
                before: self.state.clone(),
                records: Vec::new(),
            });
        }
        if let Some(segment) = self.history.back_mut() {
            segment.records.push((offset, record.clone()));
        }
        match self.state.replay(offset, record) {
            Ok(()) => {
                self.sessions.replay(record);
                self.tokens.replay(record);
                self.lost_replica_candidates.replay(record, &self.state.image);
                self.log_reports.replay(record, &self.state.image);
                self.absences.replay(record, &self.state.image);
            }
            Err(error) => drop(self.fault.get_or_insert((offset, error))),
        }
    }

    fn next_deadline(&self) -> Option<Timestamp> {
        let expiry = self.sessions.next_expiry(&self.image().cluster);
        let deadlines = [expiry, self.timers.next(), self.log_reports.next_review()];
        deadlines.into_iter().flatten().min()
    }

    fn commit(&mut self, up_to: Offset) {
        let is_committed = |segment: &UndoSegment| segment.records.last().is_none_or(|(offset, _)| *offset < up_to);
        while self.history.front().is_some_and(is_committed) {
            self.history.pop_front();
        }
        if self.history.is_empty() && self.state.transaction.is_none() {
            self.tokens.prune(&self.state.image);
        }
    }

    fn roll_back_to(&mut self, offset: Offset) {
        while let Some(segment) = self.history.back_mut()
            && segment
                .records
                .last()
                .is_none_or(|(record_offset, _)| *record_offset >= offset)
        {
            self.state = segment.before.clone();
            segment.records.retain(|(record_offset, _)| *record_offset < offset);
            for (record_offset, record) in &segment.records {
                // Ignore errors: a record that failed to replay the first time fails again and leaves the state unchanged.
                let _ = self.state.replay(*record_offset, record);
            }
            if segment.records.is_empty() {
                self.history.pop_back();
            }
        }
        self.lost_replica_candidates = LostReplicaCandidates::new(&self.state.image);
        self.log_reports.rebuild(&self.state.image);
        self.absences.update(&self.state.image);
        self.fault.take_if(|(fault_offset, _)| *fault_offset >= offset);
    }
}

impl ReplayedState {
    fn replay(&mut self, offset: Offset, record: &MetadataRecord) -> Result<(), ReplayError> {
        match (record, &mut self.transaction) {
            (MetadataRecord::BeginTransaction(_), Some(_)) => return Err(ReplayError::NestedTransaction),
            (MetadataRecord::BeginTransaction(_), None) => self.transaction = Some((offset, self.image.clone())),
            (MetadataRecord::EndTransaction(_), open) => drop(open.take().ok_or(ReplayError::NoTransaction)?),
            (MetadataRecord::AbortTransaction(_), open) => {
                self.image = open.take().ok_or(ReplayError::NoTransaction)?.1;
            }
            _ => {
                let mut delta = MetadataDelta::new(std::mem::take(&mut self.image));
                let replayed = delta.replay(record);
                self.image = delta.into_image();
                replayed?;
            }
        }
        match record {
            MetadataRecord::RegisterBroker(record) => {
                let offsets = Arc::make_mut(&mut self.registration_offsets);
                offsets.insert(NodeId(record.broker_id), offset);
            }
            MetadataRecord::UnregisterBroker(record) => {
                let offsets = Arc::make_mut(&mut self.registration_offsets);
                offsets.remove(&NodeId(record.broker_id));
            }
            _ => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use klamm_config::Properties;
    use klamm_protocol::messages::no_op_record::NoOpRecord;

    use super::*;

    #[test]
    fn the_undo_history_saves_one_state_per_segment_of_records() {
        let text = b"process.roles=controller\nnode.id=1\nlisteners=CONTROLLER://:9093\n\
                     controller.listener.names=CONTROLLER\ncontroller.quorum.bootstrap.servers=localhost:9093\n";
        let node = NodeConfig::from_properties(&Properties::parse(text).unwrap(), &[]).unwrap();
        let config = ControllerConfig::new(Arc::new(node), "cluster");
        let mut controller = Controller::new(config, MetadataImage::default());
        let record = MetadataRecord::NoOp(NoOpRecord::default());
        for offset in 0..100_000 {
            controller.replay(Offset(offset), &record);
        }
        assert_eq!(controller.history.len(), 100_000 / UNDO_SEGMENT_RECORDS_MAX);
    }
}
