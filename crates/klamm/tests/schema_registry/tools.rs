//! Tests the console producer and consumers with a schema registry.

use std::process::Output;

use klamm_testkit::{SchemaRegistry, eventually, failure_output, run_with_input, success_output};
use serde_json::json;

use super::registry_node::RegistryNode;

/// Runs the console producer with the node's registry. Spaces separate the reader's `properties`.
fn produce(node: &RegistryNode, options: &str, properties: &str, input: &str) -> Output {
    let mut command = node.node().tool(&format!("console-producer {options}"));
    for property in format!("schema.registry.url={} {properties}", node.api.url).split_whitespace() {
        command.args(["--reader-property", property]);
    }
    run_with_input(&mut command, input)
}

/// Like [`produce`], for the command line of either consumer.
fn consume(node: &RegistryNode, line: &str, properties: &str) -> Output {
    let mut command = node.node().tool(&format!("{line} --timeout-ms 120000"));
    for property in format!("schema.registry.url={} {properties}", node.api.url).split_whitespace() {
        command.args(["--formatter-property", property]);
    }
    command.output().unwrap()
}

#[track_caller]
fn check_failure(output: &Output, expected: &[&str]) {
    let text = failure_output(output);
    assert!(expected.iter().all(|part| text.contains(part)), "{text}");
}

#[test]
fn json_is_written_and_read_in_all_formats() {
    let node = RegistryNode::start("");
    let file = node.dir.path().join("schema");
    let formats = [
        ("Avro", PAYMENT, "\x2a"),
        (
            "protobuf.Protobuf",
            "syntax = \"proto3\";\r\nmessage Payment { int32 cents = 1; }",
            "\0\x08\x15",
        ),
        (
            "json.JsonSchema",
            r#"{"type":"object","properties":{"cents":{"type":"integer"}}}"#,
            r#"{"cents":21}"#,
        ),
    ];
    for (id, (name, schema, payload)) in (1_u8..).zip(formats) {
        std::fs::write(&file, format!("\u{feff}{schema}\r\n")).unwrap();
        let topic = format!("--topic {name}");
        let class = format!("io.confluent.kafka.formatter.{name}Message");
        let from_file = format!("value.schema.file={}", file.display());
        success_output(&produce(
            &node,
            &format!("{topic} --line-reader {class}Reader"),
            &from_file,
            "\u{feff}{\"cents\":21}\r\n\r\n",
        ));
        let with_bad_line = produce(
            &node,
            &topic,
            "",
            "{\"cents\": 22}\n\n{\"cents\": []}\n{\"cents\": 0}\n",
        );
        check_failure(&with_bad_line, &["Cannot encode the value on line 3: ", "cents"]);
        success_output(&produce(
            &node,
            &topic,
            &format!("value.schema.id={id}"),
            "{\"cents\": 23}",
        ));

        let consumer = format!("console-consumer {topic} --from-beginning --max-messages");
        let printed = consume(
            &node,
            &format!("{consumer} 3 --formatter {class}Formatter"),
            "print.schema.ids=true",
        );
        assert_eq!(
            success_output(&printed),
            [21, 22, 23]
                .map(|cents| format!("{{\"cents\":{cents}}}\t{id}\n"))
                .concat()
        );
        assert_eq!(
            node.run(&format!("{consumer} 1")),
            format!("\0\0\0\0{}{payload}\n", char::from(id))
        );
    }
}

#[test]
fn an_empty_schema_is_rejected_although_the_subject_has_a_version() {
    let node = RegistryNode::start("");
    success_output(&produce(&node, "--topic t", "value.schema=\"int\"", "1\n"));
    let file = node.dir.path().join("schema");
    let property = format!("value.schema.file={}", file.display());
    for text in ["", "\u{feff} \r\n"] {
        std::fs::write(&file, text).unwrap();
        check_failure(&produce(&node, "--topic t", &property, ""), &["schema is empty"]);
    }
}

#[test]
fn a_property_selects_avros_json_encoding() {
    let node = RegistryNode::start("");
    let schema = r#"value.schema={"type":"bytes","logicalType":"decimal","precision":9,"scale":2}"#;
    for properties in [schema, "avro.json.encoding=true"] {
        success_output(&produce(&node, "--topic t", properties, "\"2\"\n"));
    }
    let consumer = "console-consumer --topic t --from-beginning --max-messages 2";
    assert_eq!(success_output(&consume(&node, consumer, "")), "\"2.00\"\n\"0.50\"\n");
}

#[test]
fn properties_select_the_schemas_and_subjects() {
    let node = RegistryNode::start("");
    let schema = format!("value.schema={PAYMENT}");
    for (properties, expected) in [
        ("", "no value schema for topic t. Set value.schema"),
        ("value.schema.id=9", "404 Not Found"),
        ("value.schema={", "422"),
        ("value.schema=\"int\" auto.register=false", "404 Not Found"),
        (
            "parse.key=true key.schema=\"int\" value.schema=1 value.schema.id=1",
            "Set only one of",
        ),
    ] {
        check_failure(&produce(&node, "--topic t", properties, ""), &[expected]);
    }
    success_output(&produce(
        &node,
        "--topic t",
        &format!("parse.key=true {schema}"),
        "plain\t{\"cents\":1}",
    ));
    success_output(&produce(
        &node,
        "--topic t",
        "parse.key=true key.schema=\"long\" null.marker=-",
        "7\t-",
    ));
    let printed = consume(
        &node,
        "console-consumer --topic t --from-beginning --max-messages 2",
        "print.key=true print.schema.ids=true schema.id.separator=#",
    );
    assert_eq!(
        success_output(&printed),
        "plain#null\t{\"cents\":1}#1\n7#2\tnull#null\n"
    );

    // The topic requires its schemas in the subject `checked-value`.
    node.run("topics --create --topic checked --config confluent.value.schema.validation=true");
    let by_record =
        format!("{schema} value.subject.name.strategy=io.confluent.kafka.serializers.subject.TopicRecordNameStrategy");
    let rejected = produce(&node, "--topic checked", &by_record, "{\"cents\":1}");
    check_failure(
        &rejected,
        &["InvalidRecordException", "checked-value", "The record is from line 1."],
    );
    assert_eq!(
        node.api.get("/subjects").1,
        json!(["checked-Payment", "t-key", "t-value"])
    );
}

#[test]
fn a_consumer_passes_an_undecodable_record_only_on_request() {
    let node = RegistryNode::start(
        "group.initial.rebalance.delay.ms=0\nshare.coordinator.state.topic.replication.factor=1\n\
         share.coordinator.state.topic.min.isr=1\nshare.coordinator.state.topic.num.partitions=1\n\
         group.share.min.heartbeat.interval.ms=100\ngroup.share.heartbeat.interval.ms=100",
    );
    node.api.register("t-value", "AVRO", "\"int\"");
    node.node()
        .produce("t", "\0\0\0\0\x01\x02\n\0\0\0\0\x63\x02\nplain\n\0\0\0\0\x01\x04");
    let consumer = "console-consumer --topic t --group g --from-beginning --max-messages 3";
    let skipping = format!("{consumer} --skip-message-on-error");
    let stopped = consume(&node, consumer, "");
    check_failure(
        &stopped,
        &["the value at offset 1 of t-0: schema ID 99", "--skip-message-on-error"],
    );
    assert_eq!(stopped.stdout, b"1\n");

    // Wrong credentials or a wrong URL are no reason to skip a record.
    let denying = SchemaRegistry::start();
    denying.require_authorization("Bearer another");
    let denied = consume(
        &node,
        &skipping,
        &format!("schema.registry.url={}", denying.url.replace("//", "//user:canary@")),
    );
    check_failure(&denied, &["offset 1", "check basic.auth.user.info"]);
    assert!(!failure_output(&denied).contains("canary"));
    check_failure(
        &consume(&node, &skipping, &format!("schema.registry.url={}/wrong", node.api.url)),
        &["offset 1", "404"],
    );

    let skipped = consume(&node, &skipping, "");
    assert_eq!(success_output(&skipped), "2\n");
    assert!(String::from_utf8_lossy(&skipped.stderr).contains("offset 2 of t-0: it has no schema ID"));

    node.run("configs --entity-type groups --entity-name q --alter --add-config share.auto.offset.reset=earliest");
    eventually("the group's setting applies", || {
        node.run("configs --entity-type groups --entity-name q --describe")
            .contains("earliest")
            .then_some(())
    });
    let consumer = "console-share-consumer --topic t --group q --max-messages 3";
    check_failure(
        &consume(&node, consumer, ""),
        &["offset 1", "--reject-message-on-error"],
    );
    assert_eq!(
        success_output(&consume(&node, &format!("{consumer} --reject-message-on-error"), "")),
        "2\n"
    );
}

const PAYMENT: &str = r#"{"type":"record","name":"Payment","fields":[{"name":"cents","type":"int"}]}"#;
