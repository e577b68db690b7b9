//! The random configuration of one run: node settings with small limits, a subset of the faults, and a mix of clients.
//!
//! `--with` matches the debug output of [`Swarm`], so the field names are part of the command line.
//!
//! This is swarm testing: a run with few kinds of faults explores each more deeply than a run with all of them.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use klamm_io::sim::{NetBehavior, SimRandom};
use klamm_io::{Io, Random};
use klamm_types::{NodeId, Timestamp};

use crate::group_intervals::GroupIntervals;
use crate::operations::Operations;
use crate::power_cut::RECOVERY_TIMEOUT;

#[derive(Clone, Debug)]
pub struct Swarm {
    pub members: Vec<Member>,
    /// A broker that registers with an incarnation ID like Apache Kafka's, so that no connection may work ahead for its partitions.
    pub foreign_broker: Option<NodeId>,
    /// The simulated duration of the safety phase.
    pub duration: Duration,
    /// The properties common to all nodes.
    pub properties: Vec<(String, String)>,
    /// `log.dirs` of each node.
    pub log_dirs: Vec<String>,
    /// Whether the metadata log has its own directory.
    pub has_metadata_dir: bool,
    /// Whether voters are dynamic (KIP-853) instead of listed in `controller.quorum.voters`.
    pub has_dynamic_voters: bool,
    pub faults: Faults,
    pub operations: Operations,
    pub net: Net,
    /// The first idempotent producer behaves like the Java producer, and the others misbehave.
    pub idempotent_producers: u64,
    pub plain_producers: u64,
    pub fetchers: u64,
    /// The number of consumers that behave like the Java consumer with default settings.
    pub java_consumers: u64,
    pub groups: u64,
    /// The number of members per classic group.
    pub group_members: u64,
    /// The number of consumer-protocol groups. `groups` counts the classic ones.
    pub consumer_groups: u64,
    pub consumer_members: u64,
    /// The number of streams groups.
    pub streams_groups: u64,
    pub streams_members: u64,
    /// The number of groups whose members migrate between the two protocols.
    pub mixed_groups: u64,
    pub mixed_members: u64,
    /// `group.consumer.migration.policy`
    pub migration_policy: &'static str,
    /// The session timeout of consumer and streams groups. Classic members choose their own.
    pub session_timeout_ms: u64,
    /// The number of transactional IDs. Every second ID has two clients that fence each other.
    pub tellers: u64,
    pub shares: Shares,
    pub deletes_records: bool,
    /// Whether replicas are moved between log directories.
    pub moves_replicas: bool,
    pub uses_sessions: bool,
    pub stable_topics: u64,
    pub think_ms_max: u64,
    pub admin_pause_ms_max: u64,
    pub fetch_bytes_max: i32,
    pub partition_bytes_max: i32,
}

/// The share group settings.
#[derive(Clone, Copy, Debug)]
pub struct Shares {
    pub groups: u64,
    /// The number of consumers per group.
    pub consumers: u64,
    /// `group.share.record.lock.duration.ms`
    pub lock_ms: u64,
    /// `group.share.delivery.count.limit`
    pub delivery_limit: i16,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    pub id: NodeId,
    pub host: String,
    pub roles: Roles,
}

/// `klamm.self.healing.silence.ms`
pub const SILENCE_TIMEOUT: Duration = Duration::from_millis(2500);

/// `process.roles`
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Roles {
    Combined,
    Controller,
    Broker,
}

#[derive(Clone, Copy, Debug)]
pub struct Faults {
    pub kill: bool,
    pub power_loss: bool,
    pub clean_stop: bool,
    /// The cluster has several nodes.
    pub is_cluster: bool,
    pub several_crash: bool,
    pub pause: bool,
    /// Leaders move while a follower is paused.
    pub leader_move: bool,
    /// The network between nodes is partitioned.
    pub cut: bool,
    /// Crashes occur in the middle of a disk operation rather than between two disk operations.
    pub in_operations: bool,
    /// A node may crash again during startup.
    pub while_starting: bool,
    pub recreation: bool,
    /// One of several log directories is temporarily missing or full.
    pub directory_away: bool,
    /// One of several log directories holds a stale copy of partitions from another.
    pub old_copy: bool,
    /// Logs have compaction gaps at startup.
    pub gaps: bool,
    pub disk_full: bool,
    pub write_error: bool,
    pub sync_error: bool,
    pub reset: bool,
    pub partition: bool,
    pub clock_step: bool,
    /// Files are corrupted between a stop and the next start.
    pub damage: bool,
    /// One of several log directories fails while its broker keeps running.
    pub directory_failure: bool,
    pub packet_loss: bool,
    /// One disk or all disks stop for a while.
    pub hang: bool,
}

/// The parameters from which a [`NetBehaviour`] is built.
#[derive(Clone, Debug)]
pub struct Net {
    pub latency: RangeInclusive<Duration>,
    pub resets_one_in: u64,
}

impl Swarm {
    pub fn draw(random: &SimRandom) -> Self {
        let mut swarm = Self::draw_without_operations(random);
        let operations = Operations::draw(&random.fork("operations"), &swarm.members, swarm.has_dynamic_voters);
        swarm.operations = operations;
        operations.adapt(&mut swarm);
        // A leader move reorders the replicas, which would override another reassignment.
        swarm.faults.leader_move = swarm.brokers().count() > 2 && !operations.reassignments && !operations.balancer;
        if swarm.faults.leader_move && random.fork("foreign broker").one_in(4) {
            swarm.foreign_broker = swarm.brokers().map(|broker| broker.id).max();
        }
        if operations.tiering {
            crate::tiering::adapt(&mut swarm, &random.fork("tiering"));
        }
        swarm
    }

    pub(crate) fn draw_without_operations(random: &SimRandom) -> Self {
        let cluster_random = random.fork("cluster");
        let members = members(SHAPES[cluster_random.below(SHAPES.len() as u64) as usize]);
        let log_dirs = [1, 1, 2, 3][cluster_random.below(4) as usize];
        let log_dirs: Vec<String> = (0..log_dirs).map(|number| format!("/logs-{number}")).collect();
        let has_metadata_dir = random.one_in(3);
        let has_dynamic_voters = random.one_in(2);
        let is_busy = random.one_in(3);
        // Use a separate random number stream for the consumer group settings, so that choosing them does not change the
        // rest of a seed's configuration.
        let consumer_random = random.fork("consumer groups");
        let intervals = GroupIntervals::draw(&random.fork("group intervals"));
        let mixed_random = random.fork("mixed groups");
        let migration_policy = POLICIES[mixed_random.below(POLICIES.len() as u64) as usize];
        let mut properties = properties(random, has_metadata_dir, members.len() > 1);
        properties.push(quorum_property(&members, has_dynamic_voters));
        properties.extend(consumer_group_properties(&consumer_random, migration_policy));
        let streams_random = random.fork("streams groups");
        let initial_delay = draw_property(&streams_random, "group.streams.initial.rebalance.delay.ms", 0, 500);
        properties.push(initial_delay);
        let brokers = members.iter().filter(|member| member.is_broker()).count();
        properties.extend(replication_properties(&random.fork("replication"), brokers));
        properties.extend(compaction_properties(&random.fork("compaction"), brokers));
        let shares = Shares::draw(&random.fork("share groups"));
        properties.extend(shares.properties(&random.fork("share group properties"), brokers));
        let properties = properties.into_iter().map(|(key, value)| (key.to_owned(), value));
        let faults = Faults::draw(random, log_dirs.len(), members.len());
        let is_lossless = faults.preserve_written_records();
        Self {
            tellers: random.fork("tellers").below(4) * u64::from(is_lossless),
            shares: if is_lossless { shares } else { shares.without_groups() },
            members,
            foreign_broker: None,
            duration: Duration::from_secs(random.between(8, 30)),
            properties: properties.chain(intervals.properties).collect(),
            has_metadata_dir,
            has_dynamic_voters,
            faults,
            operations: Operations::default(),
            net: Net {
                latency: Duration::from_micros(100)..=Duration::from_millis(random.between(1, 20)),
                resets_one_in: if random.one_in(4) { random.between(100, 1000) } else { 0 },
            },
            idempotent_producers: random.between(1, 3),
            plain_producers: random.between(0, 2),
            fetchers: random.between(1, 3),
            java_consumers: cluster_random.below(2),
            groups: random.between(0, 2),
            group_members: random.between(1, 3),
            consumer_groups: consumer_random.between(0, 2),
            consumer_members: consumer_random.between(1, 4),
            streams_groups: streams_random.below(3),
            streams_members: streams_random.between(1, 4),
            mixed_groups: mixed_random.between(0, 2),
            mixed_members: mixed_random.between(2, 5),
            migration_policy,
            session_timeout_ms: intervals.session_timeout_ms,
            moves_replicas: log_dirs.len() > 1 && random.fork("moves").one_in(2),
            log_dirs,
            deletes_records: random.one_in(2),
            uses_sessions: !random.one_in(4),
            stable_topics: random.between(1, 3),
            think_ms_max: if is_busy { 20 } else { 150 },
            admin_pause_ms_max: random.between(500, 5000),
            fetch_bytes_max: [1, 500, 1 << 20, 50 << 20][random.below(4) as usize],
            partition_bytes_max: [1, 300, 1 << 20][random.below(3) as usize],
        }
    }

    /// Sets a property of all nodes.
    pub(crate) fn set(&mut self, key: &str, value: &str) {
        self.properties.retain(|(known, _)| known != key);
        self.properties.push((key.to_owned(), value.to_owned()));
    }

    /// Returns the nodes that clients connect to.
    pub fn brokers(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| member.is_broker())
    }

    /// Returns the clients' wall-clock time, which is unaffected by clock faults on the nodes.
    pub fn wall(&self, io: &Io) -> Timestamp {
        io.clock.wall()
    }

    pub fn metadata_dir(&self) -> &str {
        if self.has_metadata_dir {
            METADATA_DIR
        } else {
            &self.log_dirs[0]
        }
    }
}

impl Faults {
    /// Returns whether no enabled fault can discard or hide written records.
    pub fn preserve_written_records(&self) -> bool {
        !(self.power_loss || self.sync_error || self.directory_away || self.old_copy || self.gaps)
    }

    /// Returns whether an enabled fault can make a disk reject a write or take a log offline.
    pub fn can_fail_writes(&self) -> bool {
        let affects_directories = self.directory_failure || self.directory_away || self.old_copy || self.damage;
        self.disk_full || self.write_error || self.sync_error || affects_directories
    }

    fn draw(random: &SimRandom, log_dirs: usize, nodes: usize) -> Self {
        let has_directory_faults = nodes == 1 && log_dirs > 1;
        let faults = Self {
            kill: random.one_in(2),
            power_loss: random.one_in(2),
            clean_stop: random.one_in(4),
            is_cluster: nodes > 1,
            several_crash: nodes > 1 && random.one_in(3),
            pause: nodes > 1 && random.one_in(3),
            leader_move: false,
            cut: nodes > 1 && random.one_in(2),
            in_operations: random.one_in(2),
            while_starting: random.one_in(3),
            recreation: random.one_in(4),
            directory_away: has_directory_faults && random.one_in(2),
            old_copy: log_dirs > 1 && random.one_in(if nodes == 1 { 2 } else { 4 }),
            gaps: random.one_in(if nodes == 1 { 4 } else { 10 }),
            disk_full: random.one_in(5),
            write_error: random.one_in(5),
            sync_error: random.one_in(5),
            reset: random.one_in(4),
            partition: random.one_in(4),
            clock_step: random.one_in(5),
            damage: false,
            directory_failure: nodes > 1 && log_dirs > 1 && random.one_in(2),
            packet_loss: random.one_in(6),
            hang: random.fork("hang").one_in(3),
        };
        Self {
            // Always enable some kind of crash, because most checks run after a restart.
            kill: faults.kill || !faults.power_loss,
            ..faults
        }
    }
}

impl Shares {
    fn draw(random: &SimRandom) -> Self {
        Self {
            groups: random.below(3),
            consumers: random.between(1, 4),
            lock_ms: random.between(1000, 4000),
            delivery_limit: random.between(2, 6) as i16,
        }
    }

    fn without_groups(self) -> Self {
        Self { groups: 0, ..self }
    }

    fn properties(self, random: &SimRandom, brokers: usize) -> Vec<(&'static str, String)> {
        vec![
            ("group.share.min.record.lock.duration.ms", "1000".to_owned()),
            ("group.share.record.lock.duration.ms", self.lock_ms.to_string()),
            ("group.share.delivery.count.limit", self.delivery_limit.to_string()),
            (
                "share.coordinator.state.topic.replication.factor",
                brokers.min(3).to_string(),
            ),
            ("share.coordinator.state.topic.min.isr", "1".to_owned()),
            ("share.coordinator.state.topic.num.partitions", "2".to_owned()),
            draw_property(random, "share.coordinator.state.topic.prune.interval.ms", 500, 5000),
            draw_property(random, "share.coordinator.snapshot.update.records.per.snapshot", 0, 20),
        ]
    }
}

impl Net {
    pub fn behaviour(&self) -> NetBehavior {
        NetBehavior {
            latency: self.latency.clone(),
            resets_one_in: self.resets_one_in,
            ..NetBehavior::default()
        }
    }
}

impl Member {
    pub fn is_broker(&self) -> bool {
        self.roles != Roles::Controller
    }

    pub fn is_controller(&self) -> bool {
        self.roles != Roles::Broker
    }
}

fn members([combined, controllers, brokers]: [usize; 3]) -> Vec<Member> {
    let roles = std::iter::repeat_n(Roles::Combined, combined)
        .chain(std::iter::repeat_n(Roles::Controller, controllers))
        .chain(std::iter::repeat_n(Roles::Broker, brokers));
    let member = |(id, roles)| Member {
        id: NodeId(id),
        host: format!("node-{id}"),
        roles,
    };
    (1..).zip(roles).map(member).collect()
}

fn draw_property(random: &SimRandom, key: &'static str, low: u64, high: u64) -> (&'static str, String) {
    (key, random.between(low, high).to_string())
}

fn quorum_property(members: &[Member], has_dynamic_voters: bool) -> (&'static str, String) {
    let controllers = members.iter().filter(|member| member.is_controller());
    let controllers = controllers.map(|member| {
        if has_dynamic_voters {
            format!("{}:9093", member.host)
        } else {
            format!("{}@{}:9093", member.id, member.host)
        }
    });
    let key = if has_dynamic_voters {
        "controller.quorum.bootstrap.servers"
    } else {
        "controller.quorum.voters"
    };
    (key, controllers.collect::<Vec<_>>().join(","))
}

fn properties(random: &SimRandom, has_metadata_dir: bool, is_cluster: bool) -> Vec<(&'static str, String)> {
    let mut properties: Vec<(&str, String)> = vec![
        ("controller.listener.names", "CONTROLLER".to_owned()),
        ("auto.create.topics.enable", "false".to_owned()),
        draw_property(random, "log.segment.delete.delay.ms", 0, 3000),
        draw_property(random, "log.retention.check.interval.ms", 500, 5000),
        draw_property(random, "log.flush.offset.checkpoint.interval.ms", 200, 5000),
        draw_property(random, "log.flush.start.offset.checkpoint.interval.ms", 200, 5000),
        draw_property(random, "replica.high.watermark.checkpoint.interval.ms", 200, 5000),
        draw_property(random, "max.incremental.fetch.session.cache.slots", 0, 3),
        draw_property(random, "num.network.threads", 1, 3),
        draw_property(random, "offsets.topic.num.partitions", 1, 3),
        draw_property(random, "group.coordinator.threads", 1, 2),
        ("group.min.session.timeout.ms", "500".to_owned()),
        draw_property(random, "group.initial.rebalance.delay.ms", 0, 500),
    ];
    if has_metadata_dir {
        properties.push(("metadata.log.dir", METADATA_DIR.to_owned()));
    }
    properties.extend(optional_properties(random, is_cluster));
    properties
}

fn consumer_group_properties(random: &SimRandom, policy: &str) -> Vec<(&'static str, String)> {
    let mut properties = vec![
        ("group.consumer.migration.policy", policy.to_owned()),
        ("group.consumer.regex.refresh.interval.ms", "10000".to_owned()),
    ];
    if random.one_in(2) {
        properties.push(("group.consumer.assignors", "range,uniform".to_owned()));
    }
    properties
}

/// Returns replication settings with short timeouts, so that ISR changes and broker fencing occur within a run.
fn replication_properties(random: &SimRandom, brokers: usize) -> Vec<(&'static str, String)> {
    let factor = brokers.min(3).to_string();
    let session_ms = random.between(1500, 6000);
    vec![
        ("default.replication.factor", factor.clone()),
        ("offsets.topic.replication.factor", factor.clone()),
        ("transaction.state.log.replication.factor", factor),
        ("transaction.state.log.min.isr", "1".to_owned()),
        ("transaction.state.log.num.partitions", "2".to_owned()),
        draw_property(random, "replica.lag.time.max.ms", 1000, 8000),
        draw_property(random, "replica.fetch.wait.max.ms", 50, 500),
        draw_property(random, "replica.fetch.backoff.ms", 50, 1000),
        draw_property(random, "num.replica.fetchers", 1, 2),
        // In half of the runs, partitions get their directories lazily and become idle in share sessions.
        ("klamm.lazy.partition.threshold", (session_ms % 2 * 10_000).to_string()),
        ("broker.session.timeout.ms", session_ms.to_string()),
        ("broker.heartbeat.interval.ms", (session_ms / 4).to_string()),
        ("klamm.self.healing.silence.ms", SILENCE_TIMEOUT.as_millis().to_string()),
        ("klamm.self.healing.stall.ms", "3000".to_owned()),
        (
            "klamm.unclean.recovery.timeout.ms",
            RECOVERY_TIMEOUT.as_millis().to_string(),
        ),
        draw_property(random, "leader.imbalance.check.interval.seconds", 1, 10),
    ]
}

/// Returns settings that make `__consumer_offsets` roll segments and compact within seconds.
///
/// With several brokers, the tombstone retention exceeds the longest downtime. Operator runs cover longer absences.
fn compaction_properties(random: &SimRandom, brokers: usize) -> Vec<(&'static str, String)> {
    let downtime_ms_max = if brokers > 1 { 30_000 } else { 0 };
    let tombstones_ms = downtime_ms_max + random.between(0, 5000);
    vec![
        draw_property(random, "log.roll.ms", 300, 5000),
        draw_property(random, "log.cleaner.backoff.ms", 20, 2000),
        ("log.cleaner.min.cleanable.ratio", "0".to_owned()),
        ("log.cleaner.delete.retention.ms", tombstones_ms.to_string()),
    ]
}

/// Returns settings that only some runs use.
fn optional_properties(random: &SimRandom, is_cluster: bool) -> Vec<(&'static str, String)> {
    let mut properties = Vec::new();
    if random.one_in(2) {
        properties.push(draw_property(
            random,
            "metadata.log.max.record.bytes.between.snapshots",
            1,
            2000,
        ));
    }
    if random.one_in(2) {
        properties.push((
            // A segment must be large enough for any batch, and a batch that changes all partitions has about 2,000 bytes.
            // Kafka's minimum segment size is 8 MiB, which is its maximum batch size.
            "internal.metadata.log.segment.bytes",
            random.between(4000, 12_000).to_string(),
        ));
    }
    if random.one_in(3) {
        properties.push(draw_property(random, "metadata.max.retention.bytes", 1, 3000));
    }
    if random.one_in(3) {
        properties.push(draw_property(random, "metadata.max.idle.interval.ms", 50, 2000));
    }
    // Set the node-level `min.insync.replicas` only on a single node. Multi-node clusters set it only in topic
    // configurations.
    if random.one_in(5) && !is_cluster {
        properties.push(("min.insync.replicas", "2".to_owned()));
    }
    if random.one_in(3) {
        // With a lower `fetch.max.bytes`, a consumer of all partitions could not keep up with the producers.
        properties.push(("fetch.max.bytes", "4096".to_owned()));
    }
    if random.one_in(3) {
        properties.push(draw_property(random, "log.flush.scheduler.interval.ms", 100, 1000));
        properties.push(draw_property(random, "log.flush.interval.ms", 100, 1000));
    }
    properties
}

/// Returns random configurations for a new topic. Some of the configurations affect the topic's durability and retention
/// guarantees; see [`crate::topics::LiveTopic`].
pub fn topic_configs(random: &SimRandom, operations: Operations) -> BTreeMap<String, String> {
    let mut configs = BTreeMap::new();
    let mut set = |key: &str, value: String| configs.insert(key.to_owned(), value);
    if !random.one_in(4) {
        set("internal.segment.bytes", random.between(200, 5000).to_string());
    }
    if random.one_in(2) {
        set("index.interval.bytes", random.between(0, 500).to_string());
    }
    if random.one_in(2) {
        set("flush.messages", "1".to_owned());
    }
    // Eligible leader replicas protect against corruption only if `min.insync.replicas` is at least two.
    if random.one_in(5) || operations.damage && !random.one_in(3) {
        // `min.insync.replicas` may exceed the number of replicas, in which case the brokers cap it at the number of
        // replicas.
        set("min.insync.replicas", "2".to_owned());
    }
    if random.one_in(3) {
        set("segment.index.bytes", random.between(4, 200).to_string());
    }
    if random.one_in(8) {
        set("retention.bytes", random.between(1000, 10_000).to_string());
    }
    if random.one_in(4) {
        set("message.timestamp.type", "LogAppendTime".to_owned());
    }
    configs
}

/// Returns a random topic configuration change that affects no guarantee. A value of `None` deletes the key.
pub fn altered_config(random: &SimRandom) -> (&'static str, Option<String>) {
    match random.below(6) {
        0 => (
            "compression.type",
            Some(COMPRESSIONS[random.below(6) as usize].to_owned()),
        ),
        1 => ("compression.type", None),
        2 => ("max.message.bytes", Some(random.between(300, 100_000).to_string())),
        3 => ("max.message.bytes", None),
        4 => ("segment.ms", Some(random.between(100, 10_000).to_string())),
        _ => ("index.interval.bytes", Some(random.between(0, 500).to_string())),
    }
}

const COMPRESSIONS: [&str; 6] = ["producer", "uncompressed", "gzip", "snappy", "lz4", "zstd"];
/// The migration policies. `bidirectional` appears twice to double its probability.
const POLICIES: [&str; 5] = ["bidirectional", "bidirectional", "upgrade", "downgrade", "disabled"];
/// The cluster shapes: the numbers of combined nodes, dedicated controllers and brokers.
const SHAPES: [[usize; 3]; 10] = [
    [1, 0, 0],
    [1, 0, 0],
    [1, 0, 0],
    [3, 0, 0],
    [3, 0, 0],
    [3, 0, 0],
    [3, 0, 1],
    [5, 0, 0],
    [0, 1, 3],
    [0, 3, 2],
];
const METADATA_DIR: &str = "/metadata";
