//! Tests that `klamm produce` respects the partition count, the retention and the subjects of its destination.

use super::{
    ORDER, check, check_failure, check_partitioned_by_key, keyed_lines, read_records, send, start_node, write_file,
};

#[test]
fn a_replay_does_not_split_a_key_over_partitions() {
    let node = start_node("");
    node.run("topic create dead -p 3");
    node.run("topic create orders kept -p 12");
    send(&node, "produce dead --key-separator :", &keyed_lines(0..100));
    let dump = node.run("consume dead -e --json");
    // The source now has as many partitions as the destination, but its records were hashed over three.
    node.run("topics --alter --topic dead --partitions 12");
    let without_offsets = read_records(&node, "dead").into_iter().map(|mut record| {
        record.as_object_mut().unwrap().remove("offset");
        format!("{record}\n")
    });
    let foreign = dump.replace("\"dead\"", "\"elsewhere\"");
    for input in [&without_offsets.collect::<String>(), &dump, &foreign] {
        check_failure(&node, "produce kept --json", input, BOTH_OPTIONS);
    }
    check(&node, "consume kept -e", "");
    send(&node, "produce orders --json --repartition", &dump);
    check_partitioned_by_key(&node, "orders", 12);
    send(&node, "produce kept --json --keep-partitions", &dump);
    assert_eq!(node.run("consume kept -e --partition 0-2").lines().count(), 100);
    send(&node, "produce kept --json --partition 11", &dump);
    assert_eq!(node.run("consume kept -e --partition 11").lines().count(), 100);
    send(&node, "produce orders --json", &node.run("consume orders -e --json"));
    check_partitioned_by_key(&node, "orders", 12);
}

#[test]
fn a_copy_does_not_trust_the_partitioner_of_its_source() {
    let node = start_node("");
    node.run("topic create t hashed kept again -p 3");
    send(&node, "produce t --key-separator : --partition 1", &keyed_lines(0..100));
    check_failure(&node, "copy t hashed", "", BOTH_OPTIONS);
    check(&node, "consume hashed -e", "");
    check_failure(&node, "copy t hashed --repartition", "", "--ignore-key-order");
    check(&node, "consume hashed -e", "");
    node.run("copy t hashed --repartition --ignore-key-order");
    node.run("copy hashed again");
    check_partitioned_by_key(&node, "again", 3);
    node.run("copy t kept --keep-partitions");
    assert_eq!(node.run("consume kept -e --partition 1").lines().count(), 100);
}

#[test]
fn records_that_retention_would_delete_need_a_choice() {
    let node = start_node("");
    node.run("topic create week -c retention.ms=604800000");
    node.run("topic create compacted -c retention.ms=604800000 -c cleanup.policy=compact");
    node.run("topic create stamped -c retention.ms=604800000 -c message.timestamp.type=LogAppendTime");
    let old = r#"{"timestamp":1600000000000,"key":"k","value":"old"}"#;
    check_failure(&node, "produce week --json", old, "--new-timestamps");
    check(&node, "consume week -e", "");
    send(&node, "produce week --json --new-timestamps", old);
    check(&node, "consume week -e --since 1h", "old");
    for arguments in ["week --keep-timestamps", "compacted", "stamped"] {
        send(&node, &format!("produce {arguments} --json"), old);
    }
}

#[test]
fn a_topic_with_a_subject_receives_no_plain_text() {
    let node = start_node("");
    let schema = write_file(&node, "order.avsc", ORDER);
    send(&node, &format!("produce t --schema {schema}"), r#"{"cents":1}"#);
    send(&node, "produce t", &node.run("consume t -e"));
    send(&node, "produce t --json", r#"{"value":{"cents":1}}"#);
    check(&node, "consume t -e --value-format hex", &["000000000102"; 3].join(" "));
    check_failure(&node, "produce t", "hello", "--value-format text");
    send(&node, "produce t --value-format text", "hello");
    send(&node, "produce t --json", r#"{"key":"k","value":null}"#);

    // Topics with a JSON Schema often hold JSON without a schema ID.
    let schema = write_file(&node, "any.json", r#"{"type":"object"}"#);
    node.run(&format!("schema create j-value {schema}"));
    check_failure(&node, "produce j", "{}", "--schema latest");
}

#[test]
fn an_invalid_first_line_registers_no_schema() {
    let node = start_node("");
    let line = format!("produce t --schema {}", write_file(&node, "order.avsc", ORDER));
    check_failure(&node, &line, r#"{"cents":"many"}"#, "line 1: the value is invalid");
    assert!(!node.run("schema list").contains("t-value"));
}

#[test]
fn a_json_key_keeps_its_bytes_when_a_program_reformats_the_line() {
    let node = start_node("");
    send(&node, "produce t --key-separator =", r#"{"id": 7}=a"#);
    let mut record: serde_json::Value = serde_json::from_str(&node.run("consume t -e --json")).unwrap();
    record["value"] = serde_json::Value::Null;
    send(&node, "produce t --json", &record.to_string());
    check(&node, "consume t -e --key-separator =", r#"{"id": 7}=a {"id": 7}=null"#);
}

#[test]
fn the_topic_of_the_schemas_is_changed_only_on_request() {
    let node = start_node("klamm.schema.registry.topic=registry\n");
    node.run(&format!("schema create s {}", write_file(&node, "order.avsc", ORDER)));
    send(&node, "produce t --key k", "a");
    let before = node.run("get-offsets --topic registry");
    for line in [
        "produce registry --key k",
        "produce _schemas --key k",
        "produce __klamm_mirror --key k",
        "copy t registry",
        "topic alter registry -c cleanup.policy=delete",
        "topic delete registry",
    ] {
        check_failure(&node, line, "a", "Add --internal");
    }
    assert_eq!(node.run("get-offsets --topic registry"), before);
    send(&node, "produce _schemas --key k --internal", "a");
    node.run("copy t _schemas --internal");
}

#[test]
fn an_oversized_record_is_named_with_its_size() {
    let node = start_node("");
    node.run("topic create small -c max.message.bytes=200");
    let lines = format!("a\n{}\n", "b".repeat(20_000));
    send(&node, "produce t", &lines);
    for (line, record) in [("produce small", "line 2:"), ("copy t small", "offset 1 of t-0:")] {
        check_failure(&node, line, &lines, record);
        check_failure(&node, line, &lines, "This record has 20000 bytes. Raise the limit");
    }
}

const BOTH_OPTIONS: &str = "use --repartition to partition by key, or --keep-partitions";
