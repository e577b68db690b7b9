//! Tests the records, log starts and settings of a promotion's checklist.

use klamm_builders::requests;
use klamm_records::BatchSpec;
use klamm_testkit::{ClusterNode, wait_until};
use klamm_types::ErrorCode;

use super::copying::batch_of;
use super::site::{Site, TIMEOUT_MS, assert_finding, batch};
use crate::assertions::AssertText;
use crate::process::klamm;

#[test]
fn records_above_the_high_watermark_of_the_source_prevent_a_promotion() {
    let source = Site::start_source("");
    let destination = Site::start_destination("");
    let mut follower = ClusterNode::new(source.dir.path(), klamm, 2, "broker");
    follower
        .configure(&format!("controller.quorum.voters=1@{}\n", source.node.controller()))
        .format(&[]);
    follower.start();
    source
        .node
        .run_tool("topics --create --topic orders --replica-assignment 1:2 --config min.insync.replicas=2");
    source.append("orders", 0..10);
    let created = destination.create_mirror(&source, "main");
    follower.stop();
    let request = requests::produce("orders", 0, batch(BatchSpec::default(), 10..20), 1, TIMEOUT_MS);
    assert_eq!(
        source.call(9, &request).responses[0].partition_responses[0].base_offset,
        10
    );
    destination.mirror("status main --wait --timeout 120", 0);
    let rejected = destination.mirror("promote main --timeout 1", 1);
    assert_finding(
        &rejected["problems"],
        "lag",
        &["offsets 10 to 19", "min.insync.replicas"],
    );
    follower.start();
    let promoted = destination.mirror("promote main", 2);
    assert_eq!(destination.end_offset("orders"), 20);
    for findings in [&created["notes"], &promoted["checklist"][3]["differences"]] {
        assert_finding(findings, "setting", &["min.insync.replicas=2"]);
        assert_finding(findings, "setting", &["replication factor is 1"]);
    }
}

#[test]
fn settings_that_protect_data_are_copied() {
    let (source, destination) = Site::start_mirrored(&["orders"]);
    source
        .node
        .run_tool("configs --alter --topic orders --add-config min.insync.replicas=2,flush.messages=1");
    destination.mirror("promote main", 0);
    let configs = destination.node.run_tool("configs --describe --topic orders");
    configs.assert_contains("min.insync.replicas=2");
    configs.assert_contains("flush.messages=1");
    destination.append("orders", 10..11);
}

#[test]
fn a_promotion_deletes_the_records_that_the_source_has_purged_on_request() {
    let topics = ["orders", "archive", "rescued"];
    let (source, mut destination) = Site::start_mirrored(&topics);
    for topic in topics {
        assert_eq!(source.delete_records(topic, 9), ErrorCode::NONE);
    }
    source
        .node
        .run_tool("configs --alter --topic archive --add-config retention.bytes=1000000");
    let preview = destination.mirror(
        "promote main --topics orders --follow-log-start --dry-run --timeout 120",
        0,
    );
    assert_finding(&preview["notes"], "state", &["deletes offsets 0 to 8"]);
    assert_eq!(destination.start_offset("orders"), 0);
    destination.mirror("promote main --topics orders --follow-log-start", 0);
    assert_eq!(destination.start_offset("orders"), 9);
    assert_finding(
        &destination.mirror("promote main --topics archive", 2)["notes"],
        "difference",
        &["keeps offsets 0 to 8"],
    );
    destination.mirror("failover main --topics rescued", 0);
    destination.node.kill();
    destination.node.start();
    wait_until(|| topics.map(|topic| destination.start_offset(topic)) == [9, 0, 0]);
}

#[test]
fn a_copy_may_expire_records_before_its_source_unless_a_group_has_not_read_them() {
    let source = Site::start_source("log.initial.task.delay.ms=3600000\nlog.retention.ms=1000\n");
    let destination = Site::start_destination("log.retention.check.interval.ms=50\nlog.initial.task.delay.ms=0\n");
    source.create_topics(&["orders"]);
    source.append("orders", 0..10);
    source.commit("orders", 3);
    destination.create_mirror(&source, "main");
    wait_until(|| destination.start_offset("orders") == 10);
    assert_finding(
        &destination.mirror("promote main --dry-run --timeout 120", 2)["notes"],
        "not-compared",
        &["offsets 0 to 9"],
    );
    source.commit("orders", 10);
    destination.mirror("promote main", 0);
}

#[test]
fn records_that_expire_during_the_first_copy_are_no_problem() {
    let source = Site::start_source("");
    let destination = Site::start_destination("");
    source.create_topics(&["orders"]);
    for _ in 0..20 {
        source.produce("orders", batch_of(100_000)).unwrap();
    }
    destination.create_mirror(&source, "main --throttle 2000");
    wait_until(|| destination.end_offset("orders") > 0);
    assert_eq!(source.delete_records("orders", 15), ErrorCode::NONE);
    destination.mirror("update main --throttle 0", 0);
    destination.mirror("status main --wait --timeout 120", 0);
    assert_finding(
        &destination.mirror("failover main --dry-run", 0)["notes"],
        "gap",
        &["to 14"],
    );
    destination.mirror("promote main --follow-log-start", 0);
    assert_eq!(destination.start_offset("orders"), 15);
}

#[test]
fn a_promotion_keeps_the_only_copy_of_unexpired_records() {
    let without_retention_checks = "log.initial.task.delay.ms=3600000\n";
    let source = Site::start_source(without_retention_checks);
    let destination = Site::start_destination(without_retention_checks);
    let cases = [
        ("unlimited", "retention.ms=-1", "", 2, 0),
        ("recent", "retention.ms=3153600000000", "", 2, 0),
        ("small", "retention.bytes=1000000", "", 2, 0),
        ("ignored", "retention.ms=-1", " --follow-log-start", 2, 0),
        ("wanted", "retention.ms=1000", " --keep-deleted-records", 2, 0),
        ("expired", "retention.ms=1000", "", 0, 5),
        ("full", "retention.bytes=50", "", 0, 0),
    ];
    for (topic, config, ..) in cases {
        source
            .node
            .run_tool(&format!("topics --create --topic {topic} --config {config}"));
        source.append(topic, 0..10);
    }
    destination.create_mirror(&source, "main --ignore-log-start-topics ignored");
    destination.mirror("status main --wait --timeout 120", 0);
    for (topic, _, option, code, start) in cases {
        assert_eq!(source.delete_records(topic, 5), ErrorCode::NONE);
        let promoted = destination.mirror(&format!("promote main --topics {topic}{option}"), code);
        promoted["notes"].to_string().assert_contains("offsets 0 to 4");
        assert_eq!(destination.start_offset(topic), start, "{topic}");
        destination.append(topic, 10..11);
    }
}
