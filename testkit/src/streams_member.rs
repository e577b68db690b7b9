//! Joins a streams group with raw heartbeats, for tests that need such a group but no Kafka Streams application.

use std::thread;
use std::time::Duration;

use anyhow::{Result, bail};
use klamm_protocol::messages::streams_group_heartbeat_request::{
    Endpoint, KeyValue, Subtopology, TaskIds, TopicInfo, Topology,
};
use klamm_protocol::messages::{FindCoordinatorRequest, StreamsGroupHeartbeatRequest};

use crate::ConnectionOptions;

/// Joins `group` as its only member, and returns when the member owns its tasks. The member stays in the group until its
/// session times out. Its topology reads `source`, repartitions it, and aggregates it into a store with a changelog.
pub fn join_streams_group(port: u16, group: &str, source: &str) -> Result<()> {
    let find = FindCoordinatorRequest {
        key: group.to_owned(),
        ..Default::default()
    };
    let mut request = join_request(group, source);
    for _ in 0..600 {
        thread::sleep(Duration::from_millis(100));
        let coordinator = OPTIONS.connect(port)?.call(2, &find)?;
        if coordinator.error_code != 0 {
            continue;
        }
        let response = OPTIONS.connect(coordinator.port.try_into()?)?.call(0, &request)?;
        if response.error_code != 0 {
            continue;
        }
        if request.active_tasks.as_ref().is_some_and(|tasks| !tasks.is_empty()) {
            return Ok(());
        }
        let assigned = response.active_tasks.into_iter().flatten().map(|tasks| TaskIds {
            subtopology_id: tasks.subtopology_id,
            partitions: tasks.partitions,
            ..Default::default()
        });
        (request.member_epoch, request.topology) = (response.member_epoch, None);
        request.active_tasks = Some(assigned.collect());
    }
    bail!("the member of the streams group {group} received no tasks")
}

fn join_request(group: &str, source: &str) -> StreamsGroupHeartbeatRequest {
    let internal_topic = |suffix: &str| TopicInfo {
        name: format!("{group}-{suffix}"),
        ..Default::default()
    };
    let repartition = internal_topic("repartition");
    let reader = Subtopology {
        subtopology_id: "0".to_owned(),
        source_topics: vec![source.to_owned()],
        repartition_sink_topics: vec![repartition.name.clone()],
        ..Default::default()
    };
    let aggregator = Subtopology {
        subtopology_id: "1".to_owned(),
        repartition_source_topics: vec![repartition],
        state_changelog_topics: vec![internal_topic("changelog")],
        ..Default::default()
    };
    StreamsGroupHeartbeatRequest {
        group_id: group.to_owned(),
        member_id: "member-1".to_owned(),
        rebalance_timeout_ms: 300_000,
        process_id: Some("process-1".to_owned()),
        user_endpoint: Some(Endpoint {
            host: "app-1".to_owned(),
            port: 7070,
            ..Default::default()
        }),
        client_tags: Some(vec![KeyValue {
            key: "zone".to_owned(),
            value: "east".to_owned(),
            ..Default::default()
        }]),
        topology: Some(Topology {
            subtopologies: vec![reader, aggregator],
            ..Default::default()
        }),
        active_tasks: Some(Vec::new()),
        standby_tasks: Some(Vec::new()),
        warmup_tasks: Some(Vec::new()),
        ..Default::default()
    }
}

pub(crate) const OPTIONS: ConnectionOptions = ConnectionOptions::new("stream-thread-1");
