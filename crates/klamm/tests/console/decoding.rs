//! Tests that the console decodes the records of confluent-kafka's serializers and of the internal topics, and that it shows
//! the raw bytes and the reason when it cannot.

use std::net::TcpListener;

use klamm_client::{ProducerConfig, ProducerRecord};
use klamm_testkit::{SchemaRegistry, serialized_records};
use serde_json::json;

use super::console_node::{ConsoleNode, eventually, now, record, send};
use crate::clients::transactional_config;

/// Starts a node whose topic `t` contains the serialized records. `settings` follow `klamm.console.schema.registry.`.
fn start(settings: &[&str]) -> ConsoleNode {
    let lines = settings
        .iter()
        .map(|setting| format!("klamm.console.schema.registry.{setting}\n"));
    let console = ConsoleNode::start(&lines.collect::<String>());
    console.run("topics --create --topic t --config max.message.bytes=2000000");
    let records = serialized_records().into_iter().map(|serialized| ProducerRecord {
        key: Some(serialized.key.into()),
        headers: serialized
            .headers
            .into_iter()
            .map(|(name, value)| (name.into(), Some(value.into())))
            .collect(),
        ..record("t", 0, now(), "", serialized.value)
    });
    console.produce(records);
    console
}

/// Returns the offsets of the records of `t` that match a query.
fn search(console: &ConsoleNode, query: &str) -> String {
    let rows = console.get(&format!("/topics/t/messages?from=oldest&{query}")).rows();
    rows.into_iter().map(|row| row[2].clone()).collect()
}

#[test]
fn records_of_confluents_serializers_are_decoded_and_searched() {
    let (registry, certificate) = SchemaRegistry::start_with_tls();
    registry.require_authorization("Basic Y29uc29sZTpjYW5hcnk=");
    let trust_store = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&trust_store, certificate).unwrap();
    // The first URL accepts connections but never responds.
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let console = start(&[
        &format!("url=http://{},{}/", silent.local_addr().unwrap(), registry.url),
        "basic.auth.user.info=console:canary",
        "ssl.truststore.type=PEM",
        &format!("ssl.truststore.location={}", trust_store.path().display()),
    ]);
    let list = eventually("all schemas are loaded", || {
        Some(console.get("/topics/t/messages?from=oldest"))
            .filter(|list| !list.text().contains("time limit for decoding"))
    });
    list.check(200, &[
        "'invoice-4711' Avro",
        "{'id': 4711, 'customer': 'Zoë', 'total': '-19.90', 'state': 'PAID', 'issued': '2026-03-01T00:00:00Z', \
         'address': {'city': 'Graz', 'zip': 8010}, 'weights': [0.1, 2.5], 'labels': {'gift': true}, 'checksum': 'AAH/', \
         'replaces': null} Avro",
        "{'id': 4712, 'customer': '&lt;img src=x onerror=\\'alert(1)\\'&gt;",
        "plain Avro",
        "{'id': '18446744073709551615', 'state': 'SENT', 'carrier': {'name': 'Alpine Post'}, \
         'sent': '2026-03-01T14:30:00.250Z', 'floors': [-1, 3], 'fees': {'fuel': 4.0, 'toll': 1.5}, 'token': '/w==', \
         'insured': false} Protobuf",
        "{'code': 'gate-7'} Protobuf",
        "{'gates': {'7': 'north'}} Protobuf",
        "{'stars': 5, 'text': 'arrived early'} JSON Schema",
    ]);
    let with_markup = console.get("/topics/t/messages/0/1");
    with_markup.check(
        200,
        &["shop.Invoice, schema GUID 7ed681d4-", "'customer': 'Zoë'", "Raw bytes"],
    );
    assert!(!with_markup.text().contains("<script>alert") && !list.text().contains("<img src=x"));
    console
        .get("/topics/t/messages/0/4")
        .check(200, &["shop.Depot.Scan, schema ID 6"]);
    assert_eq!(
        console.get("/topics/t/messages/0/0/value").body,
        serialized_records()[0].value
    );

    let requests = registry.requested_paths().len();
    let queries = [
        "q=%22zip%22:+8010",
        "q=sent&scope=values",
        "q=4711&scope=keys",
        "key=invoice-4711",
        "q=EARLY",
    ];
    assert_eq!(queries.map(|query| search(&console, query)), ["01", "3", "0", "0", "6"]);
    assert_eq!(registry.requested_paths().len(), requests, "the schemas are cached");
    assert!(console.metrics().contains("\nklamm_console_schemas 7\n"));

    let configuration = console.get("/brokers/1/configs?q=schema.registry");
    configuration.check(200, &["basic.auth.user.infohidden"]);
    assert!(!configuration.text().contains("canary") && console.get("/brokers/1/configs?q=canary").rows().is_empty());
}

#[test]
fn an_undecodable_record_shows_its_bytes_and_the_reason() {
    let registry = SchemaRegistry::start();
    let reference = json!([{"name": "Gone", "subject": "a/../b c", "version": 3}]);
    registry.set_response(
        "/schemas/ids/20",
        json!({"schema": "\"Gone\"", "references": reference}),
    );
    registry.set_response("/schemas/ids/21", json!({"schema": "", "schemaType": "<b>"}));
    registry.set_response("/schemas/ids/22", json!("a login page"));
    let console = start(&[&format!("url={}", registry.url)]);
    let cases: [(u8, Vec<u8>, &str); 8] = [
        (
            99,
            vec![1],
            "Cannot use schema ID 99: the registry responded with 404 Not Found (Schema not found).",
        ),
        (
            20,
            vec![1],
            "for its reference to version 3 of a/../b c, the registry responded with 404",
        ),
        (21, vec![1], "the schema type &lt;b&gt; is not supported"),
        (22, vec![1], "the registry's response is not a schema"),
        (3, vec![2], "Cannot decode the Avro data with schema ID 3"),
        (6, vec![0, 0x1a, 9], "Cannot decode the Protobuf data with schema ID 6"),
        (7, b"{".to_vec(), "Cannot decode the JSON Schema data with schema ID 7"),
        (
            4,
            vec![0; (1 << 20) + 1],
            "Keys and values above 1 MiB are not decoded.",
        ),
    ];
    let config = ProducerConfig {
        request_bytes_max: 2 << 20,
        ..ProducerConfig::default()
    };
    let value = |id: u8, rest: &[u8]| [&[0, 0, 0, 0, id], rest].concat();
    console.produce_with(
        config,
        cases
            .iter()
            .map(|(id, rest, _)| record("t", 0, now(), "k", value(*id, rest))),
    );
    for (offset, (id, _, reason)) in (7..).zip(&cases) {
        let page = console.get(&format!("/topics/t/messages/0/{offset}"));
        page.check(200, &[reason, &format!("000000  00 00 00 00 {id:02x}")]);
    }
    assert!(
        registry
            .requested_paths()
            .contains(&"/subjects/a%2F..%2Fb%20c/versions/3".to_owned())
    );
    console
        .get("/topics/t/messages")
        .check(200, &["00 00 00 00 63 01 binary, 6 B not decoded", "'customer': 'Zoë'"]);
    console
        .get("/topics/t/messages?q=graz")
        .check(200, &["because they could not be decoded: 8."]);

    // Binary data that only looks like schema IDs causes a limited number of requests.
    console.run("topics --create --topic noise");
    let noise = (1000..2000_i32).map(|id| record("noise", 0, now(), "k", [&[0][..], &id.to_be_bytes()].concat()));
    console.produce(noise);
    let requests = registry.requested_paths().len();
    console
        .get("/topics/noise/messages?q=text&seconds=15")
        .check(200, &["could not be decoded: 1,000."]);
    assert_eq!(registry.requested_paths().len(), requests + 100);
}

#[test]
fn a_registry_that_is_down_slow_or_denies_access_is_reported() {
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let denying = SchemaRegistry::start();
    denying.require_authorization("Bearer another");
    let closed_port = crate::process::reserve_port_pair();
    let urls = format!(
        "url=http://127.0.0.1:{closed_port},http://{},{}",
        silent.local_addr().unwrap(),
        denying.url
    );
    let console = start(&[&urls, "bearer.auth.token=canary"]);
    let list = console.get("/topics/t/messages");
    list.check(
        200,
        &[
            "The schema registry is unavailable",
            "Connection refused",
            "no response within 2 seconds",
            "401 Unauthorized (Unauthorized); check klamm.console.schema.registry",
            "00 00 00 00 03 ce 49",
        ],
    );
    assert!(!list.text().contains("canary"));
    assert_eq!(
        denying.requested_paths().len(),
        1,
        "a page tries an unavailable registry only once"
    );

    denying.require_authorization("Bearer canary");
    eventually("the registry is used again", || {
        console
            .get("/topics/t/messages/0/0")
            .plain_text()
            .contains("'customer': 'Zoë'")
            .then_some(())
    });
}

#[test]
fn internal_topics_are_decoded_without_a_registry() {
    let console = start(&[]);
    console.get("/topics/t/messages/0/0").check(
        200,
        &["may start with schema ID 3. Set klamm.console.schema.registry.url"],
    );
    console.run("consumer-groups --group billing --topic t --reset-offsets --to-offset 4 --execute");
    console.get("/topics/__consumer_offsets/messages?q=billing").check(
        200,
        &[
            "{'group': 'billing', 'topic': 't', 'partition': 0} OffsetCommitKey",
            "{'offset': 4, 'leaderEpoch': -1,",
        ],
    );
    let config = transactional_config("teller");
    console.with_producer(config, async |producer| {
        producer.init_transactions().await.unwrap();
        send(producer, [record("t", 0, now(), "k", "v")]).await;
    });
    let transactions = console.get("/topics/__transaction_state/messages");
    transactions.check(
        200,
        &[
            "{'transactionalId': 'teller'} TransactionLogKey",
            "'transactionStatus': 'Ongoing'",
        ],
    );
    console.run("share-groups --group queue --topic t --reset-offsets --to-earliest --execute");
    let share_state = console.get("/topics/__share_group_state/messages");
    share_state.check(
        200,
        &[
            "{'groupId': 'queue', 'topicId': ",
            "'startOffset': 0",
            "ShareSnapshotValue",
        ],
    );
}
