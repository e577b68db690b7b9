//! Tests that `klamm copy` skips no record, and keeps keys, schemas and order intact.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{File, read_to_string};

use klamm_testkit::{Process, Signal, WAIT_TIMEOUT, combined_output, eventually, send_signal, wait_until};

use super::{
    ORDER, RegistryNode, check, check_failure, check_partitioned_by_key, execute, keyed_lines, read_records, send,
    start_node, write_file,
};

#[test]
fn the_selected_records_are_copied_unchanged() {
    let node = start_node("");
    node.run("topic create t all some last -p 3");
    let line = |n| format!("{{\"timestamp\":{n},\"key\":\"k\",\"value\":[{n}],\"headers\":{{\"h\":\"v\"}}}}\n");
    send(&node, "produce t --json", &(0..6).map(line).collect::<String>());
    let plan = combined_output(&execute(&node, "copy t all --dry-run --group g", ""), true);
    assert!(plan.contains("Would copy 6 records"), "{plan}");
    check(&node, "consume all -e", "");
    node.run("copy t all --group g");
    assert_eq!(
        node.run("consume all -e --json").replace("\"all\"", "\"t\""),
        node.run("consume t -e --json")
    );
    node.run("copy t some --filter value[0]>1 -n 2 --group h");
    check(&node, "consume some -e", "[2] [3]");
    node.run("copy t some --filter value[0]>1 --group h");
    check(&node, "consume some -e", "[2] [3] [4] [5]");
    node.run("copy t last --tail 2 --filter value[0]<4");
    check(&node, "consume last -e", "[2] [3]");
    node.run("topic create short -c retention.ms=60000");
    for (line, expected) in [
        ("copy t missing", "klamm topic create missing --partitions 3 -b "),
        ("copy missing t", "Topic missing does not exist"),
        ("copy t t", "the same topic"),
        ("copy t all -X acks=0", "acks=0"),
        ("copy t short --repartition", "--new-timestamps"),
    ] {
        check_failure(&node, line, "", expected);
    }
}

#[test]
fn a_key_that_an_expansion_has_moved_is_rejected_or_copied_in_two_steps() {
    let node = start_node("");
    node.run("topic create t -p 2");
    node.run("topic create copy -p 5");
    let lines = |value: usize| {
        let line = |key| format!("{{\"timestamp\":{value},\"key\":\"k{key}\",\"value\":\"{value}\"}}\n");
        (0..100).map(line).collect::<String>()
    };
    send(&node, "produce t --json", &(0..10).map(lines).collect::<String>());
    node.run("topic alter t --partitions 3");
    send(
        &node,
        "produce t --json --partitioner murmur2",
        &(10..20).map(lines).collect::<String>(),
    );
    check_failure(&node, "copy t copy --repartition --dry-run", "", "--ignore-key-order");
    node.run("copy t copy --repartition --group g --until 1970-01-01T00:00:00.010Z --ignore-key-order");
    node.run("copy t copy --repartition --group g");
    let mut values = BTreeMap::<String, Vec<i64>>::new();
    for record in read_records(&node, "copy") {
        let timestamps = values.entry(record["key"].to_string()).or_default();
        timestamps.extend(record["timestamp"].as_i64());
    }
    assert_eq!(values.len(), 100);
    assert!(
        values.values().all(|found| found.iter().copied().eq(0..20)),
        "{values:?}"
    );
}

#[test]
fn the_invalid_record_of_a_rejected_batch_can_be_found() {
    let node = start_node("");
    node.run("topic create t");
    node.run("topic create compacted -c cleanup.policy=compact");
    let keyed = "{\"key\":\"k\",\"value\":\"v\"}\n".repeat(3);
    send(&node, "produce t --json", &(keyed + "{\"value\":\"v\"}"));
    check_failure(&node, "copy t compacted", "", "the cause can be a later record");
    check_failure(&node, "copy t compacted -X batch.size=0", "", "offset 3 of t-0");
}

#[test]
fn a_group_commits_no_record_that_was_not_acknowledged() {
    let node = start_node("");
    node.run("topic create small -c max.message.bytes=200");
    send(&node, "produce t", &format!("a\n{}\nc\n", "b".repeat(300)));
    for _ in 0..2 {
        check_failure(&node, "copy t small --group g -X batch.size=1", "", "offset 1 of t-0");
    }
    node.run("topic alter small --unset max.message.bytes");
    eventually("the new limit applies", || {
        execute(&node, "copy t small --group g", "")
            .status
            .success()
            .then_some(())
    });
    assert!(node.run("consume small -e").ends_with("bb\nc\n"));

    send(&node, "produce t", "d\ne\n");
    let offsets = r#"{"version":1,"partitions":[{"topic":"t","partition":0,"offset":4}]}"#;
    let file = write_file(&node, "offsets.json", offsets);
    node.run(&format!("delete-records --offset-json-file {file}"));
    check_failure(&node, "copy t small --group g", "", "klamm group seek");
}

#[test]
fn a_record_that_is_too_large_stops_the_copy_at_its_offset() {
    let node = start_node("");
    node.run("topic create small -c max.message.bytes=200");
    let lines = format!("a\nb\n{}\nd\ne\n", "c".repeat(20_000));
    send(&node, "produce t --key k", &lines);
    for _ in 0..2 {
        check_failure(&node, "copy t small --group g", "", "offset 2 of t-0");
        check(&node, "consume small -e", "a b");
        assert_eq!(committed_count(&node), 2);
    }
}

#[test]
fn a_throttled_copy_commits_while_it_runs_and_after_a_signal() {
    let node = start_node("");
    node.run("topic create t slow");
    // The source is read immediately, but the quota admits only a part of it without a delay.
    send(&node, "produce t", &format!("{}\n", "x".repeat(100)).repeat(30_000));
    node.run("configs --alter --entity-type clients --entity-name slow --add-config producer_byte_rate=100000");
    let line = "copy t slow --group g -X client.id=slow -X buffer.memory=33554432";
    let errors = node.dir.path().join("errors");
    let mut copy = Process::spawn(node.node().tool(line).stderr(File::create(&errors).unwrap())).unwrap();
    let first = eventually("a part is committed", || {
        Some(committed_count(&node)).filter(|count| *count > 0)
    });
    assert!(first < 30_000);
    send_signal(&copy, Signal::INT).unwrap();
    wait_until(|| read_to_string(&errors).unwrap().contains("Press Ctrl-C again"));
    // The second signal abandons the buffer.
    send_signal(&copy, Signal::TERM).unwrap();
    assert!(!copy.wait_timeout(WAIT_TIMEOUT).unwrap().unwrap().success());
    let copied = node.run("consume slow -e").lines().count();
    assert!((first..=copied).contains(&committed_count(&node)));
}

#[test]
fn a_signal_commits_every_copied_record() {
    let node = start_node("");
    node.run("topic create t late");
    send(&node, "produce t", "a\nb\nc\n");
    let line = "copy t late --group g --follow -X linger.ms=60000";
    let mut copy = Process::spawn(&mut node.node().tool(line)).unwrap();
    eventually("a record arrives", || {
        (!node.run("consume late -e").is_empty()).then_some(())
    });
    send_signal(&copy, Signal::TERM).unwrap();
    assert!(!copy.wait_timeout(WAIT_TIMEOUT).unwrap().unwrap().success());
    assert_eq!(committed_count(&node), node.run("consume late -e").lines().count());
}

#[test]
fn a_following_copy_commits_past_a_transaction_marker() {
    let node = start_node("");
    node.run("topic create t copy");
    node.run("producer-perf-test --topic t --num-records 1 --record-size 1 --throughput -1 --transactional-id x");
    let _copy = Process::spawn(&mut node.node().tool("copy t copy --group g --follow")).unwrap();
    wait_until(|| committed_count(&node) == 2);
}

#[test]
fn an_empty_registry_receives_no_foreign_schema_id() {
    let source = start_node("klamm.schema.registry.listeners=");
    let target = start_node("");
    send(&source, "produce t --value-format hex", "000000000102");
    target.run("topic create t");
    let line = format!("copy t t --to-bootstrap-server {}", target.node().broker());
    check_failure(&source, &line, "", "the source's registry is unknown");
    source.run(&format!("{line} --value-format text"));
    // The broker that serves this topic may be down, so the records decide.
    source.run("topic create _schemas");
    check_failure(&source, "produce t", "a", "the topic has a value schema");
    send(&source, "produce plain", "a");
}

#[test]
fn a_killed_copy_resumes_without_a_gap() {
    let node = start_node("");
    node.run("topic create t -p 3");
    node.run("topic create wide -p 12");
    let produce = format!(
        "produce t --key-separator : --schema {}",
        write_file(&node, "order.avsc", ORDER)
    );
    let mut count = 0;
    for signal in [Signal::KILL, Signal::KILL, Signal::INT, Signal::KILL] {
        send(&node, &produce, &keyed_lines(count..count + 1500));
        count += 1500;
        let before = node.run("get-offsets --topic wide");
        let mut copy = Process::spawn(&mut node.node().tool("copy t wide --repartition --group g --follow")).unwrap();
        eventually("a record arrives", || {
            (node.run("get-offsets --topic wide") != before).then_some(())
        });
        send_signal(&copy, signal).unwrap();
        assert!(!copy.wait_timeout(WAIT_TIMEOUT).unwrap().unwrap().success());
    }
    node.run("copy t wide --repartition --group g");
    check_partitioned_by_key(&node, "wide", 12);
    let mut seen = BTreeSet::new();
    let mut newest = BTreeMap::new();
    for record in read_records(&node, "wide") {
        let cents = record["value"]["cents"].as_u64().unwrap();
        if seen.insert(cents) {
            assert!(newest.insert(record["key"].to_string(), cents) < Some(cents));
        }
    }
    assert_eq!(seen.len(), count);
}

#[test]
fn a_running_copy_follows_new_partitions_of_its_destination() {
    let node = start_node("");
    node.run("topic create t wide");
    let _copy = Process::spawn(&mut node.node().tool("copy t wide --repartition --follow")).unwrap();
    send(&node, "produce t --key k", "first");
    check(&node, "consume wide -n 1", "first");
    node.run("topic alter wide -p 12");
    wait_until(|| {
        send(&node, "produce t --key-separator :", &keyed_lines(0..50));
        read_records(&node, "wide")
            .iter()
            .any(|record| record["partition"] != 0)
    });
}

#[test]
fn the_deletion_of_its_topic_ends_a_reader() {
    let node = start_node("");
    node.run("topic create t u");
    send(&node, "produce t", "a");
    let lines = [
        "consume t",
        "consume t --partition 0",
        "consume t --group g",
        "copy t u --follow",
    ];
    let readers = lines.map(|line| {
        let path = node.dir.path().join(line);
        let file = File::create(&path).unwrap();
        let mut command = node.node().tool(line);
        (
            Process::spawn(command.stdout(file.try_clone().unwrap()).stderr(file)).unwrap(),
            path,
        )
    });
    check(&node, "consume u -n 1", "a");
    wait_until(|| {
        readers[..3]
            .iter()
            .all(|(_, path)| read_to_string(path).unwrap() == "a\n")
    });
    node.run("topic delete t");
    for (mut reader, path) in readers {
        assert_eq!(reader.wait_timeout(WAIT_TIMEOUT).unwrap().unwrap().code(), Some(1));
        let printed = read_to_string(path).unwrap();
        assert!(printed.contains("Topic t was deleted."), "{printed}");
    }
}

#[test]
fn another_cluster_receives_its_own_schema_ids() {
    let source = start_node("");
    let target = start_node("");
    let schema = write_file(&source, "order.avsc", ORDER);
    send(&source, &format!("produce t --schema {schema}"), r#"{"cents":1}"#);
    send(&source, "produce plain", "hello");
    let other = write_file(&target, "other.avsc", "\"string\"");
    target.run(&format!("schema create other-value {other}"));
    target.run("topic create t");
    let to = format!("--to-bootstrap-server {}", target.node().broker());
    check_failure(&source, &format!("copy t t {to}"), "", "klamm schema create t-value");
    target.run(&format!("schema create t-value {schema}"));
    source.run(&format!("copy t t {to}"));
    check_failure(&source, &format!("copy plain t {to}"), "", "--value-format text");
    check(&target, "consume t -e --value-format hex", "000000000202");
}

/// Returns the sum of the offsets that the group `g` has committed for the topic `t`.
fn committed_count(node: &RegistryNode) -> usize {
    let output = execute(node, "consumer-groups --describe --group g", "");
    let offset = |line: &str| match Vec::from_iter(line.split_whitespace())[..] {
        ["g", "t", _, offset, ..] => offset.parse::<usize>().ok(),
        _ => None,
    };
    String::from_utf8_lossy(&output.stdout).lines().filter_map(offset).sum()
}
