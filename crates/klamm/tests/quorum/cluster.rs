//! A test fixture that runs combined broker and controller nodes as processes with separate directories.

use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::Duration;

use klamm_testkit::{NodeSet, retry};

use crate::process::{format_storage, klamm, reserve_port_pair, start_broker, success_output};

/// How the voters are configured.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Voters {
    /// `controller.quorum.voters` lists all nodes.
    Static,
    /// A voters record in the metadata log lists node 1 as the only initial voter.
    Dynamic,
}

pub(super) struct CombinedCluster {
    pub(super) dir: PathBuf,
    voters: Voters,
    configs: Vec<PathBuf>,
    ports: Vec<u16>,
    nodes: NodeSet,
}

/// The output of `metadata-quorum describe --status`.
#[derive(Debug)]
pub(super) struct Status {
    /// The index of the leader.
    pub(super) leader: usize,
    pub(super) epoch: i64,
    /// Node IDs with directory IDs, as the tool prints them.
    pub(super) voters: Vec<(i64, Option<String>)>,
    pub(super) observers: Vec<(i64, Option<String>)>,
}

impl CombinedCluster {
    /// Writes the properties of `count` nodes and formats their directories.
    pub(super) fn format(dir: &Path, voters: Voters, count: usize, extra: &str) -> Self {
        let ports: Vec<u16> = (0..count).map(|_| reserve_port_pair()).collect();
        let controller_address = |port: &u16| format!("127.0.0.1:{}", port + 1);
        let quorum = match voters {
            Voters::Static => {
                let named = (1..)
                    .zip(&ports)
                    .map(|(id, port)| format!("{id}@{}", controller_address(port)));
                format!("controller.quorum.voters={}", named.collect::<Vec<_>>().join(","))
            }
            Voters::Dynamic => {
                let all = ports.iter().map(controller_address).collect::<Vec<_>>().join(",");
                format!("controller.quorum.bootstrap.servers={all}")
            }
        };
        let mut cluster = Self {
            dir: dir.to_owned(),
            voters,
            configs: Vec::new(),
            ports,
            nodes: NodeSet::new(count),
        };
        for index in 0..count {
            let (id, port) = (index + 1, cluster.ports[index]);
            let file = dir.join(format!("server-{id}.properties"));
            let text = format!(
                "process.roles=broker,controller\nnode.id={id}\n{quorum}\n\
                 listeners=PLAINTEXT://127.0.0.1:{port},CONTROLLER://127.0.0.1:{}\n\
                 controller.listener.names=CONTROLLER\nbroker.session.timeout.ms=3000\n\
                 broker.heartbeat.interval.ms=500\nlog.dirs={}\n{extra}",
                port + 1,
                cluster.data(index).display()
            );
            std::fs::write(&file, text).unwrap();
            cluster.configs.push(file);
            cluster.format_directory(index);
        }
        cluster
    }

    /// Formats a directory that does not exist yet with `kafka-storage format`.
    fn format_directory(&self, index: usize) {
        let options: &[&str] = match (self.voters, index) {
            (Voters::Static, _) => &[],
            (Voters::Dynamic, 0) => &["--standalone"],
            (Voters::Dynamic, _) => &["--no-initial-controllers"],
        };
        format_storage(&self.configs[index], options);
    }

    /// Replaces a stopped node's disk with a newly formatted one, which has a new directory ID.
    pub(super) fn wipe(&self, index: usize) {
        std::fs::remove_dir_all(self.data(index)).unwrap();
        let options: &[&str] = match self.voters {
            Voters::Static => &[],
            Voters::Dynamic => &["--no-initial-controllers"],
        };
        format_storage(&self.configs[index], options);
    }

    pub(super) fn data(&self, index: usize) -> PathBuf {
        self.dir.join(format!("data-{}", index + 1))
    }

    /// Starts the nodes concurrently, because no node serves clients until a majority of the voters is running.
    pub(super) fn start(&mut self, indexes: &[usize]) {
        self.nodes.start(indexes, |index| start_broker(&self.configs[index]));
    }

    pub(super) fn kill(&mut self, index: usize) {
        self.nodes.take(index).kill();
    }

    /// Sends SIGTERM and returns the node's remaining output.
    pub(super) fn stop(&mut self, index: usize) -> String {
        self.nodes.take(index).stop_cleanly()
    }

    /// Returns the index of a running node.
    fn running(&self) -> usize {
        self.nodes.running_indexes().next().unwrap()
    }

    pub(super) fn metadata_dir(&self, index: usize) -> PathBuf {
        self.data(index).join("__cluster_metadata-0")
    }

    pub(super) fn config(&self, index: usize) -> &Path {
        &self.configs[index]
    }

    pub(super) fn broker(&self, index: usize) -> String {
        format!("127.0.0.1:{}", self.ports[index])
    }

    pub(super) fn controller(&self, index: usize) -> String {
        format!("127.0.0.1:{}", self.ports[index] + 1)
    }

    /// Runs `metadata-quorum` against the broker of a running node.
    pub(super) fn quorum(&self, args: &[&str]) -> Output {
        let server = self.broker(self.running());
        let mut command = klamm();
        command
            .args(["metadata-quorum", "--bootstrap-server", &server])
            .args(args);
        command.output().unwrap()
    }

    /// Adds a node to the voters, through the controller at `through`.
    pub(super) fn add_voter(&self, index: usize, through: usize) -> Output {
        let mut command = klamm();
        command.args(["metadata-quorum", "--bootstrap-controller", &self.controller(through)]);
        command.arg("--command-config").arg(&self.configs[index]);
        command.arg("add-controller").output().unwrap()
    }

    /// Removes the voter with this directory ID, through a broker.
    pub(super) fn remove_voter(&self, index: usize, directory_id: &str) -> Output {
        let id = (index + 1).to_string();
        self.quorum(&["remove-controller", "-i", &id, "-d", directory_id])
    }

    pub(super) fn directory_id(&self, index: usize) -> String {
        klamm_testkit::directory_id(&self.data(index)).unwrap()
    }

    /// Returns the quorum status, or `None` while there is no leader.
    pub(super) fn try_status(&self) -> Option<Status> {
        let output = self.quorum(&["describe", "--status"]);
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        let field = |name: &str| text.lines().find_map(|line| line.strip_prefix(name)).map(str::trim);
        let number = |name: &str| field(name)?.parse::<i64>().ok();
        let replicas = |name: &str| {
            let list: serde_json::Value = serde_json::from_str(field(name)?).ok()?;
            let key = |replica: &serde_json::Value| {
                let directory = replica["directoryId"].as_str().map(str::to_owned);
                Some((replica["id"].as_i64()?, directory))
            };
            list.as_array()?.iter().map(key).collect::<Option<Vec<_>>>()
        };
        Some(Status {
            leader: usize::try_from(number("LeaderId:")? - 1).ok()?,
            epoch: number("LeaderEpoch:")?,
            voters: replicas("CurrentVoters:")?,
            observers: replicas("CurrentObservers:")?,
        })
    }

    pub(super) fn status(&self) -> Status {
        self.status_when(|_| true)
    }

    /// Waits until the quorum status satisfies `is_awaited`.
    pub(super) fn status_when(&self, is_awaited: impl Fn(&Status) -> bool) -> Status {
        let probe = || match self.try_status() {
            Some(status) if is_awaited(&status) => Ok(status),
            status => Err(format!("{status:?}")),
        };
        retry(WAIT_TIMEOUT, probe).expect("the awaited quorum status")
    }

    /// Waits until exactly the nodes at `indexes` are the voters, each with its current directory ID, and all other running
    /// nodes are observers.
    pub(super) fn await_voters(&self, indexes: &[usize]) -> Status {
        let key = |index: usize| (index as i64 + 1, Some(self.directory_id(index)));
        let expected: Vec<_> = indexes.iter().copied().map(key).collect();
        let running = self.nodes.running_indexes();
        let others: Vec<_> = running.filter(|index| !indexes.contains(index)).map(key).collect();
        self.status_when(|status| {
            let is_observed = others.iter().all(|other| status.observers.contains(other));
            status.voters == expected && is_observed
        })
    }

    pub(super) fn create_topic(&self, topic: &str) {
        let server = self.broker(self.running());
        output(klamm().args(["topics", "--create", "--topic", topic, "--bootstrap-server", &server]));
    }

    /// Waits until nodes other than `removed` lead all partitions of a topic.
    pub(super) fn await_other_leaders(&self, topic: &str, removed: usize) {
        let removed = (removed + 1).to_string();
        let probe = || {
            let server = self.broker(self.running());
            let text = output(klamm().args(["topics", "--describe", "--topic", topic, "--bootstrap-server", &server]));
            let leaders = text.split("Leader: ").skip(1);
            let mut leaders = leaders.map(|rest| rest.split_whitespace().next().unwrap());
            let has_moved = leaders.all(|leader| leader != removed && leader != "none");
            has_moved.then_some(()).ok_or_else(|| text.clone())
        };
        retry(WAIT_TIMEOUT, probe).expect("other leaders");
    }

    /// Waits until a node's broker knows exactly these topics.
    pub(super) fn await_topics(&self, index: usize, expected: &[&str]) {
        let probe = || {
            let server = self.broker(index);
            let text = output(klamm().args(["topics", "--list", "--bootstrap-server", &server]));
            let is_expected = text.lines().eq(expected.iter().copied());
            is_expected
                .then_some(())
                .ok_or_else(|| format!("node {} lists {text}", index + 1))
        };
        retry(WAIT_TIMEOUT, probe).expect("the awaited topics");
    }
}

/// Returns the ID and epoch of the active controller, as reported by the `bootstrap` nodes.
pub(super) fn leader(bootstrap: &[&str]) -> (i64, i64) {
    let mut describe = klamm();
    describe.arg("metadata-quorum").args(bootstrap);
    let text = output(describe.args(["describe", "--status"]));
    let number = |name: &str| -> i64 {
        let line = text.lines().find_map(|line| line.strip_prefix(name));
        line.unwrap_or_else(|| panic!("{text}")).trim().parse().unwrap()
    };
    (number("LeaderId:"), number("LeaderEpoch:"))
}

pub(super) fn output(command: &mut Command) -> String {
    success_output(&command.output().unwrap())
}

/// Returns all output of a program that must have failed.
pub(super) fn failure_output(output: &Output) -> String {
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(!output.status.success(), "{text}");
    text + &String::from_utf8_lossy(&output.stderr)
}

/// The timeout for waiting on the cluster, which is long enough for a busy machine.
pub(super) const WAIT_TIMEOUT: Duration = Duration::from_secs(30);
