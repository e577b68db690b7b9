//! Nodes that start as the Helm chart's pods do. A node's ID is its index, and the first nodes are the controllers.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use klamm_config::{NodeConfig, Properties};
use klamm_io::sim::{SimDisk, SimHost, Simulation};
use klamm_io::{Disk, Io, TaskKind, time};
use klamm_log::MetaProperties;
use klamm_metadata::{ConfigResource, ResourceType};
use klamm_quorum::{CopyPosition, Founding, FoundingPeer, MetadataCopy, RecoveryOptions};
use klamm_types::{NodeId, Uuid};
use parking_lot::Mutex;

use crate::voters::node::{CLUSTER_ID, DIR, Node, PORT, host_name};
use crate::voters::{AcknowledgedGroups, change};

pub(super) struct Cluster {
    pub(super) hosts: Vec<SimHost>,
    pub(super) controllers: usize,
    pub(super) extra_properties: String,
    pub(super) acknowledged: AcknowledgedGroups,
    /// The nodes that have opened their logs, with their directory IDs.
    running: Arc<Mutex<BTreeMap<usize, (Node, Uuid)>>>,
    started: BTreeSet<usize>,
    changes: u64,
}

impl Cluster {
    pub(super) fn new(simulation: &Simulation, controllers: usize, brokers: usize) -> Self {
        Self {
            hosts: (0..controllers + brokers)
                .map(|index| simulation.host(&host_name(index as i32)))
                .collect(),
            controllers,
            extra_properties: String::new(),
            acknowledged: Arc::default(),
            running: Arc::default(),
            started: BTreeSet::new(),
            changes: 0,
        }
    }

    pub(super) fn config(&self, index: usize) -> Arc<NodeConfig> {
        let address = |index: usize| format!("{}:{PORT}", host_name(index as i32));
        let role = if index < self.controllers {
            format!(
                "controller\nlisteners=CONTROLLER://{}\ncontroller.quorum.auto.join.enable=true",
                address(index)
            )
        } else {
            "broker\nlisteners=PLAINTEXT://localhost:9092".to_owned()
        };
        let text = format!(
            "process.roles={role}\nnode.id={index}\ncontroller.listener.names=CONTROLLER\nlog.dirs={DIR}\n\
             controller.quorum.bootstrap.servers={}\n{}",
            Vec::from_iter((0..self.controllers).map(address)).join(","),
            self.extra_properties
        );
        Arc::new(NodeConfig::from_properties(&Properties::parse(text.as_bytes()).unwrap(), &[]).unwrap())
    }

    pub(super) fn start(&mut self, index: usize) {
        let peer = |index: usize| FoundingPeer {
            id: NodeId(index as i32),
            host: host_name(index as i32),
            controller_port: (index < self.controllers).then_some(PORT),
        };
        let nodes = (0..self.hosts.len()).map(peer).collect();
        self.start_among(index, nodes);
    }

    /// Starts a node that takes `nodes` for the whole cluster, unless it is started.
    pub(super) fn start_among(&mut self, index: usize, nodes: Vec<FoundingPeer>) {
        if !self.started.insert(index) {
            return;
        }
        let io = self.hosts[index].io();
        let config = self.config(index);
        let running = self.running.clone();
        let disks = Vec::from_iter(nodes.iter().map(|node| self.hosts[node.id.0 as usize].disk.clone()));
        self.hosts[index].io().tasks.spawn(TaskKind::Quorum, async move {
            let scrape = |peer: &FoundingPeer| {
                let running = running.clone();
                let index = peer.id.0 as usize;
                let delay = io.random.below(200);
                async move {
                    let text = running
                        .lock()
                        .get(&index)
                        .map(|(node, id)| metrics_text(index, node, *id));
                    time::sleep(Duration::from_millis(delay)).await;
                    text.filter(|_| delay > 5).ok_or_else(|| "unreachable".to_owned())
                }
            };
            let was_formatted = directory_id(&*io.disk).is_some();
            let founding = Founding {
                config: &config,
                cluster_id: CLUSTER_ID,
                nodes: &nodes,
            };
            founding.format(&io, scrape).await.map_err(|error| error.to_string())?;
            let has_founded = !was_formatted && io.disk.exists(Path::new(LOG_DIR)).unwrap_or(false);
            if has_founded && disks.iter().any(has_records) {
                return Err("founded a second quorum".to_owned());
            }
            let id = directory_id(&*io.disk).ok_or("the disk is off")?;
            let node = Node::start_with(&io, config.clone(), id).await?;
            running.lock().insert(index, (node, id));
            Ok::<(), String>(())
        });
    }

    pub(super) fn start_all(&mut self) {
        (0..self.hosts.len()).for_each(|index| self.start(index));
    }

    pub(super) fn kill(&mut self, index: usize) {
        self.running.lock().remove(&index);
        self.started.remove(&index);
        self.hosts[index].disk.clear_faults();
        self.hosts[index].kill();
    }

    pub(super) fn kill_all(&mut self) {
        (0..self.hosts.len()).for_each(|index| self.kill(index));
    }

    pub(super) fn lose_power(&mut self, index: usize) {
        self.hosts[index].power_off();
        self.hosts[index].power_on();
        self.kill(index);
    }

    pub(super) fn lose_volume(&mut self, index: usize) {
        self.kill(index);
        let disk = &self.hosts[index].disk;
        if disk.exists(Path::new(DIR)).unwrap() {
            disk.remove_dir_all(Path::new(DIR)).unwrap();
        }
        disk.make_durable();
    }

    pub(super) fn node(&self, index: usize) -> Node {
        self.running.lock()[&index].0.clone()
    }

    /// Sends a change to all controllers, and lets the cluster run for `millis`.
    pub(super) async fn run_for(&mut self, millis: u64) {
        self.changes += 1;
        for (index, (node, _)) in self.running.lock().range(..self.controllers) {
            let change = change(
                node.controller.clone(),
                format!("g{}", self.changes),
                self.acknowledged.clone(),
            );
            self.hosts[*index].io().tasks.spawn(TaskKind::Client, change);
        }
        time::sleep(Duration::from_millis(millis)).await;
    }

    /// Returns whether, within a time limit, a change is acknowledged, all started controllers are voters, and all started
    /// nodes have every acknowledged change.
    pub(super) async fn converges(&mut self) -> bool {
        let before = self.acknowledged.lock().len();
        for _ in 0..30 {
            self.run_for(1000).await;
            let running = self.running.lock();
            let acknowledged = self.acknowledged.lock();
            let is_current = |(index, (node, id)): (&usize, &(Node, Uuid))| {
                let published = node.metadata.load();
                let key = klamm_raft::ReplicaKey::new(NodeId(*index as i32), *id);
                let has_group = |group: &String| {
                    let resource = ConfigResource::new(ResourceType::Group, group);
                    published.image.configs.for_resource(&resource).next().is_some()
                };
                node.quorum.status().voters.is_voter(key) == (*index < self.controllers)
                    && acknowledged.iter().all(has_group)
            };
            if acknowledged.len() > before && running.len() == self.started.len() && running.iter().all(is_current) {
                return true;
            }
        }
        false
    }

    /// Returns the error with which a node has stopped.
    pub(super) async fn failure(&self, index: usize) -> Option<String> {
        let tasks = self.hosts[index].io().tasks;
        let fatal = time::timeout(Duration::from_millis(1), tasks.fatal()).await;
        fatal.ok().map(|fatal| fatal.reason)
    }

    pub(super) fn position(&self, index: usize) -> Option<CopyPosition> {
        MetadataCopy::read(&self.hosts[index].io(), Path::new(DIR))
            .unwrap()
            .map(|copy| copy.position)
    }

    /// Inspects all nodes, and copies the metadata of `source` to the controller `target`, as the runbook describes.
    pub(super) fn prepare_recovery(&self, target: usize, source: usize) -> (Io, RecoveryOptions) {
        let from = &self.hosts[source].disk;
        let to = &self.hosts[target].disk;
        for dir in [DIR, LOG_DIR] {
            let copy = format!("/copy{dir}");
            to.create_dir_all(Path::new(&copy)).unwrap();
            for entry in from
                .list(Path::new(dir))
                .unwrap()
                .iter()
                .filter(|entry| !entry.is_dir && !entry.name.ends_with("index"))
            {
                let bytes = from.read(&Path::new(dir).join(&entry.name)).unwrap();
                to.replace(&Path::new(&copy).join(&entry.name), &bytes).unwrap();
            }
        }
        to.make_durable();
        let all = 0..self.hosts.len();
        let options = RecoveryOptions {
            config: self.config(target),
            source: (source != target).then(|| format!("/copy{DIR}").into()),
            survivors: all.clone().filter_map(|index| self.position(index)).collect(),
            reports: BTreeMap::new(),
            trusted_reports: [].into(),
            lost: all
                .filter(|index| self.position(*index).is_none())
                .map(|index| NodeId(index as i32))
                .collect(),
            accept_incomplete: false,
        };
        (self.hosts[target].io(), options)
    }
}

pub(super) fn directory_id(disk: &dyn Disk) -> Option<Uuid> {
    MetaProperties::read(disk, Path::new(DIR)).ok()??.directory_id
}

fn has_records(disk: &SimDisk) -> bool {
    let entries = disk.list(Path::new(LOG_DIR)).unwrap_or_default();
    entries
        .iter()
        .any(|entry| entry.name.ends_with(".log") && entry.len > 0)
}

fn metrics_text(index: usize, node: &Node, directory_id: Uuid) -> String {
    let status = node.quorum.status();
    format!(
        "kafka_server_raftmetrics_current_epoch {}\nkafka_server_raftmetrics_log_end_offset {}\n\
         kafka_server_raftmetrics_current_state{{current_state=\"{}\"}} 1\n\
         klamm_quorum_replica_info{{cluster_id=\"{CLUSTER_ID}\",node_id=\"{index}\",directory_id=\"{directory_id}\"}} 1\n",
        status.leader.epoch,
        status.end.offset,
        if status.is_leader { "leader" } else { "follower" }
    )
}

pub(super) const LOG_DIR: &str = "/data/__cluster_metadata-0";
pub(super) const SEGMENT: &str = "/data/__cluster_metadata-0/00000000000000000000.log";
