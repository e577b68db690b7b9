//! Tests how tools report a wrong client configuration, using a node process with a SASL listener.

use std::process::Output;

use klamm_testkit::ProcessCluster;

use crate::process::klamm;

const PLAIN: &str = "org.apache.kafka.common.security.plain.PlainLoginModule required username=\"a\" password=\"p\"";

fn text(output: Output) -> String {
    String::from_utf8([output.stderr, output.stdout].concat()).unwrap()
}

#[test]
fn a_wrong_client_configuration_is_named_and_the_right_one_works() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = ProcessCluster::start(dir.path(), 1, klamm, |_| {
        format!(
            "listener.security.protocol.map=CLIENTS:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT\nsasl.enabled.mechanisms=PLAIN\n\
             sasl.mechanism.inter.broker.protocol=PLAIN\nlistener.name.clients.plain.sasl.jaas.config={PLAIN} user_a=\"p\";\n\
             authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer\n\
             super.users=User:a;User:ANONYMOUS\ndelegation.token.secret.key=k\n"
        )
    });
    let requires_sasl = format!(
        "127.0.0.1:{} requires SASL authentication. Set security.protocol=SASL_PLAINTEXT, sasl.mechanism (enabled: PLAIN) \
         and sasl.jaas.config in the client configuration.\n",
        cluster.nodes[0].port
    );
    for (tool, args) in [
        ("topics", &["--list"][..]),
        ("broker-api-versions", &[]),
        ("console-consumer", &["--topic", "t"]),
        ("console-producer", &["--topic", "t"]),
    ] {
        let input = if tool == "console-producer" { "v\n" } else { "" };
        let printed = text(cluster.tool(tool, "", args, input));
        assert!(printed.contains(&requires_sasl), "{tool}: {printed}");
    }

    let misspelled = cluster.tool(
        "topics",
        "secuirty.protocol=SASL_PLAINTEXT\nsasl.password=p\n",
        &["--list"],
        "",
    );
    let expected = format!(
        "WARN The configuration 'secuirty.protocol' was supplied but isn't a known config. Did you mean 'security.protocol'?\n\
         WARN The configuration 'sasl.password' was supplied but isn't a known config. It is a librdkafka key; use \
         sasl.jaas.config.\n\
         WARN security.protocol is not set, so the connection uses neither TLS nor SASL.\n\
         Error while executing topic command : {requires_sasl}"
    );
    assert_eq!((misspelled.status.code(), text(misspelled)), (Some(1), expected));

    let from_windows =
        format!("\u{feff}security.protocol=SASL_PLAINTEXT\r\nsasl.mechanism=PLAIN\r\nsasl.jaas.config={PLAIN};\r\n");
    let run = |tool: &str, line: &str| text(cluster.tool(tool, &from_windows, &Vec::from_iter(line.split(' ')), ""));
    assert_eq!(run("topics", "--list --json"), "{\"topics\":[]}\n");

    // The JSON output of these two tools is tested here, because they need an authorizer and an authenticated user.
    run("acls", "--add --allow-principal User:b --operation Read --topic t");
    run("delegation-tokens", "--create --max-life-time-period -1");
    let await_first = |tool: &str, line: &str, field: &str| {
        let listings = (0..1000).map(|_| serde_json::from_str::<serde_json::Value>(&run(tool, line)).unwrap());
        listings
            .map(|listing| listing[field][0].clone())
            .find(|first| !first.is_null())
            .unwrap()
    };
    let expected = r#"{"resourceType":"TOPIC","resourceName":"t","patternType":"LITERAL","principal":"User:b","host":"*","operation":"READ","permissionType":"ALLOW"}"#;
    assert_eq!(await_first("acls", "--list --json", "acls").to_string(), expected);
    assert_eq!(run("acls", "--list --json --principal User:c"), "{\"acls\":[]}\n");
    assert_eq!(
        await_first("delegation-tokens", "--describe --json", "tokens")["owner"],
        "User:a"
    );
}
