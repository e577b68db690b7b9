//! Tests daily work on a cluster with TLS, SCRAM, ACLs and a schema registry.

use std::os::unix::fs::PermissionsExt;

use klamm_testkit::{CLUSTER_ID, PipedNode, SchemaRegistry, combined_output, failure_output, output, wait_until};
use serde_json::{Value, json};

use super::shell::{ORDER_SCHEMA, Shell};
use crate::assertions::AssertText;
use crate::process::{format_storage, reserve_port_pairs, start_broker, success_output, write_properties};
use crate::tls::CertificateAuthority;

/// Starts a node, and selects a profile for its super user. Returns the options for a profile, and the registry's URL.
fn start(shell: &Shell) -> (PipedNode, String, String) {
    start_with_registry_scheme(shell, "https")
}

fn start_with_registry_scheme(shell: &Shell, scheme: &str) -> (PipedNode, String, String) {
    let dir = &shell.path("");
    let port = reserve_port_pairs(2);
    let registry = format!("{scheme}://127.0.0.1:{}", port + 3);
    let listeners = format!("PLAINTEXT://127.0.0.1:{port},SASL_SSL://127.0.0.1:{}", port + 2);
    let properties = format!(
        "listeners={listeners},CONTROLLER://127.0.0.1:{}\nadvertised.listeners={listeners}\n\
         listener.security.protocol.map=PLAINTEXT:PLAINTEXT,SASL_SSL:SASL_SSL,CONTROLLER:PLAINTEXT\n\
         sasl.enabled.mechanisms=SCRAM-SHA-256\nlistener.name.sasl_ssl.scram-sha-256.sasl.jaas.config=\
         org.apache.kafka.common.security.scram.ScramLoginModule required;\n\
         authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer\n\
         super.users=User:admin;User:ANONYMOUS\nklamm.schema.registry.listeners={registry}\n\
         offsets.topic.replication.factor=1\noffsets.topic.num.partitions=1\ngroup.initial.rebalance.delay.ms=0\n{}",
        port + 1,
        CertificateAuthority::new(dir, "ca").identity(dir, "node"),
    );
    let file = write_properties(dir, &shell.path("data"), port, &properties);
    format_storage(
        &file,
        &[
            "--standalone",
            "--add-scram",
            "SCRAM-SHA-256=[name=admin,password=canary]",
        ],
    );
    let node = start_broker(&file);
    let options = format!("-b 127.0.0.1:{} --ca ca.pem", port + 2);
    success_output(&shell.pipe("canary\r\n", &format!("profile create prod {options} --user admin")));
    shell.write("order.avsc", ORDER_SCHEMA);
    (node, options, registry)
}

#[test]
fn one_login_serves_the_brokers_and_their_registry_but_no_other_address() {
    let shell = Shell::new();
    let (_node, options, registry) = start(&shell);
    shell.run("schema create orders-value order.avsc");
    shell.run("export -").assert_contains("orders-value");
    let server = options.split(' ').nth(1).unwrap();
    shell
        .run(&format!(
            "export - --bootstrap-server {server} --command-config profiles/prod.properties"
        ))
        .assert_contains("orders-value");

    shell.run("profile describe").assert_lacks("canary");
    shell.run("profile list --json").assert_lacks("canary");
    assert_eq!(
        shell
            .path("profiles/prod.properties")
            .metadata()
            .unwrap()
            .permissions()
            .mode()
            & 0o777,
        0o600
    );
    failure_output(&shell.pipe("wrong", &format!("profile create bad {options} --user admin")))
        .assert_contains("invalid credentials");
    assert!(!shell.path("profiles/bad.properties").exists());

    shell.write(
        "kcat.conf",
        &format!(
            "metadata.broker.list={server}\nsecurity.protocol=sasl_ssl\nsasl.mechanisms=SCRAM-SHA-256\n\
             sasl.username=admin\nsasl.password=canary\nssl.ca.location=ca.pem\n"
        ),
    );
    shell
        .run("profile create kcat --from kcat.conf --no-select")
        .assert_lacks("librdkafka");
    shell.run("user list --profile kcat").assert_contains("admin");
    shell.run("profile current").assert_contains("prod.properties");

    let trust = "-X ssl.truststore.type=PEM -X ssl.truststore.location=ca.pem";
    shell.check_failure(
        &format!("topic list -b {server} -X security.protocol=SSL {trust}"),
        "requires SASL",
    );
    let trust = trust.replace("ssl.", "schema.registry.ssl.");
    shell.check_failure(&format!("schema list -X schema.registry.url={registry} {trust}"), "401");

    let with_variable = |line: &str| output(shell.command(line).env("SECRET", "canary"));
    with_variable(&format!(
        "profile create ci {options} --user admin --password-env SECRET --registry {registry}"
    ));
    with_variable("export -").assert_contains("orders-value");
    std::fs::read_to_string(shell.path("profiles/ci.properties"))
        .unwrap()
        .assert_lacks("canary");
    shell.check_failure("topic list", "SECRET");
}

#[test]
fn without_tls_only_the_brokers_own_registry_receives_the_kafka_password() {
    /// The header for `admin:canary`.
    const KAFKA_CREDENTIALS: &str = "Basic YWRtaW46Y2FuYXJ5";
    let shell = Shell::new();
    let (_node, options, own_url) = start_with_registry_scheme(&shell, "http");
    shell.run("schema create orders-value order.avsc");
    let create = |registry: &str| {
        shell.pipe(
            "canary",
            &format!("profile create other --replace {options} --user admin --registry {registry}"),
        )
    };
    success_output(&create(&own_url));
    shell.run("schema list").assert_contains("orders-value");

    // Another vendor's registry on the same cluster, which responds only if it receives the Kafka password.
    let foreign = SchemaRegistry::start();
    foreign.set_response("/subjects", json!([]));
    foreign.set_response(
        "/v1/metadata/id",
        json!({"scope": {"clusters": {"kafka-cluster": CLUSTER_ID}}}),
    );
    success_output(&create(&foreign.url));
    foreign.require_authorization(KAFKA_CREDENTIALS);
    shell.check_failure(
        "schema list",
        "only the cluster's own registry receives the Kafka credentials",
    );
    shell.check_failure("export - --only schemas", "only the cluster's own registry");
    failure_output(&create(&foreign.url)).assert_contains("basic.auth.user.info");
    shell.run("schema list -X basic.auth.user.info=admin:canary");

    let (with_tls, certificate) = SchemaRegistry::start_with_tls();
    with_tls.set_response("/subjects", json!([]));
    with_tls.require_authorization(KAFKA_CREDENTIALS);
    shell.write("registry.pem", &certificate);
    let trust = "-X schema.registry.ssl.truststore.type=PEM -X schema.registry.ssl.truststore.location=registry.pem";
    success_output(&create(&format!("{} {trust}", with_tls.url)));
}

#[test]
fn users_and_acls_grant_and_revoke_access() {
    let shell = Shell::new();
    let (_node, options, _) = start(&shell);
    let succeeds = |input: &str, line: &str| shell.pipe(input, line).status.success();
    shell.run("topic create orders payments");
    shell.check_failure("user create alice", "password is empty");
    let password = r#"a "b" \n;é"#;
    assert!(succeeds(password, "user create alice"));
    wait_until(|| {
        succeeds(
            password,
            &format!("profile create alice {options} -u alice --no-select"),
        )
    });
    shell.check_failure("user create alice", "already exists");
    shell.check_failure("acl create alice --group g --allow read,write", "operation write");
    shell.check_failure("acl create alice --topic a,b --deny read", "Repeat the option");
    shell.run("acl create alice --topic ord* --group g --allow read,write");
    wait_until(|| succeeds("", "topic describe orders --profile alice"));
    shell.check_failure("topic describe payments --profile alice", "authorization failed");
    shell.check_failure("topic delete orders --profile alice", "was not deleted");
    for (line, remedy) in [
        ("topic create other", "--topic TOPIC --allow"),
        ("topic describe payments", "--topic TOPIC --allow"),
        ("group seek other --topic orders --to end", "--group GROUP --allow"),
        ("user list", "--cluster --allow"),
    ] {
        shell.check_failure(&format!("{line} --profile alice"), remedy);
    }
    shell.check_failure("schema list --profile alice", "--registry URL");
    // She cannot find the registry, but the topic's records show that it has no schema.
    combined_output(&shell.pipe("a", "produce orders --profile alice"), true).assert_lacks("WARN");
    assert_eq!(shell.json("acl list"), shell.json("acls --list"));
    assert_eq!(shell.run("acl list --topic orders").matches("PREFIXED").count(), 2);
    shell.check_failure("acl delete alice --topic orders", "No ACL matches");
    shell
        .run("acl delete alice --topic ord*")
        .assert_contains("Deleted 2 ACLs.");
    wait_until(|| shell.run("user describe alice").matches("ALLOW").count() == 1);
    assert!(succeeds("other", "user set-password alice"));
    wait_until(|| !succeeds("", "topic list --profile alice"));
    shell.run("user delete alice");
    wait_until(|| shell.json("user list")["users"] == json!([{"name": "admin", "mechanisms": ["SCRAM-SHA-256"]}]));
}

#[test]
fn an_acl_that_would_deny_nothing_is_rejected_or_corrected() {
    let shell = Shell::new();
    let _node = start(&shell);
    for (options, expected) in [
        ("user:eve --topic t", "case-sensitive"),
        ("User: --topic t", "complete name"),
        ("ev* --topic t", "complete name"),
        ("eve --topic **", "only at the end"),
        ("eve --group a,b", "Repeat the option"),
        ("eve --topic t --host localhost", "IP address"),
    ] {
        shell.check_failure(&format!("acl create {options} --deny read"), expected);
    }
    shell.check_failure("user create User:eve", "type of a principal");
    shell.run("acl create * --topic * --deny read --host ::1");
    wait_until(|| shell.run("acl list --topic ord*").contains("0:0:0:0:0:0:0:1"));
    shell.check_failure("acl delete * --host ::2", "No ACL matches");
    shell.run("acl delete * --host ::1").assert_contains("Deleted 1 ACL.");
}

#[test]
fn after_one_profile_command_each_daily_task_takes_at_most_eight_words() {
    let shell = Shell::new();
    let _node = start(&shell);
    let run = |input: &str, line: &str| {
        assert!(line.split(' ').count() <= 8, "{line}");
        success_output(&shell.pipe(input, line.strip_prefix("klamm ").unwrap()))
    };
    run("", "klamm topic create orders");
    run("secret\n", "klamm user create alice");
    run("", "klamm acl create alice --topic orders --allow read,write");
    let orders = Vec::from_iter((0..12).map(|id| json!({"id": id}).to_string() + "\n"));
    run(&orders.concat(), "klamm produce orders --schema order.avsc");
    let printed = run("", "klamm consume orders --tail 10 --json");
    let ids = printed
        .lines()
        .map(|line| line.parse::<Value>().unwrap()["value"]["id"].clone());
    assert_eq!(Value::from_iter(ids), Value::from_iter(2..12), "{printed}");
    run("", "klamm consume orders --group billing --max-messages 9");
    run("", "klamm group describe billing").assert_contains("Total lag  3\n");
    run("", "klamm group seek billing --rewind 1h");
    run("", "klamm group describe billing").assert_contains("Total lag  12\n");
    run("", "klamm user describe alice").assert_contains("orders");
}
