//! Tests changes to dynamic configurations. The expected error messages match Apache Kafka's.

use klamm_builders::metadata_records;
use klamm_builders::requests::config_change;
use klamm_metadata::{ConfigResource, MetadataVersion, ResourceType};
use klamm_protocol::messages::CreateTopicsResponse;
use klamm_protocol::messages::alter_configs_request::{
    self as legacy, AlterConfigsRequest, AlterConfigsResource as LegacyResource,
};
use klamm_protocol::messages::alter_configs_response::AlterConfigsResponse;
use klamm_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, IncrementalAlterConfigsRequest,
};
use klamm_protocol::messages::incremental_alter_configs_response::IncrementalAlterConfigsResponse;
use klamm_types::ErrorCode;

use crate::cluster::{Cluster, create_request};
use crate::requests;

const SET: i8 = 0;
const DELETE: i8 = 1;
const APPEND: i8 = 2;
const SUBTRACT: i8 = 3;

const TOPIC: i8 = 2;
const BROKER: i8 = 4;
const LOGGER: i8 = 8;
const METRICS: i8 = 16;
const GROUP: i8 = 32;

fn change(resource_type: i8, name: &str, configs: &[(&str, i8, Option<&str>)]) -> AlterConfigsResource {
    let configs = configs
        .iter()
        .map(|(name, operation, value)| config_change(name, *operation, *value));
    AlterConfigsResource {
        resource_type,
        resource_name: name.to_owned(),
        configs: configs.collect(),
        ..Default::default()
    }
}

fn request(resources: Vec<AlterConfigsResource>) -> IncrementalAlterConfigsRequest {
    IncrementalAlterConfigsRequest {
        resources,
        ..Default::default()
    }
}

fn results(response: &IncrementalAlterConfigsResponse) -> Vec<String> {
    let responses = response.responses.iter();
    responses
        .map(|result| {
            let code = ErrorCode(result.error_code).name().unwrap_or_default();
            match &result.error_message {
                Some(message) => format!("{code}: {message}"),
                None => code.to_owned(),
            }
        })
        .collect()
}

/// Checks that a change to a cluster with broker 1 and topic `t` writes nothing and fails with `expected`.
fn check_rejected(resource: AlterConfigsResource, expected: &str) {
    let mut cluster = Cluster::with_brokers(1, "");
    cluster.create("t", 1, 1);
    let (records, response) = cluster.request(request(vec![resource]));
    assert_eq!(records, Vec::<String>::new(), "{expected}");
    assert_eq!(results(&response.try_into().unwrap()), [expected]);
}

#[test]
fn an_invalid_topic_config_change_is_rejected() {
    let check = check_rejected;
    let retention = [("retention.ms", SET, Some("1000"))];
    check(
        change(TOPIC, "t", &[("nosuch.config", SET, Some("1"))]),
        "INVALID_CONFIG: Unknown topic config name: nosuch.config",
    );
    check(
        change(TOPIC, "nosuch", &retention),
        "UNKNOWN_TOPIC_OR_PARTITION: The topic 'nosuch' does not exist.",
    );
    check(
        change(TOPIC, "", &retention),
        "INVALID_REQUEST: Default topic resources are not allowed.",
    );
    check(
        change(TOPIC, "t", &[("retention.ms", APPEND, Some("1"))]),
        "INVALID_CONFIG: Can't APPEND to key retention.ms because its type is not LIST.",
    );
    check(
        change(TOPIC, "t", &[("retention.ms", SET, None)]),
        "INVALID_REQUEST: Null value not supported for : retention.ms",
    );
    check(
        change(TOPIC, "t", &[("cleanup.policy", APPEND, Some("burn"))]),
        "INVALID_CONFIG: Invalid value burn for configuration cleanup.policy: String must be one of: compact, delete",
    );
}

#[test]
fn invalid_changes_to_other_resources_are_rejected() {
    let check = check_rejected;
    check(
        change(BROKER, "x", &[("background.threads", SET, Some("1"))]),
        "INVALID_REQUEST: Unable to parse broker name as a base 10 number.",
    );
    check(
        change(BROKER, "7", &[("background.threads", SET, Some("1"))]),
        "BROKER_ID_NOT_REGISTERED: No node with id 7 found.",
    );
    check(
        change(BROKER, "1", &[("cordoned.log.dirs", SET, Some("/a"))]),
        "INVALID_CONFIG: The cordoned.log.dirs configuration value cannot be set because it requires metadata.version \
         >= 4.3-IV0",
    );
    check(
        change(
            TOPIC,
            "t",
            &[(
                "leader.replication.throttled.replicas",
                SET,
                Some(&"0:1,".repeat(9_000)),
            )],
        ),
        "INVALID_CONFIG: The configuration value cannot be added because it exceeds the maximum value size of 32767 \
         bytes.",
    );
    check(
        change(GROUP, "", &[("share.auto.offset.reset", SET, Some("earliest"))]),
        "INVALID_REQUEST: Default group resources are not allowed.",
    );
    check(
        change(1, "t", &[("retention.ms", SET, Some("1000"))]),
        "UNSUPPORTED_VERSION: Unknown resource type 1.",
    );
    check(
        change(LOGGER, "1", &[("root", SET, Some("INFO"))]),
        "INVALID_REQUEST: Unknown resource type BROKER_LOGGER",
    );
}

#[test]
fn lists_support_append_and_subtract_and_resources_fail_independently() {
    let mut cluster = Cluster::with_brokers(1, "");
    cluster.create("t", 1, 1);
    let policy = |cluster: &Cluster| {
        let resource = ConfigResource::topic("t");
        cluster
            .image()
            .configs
            .get(&resource, "cleanup.policy")
            .map(str::to_owned)
    };
    let mut alter = |operation: i8, value: Option<&str>| {
        let good = change(TOPIC, "t", &[("cleanup.policy", operation, value)]);
        let bad = change(TOPIC, "nosuch", &[("cleanup.policy", operation, value)]);
        let response = cluster.request_response(request(vec![bad, good]));
        assert_eq!(results(&response)[1], "NONE");
        policy(&cluster)
    };
    assert_eq!(alter(APPEND, Some("compact")).as_deref(), Some("delete,compact"));
    assert_eq!(alter(APPEND, Some("compact")).as_deref(), Some("delete,compact"));
    assert_eq!(alter(SUBTRACT, Some("delete")).as_deref(), Some("compact"));
    assert_eq!(alter(DELETE, None), None);
}

#[test]
fn an_unchanged_value_is_written_for_brokers_only() {
    let mut cluster = Cluster::with_brokers(1, "");
    cluster.create("t", 1, 1);
    let topic = || request(vec![change(TOPIC, "t", &[("retention.ms", SET, Some("1000"))])]);
    assert_eq!(cluster.request(topic()).0.len(), 1);
    assert_eq!(cluster.request(topic()).0.len(), 0);
    let broker = || request(vec![change(BROKER, "", &[("background.threads", SET, Some("4"))])]);
    assert_eq!(cluster.request(broker()).0.len(), 1);
    assert_eq!(cluster.request(broker()).0.len(), 1);
    for (kind, name, key, value) in [
        (GROUP, "g", "share.auto.offset.reset", "earliest"),
        (METRICS, "m1", "interval.ms", "5000"),
    ] {
        assert_eq!(
            cluster
                .request(request(vec![change(kind, name, &[(key, SET, Some(value))])]))
                .0
                .len(),
            1
        );
        let resource = ConfigResource::new(ResourceType::from_id(kind).unwrap(), name);
        assert_eq!(cluster.image().configs.get(&resource, key), Some(value));
    }
}

#[test]
fn a_duplicate_resource_gets_one_error() {
    let mut cluster = Cluster::with_brokers(1, "");
    cluster.create("t", 1, 1);
    let twice = change(TOPIC, "t", &[("retention.ms", SET, Some("1000"))]);
    let (records, response) = cluster.request(request(vec![twice.clone(), twice]));
    assert_eq!(records, Vec::<String>::new());
    assert_eq!(
        results(&response.try_into().unwrap()),
        ["INVALID_REQUEST: Duplicate resource."]
    );
}

#[test]
fn alter_configs_removes_the_keys_that_it_omits() {
    let mut cluster = Cluster::with_brokers(1, "");
    cluster.create("t", 1, 1);
    cluster.request(request(vec![change(
        TOPIC,
        "t",
        &[
            ("retention.ms", SET, Some("1")),
            ("segment.bytes", SET, Some("1048576")),
        ],
    )]));
    let retained = legacy::AlterableConfig {
        name: "retention.ms".to_owned(),
        value: Some("2".to_owned()),
        ..Default::default()
    };
    let resource = LegacyResource {
        resource_type: TOPIC,
        resource_name: "t".to_owned(),
        configs: vec![retained],
        ..Default::default()
    };
    let response: AlterConfigsResponse = cluster.request_response(AlterConfigsRequest {
        resources: vec![resource],
        ..Default::default()
    });
    assert_eq!(response.responses[0].error_code, 0);
    let resource = ConfigResource::topic("t");
    let remaining: Vec<_> = cluster.image().configs.for_resource(&resource).collect();
    assert_eq!(remaining, [("retention.ms", "2")]);
}

#[test]
fn with_elr_min_isr_must_be_set_at_the_cluster_level() {
    let mut cluster = Cluster::started(MetadataVersion::V4_3_IV0, 1, "");
    let mut alter = |name: &str, operation: i8, value: Option<&str>| {
        let (records, response) = cluster.request(request(vec![change(
            BROKER,
            name,
            &[("min.insync.replicas", operation, value)],
        )]));
        (records.len(), results(&response.try_into().unwrap()).remove(0))
    };
    assert_eq!(
        alter("1", SET, Some("2")).1,
        "INVALID_CONFIG: Broker-level min.insync.replicas cannot be altered while ELR is enabled."
    );
    assert_eq!(
        alter("", DELETE, None).1,
        "INVALID_CONFIG: Cluster-level min.insync.replicas cannot be removed while ELR is enabled."
    );
    // One record sets the value, and one clears all ELRs.
    assert_eq!(alter("", SET, Some("2")), (2, "NONE".to_owned()));
}

#[test]
fn an_append_beyond_the_maximum_value_size_is_rejected() {
    let mut cluster = Cluster::with_brokers(1, "");
    // Each letter takes two bytes in UTF-8, so the second append exceeds the limit in bytes but not in characters.
    let mut append = |letter: &str| {
        let value = letter.repeat(15_000);
        let resource = change(METRICS, "m", &[("metrics", APPEND, Some(&value))]);
        let (_, response) = cluster.request(request(vec![resource]));
        results(&response.try_into().unwrap()).remove(0)
    };
    assert_eq!(append("ü"), "NONE");
    assert!(append("ö").starts_with("INVALID_CONFIG: The configuration value cannot be added"));
}

/// Stores a `key=value` setting without validation, as another controller could have done.
fn store(cluster: &mut Cluster, resource_type: i8, name: &str, setting: &str) {
    let (key, value) = setting.split_once('=').unwrap();
    cluster.write(&metadata_records::config(resource_type, name, key, Some(value)));
}

#[test]
fn a_change_that_would_expire_the_state_of_an_internal_topic_is_rejected() {
    let compacted = [
        ("cleanup.policy=compact", ("cleanup.policy", SET, Some("delete")), false),
        (
            "cleanup.policy=compact",
            ("cleanup.policy", APPEND, Some("delete")),
            false,
        ),
        ("cleanup.policy=compact", ("cleanup.policy", DELETE, None), false),
        ("cleanup.policy=compact", ("retention.ms", SET, Some("1")), true),
        ("cleanup.policy=delete", ("retention.ms", SET, Some("1")), false),
        ("cleanup.policy=delete", ("segment.ms", SET, Some("1")), true),
        ("cleanup.policy=delete", ("cleanup.policy", SET, Some("compact")), true),
    ];
    let uncompacted = [
        ("retention.ms=-1", ("retention.ms", SET, Some("1")), false),
        ("retention.ms=-1", ("retention.ms", DELETE, None), false),
        ("retention.ms=-1", ("retention.bytes", SET, Some(" 0")), false),
        ("retention.ms=-1", ("retention.bytes", DELETE, None), true),
        ("retention.ms=-1", ("cleanup.policy", SET, Some("compact")), false),
        ("retention.ms=1", ("segment.ms", SET, Some("1")), true),
        ("retention.ms=1", ("retention.ms", SET, Some("-1")), true),
    ];
    for (topic, cases) in [
        ("__consumer_offsets", compacted),
        ("__transaction_state", compacted),
        ("__share_group_state", uncompacted),
        ("__remote_log_metadata", uncompacted),
    ] {
        for (stored, config, is_accepted) in cases {
            let mut cluster = Cluster::with_brokers(1, "");
            cluster.create(topic, 1, 1);
            store(&mut cluster, TOPIC, topic, stored);
            let result = results(&cluster.request_response(request(vec![change(TOPIC, topic, &[config])]))).concat();
            let expected = if is_accepted { "NONE" } else { "INVALID_CONFIG: Cannot " };
            assert!(result.starts_with(expected), "{topic} {stored} {config:?}: {result}");
        }
    }
}

#[test]
fn an_internal_topic_is_created_without_retention_and_keeps_that_override() {
    let mut cluster = Cluster::with_brokers(1, "");
    let name = "__remote_log_metadata";
    for (retention_ms, expected) in [("1000", ErrorCode::INVALID_CONFIG), ("-1", ErrorCode::NONE)] {
        let topic = requests::configured(name, "retention.ms", Some(retention_ms));
        let response: CreateTopicsResponse = cluster.request_response(create_request(vec![topic]));
        assert_eq!(ErrorCode(response.topics[0].error_code), expected);
    }
    let response: AlterConfigsResponse = cluster.request_response(AlterConfigsRequest {
        resources: vec![LegacyResource {
            resource_type: TOPIC,
            resource_name: name.to_owned(),
            ..Default::default()
        }],
        ..Default::default()
    });
    assert_eq!(ErrorCode(response.responses[0].error_code), ErrorCode::INVALID_CONFIG);
}

#[test]
fn a_stored_key_of_another_kafka_version_is_kept_and_blocks_no_change() {
    for (kind, key) in [
        (TOPIC, "retention.ms"),
        (GROUP, "consumer.session.timeout.ms"),
        (METRICS, "interval.ms"),
    ] {
        let mut cluster = Cluster::with_brokers(1, "");
        cluster.create("t", 1, 1);
        store(&mut cluster, kind, "t", "message.format.version=2.8");
        let response = cluster.request_response(request(vec![change(kind, "t", &[(key, SET, Some("50000"))])]));
        assert_eq!(results(&response), ["NONE"]);
        let resource = ConfigResource::new(ResourceType::from_id(kind).unwrap(), "t");
        assert_eq!(
            cluster.image().configs.get(&resource, "message.format.version"),
            Some("2.8")
        );
    }
}
