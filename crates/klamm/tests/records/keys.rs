//! Tests that a key keeps its bytes and its partition, and that an old value never overwrites a newer one.

use std::collections::{BTreeMap, BTreeSet};

use klamm_record_text::KeyHash;
use klamm_testkit::combined_output;

use super::{RegistryNode, check, check_failure, execute, keyed_lines, read_records, send, start_node, write_file};

#[test]
fn new_records_follow_the_partitioner_of_their_topic() {
    let node = start_node("");
    node.run("topic create dlq -p 3");
    send(&node, "produce dlq --json", &hashed_lines(KeyHash::Crc32, 3));
    for hash in KeyHash::ALL {
        let topic = hash.name();
        node.run(&format!("topic create {topic} {topic}-copy -p 12"));
        send(&node, &format!("produce {topic} --json"), &hashed_lines(hash, 12));
        node.run(&format!("copy dlq {topic} --repartition"));
        send(
            &node,
            &format!("produce {topic} --key-separator :"),
            &keyed_lines(0..50),
        );
        node.run(&format!("copy {topic} {topic}-copy"));
        for topic in [topic, &format!("{topic}-copy")] {
            for (key, partitions) in partitions_by_key(&node, topic) {
                assert_eq!(partitions, [hash.partition(key.as_bytes(), 12)].into(), "{topic} {key}");
            }
        }
    }
}

#[test]
fn a_topic_without_one_partitioner_needs_the_option() {
    let node = start_node("");
    node.run("topic create t -p 4");
    send(&node, "produce t --key-separator :", &keyed_lines(0..50));
    node.run("topic alter t -p 1000");
    check_failure(&node, "produce t --key new", "a", "pass --partitioner");
    for (key, option) in [("a", "--partitioner crc32"), ("b", "-X partitioner=consistent_random")] {
        send(&node, &format!("produce t --key {key} {option}"), "v");
        let partition = KeyHash::Crc32.partition(key.as_bytes(), 1000);
        check(
            &node,
            &format!("consume t -e --key {key} --template {{partition}}"),
            &partition.to_string(),
        );
    }
}

#[test]
fn a_tombstone_goes_to_every_partition_that_has_its_key() {
    let node = start_node("");
    node.run("topic create t -p 12");
    send(&node, "produce t --json", &hashed_lines(KeyHash::Crc32, 12));
    send(&node, "produce t --json", &hashed_lines(KeyHash::Fnv1a, 12));
    for key in 0..6 {
        node.run(&format!("produce t --key k{key} --tombstone"));
    }
    let last_values = BTreeMap::from_iter(read_records(&node, "t").into_iter().map(|record| {
        (
            (record["key"].as_str().unwrap().to_owned(), record["partition"].as_i64()),
            record["value"].is_null(),
        )
    }));
    for ((key, _), is_deleted) in last_values {
        assert_eq!(is_deleted, key[1..].parse::<u32>().unwrap() < 6, "{key}");
    }
    check_failure(
        &node,
        "produce t --key absent --tombstone",
        "",
        "No record has the key absent",
    );
    send(&node, "produce t --key 42 --partition 0", "text");
    send(&node, "produce t --key 42 --key-format int32 --partition 0", "number");
    check_failure(&node, "produce t --key 42 --tombstone", "", "--key-format");
    node.run("produce t --key 42 --key-format int32 --tombstone");
    check(&node, "consume t -e --key 0x0000002a", "number null");
}

#[test]
fn a_key_keeps_the_schema_version_that_wrote_it() {
    let node = start_node("");
    let [first, second] = ["first", "second"].map(|doc| {
        let schema = format!(r#"{{"type":"record","name":"K","doc":"{doc}","fields":[{{"name":"id","type":"int"}}]}}"#);
        write_file(&node, &format!("{doc}.avsc"), &schema)
    });
    let produce = r#"produce t --key {"id":1}"#;
    send(&node, &format!("{produce} --key-schema {first}"), "a");
    node.run(&format!("schema create t-key {second}"));
    send(&node, produce, "b");
    check_failure(&node, &format!("{produce} --key-schema latest"), "c", "--mix-keys");
    send(&node, &format!("{produce} --key-schema latest --mix-keys"), "c");
    check_failure(&node, produce, "d", "its keys have schema ID 1 and schema ID 2");
    node.run(&format!("{produce} --tombstone"));
    check(
        &node,
        "consume t -e --key-format hex --key-separator =",
        "000000000102=a 000000000102=b 000000000202=c 000000000102=null 000000000202=null",
    );
}

#[test]
fn an_empty_destination_gets_the_partitioner_of_the_source() {
    let node = start_node("");
    node.run("topic create source -p 3");
    node.run("topic create larger -p 12");
    send(&node, "produce source --json", &hashed_lines(KeyHash::Crc32, 3));
    let dump = node.run("consume source -e --json");
    check_failure(
        &node,
        "produce larger --json --repartition",
        &dump,
        "pass --partitioner",
    );
    node.run("copy source larger --repartition");
    for (key, partitions) in partitions_by_key(&node, "larger") {
        assert_eq!(partitions, [KeyHash::Crc32.partition(key.as_bytes(), 12)].into());
    }
    // librdkafka spreads empty keys.
    for partition in 0..3 {
        send(
            &node,
            &format!("produce source --key-separator : --partition {partition}"),
            ":v",
        );
    }
    node.run("copy source larger --repartition");
}

#[test]
fn a_sample_without_keys_decides_no_partitioner() {
    let node = start_node("");
    node.run("topic create t -p 12");
    send(&node, "produce t --key a --partitioner crc32", "old");
    let partition = KeyHash::Crc32.partition(b"a", 12);
    send(
        &node,
        &format!("produce t --partition {partition}"),
        &"v\n".repeat(10_001),
    );
    check_failure(&node, "produce t --key a", "new", "pass --partitioner");
}

#[test]
fn a_key_is_found_in_a_version_with_more_fields_and_is_not_copied_to_another_version() {
    let node = start_node("");
    let fields = [
        r#"{"name":"id","type":"int"}"#,
        r#"{"name":"region","type":["null","string"],"default":null}"#,
    ];
    let [first, second] = [1, 2].map(|count| {
        let schema = format!(
            r#"{{"type":"record","name":"K","fields":[{}]}}"#,
            fields[..count].join(",")
        );
        write_file(&node, &format!("{count}.avsc"), &schema)
    });
    let produce = |topic, option: &str| send(&node, &format!(r#"produce {topic} --key {{"id":1}} {option}"#), "v");
    produce("t", &format!("--key-schema {first}"));
    produce("newer", &format!("--key-schema {second}"));
    node.run(&format!("schema create t-key {second}"));
    check_failure(&node, "copy newer t", "", "--mix-keys");
    check_failure(
        &node,
        "produce t --json",
        &node.run("consume newer -e --json"),
        "--mix-keys",
    );
    node.run("copy newer t --mix-keys");
    check_failure(&node, "copy newer t", "", "--mix-keys");
    node.run("topic create no-subject");
    node.run("copy newer no-subject");
    check_failure(&node, "copy t no-subject", "", "--mix-keys");
    node.run(r#"produce t --key {"id":1,"region":null} --tombstone"#);
    check(
        &node,
        "consume t -e --key-format hex --key-separator =",
        "000000000102=v 00000000020200=v 000000000102=null 00000000020200=null",
    );
}

#[test]
fn a_key_keeps_its_protobuf_message() {
    let node = start_node("");
    let schema = "syntax = \"proto3\"; message Customer { int64 id = 1; } message Order { int64 id = 1; }";
    node.run(&format!("schema create t-key {}", write_file(&node, "k.proto", schema)));
    let produce = r#"produce t --key {"id":42}"#;
    send(&node, &format!("{produce} --key-message Order"), "a");
    send(&node, &format!("{produce} --key-schema latest"), "b");
    send(
        &node,
        &format!("{produce} --key-schema latest --key-message Customer"),
        "c",
    );
    check_failure(&node, produce, "d", "several Protobuf messages");
    check_failure(&node, &format!("{produce} --tombstone"), "", "--key-message");
    node.run(&format!("{produce} --tombstone --key-message Order"));
    check(&node, "consume t -e --key 0x00000000010202082a", "a b null");
    check(&node, r#"consume t -e --key {"id":42}"#, "a b c null");
}

#[test]
fn a_key_that_cannot_be_reproduced_needs_an_option() {
    let node = start_node("");
    node.run(&format!(
        "schema create json-key {}",
        write_file(&node, "k.json", r#"{"type":"object"}"#)
    ));
    send(&node, r#"produce json --key {"a":1,"b":2} --key-schema latest"#, "v");
    check_failure(&node, r#"produce json --key {"b":2,"a":1}"#, "v", "several forms");
    check(&node, r#"consume json -e --key {"b":2,"a":1}"#, "v");
    node.run(&format!(
        "schema create header-key {}",
        write_file(&node, "k.avsc", r#""int""#)
    ));
    let line = r#"{"keyBytes":"Ag==","value":"v","headers":{"__key_schema_id":"\u0000\u0000\u0000\u0000\u0002"}}"#;
    send(&node, "produce header --json", line);
    check_failure(&node, "produce header --key 1", "v", "in a header");
    check_failure(&node, "produce header --key 1 --key-schema latest", "v", "--mix-keys");
}

#[test]
fn numbers_that_look_like_schema_ids_do_not_block_a_tombstone() {
    let node = start_node("");
    send(
        &node,
        "produce t --key-separator : --key-format int64",
        "1700000000000:a\n7:b\n",
    );
    check_failure(&node, "produce t --key 7", "text", "--key-format");
    let printed = combined_output(&execute(&node, "produce t --key 7 --tombstone", ""), true);
    assert!(printed.contains("not compacted"), "{printed}");
    check(&node, "consume t -e --key-format int64 --key 7", "b null");
}

#[test]
fn a_segment_overwrites_no_newer_value_of_a_compacted_topic() {
    let node = start_node("");
    node.run("topic create old t tied -c cleanup.policy=compact");
    let line = |timestamp, key, value| format!("{{\"timestamp\":{timestamp},\"key\":\"{key}\",\"value\":{value}}}\n");
    let old = [
        line(5, "balance", "100"),
        line(5, "gone", "1"),
        line(5, "lost", "1"),
        line(6, "lost", "2"),
    ];
    send(&node, "produce old --json", &old.concat());
    send(
        &node,
        "produce t --json",
        &[line(1, "lost", "0"), line(9, "balance", "250"), line(9, "gone", "null")].concat(),
    );
    let segment = node.node().data.join("old-0/00000000000000000000.log");
    let replay = |topic: &str| format!("produce {topic} --from-segment {}", segment.display());
    for expected in ["Skipped 3 records", "Skipped 4 records"] {
        let printed = combined_output(&execute(&node, &replay("t"), ""), true);
        assert!(printed.contains(expected), "{printed}");
        check(
            &node,
            "consume t -e --key-separator =",
            "lost=0 balance=250 gone=null lost=2",
        );
    }
    send(&node, "produce tied --json", &line(5, "balance", "250"));
    check_failure(&node, &replay("tied"), "", "--undated omit");
    node.run(&format!("{} --undated omit", replay("tied")));
    check(&node, "consume tied -e --key balance", "250");
}

/// Returns 50 records in the partitions that a client with this hash would choose.
fn hashed_lines(hash: KeyHash, partition_count: usize) -> String {
    let line = |number| {
        let key = format!("k{number}");
        let partition = hash.partition(key.as_bytes(), partition_count);
        format!("{{\"partition\":{partition},\"key\":\"{key}\",\"value\":\"v\"}}\n")
    };
    (0..50).map(line).collect()
}

fn partitions_by_key(node: &RegistryNode, topic: &str) -> BTreeMap<String, BTreeSet<i32>> {
    let mut found = BTreeMap::<String, BTreeSet<i32>>::new();
    for record in read_records(node, topic) {
        let partitions = found.entry(record["key"].as_str().unwrap().to_owned()).or_default();
        partitions.insert(record["partition"].as_i64().unwrap() as i32);
    }
    assert_eq!(found.len(), 50);
    found
}
