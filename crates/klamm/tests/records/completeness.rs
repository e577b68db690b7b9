//! Tests that a command succeeds only if it has read or written every selected record, in the one way that its input allows.

use std::io::Read;
use std::process::Stdio;

use klamm_testkit::{Process, Signal, WAIT_TIMEOUT, eventually, send_signal};

use super::{check, check_failure, keyed_lines, read_records, send, start_node, write_file};

#[test]
fn a_time_range_selects_by_the_timestamp_of_each_record() {
    let node = start_node("");
    let line = |day: i64| format!("{{\"timestamp\":{},\"value\":{day}}}\n", day * 86_400_000);
    send(&node, "produce t --json", &[1, 0, 3, 1, 2].map(line).concat());
    node.run("topic create copy");
    let range = "--since 1970-01-02 --until 1970-01-04";
    node.run(&format!("copy t copy {range}"));
    for line in [&format!("consume t {range}"), "consume copy -e"] {
        check(&node, line, "1 1 2");
    }
    check(&node, "consume t --until 1970-01-03 --tail 2", "0 1");
    check_failure(
        &node,
        "consume t --until 1970-01-03 --group g",
        "",
        "offset 3 of t-0 is older",
    );
    check(&node, "consume t -e --group g", "3 1 2");
    check(&node, "consume t --until 1970-01-03 --group g", "");
}

#[test]
fn a_stored_position_serves_only_its_own_filter_and_destination() {
    let node = start_node("");
    node.run("topic create a b");
    send(&node, "produce t", "1\n2\n");
    node.run("copy t a --group copy");
    node.run("consume t -e --group search --contains 2");
    node.run("consume t --group peek -n 1");
    node.run("copy t a --group copy --key k");
    for line in [
        "copy t b --group copy",
        "copy t a --group copy",
        "copy t a --group peek",
        "consume t -e --group search",
    ] {
        check_failure(&node, line, "", "another filter or destination");
    }
    node.run("group seek search --to start --yes");
    check(&node, "consume t -e --group search", "1 2");
}

#[test]
fn a_group_reports_records_that_were_deleted_before_it_read_them() {
    let node = start_node("");
    send(&node, "produce t", "1\n2\n3\n");
    node.run("consume t --group g -n 1");
    let offsets = write_file(
        &node,
        "offsets.json",
        r#"{"partitions":[{"topic":"t","partition":0,"offset":2}],"version":1}"#,
    );
    node.run(&format!("delete-records --offset-json-file {offsets}"));
    check_failure(&node, "consume t -e --group g", "", "deleted before they were read");
    check(&node, "consume t -e --group g -X auto.offset.reset=earliest", "3");
}

#[test]
fn plain_data_does_not_land_among_records_with_a_schema_id() {
    let node = start_node("");
    send(
        &node,
        &format!("produce t --schema {}", write_file(&node, "v.avsc", r#""int""#)),
        "1",
    );
    send(&node, "produce plain", "2");
    node.run("topic create no-subject");
    node.run("copy t no-subject");
    check_failure(&node, "produce no-subject", "2", "--value-format text");
    check_failure(&node, "copy plain no-subject", "", "--value-format text");
    node.run("copy t no-subject");
    check(&node, "consume no-subject -e", "1 1");
}

#[test]
fn a_filter_uses_the_names_and_the_times_of_the_schema() {
    let node = start_node("");
    let proto = r#"syntax = "proto3"; import "google/protobuf/duration.proto";
        message M { string order_id = 1 [json_name = "oid"]; google.protobuf.Duration wait = 2; map<string, string> labels = 3; bool paid = 4; }"#;
    let lines = "{\"oid\":\"a\",\"wait\":\"9s\",\"labels\":{\"myKey\":\"x\"}}\n{\"oid\":\"b\",\"wait\":\"100s\"}";
    send(
        &node,
        &format!("produce p --schema {}", write_file(&node, "m.proto", proto)),
        lines,
    );
    let avro = r#"{"type":"record","name":"R","fields":[{"name":"t","type":{"type":"int","logicalType":"time-millis"}},
        {"name":"at","type":{"type":"long","logicalType":"timestamp-millis"}}]}"#;
    let lines = "{\"t\":\"08:00\",\"at\":0}\n{\"t\":\"09:00\",\"at\":0}";
    send(
        &node,
        &format!("produce a --schema {}", write_file(&node, "r.avsc", avro)),
        lines,
    );
    let consume = |topic, filter| format!("consume {topic} -e --template {{offset}} --filter {filter}");
    for (topic, filter, offsets) in [
        ("p", "value.order_id=a", "0"),
        ("p", "value.oid!=a", "1"),
        ("p", "value.wait>20s", "1"),
        ("p", "value.labels.myKey=x", "0"),
        ("p", "value.labels.my_key=x", ""),
        ("a", "value.t=08:00", "0"),
        ("a", "value.t>08:00", "1"),
    ] {
        check(&node, &consume(topic, filter), offsets);
    }
    for (topic, filter) in [
        ("p", "value.wait>20"),
        ("p", "value.paid=True"),
        ("p", "value.wait.seconds>20"),
        ("a", "value.at>14:30"),
        ("a", "value.t>2027-01-03"),
    ] {
        check_failure(&node, &consume(topic, filter), "", "The filter cannot match");
    }
}

#[test]
fn an_import_reports_the_first_quota_and_a_shorter_default_retention_and_keeps_an_equal_offset() {
    let node = start_node("");
    let set_retention = |ms| {
        node.run(&format!(
            "configs --alter --entity-type brokers --entity-default --add-config log.retention.ms={ms}"
        ))
    };
    set_retention(86_400_000);
    send(&node, "produce t", &"v\n".repeat(9));
    node.run("consume t -e --group g");
    let file = node.dir.path().join("export.json").display().to_string();
    node.run(&format!("export {file}"));
    set_retention(864_000_000);
    node.run("configs --alter --entity-type users --entity-name alice --add-config producer_byte_rate=1000");
    eventually("the retention and the quota", || {
        let printed = klamm_testkit::combined_output(
            &super::execute(&node, &format!("import {file} --overwrite --dry-run"), ""),
            true,
        );
        (printed.contains("This reduces retention.ms") && printed.contains("alice")).then_some(())
    });
    node.run(&format!("import {file} --overwrite --only offsets"));
    check(&node, "consume t -e --group g", "");
}

#[test]
fn a_group_commits_nothing_that_the_reader_of_its_pipe_has_left() {
    let node = start_node("");
    send(&node, "produce t", "a\nb\nc\n");
    let mut member = Process::spawn(node.node().tool("consume t -e --group g").stdout(Stdio::piped())).unwrap();
    member.stdout.take().unwrap().read_exact(&mut [0; 2]).unwrap();
    assert_eq!(member.wait_timeout(WAIT_TIMEOUT).unwrap().unwrap().code(), Some(1));
    check(&node, "consume t -e --group g", "a b c");
}

#[test]
fn a_throttled_copy_leaves_no_request_that_outlives_its_kill() {
    let node = start_node("quota.window.num=2");
    node.run("topic create slow");
    send(&node, "produce t --key-separator :", &keyed_lines(0..20_000));
    let quota = "configs --alter --entity-type clients --entity-name slow";
    node.run(&format!("{quota} --add-config producer_byte_rate=3000"));
    let line = "copy t slow --group g -X client.id=slow -X batch.size=16384";
    let mut copy = Process::spawn(&mut node.node().tool(line)).unwrap();
    eventually("the first batch arrives", || {
        (read_records(&node, "slow").len() > 100).then_some(())
    });
    send_signal(&copy, Signal::KILL).unwrap();
    copy.wait_timeout(WAIT_TIMEOUT).unwrap().unwrap();
    node.run(&format!("{quota} --delete-config producer_byte_rate"));
    node.run("copy t slow --group g");
    // The broker reads the killed run's socket to its end once the throttle time has passed.
    check(&node, "console-consumer --topic slow --timeout-ms 6000", "");
    check(&node, "consume slow --tail 1", r#"{"cents":19999}"#);
}

#[test]
fn a_user_who_cannot_see_the_registries_copies_no_schema_id() {
    let node = start_node(
        "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer\nallow.everyone.if.no.acl.found=true",
    );
    let target = start_node("");
    target.run("topic create t");
    send(&node, "produce t --value-format hex", "000000000102");
    node.run("topic create plain");
    node.run("acls --add --allow-principal User:admin --operation All --cluster");
    let line = format!("copy t t --to-bootstrap-server {}", target.node().broker());
    check_failure(&node, &line, "", "the source's registry is unknown");
    // The topic's records show that it has a schema.
    check_failure(&node, "produce t", r#"{"cents":2}"#, "the topic has a value schema");
    send(&node, "produce plain", "text");
}

#[test]
fn one_run_reads_one_form_of_avro() {
    let node = start_node("");
    let fields = r#"[{"name":"token","type":"bytes"},{"name":"note","type":["null","string"]}]"#;
    let schema = write_file(
        &node,
        "r.avsc",
        &format!(r#"{{"type":"record","name":"R","fields":{fields}}}"#),
    );
    node.run(&format!("schema create t-value {schema}"));
    node.run("topic create t");
    let lines = "{\"token\":\"test\",\"note\":null}\n{\"token\":\"test\",\"note\":{\"string\":\"x\"}}\n";
    check_failure(&node, "produce t", lines, "add --avro-json");
    send(&node, "produce t --avro-json", lines);
    send(&node, "produce t", &node.run("consume t -e"));
    let expected = "0000000001087465737400 00000000010874657374020278";
    check(
        &node,
        "consume t -e --value-format hex",
        &format!("{expected} {expected}"),
    );
}

#[test]
fn a_filter_reads_the_standard_json_of_protobuf() {
    let node = start_node("");
    let schema = "syntax = 'proto3'; import 'google/protobuf/wrappers.proto';
        message Order { google.protobuf.Int64Value total = 1; google.protobuf.BoolValue is_paid = 2; }";
    let line = format!("produce t --schema {}", write_file(&node, "order.proto", schema));
    send(&node, &line, r#"{"total":240,"is_paid":true}"#);
    for filter in ["value.total>100", "value.isPaid=true", "value.is_paid=true"] {
        check(
            &node,
            &format!("consume t -e --filter {filter}"),
            r#"{"total":"240","isPaid":true}"#,
        );
    }
    check(&node, "consume t -e --filter value.is_paid!=true", "");
}

#[test]
fn an_import_removes_the_overrides_that_its_file_lacks() {
    let node = start_node("");
    node.run("topic create t");
    let file = node.dir.path().join("backup.json").display().to_string();
    node.run(&format!("export {file}"));
    node.run("topic alter t -c retention.ms=1000");
    node.run("topic create later");
    let plan = node.run(&format!("import {file} --dry-run"));
    for expected in [
        "retention.ms=1000 of topic t: only the cluster has it",
        "kept     topic later",
    ] {
        assert!(plan.contains(expected), "{plan}");
    }
    node.run(&format!("import {file} --overwrite"));
    assert!(!node.run("topic describe t").contains("1000"));
}

#[cfg(target_os = "linux")]
#[test]
fn an_endless_line_is_rejected() {
    let node = start_node("");
    let zeros = std::fs::File::open("/dev/zero").unwrap();
    let output = node
        .node()
        .tool("console-producer --topic t")
        .stdin(zeros)
        .output()
        .unwrap();
    assert!(klamm_testkit::failure_output(&output).contains("Line 1 is longer than"));
}
