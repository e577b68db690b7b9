//! One node under test on its simulated host: formatting, startup, clean shutdown, kill and power loss.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use klamm::{Node, NodeOptions};
use klamm_config::{NodeConfig, Properties};
use klamm_io::metrics::{Reading, Sample};
use klamm_io::sim::{Fault, SimDisk, SimHost, SimRandom, Simulation};
use klamm_io::{Disk, Random, TaskHandle, TaskKind, Tasks, time};
use klamm_log::OffsetCheckpoint;
use klamm_log::meta_properties::MetaProperties;
use klamm_metadata::BOOT_ID_PATH;
use klamm_quorum::{FormatOptions, METADATA_LOG_DIR, PublishedImage};
use klamm_types::{NodeId, PartitionId, TopicPartition, Uuid};
use tokio::sync::oneshot;

use crate::cluster::Identity;
use crate::coverage::Coverage;
use crate::durability::StopKind;
use crate::link::CLIENT_PORT;
use crate::swarm::{Member, Roles};
use crate::topics::STABLE;
use crate::world::World;

pub struct Server {
    world: World,
    member: Member,
    pub host: SimHost,
    node: Option<Node>,
    /// The task that records all metadata that the node publishes.
    observer: Option<TaskHandle>,
    /// The index of the `log.dirs` entry to omit at the next start.
    pub absent_dir: Option<usize>,
}

/// The outcome of a start attempt.
#[derive(Debug)]
pub enum StartOutcome {
    Up,
    /// The injected crash occurred before startup completed.
    Crashed,
    /// Startup failed with this message.
    Failed(String),
}

impl Server {
    /// Creates a host and formats its directories.
    pub fn new(simulation: &Simulation, world: &World, member: &Member, identity: &Identity) -> anyhow::Result<Self> {
        let server = Self {
            world: world.clone(),
            member: member.clone(),
            host: simulation.host(&member.host),
            node: None,
            observer: None,
            absent_dir: None,
        };
        server.format(identity).context("cannot format the directories")?;
        Ok(server)
    }

    pub fn config(&self) -> anyhow::Result<Arc<NodeConfig>> {
        let id = self.member.id;
        let host = &self.member.host;
        let roles = match self.member.roles {
            Roles::Combined => "broker,controller",
            Roles::Controller => "controller",
            Roles::Broker => "broker",
        };
        let mut properties = Properties::default();
        for (key, value) in &self.world.swarm.properties {
            properties.set(key, value.clone());
        }
        properties.set("node.id", id.to_string());
        properties.set("process.roles", roles.to_owned());
        properties.set("listeners", listeners(&self.member));
        if self.is_broker() && self.world.timeline.is_some() {
            // As in Kafka, a dynamically added listener could otherwise never be removed, because it would be advertised.
            properties.set("advertised.listeners", listeners(&self.member));
        }
        if self.world.swarm.operations.follower_fetching {
            properties.set("broker.rack", host.clone());
        }
        let dirs = self.world.swarm.log_dirs.iter().enumerate();
        let dirs = dirs.filter(|(number, _)| Some(*number) != self.absent_dir);
        properties.set(
            "log.dirs",
            dirs.map(|(_, dir)| dir.as_str()).collect::<Vec<_>>().join(","),
        );
        let config = NodeConfig::from_properties(&properties, &[]).context("invalid node properties")?;
        Ok(Arc::new(config))
    }

    fn format(&self, identity: &Identity) -> Result<(), klamm_quorum::FormatError> {
        let swarm = &self.world.swarm;
        let mut directories: Vec<PathBuf> = swarm.log_dirs.iter().map(PathBuf::from).collect();
        if swarm.has_metadata_dir {
            directories.push(PathBuf::from(swarm.metadata_dir()));
        }
        let options = FormatOptions {
            node_id: self.member.id,
            cluster_id: identity.cluster_id.clone(),
            directories,
            metadata_dir: PathBuf::from(swarm.metadata_dir()),
            release_version: None,
            features: BTreeMap::new(),
            ignore_formatted: false,
            scram: Vec::new(),
            has_dynamic_quorum: swarm.has_dynamic_voters,
            initial_voters: (swarm.has_dynamic_voters && self.member.is_controller()).then(|| identity.voters.clone()),
        };
        klamm_quorum::format(&self.host.io(), &options).map(|_| ())
    }

    pub fn disk(&self) -> &SimDisk {
        &self.host.disk
    }

    pub fn metadata_log_dir(&self) -> PathBuf {
        Path::new(self.world.swarm.metadata_dir()).join(METADATA_LOG_DIR)
    }

    /// Returns the paths of a partition's segments.
    pub fn segments(&self, topic: &str, partition: i32) -> Vec<PathBuf> {
        let dir = self.partition_dir(topic, partition);
        dir.map(|(_, dir)| segments(self.disk(), &dir)).unwrap_or_default()
    }

    /// Returns the index of the log directory that holds a partition, and the partition's path.
    pub fn partition_dir(&self, topic: &str, partition: i32) -> Option<(usize, PathBuf)> {
        let name = format!("{topic}-{partition}");
        let dirs = self.world.swarm.log_dirs.iter().map(|dir| Path::new(dir).join(&name));
        let dirs = dirs.enumerate();
        let mut found: Vec<(usize, PathBuf)> = dirs
            .filter(|(_, dir)| self.disk().exists(dir).unwrap_or(false))
            .collect();
        // A power loss at the end of a replica move can leave the log in both directories. The node uses the directory that
        // the metadata names.
        if found.len() > 1
            && let Some(registered) = self.registered_dir(topic, partition)
        {
            found.sort_by_key(|(number, _)| *number != registered);
        }
        found.into_iter().next()
    }

    /// Whether the metadata names the log directory that holds a partition of this running node.
    pub fn is_in_registered_dir(&self, topic: &str, partition: i32) -> bool {
        let found = self.partition_dir(topic, partition).map(|(number, _)| number);
        found.is_some() && found == self.registered_dir(topic, partition)
    }

    /// Returns the index of the log directory that the metadata assigns to this node's replica.
    fn registered_dir(&self, topic: &str, partition: i32) -> Option<usize> {
        let published = self.node.as_ref()?.metadata().load();
        let topic = published.image.topics.get_by_name(topic)?;
        let registered = topic.partition(PartitionId(partition))?.directory(self.id())?;
        self.world.swarm.log_dirs.iter().position(|dir| {
            let properties = MetaProperties::read(self.disk(), Path::new(dir)).ok().flatten();
            properties.is_some_and(|properties| properties.directory_id == Some(registered))
        })
    }

    /// Counts the replicas that are moving between log directories.
    pub fn moves_count(&self) -> usize {
        let lists = self
            .world
            .swarm
            .log_dirs
            .iter()
            .map(|dir| self.disk().list(Path::new(dir)));
        let entries = lists.flat_map(|list| list.unwrap_or_default());
        entries.filter(|entry| entry.name.ends_with("-future")).count()
    }

    pub fn is_up(&self) -> bool {
        self.node.is_some()
    }

    pub fn id(&self) -> NodeId {
        self.member.id
    }

    pub fn is_broker(&self) -> bool {
        self.member.is_broker()
    }

    pub fn is_controller(&self) -> bool {
        self.member.is_controller()
    }

    /// Returns the newest metadata that the node has published, or `None` while it is down.
    pub fn metadata(&self) -> Option<Arc<PublishedImage>> {
        self.node.as_ref().map(|node| node.metadata().load())
    }

    /// Starts the node, and injects crashes during startup if the swarm enables them.
    ///
    /// # Errors
    /// Startup failed; the error is the node's message.
    pub async fn start(&mut self, random: &SimRandom) -> Result<(), String> {
        let faults = self.world.swarm.faults;
        for attempt in 0.. {
            let crash_again = faults.while_starting && attempt < 3 && random.one_in(2);
            let crash_after = crash_again.then(|| random.below(80));
            match self.try_start(crash_after).await {
                StartOutcome::Up => break,
                StartOutcome::Crashed => {
                    self.world.counters.hit(Coverage::CrashedWhileStarting);
                    let stop_kind = if faults.power_loss && random.one_in(2) {
                        StopKind::PowerLoss
                    } else {
                        StopKind::Kill
                    };
                    self.stop(stop_kind).await;
                }
                StartOutcome::Failed(reason) => return Err(reason),
            }
            if self.world.verdict.is_violated() {
                return Ok(());
            }
        }
        self.disk().clear_faults();
        Ok(())
    }

    /// Starts recording the partition registrations that the node publishes, beginning with its current metadata.
    fn observe(&mut self) {
        let Some(node) = &self.node else { return };
        let id = self.id();
        let metadata = node.metadata().clone();
        let world = self.world.clone();
        let read = move |previous: &PublishedImage, published: &PublishedImage| {
            if let Some(violation) = world.history.record_published(id, &published.image) {
                world.verdict.report("registrations", violation);
            }
            if let Some(timeline) = &world.timeline {
                timeline.record(world.verdict.now_ms(), id, published);
            }
            if world.swarm.operations.balancer {
                crate::checkers::balancer::check_changes(&world, previous, published);
            }
        };
        let mut last = metadata.load();
        read(&last, &last);
        // Use a separate task set, because the node waits for its own tasks at shutdown.
        let observer = Tasks::new().spawn(TaskKind::Workload, async move {
            loop {
                metadata
                    .wait_until(|newest| newest.last_offset > last.last_offset)
                    .await;
                let newest = metadata.load();
                if newest.last_offset <= last.last_offset {
                    return;
                }
                read(&last, &newest);
                last = newest;
            }
        });
        self.observer = Some(observer);
    }

    /// Makes one attempt to start the node. If `crash_after` is set, the disk is powered off after that many further disk
    /// changes.
    pub async fn try_start(&mut self, crash_after: Option<u64>) -> StartOutcome {
        self.provide_boot_id();
        if let Some(changes) = crash_after {
            self.disk().inject(Fault::power_off_after(changes));
        }
        if self.moves_count() > 0 {
            self.world.counters.hit(Coverage::MoveInterrupted);
        }
        let io = self.host.io();
        let options = match self.config() {
            Ok(config) => NodeOptions {
                config,
                incarnation_id: self.draw_foreign_incarnation_id(),
            },
            Err(e) => return StartOutcome::Failed(format!("{e:#}")),
        };
        let (sender, receiver) = oneshot::channel();
        let start = {
            let io = io.clone();
            async move {
                // The receiver is dropped if the node was killed during startup.
                let _ = sender.send(Node::start(io, options).await);
            }
        };
        io.tasks.spawn(TaskKind::Workload, start);
        let started = tokio::select! {
            biased;
            () = crashed(self.disk()) => StartOutcome::Crashed,
            fatal = io.tasks.fatal() => StartOutcome::Failed(format!("{}: {}", fatal.kind.name(), fatal.reason)),
            receiver = receiver => match receiver {
                Ok(Ok(node)) => {
                    self.node = Some(node);
                    self.observe();
                    StartOutcome::Up
                }
                Ok(Err(e)) => StartOutcome::Failed(e.to_string()),
                Err(_) => StartOutcome::Failed("the startup task panicked".to_owned()),
            },
            () = time::sleep(START_LIMIT) => StartOutcome::Failed(format!("not up after {} s", START_LIMIT.as_secs())),
        };
        // The last disk change of the startup may have triggered the crash.
        let started = if self.disk().is_on() {
            started
        } else {
            StartOutcome::Crashed
        };
        self.world
            .verdict
            .trace(|| format!("{} starts: {started:?}", self.member.host));
        self.inspect_process();
        started
    }

    /// Returns an incarnation ID that does not promise to recognize every retry, if this is the swarm's foreign broker.
    fn draw_foreign_incarnation_id(&self) -> Option<Uuid> {
        (self.world.swarm.foreign_broker == Some(self.id())).then(|| self.world.random.uuid())
    }

    /// Creates the file with the boot ID unless it exists. After a disk fault, the node starts without one.
    fn provide_boot_id(&self) {
        let path = Path::new(BOOT_ID_PATH);
        if self.disk().exists(path).is_ok_and(|exists| !exists) {
            let boot_id = format!("{:x}", self.world.random.next_u64());
            let created = path.parent().map(|parent| self.disk().create_dir_all(parent));
            drop(created.map(|_| self.disk().replace(path, boot_id.as_bytes())));
        }
    }

    /// Stops the node, even if it has partly failed, and clears all disk faults.
    pub async fn stop(&mut self, stop_kind: StopKind) {
        self.world
            .verdict
            .trace(|| format!("{} stops: {stop_kind:?}", self.member.host));
        self.inspect_process();
        if let Some(observer) = self.observer.take() {
            observer.abort();
        }
        let history = self.world.history.clone();
        let id = self.member.id;
        match stop_kind {
            StopKind::Clean => {
                if let Some(node) = self.node.take() {
                    node.stop().await;
                }
                self.host.kill();
                history.record_stop(id, stop_kind);
                self.world.counters.hit(Coverage::StoppedCleanly);
            }
            StopKind::Kill | StopKind::Damaged => {
                self.host.kill();
                history.record_stop(id, stop_kind);
                self.world.counters.hit(Coverage::Killed);
            }
            StopKind::PowerLoss => {
                self.host.power_off();
                history.record_stop(id, stop_kind);
                time::sleep(Duration::from_millis(self.world.random.between(1, 1000))).await;
                self.host.power_on();
                self.world.counters.hit(Coverage::PowerLost);
            }
        }
        self.node = None;
        self.disk().clear_faults();
        self.disk().set_capacity(None);
        if stop_kind == StopKind::PowerLoss {
            // The file is missing if the node has not started since the last power loss.
            let _ = self.disk().remove_file(Path::new(BOOT_ID_PATH));
        }
        let is_monotonic = !self.world.swarm.operations.may_shrink_synced_logs();
        history.record_flushed(id, self.recovery_points(), is_monotonic);
        // Let the runtime drop the old process's tasks, which happens at their next poll.
        time::sleep(Duration::from_millis(1)).await;
        self.world.verdict.trace(|| self.listing());
    }

    /// Returns the checkpointed recovery points. Only topics that are never deleted are included, because a checkpoint
    /// entry could belong to an earlier topic of the same name.
    fn recovery_points(&self) -> BTreeMap<TopicPartition, i64> {
        let mut points: BTreeMap<TopicPartition, i64> = BTreeMap::new();
        for dir in &self.world.swarm.log_dirs {
            let checkpoint = OffsetCheckpoint::RecoveryPoint.read(self.disk(), Path::new(dir));
            let checkpoint = checkpoint.unwrap_or_default().into_iter();
            // Ignore the checkpoint entry of a replica that is still moving into this log directory. That replica's
            // directory still has its `-future` name.
            let is_here = |partition: &TopicPartition| {
                let dir = Path::new(dir).join(partition.to_string());
                self.disk().exists(&dir).unwrap_or(false)
            };
            let stable = checkpoint.filter(|(partition, _)| partition.topic.starts_with(STABLE) && is_here(partition));
            points.extend(stable.map(|(partition, offset)| (partition, offset.0)));
        }
        points
    }

    /// Lists the files of all partitions, for the verbose trace.
    pub fn listing(&self) -> String {
        let mut text = format!("files of {}:", self.member.host);
        for log_dir in self.world.swarm.log_dirs.iter().map(Path::new) {
            let starts = OffsetCheckpoint::LogStartOffset.read(self.disk(), log_dir);
            text += &format!("\n  {}: log starts {:?}", log_dir.display(), starts.unwrap_or_default());
            let dirs = self.disk().list(log_dir).unwrap_or_default().into_iter();
            for dir in dirs.filter(|entry| entry.is_dir).map(|entry| log_dir.join(entry.name)) {
                let files = self.disk().list(&dir).unwrap_or_default();
                let files: Vec<String> = files.iter().map(|file| format!("{} {}", file.name, file.len)).collect();
                let epochs = self
                    .disk()
                    .read(&dir.join("leader-epoch-checkpoint"))
                    .unwrap_or_default();
                let epochs = String::from_utf8_lossy(&epochs).replace('\n', ";");
                text += &format!("\n    {}: epochs {epochs} files {}", dir.display(), files.join(", "));
            }
        }
        text
    }

    /// Waits until the node fails fatally, and returns the reason.
    pub async fn failed(&self) -> String {
        let fatal = self.host.io().tasks.fatal().await;
        format!("{}: {}", fatal.kind.name(), fatal.reason)
    }

    /// Returns the value of a counter without labels since the node's last start.
    pub fn counter(&self, name: &str) -> u64 {
        let mut samples = self.host.io().metrics.list().into_iter();
        match samples.find(|sample| sample.metric.name == name && sample.labels.is_empty()) {
            Some(Sample {
                reading: Reading::Counter(count),
                ..
            }) => count,
            _ => 0,
        }
    }

    /// Returns whether a counter or a gauge is above zero for any of its labels.
    pub fn has_positive_metric(&self, name: &str) -> bool {
        let mut samples = self.host.io().metrics.list().into_iter();
        samples.any(|sample| {
            sample.metric.name == name && matches!(sample.reading, Reading::Counter(1..) | Reading::Gauge(1..))
        })
    }

    fn inspect_process(&self) {
        let panics = self.host.io().tasks.panics();
        if panics > 0 {
            self.world
                .verdict
                .report("panics", format!("{panics} tasks of the node panicked"));
        }
        let is_violation = |sample: &Sample| {
            sample.metric.name == INVARIANT_VIOLATIONS && !matches!(sample.reading, Reading::Counter(0))
        };
        if self.host.io().metrics.list().iter().any(is_violation) {
            let message = format!(
                "{} took a partition offline; KLAMM_LOG=error shows why",
                self.member.host
            );
            self.world.verdict.report("invariants", message);
        }
    }
}

/// Returns the value of `listeners` in a node's properties.
pub fn listeners(member: &Member) -> String {
    let client = format!("PLAINTEXT://{}:{CLIENT_PORT}", member.host);
    let controller = format!("CONTROLLER://{}:{CONTROLLER_PORT}", member.host);
    match member.roles {
        Roles::Combined => format!("{client},{controller}"),
        Roles::Controller => controller,
        Roles::Broker => client,
    }
}

/// The segments in a partition's directory, by base offset.
pub fn segments(disk: &SimDisk, dir: &Path) -> Vec<PathBuf> {
    let files = disk.list(dir).unwrap_or_default().into_iter();
    let logs = files.filter(|file| file.name.ends_with(".log"));
    logs.map(|file| dir.join(file.name)).collect()
}

/// Waits until the disk is powered off.
pub async fn crashed(disk: &SimDisk) {
    while disk.is_on() {
        time::sleep(Duration::from_millis(1)).await;
    }
}

pub const CONTROLLER_PORT: u16 = 9093;
const START_LIMIT: Duration = Duration::from_secs(60);
const INVARIANT_VIOLATIONS: &str = "klamm_partition_invariant_violations_total";
