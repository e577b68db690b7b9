//! Initializes a group's topology, and checks whether its topics are ready for task assignment.

use std::sync::Arc;

use klamm_protocol::messages::streams_group_heartbeat_request::StreamsGroupHeartbeatRequest;
use klamm_types::ErrorCode;

use super::decider::Decider;
use super::event::StreamsEvent;
use super::member::Member;
use super::state::GroupMetadata;
use super::status::{Status, StatusCode};
use super::topics::ConfiguredTopology;
use super::topology::{Topology, to_record};
use crate::group::modern::{ModernGroup, Rejection};

/// The result of resolving a topology against the current topics.
pub(super) struct Readiness {
    pub(super) configured: Arc<ConfiguredTopology>,
    pub(super) metadata_hash: i64,
    /// The topology epoch if all of the topology's topics are ready, and otherwise `None`.
    pub(super) validated_topology_epoch: Option<i32>,
}

impl Decider<'_> {
    /// Returns the group's topology. The first member to join sets the topology. Changing it afterwards is not supported
    /// yet.
    pub(super) fn update_topology(
        &mut self,
        request: &StreamsGroupHeartbeatRequest,
    ) -> Result<Arc<Topology>, Rejection> {
        let known = self.group.topology();
        let Some(sent) = &request.topology else {
            // A group has members but no topology only if the log has lost the topology record.
            let message = "The topology is null and the group topology is also null.".to_owned();
            return known
                .cloned()
                .ok_or_else(|| Rejection::new(ErrorCode::UNKNOWN_SERVER_ERROR, message));
        };
        let value = to_record(sent)?;
        let topology = Topology::from_record(&value);
        match known {
            // The member has an older topology than the group. The heartbeat response reports this to the member as a
            // status.
            Some(known) if known.epoch > topology.epoch => Ok(known.clone()),
            Some(known) if known.is_equivalent_to(&topology) => Ok(known.clone()),
            Some(_) => {
                let message = "Topology updates are not supported yet.".to_owned();
                Err(Rejection::new(ErrorCode::INVALID_REQUEST, message))
            }
            None => {
                self.log_event(StreamsEvent::TopologyInitialized {
                    member: request.member_id.as_str().into(),
                    epoch: topology.epoch,
                });
                self.emit(|records| records.topology(Some(value)));
                Ok(Arc::new(topology))
            }
        }
    }

    pub(super) fn stale_topology_status(&self, member: &Member) -> Option<Status> {
        let epoch = member.metadata.topology_epoch;
        let group_epoch = self.group.topology()?.epoch;
        (epoch < group_epoch).then(|| {
            let detail =
                format!("The member's topology epoch {epoch} is behind the group's topology epoch {group_epoch}.");
            Status::new(StatusCode::StaleTopology, detail)
        })
    }

    /// Resolves the topology again if a topic may have changed. The result is not cached yet, because the heartbeat may
    /// still be rejected.
    pub(super) fn resolve_topology(
        &mut self,
        topology: &Topology,
        member_id: &Arc<str>,
    ) -> Result<Readiness, Rejection> {
        let epochs = *self.group.epochs();
        let known = self.soft.configured.clone().filter(|_| self.group.topology().is_some());
        let mut metadata_hash = epochs.metadata_hash;
        if self.is_metadata_stale() || known.is_none() {
            metadata_hash = self.hash_topics(topology.required_topics.iter());
        }
        let configured = match known.filter(|_| metadata_hash == epochs.metadata_hash) {
            Some(known) => known,
            None => Arc::new(ConfiguredTopology::new(topology, self.decision.image)?),
        };
        if let Some(problem) = &configured.problem
            && self.soft.configured.as_ref() != Some(&configured)
        {
            let event = StreamsEvent::TopicConfigurationFailed {
                member: member_id.clone(),
                epoch: topology.epoch,
                detail: problem.detail.clone(),
            };
            self.log_event(event);
        }
        Ok(Readiness {
            validated_topology_epoch: configured.is_ready().then_some(topology.epoch),
            configured,
            metadata_hash,
        })
    }

    /// Bumps the group epoch if the group needs a new assignment. Returns the resulting group epoch.
    pub(super) fn update_group_epoch(
        &mut self,
        member: &Member,
        readiness: &Readiness,
        has_member_changed: bool,
    ) -> i32 {
        let epochs = *self.group.epochs();
        let before = self.group.metadata();
        let after = GroupMetadata {
            validated_topology_epoch: readiness.validated_topology_epoch.unwrap_or(-1),
            assignment_configs: self.streams_settings().assignment_configs(),
            ..before.clone()
        };
        if !has_member_changed && readiness.metadata_hash == epochs.metadata_hash && after == *before {
            return epochs.group_epoch;
        }
        let epoch = epochs.next_group_epoch();
        self.emit(|records| records.group_epoch(epoch, readiness.metadata_hash, &after));
        self.count_rebalance();
        self.log_event(StreamsEvent::EpochBumped {
            member: member.member_id.clone(),
            epoch,
            metadata_hash: readiness.metadata_hash,
            validated_topology_epoch: after.validated_topology_epoch,
        });
        epoch
    }

    /// Caches the resolved topology. Call it only once the heartbeat is accepted, so that the cache matches the records.
    pub(super) fn cache_configured_topology(&mut self, readiness: &Readiness, group_epoch: i32) {
        self.soft.configured = Some(readiness.configured.clone());
        self.mark_hash_current(group_epoch);
    }
}
