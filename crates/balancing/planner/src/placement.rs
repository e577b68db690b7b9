//! The planner's working copy of the replica assignment, with the load that it puts on each broker and log directory.
//!
//! Brokers, partitions and log directories are identified by their indexes in the snapshot. An ongoing reassignment counts
//! as complete, but its source replicas still occupy their disks.

use std::ops::Range;

use crate::options::Options;
use crate::plan::Reason;
use crate::safety::Reservations;
use crate::snapshot::{Partition, Replica, ReplicaChange, Snapshot};

pub(crate) struct Placement<'a> {
    pub(crate) snapshot: &'a Snapshot,
    pub(crate) options: &'a Options,
    pub(crate) brokers: Vec<BrokerUsage>,
    pub(crate) partitions: Vec<PlacedPartition>,
    pub(crate) topics: Vec<PlacedTopic>,
    /// The brokers that accept replicas.
    pub(crate) open_brokers: Vec<usize>,
    /// Whether every disk counts as having space, which reveals the moves that only disk space prevents.
    pub(crate) ignores_space: bool,
}

pub(crate) struct BrokerUsage {
    /// A number that is equal for the brokers of one rack. All brokers without a rack count as one rack, as in Kafka.
    pub(crate) rack: usize,
    pub(crate) is_open: bool,
    pub(crate) is_assignable: bool,
    /// Such a broker receives a replica only as a last resort. The failed disk may hold an old copy of the partition, and
    /// Apache Kafka does not start with two copies.
    pub(crate) has_failed_directory: bool,
    pub(crate) replicas: usize,
    pub(crate) bytes: u64,
    pub(crate) directories: Vec<DirectoryUsage>,
}

#[derive(Clone, Copy, Default)]
pub(crate) struct DirectoryUsage {
    /// The size of the replicas that the directory holds after the plan.
    pub(crate) bytes: u64,
    /// The bytes that the planned and the ongoing moves add.
    pub(crate) incoming: u64,
    /// The bytes that the planned, the ongoing and the recently completed moves free.
    pub(crate) outgoing: u64,
}

pub(crate) struct PlacedPartition {
    /// The replicas, the preferred leader first.
    pub(crate) slots: Vec<Slot>,
    pub(crate) topic: usize,
    pub(crate) copy_bytes: u64,
    /// The most urgent reason for which a replica was relocated.
    pub(crate) replica_reason: Option<Reason>,
    /// The reason for which the preferred leader was changed or is elected.
    pub(crate) leader_reason: Option<Reason>,
}

/// The location of one replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Slot {
    pub(crate) broker: usize,
    pub(crate) directory: Option<usize>,
    pub(crate) bytes: u64,
}

pub(crate) struct PlacedTopic {
    pub(crate) partitions: Range<usize>,
    pub(crate) replicas: BrokerCounts,
    pub(crate) is_excluded: bool,
}

/// A sparse table of counts by broker. A dense table per topic would be too large for many small topics.
#[derive(Clone, Default)]
pub(crate) struct BrokerCounts(Vec<(u32, u32)>);

impl<'a> Placement<'a> {
    pub(crate) fn new(snapshot: &'a Snapshot, options: &'a Options) -> Self {
        let reservations = Reservations::of_ongoing_moves(snapshot);
        let brokers = snapshot.brokers.iter().map(|broker| BrokerUsage {
            rack: (snapshot.brokers.iter().position(|other| other.rack == broker.rack)).unwrap_or(0),
            is_open: broker.accepts_replicas(),
            is_assignable: broker.is_assignable(),
            has_failed_directory: broker.has_failed_directory(),
            replicas: 0,
            bytes: 0,
            directories: (0..broker.directories.len())
                .map(|directory| DirectoryUsage {
                    incoming: reservations.bytes(broker.id, directory),
                    outgoing: broker.directories[directory].deleted_bytes,
                    ..DirectoryUsage::default()
                })
                .collect(),
        });
        let brokers: Vec<BrokerUsage> = brokers.collect();
        let mut placement = Self {
            snapshot,
            options,
            open_brokers: (0..brokers.len()).filter(|index| brokers[*index].is_open).collect(),
            brokers,
            partitions: Vec::with_capacity(snapshot.partitions.len()),
            topics: Vec::new(),
            ignores_space: false,
        };
        for partitions in snapshot.partitions.chunk_by(|a, b| a.name.topic == b.name.topic) {
            let first = placement.partitions.len();
            placement.topics.push(PlacedTopic {
                partitions: first..first + partitions.len(),
                replicas: BrokerCounts::default(),
                is_excluded: options.is_excluded(&partitions[0].name.topic),
            });
            partitions
                .iter()
                .for_each(|partition| placement.add_partition(partition));
        }
        placement
    }

    fn add_partition(&mut self, partition: &Partition) {
        let topic = self.topics.len() - 1;
        let copy_bytes = partition.copy_bytes();
        let mut slots = Vec::with_capacity(partition.replicas.len());
        for replica in &partition.replicas {
            let broker = self.snapshot.broker_index(replica.broker);
            let broker = broker.expect("the snapshot lists the broker of every replica");
            let is_removed = replica.change == ReplicaChange::Removing;
            if let Some(directory) = replica.directory.filter(|_| is_removed || replica.future.is_some()) {
                self.brokers[broker].directories[directory].outgoing += replica.bytes;
            }
            if is_removed {
                continue;
            }
            // A replica that is out of sync or on a broker that is down reaches the leader's size once it has caught up.
            let is_complete = replica.is_in_sync && replica.directory.is_some();
            let slot = Slot {
                broker,
                directory: replica.future.map(|future| future.directory).or(replica.directory),
                bytes: if is_complete {
                    replica.bytes
                } else {
                    replica.bytes.max(copy_bytes)
                },
            };
            self.count(topic, slot);
            slots.push(slot);
        }
        self.partitions.push(PlacedPartition {
            slots,
            topic,
            copy_bytes,
            replica_reason: None,
            leader_reason: None,
        });
    }

    fn count(&mut self, topic: usize, slot: Slot) {
        let usage = &mut self.brokers[slot.broker];
        usage.replicas += 1;
        usage.bytes += slot.bytes;
        if let Some(directory) = slot.directory {
            usage.directories[directory].bytes += slot.bytes;
        }
        self.topics[topic].replicas.increment(slot.broker);
    }

    fn uncount(&mut self, topic: usize, slot: Slot) {
        let usage = &mut self.brokers[slot.broker];
        usage.replicas -= 1;
        usage.bytes -= slot.bytes;
        if let Some(directory) = slot.directory {
            usage.directories[directory].bytes -= slot.bytes;
        }
        self.topics[topic].replicas.decrement(slot.broker);
    }

    /// Returns the replica that the broker had in the snapshot.
    pub(crate) fn original(&self, partition: usize, broker: usize) -> Option<&'a Replica> {
        self.snapshot.partitions[partition].replica(self.snapshot.brokers[broker].id)
    }

    /// Returns whether the broker has a [failed replica](Snapshot::has_failed) of the partition in the snapshot.
    pub(crate) fn has_failed(&self, partition: usize, broker: usize) -> bool {
        self.original(partition, broker)
            .is_some_and(|replica| self.snapshot.has_failed(replica))
    }

    /// Returns whether the partition's replica on `broker` counts for rack diversity.
    pub(crate) fn is_live(&self, partition: usize, broker: usize) -> bool {
        !self.snapshot.brokers[broker].is_down() && !self.has_failed(partition, broker)
    }

    pub(crate) fn slot(&self, partition: usize, broker: usize) -> Option<Slot> {
        let mut slots = self.partitions[partition].slots.iter();
        slots.find(|slot| slot.broker == broker).copied()
    }

    /// Returns the size that the partition's replica would have on `broker`.
    pub(crate) fn bytes_on(&self, partition: usize, broker: usize) -> u64 {
        let copy_bytes = self.partitions[partition].copy_bytes;
        let original = self.original(partition, broker).filter(|replica| replica.is_in_sync);
        let current = self.slot(partition, broker).map(|slot| slot.bytes);
        current.or(original.map(|replica| replica.bytes)).unwrap_or(copy_bytes)
    }

    /// Moves the replica on broker `from` to a log directory of broker `to`, which may be the same broker.
    pub(crate) fn relocate(&mut self, partition: usize, from: usize, to: usize, directory: usize, reason: Reason) {
        let slot = Slot {
            broker: to,
            directory: Some(directory),
            bytes: self.bytes_on(partition, to),
        };
        self.replace_slot(partition, from, slot);
        let known = &mut self.partitions[partition].replica_reason;
        *known = Some(known.map_or(reason, |known| known.min(reason)));
    }

    /// Replaces the replica on broker `from` with `new`, which keeps its position in the replica list.
    pub(crate) fn replace_slot(&mut self, partition: usize, from: usize, new: Slot) {
        let position = self.remove_slot(partition, from);
        self.add_slot(partition, new);
        self.partitions[partition].slots[position..].rotate_right(1);
    }

    /// Removes the replica on `broker`, and returns its position in the replica list.
    pub(crate) fn remove_slot(&mut self, partition: usize, broker: usize) -> usize {
        let placed = &mut self.partitions[partition];
        let position = placed.slots.iter().position(|slot| slot.broker == broker);
        let position = position.expect("the broker has a replica");
        let (old, topic) = (placed.slots.remove(position), placed.topic);
        self.uncount(topic, old);
        if let Some(directory) = old.directory {
            let bytes_on_disk = self.bytes_on_disk(partition, old);
            let usage = &mut self.brokers[old.broker].directories[directory];
            match bytes_on_disk {
                Some(bytes) => usage.outgoing += bytes,
                None => usage.incoming -= old.bytes,
            }
        }
        position
    }

    pub(crate) fn add_slot(&mut self, partition: usize, new: Slot) {
        let placed = &mut self.partitions[partition];
        assert!(placed.slots.iter().all(|slot| slot.broker != new.broker));
        placed.slots.push(new);
        let topic = placed.topic;
        self.count(topic, new);
        if let Some(directory) = new.directory {
            let bytes_on_disk = self.bytes_on_disk(partition, new);
            let usage = &mut self.brokers[new.broker].directories[directory];
            match bytes_on_disk {
                Some(bytes) => usage.outgoing -= bytes,
                None => usage.incoming += new.bytes,
            }
        }
    }

    /// Returns the size of the replica that already resides at the slot's location, or `None` if the slot needs a copy.
    pub(crate) fn bytes_on_disk(&self, partition: usize, slot: Slot) -> Option<u64> {
        let original = self.original(partition, slot.broker)?;
        (original.directory == slot.directory).then_some(original.bytes)
    }

    /// Returns whether a log directory can take the partition's replica without exceeding `percent`. Space that the plan
    /// frees is not available, so that the moves are safe in any order.
    pub(crate) fn fits(&self, partition: usize, broker: usize, index: usize, percent: u8) -> bool {
        let directory = &self.snapshot.brokers[broker].directories[index];
        let usage = self.brokers[broker].directories[index];
        let bytes = self.bytes_on(partition, broker);
        let original = self.original(partition, broker);
        let added = if original.is_some_and(|replica| replica.directory == Some(index)) {
            // The replica returns to where it is, which only reduces the space that the plan frees.
            (usage.incoming + bytes).saturating_sub(usage.outgoing)
        } else {
            usage.incoming + bytes
        };
        directory.accepts_replicas()
            && original.is_none_or(|replica| !self.snapshot.has_failed(replica))
            && (self.ignores_space || directory.has_space(added, percent))
    }

    /// Chooses the log directory for the partition's replica on `broker`: the one that already has the replica, or else
    /// the one with the lowest usage. Returns `None` if no other directory stays within `percent`.
    pub(crate) fn choose_directory(&self, partition: usize, broker: usize, percent: u8) -> Option<usize> {
        let current = self.slot(partition, broker).and_then(|slot| slot.directory);
        let original = self.original(partition, broker).and_then(|replica| replica.directory);
        let is_pinned = original.is_some() && !self.snapshot.partitions[partition].can_change_directory();
        let candidates =
            (0..self.brokers[broker].directories.len()).filter(|index| !is_pinned || Some(*index) == original);
        let candidates =
            candidates.filter(|index| Some(*index) != current && self.fits(partition, broker, *index, percent));
        let key = |index: &usize| (Some(*index) != original, self.directory_load(broker, *index));
        candidates.min_by(|a, b| key(a).0.cmp(&key(b).0).then(key(a).1.total_cmp(&key(b).1)))
    }

    /// Returns the share of a log directory's disk that its replicas occupy after the plan.
    fn directory_load(&self, broker: usize, index: usize) -> f64 {
        let total = self.snapshot.brokers[broker].directories[index].space;
        self.brokers[broker].directories[index].bytes as f64 / total.map_or(1, |space| space.total.max(1)) as f64
    }

    /// Returns the used bytes of a log directory's disk after the plan, or `None` if they are unknown.
    pub(crate) fn used_after(&self, broker: usize, index: usize) -> Option<u64> {
        let usage = self.brokers[broker].directories[index];
        let space = self.snapshot.brokers[broker].directories[index].space?;
        Some((space.used + usage.incoming).saturating_sub(usage.outgoing))
    }

    /// Counts the partition's replicas in the rack of `broker`, except for the replica on `except`.
    pub(crate) fn rack_neighbors(&self, partition: usize, broker: usize, except: usize) -> usize {
        let rack = self.brokers[broker].rack;
        let slots = self.partitions[partition].slots.iter();
        slots
            .filter(|slot| slot.broker != except && self.brokers[slot.broker].rack == rack)
            .count()
    }

    /// Returns whether the rack of `broker` has a live replica, apart from the one on `except`.
    fn shares_rack_with_live_replica(&self, partition: usize, broker: usize, except: usize) -> bool {
        let others = self.partitions[partition].slots.iter().map(|slot| slot.broker);
        let mut live = others.filter(|other| *other != except && self.is_live(partition, *other));
        live.any(|other| self.brokers[other].rack == self.brokers[broker].rack)
    }

    /// Returns the log directory for an optional move of a replica to another broker, or `None` if the move would break a
    /// hard goal.
    pub(crate) fn optional_target(&self, partition: usize, from: usize, to: usize) -> Option<usize> {
        let is_allowed = self.slot(partition, to).is_none()
            && !self.brokers[to].has_failed_directory
            && !self.snapshot.partitions[partition].depends_on_min_isr_cap()
            && self.rack_neighbors(partition, to, from) <= self.rack_neighbors(partition, from, from)
            && (!self.shares_rack_with_live_replica(partition, to, from)
                || self.shares_rack_with_live_replica(partition, from, from));
        is_allowed.then(|| self.choose_directory(partition, to, self.options.disk_target_percent()))?
    }

    /// Counts the replicas of the partition's topic on `broker`.
    pub(crate) fn topic_replicas(&self, partition: usize, broker: usize) -> usize {
        self.topics[self.partitions[partition].topic].replicas.get(broker)
    }

    /// Returns the key that orders brokers as targets for a replica of the partition, the best target first.
    pub(crate) fn target_rank(&self, partition: usize, broker: usize) -> (usize, usize, u64) {
        let usage = &self.brokers[broker];
        (self.topic_replicas(partition, broker), usage.replicas, usage.bytes)
    }

    /// Returns whether the partition can move, and its topic is not excluded.
    pub(crate) fn is_movable(&self, partition: usize) -> bool {
        let observed = &self.snapshot.partitions[partition];
        observed.leader.is_some() && !observed.is_moving() && !self.topics[self.partitions[partition].topic].is_excluded
    }

    /// Returns whether a soft goal may move the partition's replicas. All replicas that stay must be healthy, so that an
    /// optional move never adds load to a partition that is recovering.
    pub(crate) fn is_balanceable(&self, partition: usize) -> bool {
        let is_healthy = |slot: &Slot| {
            let original = self.original(partition, slot.broker);
            self.brokers[slot.broker].is_assignable
                && original.is_none_or(|replica| replica.is_in_sync && replica.directory.is_some())
        };
        self.is_movable(partition) && self.partitions[partition].slots.iter().all(is_healthy)
    }
}

impl BrokerCounts {
    pub(crate) fn get(&self, broker: usize) -> usize {
        self.find(broker).map_or(0, |index| self.0[index].1 as usize)
    }

    pub(crate) fn increment(&mut self, broker: usize) {
        match self.find(broker) {
            Ok(index) => self.0[index].1 += 1,
            Err(index) => self.0.insert(index, (broker as u32, 1)),
        }
    }

    pub(crate) fn decrement(&mut self, broker: usize) {
        let index = self.find(broker).expect("the broker has been counted");
        self.0[index].1 -= 1;
    }

    pub(crate) fn max(&self) -> usize {
        self.0.iter().map(|(_, count)| *count as usize).max().unwrap_or(0)
    }

    fn find(&self, broker: usize) -> Result<usize, usize> {
        self.0.binary_search_by_key(&(broker as u32), |(broker, _)| *broker)
    }
}
