//! Tests creating topics, adding partitions and deleting topics. The expected error messages match Apache Kafka's.

use klamm_metadata::MetadataVersion;
use klamm_protocol::messages::create_partitions_request::{
    CreatePartitionsAssignment, CreatePartitionsRequest, CreatePartitionsTopic,
};
use klamm_protocol::messages::create_topics_request::{CreatableTopic, CreateTopicsRequest};
use klamm_protocol::messages::delete_topics_request::{DeleteTopicState, DeleteTopicsRequest};
use klamm_protocol::messages::{CreatePartitionsResponse, CreateTopicsResponse, DeleteTopicsResponse};
use klamm_types::{ErrorCode, Uuid};

use crate::cluster;
use crate::cluster::{Cluster, create_request, registration};
use crate::requests::{assigned, configured, create_partitions, format_result, topic};

/// Returns `CODE: message` for each topic in the response.
fn results(response: &CreateTopicsResponse) -> Vec<String> {
    let topics = response.topics.iter();
    topics
        .map(|topic| format_result(topic.error_code, &topic.error_message))
        .collect()
}

#[test]
fn each_topic_of_a_request_is_checked_for_collisions() {
    let mut cluster = Cluster::with_brokers(1, "");
    cluster.create("a.b", 1, 1);
    cluster.create("c_d", 1, 1);
    let requested = ["a_b", "c.d"].map(|name| topic(name, 1, 1));
    let (_, response) = cluster.request(create_request(requested.to_vec()));
    let expected = [("a_b", "a.b"), ("c.d", "c_d")].map(|(name, existing)| {
        format!("INVALID_TOPIC_EXCEPTION: Topic '{name}' collides with existing topic: {existing}")
    });
    assert_eq!(results(&response.try_into().unwrap()), expected);
}

#[test]
fn an_invalid_topic_is_rejected() {
    let check = |requested: CreatableTopic, expected: &str| {
        let mut cluster = Cluster::with_brokers(1, "");
        cluster.create("orders", 1, 1);
        cluster.create("a.b", 1, 1);
        let (records, response) = cluster.request(create_request(vec![requested]));
        assert_eq!(records, Vec::<String>::new());
        assert_eq!(results(&response.try_into().unwrap()), [expected]);
    };
    check(
        topic("orders", 1, 1),
        "TOPIC_ALREADY_EXISTS: Topic 'orders' already exists.",
    );
    check(
        topic("a_b", 1, 1),
        "INVALID_TOPIC_EXCEPTION: Topic 'a_b' collides with existing topic: a.b",
    );
    check(
        topic("a/b", 1, 1),
        "INVALID_TOPIC_EXCEPTION: Topic name is invalid: 'a/b' contains one or more characters other than ASCII \
         alphanumerics, '.', '_' and '-'",
    );
    check(
        topic("__cluster_metadata", 1, 1),
        "INVALID_REQUEST: Creation of internal topic __cluster_metadata is prohibited.",
    );
    check(
        topic("t", 1, 3),
        "INVALID_REPLICATION_FACTOR: Unable to replicate the partition 3 time(s): The target replication factor of 3 \
         cannot be reached because only 1 broker(s) are registered or some brokers have all their log directories \
         cordoned.",
    );
    check(
        topic("t", 1, 0),
        "INVALID_REPLICATION_FACTOR: Replication factor must be larger than 0, or -1 to use the default value.",
    );
    check(
        topic("t", 0, 1),
        "INVALID_PARTITIONS: Number of partitions was set to an invalid non-positive value.",
    );
    check(
        topic("t", 10_001, 1),
        "POLICY_VIOLATION: Excessively large number of partitions per request.",
    );
    check(
        topic("t", 10_000, 1),
        "POLICY_VIOLATION: Unable to perform excessively large batch operation.",
    );
    check(
        configured("t", "nosuch.config", Some("1")),
        "INVALID_CONFIG: Unknown topic config name: nosuch.config",
    );
    check(
        configured("t", "retention.ms", None),
        "INVALID_CONFIG: Null value not supported for topic configs: retention.ms",
    );
    check(
        configured("t", "retention.ms", Some("-2")),
        "INVALID_CONFIG: Invalid value -2 for configuration retention.ms: Value must be at least -1",
    );
}

#[test]
fn an_invalid_manual_assignment_is_rejected() {
    let check = |requested: CreatableTopic, expected: &str| {
        let mut cluster = Cluster::with_brokers(2, "");
        cluster.request(registration(3, 1));
        assert_eq!(
            results(&cluster.request_response(create_request(vec![requested]))),
            [expected]
        );
    };
    check(
        CreatableTopic {
            replication_factor: 1,
            ..assigned("t", &[(0, &[1])])
        },
        "INVALID_REQUEST: A manual partition assignment was specified, but replication factor was not set to -1.",
    );
    check(
        CreatableTopic {
            num_partitions: 1,
            ..assigned("t", &[(0, &[1])])
        },
        "INVALID_REQUEST: A manual partition assignment was specified, but numPartitions was not set to -1.",
    );
    let invalid = |message: &str| format!("INVALID_REPLICA_ASSIGNMENT: {message}");
    check(
        assigned("t", &[(0, &[1]), (2, &[1])]),
        &invalid("partitions should be a consecutive 0-based integer sequence"),
    );
    check(
        assigned("t", &[(0, &[1]), (0, &[1])]),
        &invalid("Found multiple manual partition assignments for partition 0"),
    );
    let includes = |message: &str| invalid(&format!("The manual partition assignment includes {message}"));
    check(assigned("t", &[(0, &[])]), &includes("an empty replica list."));
    check(
        assigned("t", &[(0, &[4])]),
        &includes("broker 4, but no such broker is registered."),
    );
    check(
        assigned("t", &[(0, &[2, 1, 2])]),
        &includes("the broker 2 more than once."),
    );
    check(
        assigned("t", &[(0, &[1, 2]), (1, &[1])]),
        &includes(
            "a partition with 1 replica(s), but this is not consistent with previous partitions, which have 2 \
             replica(s).",
        ),
    );
    check(
        assigned("t", &[(0, &[3])]),
        &invalid(
            "All brokers specified in the manual partition assignment for partition 0 are fenced or in controlled \
             shutdown.",
        ),
    );
}

#[test]
fn config_records_precede_the_partition_records_of_a_new_topic() {
    let mut cluster = Cluster::started(MetadataVersion::V4_3_IV0, 1, "");
    let (records, response) = cluster.request(create_request(vec![configured("t", "min.insync.replicas", Some("1"))]));
    let response: CreateTopicsResponse = response.try_into().unwrap();
    let id = response.topics[0].topic_id;
    assert_eq!(
        records,
        [
            format!(r#"Topic {{"name":"t","topicId":"{id}"}}"#),
            r#"Config {"resourceType":2,"resourceName":"t","name":"min.insync.replicas","value":"1"}"#.to_owned(),
            r#"ClearElr {"topicName":"t"}"#.to_owned(),
            format!(
                r#"Partition {{"partitionId":0,"topicId":"{id}","replicas":[1],"isr":[1],"removingReplicas":[],"addingReplicas":[],"leader":1,"leaderEpoch":0,"partitionEpoch":0,"directories":["{}"]}}"#,
                cluster::directory(1)
            ),
        ]
    );
    let created = &response.topics[0];
    assert_eq!((created.num_partitions, created.replication_factor), (1, 1));
    let configs = created.configs.as_ref().unwrap();
    assert!(configs.is_sorted_by_key(|config| config.name.as_str()));
    let source = |name: &str| {
        let config = configs.iter().find(|config| config.name == name).unwrap();
        (config.value.clone().unwrap(), config.config_source)
    };
    assert_eq!(source("min.insync.replicas"), ("1".to_owned(), 1));
    assert_eq!(source("retention.ms"), ("604800000".to_owned(), 5));
}

#[test]
fn a_new_topic_reports_the_timestamp_limit_of_the_metadata_version() {
    for (version, limit_ms) in [
        (MetadataVersion::V3_9_IV0, i64::MAX),
        (MetadataVersion::V4_0_IV3, 3_600_000),
    ] {
        let mut cluster = Cluster::formatted(version, "");
        cluster.start_broker(1);
        let response = cluster.create("t", 1, 1);
        let mut configs = response.topics[0].configs.iter().flatten();
        let limit = configs.find(|config| config.name == "message.timestamp.after.max.ms");
        assert_eq!(limit.unwrap().value, Some(limit_ms.to_string()));
    }
}

#[test]
fn a_validate_only_request_returns_results_and_writes_no_records() {
    let mut cluster = Cluster::with_brokers(1, "num.partitions=4\n");
    let request = CreateTopicsRequest {
        validate_only: true,
        ..create_request(vec![topic("t", -1, -1), topic("u", 1, 2)])
    };
    let (records, response) = cluster.request(request);
    let response: CreateTopicsResponse = response.try_into().unwrap();
    assert_eq!(records, Vec::<String>::new());
    assert_eq!(
        (response.topics[0].error_code, response.topics[0].num_partitions),
        (0, 4)
    );
    assert_eq!(response.topics[1].error_code, ErrorCode::INVALID_REPLICATION_FACTOR.0);
}

#[test]
fn a_duplicate_topic_name_gets_one_error() {
    let mut cluster = Cluster::with_brokers(1, "");
    let response = cluster.request_response(create_request(vec![
        topic("t", 1, 1),
        topic("u", 1, 1),
        topic("t", 1, 1),
    ]));
    assert_eq!(results(&response), ["NONE", "INVALID_REQUEST: Duplicate topic name."]);
    assert!(cluster.image().topics.get_by_name("t").is_none());
}

#[test]
fn replicas_are_striped_over_brokers() {
    let mut cluster = Cluster::with_brokers(3, "");
    cluster.create("t", 300, 2);
    let topic = cluster.image().topics.get_by_name("t").unwrap();
    for broker in 1..=3 {
        let led = topic.partitions.values().filter(|p| p.leader.0 == broker).count();
        let hosted = topic
            .partitions
            .values()
            .filter(|p| p.replicas.iter().any(|r| r.0 == broker))
            .count();
        assert_eq!((led, (190..=210).contains(&hosted)), (100, true), "{broker}: {hosted}");
    }
    assert!(
        topic
            .partitions
            .values()
            .all(|p| p.replicas[0] != p.replicas[1] && p.isr.len() == 2)
    );
}

#[test]
fn replicas_are_spread_over_racks_and_fenced_brokers_do_not_lead() {
    let mut cluster = Cluster::with_brokers(0, "");
    for id in 1..=6 {
        let mut request = registration(id, 1);
        request.rack = Some(format!("rack-{}", id % 3));
        cluster.request(request);
        if id != 6 {
            cluster.heartbeat(id);
        }
    }
    cluster.create("t", 50, 3);
    for partition in cluster.image().topics.get_by_name("t").unwrap().partitions.values() {
        let mut racks: Vec<i32> = partition.replicas.iter().map(|replica| replica.0 % 3).collect();
        racks.sort();
        assert_eq!(racks, [0, 1, 2]);
        assert_ne!(partition.leader.0, 6);
        assert!(!partition.isr.contains(&klamm_types::NodeId(6)));
    }
}

#[test]
fn topics_are_deleted_by_name_and_by_id() {
    let mut cluster = Cluster::with_brokers(1, "");
    for name in ["a", "b", "c", "d"] {
        cluster.create(name, 1, 1);
    }
    let id = |cluster: &Cluster, name: &str| cluster.image().topics.id(name).unwrap();
    let b = id(&cluster, "b");
    let c = id(&cluster, "c");
    let state = |name: Option<&str>, topic_id: Uuid| DeleteTopicState {
        name: name.map(str::to_owned),
        topic_id,
        ..Default::default()
    };
    let unknown_id = Uuid::from_u64_pair(5, 5);
    let request = DeleteTopicsRequest {
        topics: vec![
            state(Some("a"), Uuid::ZERO),
            state(None, b),
            state(Some("c"), Uuid::ZERO),
            state(None, c),
            state(Some("nosuch"), Uuid::ZERO),
            state(None, unknown_id),
            state(None, Uuid::ZERO),
            state(Some("d"), unknown_id),
            state(Some("d"), Uuid::ZERO),
            state(Some("d"), Uuid::ZERO),
        ],
        ..Default::default()
    };
    let response: DeleteTopicsResponse = cluster.request_response(request);
    let mut results: Vec<String> = response
        .responses
        .iter()
        .map(|result| {
            let name = result.name.as_deref().unwrap_or("-");
            format!("{name} {}", format_result(result.error_code, &result.error_message))
        })
        .collect();
    results.sort();
    assert_eq!(
        results,
        [
            "- INVALID_REQUEST: Neither topic name nor id were specified.",
            "- UNKNOWN_TOPIC_ID: This server does not host this topic ID.",
            "a NONE",
            "b NONE",
            "c INVALID_REQUEST: The provided topic name maps to an ID that was already supplied.",
            "d INVALID_REQUEST: Duplicate topic name.",
            "d INVALID_REQUEST: You may not specify both topic name and topic id.",
            "nosuch UNKNOWN_TOPIC_OR_PARTITION: This server does not host this topic-partition.",
        ]
    );
    let remaining: Vec<&str> = cluster
        .image()
        .topics
        .by_name
        .keys()
        .map(|name| name.as_str())
        .collect();
    assert_eq!(remaining, ["c", "d"]);
}

#[test]
fn partitions_are_added_to_a_topic() {
    let check = |count: i32, manual: Option<&[&[i32]]>, expected: &str| {
        let mut cluster = Cluster::with_brokers(2, "");
        cluster.create("jobs", 8, 1);
        let assignments = manual.map(|manual| {
            let assignment = |brokers: &&[i32]| CreatePartitionsAssignment {
                broker_ids: brokers.to_vec(),
                ..Default::default()
            };
            manual.iter().map(assignment).collect()
        });
        let requested = CreatePartitionsTopic {
            name: "jobs".to_owned(),
            count,
            assignments,
            ..Default::default()
        };
        let response: CreatePartitionsResponse = cluster.request_response(CreatePartitionsRequest {
            topics: vec![requested],
            ..Default::default()
        });
        let result = &response.results[0];
        assert_eq!(format_result(result.error_code, &result.error_message), expected);
        let expected_count = if result.error_code == 0 { count } else { 8 };
        assert_eq!(cluster.partitions("jobs").len(), expected_count as usize);
    };
    check(11, None, "NONE");
    check(9, Some(&[&[2]]), "NONE");
    check(8, None, "INVALID_PARTITIONS: Topic already has 8 partition(s).");
    check(
        2,
        None,
        "INVALID_PARTITIONS: The topic jobs currently has 8 partition(s); 2 would not be an increase.",
    );
    check(
        10,
        Some(&[&[1]]),
        "INVALID_REPLICA_ASSIGNMENT: Attempted to add 2 additional partition(s), but only 1 assignment(s) were \
         specified.",
    );
    check(
        9,
        Some(&[&[1, 2]]),
        "INVALID_REPLICA_ASSIGNMENT: The manual partition assignment includes a partition with 2 replica(s), but this \
         is not consistent with previous partitions, which have 1 replica(s).",
    );
    check(i32::MAX, None, TOO_MANY_ADDITIONAL);
    check(i32::MAX, Some(&[&[1]]), TOO_MANY_ADDITIONAL);
}

const TOO_MANY_ADDITIONAL: &str = "POLICY_VIOLATION: Excessively large number of additional partitions per request.";

#[test]
fn the_limit_on_additional_partitions_applies_to_the_whole_request() {
    let mut cluster = Cluster::with_brokers(1, "");
    cluster.create("a", 1, 1);
    cluster.create("b", 1, 1);
    let mut validate = |topics: &[(&str, i32)]| {
        let response: CreatePartitionsResponse = cluster.request_response(CreatePartitionsRequest {
            validate_only: true,
            ..create_partitions(topics)
        });
        let results = response.results.iter();
        results
            .map(|result| format_result(result.error_code, &result.error_message))
            .collect::<Vec<_>>()
    };
    assert_eq!(validate(&[("a", 5001), ("b", 5001)]), ["NONE"; 2]);
    assert_eq!(
        validate(&[("a", 5001), ("b", 5002), ("unknown", 2)]),
        [TOO_MANY_ADDITIONAL; 3]
    );
    // Unknown and duplicate topics do not count toward the limit on additional partitions.
    assert_eq!(validate(&[("a", 2), ("unknown", 20_000)])[0], "NONE");
    assert_eq!(validate(&[("a", 2), ("b", 20_000), ("b", 20_000)])[0], "NONE");
}
