//! Tests the messages that two nodes log when one node rejects a connection from the other.

use klamm_testkit::{PipedNode, ProcessCluster};

use crate::assertions::AssertText;
use crate::process::klamm;

const PLAIN: &str = "org.apache.kafka.common.security.plain.PlainLoginModule required user_node=\"a\" user_other=\"a\"";

/// Starts a node. The first one is also the controller. `credentials` are the credentials for brokers and for controllers.
fn start(cluster: &mut ProcessCluster, index: usize, credentials: [(&str, &str); 2], expected_line: &str) -> PipedNode {
    let [to_brokers, to_controllers] =
        credentials.map(|(user, password)| format!("{PLAIN} username=\"{user}\" password=\"{password}\";"));
    let extra = format!(
        "{}inter.broker.listener.name=BROKERS\n\
         listener.security.protocol.map=BROKERS:SASL_PLAINTEXT,CONTROLLER:SASL_PLAINTEXT\nsasl.enabled.mechanisms=PLAIN\n\
         sasl.mechanism.inter.broker.protocol=PLAIN\nsasl.mechanism.controller.protocol=PLAIN\n\
         listener.name.brokers.plain.sasl.jaas.config={to_brokers}\n\
         listener.name.controller.plain.sasl.jaas.config={to_controllers}\n\
         authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer\nsuper.users=User:node\n",
        cluster.static_quorum(),
    );
    let node = &mut cluster.nodes[index];
    node.listener = "BROKERS";
    node.configure(&extra).format(&[]);
    PipedNode::start_until(&mut node.server(), expected_line)
}

#[test]
fn both_nodes_log_a_wrong_password() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = ProcessCluster::new(dir.path(), klamm, &["broker,controller", "broker"]);
    let mut first = start(&mut cluster, 0, [NODE, NODE], STARTED);
    let second = start(&mut cluster, 1, [NODE, ("node", "b")], "with a quorum node failed");
    let first_log = first.read_until("count=2");
    let second_log = second.startup_log.clone();
    second.stop();
    first.stop();
    second_log.assert_contains("Invalid username or password");
    first_log.assert_contains("listener=\"CONTROLLER\"");
    first_log.assert_contains("as user node");
}

#[test]
fn a_follower_logs_that_it_lacks_cluster_action() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = ProcessCluster::new(dir.path(), klamm, &["broker,controller", "broker"]);
    let first = start(&mut cluster, 0, [NODE, NODE], STARTED);
    let mut second = start(&mut cluster, 1, [("other", "a"), NODE], STARTED);
    let client = dir.path().join("client.properties");
    let client_properties = format!(
        "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\nsasl.jaas.config={PLAIN} username=node password=a;"
    );
    std::fs::write(&client, client_properties).unwrap();
    let mut create = cluster.nodes[0].tool("topics --create --topic t --replica-assignment 1:2 --command-config");
    assert!(create.arg(&client).output().unwrap().status.success());
    second.read_until("principal ClusterAction on the cluster");
    second.stop();
    first.stop();
}

const NODE: (&str, &str) = ("node", "a");
const STARTED: &str = "Kafka Server started";
