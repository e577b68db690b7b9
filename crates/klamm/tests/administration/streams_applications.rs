//! Tests that the Kafka Streams reset tools delete only the application's own topics, and only after the application has
//! stopped and been reset.

use std::time::Duration;

use klamm_client::CoordinatorKey;
use klamm_io::time;
use klamm_protocol::messages::streams_group_heartbeat_request::{Subtopology, TopicInfo, Topology};
use klamm_protocol::messages::{StreamsGroupHeartbeatRequest, StreamsGroupHeartbeatResponse};
use klamm_types::ErrorCode;

use super::cluster::{SimulatedCluster, with_cluster};
use crate::assertions::AssertText;
use crate::clients::broker_client;

const CHANGELOG: &str = "app-counts-changelog";

/// Sends a heartbeat for the only member of the group `app`, which reads the topic `orders` and has no committed offsets. A
/// member epoch of 0 joins the group, and -1 leaves it.
async fn heartbeat(cluster: &SimulatedCluster, member_epoch: i32) {
    let subtopology = Subtopology {
        subtopology_id: "0".to_owned(),
        source_topics: vec!["orders".to_owned()],
        state_changelog_topics: vec![TopicInfo {
            name: CHANGELOG.to_owned(),
            ..Default::default()
        }],
        ..Default::default()
    };
    let request = StreamsGroupHeartbeatRequest {
        group_id: "app".to_owned(),
        member_id: "member".to_owned(),
        member_epoch,
        rebalance_timeout_ms: 30_000,
        process_id: Some("process".to_owned()),
        topology: (member_epoch == 0).then(|| Topology {
            subtopologies: vec![subtopology],
            ..Default::default()
        }),
        active_tasks: Some(Vec::new()),
        standby_tasks: Some(Vec::new()),
        warmup_tasks: Some(Vec::new()),
        ..Default::default()
    };
    let client = broker_client(cluster.io(), "n1", 9092);
    let code = |response: &StreamsGroupHeartbeatResponse| ErrorCode(response.error_code);
    let response = client
        .send_to_coordinator(CoordinatorKey::Group("app"), &request, code)
        .await;
    assert_eq!(response.unwrap().error_code, 0);
}

async fn start(cluster: &SimulatedCluster) {
    for topic in ["orders", "payments", CHANGELOG] {
        cluster
            .output(&format!("topics --create --partitions 2 --topic {topic}"))
            .await;
    }
    time::sleep(Duration::from_secs(1)).await;
    heartbeat(cluster, 0).await;
}

/// Runs a tool, checks its exit code and the remaining topics, and returns its output.
async fn check(cluster: &SimulatedCluster, line: &str, code: u8, topics_left: &[&str]) -> String {
    let output = cluster.run(line).await;
    time::sleep(Duration::from_secs(1)).await;
    let topics = cluster.output("topics --list --exclude-internal").await;
    let topics: Vec<&str> = topics.lines().collect();
    assert_eq!((output.code, &topics[..]), (code, topics_left), "{line}: {output:?}");
    output.out + &output.err
}

#[test]
fn a_running_application_is_reset_only_with_force() {
    with_cluster(|cluster| async move {
        start(&cluster).await;
        let all = [CHANGELOG, "orders", "payments"];
        let reset = "streams-application-reset --application-id app";
        check(&cluster, &format!("{reset} --force --dry-run"), 0, &all).await;
        assert!(check(&cluster, reset, 1, &all).await.contains("is still active"));
        check(
            &cluster,
            &format!("{reset} --force --input-topics orders"),
            0,
            &all[1..],
        )
        .await;
    });
}

#[test]
fn an_offset_reset_deletes_only_internal_topics() {
    with_cluster(|cluster| async move {
        start(&cluster).await;
        heartbeat(&cluster, -1).await;
        let all = [CHANGELOG, "orders", "payments"];
        let described = check(&cluster, "streams-groups --group app --describe", 0, &all).await;
        described.assert_contains("klamm lag --group app");
        let reset = "streams-groups --group app --reset-offsets --to-earliest --execute";
        for foreign in ["orders", "payments"] {
            let line = format!("{reset} --input-topic orders --delete-internal-topic {foreign}");
            assert!(
                check(&cluster, &line, 1, &all)
                    .await
                    .contains("is not an internal topic")
            );
        }
        let wrong_input = format!("{reset} --input-topic payments --delete-all-internal-topics");
        assert!(
            check(&cluster, &wrong_input, 0, &all)
                .await
                .contains("not part of the group")
        );
        let line = format!("{reset} --input-topic orders --delete-internal-topic {CHANGELOG}");
        let output = check(&cluster, &line, 0, &all[1..]).await;
        output.assert_contains("Deleted internal topic app-counts-changelog.");
    });
}

#[test]
fn a_missing_topology_description_names_the_plugin_setting() {
    with_cluster(|cluster| async move {
        start(&cluster).await;
        let line = "streams-groups --group app --describe --topology";
        let output = check(&cluster, line, 1, &[CHANGELOG, "orders", "payments"]).await;
        let hint = "group.streams.topology.description.plugin.class is org.apache.kafka.";
        assert!(
            output.contains("No topology description is stored for streams group 'app'.") && output.contains(hint),
            "{output}"
        );
    });
}

#[test]
fn a_streams_group_is_described_as_json() {
    with_cluster(|cluster| async move {
        start(&cluster).await;
        let output = cluster
            .output("streams-groups --group app --describe --topology --json")
            .await;
        let group = &serde_json::from_str::<serde_json::Value>(&output).unwrap()["groups"][0];
        assert_eq!(group["members"][0]["processId"], "process", "{output}");
        assert!(
            group["members"][0]["assignment"]["activeTasks"].is_array() && group["topology"].is_null(),
            "{output}"
        );
    });
}
