//! Replication throttling, as set by `kafka-reassign-partitions --throttle`, so that reassignments leave bandwidth for
//! other traffic.
//!
//! Each topic's configuration lists its throttled replicas, and the broker applies one rate limit to all throttled replicas
//! together. ISR members are never throttled, because that would delay writes to their partitions. Unlike in Kafka, neither
//! is a replica that is about to join the ISR, because the high watermark already waits for it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use klamm_config::keys::{quota, topic};
use klamm_config::{NodeConfig, keys};
use klamm_io::{Monotonic, Samples};
use klamm_metadata::{ConfigResource, MetadataDelta, MetadataImage, ResourceType};
use klamm_types::{NodeId, PartitionId, TopicName, TopicPartition};
use parking_lot::Mutex;

use crate::fetcher::copy_budget::CopyBudget;

/// The throttles for outbound replication, inbound replication and moves between log directories.
#[derive(Debug)]
pub(crate) struct Throttles {
    /// Limits bytes sent to followers.
    pub(crate) leader: Throttle,
    /// Limits bytes fetched from leaders.
    pub(crate) follower: Throttle,
    /// Limits bytes copied between log directories.
    pub(crate) moves: Throttle,
    /// Paces the catch-up fetchers at the rate of `follower`.
    pub(crate) copy_budget: Arc<Mutex<CopyBudget>>,
}

/// The throttle for one kind of replication traffic.
#[derive(Debug)]
pub(crate) struct Throttle {
    keys: Keys,
    /// The rate limit in bytes per second.
    limit: AtomicI64,
    /// The throttled replicas by topic. Topics without throttled replicas have no entry, so the map is usually empty.
    throttled: ArcSwap<BTreeMap<TopicName, Replicas>>,
    recent: Mutex<Samples>,
}

/// The configuration keys of a throttle.
#[derive(Clone, Copy, Debug)]
struct Keys {
    /// The broker key for the rate.
    rate: &'static str,
    /// The topic key that lists `partition:broker` pairs or `*`. `None` if every replica is throttled.
    replicas: Option<&'static str>,
}

/// Partitions of a topic whose replica on this broker is throttled.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Replicas {
    All,
    Of(Vec<PartitionId>),
}

impl Throttles {
    pub(crate) fn new(config: &NodeConfig) -> Self {
        let replication_windows = [
            config.get(keys::REPLICATION_QUOTA_WINDOW_NUM),
            config.get(keys::REPLICATION_QUOTA_WINDOW_SIZE_SECONDS),
        ];
        let move_windows = [
            config.get(keys::ALTER_LOG_DIRS_REPLICATION_QUOTA_WINDOW_NUM),
            config.get(keys::ALTER_LOG_DIRS_REPLICATION_QUOTA_WINDOW_SIZE_SECONDS),
        ];
        let period_seconds = replication_windows.map(|value| u64::from(value.unsigned_abs()));
        let period = Duration::from_secs(period_seconds.iter().product());
        Self {
            copy_budget: Arc::new(Mutex::new(CopyBudget::new(period))),
            leader: Throttle::new(LEADER, replication_windows),
            follower: Throttle::new(FOLLOWER, replication_windows),
            moves: Throttle::new(MOVES, move_windows),
        }
    }

    /// Applies the changes in `delta` to the configuration of topics and of the broker `node`.
    pub(crate) fn apply_metadata(&self, delta: &MetadataDelta, image: &MetadataImage, node: NodeId) {
        let own = ConfigResource::broker(node);
        let default = ConfigResource::default_broker();
        for resource in delta.changed_configs() {
            for throttle in [&self.leader, &self.follower, &self.moves] {
                if *resource == own || *resource == default {
                    throttle.set_limit(image, &[&own, &default]);
                } else if let (ResourceType::Topic, Some(key)) = (resource.kind, throttle.keys.replicas) {
                    let listed = image.configs.get(resource, key).unwrap_or_default();
                    throttle.set_replicas(&resource.name, listed, node);
                }
            }
        }
        self.copy_budget.lock().set_rate(self.follower.limit());
    }
}

impl Throttle {
    /// Creates a throttle that averages over `windows` windows of `seconds` each.
    fn new(keys: Keys, [windows, seconds]: [i32; 2]) -> Self {
        let windows = u32::try_from(windows).unwrap_or(1);
        let seconds = u64::try_from(seconds).unwrap_or(1);
        Self {
            keys,
            limit: AtomicI64::new(i64::MAX),
            throttled: ArcSwap::default(),
            recent: Mutex::new(Samples::new(windows, Duration::from_secs(seconds))),
        }
    }

    /// Takes the limit from the first of `resources` that sets a rate.
    fn set_limit(&self, image: &MetadataImage, resources: &[&ConfigResource]) {
        let rate = |resource: &&ConfigResource| image.configs.get(resource, self.keys.rate)?.trim().parse().ok();
        let limit = resources.iter().find_map(rate);
        self.limit.store(limit.unwrap_or(i64::MAX), Ordering::Relaxed);
    }

    /// Returns the rate limit in bytes per second, if there is one.
    fn limit(&self) -> Option<u64> {
        let limit = self.limit.load(Ordering::Relaxed);
        (limit < i64::MAX).then(|| limit.try_into().unwrap_or(0))
    }

    fn set_replicas(&self, topic: &str, listed: &str, node: NodeId) {
        let replicas = Replicas::parse_for_broker(listed, node);
        let known = self.throttled.load();
        if known.get(topic) == replicas.as_ref() {
            return;
        }
        let mut throttled = BTreeMap::clone(&known);
        match replicas {
            Some(replicas) => throttled.insert(TopicName::new(topic), replicas),
            None => throttled.remove(topic),
        };
        self.throttled.store(throttled.into());
    }

    pub(crate) fn is_throttled(&self, name: &TopicPartition) -> bool {
        if self.keys.replicas.is_none() {
            return true;
        }
        match self.throttled.load().get(&name.topic) {
            None => false,
            Some(Replicas::All) => true,
            Some(Replicas::Of(partitions)) => partitions.contains(&name.partition),
        }
    }

    /// Counts the bytes transferred for a partition if its replica is throttled.
    pub(crate) fn count(&self, name: &TopicPartition, bytes: u64, now: impl FnOnce() -> Monotonic) {
        if self.is_throttled(name) {
            self.recent.lock().add(now(), bytes);
        }
    }

    /// Returns whether the recent rate exceeds the limit.
    pub(crate) fn is_exceeded(&self, now: Monotonic) -> bool {
        let mut recent = self.recent.lock();
        let (bytes, elapsed) = recent.total(now);
        let span = elapsed.max(recent.window());
        bytes as f64 / span.as_secs_f64() > self.limit.load(Ordering::Relaxed) as f64
    }
}

impl Replicas {
    fn parse_for_broker(listed: &str, node: NodeId) -> Option<Self> {
        if listed.trim() == "*" {
            return Some(Self::All);
        }
        let own = listed.split(',').filter_map(|item| {
            let (partition, broker) = item.trim().split_once(':')?;
            let partition = partition.parse().ok().map(PartitionId);
            partition.filter(|_| broker.parse() == Ok(node.0))
        });
        let own: Vec<PartitionId> = own.collect();
        (!own.is_empty()).then_some(Self::Of(own))
    }
}

const LEADER: Keys = Keys {
    rate: quota::LEADER_REPLICATION_THROTTLED_RATE.name(),
    replicas: Some(topic::LEADER_REPLICATION_THROTTLED_REPLICAS.name()),
};
const FOLLOWER: Keys = Keys {
    rate: quota::FOLLOWER_REPLICATION_THROTTLED_RATE.name(),
    replicas: Some(topic::FOLLOWER_REPLICATION_THROTTLED_REPLICAS.name()),
};
const MOVES: Keys = Keys {
    rate: quota::REPLICA_ALTER_LOG_DIRS_IO_MAX_BYTES_PER_SECOND.name(),
    replicas: None,
};

#[cfg(test)]
mod tests {
    use klamm_builders::metadata_records;
    use klamm_config::Properties;

    use super::*;

    /// Resource types as encoded in metadata records.
    const TOPIC: i8 = 2;
    const BROKER: i8 = 4;

    /// A test fixture with the throttles of broker 1 and the metadata image that configures them.
    struct Fixture {
        throttles: Throttles,
        image: MetadataImage,
    }

    impl Fixture {
        fn new() -> Self {
            let text =
                "node.id=1\nprocess.roles=broker\ncontroller.quorum.voters=2@c:9093\ncontroller.listener.names=C\n";
            let properties = Properties::parse(text.as_bytes()).unwrap();
            let config = NodeConfig::from_properties(&properties, &[]).unwrap();
            Self {
                throttles: Throttles::new(&config),
                image: MetadataImage::default(),
            }
        }

        fn set(&mut self, resource_type: i8, resource: &str, key: &str, value: Option<&str>) {
            let record = metadata_records::config(resource_type, resource, key, value);
            let mut delta = MetadataDelta::new(self.image.clone());
            delta.replay(&record).unwrap();
            self.image = delta.image().clone();
            self.throttles.apply_metadata(&delta, &self.image, NodeId(1));
        }
    }

    fn name(partition: i32) -> TopicPartition {
        TopicPartition::new("t", partition)
    }

    #[test]
    fn only_listed_replicas_of_this_broker_are_throttled() {
        let mut fixture = Fixture::new();
        for (listed, expected) in [
            (Some("0:1,1:2,2:1"), [true, false, true]),
            (Some("*"), [true; 3]),
            (Some("0:2"), [false; 3]),
            (Some("1:1"), [false, true, false]),
            (None, [false; 3]),
        ] {
            let key = "follower.replication.throttled.replicas";
            fixture.set(TOPIC, "t", key, listed);
            let throttled = [0, 1, 2].map(|partition| fixture.throttles.follower.is_throttled(&name(partition)));
            assert_eq!(throttled, expected, "{listed:?}");
            assert!(
                !fixture.throttles.leader.is_throttled(&name(0)),
                "that is the other direction"
            );
        }
    }

    #[test]
    fn a_second_of_more_than_the_rate_is_too_much_until_the_average_has_fallen() {
        let mut fixture = Fixture::new();
        let key = "leader.replication.throttled.rate";
        fixture.set(BROKER, "", key, Some("7"));
        fixture.set(BROKER, "1", key, Some("1000"));
        let at = |ms: u64| Monotonic(ms * 1_000_000);
        fixture.throttles.leader.count(&name(0), 5000, || at(0));
        assert!(
            !fixture.throttles.leader.is_exceeded(at(0)),
            "a replica that is not listed does not count"
        );
        fixture.set(TOPIC, "t", "leader.replication.throttled.replicas", Some("*"));
        let throttle = &fixture.throttles.leader;
        throttle.count(&name(0), 5000, || at(0));
        for (ms, exceeded) in [(0, true), (4900, true), (5000, false)] {
            assert_eq!(throttle.is_exceeded(at(ms)), exceeded, "{ms}");
        }
    }
}
