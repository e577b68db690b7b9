//! Tests that a promotion claims only what it has proven.

use std::process::Stdio;

use klamm_builders::{batches, requests};
use klamm_protocol::messages::EndTxnRequest;
use klamm_records::{BatchBuilder, BatchHeader, BatchSpec};
use klamm_testkit::{Process, eventually, wait_until};
use klamm_types::{ErrorCode, Timestamp};

use super::cutover::open_transaction;
use super::site::{START_MS, Site, TIMEOUT_MS, assert_finding};

#[test]
fn a_tombstone_that_was_compacted_under_temporary_configs_prevents_a_promotion() {
    let source = Site::start_source("log.cleaner.backoff.ms=20\nlog.cleaner.min.cleanable.ratio=0\n");
    let destination = Site::start_destination("");
    // The copy of `harmless` never has the deleted key.
    let cases = [
        ("retention", "compact", DELETED),
        ("policy", "delete", DELETED),
        ("harmless", "compact", "other"),
    ];
    for (topic, policy, key) in cases {
        source.node.run_tool(&format!(
            "topics --create --topic {topic} --config cleanup.policy={policy} --config internal.segment.bytes=120"
        ));
        write(&source, topic, key, Some("value"));
        write(&source, topic, "kept", Some("value"));
    }
    destination.create_mirror(&source, "main");
    destination.mirror("status main --wait --timeout 120", 0);
    destination.mirror("pause main", 0);
    for (topic, policy, _) in cases {
        delete_key_and_tombstone(&source, topic, policy);
    }
    destination.mirror("resume main", 0);
    for (topic, ..) in cases {
        destination.await_end_offset(topic, source.end_offset(topic));
    }

    let rejected = destination.mirror("promote main --accept-gaps", 1);
    let status = destination.mirror("status main", 1);
    let failover = destination.mirror("failover main --dry-run", 0);
    for topic in ["retention", "policy"] {
        assert_finding(&rejected["problems"], "difference", &[topic, "offset 0 ", "tombstone"]);
        assert_finding(&status["mirrors"][0]["notes"], "not-compared", &[topic, "deleted keys"]);
        assert_finding(&failover["notes"], "not-compared", &[topic, "deleted keys"]);
        // The rejection has not stopped the copying.
        destination.await_end_offset(topic, write(&source, topic, "later", Some("value")) + 1);
    }
    assert_finding(&status["mirrors"][0]["problems"], "gap", &["policy"]);
    assert_eq!(destination.mirror("promote main --topics harmless", 0)["proven"], true);
    for line in [
        "promote main --topics retention --compare none",
        "promote main --topics retention",
    ] {
        let promoted = destination.mirror(line, 2);
        assert_eq!(promoted["checklist"][0]["result"], "unproven", "{line}");
    }
}

#[test]
fn a_copy_with_holes_that_starts_before_its_source_is_proven_only_from_that_start() {
    let source = Site::start_source("log.cleaner.backoff.ms=20\nlog.cleaner.min.cleanable.ratio=0\n");
    let destination = Site::start_destination("");
    source
        .node
        .run_tool("topics --create --topic windows --config internal.segment.bytes=120");
    write(&source, "windows", "kept", Some("value"));
    delete_key_and_tombstone(&source, "windows", "delete");
    destination.create_mirror(&source, "main");
    destination.mirror("status main --wait --timeout 120", 0);
    assert_eq!(destination.mirror("promote main --dry-run", 0)["proven"], true);

    assert_eq!(source.delete_records("windows", 1), ErrorCode::NONE);
    assert_finding(
        &destination.mirror("verify main", 0)["notes"],
        "not-compared",
        &["deleted keys"],
    );
    assert_finding(
        &destination.mirror("promote main --dry-run --keep-deleted-records", 2)["notes"],
        "difference",
        &["deleted keys"],
    );
    destination.mirror("promote main --follow-log-start", 0);
}

#[test]
fn a_promotion_notes_the_records_that_have_expired_only_in_the_copy() {
    let source = Site::start_source("");
    let destination = Site::start_destination("log.retention.check.interval.ms=50\nlog.initial.task.delay.ms=0\n");
    source.create_topics(&["orders"]);
    source.append("orders", 0..10);
    destination.create_mirror(&source, "main");
    destination.mirror("status main --wait --timeout 120", 0);
    destination.mirror("pause main", 0);
    wait_until(|| {
        // A sync that started before the pause can revert the change.
        destination
            .node
            .run_tool("configs --alter --topic orders --add-config retention.ms=1");
        let (_, output) = destination.try_mirror("verify main");
        output.to_string().contains("the mirror no longer has them")
    });
    destination.mirror("resume main", 0);
    for note in ["offsets 0 to 9", "proof of its log starts"] {
        let promoted = destination.mirror("promote main", 2);
        assert_eq!(promoted["proven"], false);
        assert_finding(&promoted["notes"], "not-compared", &[note]);
    }
}

#[test]
fn a_pause_does_not_hide_a_failure_or_expired_tombstones() {
    let source = Site::start_source("log.cleaner.backoff.ms=20\nlog.cleaner.min.cleanable.ratio=0\n");
    let mut destination = Site::start_destination("");
    source.create_topics(&["deleted"]);
    source
        .node
        .run_tool("topics --create --topic compacted --config internal.segment.bytes=120");
    configure_cleanup(&source, "compacted", "compact", 0);
    write(&source, "compacted", "kept", Some("value"));
    destination.create_mirror(&source, "main");
    destination.mirror("status main --wait --timeout 120", 0);
    destination.mirror("pause main", 0);
    await_removal(&source, "compacted", write(&source, "compacted", DELETED, None));
    source.node.run_tool("topics --delete --topic deleted");
    destination.mirror("resume main", 0);
    let has_failed = |site: &Site, topic: &str| {
        let (_, status) = site.try_mirror(&format!("status main --topics {topic}"));
        status["mirrors"][0]["topics"][0]["state"] == "failed"
    };
    let has_gap =
        |site: &Site| site.try_mirror("status main --topics compacted").1["mirrors"][0]["problems"][0]["kind"] == "gap";
    wait_until(|| has_gap(&destination) && has_failed(&destination, "deleted"));
    destination.mirror("pause main", 0);
    assert!(has_gap(&destination) && has_failed(&destination, "deleted"));
    destination.node.stop();
    destination.node.start();
    wait_until(|| has_gap(&destination));
    // The copy never had the deleted key.
    destination.mirror("resume main", 0);
    destination.mirror("promote main --topics compacted", 0);
}

#[test]
fn an_idle_topic_with_a_short_tombstone_retention_is_copied() {
    let source = Site::start_source("log.cleaner.backoff.ms=20\nlog.cleaner.min.cleanable.ratio=0\n");
    let destination = Site::start_destination("");
    source
        .node
        .run_tool("topics --create --topic state --config segment.ms=1");
    configure_cleanup(&source, "state", "compact", 100);
    for number in 0..8 {
        let mut batch = BatchBuilder::new(BatchSpec::default());
        batch.push(
            Timestamp(START_MS - 100 + 10 * number),
            Some(&[number as u8 / 2]),
            Some(&vec![0; 100_000]),
        );
        source.produce("state", batch.build()).unwrap();
    }
    await_removal(&source, "state", 6);
    destination.create_mirror(&source, "main --throttle 200000");
    destination.mirror("status main --wait --timeout 120", 0);
    destination.mirror("promote main", 0);
}

#[test]
fn the_status_reports_a_transaction_whose_marker_was_compacted() {
    let source = Site::start_source("log.cleaner.backoff.ms=20\nlog.cleaner.min.cleanable.ratio=0\n");
    let destination = Site::start_destination("");
    source
        .node
        .run_tool("topics --create --topic payments --config internal.segment.bytes=120");
    open_transaction(&source, "payments");
    // Validation compares the last copied record, so the source must keep it.
    write(&source, "payments", "kept", Some("value"));
    destination.create_mirror(&source, "main");
    destination.await_end_offset("payments", 6);
    destination.mirror("pause main", 0);
    // A new producer aborts the transaction.
    wait_until(|| {
        source
            .call(4, &requests::init_transactions("payments", 900_000))
            .error_code
            == 0
    });
    // The cleaner removes a marker only after the records of its transaction.
    for _ in 0..2 {
        delete_key_and_tombstone(&source, "payments", "delete");
    }
    destination.mirror("resume main", 0);
    wait_until(|| {
        let (_, status) = destination.try_mirror("status main");
        status["mirrors"][0]["problems"]
            .to_string()
            .contains("open only in the copy")
    });
}

#[test]
fn a_missed_abort_marker_needs_accepted_gaps_but_a_compacted_commit_does_not() {
    let source = Site::start_source("log.cleaner.backoff.ms=20\nlog.cleaner.min.cleanable.ratio=0\n");
    let destination = Site::start_destination("log.cleaner.enable=false\n");
    let commit = |request: EndTxnRequest| wait_until(|| source.call(5, &request).error_code == 0);
    let topics = ["aborted", "committed"];
    for topic in topics {
        source.node.run_tool(&format!(
            "topics --create --topic {topic} --config cleanup.policy=compact --config internal.segment.bytes=120"
        ));
    }
    write_transaction(&source, "aborted", &["first"]);
    commit(write_transaction(&source, "committed", &["first", "second", "second"]));
    await_removal(&source, "committed", 1);
    destination.create_mirror(&source, "main");
    destination.mirror("status main --wait --timeout 120", 0);
    destination.mirror("pause main", 0);
    // In both topics, only the copy keeps offset 0, and neither log has offset 1.
    for topic in topics {
        configure_cleanup(&source, topic, "compact", 0);
        commit(write_transaction(&source, topic, &["first"]));
        await_removal(&source, topic, 0);
        await_removal(&source, topic, 1);
        configure_cleanup(&source, topic, "compact", DAY_MS);
    }
    destination.mirror("resume main", 0);

    assert_eq!(destination.mirror("promote main --topics committed", 0)["proven"], true);
    destination.mirror("verify main --topics committed", 0);
    for line in ["promote main --topics aborted", "verify main --topics aborted"] {
        assert_finding(
            &destination.mirror(line, 2)["problems"],
            "unknown",
            &["offset 0 may have another outcome", "--accept-gaps"],
        );
    }
    let promoted = destination.mirror("promote main --topics aborted --accept-gaps", 2);
    assert_eq!(promoted["proven"], false);
    assert_finding(&promoted["notes"], "not-compared", &["aborted records"]);
}

#[test]
fn kept_gaps_and_late_writes_are_reported() {
    let source = Site::start_source("");
    let destination = Site::start_destination("");
    source.create_topics(&["orders"]);
    source.append("orders", 0..10);
    destination.create_mirror(&source, "main");
    destination.await_end_offset("orders", 10);
    destination.mirror("pause main", 0);
    source.append("orders", 10..20);
    source.append("orders", 20..30);
    assert_eq!(source.delete_records("orders", 20), ErrorCode::NONE);
    destination.mirror("resume main", 0);
    destination.await_end_offset("orders", 30);
    assert_finding(&destination.mirror("verify main", 1)["problems"], "gap", &["10 to 19"]);
    let promoted = destination.mirror("promote main --keep-deleted-records --compare all", 2);
    assert_eq!(destination.start_offset("orders"), 0);
    assert_eq!(promoted["proven"], false);
    assert_finding(&promoted["notes"], "gap", &["10 to 19"]);

    source.append("orders", 30..31);
    assert_finding(
        &destination.mirror("promote main", 1)["problems"],
        "source-written",
        &["offset 30"],
    );
}

#[test]
fn a_dry_run_names_a_group_that_still_consumes_from_the_source() {
    let source = Site::start_source("group.initial.rebalance.delay.ms=0\n");
    let destination = Site::start_destination("");
    source.create_topics(&["orders"]);
    source.append("orders", 0..10);
    source.commit("orders", 10);
    let mut command = source.node.tool("console-consumer --topic orders --group billing");
    let mut consumer = Process::spawn(command.stdout(Stdio::null())).unwrap();
    destination.create_mirror(&source, "main");
    wait_until(|| {
        destination
            .try_mirror("promote main --dry-run")
            .1
            .to_string()
            .contains("still has members")
    });
    consumer.kill_and_wait().unwrap();
}

/// Deletes a key, compacts its tombstone, and restores the topic's configs.
fn delete_key_and_tombstone(source: &Site, topic: &str, policy: &str) {
    // The configs come first, because the first cleaning of a batch fixes its delete horizon.
    configure_cleanup(source, topic, "compact", 0);
    await_removal(source, topic, write(source, topic, DELETED, None));
    configure_cleanup(source, topic, policy, DAY_MS);
}

fn configure_cleanup(source: &Site, topic: &str, policy: &str, retention_ms: u32) {
    let retention = format!("delete.retention.ms={retention_ms}");
    source.node.run_tool(&format!(
        "configs --alter --topic {topic} --add-config cleanup.policy={policy},{retention}"
    ));
    wait_until(|| {
        source
            .node
            .run_tool(&format!("configs --describe --topic {topic}"))
            .contains(&format!("{retention} "))
    });
}

/// Waits until the cleaner has removed the batch at `offset`.
fn await_removal(source: &Site, topic: &str, offset: i64) {
    wait_until(|| {
        // Each batch rolls a segment, which starts another cleaning.
        write(source, topic, "filler", Some("value"));
        let response = source.call(12, &requests::fetch(topic, 0, offset, 1 << 20));
        let records = response.responses[0].partitions[0].records.as_ref();
        let first = records.and_then(|records| BatchHeader::parse(records.bytes()).unwrap());
        first.is_some_and(|header| header.base_offset().0 > offset)
    });
}

/// Aborts the topic's open transaction, and writes one batch per key in a new one. Returns the request that commits it.
fn write_transaction(site: &Site, topic: &str, keys: &[&str]) -> EndTxnRequest {
    site.call(4, &requests::find_coordinator(1, topic));
    let producer = eventually("the producer has an ID", || {
        Some(site.call(4, &requests::init_transactions(topic, 900_000))).filter(|response| response.error_code == 0)
    });
    for (sequence, key) in (0..).zip(keys) {
        let spec = batches::transactional(producer.producer_id, producer.producer_epoch, sequence);
        let mut batch = BatchBuilder::new(spec);
        batch.push(Timestamp(START_MS), Some(key.as_bytes()), Some(key.as_bytes()));
        let mut request = requests::produce(topic, 0, batch.build(), -1, TIMEOUT_MS);
        request.transactional_id = Some(topic.to_owned());
        wait_until(|| site.call(12, &request).responses[0].partition_responses[0].error_code == 0);
    }
    requests::end_txn(topic, producer.producer_id, producer.producer_epoch, true)
}

fn write(site: &Site, topic: &str, key: &str, value: Option<&str>) -> i64 {
    let mut batch = BatchBuilder::new(BatchSpec::default());
    batch.push(Timestamp(START_MS), Some(key.as_bytes()), value.map(str::as_bytes));
    site.produce(topic, batch.build()).unwrap()
}

const DAY_MS: u32 = 86_400_000;
const DELETED: &str = "deleted";
