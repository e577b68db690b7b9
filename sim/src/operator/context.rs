//! The state that the tasks of an operator run share, and the topics that they use.

use std::collections::BTreeMap;
use std::time::Duration;

use klamm_io::sim::{SimBucket, SimRandom};
use klamm_io::{Random, time};
use klamm_metadata::ConfigResource;
use klamm_types::Uuid;
use parking_lot::Mutex;
use tokio::sync::RwLock;

use super::model::KeyModel;
use super::plan::Plan;
use super::settings::SettingValues;
use super::timeline::Timeline;
use crate::swarm::Member;
use crate::world::World;

pub(super) struct Context {
    pub(super) plan: Plan,
    pub(super) world: World,
    pub(super) timeline: Timeline,
    pub(super) bucket: SimBucket,
    pub(super) partitions: Vec<Partition>,
    pub(super) groups: Mutex<KeyModel>,
    /// The value that each changed setting had before its first change.
    pub(super) original_settings: Mutex<BTreeMap<ConfigResource, SettingValues>>,
    /// Commands and setting changes share this lock. The replacement of a failed disk excludes them, because it must succeed.
    pub(super) turn: RwLock<()>,
}

pub(super) struct Partition {
    pub(super) topic: &'static str,
    pub(super) index: i32,
    pub(super) model: Mutex<KeyModel>,
}

impl Context {
    pub(super) fn new(plan: Plan, world: World, timeline: Timeline, bucket: SimBucket) -> Self {
        let of_topic = |(topic, count): (&'static str, i32)| {
            (0..count).map(move |index| Partition {
                topic,
                index,
                model: Mutex::default(),
            })
        };
        Self {
            plan,
            world,
            timeline,
            bucket,
            partitions: TOPICS.into_iter().flat_map(of_topic).collect(),
            groups: Mutex::default(),
            original_settings: Mutex::default(),
            turn: RwLock::new(()),
        }
    }

    pub(super) fn now_ms(&self) -> u64 {
        self.world.verdict.now_ms()
    }

    pub(super) fn topic_id(&self, name: &str) -> Result<Uuid, String> {
        let id = self
            .timeline
            .newest()
            .image
            .topics
            .get_by_name(name)
            .map(|topic| topic.id);
        id.ok_or_else(|| format!("the topic {name} does not exist"))
    }

    pub(super) fn pick_broker(&self, random: &SimRandom) -> &Member {
        choose(random, &self.world.swarm.brokers().collect::<Vec<_>>())
    }

    /// Repeats `attempt` until it succeeds. If it fails for two minutes, its last error is a violation of `checker`.
    pub(super) async fn require<T>(
        &self,
        checker: &'static str,
        attempt: impl AsyncFnMut() -> Result<T, String>,
    ) -> Option<T> {
        let result = self.retry(REQUIRED_WITHIN_MS, attempt).await;
        result.map_err(|reason| self.world.verdict.report(checker, reason)).ok()
    }

    /// Repeats `attempt` until it succeeds or `limit_ms` have passed, and returns its last result.
    pub(super) async fn retry<T>(
        &self,
        limit_ms: u64,
        mut attempt: impl AsyncFnMut() -> Result<T, String>,
    ) -> Result<T, String> {
        let deadline = self.now_ms() + limit_ms;
        loop {
            let result = attempt().await;
            if result.is_ok() || self.now_ms() >= deadline {
                return result;
            }
            time::sleep(RETRY_BACKOFF).await;
        }
    }
}

impl AsRef<World> for Context {
    fn as_ref(&self) -> &World {
        &self.world
    }
}

pub(crate) fn choose<T: Copy>(random: &SimRandom, items: &[T]) -> T {
    items[random.below(items.len() as u64) as usize]
}

pub(crate) async fn sleep_between(random: &SimRandom, ms_min: u64, ms_max: u64) {
    time::sleep(Duration::from_millis(random.between(ms_min, ms_max))).await;
}

/// A topic with unlimited retention, which must never lose a record. It inherits its cleanup policy.
pub(super) const RETAINED: &str = "operator-retained";
/// A topic that inherits its retention, and also gets the destructive topic settings.
pub(super) const EXPIRING: &str = "operator-expiring";
/// A compacted topic with unlimited retention. It is the only one that is never tiered.
pub(super) const COMPACTED: &str = "operator-compacted";
/// The topics with their partition counts.
pub(super) const TOPICS: [(&str, i32); 3] = [(RETAINED, 2), (EXPIRING, 1), (COMPACTED, 2)];
const REQUIRED_WITHIN_MS: u64 = 120_000;
const RETRY_BACKOFF: Duration = Duration::from_millis(400);
