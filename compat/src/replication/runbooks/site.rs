//! The cluster on which a runbook is tested: three controllers and three brokers, with two topics and two groups, and kcat as the client.

use std::fs;
use std::ops::Range;
use std::path::Path;

use anyhow::{Context, Result, ensure};

use super::operator::Operator;
use crate::node::{Implementation, Member};
use crate::replication::cluster::{self, ReplicatedCluster};
use crate::storage::object_stores::{EARLIEST_LOCAL, S3Server, list_offset};

pub(super) struct Site<'a> {
    pub(super) cluster: ReplicatedCluster,
    pub(super) operator: Operator,
    store: &'a S3Server,
    prefix: &'a str,
}

impl<'a> Site<'a> {
    pub(super) fn new(directory: &Path, store: &'a S3Server, prefix: &'a str) -> Result<Self> {
        let mut site = Self {
            cluster: ReplicatedCluster { nodes: Vec::new() },
            operator: Operator::new(directory),
            store,
            prefix,
        };
        site.replace_cluster("original")?;
        for (topic, replicas) in [(REPLICATED, "4:5:6"), (UNREPLICATED, "4")] {
            site.operator.run(&format!(
                "klamm topics --bootstrap-server $BROKERS --create --topic {topic} --replica-assignment {replicas} \
                 --config min.insync.replicas=1 --config remote.storage.enable=true --config segment.bytes=1048576"
            ))?;
            site.produce(topic, 0..UPLOADED)?;
            site.upload(topic, UPLOADED)?;
            site.produce(topic, UPLOADED..PRODUCED)?;
        }
        for (group, offset) in GROUPS {
            site.operator.run(&format!(
                "klamm consumer-groups --bootstrap-server $BROKERS --group {group} --topic {REPLICATED} --reset-offsets \
                 --to-offset {offset} --execute"
            ))?;
        }
        site.cluster.wait_for_full_isr()?;
        Ok(site)
    }

    /// Kills all nodes, and starts an empty cluster on the same prefix.
    pub(super) fn replace_cluster(&mut self, name: &str) -> Result<()> {
        self.cluster.nodes.iter_mut().try_for_each(Member::kill)?;
        let nodes = cluster::dedicated(&self.operator.directory.join(name), Implementation::Klamm)?;
        let url = format!("s3://bucket/{}", self.prefix);
        let properties = [
            &PROPERTIES[..],
            &self.store.properties(),
            &[("klamm.remote.storage.url", url.as_str())],
        ]
        .concat();
        self.cluster = ReplicatedCluster::start(nodes, &properties)?;
        let broker = &self.cluster.nodes[FIRST_BROKER];
        let identity = fs::read_to_string(broker.log_directory().join("meta.properties"))?;
        let cluster_id = identity.lines().find_map(|line| line.strip_prefix("cluster.id="));
        self.operator
            .set("CLUSTER_ID", cluster_id.context("meta.properties has no cluster ID")?);
        self.operator.set("CONFIG", broker.properties_path().display());
        self.operator.set("BROKERS", self.cluster.bootstrap().join(","));
        Ok(())
    }

    /// Writes one record for each number.
    pub(super) fn produce(&self, topic: &str, numbers: Range<i64>) -> Result<()> {
        let lines: Vec<String> = numbers.map(value).collect();
        fs::write(self.operator.directory.join("input"), lines.join("\n") + "\n")?;
        self.operator
            .run(&format!(
                "kcat -b $BROKERS -P -t {topic} -X enable.idempotence=true -X batch.num.messages=50 -l input"
            ))
            .map(drop)
    }

    /// Moves the records below `end` to the bucket. Later records stay on the disks.
    pub(super) fn upload(&mut self, topic: &str, end: i64) -> Result<()> {
        let alter = format!("klamm configs --bootstrap-server $BROKERS --alter --topic {topic}");
        self.operator
            .run(&format!("{alter} --add-config local.retention.ms=2000"))?;
        self.cluster.wait_for("the uploads", |cluster| {
            Ok(list_offset(&mut cluster.leader(topic, 0)?.connect()?, topic, 0, EARLIEST_LOCAL)? == end)
        })?;
        self.operator
            .run(&format!("{alter} --delete-config local.retention.ms"))
            .map(drop)
    }

    /// Checks that a topic has exactly these records, at consecutive offsets from 0 on.
    pub(super) fn check_records(&self, topic: &str, numbers: impl Iterator<Item = i64>) -> Result<()> {
        let read = self.operator.run(&format!(
            "kcat -b $BROKERS -C -t {topic} -o beginning -e -X check.crcs=true -f %o:%s\\n"
        ))?;
        let expected = numbers
            .enumerate()
            .map(|(offset, number)| format!("{offset}:{}", value(number)));
        ensure!(
            read.lines().eq(expected),
            "{topic} has other records than expected, {} in total",
            read.lines().count()
        );
        Ok(())
    }

    /// Appends records to the replicated topic, whose first `end` records must have survived. Checks the topic, and that each
    /// group continues with the first record that it has not read.
    pub(super) fn check_service(&self, end: i64) -> Result<()> {
        self.produce(REPLICATED, NEW_RECORDS)?;
        self.check_records(REPLICATED, (0..end).chain(NEW_RECORDS))?;
        for (group, offset) in GROUPS {
            let next = self.operator.run(&format!(
                "kcat -b $BROKERS -G {group} -X auto.offset.reset=earliest -c 1 -f %o {REPLICATED}"
            ))?;
            ensure!(
                next == offset.min(end).to_string(),
                "the group {group} continues at offset {next}"
            );
        }
        Ok(())
    }

    pub(super) fn topic_id(&self, topic: &str) -> Result<String> {
        let described = self.operator.run(&format!(
            "klamm topics --bootstrap-server $BROKERS --describe --topic {topic}"
        ))?;
        let id = described
            .split_whitespace()
            .skip_while(|word| *word != "TopicId:")
            .nth(1);
        Ok(id.context("the description has no topic ID")?.to_owned())
    }
}

fn value(number: i64) -> String {
    format!("{number:010}").repeat(200)
}

pub(super) const REPLICATED: &str = "replicated";
/// The topic whose only replica is on the first broker.
pub(super) const UNREPLICATED: &str = "unreplicated";
/// The index of the first broker among the nodes.
pub(super) const FIRST_BROKER: usize = 3;
/// The number of each topic's records in the bucket, and in total.
pub(super) const UPLOADED: i64 = 5000;
pub(super) const PRODUCED: i64 = 5050;
/// The records that are written after a loss.
pub(super) const NEW_RECORDS: Range<i64> = 10_000..10_100;
const GROUPS: [(&str, i64); 2] = [("lagging", 1234), ("current", PRODUCED)];
const PROPERTIES: [(&str, &str); 4] = [
    ("remote.log.manager.task.interval.ms", "500"),
    ("log.retention.check.interval.ms", "500"),
    ("log.initial.task.delay.ms", "0"),
    ("rlmm.config.remote.log.metadata.topic.num.partitions", "3"),
];
