//! Inspects and changes the metadata quorum of a [`ProcessCluster`] with Kafka's tools.

use std::process::Output;

use crate::cluster::ProcessCluster;
use crate::cluster_node::ClusterNode;
use crate::waiting::{WAIT_TIMEOUT, retry};

/// The output of `metadata-quorum describe --status`.
#[derive(Debug)]
pub struct QuorumStatus {
    /// The index of the leader.
    pub leader: usize,
    pub epoch: i64,
    /// Node IDs with directory IDs, as the tool prints them.
    pub voters: Vec<(i64, Option<String>)>,
    pub observers: Vec<(i64, Option<String>)>,
}

impl ProcessCluster {
    fn running_broker(&self) -> &ClusterNode {
        let mut brokers = self.nodes.iter().filter(|node| node.roles != "controller");
        brokers.find(|node| node.process.is_some()).unwrap()
    }

    /// Runs `metadata-quorum` against a running broker.
    pub fn quorum(&self, args: &[&str]) -> Output {
        let mut command = self.running_broker().tool("metadata-quorum");
        command.args(args).output().unwrap()
    }

    /// Adds a node to the voters, through the controller at `through`.
    pub fn add_voter(&self, index: usize, through: usize) -> Output {
        let mut command = self.nodes[through].controller_tool("metadata-quorum --command-config");
        command.arg(&self.nodes[index].config).arg("add-controller");
        command.output().unwrap()
    }

    /// Removes the voter with this directory ID, through a broker.
    pub fn remove_voter(&self, index: usize, directory_id: &str) -> Output {
        let id = (index + 1).to_string();
        self.quorum(&["remove-controller", "-i", &id, "-d", directory_id])
    }

    /// Returns the quorum status, or `None` while there is no leader.
    fn try_status(&self) -> Option<QuorumStatus> {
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
        Some(QuorumStatus {
            leader: usize::try_from(number("LeaderId:")? - 1).ok()?,
            epoch: number("LeaderEpoch:")?,
            voters: replicas("CurrentVoters:")?,
            observers: replicas("CurrentObservers:")?,
        })
    }

    pub fn status(&self) -> QuorumStatus {
        self.status_when(|_| true)
    }

    /// Waits until the quorum status satisfies `is_awaited`.
    pub fn status_when(&self, is_awaited: impl Fn(&QuorumStatus) -> bool) -> QuorumStatus {
        let probe = || match self.try_status() {
            Some(status) if is_awaited(&status) => Ok(status),
            status => Err(format!("{status:?}")),
        };
        retry(WAIT_TIMEOUT, probe).expect("the awaited quorum status")
    }

    /// Waits until exactly the nodes at `indexes` are the voters, each with its current directory ID, and all other running
    /// nodes are observers.
    pub fn await_voters(&self, indexes: &[usize]) -> QuorumStatus {
        let key = |index: usize| (index as i64 + 1, Some(self.nodes[index].directory_id()));
        let expected: Vec<_> = indexes.iter().copied().map(key).collect();
        let running = (0..self.nodes.len()).filter(|index| self.nodes[*index].process.is_some());
        let others: Vec<_> = running.filter(|index| !indexes.contains(index)).map(key).collect();
        self.status_when(|status| {
            let is_observed = others.iter().all(|other| status.observers.contains(other));
            status.voters == expected && is_observed
        })
    }

    pub fn create_topic(&self, topic: &str) {
        self.running_broker()
            .run_tool(&format!("topics --create --topic {topic}"));
    }

    /// Waits until nodes other than `removed` lead all partitions of a topic.
    pub fn await_other_leaders(&self, topic: &str, removed: usize) {
        let removed = (removed + 1).to_string();
        let probe = || {
            let text = self
                .running_broker()
                .run_tool(&format!("topics --describe --topic {topic}"));
            let leaders = text.split("Leader: ").skip(1);
            let mut leaders = leaders.map(|rest| rest.split_whitespace().next().unwrap());
            let has_moved = leaders.all(|leader| leader != removed && leader != "none");
            has_moved.then_some(()).ok_or_else(|| text.clone())
        };
        retry(WAIT_TIMEOUT, probe).expect("other leaders");
    }

    /// Waits until a node's broker knows exactly these topics.
    pub fn await_topics(&self, index: usize, expected: &[&str]) {
        let probe = || {
            let topics = self.nodes[index].topics();
            (topics == expected).then_some(()).ok_or((index, topics))
        };
        retry(WAIT_TIMEOUT, probe).expect("the awaited topics");
    }
}
