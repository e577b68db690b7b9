//! Tests that durations, sizes and dates are accepted and shown as people write them.

use klamm_testkit::combined_output;

use super::{check, check_failure, execute, send, start_node, write_file};

#[test]
fn configs_accept_units() {
    let node = start_node("");
    node.run("topic create t -c retention.ms=7d -c segment.bytes=16MiB");
    node.run("topic alter t -c retention.bytes=10GiB -c segment.ms=1h30m -c max.message.bytes=2MB --yes");
    let topics: serde_json::Value = serde_json::from_str(&node.run("topic describe t --json")).unwrap();
    for (key, expected) in [
        ("retention.ms", "604800000"),
        ("segment.bytes", "16777216"),
        ("retention.bytes", "10737418240"),
        ("segment.ms", "5400000"),
        ("max.message.bytes", "2000000"),
    ] {
        assert_eq!(topics["topics"][0]["configs"][key], expected);
    }
    for (config, expected) in [
        ("retention.ms=7GiB", "such as 7d"),
        ("retention.ms=-1d", "such as 7d"),
        ("retention.bytes=10Gb", "such as 10GiB"),
    ] {
        check_failure(&node, &format!("topic alter t -c {config}"), "", expected);
    }
    let printed = combined_output(&execute(&node, "topic alter t -c retention.ms=7", ""), true);
    assert!(printed.contains("reduces retention.ms from 7d to 7ms"), "{printed}");
}

#[test]
fn returning_to_a_default_that_deletes_records_is_announced() {
    let node = start_node("log.retention.bytes=1048576\n");
    for (config, expected) in [
        ("retention.bytes=2MiB", "reduces retention.bytes from 2MiB to 1MiB"),
        (
            "cleanup.policy=compact",
            "from compact to delete, which can delete records",
        ),
        ("retention.ms=1d", ""),
    ] {
        let (key, _) = config.split_once('=').unwrap();
        node.run(&format!("topic create {key} -c {config}"));
        let printed = combined_output(&execute(&node, &format!("topic alter {key} --unset {key}"), ""), true);
        assert!(printed.contains(expected), "{printed}");
        assert_eq!(printed.contains("This "), !expected.is_empty(), "{printed}");
    }
}

#[test]
fn avro_dates_are_shown_entered_and_filtered_as_dates() {
    let node = start_node("");
    let schema = r#"{"type":"record","name":"R","fields":[{"name":"n","type":"int"},
        {"name":"at","type":["null",{"type":"long","logicalType":"timestamp-micros"}]},
        {"name":"on","type":{"type":"int","logicalType":"date"}}]}"#;
    let produce = format!("produce t --schema {}", write_file(&node, "r.avsc", schema));
    let first = r#"{"n":1,"at":"1970-01-01T00:00:01.5Z","on":"1970-01-02"}"#;
    let second = r#"{"n":2,"at":"2027-01-03T07:00:00Z","on":"2027-01-03"}"#;
    send(&node, &produce, r#"{"n":1,"at":1500000,"on":1}"#);
    send(&node, &produce, &second.replace("07:00:00Z", "08:00+01:00"));
    for (filter, expected) in [
        ("value.at>\"2027-01-03\"", second),
        ("value.at=2027-01-03T08:00+01:00", second),
        ("value.on<2027-01-03", first),
        ("value.at=1500000", first),
        ("value.at~2027-01", second),
        ("timestamp<2000-01-01", ""),
    ] {
        check(&node, &format!("consume t -e --filter {filter}"), expected);
    }
    let json = node.run("consume t -n 1 --json");
    assert!(json.contains(r#""value":{"n":1,"at":1500000,"on":1}"#), "{json}");
    for filter in ["value.n>\"2027-01-03\"", "value.n=one", "value.at>\"yesterday\""] {
        check_failure(&node, &format!("consume t -e --filter {filter}"), "", "cannot match");
    }
    check_failure(
        &node,
        &produce,
        &first.replace("01.5Z", "01.0000001Z"),
        "expected a timestamp",
    );
    for never in ["9999-12-31T23:59:59.999999Z", "9223372036854775807"] {
        let line = format!(r#"{{"n":3,"at":"{never}","on":"9999-12-31"}}"#);
        send(&node, &produce, &line);
        check(&node, "consume t --tail 1 --filter value.at>2100-01-01", &line);
    }
}

#[test]
fn the_bytes_deserializer_escapes_unprintable_bytes() {
    let node = start_node("");
    send(&node, "produce t --value-format hex", "611b205cff");
    let deserializer = "value.deserializer=org.apache.kafka.common.serialization.BytesDeserializer";
    let line =
        format!("console-consumer --topic t --from-beginning --max-messages 1 --formatter-property {deserializer}");
    check(&node, &line, r"a\x1B \x5C\xFF");
}
