//! A cluster with voters and brokers of both implementations, and helpers that change and query it.

use std::collections::BTreeSet;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use serde_json::{Value, json};

use crate::node::{Implementation, Member, Quorum, Role, free_ports};
use crate::partition_log::{self, PartitionLog};
use crate::wire::WIRE;

/// The timeout of every helper that waits for a cluster state.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const MEMBERS_MAX: usize = 8;
const FIRST_VOTER_ID: i32 = 1;
const FIRST_BROKER_ID: i32 = 11;
const NOT_CONTROLLER: i64 = 41;
const METADATA: &str = "__cluster_metadata-0";

#[derive(Debug)]
pub(super) struct MixedCluster {
    pub(super) voters: Vec<Member>,
    pub(super) brokers: Vec<Member>,
    /// The topics that all brokers must know.
    topics: BTreeSet<String>,
    changes: usize,
}

/// The active controller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Leader {
    /// The index in the list of voters.
    pub(super) index: usize,
    pub(super) epoch: i64,
    pub(super) high_watermark: i64,
}

/// The kind of voter set, and thus the `kraft.version`, that the quorum starts with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum VoterMode {
    Static,
    Dynamic,
}

impl MixedCluster {
    /// Formats and starts all nodes.
    pub(super) fn start(
        directory: &Path,
        kind: VoterMode,
        voters: &[Implementation],
        brokers: &[Implementation],
    ) -> Result<Self> {
        Self::start_with(directory, kind, voters.len(), voters, brokers)
    }

    /// Like [`Self::start`], but only the first `initial` controllers are voters. The others are observers.
    pub(super) fn start_with(
        directory: &Path,
        kind: VoterMode,
        initial: usize,
        voters: &[Implementation],
        brokers: &[Implementation],
    ) -> Result<Self> {
        let mut ports = free_ports::<MEMBERS_MAX>()?.into_iter();
        let mut members = |role, first: i32, implementations: &[Implementation]| -> Result<Vec<Member>> {
            (first..)
                .zip(implementations)
                .map(|(id, implementation)| {
                    let port = ports.next().context("too many members")?;
                    Ok(Member::new(*implementation, role, id, port, directory))
                })
                .collect()
        };
        let mut cluster = Self {
            voters: members(Role::Controller, FIRST_VOTER_ID, voters)?,
            brokers: members(Role::Broker, FIRST_BROKER_ID, brokers)?,
            topics: BTreeSet::new(),
            changes: 0,
        };
        let quorum = cluster.quorum(kind, initial);
        for member in cluster.voters.iter().chain(&cluster.brokers) {
            member.format(&quorum, &[])?;
        }
        cluster.voters.iter_mut().try_for_each(Member::launch)?;
        cluster.voters.iter_mut().try_for_each(Member::wait_until_ready)?;
        cluster.brokers.iter_mut().try_for_each(Member::launch)?;
        cluster.brokers.iter_mut().try_for_each(Member::wait_until_ready)?;
        Ok(cluster)
    }

    fn quorum(&self, kind: VoterMode, initial: usize) -> Quorum {
        let voters: Vec<&Member> = self.voters.iter().collect();
        match kind {
            VoterMode::Static => Quorum::with_static_voters(&voters[..initial]),
            VoterMode::Dynamic => Quorum::dynamic(&voters, initial),
        }
    }

    /// Waits until a controller reports that it is active. Fails after [`WAIT_TIMEOUT`].
    pub(super) fn leader(&mut self) -> Result<Leader> {
        self.leader_after(-1)
    }

    /// Waits for an active controller with an epoch above `epoch`.
    pub(super) fn leader_after(&mut self, epoch: i64) -> Result<Leader> {
        self.wait_for(&format!("a leader after epoch {epoch}"), |cluster| {
            let voters = cluster
                .voters
                .iter()
                .enumerate()
                .filter(|(_, voter)| voter.is_running());
            Ok(voters
                .filter_map(|(index, voter)| query_leader(voter, index))
                .find(|leader| leader.epoch > epoch))
        })
    }

    /// Waits until every running node has reached the leader's current high watermark, and returns that offset.
    pub(super) fn wait_until_replicated(&mut self) -> Result<i64> {
        let leader = self.leader()?;
        let running: Vec<i32> = self
            .members()
            .filter(|member| member.is_running())
            .map(|member| member.id)
            .collect();
        self.wait_for("all nodes to replicate the metadata log", |cluster| {
            let Some(partition) = describe_quorum(&cluster.voters[leader.index])? else {
                bail!("{} no longer leads", cluster.voters[leader.index].id);
            };
            let is_caught_up = |id: &i32| {
                let replicas_of = |kind: &str| partition[kind].as_array().cloned().unwrap_or_default();
                let replicas = [replicas_of("currentVoters"), replicas_of("observers")].concat();
                let replica_state = replicas.iter().find(|replica| replica["replicaId"] == *id);
                replica_state.is_some_and(|replica| replica["logEndOffset"].as_i64() >= Some(leader.high_watermark))
            };
            Ok(running.iter().all(is_caught_up).then_some(leader.high_watermark))
        })
    }

    /// Creates, alters and deletes topics and alters broker configs through the active controller's listener. Then
    /// checks that all brokers know the topics.
    pub(super) fn change(&mut self) -> Result<()> {
        let number = self.changes;
        self.changes += 1;
        let permanent = format!("kept-{number}");
        let temporary = format!("passing-{number}");
        for name in [&permanent, &temporary] {
            self.create_topic(name, 3)?;
        }
        let add_partitions = json!({"topics": [{"name": permanent, "count": 5, "assignments": null}], "timeoutMs": 30000, "validateOnly": false});
        self.call_controller("CreatePartitions", 3, &add_partitions, "/results/0")?;
        let set = |kind: i8, name: &str, key: &str, value: String| {
            json!({"resources": [{"resourceType": kind, "resourceName": name,
                "configs": [{"name": key, "configOperation": 0, "value": value}]}], "validateOnly": false})
        };
        let topic_config = set(2, &permanent, "retention.ms", format!("{}", 1_000_000 + number));
        self.call_controller("IncrementalAlterConfigs", 1, &topic_config, "/responses/0")?;
        let broker_config = set(4, "", "log.retention.ms", format!("{}", 2_000_000 + number));
        self.call_controller("IncrementalAlterConfigs", 1, &broker_config, "/responses/0")?;
        let deleted = json!({"topics": [{"name": temporary, "topicId": "AAAAAAAAAAAAAAAAAAAAAA"}], "timeoutMs": 30000});
        self.call_controller("DeleteTopics", 6, &deleted, "/responses/0")?;
        self.topics.remove(&temporary);
        self.check_topics()
    }

    pub(super) fn create_topic(&mut self, name: &str, partitions: i32) -> Result<()> {
        let topic = json!({"name": name, "numPartitions": partitions, "replicationFactor": 1, "assignments": [],
            "configs": [{"name": "max.message.bytes", "value": "500000"}]});
        let request = json!({"topics": [topic], "timeoutMs": 30000, "validateOnly": false});
        self.call_controller("CreateTopics", 7, &request, "/topics/0")?;
        self.topics.insert(name.to_owned());
        Ok(())
    }

    /// Sends a request to the active controller, and retries on `NOT_CONTROLLER`. `pointer` is the JSON pointer to the
    /// object that has the error code.
    fn call_controller(&mut self, api: &str, version: i16, request: &Value, pointer: &str) -> Result<()> {
        self.wait_for(&format!("a response to {api}"), |cluster| {
            let leader = cluster.leader()?;
            let Ok(mut connection) = WIRE.connect(cluster.voters[leader.index].port) else {
                return Ok(None);
            };
            let response = connection.call_json(api, version, request)?;
            let result = response
                .pointer(pointer)
                .with_context(|| format!("{api}: {response}"))?;
            match result["errorCode"].as_i64() {
                Some(0) => Ok(Some(())),
                Some(NOT_CONTROLLER) => Ok(None),
                _ => bail!("{api} of {request}: {response}"),
            }
        })
    }

    /// Checks that every running broker knows exactly the expected topics.
    pub(super) fn check_topics(&mut self) -> Result<()> {
        let expected = self.topics.clone();
        for index in 0..self.brokers.len() {
            if !self.brokers[index].is_running() {
                continue;
            }
            let mut found = BTreeSet::new();
            let known = self.wait_for("the topics to be known", |cluster| {
                found = list_topics(&cluster.brokers[index])?;
                Ok((found == expected).then_some(()))
            });
            known.with_context(|| format!("broker {} has {found:?}, not {expected:?}", self.brokers[index].id))?;
        }
        Ok(())
    }

    /// Stops all nodes, compares the committed part of their metadata logs, and returns it.
    pub(super) fn stop_and_compare(mut self) -> Result<PartitionLog> {
        // Idle controllers keep appending, so compare only up to an offset that all nodes have.
        let end = self.wait_until_replicated()?;
        let members = self.brokers.iter_mut().chain(&mut self.voters);
        members
            .filter(|member| member.is_running())
            .try_for_each(Member::stop)?;
        let logs = self.members().map(|member| {
            let owner = format!("node {} ({})", member.id, member.implementation);
            Ok((
                owner,
                partition_log::read(&member.log_directory().join(METADATA), 0..end)?,
            ))
        });
        let mut logs = logs.collect::<Result<Vec<_>>>()?;
        ensure!(end > 0 && logs[0].1.len() > 1, "nothing was committed");
        partition_log::compare(&logs)?;
        Ok(logs.swap_remove(0).1)
    }

    fn members(&self) -> impl Iterator<Item = &Member> {
        self.voters.iter().chain(&self.brokers)
    }

    /// Polls until `poll` returns a value. Fails if a node exits in the meantime, or after [`WAIT_TIMEOUT`].
    pub(super) fn wait_for<T>(
        &mut self,
        description: &str,
        mut poll: impl FnMut(&mut Self) -> Result<Option<T>>,
    ) -> Result<T> {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        loop {
            if let Some(found) = poll(self)? {
                return Ok(found);
            }
            self.voters
                .iter_mut()
                .chain(&mut self.brokers)
                .try_for_each(Member::check_alive)?;
            ensure!(Instant::now() < deadline, "timed out waiting for {description}");
            thread::sleep(POLL_INTERVAL);
        }
    }
}

/// Returns a voter's description of the quorum, or `None` if it is not the leader.
pub(super) fn describe_quorum(voter: &Member) -> Result<Option<Value>> {
    let request = json!({"topics": [{"topicName": "__cluster_metadata", "partitions": [{"partitionIndex": 0}]}]});
    let response = WIRE.connect(voter.port)?.call_json("DescribeQuorum", 2, &request)?;
    let partition = &response["topics"][0]["partitions"][0];
    let is_leader = response["errorCode"] == 0 && partition["errorCode"] == 0 && partition["leaderId"] == voter.id;
    Ok(is_leader.then(|| partition.clone()))
}

fn query_leader(voter: &Member, index: usize) -> Option<Leader> {
    // Treat a voter that does not respond as a voter that is not the leader.
    let partition = describe_quorum(voter).ok()??;
    Some(Leader {
        index,
        epoch: partition["leaderEpoch"].as_i64()?,
        high_watermark: partition["highWatermark"].as_i64().filter(|offset| *offset >= 0)?,
    })
}

/// Returns the topics that a broker knows, excluding internal topics.
fn list_topics(broker: &Member) -> Result<BTreeSet<String>> {
    let request = json!({"topics": null, "allowAutoTopicCreation": false, "includeTopicAuthorizedOperations": false});
    let response = WIRE.connect(broker.port)?.call_json("Metadata", 12, &request)?;
    let topics = response["topics"].as_array().context("topics")?.iter();
    let names = topics.filter_map(|topic| topic["name"].as_str());
    Ok(names
        .filter(|name| !name.starts_with("__"))
        .map(str::to_owned)
        .collect())
}
