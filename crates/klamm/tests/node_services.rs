//! Tests the services of a broker whose principal has only ClusterAction and minimal quotas, and the clients that imitate them.

use std::time::Duration;

use klamm_builders::{batches, requests};
use klamm_channels::{BrokerQuery, BrokerQueryResponse, Grouping, UsageQuery};
use klamm_client::{Connection, ConnectionConfig};
use klamm_io::time;
use klamm_protocol::Request;
use klamm_protocol::messages::CreateTopicsRequest;
use klamm_testkit::{ClusterNode, ConnectionOptions, RegistryApi, wait_until};
use klamm_types::{ErrorCode, Timestamp};
use serde_json::json;
use tempfile::TempDir;

use crate::administration::cluster::with_one_controller;
use crate::assertions::AssertText;
use crate::process::{format_storage_for_cluster, klamm, reserve_port_pair};
use crate::schema_registry::registry_node::{RegistryNode, api_at};

/// A combined node. It is `User:ANONYMOUS` on the listeners INTERNAL and OTHER, and the tools are a super user on ADMIN.
struct SecuredNode {
    node: ClusterNode,
    /// The port of the inter-broker listener. OTHER uses the next higher port.
    internal: u16,
    /// The registry's port. The metrics listener uses the next higher port.
    registry: u16,
    dir: TempDir,
}

impl SecuredNode {
    fn start(extra: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let mut node = ClusterNode::new(dir.path(), klamm, 1, "broker,controller");
        let internal = reserve_port_pair();
        let registry = reserve_port_pair();
        node.configure(&format!(
            "listeners=ADMIN://{},CONTROLLER://{controller},INTERNAL://127.0.0.1:{internal},OTHER://127.0.0.1:{}\n\
             controller.quorum.voters=1@{controller}\nklamm.schema.registry.listeners=:{registry}\nklamm.metrics.listeners=:{}\n\
             listener.name.admin.plain.sasl.jaas.config={LOGIN}\nlistener.name.controller.plain.sasl.jaas.config={LOGIN}\n{COMMON}{}",
            node.broker(),
            internal + 1,
            registry + 1,
            extra.replace("DIR", &dir.path().display().to_string()),
            controller = node.controller(),
        ));
        let client = format!("security.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\nsasl.jaas.config={LOGIN}");
        std::fs::write(dir.path().join("admin.properties"), client).unwrap();
        std::fs::create_dir(dir.path().join("bucket")).unwrap();
        format_storage_for_cluster("q1Sh-9_ISia_zwGINzRvyQ", &node.config, &[]);
        node.start();
        Self {
            node,
            internal,
            registry,
            dir,
        }
    }

    fn start_with_cluster_action(extra: &str) -> Self {
        let node = Self::start(extra);
        node.run(
            "configs --alter --user ANONYMOUS --add-config \
             producer_byte_rate=1,consumer_byte_rate=1,controller_mutation_rate=0.001",
        );
        node.add_acl("--allow-principal User:ANONYMOUS --operation ClusterAction --cluster");
        node
    }

    #[track_caller]
    fn run(&self, line: &str) -> String {
        self.node.run_tool(&format!(
            "{line} --command-config {}",
            self.dir.path().join("admin.properties").display()
        ))
    }

    fn add_acl(&self, options: &str) {
        let before = self.run("acls --list");
        self.run(&format!("acls --add {options}"));
        wait_until(|| self.run("acls --list") != before);
    }

    fn api(&self) -> RegistryApi {
        api_at(self.registry).with_password("admin", "secret")
    }

    fn metrics(&self) -> String {
        api_at(self.registry + 1).send("GET", "/metrics", "").body
    }
}

#[test]
fn the_registry_tiering_and_audit_need_no_acl_and_have_no_quota() {
    let node = SecuredNode::start_with_cluster_action(
        "klamm.audit.topic.enable=true\nklamm.remote.storage.url=file://DIR/bucket\nremote.log.manager.task.interval.ms=200\n\
         rlmm.config.remote.log.metadata.topic.num.partitions=1\nlog.retention.check.interval.ms=200\nlog.initial.task.delay.ms=0",
    );
    node.run("topics --create --topic t --config remote.storage.enable=true --config local.retention.ms=1");
    node.run("verifiable-producer --topic t --max-messages 3");
    node.run("console-consumer --topic t --group g --from-beginning --max-messages 1");
    for (subject, id) in [("a", 1), ("b", 2)] {
        assert_eq!(
            node.api()
                .register(subject, "JSON", &json!({"title": subject}).to_string()),
            id
        );
    }
    wait_until(|| node.run("get-offsets --topic t --time -4").contains("t:0:3"));
    wait_until(|| node.run("topics --list").contains("__klamm_audit"));
    node.run("console-consumer --topic __klamm_audit --from-beginning --max-messages 3");
    wait_until(|| node.metrics().contains("group=\"g\""));
    node.metrics().assert_lacks("user=\"ANONYMOUS\"");

    node.add_acl("--deny-principal User:ANONYMOUS --operation Write --topic _schemas");
    let (status, body) = node.api().post("/subjects/c/versions", &json!({"schema": "\"int\""}));
    assert_eq!(status, 500);
    body.to_string()
        .assert_contains("the broker's own principal was denied");
}

#[test]
fn a_mirror_needs_no_acl_and_has_no_quota() {
    let source = RegistryNode::start(
        "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer\nsuper.users=User:ANONYMOUS",
    );
    let node = SecuredNode::start_with_cluster_action("klamm.mirror.sync.interval.ms=200");
    source.run("topics --create --topic first");
    node.run(&format!(
        "mirror create main --acls --source {}",
        source.node().broker()
    ));
    source.run("topics --create --topic later");
    source.run("verifiable-producer --topic later --max-messages 3");
    source.run("console-consumer --topic later --group billing --from-beginning --max-messages 3");
    source.run("topics --alter --topic first --partitions 2");
    source.run("configs --alter --topic first --add-config retention.ms=777777777");
    source.run("acls --add --allow-principal User:reader --operation Read --operation Write --topic first");
    for (line, expected) in [
        ("topics --describe --topic first", "PartitionCount: 2"),
        ("topics --describe --topic first", "retention.ms=777777777"),
        ("get-offsets", "later:0:3"),
        ("consumer-groups --list", "billing"),
        ("acls --list", "User:reader"),
    ] {
        klamm_testkit::eventually(expected, || node.run(line).contains(expected).then_some(()));
    }
    node.run("mirror promote main");
    node.metrics().assert_lacks("user=\"ANONYMOUS\"");
}

#[test]
fn the_balancer_needs_no_acl() {
    let properties = "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer\n\
        allow.everyone.if.no.acl.found=true\nklamm.balancer.mode=auto\nklamm.balancer.check.interval.ms=1000\n";
    with_one_controller(properties, |cluster| async move {
        // The first ACL of a resource denies all other operations on it.
        for acl in [
            "--operation Create --operation Describe --topic *",
            "--operation ClusterAction --cluster",
        ] {
            cluster
                .output(&format!("acls --add --allow-principal User:ANONYMOUS {acl}"))
                .await;
        }
        cluster
            .output("topics --create --topic t --replica-assignment 1,1,1,1,1,1,1,1,1")
            .await;
        time::sleep(Duration::from_secs(120)).await;
        let io = cluster.io();
        let connection = Connection::open(&io, "n1", 9092, ConnectionConfig::default())
            .await
            .unwrap();
        let response = connection.send(&requests::metadata_of_all_topics()).await.unwrap();
        let partitions = &response.topics[0].partitions;
        assert!(
            partitions.iter().any(|partition| partition.replica_nodes == [3]),
            "{partitions:?}"
        );
    });
}

#[test]
fn a_service_is_limited_to_its_own_operations_on_the_inter_broker_listener() {
    const DENIED: ErrorCode = ErrorCode::TOPIC_AUTHORIZATION_FAILED;
    let node = SecuredNode::start_with_cluster_action("");
    let other = node.internal + 1;
    for (port, client_id, topic, expected) in [
        (node.internal, "application", "_schemas", DENIED),
        (other, REGISTRY, "_schemas", DENIED),
        (node.internal, REGISTRY, "orders", DENIED),
        (node.internal, "klamm-mirror-sync", "orders", DENIED),
        (node.internal, REGISTRY, "_schemas", ErrorCode::NONE),
        (node.internal, "klamm-audit-events", "__klamm_audit", ErrorCode::NONE),
    ] {
        assert_eq!(create_topic(port, client_id, topic), expected, "{client_id} {topic}");
    }
    let produce = requests::produce("_schemas", 0, batches::keyless(Timestamp(0), &[0; 1000]), 1, 1000);
    let response = call(other, REGISTRY, 9, &produce);
    assert_eq!(response.responses[0].partition_responses[0].error_code, DENIED.0);
    assert!(response.throttle_time_ms > 0);
    node.metrics().assert_contains("user=\"ANONYMOUS\"");

    let reassign = || {
        let request = klamm_protocol::messages::AlterPartitionReassignmentsRequest::default();
        ErrorCode(call(node.internal, "klamm-balancer", 0, &request).error_code)
    };
    assert_eq!(reassign(), ErrorCode::CLUSTER_AUTHORIZATION_FAILED);
    node.run("configs --alter --broker-defaults --add-config klamm.balancer.mode=auto");
    wait_until(|| reassign() == ErrorCode::NONE);
    let acls = requests::create_acls(vec![requests::allow(2, "orders", "User:ANONYMOUS", "*", 3)]);
    for client_id in ["klamm-balancer", "klamm-mirror-sync", REGISTRY] {
        let code = call(node.internal, client_id, 2, &acls).results[0].error_code;
        assert_eq!(ErrorCode(code), ErrorCode::CLUSTER_AUTHORIZATION_FAILED, "{client_id}");
    }
}

#[test]
fn a_client_id_grants_nothing_without_an_acl_for_cluster_action() {
    for allows_everyone in [false, true] {
        let node = SecuredNode::start(&format!("allow.everyone.if.no.acl.found={allows_everyone}"));
        node.add_acl("--allow-principal User:owner --operation All --topic _schemas");
        let produce = requests::produce("_schemas", 0, batches::keyless(Timestamp(0), b"x"), 1, 1000);
        let code = call(node.internal, REGISTRY, 9, &produce).responses[0].partition_responses[0].error_code;
        assert_eq!(ErrorCode(code), ErrorCode::TOPIC_AUTHORIZATION_FAILED);
    }
}

#[test]
fn each_broker_query_needs_its_own_permission() {
    let node = SecuredNode::start(&format!(
        "klamm.console.listeners=:{}\nklamm.console.users=admin\nklamm.client.telemetry.enable=true",
        reserve_port_pair()
    ));
    let send = |query: BrokerQuery| {
        BrokerQueryResponse::from_response(call(node.internal + 1, "application", 4, &query.to_request()))
    };
    let allow = |operation| {
        node.add_acl(&format!(
            "--allow-principal User:ANONYMOUS --operation {operation} --cluster"
        ))
    };
    let console_reports = || {
        [
            send(BrokerQuery::Activity).unwrap().activity.is_some(),
            send(BrokerQuery::Telemetry(Default::default()))
                .unwrap()
                .telemetry
                .is_some(),
        ]
    };
    let probe_source = || {
        let query = serde_json::from_value(json!({"source_probe": {"file": "missing"}})).unwrap();
        send(query).unwrap().source_cluster_id.unwrap().unwrap_err()
    };
    let denial = send(BrokerQuery::Health).unwrap_err();
    assert_eq!(denial.code(), Some(ErrorCode::CLUSTER_AUTHORIZATION_FAILED));

    allow("Describe");
    let health = send(BrokerQuery::Health).unwrap();
    assert!(health.health.is_some() && health.log_dirs.is_empty(), "{health:?}");
    let storage = send(BrokerQuery::Storage).unwrap();
    assert!(storage.storage.is_some() && storage.log_dirs.len() == 1, "{storage:?}");
    assert_eq!(console_reports(), [false; 2]);

    node.add_acl("--allow-principal User:ANONYMOUS --operation Write --topic visible --topic hidden");
    for topic in ["visible", "hidden"] {
        node.run(&format!("topics --create --topic {topic}"));
        let produce = requests::produce(topic, 0, batches::keyless(Timestamp(0), b"x"), 1, 1000);
        wait_until(|| {
            call(node.internal + 1, "application", 9, &produce).responses[0].partition_responses[0].error_code == 0
        });
    }
    node.add_acl("--deny-principal User:ANONYMOUS --operation Describe --topic hidden");
    let usage = send(BrokerQuery::Usage(UsageQuery::new(Grouping::Topic, Vec::new())))
        .unwrap()
        .usage
        .unwrap();
    assert_eq!(
        Vec::from_iter(usage.rows.iter().map(|(key, _)| key.topic.as_str())),
        ["visible"]
    );

    allow("ClusterAction");
    assert_eq!(console_reports(), [true; 2]);
    probe_source().assert_contains("needs the AlterConfigs permission");

    allow("AlterConfigs");
    probe_source().assert_lacks("permission");
}

fn create_topic(port: u16, client_id: &'static str, name: &str) -> ErrorCode {
    let request = CreateTopicsRequest {
        topics: vec![requests::new_topic(name, 1, 1)],
        timeout_ms: 60_000,
        ..Default::default()
    };
    ErrorCode(call(port, client_id, 7, &request).topics[0].error_code)
}

fn call<R: Request>(port: u16, client_id: &'static str, version: i16, request: &R) -> R::Response {
    ConnectionOptions::new(client_id)
        .connect(port)
        .unwrap()
        .call(version, request)
        .unwrap()
}

const REGISTRY: &str = "klamm-schema-registry-writer";
const LOGIN: &str = "org.apache.kafka.common.security.plain.PlainLoginModule required username=\"admin\" password=\"secret\" \
    user_admin=\"secret\";";
const COMMON: &str = "inter.broker.listener.name=INTERNAL\nsasl.enabled.mechanisms=PLAIN\nsasl.mechanism.controller.protocol=PLAIN\n\
    listener.security.protocol.map=ADMIN:SASL_PLAINTEXT,CONTROLLER:SASL_PLAINTEXT,INTERNAL:PLAINTEXT,OTHER:PLAINTEXT\n\
    authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer\nsuper.users=User:admin\n\
    offsets.topic.replication.factor=1\noffsets.topic.num.partitions=1\n";
