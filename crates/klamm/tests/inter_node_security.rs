//! Tests the messages that two nodes log when one node rejects a connection from the other.

use std::path::Path;

use klamm_testkit::PipedNode;

use crate::assertions::AssertText;
use crate::process::{format_storage, klamm, reserve_port_pair};

const PLAIN: &str = "org.apache.kafka.common.security.plain.PlainLoginModule required user_node=\"a\" user_other=\"a\"";

/// Starts a node. Node 1 is also the controller. `credentials` are the credentials for brokers and for controllers.
fn start(
    dir: &Path,
    id: u16,
    port: u16,
    controller_port: u16,
    credentials: [(&str, &str); 2],
    expected_line: &str,
) -> PipedNode {
    let (roles, extra) = match id {
        1 => (
            "broker,controller",
            format!(",CONTROLLER://127.0.0.1:{controller_port}"),
        ),
        _ => ("broker", String::new()),
    };
    let [to_brokers, to_controllers] =
        credentials.map(|(user, password)| format!("{PLAIN} username=\"{user}\" password=\"{password}\";"));
    let text = format!(
        "process.roles={roles}\nnode.id={id}\ncontroller.quorum.voters=1@127.0.0.1:{controller_port}\n\
         listeners=BROKERS://127.0.0.1:{port}{extra}\ncontroller.listener.names=CONTROLLER\n\
         inter.broker.listener.name=BROKERS\nlog.dirs={}\n\
         listener.security.protocol.map=BROKERS:SASL_PLAINTEXT,CONTROLLER:SASL_PLAINTEXT\nsasl.enabled.mechanisms=PLAIN\n\
         sasl.mechanism.inter.broker.protocol=PLAIN\nsasl.mechanism.controller.protocol=PLAIN\n\
         listener.name.brokers.plain.sasl.jaas.config={to_brokers}\n\
         listener.name.controller.plain.sasl.jaas.config={to_controllers}\n\
         authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer\nsuper.users=User:node\n",
        dir.join(format!("data-{id}")).display(),
    );
    let file = dir.join(format!("server-{id}.properties"));
    std::fs::write(&file, text).unwrap();
    format_storage(&file, &[]);
    PipedNode::start_until(klamm().arg("server").arg(&file), expected_line)
}

#[test]
fn both_nodes_log_a_wrong_password() {
    let (dir, port) = (tempfile::tempdir().unwrap(), reserve_port_pair());
    let mut first = start(dir.path(), 1, port, port + 1, [NODE, NODE], STARTED);
    let second = start(
        dir.path(),
        2,
        reserve_port_pair(),
        port + 1,
        [NODE, ("node", "b")],
        "with a quorum node failed",
    );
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
    let (dir, port) = (tempfile::tempdir().unwrap(), reserve_port_pair());
    let first = start(dir.path(), 1, port, port + 1, [NODE, NODE], STARTED);
    let mut second = start(
        dir.path(),
        2,
        reserve_port_pair(),
        port + 1,
        [("other", "a"), NODE],
        STARTED,
    );
    let client = dir.path().join("client.properties");
    let client_properties = format!(
        "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\nsasl.jaas.config={PLAIN} username=node password=a;"
    );
    std::fs::write(&client, client_properties).unwrap();
    let mut create = klamm();
    create.args(["topics", "--create", "--topic", "t", "--replica-assignment", "1:2"]);
    create.args(["--bootstrap-server", &format!("127.0.0.1:{port}"), "--command-config"]);
    assert!(create.arg(&client).output().unwrap().status.success());
    second.read_until("principal ClusterAction on the cluster");
    second.stop();
    first.stop();
}

const NODE: (&str, &str) = ("node", "a");
const STARTED: &str = "Kafka Server started";
