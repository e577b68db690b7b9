//! The operator actions and the corruption that a seed enables, in addition to crashes and network faults.

use klamm_io::sim::SimRandom;

use crate::swarm::{Faults, Member, Swarm};

/// The operator actions of one run.
#[derive(Clone, Copy, Debug, Default)]
pub struct Operations {
    /// Files are corrupted between a stop and the next start.
    pub damage: bool,
    /// `unclean.leader.election.enable` is on for all topics.
    pub unclean_elections: bool,
    pub reassignments: bool,
    /// A consumer fetches from followers (KIP-392).
    pub follower_fetching: bool,
    /// Controllers are removed from the voters and added again (KIP-853).
    pub voter_changes: bool,
    /// A share group is deleted or reset, and consumes again.
    pub share_resets: bool,
    /// The active controller balances the cluster, and an operator decommissions brokers.
    pub balancer: bool,
    /// An operator throttles the followers of most topics.
    pub throttles: bool,
    /// Most topics use tiered storage, on a bucket that fails.
    pub tiering: bool,
}

impl Operations {
    pub fn draw(random: &SimRandom, members: &[Member], has_dynamic_voters: bool) -> Self {
        let has_replicas = members.iter().filter(|member| member.is_broker()).count() > 1;
        let has_spare_voter = members.iter().filter(|member| member.is_controller()).count() > 2;
        let damage = random.one_in(if has_replicas { 3 } else { 5 });
        let operations = Self {
            damage,
            unclean_elections: has_replicas && !damage && random.one_in(6),
            reassignments: has_replicas && random.one_in(if damage { 2 } else { 3 }),
            follower_fetching: has_replicas && random.one_in(2),
            voter_changes: has_dynamic_voters && has_spare_voter && random.one_in(2),
            share_resets: random.one_in(2),
            tiering: !damage && random.fork("tiering").one_in(4),
            balancer: false,
            throttles: false,
        };
        let balancer = has_replicas && !operations.may_shrink_synced_logs() && random.one_in(2);
        Self {
            balancer,
            throttles: has_replicas && !balancer && random.fork("throttles").one_in(3),
            ..operations
        }
    }

    /// Whether acknowledged records may be lost without a power loss.
    pub fn may_lose_records(self) -> bool {
        self.damage || self.unclean_elections
    }

    /// Whether a replica can lose records that it has already synced.
    pub fn may_shrink_synced_logs(self) -> bool {
        self.may_lose_records() || self.reassignments || self.balancer
    }

    /// Disables the parts of `swarm` whose checkers cannot account for these operator actions, and sets the node properties
    /// that the actions need.
    pub fn adapt(self, swarm: &mut Swarm) {
        if self.may_lose_records() {
            swarm.groups = 0;
            swarm.consumer_groups = 0;
            swarm.streams_groups = 0;
            swarm.mixed_groups = 0;
            swarm.tellers = 0;
            swarm.shares.groups = 0;
            swarm.deletes_records = false;
        }
        if self.damage {
            swarm.moves_replicas = false;
            swarm.faults = Faults {
                damage: true,
                kill: true,
                // Disable power losses, because the corruption faults already include the loss of the page cache.
                power_loss: false,
                sync_error: false,
                old_copy: false,
                directory_away: false,
                gaps: !swarm.faults.is_cluster,
                ..swarm.faults
            };
        }
        // Disable follower fetching if records can be lost, because a stale follower would serve records that the cluster
        // has lost.
        swarm.operations.follower_fetching &= swarm.faults.preserve_written_records() && !self.may_lose_records();
        let mut set = |key: &str, value: &str| swarm.properties.push((key.to_owned(), value.to_owned()));
        if self.unclean_elections {
            set("unclean.leader.election.enable", "true");
        }
        if self.follower_fetching {
            set(
                "replica.selector.class",
                "org.apache.kafka.common.replica.RackAwareReplicaSelector",
            );
        }
        if self.throttles {
            // The logs are small, so only small fetches let faults interrupt a copy.
            set("replica.fetch.response.max.bytes", "16000");
        }
        if self.balancer {
            set("klamm.balancer.mode", "auto");
            set("klamm.balancer.check.interval.ms", "1000");
            set("klamm.balancer.dead.broker.timeout.ms", "2000");
            // The low rate makes moves last long enough for faults to interrupt them.
            set("klamm.balancer.throttle.bytes.per.second", "50000");
        }
        if (self.reassignments || self.balancer)
            && swarm.members.iter().filter(|member| member.is_broker()).count() == 3
        {
            // Use two replicas, so that each partition can be reassigned to the third broker.
            set("default.replication.factor", "2");
            set("offsets.topic.replication.factor", "2");
        }
    }
}
