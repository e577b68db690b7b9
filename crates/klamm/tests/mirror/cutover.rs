//! Tests promotion, reversal and failover.

use std::process::Stdio;

use klamm_builders::{batches, requests};
use klamm_testkit::{Process, Signal, eventually, wait_until};
use klamm_types::ErrorCode;
use serde_json::json;

use super::site::{Site, TIMEOUT_MS, assert_finding, batch};
use crate::assertions::AssertText;

#[test]
fn a_mirror_is_paused_promoted_reversed_and_deleted() {
    let source = Site::start_source("message.max.bytes=2000000\n");
    let mut destination = Site::start_destination("");
    source.create_topics(&["orders", "excluded"]);
    source.append("orders", 0..10);
    let preview = destination.create_mirror(&source, "main --topics orders --dry-run");
    assert_eq!(preview["topics"], json!(["orders"]));
    assert!(destination.node.topics().is_empty());
    destination.create_mirror(&source, "main --topics orders");
    destination.mirror("status main --wait --timeout 120", 0);
    assert_eq!(destination.end_offset("orders"), 10);
    destination.assert_read_only("orders");
    destination.mirror("delete main", 1);

    destination.mirror("pause main", 0);
    destination.node.kill();
    source.append("orders", 10..20);
    destination.node.start();
    destination.assert_read_only("orders");
    destination.mirror("promote main", 1);
    assert_eq!(destination.end_offset("orders"), 10);
    destination.mirror("resume main", 0);
    destination.await_end_offset("orders", 20);
    assert_eq!(destination.mirror("verify main", 0)["comparedRecords"], 20);

    destination.mirror("promote main --dry-run --timeout 120", 0);
    destination.assert_read_only("orders");
    assert_eq!(destination.mirror("promote main", 0)["proven"], true);
    destination.mirror("resume main", 1);
    destination.append("orders", 20..30);
    destination
        .node
        .run_tool("configs --describe --topic orders")
        .assert_contains("max.message.bytes=2000000");

    source.create_mirror(&destination, "back --topics orders --reverse");
    source.await_end_offset("orders", 30);
    source.assert_read_only("orders");
    assert_eq!(source.read("orders", 30), destination.read("orders", 30));
    destination.mirror("promote main", 0);
    source.mirror("promote back", 0);
    source.mirror("delete back", 0);
    source.append("orders", 30..40);
    assert_eq!(source.mirror("status", 0)["mirrors"], json!([]));
    assert_eq!(destination.end_offset("excluded"), -1);
    destination.node.stop();
}

#[test]
fn a_reversal_reports_the_expired_records_of_a_partition_that_was_promoted_empty() {
    let east = Site::start_source("");
    let west = Site::start_destination("");
    east.create_topics(&["orders", "emptied"]);
    west.create_mirror(&east, "main");
    west.mirror("promote main", 0);
    for topic in ["orders", "emptied"] {
        west.append(topic, 0..10);
        assert_eq!(west.delete_records(topic, 10), ErrorCode::NONE);
    }
    west.append("orders", 10..20);
    east.create_mirror(&west, "back --reverse");
    east.await_end_offset("orders", 20);
    east.await_end_offset("emptied", 10);
    let status = east.mirror("status back", 1);
    for topic in ["orders", "emptied"] {
        assert_finding(&status["mirrors"][0]["problems"], "gap", &[topic, "0 to 9"]);
    }
}

#[test]
fn producers_and_groups_continue_at_the_offsets_of_the_source() {
    let source = Site::start_source("");
    let destination = Site::start_destination("");
    source.create_topics(&["orders", "emptied"]);
    let first_batch = batch(batches::idempotent(0, 0, 0), 0..10);
    assert_eq!(source.produce("orders", first_batch.clone()), Ok(0));
    source.append("emptied", 0..1000);
    assert_eq!(source.delete_records("emptied", 1000), ErrorCode::NONE);
    source.commit("orders", 3);
    source.commit("emptied", 1000);
    destination.create_mirror(&source, "main");
    wait_until(|| destination.mirrored_commit("orders") == Some(3));

    source.commit("orders", 7);
    destination.mirror("promote main --topics orders", 0);
    assert_eq!(destination.mirrored_commit("orders"), Some(7));
    // Both clusters allocate producer IDs from 0. Only the retry of the new producer is a duplicate.
    for _ in 0..2 {
        assert_eq!(destination.produce("orders", first_batch.clone()), Ok(10));
    }

    destination.assert_read_only("emptied");
    destination.mirror("promote main", 0);
    assert_eq!(destination.mirrored_commit("emptied"), Some(1000));
    destination.append("emptied", 1000..1001);
    destination.read("emptied", 1).assert_contains("Offset:1000\t1000");
}

#[test]
fn an_interrupted_failover_completes_while_the_source_is_silent() {
    let source = Site::start_source("");
    let destination = Site::start_destination("");
    let topics: Vec<String> = (0..30).map(|number| format!("topic-{number}")).collect();
    source.create_topics(&topics);
    source.create_topics(&["payments"]);
    open_transaction(&source, "payments");
    destination.create_mirror(&source, "main");
    destination.await_end_offset("payments", 5);
    destination.mirror("status main --wait --timeout 120", 0);
    let rejected = destination.mirror("promote main --timeout 1", 1);
    assert_finding(&rejected["problems"], "open-transaction", &["payments"]);

    source.node.process.as_ref().unwrap().signal(Signal::STOP);
    destination.mirror("failover main --dry-run", 0);
    destination.assert_read_only("payments");
    let mut command = destination.node.tool("mirror failover main");
    let mut interrupted = Process::spawn(command.stdout(Stdio::null())).unwrap();
    // The abort marker shows that the failover has started.
    destination.await_end_offset("payments", 6);
    interrupted.kill_and_wait().unwrap();

    assert_eq!(destination.mirror("failover main", 0)["proven"], false);
    for topic in &topics {
        destination.append(topic, 0..1);
    }
    destination.append("payments", 6..7);
    destination.read("payments", 1).assert_contains("Offset:6\t6");
}

#[test]
fn a_promotion_reports_the_start_time_of_its_mirror() {
    let source = Site::start_source("");
    let destination = Site::start_destination("");
    source.create_topics(&["orders"]);
    source.append("orders", 0..10);
    destination.create_mirror(&source, "main --from 2h");
    let promoted = destination.mirror("promote main", 2);
    assert_eq!(promoted["proven"], false);
    assert_finding(&promoted["notes"], "not-compared", &["--from"]);
}

#[test]
fn the_commands_wait_for_the_copy_of_a_new_topic() {
    let source = Site::start_source("");
    let destination = Site::start_destination("klamm.mirror.sync.interval.ms=4000\n");
    source.create_topics(&["orders"]);
    destination.create_mirror(&source, "main");
    destination.mirror("status main --wait --timeout 120", 0);
    for (topic, line) in [
        ("listed", "status main --wait"),
        ("compared", "verify main"),
        ("checked", "promote main --dry-run"),
    ] {
        source.create_topics(&[topic]);
        let output = destination.mirror(line, 0);
        assert!(output.to_string().contains(topic), "{line}: {output}");
    }
}

#[test]
fn the_commands_report_topics_that_are_not_copied() {
    let source = Site::start_source("");
    let destination = Site::start_destination("");
    source.create_topics(&["orders", "deleted"]);
    destination.create_mirror(&source, "empty --topics typo");
    for line in ["verify empty", "promote empty", "failover empty"] {
        assert_finding(&destination.mirror(line, 1)["problems"], "setting", &["has no topic"]);
    }

    destination.create_mirror(&source, "main --topics orders,deleted,taken");
    destination.node.run_tool("topics --delete --topic deleted");
    destination.create_topics(&["taken"]);
    source.create_topics(&["taken"]);
    wait_until(|| {
        destination
            .try_mirror("status main")
            .1
            .to_string()
            .contains("taken already exists")
    });
    destination.mirror("status main --topics orders --wait --timeout 120", 0);
    let reversal = format!(
        "create back --reverse --topics orders --source {}",
        destination.node.broker()
    );
    assert_finding(
        &source.mirror(&reversal, 1)["problems"],
        "topic-exists",
        &["promote the source's copy"],
    );

    let failover = destination.mirror("failover main", 0);
    assert_finding(&failover["notes"], "missing-topic", &["the copy was deleted"]);
    assert_finding(
        &failover["notes"],
        "sync",
        &["taken already exists", "save the records"],
    );
}

#[test]
fn an_open_mirror_ignores_a_topic_that_a_second_reversal_has_taken() {
    let east = Site::start_source("");
    let west = Site::start_destination("");
    east.create_topics(&["orders"]);
    east.append("orders", 0..10);
    west.create_mirror(&east, "main");
    west.mirror("promote main --topics orders", 0);
    east.create_mirror(&west, "back --reverse");
    east.mirror("promote back", 0);
    west.create_mirror(&east, "again --topics orders --reverse");

    // Repeating `create` runs the same checks as the metadata sync.
    west.create_mirror(&east, "main");
    west.mirror("promote main", 0);
    west.mirror("delete main", 0);
    west.assert_read_only("orders");
}

#[test]
fn a_failover_reports_that_a_restart_has_lost_the_findings_of_the_sync() {
    let mut source = Site::start_source("");
    let mut destination = Site::start_destination("");
    source.create_topics(&["orders"]);
    destination.create_mirror(&source, "main");
    source.node.kill();
    destination.node.kill();
    destination.node.start();
    assert_finding(
        &destination.mirror("failover main", 0)["notes"],
        "unknown",
        &["unknown which topics"],
    );
}

#[test]
fn a_failover_does_not_call_the_offsets_of_a_paused_topic_recent() {
    let (_source, destination) = Site::start_mirrored(&["orders", "payments"]);
    destination.mirror("pause main --topics orders", 0);
    let (_, preview) = destination.try_mirror("failover main --dry-run");
    assert_finding(&preview["notes"], "offsets", &["still mirroring"]);
    assert_finding(&preview["notes"], "offsets", &["orders", "paused"]);
    let failover = destination.mirror("failover main --topics orders", 0);
    assert_finding(&failover["notes"], "offsets", &["synced at an unknown time"]);
}

/// Writes five records in a transaction that stays open.
pub(super) fn open_transaction(site: &Site, topic: &str) {
    site.call(4, &requests::find_coordinator(1, topic));
    let producer = eventually("the producer has an ID", || {
        Some(site.call(4, &requests::init_transactions(topic, 900_000))).filter(|response| response.error_code == 0)
    });
    let spec = batches::transactional(producer.producer_id, producer.producer_epoch, 0);
    let mut request = requests::produce(topic, 0, batch(spec, 0..5), -1, TIMEOUT_MS);
    request.transactional_id = Some(topic.to_owned());
    wait_until(|| site.call(12, &request).responses[0].partition_responses[0].error_code == 0);
}
