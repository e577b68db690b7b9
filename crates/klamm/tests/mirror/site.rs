//! A cluster of one node, which is the source or the destination of a mirror.

use std::ops::Range;

use klamm_builders::requests;
use klamm_protocol::Request;
use klamm_protocol::messages::create_topics_request::CreateTopicsRequest;
use klamm_records::{BatchBuilder, BatchSpec};
use klamm_testkit::{CLUSTER_ID, ClusterNode, ConnectionOptions, eventually, wait_until};
use klamm_types::{ErrorCode, Timestamp};
use serde_json::Value;
use tempfile::TempDir;

use crate::process::{format_storage_for_cluster, klamm};

pub(super) struct Site {
    pub(super) node: ClusterNode,
    pub(super) dir: TempDir,
}

impl Site {
    /// Starts a source with the records 0 to 9 in each topic, and a destination that has copied them as the mirror `main`.
    pub(super) fn start_mirrored(topics: &[&str]) -> (Self, Self) {
        let source = Self::start_source("");
        let destination = Self::start_destination("");
        source.create_topics(topics);
        for topic in topics {
            source.append(topic, 0..10);
        }
        destination.create_mirror(&source, "main");
        destination.mirror("status main --wait --timeout 120", 0);
        (source, destination)
    }

    pub(super) fn start_source(extra: &str) -> Self {
        Self::unformatted().start(CLUSTER_ID, extra)
    }

    pub(super) fn start_destination(extra: &str) -> Self {
        Self::unformatted().start(DESTINATION_ID, extra)
    }

    pub(super) fn unformatted() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let node = ClusterNode::new(dir.path(), klamm, 1, "broker,controller");
        Self { node, dir }
    }

    pub(super) fn start(mut self, cluster_id: &str, extra: &str) -> Self {
        self.format(cluster_id, extra);
        self.node.start();
        self
    }

    /// Formats the node. Retention is off, because the records have fixed timestamps.
    pub(super) fn format(&self, cluster_id: &str, extra: &str) {
        self.node.configure(&format!(
            "controller.quorum.voters=1@{}\nklamm.mirror.sync.interval.ms=200\nlog.retention.ms=-1\n\
             share.coordinator.state.topic.replication.factor=1\nshare.coordinator.state.topic.num.partitions=1\n\
             offsets.topic.replication.factor=1\noffsets.topic.num.partitions=1\ntransaction.state.log.num.partitions=1\n\
             transaction.state.log.replication.factor=1\ntransaction.state.log.min.isr=1\n{extra}",
            self.node.controller()
        ));
        format_storage_for_cluster(cluster_id, &self.node.config, &[]);
    }

    /// Runs `klamm mirror`, checks its exit code, and returns its JSON output.
    #[track_caller]
    pub(super) fn mirror(&self, line: &str, code: i32) -> Value {
        let (actual, output) = self.try_mirror(line);
        assert_eq!(actual, Some(code), "{line}: {output:#}");
        output
    }

    /// Returns the exit code and the output of `klamm mirror`. Output that is not JSON is returned as a string.
    pub(super) fn try_mirror(&self, line: &str) -> (Option<i32>, Value) {
        let output = self.node.tool(&format!("mirror {line} --json")).output().unwrap();
        let text = [&output.stdout, &output.stderr]
            .map(|bytes| String::from_utf8_lossy(bytes))
            .concat();
        (
            output.status.code(),
            serde_json::from_slice(&output.stdout).unwrap_or(Value::String(text)),
        )
    }

    #[track_caller]
    pub(super) fn create_mirror(&self, source: &Self, arguments: &str) -> Value {
        self.mirror(&format!("create {arguments} --source {}", source.node.broker()), 0)
    }

    pub(super) fn call<R: Request>(&self, version: i16, request: &R) -> R::Response {
        let mut connection = ConnectionOptions::new("test").connect(self.node.port).unwrap();
        connection.call(version, request).unwrap()
    }

    /// Creates topics with one partition each, and waits for their leader.
    pub(super) fn create_topics(&self, names: &[impl AsRef<str>]) {
        let request = CreateTopicsRequest {
            topics: names
                .iter()
                .map(|name| requests::new_topic(name.as_ref(), 1, 1))
                .collect(),
            timeout_ms: TIMEOUT_MS,
            ..Default::default()
        };
        for topic in self.call(7, &request).topics {
            assert_eq!(topic.error_code, 0, "{topic:?}");
            self.await_end_offset(&topic.name, 0);
        }
    }

    /// Produces to partition 0, and returns the base offset.
    pub(super) fn produce(&self, topic: &str, batch: Vec<u8>) -> Result<i64, ErrorCode> {
        let request = requests::produce(topic, 0, batch, -1, TIMEOUT_MS);
        eventually("the partition has a leader", || {
            let response = self.call(9, &request);
            let partition = &response.responses[0].partition_responses[0];
            match ErrorCode(partition.error_code) {
                ErrorCode::NONE => Some(Ok(partition.base_offset)),
                ErrorCode::NOT_LEADER_OR_FOLLOWER | ErrorCode::UNKNOWN_TOPIC_OR_PARTITION => None,
                code => Some(Err(code)),
            }
        })
    }

    /// Produces a [`batch`], and asserts that its records get these offsets.
    #[track_caller]
    pub(super) fn append(&self, topic: &str, offsets: Range<i64>) {
        assert_eq!(
            self.produce(topic, batch(BatchSpec::default(), offsets.clone())),
            Ok(offsets.start)
        );
    }

    #[track_caller]
    pub(super) fn assert_read_only(&self, topic: &str) {
        assert_eq!(
            self.produce(topic, batch(BatchSpec::default(), 0..1)),
            Err(ErrorCode::POLICY_VIOLATION)
        );
        assert_eq!(self.delete_records(topic, 0), ErrorCode::POLICY_VIOLATION);
    }

    pub(super) fn delete_records(&self, topic: &str, offset: i64) -> ErrorCode {
        let response = self.call(2, &requests::delete_records(topic, 0, offset, TIMEOUT_MS));
        ErrorCode(response.topics[0].partitions[0].error_code)
    }

    pub(super) fn start_offset(&self, topic: &str) -> i64 {
        self.call(6, &requests::list_offsets(topic, 0, -2)).topics[0].partitions[0].offset
    }

    /// Returns the high watermark of partition 0, or -1 if it has no leader.
    pub(super) fn end_offset(&self, topic: &str) -> i64 {
        self.call(6, &requests::list_offsets(topic, 0, -1)).topics[0].partitions[0].offset
    }

    #[track_caller]
    pub(super) fn await_end_offset(&self, topic: &str, offset: i64) {
        wait_until(|| self.end_offset(topic) == offset);
    }

    /// Returns the first committed records of partition 0, with their timestamps and offsets.
    #[track_caller]
    pub(super) fn read(&self, topic: &str, count: usize) -> String {
        self.node.run_tool(&format!(
            "console-consumer --topic {topic} --partition 0 --offset earliest --max-messages {count} --timeout-ms {TIMEOUT_MS} \
             --isolation-level read_committed --formatter-property print.offset=true --formatter-property print.timestamp=true"
        ))
    }

    /// Commits an offset of partition 0, with a leader epoch that no destination has reached.
    pub(super) fn commit(&self, topic: &str, offset: i64) {
        let mut request = requests::commit_offset(GROUP, topic, 0, offset);
        request.topics[0].partitions[0].committed_leader_epoch = 50;
        request.topics[0].partitions[0].committed_metadata = Some(METADATA.to_owned());
        self.call(4, &requests::find_coordinator(0, GROUP));
        wait_until(|| self.call(8, &request).topics[0].partitions[0].error_code == 0);
    }

    /// Returns the mirrored offset of [`Self::commit`], which must have its metadata and no leader epoch.
    pub(super) fn mirrored_commit(&self, topic: &str) -> Option<i64> {
        let mut response = self.call(8, &requests::fetch_offset(GROUP, topic, 0));
        let partition = response.groups.pop()?.topics.pop()?.partitions.pop()?;
        if partition.committed_offset < 0 {
            return None;
        }
        assert_eq!(partition.committed_leader_epoch, -1);
        assert_eq!(partition.metadata.as_deref(), Some(METADATA));
        Some(partition.committed_offset)
    }
}

/// Builds a batch with one record per number. The number is the value, and the milliseconds after [`START_MS`].
pub(super) fn batch(spec: BatchSpec, numbers: Range<i64>) -> Vec<u8> {
    let mut builder = BatchBuilder::new(spec);
    for number in numbers {
        builder.push(Timestamp(START_MS + number), None, Some(number.to_string().as_bytes()));
    }
    builder.build()
}

/// Asserts that a list of problems or notes has a finding of this kind that mentions all `words`.
#[track_caller]
pub(super) fn assert_finding(findings: &Value, kind: &str, words: &[&str]) {
    let is_match =
        |finding: &Value| finding["kind"] == kind && words.iter().all(|word| finding.to_string().contains(word));
    assert!(
        findings.as_array().unwrap().iter().any(is_match),
        "no {kind} with {words:?} in {findings:#}"
    );
}

pub(super) const DESTINATION_ID: &str = "q1Sh-9_ISia_zwGINzRvyQ";
pub(super) const START_MS: i64 = 1_700_000_000_000;
pub(super) const TIMEOUT_MS: i32 = 120_000;
const GROUP: &str = "billing";
const METADATA: &str = "checkpoint";
