//! Tests log directories that are removed and added back, and topics that are recreated while their broker is down.
//! Afterwards, every partition must have a leader and all acknowledged records.
//!
//! Apache Kafka does not start if two directories contain the same partition; the operator must delete one.
//! `docs/decisions/0011-duplicate-partition-directories.md` describes how Klamm chooses between them.

use std::fs;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use klamm_records::{BatchBuilder, BatchSpec};
use klamm_testkit::{Connection, wait_while};
use klamm_types::Timestamp;
use serde_json::json;

use crate::case::CaseContext;
use crate::node::{Implementation, Member, Node, Properties, Quorum, Role, free_ports};
use crate::topic;
use crate::wire::WIRE;

const TOPIC: &str = "orders";
const PARTITIONS: i32 = 4;
const FIRST: &str = "first";
const SECOND: &str = "second";
/// Apache Kafka's error message for a partition that exists in two directories.
const DUPLICATE_DIRECTORY_ERROR: &str = "Duplicate log directories for";
const LOG_CREATION_TIMEOUT: Duration = Duration::from_secs(20);
/// The time within which a broker reports its directory assignments to the controller.
const ASSIGNMENT_DELAY: Duration = Duration::from_secs(2);
const CONTROLLER_ID: i32 = 1;
const BROKER_ID: i32 = 2;

pub(crate) fn check(context: &CaseContext<'_>) -> Result<()> {
    check_removed_and_restored_directory(context).context("a directory removed from log.dirs and added back")?;
    check_outdated_copies(context).context("an outdated copy of a partition")?;
    check_recreated_topic(context).context("a topic recreated while its broker is down")
}

/// Removes the first directory from `log.dirs` and adds it back. In between, its partitions are recreated empty in the
/// second directory. In both implementations, the controller gives them no leader until the broker restarts.
fn check_removed_and_restored_directory(context: &CaseContext<'_>) -> Result<()> {
    let mut jbod = JbodNode::format(context, "removed")?;
    jbod.node.start()?;
    topic::create(&jbod.node, TOPIC, PARTITIONS, &[])?;
    jbod.append_to_all_partitions(5)?;
    jbod.node.stop()?;
    jbod.set_log_dirs(&[SECOND])?;
    jbod.node.start()?;
    jbod.wait_for_all_in(SECOND)?;
    jbod.node.stop()?;
    jbod.set_log_dirs(&[FIRST, SECOND])?;
    jbod.check_all(5)
}

/// Tests startup when the node's other log directory contains an outdated copy of each partition. Both directories receive
/// copies, so the broker may find either the outdated copy or the current log first.
fn check_outdated_copies(context: &CaseContext<'_>) -> Result<()> {
    let mut jbod = JbodNode::format(context, "copies")?;
    jbod.node.start()?;
    topic::create(&jbod.node, TOPIC, PARTITIONS, &[])?;
    jbod.append_to_all_partitions(2)?;
    jbod.node.stop()?;
    let old = jbod.node.directory.join("old");
    for partition in 0..PARTITIONS {
        copy(
            &jbod
                .containing_directory(partition)?
                .join(partition_directory(partition)),
            &old.join(partition_directory(partition)),
        )?;
    }
    jbod.node.start()?;
    jbod.append_to_all_partitions(7)?;
    // Wait for the directory assignments, because only the metadata identifies which of two copies is current.
    thread::sleep(ASSIGNMENT_DELAY);
    jbod.node.kill()?;
    for partition in 0..PARTITIONS {
        let containing_directory = jbod.containing_directory(partition)?;
        let other = if containing_directory.ends_with(FIRST) {
            SECOND
        } else {
            FIRST
        };
        fs::rename(
            old.join(partition_directory(partition)),
            jbod.node.directory.join(other).join(partition_directory(partition)),
        )?;
    }
    jbod.check_all(9)
}

/// A node with two data directories and a third directory for its metadata.
struct JbodNode {
    node: Node,
}

impl JbodNode {
    fn format(context: &CaseContext<'_>, name: &str) -> Result<Self> {
        let directory = context.directory.join(name);
        let properties = Self::properties(&directory, &[FIRST, SECOND]);
        let node = Node::format(context.implementation, &directory, &properties)?;
        Ok(Self { node })
    }

    fn properties(directory: &Path, names: &[&str]) -> Properties {
        let path = |name: &&str| directory.join(name).display().to_string();
        Properties::default()
            .with("log.dirs", &names.iter().map(path).collect::<Vec<_>>().join(","))
            .with("metadata.log.dir", &path(&"logs"))
    }

    fn set_log_dirs(&self, directories: &[&str]) -> Result<()> {
        self.node
            .configure(&Self::properties(&self.node.directory, directories))
    }

    fn append_to_all_partitions(&self, count: usize) -> Result<()> {
        let mut connection = self.node.connect()?;
        (0..PARTITIONS).try_for_each(|partition| append(&mut connection, partition, count))
    }

    fn record_counts(&self) -> Result<Vec<usize>> {
        let mut connection = self.node.connect()?;
        let count = |partition| Ok(topic::offsets(&mut connection, TOPIC, partition)?.len());
        (0..PARTITIONS).map(count).collect()
    }

    fn wait_for_all_in(&self, directory: &str) -> Result<()> {
        let directory = self.node.directory.join(directory);
        wait_while(LOG_CREATION_TIMEOUT, Duration::from_millis(20), || {
            let has_all = (0..PARTITIONS).all(|partition| directory.join(partition_directory(partition)).is_dir());
            Ok((!has_all).then(|| format!("not all partitions are in {}", directory.display())))
        })
    }

    /// Returns the directory that contains the partition's log. Only one copy may exist at this point.
    fn containing_directory(&self, partition: i32) -> Result<PathBuf> {
        let directories = [FIRST, SECOND].map(|name| self.node.directory.join(name));
        let mut containing = directories
            .into_iter()
            .filter(|directory| directory.join(partition_directory(partition)).is_dir());
        containing
            .next()
            .with_context(|| format!("no log directory contains {}", partition_directory(partition)))
    }

    /// Starts the node. Klamm must serve `count` records in every partition, whereas Apache Kafka must fail to start.
    fn check_all(mut self, count: usize) -> Result<()> {
        let started = self.node.start();
        if self.node.implementation == Implementation::Kafka {
            // The error may not be among the last lines, because the other threads continue to load their logs.
            let log = fs::read_to_string(self.node.log_path())?;
            return match started {
                Err(_) if log.contains(DUPLICATE_DIRECTORY_ERROR) => Ok(()),
                Err(e) => Err(e.context("the start failed with an unexpected error")),
                Ok(()) => bail!("Apache Kafka starts with two copies of a partition"),
            };
        }
        started?;
        let record_counts = self.record_counts()?;
        ensure!(
            record_counts == [count; PARTITIONS as usize],
            "the partitions have {record_counts:?}"
        );
        self.append_to_all_partitions(1)?;
        self.node.stop()
    }
}

/// Deletes and recreates a topic while the broker is frozen, then kills the broker. On restart, the broker finds partition
/// directories that have the new topic's name but belong to the deleted topic.
fn check_recreated_topic(context: &CaseContext<'_>) -> Result<()> {
    let [controller_port, broker_port] = free_ports()?;
    let directory = context.directory.join("recreated");
    let member = |role, id, port| Member::new(context.implementation, role, id, port, &directory);
    let mut controller = member(Role::Controller, CONTROLLER_ID, controller_port);
    let mut broker = member(Role::Broker, BROKER_ID, broker_port);
    let quorum = Quorum::Static(format!("{CONTROLLER_ID}@{}", controller.address()));
    // The broker's session must not expire before the topic is recreated.
    let long_session = [("broker.session.timeout.ms", "9000")];
    controller.format(&quorum, &long_session)?;
    broker.format(&quorum, &long_session)?;
    controller.start()?;
    broker.start()?;
    let mut controller_connection = WIRE.connect(controller_port)?;
    create_topic(&mut controller_connection)?;
    let mut connection = WIRE.connect(broker_port)?;
    (0..PARTITIONS).try_for_each(|partition| append(&mut connection, partition, 3))?;
    broker.freeze()?;
    let deleted_topic = json!({"name": TOPIC, "topicId": "AAAAAAAAAAAAAAAAAAAAAA"});
    let response = controller_connection.call_json(
        "DeleteTopics",
        6,
        &json!({"topics": [deleted_topic], "timeoutMs": 5000}),
    )?;
    ensure!(response["responses"][0]["errorCode"] == 0, "{response}");
    create_topic(&mut controller_connection)?;
    broker.kill()?;
    broker.start()?;
    let mut connection = WIRE.connect(broker_port)?;
    for partition in 0..PARTITIONS {
        append(&mut connection, partition, 2)?;
        let found = topic::offsets(&mut connection, TOPIC, partition)?;
        ensure!(found == [0, 1], "{} has {found:?}", partition_directory(partition));
    }
    broker.stop()?;
    controller.stop()
}

fn create_topic(controller: &mut Connection) -> Result<()> {
    let topic =
        json!({"name": TOPIC, "numPartitions": PARTITIONS, "replicationFactor": 1, "assignments": [], "configs": []});
    topic::create_from_json(controller, &topic, 5000).map(drop)
}

fn append(connection: &mut Connection, partition: i32, count: usize) -> Result<()> {
    let mut builder = BatchBuilder::new(BatchSpec::default());
    for _ in 0..count {
        builder.push(Timestamp::NONE, None, Some(b"record"));
    }
    topic::produce(connection, TOPIC, partition, builder.build())?;
    Ok(())
}

fn partition_directory(partition: i32) -> String {
    format!("{TOPIC}-{partition}")
}

fn copy(from: &Path, to: &Path) -> Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        fs::copy(entry.path(), to.join(entry.file_name()))?;
    }
    Ok(())
}
