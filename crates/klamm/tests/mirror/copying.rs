//! Tests large batches, failed partitions, gaps, start times, the rate limit, monitoring and development nodes.

use klamm_builders::{batches, requests};
use klamm_records::{BatchBuilder, BatchSpec};
use klamm_testkit::{ClusterNode, PipedNode, eventually, wait_until};
use klamm_types::{ErrorCode, Timestamp};

use super::cutover::open_transaction;
use super::site::{DESTINATION_ID, START_MS, Site, TIMEOUT_MS, assert_finding, batch};
use crate::assertions::AssertText;
use crate::console::http_request;
use crate::process::{format_storage_for_cluster, klamm, reserve_port_pair, start_dev, words};

#[test]
fn a_batch_of_20_mb_is_copied_after_another_partition_has_failed() {
    let source = Site::start_source("message.max.bytes=21000000\n");
    let destination = Site::start_destination("");
    source.create_topics(&["recreated"]);
    source.append("recreated", 0..10);
    let original = source.read("recreated", 10);
    destination.create_mirror(&source, "main");
    destination.await_end_offset("recreated", 10);

    source.node.run_tool("topics --delete --topic recreated");
    source.create_topics(&["recreated", "large"]);
    source.append("recreated", 0..20);
    wait_until(|| {
        destination.try_mirror("status main --topics recreated").1["mirrors"][0]["topics"][0]["state"] == "failed"
    });
    assert_finding(
        &destination.mirror("status main", 1)["mirrors"][0]["problems"],
        "failure",
        &["recreated"],
    );

    assert_eq!(source.produce("large", batch_of(20_000_000)), Ok(0));
    destination.await_end_offset("large", 1);
    assert_eq!(
        destination.mirror("verify main --topics large", 0)["comparedRecords"],
        1
    );
    destination.mirror("promote main", 1);
    destination.assert_read_only("large");
    assert_eq!(destination.end_offset("recreated"), 10);
    assert_eq!(destination.read("recreated", 10), original);

    destination.node.run_tool("topics --delete --topic recreated");
    destination.await_end_offset("recreated", -1);
    destination.mirror("resume main --topics recreated", 0);
    destination.mirror("status main --topics recreated --wait --timeout 120", 0);
    assert_eq!(destination.end_offset("recreated"), 20);
}

#[test]
fn a_start_time_does_not_apply_to_compact_only_topics_or_records_without_timestamps() {
    let source = Site::start_source("");
    let destination = Site::start_destination("");
    let cases = [("state", "compact", 1), ("windows", "compact,delete", 0)];
    for (topic, policy, _) in cases {
        source.node.run_tool(&format!(
            "topics --create --topic {topic} --config cleanup.policy={policy}"
        ));
        let mut batch = BatchBuilder::new(BatchSpec::default());
        batch.push(Timestamp(START_MS), Some("key".as_bytes()), Some("value".as_bytes()));
        assert_eq!(source.produce(topic, batch.build()), Ok(0));
    }
    source.create_topics(&["undated"]);
    assert_eq!(
        source.produce("undated", batches::keyless(Timestamp::NONE, b"value")),
        Ok(0)
    );
    destination.create_mirror(&source, "main --from 1h");
    destination.await_end_offset("undated", 1);
    destination.read("undated", 1).assert_contains("Offset:0\tvalue");
    for (topic, _, copied) in cases {
        destination.await_end_offset(topic, 1);
        let verification = destination.mirror(&format!("verify main --topics {topic}"), 0);
        assert_eq!(verification["comparedRecords"], copied, "{topic}");
    }
}

#[test]
fn a_follower_replicates_an_uncommitted_gap() {
    let source = Site::start_source("log.cleaner.delete.retention.ms=1000\nmin.insync.replicas=2\n");
    let destination = Site::start_destination("");
    let mut follower = ClusterNode::new(destination.dir.path(), klamm, 2, "broker");
    follower.configure(&format!(
        "controller.quorum.voters=1@{}\n",
        destination.node.controller()
    ));
    format_storage_for_cluster(DESTINATION_ID, &follower.config, &[]);
    follower.start();
    source.create_topics(&["orders"]);
    // With an open transaction, a follower checks every gap for a missed marker.
    open_transaction(&source, "orders");
    destination.create_mirror(&source, "main --replication-factor 2");
    destination.mirror("status main --wait --timeout 120", 0);
    wait_until(|| {
        destination
            .node
            .run_tool("configs --describe --topic orders")
            .contains("min.insync.replicas=2")
    });
    destination.mirror("pause main", 0);
    source.append("orders", 5..20);
    assert_eq!(source.delete_records("orders", 20), ErrorCode::NONE);
    destination.mirror("resume main", 0);
    let status = destination.mirror("status main --wait --timeout 60", 1);
    assert_eq!(status["mirrors"][0]["lagRecords"], 0, "{status}");
}

#[test]
fn status_waits_for_the_records_after_a_gap() {
    let source = Site::start_source("");
    let destination = Site::start_destination("");
    source.create_topics(&["orders"]);
    source.append("orders", 0..10);
    destination.create_mirror(&source, "main --throttle 500000");
    destination.await_end_offset("orders", 10);
    destination.mirror("pause main", 0);
    source.append("orders", 10..20);
    assert_eq!(source.delete_records("orders", 20), ErrorCode::NONE);
    for _ in 0..20 {
        source.produce("orders", batch_of(100_000)).unwrap();
    }
    destination.mirror("resume main", 0);
    let status = destination.mirror("status main --wait --timeout 120", 1);
    assert_finding(&status["mirrors"][0]["problems"], "gap", &["orders"]);
    assert_eq!(destination.end_offset("orders"), 40);
}

#[test]
fn transactions_keep_their_outcome_after_a_gap_and_a_chained_mirror_reports_the_gap() {
    let source = Site::start_source("");
    let destination = Site::start_destination("");
    let chained = Site::unformatted().start("7b3VnC1aQ0KzXy5pLm8dRg", "");
    source.create_topics(&["orders"]);
    source.call(4, &requests::find_coordinator(1, "aborted"));
    let producers = ["aborted", "committed"].map(|id| {
        let producer = eventually("the producer has an ID", || {
            Some(source.call(4, &requests::init_transactions(id, 900_000))).filter(|response| response.error_code == 0)
        });
        (id, producer.producer_id, producer.producer_epoch)
    });
    let write = |sequence: i32, first: i64| {
        for (number, (id, producer_id, epoch)) in (first..).zip(producers) {
            let spec = batches::transactional(producer_id, epoch, sequence);
            let mut request = requests::produce("orders", 0, batch(spec, number..number + 1), -1, TIMEOUT_MS);
            request.transactional_id = Some(id.to_owned());
            wait_until(|| source.call(12, &request).responses[0].partition_responses[0].error_code == 0);
        }
    };
    write(0, 0);
    for (site, upstream) in [(&destination, &source), (&chained, &destination)] {
        site.create_mirror(upstream, "main --topics orders");
        site.await_end_offset("orders", 2);
    }
    destination.mirror("pause main", 0);
    source.append("orders", 2..10);
    write(1, 10);
    for (id, producer_id, epoch) in producers {
        wait_until(|| {
            source
                .call(5, &requests::end_txn(id, producer_id, epoch, id == "committed"))
                .error_code
                == 0
        });
    }
    assert_eq!(source.delete_records("orders", 10), ErrorCode::NONE);
    destination.mirror("resume main", 0);
    for site in [&destination, &chained] {
        site.await_end_offset("orders", 14);
        site.read("orders", 1).assert_contains("Offset:11\t11");
        let status = site.mirror("status main --wait --timeout 120", 1);
        assert_finding(&status["mirrors"][0]["problems"], "gap", &["orders"]);
    }
}

#[test]
fn a_throttled_mirror_shows_its_lag_and_does_not_slow_another() {
    const RECORDS: i64 = 40;
    let port = reserve_port_pair();
    let source = Site::start_source("");
    let destination = Site::start_destination(&format!(
        "klamm.console.listeners=:{port}\nklamm.metrics.listeners=:{}\n",
        port + 1
    ));
    let metrics = || get(port + 1, "/metrics");
    metrics().assert_lacks("klamm_mirror_");
    source.create_topics(&["throttled", "unlimited"]);
    for _ in 0..RECORDS {
        source.produce("throttled", batch_of(100_000)).unwrap();
        source.produce("unlimited", batch_of(100_000)).unwrap();
    }
    // At this rate, half of the topic takes longer than any timeout of the test.
    destination.create_mirror(&source, "slow --topics throttled --throttle 2000");
    wait_until(|| destination.end_offset("throttled") > 0);
    destination.create_mirror(&source, "fast --topics unlimited");
    destination.mirror("status fast --wait --timeout 120", 0);
    assert_eq!(destination.end_offset("unlimited"), RECORDS);

    let status = eventually("the lag is known", || {
        let (code, status) = destination.try_mirror("status slow");
        (code == Some(0)).then_some(status)
    });
    assert!(
        status["mirrors"][0]["lagRecords"].as_i64() > Some(RECORDS / 2),
        "{status:#}"
    );
    assert!(status["mirrors"][0]["lagSeconds"].is_number(), "{status:#}");
    wait_until(|| gauge(&metrics(), "klamm_mirror_lag_records", "slow") > Some(RECORDS as f64 / 2.0));
    wait_until(|| gauge(&metrics(), "klamm_mirror_lag_seconds", "slow") > Some(0.0));
    wait_until(|| gauge(&metrics(), "klamm_mirror_lag_records", "fast") == Some(0.0));
    get(port, "/mirrors").assert_contains("throttled");
}

#[test]
fn a_development_node_copies_matching_topics_from_a_time_and_continues_after_a_restart() {
    let source = Site::start_source("");
    source.create_topics(&["orders", "excluded"]);
    source.append("orders", 0..10);
    source.append("orders", 10..20);
    let dev = Site::unformatted();
    let line = format!(
        "dev --log-to-stdout --listen {} --mirror {} --mirror-topics ord.* --mirror-from {} --data-dir",
        dev.node.broker(),
        source.node.broker(),
        START_MS + 10
    );
    let node = PipedNode::start(klamm().args(words(&line)).arg(&dev.node.data));
    dev.await_end_offset("orders", 20);
    dev.mirror("status dev --wait --timeout 120", 0);
    assert_eq!(
        dev.read("orders", 1),
        format!("CreateTime:{}\tOffset:10\t10\n", START_MS + 10)
    );
    assert_eq!(dev.end_offset("excluded"), -1);
    node.stop_cleanly();

    source.append("orders", 20..30);
    let _node = start_dev(&dev.node.data, dev.node.port);
    dev.await_end_offset("orders", 30);
    dev.assert_read_only("orders");
}

pub(super) fn batch_of(value_bytes: usize) -> Vec<u8> {
    batches::keyless(Timestamp(START_MS), &vec![b'x'; value_bytes])
}

fn get(port: u16, path: &str) -> String {
    let response = http_request(port, &format!("GET {path}"), "", "");
    assert_eq!(response.status, 200, "{path}");
    response.text()
}

fn gauge(metrics: &str, name: &str, mirror: &str) -> Option<f64> {
    let label = format!("mirror=\"{mirror}\"");
    let line = metrics
        .lines()
        .find(|line| line.starts_with(name) && line.contains(&label))?;
    line.rsplit_once(' ')?.1.parse().ok()
}
