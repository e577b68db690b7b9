//! Replica assignments for CreateTopics, CreatePartitions and AlterPartitionReassignments.
//!
//! A manual assignment is validated, and any other is computed by `placement`. A new partition has an active replica.

use std::collections::{BTreeMap, BTreeSet};

use klamm_metadata::{LeaderRecoveryState, MetadataImage, PartitionRegistration, TopicImage, UsuallyEmptyNodeList};
use klamm_protocol::MetadataRecord;
use klamm_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use klamm_protocol::messages::create_topics_request::CreatableTopic;
use klamm_types::{ErrorCode, LeaderEpoch, NodeId, PartitionEpoch, PartitionId, Uuid};

use crate::placement::{place, usable_brokers};
use crate::random::Random;
use crate::sessions::BrokerSessions;
use crate::{ApiError, Controller, ControllerConfig};

/// Assigns replicas to the brokers that are registered at the time of one decision.
pub(crate) struct ReplicaAssigner<'a> {
    config: &'a ControllerConfig,
    image: &'a MetadataImage,
    sessions: &'a BrokerSessions,
}

/// Replicas of each new partition, in the order of partition ids.
type Assignments = Vec<Vec<NodeId>>;

impl<'a> ReplicaAssigner<'a> {
    pub(crate) fn new(controller: &'a Controller) -> Self {
        Self {
            config: &controller.config,
            image: controller.image(),
            sessions: &controller.sessions,
        }
    }

    pub(crate) fn assign_topic(&self, random: &mut Random, topic: &CreatableTopic) -> Result<Assignments, ApiError> {
        if !topic.assignments.is_empty() {
            return self.manual_assignments(topic);
        }
        if topic.replication_factor < -1 || topic.replication_factor == 0 {
            return Err(ApiError::new(
                ErrorCode::INVALID_REPLICATION_FACTOR,
                "Replication factor must be larger than 0, or -1 to use the default value.",
            ));
        }
        let count = match topic.num_partitions {
            -1 => self.config.default_partitions,
            count => count,
        };
        let count = usize::try_from(count).ok().filter(|count| *count > 0).ok_or_else(|| {
            ApiError::new(
                ErrorCode::INVALID_PARTITIONS,
                "Number of partitions was set to an invalid non-positive value.",
            )
        })?;
        let factor = match topic.replication_factor {
            -1 => self.config.default_replication_factor,
            factor => factor,
        };
        let invalid = |reason: String| unable_to_replicate(factor, &reason);
        let assignments = self.place_replicas(random, count, factor).map_err(invalid)?;
        self.check_placement(&assignments, factor)?;
        Ok(assignments)
    }

    pub(crate) fn assign_additional_partitions(
        &self,
        random: &mut Random,
        requested: &CreatePartitionsTopic,
        topic: &TopicImage,
        current_count: i32,
        additional: usize,
    ) -> Result<Assignments, ApiError> {
        let first = topic.partitions.values().next();
        // During a reassignment, a partition lists both its old and its new replicas. Kafka gives new partitions that many
        // replicas for good, so that count is accepted in a manual assignment.
        let listed = first.map_or(0, |partition| partition.replicas.len());
        let factor = listed.saturating_sub(first.map_or(0, |partition| partition.removing_replicas.len()));
        if let Some(manual) = &requested.assignments {
            let mut assignments = Vec::with_capacity(manual.len());
            for (id, assignment) in (current_count..).zip(manual) {
                let replicas: Vec<NodeId> = assignment.broker_ids.iter().copied().map(NodeId).collect();
                let expected = if replicas.len() == listed { listed } else { factor };
                self.check_manual_assignment(&replicas, Some(expected))?;
                self.check_any_replica_active(&replicas, id)?;
                assignments.push(replicas);
            }
            return Ok(assignments);
        }
        let invalid = |message: String| ApiError::new(ErrorCode::INVALID_REPLICATION_FACTOR, message);
        let factor = i16::try_from(factor).map_err(|_| ApiError::code_only(ErrorCode::UNKNOWN_SERVER_ERROR))?;
        let assignments = self.place_replicas(random, additional, factor).map_err(invalid)?;
        self.check_placement(&assignments, factor)?;
        Ok(assignments)
    }

    /// Returns the record for a new partition, with all active replicas in the ISR. The leader is the first active replica,
    /// but brokers that are unreachable or have stale metadata come last.
    pub(crate) fn new_partition(&self, topic_id: Uuid, id: PartitionId, replicas: &[NodeId]) -> MetadataRecord {
        let image = self.image;
        let isr = self.active_replicas(replicas);
        let stale_brokers = self.sessions.stale_brokers();
        let unreachable = self.sessions.avoided_brokers();
        let leader = isr
            .iter()
            .min_by_key(|replica| (stale_brokers.contains(*replica), unreachable.contains(*replica)));
        let directories = replicas.iter().map(|replica| image.cluster.default_directory(*replica));
        let partition = PartitionRegistration {
            leader: leader.copied().unwrap_or(NodeId::NONE),
            replicas: replicas.into(),
            directories: directories.collect(),
            isr: isr.into_iter().collect(),
            removing_replicas: UsuallyEmptyNodeList::default(),
            adding_replicas: UsuallyEmptyNodeList::default(),
            elr: UsuallyEmptyNodeList::default(),
            last_known_elr: UsuallyEmptyNodeList::default(),
            clean_epochs: klamm_metadata::CleanEpochs::default(),
            leader_epoch: LeaderEpoch(0),
            partition_epoch: PartitionEpoch(0),
            leader_recovery_state: LeaderRecoveryState::Recovered,
        };
        MetadataRecord::Partition(partition.to_record(topic_id, id, image.metadata_version()))
    }

    pub(crate) fn check_manual_assignment(&self, replicas: &[NodeId], factor: Option<usize>) -> Result<(), ApiError> {
        let invalid = |problem: String| {
            let message = format!("The manual partition assignment includes {problem}");
            Err(ApiError::new(ErrorCode::INVALID_REPLICA_ASSIGNMENT, message))
        };
        if replicas.is_empty() {
            return invalid("an empty replica list.".to_owned());
        }
        let mut sorted = replicas.to_vec();
        sorted.sort_unstable();
        let mut seen = BTreeSet::new();
        for broker in sorted {
            let Some(registration) = self.image.cluster.broker(broker) else {
                return invalid(format!("broker {broker}, but no such broker is registered."));
            };
            if !registration.has_uncordoned_directory() {
                return invalid(format!("broker {broker}, but all its log directories are cordoned."));
            }
            if !seen.insert(broker) {
                return invalid(format!("the broker {broker} more than once."));
            }
        }
        match factor {
            Some(factor) if factor != replicas.len() => invalid(format!(
                "a partition with {} replica(s), but this is not consistent with previous partitions, which have \
                 {factor} replica(s).",
                replicas.len()
            )),
            _ => Ok(()),
        }
    }

    fn place_replicas(&self, random: &mut Random, count: usize, factor: i16) -> Result<Assignments, String> {
        let shutting_down = |broker: NodeId| self.sessions.shutdown_offset(broker).is_some();
        let mut brokers = usable_brokers(&self.image.cluster, shutting_down);
        for broker in &mut brokers {
            // Treat a broker that is not receiving metadata as fenced, because it would not learn that it leads the new
            // partition.
            broker.is_fenced |= self.sessions.stale_brokers().contains(&broker.id);
        }
        place(random, &brokers, count, factor)
    }

    fn manual_assignments(&self, topic: &CreatableTopic) -> Result<Assignments, ApiError> {
        let invalid_request = |message: &str| Err(ApiError::new(ErrorCode::INVALID_REQUEST, message));
        if topic.replication_factor != -1 {
            return invalid_request(
                "A manual partition assignment was specified, but replication factor was not set to -1.",
            );
        }
        if topic.num_partitions != -1 {
            return invalid_request(
                "A manual partition assignment was specified, but numPartitions was not set to -1.",
            );
        }
        let invalid = |message: String| ApiError::new(ErrorCode::INVALID_REPLICA_ASSIGNMENT, message);
        let mut assigned: BTreeMap<i32, Vec<NodeId>> = BTreeMap::new();
        let mut factor = None;
        for assignment in &topic.assignments {
            let index = assignment.partition_index;
            if assigned.contains_key(&index) {
                let message = format!("Found multiple manual partition assignments for partition {index}");
                return Err(invalid(message));
            }
            let replicas: Vec<NodeId> = assignment.broker_ids.iter().copied().map(NodeId).collect();
            self.check_manual_assignment(&replicas, factor)?;
            self.check_any_replica_active(&replicas, index)?;
            factor = Some(replicas.len());
            assigned.insert(index, replicas);
        }
        if !assigned.keys().copied().eq((0..).take(assigned.len())) {
            let message = "partitions should be a consecutive 0-based integer sequence";
            return Err(invalid(message.to_owned()));
        }
        Ok(assigned.into_values().collect())
    }

    fn check_any_replica_active(&self, replicas: &[NodeId], partition: i32) -> Result<(), ApiError> {
        if self.active_replicas(replicas).is_empty() {
            let message = format!(
                "All brokers specified in the manual partition assignment for partition {partition} are fenced or in \
                 controlled shutdown."
            );
            return Err(ApiError::new(ErrorCode::INVALID_REPLICA_ASSIGNMENT, message));
        }
        Ok(())
    }

    /// Returns the active replicas, which form the initial ISR.
    fn active_replicas(&self, replicas: &[NodeId]) -> Vec<NodeId> {
        let cluster = &self.image.cluster;
        let active = replicas.iter().filter(|replica| cluster.is_active(**replica));
        active.copied().collect()
    }

    fn check_placement(&self, assignments: &[Vec<NodeId>], factor: i16) -> Result<(), ApiError> {
        let mut partitions = assignments.iter();
        if partitions.any(|replicas| self.active_replicas(replicas).is_empty()) {
            let reason = "All brokers are currently fenced or in controlled shutdown.";
            return Err(unable_to_replicate(factor, reason));
        }
        Ok(())
    }
}

fn unable_to_replicate(factor: i16, reason: &str) -> ApiError {
    let message = format!("Unable to replicate the partition {factor} time(s): {reason}");
    ApiError::new(ErrorCode::INVALID_REPLICATION_FACTOR, message)
}
