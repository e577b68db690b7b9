//! Tests the built-in topic policy on every request that creates or changes a topic.

use klamm_builders::requests::{alter_configs, config_change, topic_config};
use klamm_protocol::messages::create_topics_request::{CreatableReplicaAssignment, CreatableTopic};
use klamm_protocol::messages::*;
use klamm_types::ErrorCode;

use crate::cluster::{Cluster, create_request};
use crate::requests;

const TOPIC: i8 = 2;
const BROKER: i8 = 4;
const ALLOWED: &str = "";

/// Converts space-separated settings into properties with the prefix of the policy keys.
fn properties(policy: &str) -> String {
    policy
        .split(' ')
        .map(|setting| format!("klamm.topic.policy.{setting}\n"))
        .collect()
}

fn cluster(policy: &str) -> Cluster {
    Cluster::with_brokers(4, &properties(policy))
}

/// Returns the reasons in a policy violation for the topic `name`, or [`ALLOWED`] if there is no error.
fn reasons(name: &str, code: i16, message: Option<String>) -> String {
    if code == 0 {
        return ALLOWED.to_owned();
    }
    let message = message.unwrap();
    assert_eq!(ErrorCode(code), ErrorCode::POLICY_VIOLATION, "{message}");
    let reasons = message.strip_prefix(&format!("Topic '{name}' violates the topic policy: "));
    reasons.unwrap().strip_suffix('.').unwrap().to_owned()
}

/// Builds a topic with space-separated `key=value` pairs as its configuration.
fn topic(name: &str, partitions: i32, factor: i16, configs: &str) -> CreatableTopic {
    let pairs = configs.split(' ').filter_map(|pair| pair.split_once('='));
    let configs = pairs.map(|(name, value)| topic_config(name, value));
    CreatableTopic {
        configs: configs.collect(),
        ..requests::topic(name, partitions, factor)
    }
}

/// Creates a topic, and asserts that a validate-only request has the same result and that a rejected topic does not exist.
fn create(cluster: &mut Cluster, topic: CreatableTopic) -> String {
    let name = topic.name.clone();
    let [validated, created] = [true, false].map(|validate_only| {
        let mut response: CreateTopicsResponse = cluster.request_response(CreateTopicsRequest {
            validate_only,
            ..create_request(vec![topic.clone()])
        });
        let result = response.topics.remove(0);
        reasons(&name, result.error_code, result.error_message)
    });
    assert_eq!(validated, created);
    assert_eq!(cluster.image().topics.id(&name).is_some(), created == ALLOWED);
    created
}

/// Sets `key=value`, or deletes the key if `change` has no `=`.
fn alter(cluster: &mut Cluster, resource_type: i8, name: &str, change: &str) -> String {
    let (key, value) = change
        .split_once('=')
        .map_or((change, None), |(key, value)| (key, Some(value)));
    let config = config_change(key, i8::from(value.is_none()), value);
    let request = alter_configs(resource_type, name, vec![config]);
    let mut response: IncrementalAlterConfigsResponse = cluster.request_response(request);
    let result = response.responses.remove(0);
    reasons(name, result.error_code, result.error_message)
}

#[test]
fn the_whole_name_must_match_unless_the_topic_is_exempt() {
    let mut cluster = cluster("name.pattern=[a-z]+[.][a-z]+ exempt.pattern=connect-.* partitions.max=5");
    let mismatch = "the name does not match the pattern [a-z]+[.][a-z]+";
    for (name, partitions, expected) in [
        ("shop.orders", 1, ALLOWED),
        ("orders", 1, mismatch),
        ("shop.orders2", 1, mismatch),
        ("connect-offsets", 25, ALLOWED),
        ("my-connect-offsets", 1, mismatch),
        ("__consumer_offsets", 50, ALLOWED),
        ("__transaction_state", 50, ALLOWED),
        ("__share_group_state", 50, ALLOWED),
        ("__remote_log_metadata", 50, ALLOWED),
        ("__klamm_audit", 1, ALLOWED),
        ("__klamm_mirror", 1, ALLOWED),
        ("_schemas", 1, ALLOWED),
        ("__CruiseControlMetrics", 1, ALLOWED),
        ("__other", 1, mismatch),
    ] {
        assert_eq!(create(&mut cluster, topic(name, partitions, 1, "")), expected, "{name}");
    }
}

#[test]
fn counts_are_limited_for_explicit_default_and_manual_values() {
    let mut cluster = cluster("partitions.min=2 partitions.max=4 replication.factor.min=2 replication.factor.max=3");
    let too_few = "the partition count is 1, but the minimum is 2; the replication factor is 1, but the minimum is 2";
    for (name, partitions, factor, expected) in [
        ("lowest", 2, 2, ALLOWED),
        ("highest", 4, 3, ALLOWED),
        ("wide", 5, 2, "the partition count is 5, but the maximum is 4"),
        ("deep", 2, 4, "the replication factor is 4, but the maximum is 3"),
        ("defaults", -1, -1, too_few),
    ] {
        assert_eq!(
            create(&mut cluster, topic(name, partitions, factor, "")),
            expected,
            "{name}"
        );
    }
    let mut manual = topic("manual", -1, -1, "");
    manual.assignments.push(CreatableReplicaAssignment {
        broker_ids: vec![1],
        ..Default::default()
    });
    assert_eq!(create(&mut cluster, manual), too_few);
}

#[test]
fn the_effective_configuration_of_a_new_topic_is_limited() {
    let unlimited = "retention.ms is unlimited, but the maximum is 9";
    for (policy, configs, expected) in [
        ("min.insync.replicas.min=2", "min.insync.replicas=2", ALLOWED),
        (
            "min.insync.replicas.min=2",
            "",
            "min.insync.replicas is 1, but the minimum is 2",
        ),
        (
            "min.insync.replicas.max=2",
            "min.insync.replicas=3",
            "min.insync.replicas is 3, but the maximum is 2",
        ),
        ("retention.ms.max=9", "retention.ms=9", ALLOWED),
        (
            "retention.ms.max=9",
            "",
            "retention.ms is 604800000, but the maximum is 9",
        ),
        ("retention.ms.max=9", "retention.ms=-1", unlimited),
        ("retention.ms.max=9", "retention.ms=1 cleanup.policy=", unlimited),
        (
            "retention.ms.max=9",
            "retention.ms=-1 cleanup.policy=compact,delete",
            unlimited,
        ),
        ("retention.ms.max=9", "retention.ms=-1 cleanup.policy=compact", ALLOWED),
        (
            "retention.ms.min=9",
            "retention.ms=8",
            "retention.ms is 8, but the minimum is 9",
        ),
        ("retention.ms.min=9", "retention.ms=-1", ALLOWED),
        (
            "retention.bytes.max=9",
            "",
            "retention.bytes is unlimited, but the maximum is 9",
        ),
        (
            "retention.bytes.min=9",
            "retention.bytes=+8",
            "retention.bytes is 8, but the minimum is 9",
        ),
        ("cleanup.policies=delete", "", ALLOWED),
        (
            "cleanup.policies=delete",
            "cleanup.policy=compact",
            "cleanup.policy is compact, but only delete is allowed",
        ),
    ] {
        assert_eq!(
            create(&mut cluster(policy), topic("t", 1, 3, configs)),
            expected,
            "{policy}: {configs}"
        );
    }
}

#[test]
fn a_cluster_wide_default_counts_as_the_value_of_a_topic() {
    let mut cluster = cluster("retention.ms.max=9");
    assert_eq!(alter(&mut cluster, BROKER, "", "log.retention.ms=9"), ALLOWED);
    assert_eq!(create(&mut cluster, topic("t", 1, 1, "")), ALLOWED);
}

#[test]
fn only_the_changed_settings_of_an_existing_topic_are_checked() {
    let mut cluster = Cluster::with_brokers(3, "");
    create(&mut cluster, topic("t", 1, 3, "retention.ms=99"));
    cluster.restart_with(&properties(
        "name.pattern=other retention.ms.max=9 min.insync.replicas.min=2",
    ));
    for (change, expected) in [
        ("segment.ms=60000", ALLOWED),
        ("min.insync.replicas=2", ALLOWED),
        (
            "min.insync.replicas=1",
            "min.insync.replicas is 1, but the minimum is 2",
        ),
        ("retention.ms=10", "retention.ms is 10, but the maximum is 9"),
        ("retention.ms=9", ALLOWED),
        ("retention.ms", "retention.ms is 604800000, but the maximum is 9"),
        ("cleanup.policy=compact", ALLOWED),
        ("retention.ms=-1", ALLOWED),
        (
            "cleanup.policy=delete",
            "retention.ms is unlimited, but the maximum is 9",
        ),
    ] {
        let records = cluster.log.len();
        assert_eq!(alter(&mut cluster, TOPIC, "t", change), expected, "{change}");
        assert_eq!(cluster.log.len() > records, expected == ALLOWED, "{change}");
    }
    // The legacy API removes every override that the request does not repeat.
    let mut response: AlterConfigsResponse = cluster.request_response(AlterConfigsRequest {
        resources: vec![alter_configs_request::AlterConfigsResource {
            resource_type: TOPIC,
            resource_name: "t".to_owned(),
            ..Default::default()
        }],
        ..Default::default()
    });
    let result = response.responses.remove(0);
    assert_eq!(
        reasons("t", result.error_code, result.error_message),
        "min.insync.replicas is 1, but the minimum is 2; retention.ms is 604800000, but the maximum is 9"
    );
}

#[test]
fn a_topic_cannot_be_expanded_beyond_the_maximum() {
    let mut cluster = Cluster::with_brokers(1, "");
    cluster.create("t", 1, 1);
    cluster.restart_with(&properties("partitions.min=3 partitions.max=4"));
    for (count, expected) in [
        (2, ALLOWED),
        (5, "the partition count is 5, but the maximum is 4"),
        (4, ALLOWED),
    ] {
        let request = requests::create_partitions(&[("t", count)]);
        let mut response: CreatePartitionsResponse = cluster.request_response(request);
        let result = response.results.remove(0);
        assert_eq!(reasons("t", result.error_code, result.error_message), expected);
    }
}

#[test]
fn a_reassignment_is_checked_only_if_it_changes_the_replication_factor() {
    let too_few = "the replication factor is 1, but the minimum is 3";
    for (replicas, expected) in [(vec![3, 4], ALLOWED), (vec![1], too_few), (vec![1, 2, 3], ALLOWED)] {
        let mut cluster = Cluster::with_brokers(4, "");
        cluster.create("t", 1, 2);
        cluster.restart_with(&properties("replication.factor.min=3"));
        let request = requests::reassign("t", 0, Some(replicas));
        let mut response: AlterPartitionReassignmentsResponse = cluster.request_response(request);
        let result = response.responses.remove(0).partitions.remove(0);
        assert_eq!(reasons("t", result.error_code, result.error_message), expected);
    }
}
