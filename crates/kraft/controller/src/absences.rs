//! Limits the time for which the election of one broker waits for the log of another broker that is fenced (decision 41).
//!
//! Every controller derives this state from the records, so neither a failover nor another crash restarts a wait. Its clock stops
//! while the quorum is down. A snapshot has no such state, which can only lengthen a wait.
//!
//! A broker that was only killed has lost no record, so its election does not wait.

use std::collections::BTreeMap;

use klamm_metadata::{BrokerRegistration, MetadataImage, is_same_boot};
use klamm_protocol::MetadataRecord;
use klamm_types::{NodeId, Timestamp, Uuid};

#[derive(Clone, Debug)]
pub(crate) struct Absences {
    /// The time for which the quorum has been running.
    uptime_ms: i64,
    last_tick: Option<Timestamp>,
    /// A broker that stayed unfenced for this long after another one was fenced has outlived it by several seconds. The other
    /// log then lacks the records that a power loss is likely to have destroyed.
    overlap_min_ms: i64,
    brokers: BTreeMap<NodeId, Presence>,
    machines: BTreeMap<NodeId, Machine>,
}

/// The kernel and the disks of a broker's latest registration.
#[derive(Clone, Debug)]
struct Machine {
    incarnation_id: Uuid,
    directories: Vec<Uuid>,
    /// The last time at which the broker may have returned with fewer records, or `None` if it never has.
    changed_at_ms: Option<i64>,
}

#[derive(Clone, Debug)]
struct Presence {
    is_fenced: bool,
    since_ms: i64,
    /// For a fenced broker, the time at which each other broker started to wait for it. `None` means that it need not wait.
    waits: BTreeMap<NodeId, Option<i64>>,
}

impl Absences {
    pub(crate) fn new(session_timeout_ms: i64, image: &MetadataImage) -> Self {
        let mut absences = Self {
            uptime_ms: 0,
            last_tick: None,
            overlap_min_ms: session_timeout_ms + SIMULTANEOUS_MS,
            brokers: BTreeMap::new(),
            machines: BTreeMap::new(),
        };
        absences.update(image);
        for machine in absences.machines.values_mut() {
            machine.changed_at_ms = Some(0);
        }
        absences
    }

    /// Advances the clock. Successive calls may use different clocks.
    pub(crate) fn tick(&mut self, now: Timestamp) {
        let last = self.last_tick.replace(now).unwrap_or(now);
        self.uptime_ms += now.0.saturating_sub(last.0).clamp(0, TICK_MS_MAX);
    }

    /// `image` must already include the record.
    pub(crate) fn replay(&mut self, record: &MetadataRecord, image: &MetadataImage) {
        use MetadataRecord::{BrokerRegistrationChange, FenceBroker, RegisterBroker, UnfenceBroker, UnregisterBroker};
        if let RegisterBroker(_)
        | UnregisterBroker(_)
        | BrokerRegistrationChange(_)
        | FenceBroker(_)
        | UnfenceBroker(_) = record
        {
            self.update(image);
        }
    }

    /// Records the brokers that were fenced or unfenced since the last call.
    pub(crate) fn update(&mut self, image: &MetadataImage) {
        let now = self.uptime_ms;
        self.brokers.retain(|id, _| image.cluster.broker(*id).is_some());
        self.machines.retain(|id, _| image.cluster.broker(*id).is_some());
        for broker in image.cluster.brokers.values() {
            self.update_machine(broker);
            let is_fenced = broker.is_fenced;
            if self
                .brokers
                .get(&broker.id)
                .is_some_and(|known| known.is_fenced == is_fenced)
            {
                continue;
            }
            let presence = Presence {
                is_fenced,
                since_ms: now,
                waits: BTreeMap::new(),
            };
            let Some(previous) = self.brokers.insert(broker.id, presence) else {
                continue;
            };
            for absent in self.brokers.values_mut().filter(|other| other.is_fenced) {
                if !is_fenced {
                    absent.waits.entry(broker.id).or_insert(Some(now));
                } else if now - previous.since_ms.max(absent.since_ms) > self.overlap_min_ms {
                    // A broker that has returned since then may only have been waiting, so its time still runs.
                    absent.waits.entry(broker.id).or_insert(None);
                }
            }
        }
    }

    fn update_machine(&mut self, broker: &BrokerRegistration) {
        let changed_at_ms = match self.machines.get(&broker.id) {
            None => None,
            Some(known)
                if is_same_boot(known.incarnation_id, broker.incarnation_id)
                    && known.directories == broker.directories =>
            {
                return;
            }
            Some(_) => Some(self.uptime_ms),
        };
        let machine = Machine {
            incarnation_id: broker.incarnation_id,
            directories: broker.directories.clone(),
            changed_at_ms,
        };
        self.machines.insert(broker.id, machine);
    }

    /// Returns the part of `timeout_ms` for which the election of `candidate` still waits for `absent`.
    pub(crate) fn remaining_wait_ms(&self, candidate: NodeId, absent: NodeId, timeout_ms: i64) -> i64 {
        let Some((absent, machine)) = self.brokers.get(&absent).zip(self.machines.get(&candidate)) else {
            return timeout_ms;
        };
        // After a power loss of both, the candidate can register again before the absent broker's session expires.
        let may_lack_records = |changed_at_ms: i64| absent.since_ms - changed_at_ms <= self.overlap_min_ms;
        if absent.is_fenced && !machine.changed_at_ms.is_some_and(may_lack_records) {
            return 0;
        }
        match absent.waits.get(&candidate) {
            Some(Some(since_ms)) => timeout_ms - (self.uptime_ms - since_ms),
            Some(None) => 0,
            None => timeout_ms,
        }
    }
}

/// Brokers that stop within this time of each other count as stopping together.
const SIMULTANEOUS_MS: i64 = 5_000;
/// A longer pause is an outage, because the active controller writes a record every `metadata.max.idle.interval.ms`.
const TICK_MS_MAX: i64 = 1_000;
