//! Runs the healer of broker 1 in a table of environments. Broker 1 leads two partitions, which brokers 2 and 3 follow.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use klamm_types::{BrokerEpoch, NodeId, Offset, PartitionId, Uuid};

use super::*;
use crate::{
    DiskSample, DiskState, FetchTiming, FollowerSample, PeerContact, PeerStatus, PlanResult, Progress, Query, Software,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    DiskHangs,
    /// Directory assignments move no leadership.
    AssignmentsFail,
    NewPartition,
    ThreadBlocked,
    PeerDisksBlocked,
    /// Writes wait, and this many followers make no progress.
    Stalled(usize),
    /// No fetch and no probe arrives.
    Firewall,
    /// The clock has advanced by a minute since the last tick.
    Pause,
    LargePacketsLost(usize),
    Fenced,
    /// Another broker leads one of the two partitions.
    LeaderMoved,
    StaleMetadata,
    KafkaController,
    /// The broker takes writes without `acks=all`.
    NoConsent,
    NoController(PeerContact),
}
use Fault::*;

/// Periods in seconds with their faults, and the second and name of each change of the healer's outputs.
type Case = (&'static str, &'static [(u32, &'static [Fault])], &'static str);

#[rustfmt::skip]
const CASES: &[Case] = &[
    ("no fault", &[(60, &[])], ""),
    ("a snapshot", &[(4, &[DiskHangs]), (10, &[])], ""),
    ("a hung disk", &[(8, &[DiskHangs]), (10, &[])], "4 +suspended, 11 -suspended"),
    ("a disk that hangs again", &[(8, &[DiskHangs]), (12, &[]), (8, &[DiskHangs]), (10, &[])],
        "4 +suspended, 11 -suspended, 24 +suspended, 34 -suspended"),
    ("all disks hang", &[(60, &[DiskHangs, ThreadBlocked, PeerDisksBlocked]), (1, &[DiskHangs]), (10, &[])], ""),
    ("a disk that returns last", &[(20, &[DiskHangs, PeerDisksBlocked]), (4, &[DiskHangs, AssignmentsFail])],
        "21 +suspended"),
    ("leaders that do not move", &[(10, &[DiskHangs, AssignmentsFail]), (10, &[])],
        "4 +suspended, 8 +hung, 10 -hung, 13 -suspended"),
    ("a log that cannot be opened", &[(10, &[DiskHangs, NewPartition])], "4 +suspended, 8 +hung"),
    ("leaders that move during a hang", &[(1, &[DiskHangs]), (1, &[DiskHangs, LeaderMoved]), (1, &[DiskHangs, Fenced])],
        "1 close some, 2 close some, 2 close all, 3 close all"),
    ("a hung metadata disk", &[(4, &[StaleMetadata]), (2, &[StaleMetadata, Fenced]), (1, &[])],
        "5 disconnect"),
    ("a blocked thread", &[(12, &[ThreadBlocked]), (5, &[])], "9 +hung, 12 -hung"),
    ("a short stall", &[(5, &[Stalled(1)]), (10, &[])], ""),
    ("a stalled follower", &[(6, &[Stalled(1)])], "5 remove"),
    ("stalled followers", &[(7, &[Stalled(2)]), (5, &[])], "6 +handover, 6 +demoted, 7 -handover, 7 -demoted"),
    ("the followers' disks hang", &[(30, &[Stalled(2), PeerDisksBlocked]), (4, &[Stalled(2)]), (5, &[])], ""),
    ("a firewall", &[(7, &[Firewall]), (23, &[Firewall, Fenced]), (10, &[])],
        "6 +handover, 6 +demoted, 17 -handover, 32 -demoted"),
    ("a firewall under Kafka", &[(20, &[Firewall, KafkaController]), (10, &[])], "5 +demoted, 20 -demoted"),
    ("a stall during a quorum outage", &[(20, &[Stalled(2), NoController(PeerContact::Responsive)]), (6, &[Stalled(2)])],
        "25 +handover, 25 +demoted"),
    ("a pause of the other nodes", &[(6, &[Stalled(2)]), (5, &[])], ""),
    ("a pause", &[(5, &[]), (1, &[Pause]), (5, &[])], ""),
    ("a wrong MTU at one peer", &[(20, &[LargePacketsLost(1)])], ""),
    ("a wrong MTU", &[(20, &[LargePacketsLost(2)]), (5, &[])], "1 +handover, 1 +demoted, 20 -handover, 20 -demoted"),
    ("isolation", &[(6, &[NoController(PeerContact::Silent)]), (5, &[])],
        "2 disconnect, 2 +isolated, 5 disconnect, 6 -isolated"),
    ("stopped peers", &[(25, &[NoController(PeerContact::Refused)])], "11 +isolated"),
    ("a replaced broker", &[(10, &[NoController(PeerContact::Responsive), Fenced]), (5, &[])],
        "2 disconnect, 5 disconnect, 8 disconnect"),
    ("a hung disk without consent", &[(32, &[DiskHangs, NoConsent])], "30 +suspended"),
    ("a blocked thread without consent", &[(32, &[ThreadBlocked, NoConsent])], "30 +hung"),
    ("a firewall without consent", &[(60, &[Firewall, NoConsent])], "5 +demoted"),
    ("a stalled follower without consent", &[(6, &[Stalled(1), NoConsent])], "5 remove"),
    ("isolation without consent", &[(12, &[NoController(PeerContact::Silent), NoConsent])], "11 +isolated"),
];

#[test]
fn each_fault_gets_its_remedy() {
    for (name, periods, expected) in CASES {
        assert_eq!(run(true, periods), *expected, "{name}");
    }
}

#[test]
fn faults_are_only_reported_while_healing_is_off() {
    let mut outputs = BTreeSet::new();
    for (_, periods, _) in CASES {
        let changes = run(false, periods);
        outputs.extend(changes.split(|c: char| !c.is_alphabetic()).map(str::to_owned));
    }
    assert_eq!(Vec::from_iter(outputs), ["", "demoted", "isolated"]);
}

fn run(is_enabled: bool, periods: &[(u32, &'static [Fault])]) -> String {
    let mut healer = Healer::new(SelfHealingConfig {
        is_enabled,
        silence_timeout: is_enabled.then_some(Duration::from_millis(2500)),
        stall_timeout: is_enabled.then_some(Duration::from_secs(5)),
        disconnect_grace: None,
        fetch_period: Duration::from_secs(2),
    });
    let mut world = Environment::default();
    let mut actions = VecDeque::new();
    let mut changes = Vec::new();
    let mut before = world.outputs(healer.health());
    let ticks = periods
        .iter()
        .flat_map(|(seconds, faults)| (0..4 * seconds).map(|_| *faults));
    for (number, faults) in ticks.enumerate() {
        let second = (number + 1) / 4;
        world.faults = faults;
        actions.extend(healer.tick(world.tick()));
        let mut blocked = None;
        while let Some(action) = actions.pop_front() {
            match action {
                Action::Query(Query::Threads) if world.has(ThreadBlocked) => blocked = Some(action),
                Action::Query(query) => actions.extend(healer.observe(world.respond(query))),
                Action::RemoveStalled(..) | Action::RemoveExcluded(_) => changes.push(format!("{second} remove")),
                Action::Exclude(_) => changes.push(format!("{second} exclude")),
                Action::DisconnectClients => changes.push(format!("{second} disconnect")),
                Action::DisconnectBlocked { includes_all } => {
                    changes.push(format!("{second} close {}", if includes_all { "all" } else { "some" }))
                }
                Action::Log(_) => {}
            }
        }
        actions.extend(blocked);
        let after = world.outputs(healer.health());
        for (name, is_set) in after.into_iter().filter(|output| !before.contains(output)) {
            changes.push(format!("{second} {}{name}", if is_set { '+' } else { '-' }));
        }
        before = after;
    }
    changes.dedup();
    changes.join(", ")
}

#[derive(Default)]
struct Environment {
    faults: &'static [Fault],
    hung_for: Duration,
    is_suspended: bool,
}

impl Environment {
    fn has(&self, fault: Fault) -> bool {
        self.faults.contains(&fault)
    }

    fn count(&self, fault: fn(usize) -> Fault) -> usize {
        (1..=2).find(|count| self.has(fault(*count))).unwrap_or(0)
    }

    fn contact(&self) -> Option<PeerContact> {
        let contacts = [PeerContact::Silent, PeerContact::Refused, PeerContact::Responsive];
        contacts.into_iter().find(|contact| self.has(NoController(*contact)))
    }

    fn outputs(&self, health: BrokerHealth) -> [(&'static str, bool); 5] {
        [
            ("suspended", self.is_suspended),
            ("hung", health.is_hung),
            ("handover", health.is_handing_over),
            ("demoted", health.is_demoted),
            ("isolated", health.is_isolated),
        ]
    }

    fn tick(&mut self) -> Tick {
        self.hung_for = (self.hung_for + TICK_INTERVAL) * u32::from(self.has(DiskHangs));
        Tick {
            is_active: !self.has(Fenced),
            peers: for_peers(true),
            has_lost_controller: self.contact().is_some(),
            has_stale_metadata: self.has(StaleMetadata),
            allows_early_failover: !self.has(NoConsent),
            session_timeout: Duration::from_secs(9),
            disks: vec![DiskSample {
                hung_for: self.hung_for,
                is_stalled: self.has(DiskHangs),
            }],
            followers: for_peers(FetchTiming {
                epoch: BrokerEpoch(1),
                is_active: true,
                overdue: Duration::from_secs(60) * u32::from(self.has(Firewall) || self.has(Pause)),
                was_late: false,
                round_trip: Duration::ZERO,
            }),
            leaderships: if self.has(Fenced) {
                0
            } else {
                2 - usize::from(self.has(LeaderMoved))
            },
            unsettled_partitions: self.count(Stalled).min(1),
        }
    }

    fn respond(&mut self, query: Query) -> Observation {
        let status = if self.has(PeerDisksBlocked) {
            PeerStatus::BlockedDisk
        } else {
            PeerStatus::Healthy
        };
        let software = if self.has(KafkaController) {
            Software::Kafka
        } else {
            Software::Klamm
        };
        match query {
            Query::Threads => Observation::Threads,
            Query::PeerHealth(_) => Observation::PeerHealth(for_peers(status)),
            Query::DiskPlan(orders) => {
                self.is_suspended = orders.disks != [DiskState::InService];
                Observation::DiskPlan(PlanResult {
                    has_offline_replicas: self.is_suspended,
                    needs_fencing: self.has(AssignmentsFail) && orders.disks == [DiskState::Overdue],
                    leads_unopened: self.has(NewPartition),
                })
            }
            Query::Lags => Observation::Lags(Vec::new()),
            Query::Progress { lists_followers, .. } => Observation::Progress(self.progress(lists_followers)),
            Query::LargePackets(peers, _) => {
                Observation::LargePackets(peers.into_iter().take(self.count(LargePacketsLost)).collect())
            }
            Query::Handover(_) => Observation::Handover {
                followers: for_peers(status),
                controller: self.contact().is_none().then_some(software),
            },
            Query::Probes(_) => Observation::Probes(for_peers(!self.has(Firewall))),
            Query::Contact => Observation::Contact {
                best: self.contact(),
                is_fenced: self.has(Fenced),
            },
        }
    }

    fn progress(&self, lists_followers: bool) -> Progress {
        let stalled = self.count(Stalled);
        let samples = PEERS.into_iter().enumerate().map(|(index, replica)| FollowerSample {
            partition: (Uuid::ZERO, PartitionId(0)),
            replica,
            end: Some(Offset::ZERO),
            is_current: index >= stalled,
        });
        Progress {
            samples: samples.filter(|_| stalled > 0).collect(),
            tcp: None,
            in_sync_followers: if lists_followers {
                for_peers(true)
            } else {
                BTreeMap::new()
            },
        }
    }
}

fn for_peers<T: Copy>(value: T) -> BTreeMap<NodeId, T> {
    PEERS.map(|peer| (peer, value)).into()
}

const PEERS: [NodeId; 2] = [NodeId(2), NodeId(3)];
