//! The choices of a mirror run. `--with` matches the debug output of [`Plan`].

use std::time::Duration;

use klamm_io::sim::SimRandom;

use crate::operator::choose;
use crate::swarm::Swarm;

#[derive(Clone, Debug)]
pub struct Plan {
    pub topics: Vec<Topic>,
    pub follows_log_start: bool,
    /// The source's `consumer_byte_rate` for the mirror.
    pub quota: Option<u64>,
    /// Whether a transaction has a pending offset commit for [`Topic::Unrelated`] during the whole run.
    pub has_unrelated_transaction: bool,
    /// Whether the mirror names its topics and groups. Compiling the default patterns takes about a tenth of a run's CPU time.
    pub lists_names: bool,
    pub slow_swap: Option<SlowSwap>,
    /// The time during which new faults start.
    pub duration: Duration,
    pub source: Swarm,
    pub destination: Swarm,
}

/// A slow segment swap at the source.
#[derive(Clone, Copy, Debug)]
pub struct SlowSwap {
    pub topic: Topic,
    /// The duration of each rename and directory sync. A swap has about 15 of them.
    pub step_delay: Duration,
}

/// The topics, each named after the events that it gets at the source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Topic {
    Stable,
    /// The topic is created after the mirror.
    Late,
    /// The topic is compacted, but keeps its tombstones and markers for the whole run.
    Compacted,
    /// The topic is compacted, and its tombstones and markers expire within seconds.
    Expiring,
    /// The topic is compacted, and the operator briefly lowers `delete.retention.ms`.
    Purged,
    /// The operator deletes records.
    Trimmed,
    /// Both clusters expire records within seconds.
    Retained,
    /// The mirror excludes the topic.
    Unrelated,
    Recreated,
    /// The topic permits unclean elections.
    Unclean,
}

impl Plan {
    pub fn draw(seed: u64) -> Self {
        let random = SimRandom::new(seed).fork("mirror");
        let compacted = choose(&random.fork("compacted"), &[Topic::Expiring, Topic::Purged]);
        let lossy = choose(
            &random,
            &[
                compacted,
                Topic::Trimmed,
                Topic::Retained,
                Topic::Recreated,
                Topic::Unclean,
            ],
        );
        let source_nodes = if lossy == Topic::Unclean || random.one_in(4) {
            3
        } else {
            1
        };
        let topics = vec![Topic::Stable, choose(&random, &[Topic::Late, Topic::Compacted]), lossy];
        let swapped = topics.iter().find(|topic| topic.is_compacted());
        let step_ms = choose(&random.fork("slow swap"), &[None, Some(40), Some(200), Some(800)]);
        Self {
            slow_swap: swapped.zip(step_ms).map(|(topic, step_ms)| SlowSwap {
                topic: *topic,
                step_delay: Duration::from_millis(step_ms),
            }),
            topics,
            follows_log_start: random.one_in(3),
            quota: choose(&random.fork("quota"), &[None, None, Some(3000), Some(10_000)]),
            has_unrelated_transaction: random.fork("unrelated").one_in(2),
            lists_names: !random.fork("names").one_in(4),
            duration: Duration::from_secs(random.between(6, 12)),
            source: draw_swarm(&random, SOURCE, source_nodes),
            destination: draw_swarm(&random, DESTINATION, choose(&random, &[1, 3])),
        }
    }

    /// Returns the options of `klamm mirror create`.
    pub(super) fn create_options(&self) -> String {
        let names = Vec::from_iter(self.topics.iter().map(|topic| topic.name())).join("|");
        let mut options = "--exclude-topics unrelated ".to_owned();
        options.extend(self.follows_log_start.then_some("--follow-log-start "));
        options.extend(self.lists_names.then(|| format!("--topics {names} --groups {GROUP}")));
        options
    }
}

impl Topic {
    /// Returns the name of the topic, which is also that of its transactional ID.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Stable => "stable",
            Self::Late => "late",
            Self::Compacted => "compacted",
            Self::Expiring => "expiring",
            Self::Purged => "purged",
            Self::Trimmed => "trimmed",
            Self::Retained => "retained",
            Self::Unrelated => "unrelated",
            Self::Recreated => "recreated",
            Self::Unclean => "unclean",
        }
    }

    /// Returns the configs, sorted by name.
    pub(super) fn configs(self) -> &'static [(&'static str, &'static str)] {
        match self {
            Self::Stable | Self::Trimmed | Self::Recreated | Self::Unrelated => &[],
            Self::Retained => &[("retention.ms", "3000"), ("segment.ms", "700")],
            Self::Late => &[("message.timestamp.type", "LogAppendTime")],
            Self::Compacted => &[
                ("cleanup.policy", "compact"),
                ("delete.retention.ms", "86400000"),
                ("segment.ms", "700"),
            ],
            Self::Expiring => &[
                ("cleanup.policy", "compact"),
                ("delete.retention.ms", "2500"),
                ("segment.ms", "700"),
            ],
            Self::Purged => &[
                ("cleanup.policy", "compact"),
                ("delete.retention.ms", "86400000"),
                ("min.cleanable.dirty.ratio", "0"),
                ("segment.ms", "700"),
            ],
            Self::Unclean => &[("unclean.leader.election.enable", "true")],
        }
    }

    pub(super) fn is_compacted(self) -> bool {
        matches!(self, Self::Compacted | Self::Expiring | Self::Purged)
    }

    pub(super) fn may_lose_tombstones(self) -> bool {
        matches!(self, Self::Expiring | Self::Purged)
    }

    /// Returns whether the source may reuse an offset for another record.
    pub(super) fn may_diverge(self) -> bool {
        matches!(self, Self::Recreated | Self::Unclean)
    }
}

/// Draws a cluster of one or three combined nodes, whose host names start with `site`.
pub(super) fn draw_swarm(random: &SimRandom, site: &str, nodes: usize) -> Swarm {
    let mut swarms =
        (0_u64..).map(|attempt| Swarm::draw_without_operations(&random.fork(&format!("{site} {attempt}"))));
    let mut swarm = swarms
        .find(|swarm| swarm.members.len() == nodes)
        .expect("the sequence is endless");
    let hosts = swarm.members.iter_mut().map(|member| &mut member.host);
    for text in hosts.chain(swarm.properties.iter_mut().map(|(_, value)| value)) {
        *text = text.replace("node-", &format!("{site}-"));
    }
    swarm.faults.while_starting = false;
    // A batch of mirror entries can exceed these tiny segments.
    swarm
        .properties
        .retain(|(key, _)| key != "internal.metadata.log.segment.bytes");
    swarm.set("klamm.mirror.sync.interval.ms", "1000");
    // With this setting, a power loss excuses no lost record.
    swarm.set("log.flush.interval.messages", "1");
    swarm.set("log.initial.task.delay.ms", "0");
    swarm.set("log.roll.ms", "5000");
    swarm.set("log.cleaner.backoff.ms", "700");
    swarm.set("replica.fetch.wait.max.ms", "500");
    swarm.set("metadata.max.idle.interval.ms", "2000");
    swarm
}

pub(super) const SOURCE: &str = "source";
pub(super) const DESTINATION: &str = "destination";
/// The group of all topics, which therefore moves in waves.
pub(super) const GROUP: &str = "application";
