//! Tests the schema registry's passwords, tokens, ACLs and audit events.

use std::thread;

use klamm_testkit::{AUDIENCE, ISSUER, IdentityProvider, RegistryApi, eventually, wait_until};
use serde_json::{Value, json};

use super::registry_node::RegistryNode;
use crate::assertions::AssertText;

/// Starts a node with an authorizer, on which the tools run as a super user.
fn start_with_authorizer(extra: &str) -> RegistryNode {
    RegistryNode::start(&format!(
        "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer\nsuper.users=User:ANONYMOUS\n\
         klamm.audit.file=DIR/audit.jsonl\n{extra}"
    ))
}

/// Sets a SCRAM password, and waits until the registry has it, and therefore also all earlier ACLs.
fn set_password(node: &RegistryNode, user: &str, password: &str) -> RegistryApi {
    node.run(&format!(
        "configs --entity-type users --entity-name {user} --alter --add-config SCRAM-SHA-256=[password={password}]"
    ));
    let api = node.api.with_password(user, password);
    wait_until(|| api.get("/").0 == 200);
    api
}

/// Waits for an audit event that contains all `parts`.
fn audit_event(node: &RegistryNode, parts: &[&str]) -> Value {
    eventually(&format!("an audit event contains {parts:?}"), || {
        let events = std::fs::read_to_string(node.dir.path().join("audit.jsonl")).unwrap();
        events.assert_lacks("hidden-");
        let line = events
            .lines()
            .find(|line| parts.iter().all(|part| line.contains(part)))?;
        serde_json::from_str(line).ok()
    })
}

#[test]
fn an_authorizer_requires_a_current_password() {
    let node = start_with_authorizer("");
    let response = node.api.send("GET", "/subjects", "");
    assert_eq!(response.status, 401);
    response.header("www-authenticate").assert_contains("Basic realm=");
    for header in ["Basic", "Basic !", "Basic YQ==", "Digest YTpi"] {
        assert_eq!(
            node.api.with_header("Authorization", header).get("/").0,
            401,
            "{header}"
        );
    }
    let first = set_password(&node, "alice", "hidden-1");
    let second = set_password(&node, "alice", "hidden-2");
    assert_eq!(first.get("/subjects").0, 401);
    assert_eq!(second.get("/subjects"), (200, json!([])));
    let failure = audit_event(&node, &["User:alice", "the password is wrong"]);
    assert_eq!(failure["dst_endpoint"]["interface_name"], "REGISTRY");
}

#[test]
fn topic_acls_protect_subjects_and_changes_are_audited() {
    let node = start_with_authorizer("klamm.schema.registry.authentication=optional");
    node.run("acls --add --allow-principal User:alice --operation Write --operation Delete --topic orders");
    node.run("acls --add --allow-principal User:bob --operation Read --topic orders");
    let alice = set_password(&node, "alice", "hidden-1");
    let bob = set_password(&node, "bob", "hidden-2");
    let private = node.api.register("salaries-value", "AVRO", r#""int""#);
    let id = alice.register("orders-value", "JSON", r#"{"title":"hidden-title"}"#);
    let level = json!({"compatibility": "NONE"});
    for user in [&alice, &bob] {
        assert_eq!(user.get("/subjects"), (200, json!(["orders-value"])));
        assert_eq!(user.get(&format!("/schemas/ids/{id}")).0, 200);
        assert_eq!(user.get(&format!("/schemas/ids/{private}")).0, 403);
        assert_eq!(user.get("/subjects/salaries-value/versions/1").0, 403);
        assert_eq!(
            user.post("/subjects/salaries-value/versions", &json!({"schema": "\"long\""}))
                .0,
            403
        );
        assert_eq!(user.put("/config", &level).0, 403);
    }
    assert_eq!(node.api.put("/config", &level).0, 200);
    assert_eq!(bob.delete("/subjects/orders-value").0, 403);
    assert_eq!(alice.delete("/subjects/orders-value"), (200, json!([1])));

    let registration = audit_event(&node, &["User:alice", "RegisterSchema", "Success"]);
    assert_eq!(registration["resources"][0]["name"], "orders-value");
    assert_eq!(registration["resources"][0]["data"]["result"]["id"], id);
    assert_eq!(
        audit_event(&node, &["User:alice", "DeleteSubject"])["status"],
        "Success"
    );
    let denial = audit_event(&node, &["User:bob", "DeleteSubject", "Denied"]);
    assert_eq!(
        denial["resources"],
        json!([{"type": "topic", "name": "orders", "data": {"operation": "DELETE"}}])
    );
}

#[test]
fn a_producer_neither_deletes_nor_configures_subjects() {
    let node = start_with_authorizer("");
    node.run("acls --add --allow-principal User:producer --producer --topic orders");
    node.run("acls --add --allow-principal User:owner --operation AlterConfigs --topic orders --cluster");
    let [producer, owner] = ["producer", "owner"].map(|user| set_password(&node, user, "hidden-1"));
    producer.register("orders-value", "AVRO", r#""int""#);
    let level = json!({"compatibility": "FULL"});
    assert_eq!(owner.put("/config", &level).0, 200);
    assert_eq!(owner.put("/mode/orders-value", &json!({"mode": "READONLY"})).0, 200);
    assert_eq!(owner.get("/mode/orders-value").0, 200);
    assert_eq!(owner.delete("/subjects/orders-value").0, 403);
    for (status, body) in [
        producer.put("/mode/orders-value", &json!({"mode": "READWRITE"})),
        producer.delete("/mode/orders-value"),
        producer.put("/config/orders-value", &level),
        producer.delete("/config/orders-value"),
        producer.delete("/subjects/orders-value/versions/1"),
        producer.delete("/subjects/orders-value?permanent=true"),
    ] {
        assert_eq!(status, 403, "{body}");
    }
}

#[test]
fn a_consumer_reads_references_and_records_with_lowercase_names() {
    let node = start_with_authorizer("klamm.schema.registry.authentication=optional");
    node.run("acls --add --allow-principal User:bob --operation Read --topic orders");
    let bob = set_password(&node, "bob", "hidden-1");
    node.api
        .register("common%2Fmoney.proto", "PROTOBUF", "message Money {}");
    let reference = "/subjects/common%2Fmoney.proto/versions/1?format=serialized";
    assert_eq!(bob.get(reference).0, 403);
    let order = json!({
        "schemaType": "PROTOBUF",
        "schema": "package shop; import 'common/money.proto'; message created { optional Money total = 1; }",
        "references": [{"name": "common/money.proto", "subject": "common/money.proto", "version": 1}],
    });
    assert_eq!(node.api.post("/subjects/orders-shop.created/versions", &order).0, 200);
    assert_eq!(bob.get("/schemas/ids/2?format=serialized").0, 200);
    assert_eq!(bob.get(reference).0, 200);
    assert_eq!(bob.get("/subjects").1, json!(["orders-shop.created"]));
}

#[test]
fn the_plain_passwords_and_tokens_of_a_sasl_listener_are_accepted() {
    let provider = IdentityProvider::start(600);
    let keys = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&keys, provider.keys()).unwrap();
    let node = RegistryNode::start(&format!(
        "listener.security.protocol.map=CLIENTS:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT\n\
         sasl.enabled.mechanisms=PLAIN,OAUTHBEARER\nsasl.mechanism.inter.broker.protocol=PLAIN\n\
         listener.name.clients.plain.sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required \
         username=\"node\" password=\"hidden-0\" user_node=\"hidden-0\" user_alice=\"hidden-:1\";\n\
         listener.name.clients.oauthbearer.sasl.jaas.config=\
         org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required;\n\
         sasl.oauthbearer.jwks.endpoint.url=file:{}\nsasl.oauthbearer.expected.audience={AUDIENCE}\n\
         sasl.oauthbearer.expected.issuer={ISSUER}\nklamm.audit.file=DIR/audit.jsonl",
        keys.path().display()
    ));
    let with_token = |token: String| node.api.with_header("Authorization", &format!("Bearer {token}"));
    let mut cases = vec![
        (node.api.clone(), 401),
        (node.api.with_password("alice", "hidden-0"), 401),
        (node.api.with_password("hidden-user", ""), 401),
        (with_token(IdentityProvider::start(600).token("bob")), 401),
    ];
    // These exceed the rate limit, unless they share one verification.
    cases.extend(vec![(node.api.with_password("alice", "hidden-:1"), 200); 20]);
    thread::scope(|scope| {
        for (api, status) in &cases {
            scope.spawn(move || assert_eq!(api.get("/subjects").0, *status, "{api:?}"));
        }
    });
    assert_eq!(with_token(provider.token("bob")).register("s", "AVRO", r#""int""#), 1);
    assert_eq!(audit_event(&node, &["RegisterSchema"])["actor"]["user"]["name"], "bob");
    node.metrics()
        .assert_contains("\nklamm_schema_registry_cached_credentials 2\n");
}
