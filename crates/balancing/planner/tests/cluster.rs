//! A model of a cluster that executes plans, and checks each move against the safety rules.

use std::collections::BTreeSet;
use std::time::Duration;

use klamm_planner::safety::{self, Reservations};
use klamm_planner::{
    Broker, BrokerState, Directory, DirectorySpace, Goal, Move, Options, Partition, Plan, Replica, ReplicaChange,
    Scope, Snapshot,
};
use klamm_types::TopicPartition;

pub(crate) const GIB: u64 = 1 << 30;
/// The size of a disk that no test fills.
pub(crate) const LARGE_DISK: u64 = 100_000 * GIB;

#[derive(Clone, Default)]
pub(crate) struct Cluster {
    pub(crate) snapshot: Snapshot,
}

/// The SplitMix64 generator.
pub(crate) struct Random(pub(crate) u64);

impl Random {
    pub(crate) fn between(&mut self, min: u64, max: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        min + (mixed ^ (mixed >> 31)) % (max - min + 1)
    }

    pub(crate) fn index(&mut self, len: usize) -> usize {
        self.between(0, len as u64 - 1) as usize
    }

    pub(crate) fn is_one_in(&mut self, count: usize) -> bool {
        self.index(count) == 0
    }
}

pub(crate) fn drain() -> Options {
    Options {
        scope: Scope::Drain,
        ..Options::default()
    }
}

pub(crate) fn only(goal: Goal) -> Options {
    Options {
        goals: vec![goal],
        ..Options::default()
    }
}

impl Cluster {
    /// Returns a cluster whose brokers have the IDs from 1, no rack and one large disk.
    pub(crate) fn of(brokers: usize) -> Self {
        let mut cluster = Self::default();
        (0..brokers).for_each(|_| cluster.add_broker(None, &[LARGE_DISK]));
        cluster
    }

    /// Returns a cluster with one broker per character of `racks`.
    pub(crate) fn in_racks(racks: &str) -> Self {
        let mut cluster = Self::default();
        racks
            .chars()
            .for_each(|rack| cluster.add_broker(Some(rack), &[LARGE_DISK]));
        cluster
    }

    pub(crate) fn add_broker(&mut self, rack: Option<char>, disks: &[u64]) {
        let directories = disks.iter().enumerate().map(|(index, total)| Directory {
            path: format!("/disk{index}"),
            space: Some(DirectorySpace { total: *total, used: 0 }),
            ..Directory::default()
        });
        self.snapshot.brokers.push(Broker {
            id: self.snapshot.brokers.last().map_or(1, |broker| broker.id + 1),
            rack: rack.map(String::from),
            directories: directories.collect(),
            ..Broker::default()
        });
    }

    /// Adds the next partition of a topic, with each replica in the first log directory of its broker.
    pub(crate) fn add_partition(&mut self, topic: &str, brokers: &[i32], bytes: u64) -> &mut Partition {
        let replica = |broker: &i32| Replica {
            broker: *broker,
            directory: Some(0),
            bytes,
            is_in_sync: true,
            ..Replica::default()
        };
        let replicas: Vec<Replica> = brokers.iter().map(replica).collect();
        replicas.iter().for_each(|replica| self.occupy(*replica, 1));
        let partitions = &mut self.snapshot.partitions;
        let index = partitions.partition_point(|partition| partition.name.topic.as_str() <= topic);
        let first = partitions.partition_point(|partition| partition.name.topic.as_str() < topic);
        let partition = Partition {
            name: TopicPartition::new(topic, (index - first) as i32),
            replicas,
            leader: brokers.first().copied(),
            min_isr: brokers.len().min(2),
            traffic: 0,
        };
        partitions.insert(index, partition);
        &mut partitions[index]
    }

    pub(crate) fn add_partitions(&mut self, count: usize, topic: &str, brokers: &[i32], bytes: u64) {
        for _ in 0..count {
            self.add_partition(topic, brokers, bytes);
        }
    }

    /// Changes a replica and updates the usage of its disk.
    pub(crate) fn change_replica(&mut self, partition: usize, position: usize, change: impl FnOnce(&mut Replica)) {
        let mut replica = self.snapshot.partitions[partition].replicas[position];
        self.occupy(replica, -1);
        change(&mut replica);
        self.occupy(replica, 1);
        self.snapshot.partitions[partition].replicas[position] = replica;
    }

    /// Adds a replica that an ongoing reassignment is copying from the last replica's broker.
    pub(crate) fn start_reassignment(&mut self, partition: usize, target: i32, copied_bytes: u64) {
        let added = Replica {
            broker: target,
            directory: Some(0),
            bytes: copied_bytes,
            change: ReplicaChange::Adding,
            ..Replica::default()
        };
        self.occupy(added, 1);
        let replicas = &mut self.snapshot.partitions[partition].replicas;
        let removed = replicas.pop().unwrap();
        replicas.extend([
            added,
            Replica {
                change: ReplicaChange::Removing,
                ..removed
            },
        ]);
    }

    fn occupy(&mut self, replica: Replica, sign: i64) {
        let directories = &mut self.broker(replica.broker).directories;
        if let Some(space) = replica.directory.and_then(|index| directories[index].space.as_mut()) {
            space.used = space.used.checked_add_signed(sign * replica.bytes as i64).unwrap();
        }
    }

    pub(crate) fn broker(&mut self, id: i32) -> &mut Broker {
        self.snapshot.brokers.iter_mut().find(|broker| broker.id == id).unwrap()
    }

    /// Fences a broker, and elects new leaders as the controller would.
    pub(crate) fn fence(&mut self, id: i32, down_for: Duration) {
        let broker = self.broker(id);
        (broker.state, broker.down_for, broker.directories) = (BrokerState::Fenced, down_for, Vec::new());
        self.take_offline(id, |_| true);
    }

    /// Fails a log directory. Its broker then reports neither its size nor its replicas.
    pub(crate) fn fail_disk(&mut self, id: i32, index: usize, degraded_for: Duration) {
        self.broker(id).degraded_for = degraded_for;
        let directory = &mut self.broker(id).directories[index];
        (directory.is_offline, directory.space) = (true, None);
        self.take_offline(id, |replica| replica.directory == Some(index));
    }

    fn take_offline(&mut self, id: i32, is_affected: impl Fn(&Replica) -> bool) {
        for partition in &mut self.snapshot.partitions {
            for replica in partition
                .replicas
                .iter_mut()
                .filter(|replica| replica.broker == id && is_affected(replica))
            {
                *replica = Replica {
                    broker: id,
                    is_offline: true,
                    change: replica.change,
                    ..Replica::default()
                };
            }
            if partition.leader == Some(id) {
                let successor = partition.replicas.iter().find(|replica| replica.is_in_sync);
                partition.leader = successor.map(|replica| replica.broker);
            }
        }
    }

    pub(crate) fn plan(&self, options: &Options) -> Plan {
        klamm_planner::plan(&self.snapshot, options)
    }

    /// Plans once and executes the plan.
    pub(crate) fn execute(&mut self, options: &Options) -> Plan {
        let plan = self.plan(options);
        self.apply(&plan, options);
        plan
    }

    /// Executes plans until one is empty, and returns that plan.
    pub(crate) fn converge(&mut self, options: &Options) -> Plan {
        let mut plans = (0..ROUNDS_MAX).map(|_| self.execute(options));
        plans.find(|plan| plan.moves.is_empty()).expect("the plans converge")
    }

    /// Executes a plan. All its moves must be safe to start at the same time.
    pub(crate) fn apply(&mut self, plan: &Plan, options: &Options) {
        let mut reservations = Reservations::of_ongoing_moves(&self.snapshot);
        for planned in &plan.moves {
            assert_eq!(
                BTreeSet::from_iter(&planned.to).len(),
                planned.from.len(),
                "{planned:?}"
            );
            let outcome = safety::admit(&self.snapshot, planned, &mut reservations, options.disk_limit_percent);
            assert_eq!(outcome, Ok(()), "{planned:?}");
        }
        plan.moves.iter().for_each(|planned| self.complete(planned));
    }

    fn complete(&mut self, planned: &Move) {
        let partitions = &self.snapshot.partitions;
        let index = partitions
            .binary_search_by(|partition| partition.name.cmp(&planned.partition))
            .unwrap();
        for copy in &planned.copies {
            let directory = self.broker(copy.target).directory_index(&copy.directory);
            let position = planned.from.iter().position(|broker| *broker == copy.source).unwrap();
            let is_offline = self.snapshot.partitions[index].replicas[position].is_offline;
            assert!(
                copy.source != copy.target || !is_offline,
                "a broker cannot copy its offline replica: {planned:?}"
            );
            let is_in_sync =
                copy.source != copy.target || self.snapshot.partitions[index].replicas[position].is_in_sync;
            self.change_replica(index, position, |replica| {
                *replica = Replica {
                    broker: copy.target,
                    directory,
                    bytes: copy.bytes,
                    is_in_sync,
                    ..Replica::default()
                };
            });
        }
        let partition = &mut self.snapshot.partitions[index];
        let position = |replica: &Replica| planned.to.iter().position(|broker| *broker == replica.broker).unwrap();
        partition.replicas.sort_by_key(position);
        let in_sync = partition.replicas.iter().find(|replica| replica.is_in_sync);
        partition.leader = in_sync.map(|replica| replica.broker);
    }

    fn sum_by_broker(&self, value: impl Fn(&Partition, &Replica) -> u64) -> Vec<u64> {
        let sum = |broker: &Broker| {
            let partitions = self.snapshot.partitions.iter();
            partitions
                .filter_map(|partition| Some(value(partition, partition.replica(broker.id)?)))
                .sum()
        };
        self.snapshot.brokers.iter().map(sum).collect()
    }

    pub(crate) fn replicas(&self) -> Vec<u64> {
        self.sum_by_broker(|_, _| 1)
    }

    pub(crate) fn leaders(&self) -> Vec<u64> {
        self.sum_by_broker(|partition, replica| u64::from(partition.leader == Some(replica.broker)))
    }

    pub(crate) fn bytes(&self) -> Vec<u64> {
        self.sum_by_broker(|_, replica| replica.bytes)
    }

    pub(crate) fn traffic(&self) -> Vec<u64> {
        self.sum_by_broker(|partition, replica| partition.traffic * u64::from(partition.leader == Some(replica.broker)))
    }

    /// Returns the used bytes of each disk of a broker, in GiB.
    pub(crate) fn used_gib(&self, id: i32) -> Vec<u64> {
        let directories = self.snapshot.broker(id).unwrap().directories.iter();
        directories
            .map(|directory| directory.space.unwrap().used / GIB)
            .collect()
    }

    /// Counts the racks of a partition's online replicas.
    pub(crate) fn racks(&self, partition: usize) -> usize {
        let replicas = self.snapshot.partitions[partition].replicas.iter();
        let brokers = replicas
            .filter(|replica| !replica.is_offline)
            .map(|replica| self.snapshot.broker(replica.broker).unwrap());
        BTreeSet::from_iter(brokers.map(|broker| &broker.rack)).len()
    }
}

const ROUNDS_MAX: usize = 12;
