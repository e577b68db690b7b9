//! Tests a cluster that uses SASL on all connections: over TLS for clients and brokers, and without TLS for controllers.
//! The nodes log at TRACE level and must not log any secret.

use std::path::Path;
use std::process::Output;

use crate::assertions::AssertText;
use crate::process::{traced, words};
use klamm_testkit::{ProcessCluster, wait_until};
use rcgen::{CertificateParams, KeyPair};

const PLAIN: &str = "org.apache.kafka.common.security.plain.PlainLoginModule required";
pub(crate) const SCRAM: &str = "org.apache.kafka.common.security.scram.ScramLoginModule required";
/// A marker that every password in these tests contains, so that a leaked password can be found in the logs.
pub(crate) const CANARY: &str = "canary";

fn start(dir: &Path, count: usize) -> ProcessCluster {
    let node = format!("{PLAIN} username=\"node\" password=\"{CANARY}-node\" user_node=\"{CANARY}-node\"");
    let certificate = certificate(dir);
    ProcessCluster::start(dir, count, traced, |_| {
        format!(
            "listener.security.protocol.map=CLIENTS:SASL_SSL,CONTROLLER:SASL_PLAINTEXT\n\
             sasl.enabled.mechanisms=PLAIN\nlistener.name.clients.sasl.enabled.mechanisms=PLAIN,SCRAM-SHA-512\n\
             sasl.mechanism.inter.broker.protocol=PLAIN\nsasl.mechanism.controller.protocol=PLAIN\n\
             listener.name.clients.plain.sasl.jaas.config={node} user_alice=\"{CANARY}-alice\";\n\
             listener.name.clients.scram-sha-512.sasl.jaas.config={SCRAM};\n\
             listener.name.controller.plain.sasl.jaas.config={node};\nconnections.max.reauth.ms=1000\n\
             authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer\n\
             super.users=User:node;User:alice\n{certificate}"
        )
    })
}

/// Returns the properties of a SASL client.
pub(crate) fn client_properties(dir: &Path, mechanism: &str, module: &str, user: &str, password: &str) -> String {
    format!(
        "security.protocol=SASL_SSL\nssl.truststore.type=PEM\nssl.truststore.location={}\nsasl.mechanism={mechanism}\n\
         sasl.jaas.config={module} username=\"{user}\" password=\"{password}\";\n",
        dir.join("node.pem").display()
    )
}

/// Creates one self-signed certificate that all nodes use and trust.
pub(crate) fn certificate(dir: &Path) -> String {
    let key = KeyPair::generate().unwrap();
    let mut params = CertificateParams::new(vec!["127.0.0.1".to_owned()]).unwrap();
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let certificate = params.self_signed(&key).unwrap();
    let store = dir.join("node.pem");
    std::fs::write(&store, key.serialize_pem() + &certificate.pem()).unwrap();
    let store = store.display();
    format!(
        "ssl.keystore.type=PEM\nssl.keystore.location={store}\nssl.truststore.type=PEM\nssl.truststore.location={store}\n"
    )
}

#[track_caller]
fn checked_output(output: &Output, succeeds: bool) -> String {
    let [out, error] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes).into_owned());
    assert_eq!(output.status.success(), succeeds, "{out}{error}");
    assert!(!out.contains(CANARY) && !error.contains(CANARY), "{out}{error}");
    out + &error
}

/// Waits until all brokers list the topic. They learn of users and ACLs shortly after the controller has responded.
fn wait_until_all_show(cluster: &ProcessCluster, client: &str, topic: &str) {
    for server in cluster.servers() {
        wait_until(|| {
            let listed = cluster.tool_at(&server, "topics", client, &["--list"], "").stdout;
            String::from_utf8_lossy(&listed).trim() == topic
        });
    }
}

#[test]
fn clients_and_nodes_authenticate_and_no_secret_is_logged() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = start(dir.path(), 3);
    let alice = format!("{CANARY}-alice");
    let carol = format!("{CANARY}-carol");
    let by_plain = client_properties(dir.path(), "PLAIN", PLAIN, "alice", &alice);
    let by_scram = client_properties(dir.path(), "SCRAM-SHA-512", SCRAM, "carol", &carol);
    let create = words("--create --topic t --replication-factor 3 --config min.insync.replicas=3");
    checked_output(&cluster.tool("topics", &by_plain, &create, ""), true);

    let unknown = checked_output(&cluster.tool("topics", &by_scram, &["--list"], ""), false);
    unknown.assert_contains("invalid credentials with SASL mechanism SCRAM-SHA-512");
    let credential =
        format!("--alter --entity-type users --entity-name carol --add-config SCRAM-SHA-512=[password={carol}]");
    checked_output(&cluster.tool("configs", &by_plain, &words(&credential), ""), true);
    let allow = words("--add --allow-principal User:carol --operation All --topic t --group *");
    checked_output(&cluster.tool("acls", &by_plain, &allow, ""), true);
    wait_until_all_show(&cluster, &by_scram, "t");

    let lines: String = (0..3000).map(|line| format!("{line}\n")).collect();
    let acked = ["--topic", "t", "--command-property", "acks=all"];
    // The console producer and consumer exit successfully even after a failure, so their output must be checked.
    for input in [lines.as_str(), "last\n"] {
        let errors = checked_output(&cluster.tool("console-producer", &by_scram, &acked, input), true);
        assert_eq!(errors.lines().take(2).collect::<String>(), "");
    }
    let consume = ["--topic", "t", "--from-beginning", "--max-messages", "3001"];
    let consumed = checked_output(&cluster.tool("console-consumer", &by_scram, &consume, ""), true);
    assert_eq!(consumed, lines + "last\nProcessed a total of 3001 messages\n");

    let wrong = client_properties(dir.path(), "PLAIN", PLAIN, "alice", "canary-wrong");
    let rejected = checked_output(&cluster.tool("topics", &wrong, &["--list"], ""), false);
    rejected.assert_contains("Authentication failed: Invalid username or password");
    stop_and_check_logs(cluster);
}

fn stop_and_check_logs(cluster: ProcessCluster) {
    for node in cluster.into_running() {
        let start = node.startup_log.clone();
        let rest = node.stop_cleanly();
        let has_secret = |line: &&str| line.contains(CANARY);
        assert_eq!(start.lines().chain(rest.lines()).find(has_secret), None);
        assert!(start.contains(" DEBUG "));
        // The nodes have re-authenticated throughout the test, and their logs must show no failure.
        let is_failure =
            |line: &&str| line.contains("Failed re-authentication") || line.contains("with a quorum node failed");
        assert_eq!(rest.lines().find(is_failure), None);
        rest.assert_lacks("authentication with another broker failed");
    }
}
