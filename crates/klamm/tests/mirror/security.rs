//! Tests a source that requires TLS, SCRAM and ACLs, and the checks of `klamm mirror create`.

use std::fs;
use std::path::Path;

use klamm_testkit::{CLUSTER_ID, PipedNode, wait_until};
use serde_json::json;

use super::site::{DESTINATION_ID, Site, assert_finding};
use crate::assertions::AssertText;
use crate::process::reserve_port_pair;
use crate::sasl::{CANARY, SCRAM, certificate, client_properties};

#[test]
fn read_permissions_are_enough_and_the_destination_stores_no_credentials() {
    let port = reserve_port_pair();
    let source = start_secured_source(port);
    let sources_dir = source.dir.path();
    let destination = Site::unformatted();
    destination.format(
        DESTINATION_ID,
        &format!("klamm.mirror.sources.dir={}\n", sources_dir.display()),
    );
    let node = PipedNode::start(destination.node.server().env("KLAMM_LOG", "trace"));
    let file = sources_dir.join("main.properties");
    let configure = |password: &str, extra: &str| {
        let client = client_properties(sources_dir, "SCRAM-SHA-256", SCRAM, "mirror", password);
        fs::write(&file, format!("bootstrap.servers=127.0.0.1:{port}\n{client}{extra}")).unwrap();
    };
    let run = |action: &str, code: i32| {
        let output = destination.mirror(&format!("{action} main --source-config {}", file.display()), code);
        output.to_string().assert_lacks(CANARY);
        output
    };

    configure(
        CANARY,
        "ssl.truststore.location=/missing.pem\nrequest.timeout.ms=soon\n",
    );
    let rejected = run("create", 1).to_string();
    rejected.assert_contains("/missing.pem");
    rejected.assert_contains("request.timeout.ms");
    configure(&format!("wrong-{CANARY}"), "");
    run("create", 1)
        .to_string()
        .to_lowercase()
        .assert_contains("authenticat");

    configure(CANARY, "");
    allow(&source, "--operation Describe --topic * --group *");
    let rejected = run("create --acls", 1);
    for words in [
        ["orders", "Read"],
        ["payments", "Read"],
        ["orders", "DescribeConfigs"],
        ["ACL", "Describe"],
        ["opposite mirror", "DescribeConfigs"],
    ] {
        assert_finding(&rejected["problems"], "permission", &words);
    }
    assert!(destination.node.topics().is_empty());
    assert_eq!(destination.mirror("status", 0)["mirrors"], json!([]));

    allow(&source, "--operation Read --operation DescribeConfigs --topic *");
    run("create", 0);
    wait_until(|| destination.mirrored_commit("orders") == Some(4));
    destination
        .mirror("status main --wait --timeout 120", 0)
        .to_string()
        .assert_lacks(CANARY);
    destination.node.run_tool("export").assert_lacks(CANARY);
    assert_eq!(run("verify", 0)["comparedRecords"], 10);
    assert_finding(&run("promote", 2)["notes"], "permission", &["cannot list the ACLs"]);
    node.stop_cleanly().assert_lacks(CANARY);
    assert_no_credentials(destination.dir.path());
}

#[test]
fn an_update_rejects_credentials_that_cannot_read_the_copied_topics() {
    let port = reserve_port_pair();
    let source = start_secured_source(port);
    let sources_dir = source.dir.path();
    let destination = Site::start_destination(&format!("klamm.mirror.sources.dir={}\n", sources_dir.display()));
    destination.create_mirror(&source, "main");
    let file = sources_dir.join("main.properties");
    let client = client_properties(sources_dir, "SCRAM-SHA-256", SCRAM, "mirror", CANARY);
    fs::write(&file, format!("bootstrap.servers=127.0.0.1:{port}\n{client}")).unwrap();
    let line = format!("update main --source-config {}", file.display());
    for operation in ["Read", "DescribeConfigs"] {
        assert_finding(
            &destination.mirror(&line, 1)["problems"],
            "permission",
            &["orders", operation],
        );
        allow(&source, &format!("--operation {operation} --topic *"));
    }
    allow(&source, "--operation Describe --group *");
    destination.mirror(&line, 0);
}

/// Starts a source with a secured listener on `port`. The test administers it as a super user on the plaintext listener.
fn start_secured_source(port: u16) -> Site {
    let source = Site::unformatted();
    let properties = format!(
        "listeners=PLAINTEXT://{},CONTROLLER://{},SASL_SSL://127.0.0.1:{port}\n\
         listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,SASL_SSL:SASL_SSL\n\
         sasl.enabled.mechanisms=SCRAM-SHA-256\nlistener.name.sasl_ssl.scram-sha-256.sasl.jaas.config={SCRAM};\n\
         authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer\nsuper.users=User:ANONYMOUS\n{}",
        source.node.broker(),
        source.node.controller(),
        certificate(source.dir.path())
    );
    let source = source.start(CLUSTER_ID, &properties);
    source.node.run_tool(&format!(
        "configs --alter --user mirror --add-config SCRAM-SHA-256=[password={CANARY}]"
    ));
    source.create_topics(&["orders", "payments"]);
    source.append("orders", 0..10);
    source.commit("orders", 4);
    source
}

fn allow(source: &Site, options: &str) {
    let before = source.node.run_tool("acls --list");
    source
        .node
        .run_tool(&format!("acls --add --allow-principal User:mirror {options}"));
    wait_until(|| source.node.run_tool("acls --list") != before);
}

fn assert_no_credentials(directory: &Path) {
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            assert_no_credentials(&path);
        } else {
            assert!(
                !String::from_utf8_lossy(&fs::read(&path).unwrap()).contains(CANARY),
                "{}",
                path.display()
            );
        }
    }
}
