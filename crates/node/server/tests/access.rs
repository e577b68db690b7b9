//! Tests authorization on a node with ACLs. All clients are `User:ANONYMOUS`, and connections from the node's own address
//! may perform every operation.

use klamm_builders::requests;
use klamm_client::{Connection, ConnectionConfig};
use klamm_protocol::Request;
use klamm_protocol::messages::create_acls_request::AclCreation;
use klamm_protocol::messages::describe_configs_request::{DescribeConfigsRequest, DescribeConfigsResource};
use klamm_protocol::messages::*;
use klamm_types::ErrorCode;

use super::metrics::value;
use super::node::{CLIENT_PORT, CONTROLLER_PORT, Node, with_node};

const AUTHORIZER: &str = "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer\n\
                          allow.everyone.if.no.acl.found=true\n";
const TOPIC: i8 = 2;
const GROUP: i8 = 3;
const CLUSTER: i8 = 4;
/// The code of the broker config resource type.
const BROKER: i8 = 4;
const ALL: i8 = 2;
const DESCRIBE: i8 = 8;

fn allow(resource_type: i8, name: &str, host: &str, operation: i8) -> AclCreation {
    requests::allow(resource_type, name, "User:ANONYMOUS", host, operation)
}

async fn create_acls(node: &Node, creations: Vec<AclCreation>) {
    let count = node.metadata.load().image.acls.len() + creations.len();
    let request = requests::create_acls(creations);
    let created = node.send(&request).await;
    assert!(
        created.results.iter().all(|result| result.error_code == 0),
        "{created:?}"
    );
    node.wait_until(|image| image.acls.len() == count).await;
}

/// Sends one request from a host other than the node.
async fn send_from_other_host<R: Request>(node: &Node, port: u16, request: &R) -> R::Response {
    let io = node.other_host.io();
    let connection = Connection::open(&io, "node", port, ConnectionConfig::default());
    connection.await.unwrap().send(request).await.unwrap()
}

/// Adds ACLs that allow all operations from the node's own address. Once these ACLs exist, all other hosts are denied.
async fn deny_other_hosts(node: &Node) {
    let addresses = node.io().net.resolve("node", 0).await.unwrap();
    let own = addresses[0].ip().to_string();
    let all = [(TOPIC, "*"), (GROUP, "*"), (CLUSTER, "kafka-cluster")];
    create_acls(node, all.map(|(kind, name)| allow(kind, name, &own, ALL)).into()).await;
}

fn metadata_request(topic: &str) -> MetadataRequest {
    MetadataRequest {
        topics: Some(vec![requests::metadata_topic(topic)]),
        include_topic_authorized_operations: true,
        ..Default::default()
    }
}

#[test]
fn a_topic_is_hidden_without_describe_permission() {
    with_node(AUTHORIZER, |node| async move {
        assert_eq!(node.create_topic("t", 1).await, ErrorCode::NONE);
        let describe = async |topic: &str| {
            let describe = send_from_other_host(&node, CLIENT_PORT, &metadata_request(topic))
                .await
                .topics;
            (
                ErrorCode(describe[0].error_code),
                describe[0].topic_authorized_operations,
            )
        };
        // There is no ACL yet.
        assert_eq!(describe("t").await, (ErrorCode::NONE, 3576));
        deny_other_hosts(&node).await;
        for topic in ["t", "absent"] {
            assert_eq!(
                describe(topic).await.0,
                ErrorCode::TOPIC_AUTHORIZATION_FAILED,
                "{topic}"
            );
        }
        let all = requests::metadata_of_all_topics();
        assert_eq!(send_from_other_host(&node, CLIENT_PORT, &all).await.topics, []);
        create_acls(&node, vec![allow(TOPIC, "t", "*", DESCRIBE)]).await;
        assert_eq!(describe("t").await, (ErrorCode::NONE, 1 << DESCRIBE));
        assert_eq!(send_from_other_host(&node, CLIENT_PORT, &all).await.topics.len(), 1);
    });
}

#[test]
fn a_denied_describe_configs_request_has_the_message_of_kafka() {
    with_node(AUTHORIZER, |node| async move {
        deny_other_hosts(&node).await;
        for (resource_type, message) in [(2, "Topic authorization failed."), (4, "Cluster authorization failed.")] {
            let resource = DescribeConfigsResource {
                resource_type,
                resource_name: "1".to_owned(),
                ..Default::default()
            };
            let request = DescribeConfigsRequest {
                resources: vec![resource],
                ..Default::default()
            };
            let response = send_from_other_host(&node, CLIENT_PORT, &request).await;
            assert_eq!(response.results[0].error_message.as_deref(), Some(message));
        }
    });
}

#[test]
fn creating_acls_requires_permission_on_both_listeners() {
    with_node(AUTHORIZER, |node| async move {
        deny_other_hosts(&node).await;
        let request = requests::create_acls(vec![allow(CLUSTER, "kafka-cluster", "*", ALL)]);
        for port in [CLIENT_PORT, CONTROLLER_PORT] {
            let response = send_from_other_host(&node, port, &request).await;
            let code = ErrorCode(response.results[0].error_code);
            assert_eq!(code, ErrorCode::CLUSTER_AUTHORIZATION_FAILED, "by port {port}");
        }
        assert_eq!(node.metadata.load().image.acls.len(), 3);
    });
}

/// Authorization must come first, because a broker validates configs by reading the key store files that they name.
#[test]
fn broker_configs_are_validated_only_after_authorization() {
    with_node(AUTHORIZER, |node| async move {
        deny_other_hosts(&node).await;
        let config = alter_configs_request::AlterableConfig {
            name: "log.dirs".to_owned(),
            value: Some("/elsewhere".to_owned()),
            ..Default::default()
        };
        let request = AlterConfigsRequest {
            resources: vec![alter_configs_request::AlterConfigsResource {
                resource_type: BROKER,
                resource_name: "1".to_owned(),
                configs: vec![config],
                ..Default::default()
            }],
            ..Default::default()
        };
        let code = |response: AlterConfigsResponse| ErrorCode(response.responses[0].error_code);
        let response = send_from_other_host(&node, CLIENT_PORT, &request).await;
        assert_eq!(code(response), ErrorCode::CLUSTER_AUTHORIZATION_FAILED);
        // The config fails the broker's validation.
        assert_eq!(code(node.send(&request).await), ErrorCode::INVALID_REQUEST);
    });
}

#[test]
fn an_envelope_requires_cluster_action() {
    with_node(AUTHORIZER, |node| async move {
        deny_other_hosts(&node).await;
        let envelope = EnvelopeRequest {
            request_principal: Some(Default::default()),
            ..Default::default()
        };
        let response = send_from_other_host(&node, CONTROLLER_PORT, &envelope).await;
        assert_eq!(ErrorCode(response.error_code), ErrorCode::CLUSTER_AUTHORIZATION_FAILED);
    });
}

#[test]
fn an_acl_code_of_zero_closes_the_connection() {
    with_node(AUTHORIZER, |node| async move {
        for port in [CLIENT_PORT, CONTROLLER_PORT] {
            // Kafka responds to an unknown operation code, which a newer release may define, but closes the connection for
            // code 0.
            for (operation, expects_response) in [(99, true), (0, false)] {
                let request = requests::describe_acls(operation);
                let result = node.connect(port).await.send(&request).await;
                assert_eq!(result.is_ok(), expects_response, "{operation} by port {port}");
            }
            let creation = requests::create_acls(vec![allow(0, "t", "*", ALL)]);
            assert!(node.connect(port).await.send(&creation).await.is_err());
        }
    });
}

#[test]
fn acl_requests_are_rejected_without_an_authorizer() {
    with_node("", |node| async move {
        let any = requests::describe_acls(1);
        let disabled = ErrorCode::SECURITY_DISABLED.0;
        assert_eq!(node.send(&any).await.error_code, disabled);
        assert_eq!(node.send_to_controller(&any).await.error_code, disabled);
        let create_acls = requests::create_acls(vec![allow(TOPIC, "t", "*", ALL)]);
        assert_eq!(node.send(&create_acls).await.results[0].error_code, disabled);
    });
}

#[test]
fn full_topic_access_cannot_erase_the_audit_topic() {
    with_node(AUTHORIZER, |node| async move {
        for topic in ["t", "__klamm_audit"] {
            assert_eq!(node.create_topic(topic, 1).await, ErrorCode::NONE);
        }
        deny_other_hosts(&node).await;
        create_acls(&node, vec![allow(TOPIC, "*", "*", ALL)]).await;
        let delete_records = async |topic: &str| {
            let request = requests::delete_records(topic, 0, 0, 1000);
            let response = send_from_other_host(&node, CLIENT_PORT, &request).await;
            ErrorCode(response.topics[0].partitions[0].error_code)
        };
        let delete = async |topic: &str, port: u16| {
            let request = requests::delete_topic(topic, 1000);
            ErrorCode(send_from_other_host(&node, port, &request).await.responses[0].error_code)
        };
        assert_eq!(delete_records("t").await, ErrorCode::NONE);
        assert_eq!(
            delete_records("__klamm_audit").await,
            ErrorCode::TOPIC_AUTHORIZATION_FAILED
        );
        for port in [CLIENT_PORT, CONTROLLER_PORT] {
            assert_eq!(
                delete("__klamm_audit", port).await,
                ErrorCode::TOPIC_AUTHORIZATION_FAILED
            );
        }
        assert_eq!(delete("t", CLIENT_PORT).await, ErrorCode::NONE);
    });
}

#[test]
fn the_authorizer_reports_its_plugin_metrics_for_each_role() {
    with_node(AUTHORIZER, |node| async move {
        create_acls(&node, vec![allow(TOPIC, "t", "10.99.99.99", ALL)]).await;
        let metric = |name: &str, role: &str| {
            let labels = [
                ("config", "authorizer.class.name"),
                ("class", "StandardAuthorizer"),
                ("role", role),
            ];
            value(&node, &format!("kafka_server_plugins_{name}"), &labels).unwrap()
        };
        let rate = |result: &str, role: &str| metric(&format!("authorization_{result}_rate_per_minute"), role);
        assert_eq!(
            ["broker", "controller"].map(|role| metric("acls_total_count", role)),
            [1.0; 2]
        );
        // Start a new window, which leaves out the requests so far.
        klamm_io::time::sleep(std::time::Duration::from_secs(60)).await;
        assert_eq!(rate("denied", "broker"), 0.0);
        for topic in ["t", "t", "unprotected"] {
            let request = MetadataRequest {
                allow_auto_topic_creation: false,
                include_topic_authorized_operations: false,
                ..metadata_request(topic)
            };
            node.send(&request).await;
        }
        klamm_io::time::sleep(std::time::Duration::from_secs(60)).await;
        let rates = ["denied", "allowed", "request"].map(|result| rate(result, "broker").round());
        assert_eq!(rates, [2.0, 1.0, 3.0]);
        assert!(rate("denied", "controller") == 0.0 && rate("allowed", "controller") > 0.0);
    });
}
