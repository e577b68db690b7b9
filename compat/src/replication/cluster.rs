//! A cluster with three replicas per partition, and a check that the replicas are identical.

use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use serde_json::{Value, json};

use crate::external_tools::apache_kafka;
use crate::identities::{ANONYMOUS_AUTHORIZATION, CLIENT};
use crate::node::{Implementation, Member, Quorum, Role, Security, free_ports};
use crate::{partition_log, topic};

/// The timeout of every helper that waits for a cluster state.
const WAIT_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const BROKERS: usize = 3;
const METADATA: &str = "__cluster_metadata";
const ELECTION_NOT_NEEDED: i64 = 84;
pub(super) const PROPERTIES: [(&str, &str); 18] = [
    ("min.insync.replicas", "2"),
    ("default.replication.factor", "3"),
    ("offsets.topic.replication.factor", "3"),
    ("offsets.topic.num.partitions", "5"),
    ("transaction.state.log.replication.factor", "3"),
    ("transaction.state.log.min.isr", "2"),
    ("transaction.state.log.num.partitions", "5"),
    ("share.coordinator.state.topic.replication.factor", "3"),
    ("share.coordinator.state.topic.min.isr", "2"),
    ("share.coordinator.state.topic.num.partitions", "1"),
    ("group.initial.rebalance.delay.ms", "0"),
    // Keep share sessions short: a killed consumer keeps its partitions until its session expires, and each new coordinator
    // restarts the timer.
    ("group.share.min.session.timeout.ms", "3000"),
    ("group.share.session.timeout.ms", "3000"),
    ("group.share.min.heartbeat.interval.ms", "1000"),
    ("group.share.heartbeat.interval.ms", "1000"),
    // The session must be long, because a starting JVM is unresponsive for seconds on a busy machine.
    ("broker.session.timeout.ms", "9000"),
    ("broker.heartbeat.interval.ms", "1000"),
    // Disable automatic leader rebalancing, so that only the test moves partition leaders.
    ("auto.leader.rebalance.enable", "false"),
];

#[derive(Debug)]
pub(super) struct ReplicatedCluster {
    /// All nodes, starting with the dedicated controllers if there are any.
    pub(super) nodes: Vec<Member>,
}

/// A partition as the brokers describe it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Partition {
    pub(super) topic: String,
    pub(super) number: i64,
    pub(super) leader: i64,
    pub(super) leader_epoch: i64,
    pub(super) replicas: Vec<i64>,
    isr_size: usize,
}

/// The files of a partition in a cluster that is no longer running.
pub(super) struct StoredPartition {
    pub(super) name: String,
    /// A replica may have deleted the batches below this offset, or never have copied them.
    log_start_offset: i64,
    pub(super) high_watermark: i64,
    /// The node ID and the directory of each replica.
    pub(super) replicas: Vec<(i32, PathBuf)>,
}

impl ReplicatedCluster {
    /// Starts three nodes in combined mode.
    pub(super) fn combined(directory: &Path, implementations: [Implementation; BROKERS]) -> Result<Self> {
        Self::start(combined(directory, implementations)?, &[])
    }

    /// Starts three nodes in combined mode with TLS and SASL on all connections; see [`Security`]. ACLs authorize the clients.
    pub(super) fn secured(directory: &Path, implementations: [Implementation; BROKERS]) -> Result<Self> {
        let security = Security::new(directory)?;
        let nodes = combined(directory, implementations)?;
        let nodes = nodes.into_iter().map(|node| node.secured(&security));
        let properties = security.properties();
        let properties: Vec<(&str, &str)> = properties.iter().map(|(key, value)| (*key, value.as_str())).collect();
        let cluster = Self::start(nodes.collect(), &properties)?;
        cluster.allow_clients()?;
        Ok(cluster)
    }

    /// Allows the client all operations on topics, groups and the cluster.
    fn allow_clients(&self) -> Result<()> {
        const ALL: i8 = 2;
        const ALLOW: i8 = 3;
        const LITERAL: i8 = 3;
        let acls = [(2, "*"), (3, "*"), (4, "kafka-cluster")].map(|(resource_type, name)| {
            json!({
                "resourceType": resource_type, "resourceName": name, "resourcePatternType": LITERAL,
                "principal": format!("User:{CLIENT}"), "host": "*", "operation": ALL, "permissionType": ALLOW
            })
        });
        let response = self.call("CreateAcls", 3, &json!({ "creations": acls }))?;
        let results = response["results"].as_array().context("results")?;
        ensure!(
            results.iter().all(|result| result["errorCode"] == 0),
            "CreateAcls: {response}"
        );
        Ok(())
    }

    /// Starts three nodes in combined mode, each on a simulated machine that can lose power.
    pub(super) fn on_machines(
        directory: &Path,
        implementation: Implementation,
        property: (&str, &str),
    ) -> Result<Self> {
        let nodes = combined(directory, [implementation; BROKERS])?;
        let nodes = nodes.into_iter().map(Member::on_machine);
        let cluster = Self::start(nodes.collect::<Result<_>>()?, &[property])?;
        // Sync the disks, because the test wrote the properties files without syncing them.
        cluster.nodes.iter().try_for_each(Member::sync_disk)?;
        Ok(cluster)
    }

    /// Starts three controllers and three brokers, with an authorizer.
    pub(super) fn dedicated(directory: &Path, implementations: Implementation) -> Result<Self> {
        Self::start(dedicated(directory, implementations)?, &ANONYMOUS_AUTHORIZATION)
    }

    /// Formats and starts `nodes`, with `extra` in addition to the common properties.
    pub(super) fn start(nodes: Vec<Member>, extra: &[(&str, &str)]) -> Result<Self> {
        let properties = [&PROPERTIES, extra].concat();
        let controllers: Vec<&Member> = nodes.iter().filter(|node| node.role != Role::Broker).collect();
        let quorum = if apache_kafka::has_dynamic_quorum() {
            Quorum::dynamic(&controllers, controllers.len())
        } else {
            Quorum::with_static_voters(&controllers)
        };
        thread::scope(|scope| {
            let formats: Vec<_> = nodes
                .iter()
                .map(|node| scope.spawn(|| node.format(&quorum, &properties)))
                .collect();
            formats.into_iter().try_for_each(|format| {
                let formatted = format.join();
                formatted.unwrap_or_else(|_| bail!("a thread panicked"))
            })
        })?;
        let mut cluster = Self { nodes };
        cluster.nodes.iter_mut().try_for_each(Member::launch)?;
        cluster.nodes.iter_mut().try_for_each(Member::wait_until_ready)?;
        Ok(cluster)
    }

    /// Formats and starts a further broker.
    pub(super) fn add_broker(&mut self, implementation: Implementation, directory: &Path) -> Result<()> {
        let controllers: Vec<&Member> = self.nodes.iter().filter(|node| node.role != Role::Broker).collect();
        let [port] = free_ports()?;
        let mut node = Member::new(
            implementation,
            Role::Broker,
            self.nodes.len() as i32 + 1,
            port,
            directory,
        );
        node.format(&Quorum::dynamic(&controllers, controllers.len()), &PROPERTIES)?;
        node.start()?;
        self.nodes.push(node);
        Ok(())
    }

    pub(super) fn node_mut(&mut self, id: i32) -> Result<&mut Member> {
        let node = self.nodes.iter_mut().find(|node| node.id == id);
        node.with_context(|| format!("there is no node {id}"))
    }

    pub(super) fn brokers(&self) -> impl Iterator<Item = &Member> {
        self.nodes.iter().filter(|node| node.role != Role::Controller)
    }

    pub(super) fn bootstrap(&self) -> Vec<String> {
        self.brokers().map(Member::address).collect()
    }

    /// Creates a topic with one partition for each list of replicas. The first replica of a list is the leader.
    pub(super) fn create_topic<const REPLICAS: usize>(&self, name: &str, replicas: &[[i32; REPLICAS]]) -> Result<()> {
        self.create_configured_topic(name, replicas, &[])
    }

    /// Like [`Self::create_topic`], with topic configs.
    pub(super) fn create_configured_topic(
        &self,
        name: &str,
        replicas: &[impl AsRef<[i32]>],
        configs: &[(&str, &str)],
    ) -> Result<()> {
        let assignments: Vec<_> = (0..)
            .zip(replicas)
            .map(|(partition, replicas)| json!({"partitionIndex": partition, "brokerIds": replicas.as_ref()}))
            .collect();
        let configs: Vec<_> = configs
            .iter()
            .map(|(name, value)| json!({"name": name, "value": value}))
            .collect();
        let topic = json!({"name": name, "numPartitions": -1, "replicationFactor": -1, "assignments": assignments, "configs": configs});
        topic::create_from_json(&mut self.running()?.connect()?, &topic, 20_000).map(drop)
    }

    /// Sends a request to a running broker.
    fn call(&self, api: &str, version: i16, request: &Value) -> Result<Value> {
        self.running()?.connect()?.call_json(api, version, request)
    }

    fn running(&self) -> Result<&Member> {
        let broker = self.brokers().find(|broker| broker.is_running());
        broker.context("no broker is running")
    }

    /// Returns the partitions as a running broker reports them.
    pub(super) fn partitions(&self) -> Result<Vec<Partition>> {
        list_partitions(self.running()?)
    }

    /// Returns the leader of a partition as a running broker reports it.
    pub(super) fn leader(&self, topic: &str, number: i64) -> Result<&Member> {
        let partitions = self.partitions()?;
        let mut found = partitions
            .iter()
            .filter(|partition| (&*partition.topic, partition.number) == (topic, number));
        let leader = found
            .next()
            .with_context(|| format!("no partition {topic}-{number}"))?
            .leader;
        let node = self.nodes.iter().find(|node| i64::from(node.id) == leader);
        node.with_context(|| format!("{topic}-{number} has no leader"))
    }

    /// Waits until the leader knows the partition's high watermark, and returns it.
    pub(super) fn high_watermark(&mut self, topic: &str, number: i64) -> Result<i64> {
        self.list_offset(topic, number, -1)
    }

    fn list_offset(&mut self, topic: &str, number: i64, timestamp: i64) -> Result<i64> {
        let mut offset = 0;
        self.wait_for("the leader's offsets", |cluster| {
            offset = topic::list_offset(
                &mut cluster.leader(topic, number)?.connect()?,
                6,
                topic,
                number,
                timestamp,
            )?;
            Ok(true)
        })?;
        Ok(offset)
    }

    /// Waits until every running broker reports a full ISR for all partitions, except those of temporary topics.
    pub(super) fn wait_for_full_isr(&mut self) -> Result<()> {
        self.wait_for("all replicas to be in sync", |cluster| {
            cluster.all(|partition| partition.isr_size == partition.replicas.len())
        })
    }

    /// Runs preferred leader elections until every partition is led by its first replica.
    pub(super) fn elect_preferred(&mut self) -> Result<()> {
        self.wait_for("the preferred leaders", |cluster| {
            let is_success = cluster.request_preferred_election()?;
            Ok(is_success && cluster.all(|partition| partition.replicas.first() == Some(&partition.leader))?)
        })
    }

    /// Requests one preferred leader election for all partitions, and returns whether the controller accepted the request.
    pub(super) fn request_preferred_election(&self) -> Result<bool> {
        let request = json!({"electionType": 0, "topicPartitions": null, "timeoutMs": 10000});
        let response = self.call("ElectLeaders", 2, &request)?;
        Ok([0, ELECTION_NOT_NEEDED].contains(&response["errorCode"].as_i64().unwrap_or(-1)))
    }

    fn all(&self, condition: impl Fn(&Partition) -> bool) -> Result<bool> {
        for broker in self.brokers().filter(|broker| broker.is_running()) {
            if !list_partitions(broker)?.iter().all(&condition) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Kills all nodes and compares the committed data of all replicas, including the metadata log.
    pub(super) fn kill_and_compare(mut self) -> Result<()> {
        for partition in self.kill_when_in_sync()? {
            let mut logs = Vec::new();
            for (id, directory) in &partition.replicas {
                logs.push((
                    format!("node {id}"),
                    partition_log::read(directory, partition.log_start_offset..partition.high_watermark)?,
                ));
            }
            partition_log::compare(&logs).context(partition.name)?;
        }
        Ok(())
    }

    /// Waits for all replicas to be in sync, kills all nodes, and returns all partitions, including the metadata log.
    pub(super) fn kill_when_in_sync(&mut self) -> Result<Vec<StoredPartition>> {
        self.wait_for_full_isr()?;
        let mut ranges = Vec::new();
        let partitions = list_partitions(self.brokers().next().context("no broker")?)?;
        for partition in partitions {
            let start = self.list_offset(&partition.topic, partition.number, -2)?;
            let end = self.high_watermark(&partition.topic, partition.number)?;
            let name = format!("{}-{}", partition.topic, partition.number);
            ranges.push((name, start..end, partition.replicas.len()));
        }
        ranges.push((
            format!("{METADATA}-0"),
            0..self.wait_for_metadata_replication()?,
            self.nodes.len(),
        ));
        // Kill the nodes instead of stopping them, because the last node would have no quorum and its controlled shutdown
        // would block.
        self.nodes.iter_mut().try_for_each(Member::kill)?;
        let mut stored = Vec::new();
        for (name, offsets, replica_count) in ranges {
            let mut replicas = Vec::new();
            for node in &self.nodes {
                let parents = node.log_directories().chain(node.metadata_directory());
                let candidates = parents.map(|parent| (node.id, parent.join(&name)));
                replicas.extend(candidates.filter(|(_, directory)| directory.is_dir()));
            }
            ensure!(
                replicas.len() == replica_count,
                "{name} has {} replicas",
                replicas.len()
            );
            stored.push(StoredPartition {
                name,
                log_start_offset: offsets.start,
                high_watermark: offsets.end,
                replicas,
            });
        }
        Ok(stored)
    }

    /// Waits until every node has replicated the metadata log up to a recent high watermark, and returns that high
    /// watermark.
    fn wait_for_metadata_replication(&mut self) -> Result<i64> {
        let end = self.quorum()?["highWatermark"]
            .as_i64()
            .filter(|end| *end > 0)
            .context("no high watermark")?;
        self.wait_for("the metadata log", |cluster| {
            let quorum = cluster.quorum()?;
            let replicas =
                ["currentVoters", "observers"].map(|kind| quorum[kind].as_array().cloned().unwrap_or_default());
            let reached = replicas
                .iter()
                .flatten()
                .filter(|replica| replica["logEndOffset"].as_i64() >= Some(end));
            Ok(reached.count() == cluster.nodes.len())
        })?;
        Ok(end)
    }

    /// Returns the ID of the active controller.
    pub(super) fn controller(&self) -> Result<i32> {
        let leader = self.quorum()?["leaderId"].as_i64();
        Ok(leader.context("no leader ID")?.try_into()?)
    }

    /// Waits until there is an active controller, and returns its ID.
    pub(super) fn wait_for_controller(&mut self) -> Result<i32> {
        let mut controller = 0;
        self.wait_for("an active controller", |cluster| {
            controller = cluster.controller()?;
            Ok(controller > 0)
        })?;
        Ok(controller)
    }

    /// Returns the ID of the group's coordinator.
    pub(super) fn group_coordinator(&self, group: &str) -> Result<i32> {
        let request = json!({"keyType": 0, "coordinatorKeys": [group]});
        let response = self.call("FindCoordinator", 4, &request)?;
        let found = response["coordinators"][0]["nodeId"].as_i64().filter(|id| *id > 0);
        Ok(found
            .with_context(|| format!("the coordinator of {group}: {response}"))?
            .try_into()?)
    }

    /// Returns the metadata partition of a DescribeQuorum response.
    pub(super) fn quorum(&self) -> Result<Value> {
        let request = json!({"topics": [{"topicName": METADATA, "partitions": [{"partitionIndex": 0}]}]});
        let response = self.call("DescribeQuorum", 1, &request)?;
        Ok(response["topics"][0]["partitions"][0].clone())
    }

    /// Polls until `condition` returns `true`. Fails if a node exits in the meantime, or after [`WAIT_TIMEOUT`]. Errors from
    /// `condition` are retried, because leaders and controllers change.
    pub(super) fn wait_for(
        &mut self,
        description: &str,
        mut condition: impl FnMut(&Self) -> Result<bool>,
    ) -> Result<()> {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        loop {
            let result = condition(self);
            if let Ok(true) = result {
                return Ok(());
            }
            self.nodes.iter_mut().try_for_each(Member::check_alive)?;
            if Instant::now() >= deadline {
                result?;
                bail!("timed out waiting for {description}");
            }
            thread::sleep(POLL_INTERVAL);
        }
    }
}

/// Creates three controllers and three brokers, all unformatted.
pub(super) fn dedicated(directory: &Path, implementation: Implementation) -> Result<Vec<Member>> {
    let nodes = (1..).zip(free_ports::<{ 2 * BROKERS }>()?).map(|(id, port)| {
        let is_controller = id as usize <= BROKERS;
        let role = if is_controller { Role::Controller } else { Role::Broker };
        Member::new(implementation, role, id, port, directory)
    });
    Ok(nodes.collect())
}

/// Creates three unformatted nodes in combined mode.
pub(super) fn combined(directory: &Path, implementations: [Implementation; BROKERS]) -> Result<Vec<Member>> {
    let ports = free_ports::<{ 2 * BROKERS }>()?;
    let nodes = (1..)
        .zip(implementations)
        .zip(ports.chunks(2))
        .map(|((id, implementation), ports)| {
            let controller_port = ports[1];
            Member::new(
                implementation,
                Role::Combined { controller_port },
                id,
                ports[0],
                directory,
            )
        });
    Ok(nodes.collect())
}

/// Returns all partitions that a broker knows, except those of the load generator's temporary topics.
fn list_partitions(broker: &Member) -> Result<Vec<Partition>> {
    let request = json!({"topics": null, "allowAutoTopicCreation": false, "includeTopicAuthorizedOperations": false});
    let response = broker.connect()?.call_json("Metadata", 12, &request)?;
    let topics = response["topics"].as_array().context("topics")?.iter();
    let permanent = topics.filter(|topic| !topic["name"].as_str().unwrap_or_default().contains("-passing-"));
    let ids = |value: &Value| {
        value
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(Value::as_i64)
            .collect()
    };
    let mut partitions = Vec::new();
    for topic in permanent {
        for partition in topic["partitions"].as_array().context("partitions")? {
            let isr: Vec<i64> = ids(&partition["isrNodes"]);
            partitions.push(Partition {
                topic: topic["name"].as_str().context("no topic name")?.to_owned(),
                number: partition["partitionIndex"].as_i64().context("no partition index")?,
                leader: partition["leaderId"].as_i64().context("no leader ID")?,
                leader_epoch: partition["leaderEpoch"].as_i64().context("no leader epoch")?,
                replicas: ids(&partition["replicaNodes"]),
                isr_size: isr.len(),
            });
        }
    }
    ensure!(!partitions.is_empty(), "broker {} knows no topic", broker.id);
    Ok(partitions)
}
