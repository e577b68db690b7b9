//! Computes a group's target assignment: after the initial rebalance delay, and at most once per group epoch and once
//! per assignment interval. Records are written only for members whose target changed.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::assignor::{MemberSpec, STICKY_ASSIGNOR, SubtopologySpec, assign, defer_cold_moves};
use super::decider::Decider;
use super::event::StreamsEvent;
use super::member::{CurrentAssignment, Member};
use super::reconcile::Reconciliation;
use super::status::{Status, StatusCode};
use super::tasks::Tasks;
use super::topics::ConfiguredTopology;
use crate::group::modern::{MemberTarget, ModernGroup, RecordBuilder, Rejection, StaticMembership, TargetStatus};
use crate::timers::TimerKey;
use klamm_types::ErrorCode;

impl Decider<'_> {
    /// Returns the assignment epoch and the member's target. Computes a new target assignment first if the group epoch
    /// is newer and no delay applies.
    pub(super) fn target(
        &mut self,
        group_epoch: i32,
        member: &Member,
        configured: &ConfiguredTopology,
        statuses: &mut Vec<Status>,
    ) -> MemberTarget<Arc<Tasks>> {
        let mut report_delay = |detail: &str| statuses.push(Status::new(StatusCode::AssignmentDelayed, detail));
        let mut epoch = self.group.epochs().assignment_epoch;
        if self.is_in_initial_delay() {
            report_delay("Assignment delayed due to the configured initial rebalance delay.");
            let assignment = Arc::default();
            return MemberTarget { epoch, assignment };
        }
        let assignment = match self.target_status(group_epoch) {
            TargetStatus::UpToDate => self.last_target(member),
            TargetStatus::Delayed => {
                // Kafka Streams stops processing while it has this status, so an adaptive delay is not reported.
                if !self.settings().assignment_interval.is_adaptive() {
                    report_delay("Assignment delayed due to the configured assignment interval.");
                }
                self.last_target(member)
            }
            TargetStatus::Due => {
                epoch = group_epoch;
                let mut targets = self.assign(group_epoch, Some(member), configured);
                targets.remove(&member.member_id).unwrap_or_default()
            }
        };
        MemberTarget { epoch, assignment }
    }

    /// Returns whether the initial rebalance delay is running. Starts the delay when the first member joins.
    fn is_in_initial_delay(&mut self) -> bool {
        let key = TimerKey::StreamsInitialRebalance {
            group: self.group_id.clone(),
        };
        let is_waiting = self.decision.timers.is_scheduled(&key);
        let delay_ms = self.streams_settings().initial_rebalance_delay_ms;
        if self.group.is_empty() && !is_waiting && delay_ms > 0 {
            let at = self.decision.now.plus_ms(i64::from(delay_ms));
            self.decision.timers.schedule(key, at, 0);
            return true;
        }
        is_waiting
    }

    /// Computes the first target assignment when the initial rebalance delay expires.
    pub(super) fn compute_initial_target(&mut self) {
        // There are no tasks to assign until a heartbeat has resolved the topology.
        let Some(configured) = self.soft.configured.clone() else {
            return;
        };
        let group_epoch = self.group.epochs().group_epoch;
        if !self.group.is_empty() && self.target_status(group_epoch) == TargetStatus::Due {
            self.assign(group_epoch, None, &configured);
        }
    }

    /// Returns a member's last target assignment. A static member inherits the target of the member that it replaced.
    fn last_target(&self, member: &Member) -> Arc<Tasks> {
        let predecessor = self.predecessor(member);
        let id = predecessor.map_or(&member.member_id, |predecessor| &predecessor.member_id);
        self.group.targets.get(id).cloned().unwrap_or_default()
    }

    /// Returns the member that currently holds this member's instance ID: either the static member being replaced or the
    /// member itself.
    fn predecessor(&self, member: &Member) -> Option<&Arc<Member>> {
        self.group.static_member(member.metadata.instance_id.as_ref()?)
    }

    /// Computes the target assignments of all members. `updated` takes the place of the stored version of that member, or
    /// of the static member that it replaces.
    fn assign(
        &mut self,
        group_epoch: i32,
        updated: Option<&Member>,
        configured: &ConfiguredTopology,
    ) -> BTreeMap<Arc<str>, Arc<Tasks>> {
        let group = self.group;
        let mut members: BTreeMap<&Arc<str>, &Member> =
            group.members().map(|member| (&member.member_id, &**member)).collect();
        if let Some(updated) = updated {
            if let Some(predecessor) = self.predecessor(updated) {
                members.remove(&predecessor.member_id);
            }
            members.insert(&updated.member_id, updated);
        }
        let targets = self.run_assignor(&members, configured);
        let mut assigned = BTreeMap::new();
        for (member, target) in members.into_values().zip(targets) {
            if self.find_last_target(member) != Some(&target) {
                self.emit(|records| records.target(&member.member_id, Some(&target)));
            }
            assigned.insert(member.member_id.clone(), Arc::new(target));
        }
        self.finish_target_assignment(group_epoch, STICKY_ASSIGNOR);
        let count = assigned.values().map(|target| target.warmup.len()).sum();
        if count > 0 {
            self.log_event(StreamsEvent::WarmingUp {
                epoch: group_epoch,
                count,
            });
        }
        assigned
    }

    fn find_last_target(&self, member: &Member) -> Option<&Tasks> {
        let predecessor = self.predecessor(member);
        let id = predecessor.map_or(&member.member_id, |predecessor| &predecessor.member_id);
        self.group.target(id)
    }

    fn run_assignor(&mut self, members: &BTreeMap<&Arc<str>, &Member>, configured: &ConfiguredTopology) -> Vec<Tasks> {
        let Some(subtopologies) = configured.subtopologies.as_ref().filter(|_| configured.is_ready()) else {
            return vec![Tasks::default(); members.len()];
        };
        let settings = self.streams_settings();
        let specs = members.values().map(|member| MemberSpec {
            process_id: &member.metadata.process_id,
            assigned: &member.current.assigned,
            revoking: &member.current.pending_revocation,
            target: self.find_last_target(member),
            task_offsets: self.soft.task_offsets.get(&member.member_id),
        });
        let subtopologies = subtopologies.iter().map(|(id, subtopology)| SubtopologySpec {
            id,
            task_count: subtopology.task_count,
            is_stateful: subtopology.is_stateful,
        });
        let specs: Vec<_> = specs.collect();
        let subtopologies: Vec<_> = subtopologies.collect();
        let mut targets = assign(&specs, &subtopologies, settings.standby_replicas);
        defer_cold_moves(
            &specs,
            &subtopologies,
            settings.warmups,
            settings.standby_replicas,
            &mut targets,
        );
        targets
    }

    /// Updates the progress of the member's warm-up tasks. Returns `true` if a warm-up task has caught up, so that the
    /// group needs a new assignment. Returns `false` if a new assignment is already due.
    pub(super) fn track_warmups(&mut self, member: &Member) -> bool {
        let settings = self.streams_settings();
        let warmups = &member.current.assigned.warmup;
        if !warmups.is_empty() {
            self.soft.task_offsets.entry(member.member_id.clone()).or_default();
        }
        let Some(offsets) = self.soft.task_offsets.get_mut(&member.member_id) else {
            return false;
        };
        offsets.track_warmups(warmups, self.decision.now, settings.task_offset_interval_ms);
        let epochs = self.group.epochs();
        let target = self.group.target(&member.member_id);
        target.is_some_and(|target| {
            let mut caught_up = offsets.caught_up_tasks(settings.warmups.lag_max);
            let is_waiting_for_warmups = !target.warmup.is_empty() && epochs.assignment_epoch >= epochs.group_epoch;
            is_waiting_for_warmups && caught_up.any(|task| target.warmup.contains(task))
        })
    }

    /// Moves the member one step towards its target assignment.
    pub(super) fn reconcile(
        &mut self,
        member: &Member,
        target: &MemberTarget<Arc<Tasks>>,
        owned: Option<&Tasks>,
    ) -> Result<CurrentAssignment, Rejection> {
        let target_epoch = target.epoch;
        let target = &*target.assignment;
        if member.is_reconciled_to(target_epoch) {
            return Ok(member.current.clone());
        }
        let step = Reconciliation {
            target_epoch,
            target,
            group: self.group,
            process_id: &member.metadata.process_id,
            owned,
        };
        let current = step.step(&member.current).map_err(|_| {
            let message =
                "The streams group member is in a unknown state. The member must abandon all its tasks and rejoin.";
            Rejection::new(ErrorCode::FENCED_MEMBER_EPOCH, message.to_owned())
        })?;
        if current != member.current {
            self.emit(|records| records.current(&member.member_id, Some(&current)));
            self.update_rebalance_timeout(member, &current);
        }
        Ok(current)
    }
}
