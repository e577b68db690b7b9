//! Tests migrations in several promotions, and the cancellation of one.

use std::process::Stdio;

use klamm_builders::requests;
use klamm_records::BatchSpec;
use klamm_testkit::{Process, eventually, wait_until};
use serde_json::json;

use super::cutover::open_transaction;
use super::site::{Site, TIMEOUT_MS, assert_finding, batch};

#[test]
fn a_group_with_members_is_synced_in_the_topics_that_they_do_not_read() {
    for protocol in ["classic", "consumer"] {
        let (source, destination) = Site::start_mirrored(&["first", "second", "early"]);
        for topic in ["first", "second", "early"] {
            source.commit(topic, 3);
        }
        destination.mirror("promote main --topics first", 0);
        let line = format!(
            "console-consumer --include first|early --group billing --command-property group.protocol={protocol} --command-property auto.commit.interval.ms=50"
        );
        let _consumer = Process::spawn(destination.node.tool(&line).stdout(Stdio::null())).unwrap();
        let offset = |topic: &str| {
            destination.call(8, &requests::fetch_offset("billing", topic, 0)).groups[0].topics[0].partitions[0]
                .committed_offset
        };
        wait_until(|| offset("first") == 10 && offset("early") == 10);
        let unfenced = destination.call(8, &requests::commit_offset("billing", "second", 0, 1));
        assert_ne!(unfenced.topics[0].partitions[0].error_code, 0);
        for topic in ["first", "second", "early"] {
            source.commit(topic, 7);
        }
        destination.mirror("promote main --topics second", 0);
        assert_finding(
            &destination.mirror("promote main --topics early", 2)["notes"],
            "offsets",
            &["offset 10", "at 7"],
        );
        assert_eq!(["first", "second", "early"].map(offset), [10, 7, 10]);
    }
}

#[test]
fn a_member_protects_its_topic_before_its_first_commit() {
    let (source, destination) = Site::start_mirrored(&["read", "unread"]);
    source.commit("read", 3);
    wait_until(|| destination.mirrored_commit("read") == Some(3));
    assert_eq!(
        destination
            .call(1, &requests::join_consumer_group("billing", "member", "read"))
            .error_code,
        0
    );
    source.commit("read", 7);
    source.commit("unread", 7);
    assert_finding(
        &destination.mirror("promote main", 2)["notes"],
        "offsets",
        &["members in this cluster"],
    );
    assert_eq!(
        ["read", "unread"].map(|topic| destination.mirrored_commit(topic)),
        [Some(3), Some(7)]
    );
}

#[test]
fn a_share_group_moves_in_waves() {
    let (source, destination) = Site::start_mirrored(&["first", "second"]);
    source.call(4, &requests::find_coordinator(0, "queue"));
    let set = |topic, offset| {
        wait_until(|| {
            source
                .call(0, &requests::alter_share_offset("queue", topic, 0, offset))
                .error_code
                == 0
        })
    };
    let offset = |name: &str| {
        let response = destination.call(0, &requests::describe_share_offsets("queue"));
        response.groups[0]
            .topics
            .iter()
            .find(|topic| topic.topic_name == name)
            .map(|topic| topic.partitions[0].start_offset)
    };
    set("first", 3);
    source
        .node
        .run_tool("console-share-consumer --topic first --group queue --max-messages 7");
    destination.mirror("promote main --topics first", 0);
    let _consumer = Process::spawn(
        destination
            .node
            .tool("console-share-consumer --topic first --group queue")
            .stdout(Stdio::null()),
    )
    .unwrap();
    wait_until(|| {
        destination
            .node
            .run_tool("share-groups --describe --group queue --state")
            .contains("Stable")
    });
    set("second", 7);
    destination.mirror("promote main", 0);
    assert_eq!(["first", "second"].map(offset), [Some(10), Some(7)]);
}

#[test]
fn a_pending_offset_commit_blocks_only_its_own_topic() {
    let (source, destination) = Site::start_mirrored(&["orders", "pending"]);
    source.commit("orders", 3);
    source.commit("pending", 3);
    start_offset_commit(&source);
    destination.mirror("promote main --topics orders", 0);
    assert_eq!(destination.mirrored_commit("orders"), Some(3));
    assert_finding(
        &destination.mirror("promote main", 1)["problems"],
        "source",
        &["billing"],
    );
}

#[test]
fn the_first_pending_offset_commit_of_a_group_prevents_a_promotion() {
    let (source, destination) = Site::start_mirrored(&["pending"]);
    source.call(4, &requests::find_coordinator(0, "billing"));
    start_offset_commit(&source);
    assert_finding(
        &destination.mirror("promote main", 1)["problems"],
        "source",
        &["billing"],
    );
}

#[test]
fn a_pending_commit_in_a_new_topic_of_a_group_without_members_prevents_a_promotion() {
    let (source, destination) = Site::start_mirrored(&["orders", "pending"]);
    source.commit("orders", 3);
    start_offset_commit(&source);
    assert_finding(
        &destination.mirror("promote main", 1)["problems"],
        "source",
        &["billing"],
    );
}

#[test]
fn a_consumer_without_membership_is_detected_by_its_commits() {
    let (source, destination) = Site::start_mirrored(&["orders"]);
    source.commit("orders", 10);
    let line = "promote main --dry-run --timeout 120";
    assert_finding(
        &destination.mirror(line, 0)["notes"],
        "offsets",
        &["billing", "without membership"],
    );
    let output = std::thread::scope(|scope| {
        let promotion = scope.spawn(|| destination.mirror(line, 2));
        for offset in (11..).take_while(|_| !promotion.is_finished()) {
            source.commit("orders", offset);
        }
        promotion.join().unwrap()
    });
    assert_finding(&output["notes"], "offsets", &["billing still commits"]);
}

/// Commits an offset of the topic `pending` in a transaction that stays open.
fn start_offset_commit(source: &Site) {
    source.call(4, &requests::find_coordinator(1, "app"));
    let producer = eventually("the producer has an ID", || {
        Some(source.call(4, &requests::init_transactions("app", 900_000))).filter(|response| response.error_code == 0)
    });
    let commit = requests::commit_txn_offset(
        "app",
        producer.producer_id,
        producer.producer_epoch,
        "billing",
        "pending",
        5,
    );
    wait_until(|| source.call(5, &commit).topics[0].partitions[0].error_code == 0);
}

#[test]
fn an_unfinished_promotion_is_cancelled_without_changing_the_copy() {
    let (source, destination) = Site::start_mirrored(&["orders"]);
    open_transaction(&source, "orders");
    destination.await_end_offset("orders", 15);
    for (end, line, code) in [(15, "promote main --cancel", 0), (16, "promote main --timeout 1", 1)] {
        // This entry is the state after an interrupted promotion.
        let defaults = destination.call(4, &requests::describe_configs(4, ""));
        let entry = defaults.results[0]
            .configs
            .iter()
            .find(|config| config.name.ends_with(".orders"))
            .unwrap();
        let (prefix, rest) = entry.name.split_once(".mirroring.").unwrap();
        let (revision, suffix) = rest.split_once('.').unwrap();
        let key = format!("{prefix}.promoting.{}.{suffix}", revision.parse::<u32>().unwrap() + 1);
        destination
            .node
            .run_tool(&format!("configs --alter --broker-defaults --add-config {key}=true"));
        wait_until(|| destination.try_mirror("status main").1["mirrors"][0]["problems"][0]["kind"] == "state");
        source.append("orders", end..end + 1);
        destination.mirror(line, code);
        destination.await_end_offset("orders", end + 1);
        destination.mirror("verify main", 0);
        destination.assert_read_only("orders");
    }
    destination.mirror("failover main", 0);
    assert_eq!(destination.mirror("promote main --cancel", 1)["topics"], json!([]));
}

#[test]
fn a_member_at_the_source_is_reported_before_its_first_commit_in_the_wave() {
    let (source, destination) = Site::start_mirrored(&["orders", "other"]);
    source.commit("other", 3);
    let line = "console-consumer --topic orders --group billing --command-property enable.auto.commit=false";
    let _consumer = Process::spawn(source.node.tool(line).stdout(Stdio::null())).unwrap();
    let describe = "consumer-groups --describe --group billing --state";
    wait_until(|| source.node.run_tool(describe).contains("Stable"));
    let promoted = destination.mirror("promote main --topics orders", 2);
    assert_finding(&promoted["notes"], "offsets", &["still has members"]);
}

#[test]
fn offsets_that_cannot_be_synced_in_a_later_wave_are_noted() {
    let (source, destination) = Site::start_mirrored(&["output", "paused", "lagging"]);
    destination.mirror("pause main --topics paused", 0);
    source.commit("paused", 7);
    source.commit("lagging", 15);
    let promoted = destination.mirror("promote main --topics output", 0);
    assert_finding(&promoted["notes"], "offsets", &["paused", "not synced"]);
    assert_finding(&promoted["notes"], "offsets", &["lagging", "repeats records"]);
}

#[test]
fn late_writes_fail_only_their_own_wave_and_its_dry_run() {
    let (source, destination) = Site::start_mirrored(&["first", "second", "last"]);
    destination.mirror("promote main --topics first", 0);
    source.append("first", 10..11);
    for command in ["promote main --dry-run --timeout 120", "promote main"] {
        let repeated = destination.mirror(&format!("{command} --topics first"), 1);
        assert_finding(&repeated["problems"], "source-written", &["offset 10"]);
        destination.mirror(&format!("{command} --topics second"), 0);
        let rest = destination.mirror(command, 2);
        assert_eq!(rest["problems"], json!([]));
        assert_finding(&rest["notes"], "source-written", &["first"]);
    }
    destination.append("last", 10..11);
}

#[test]
fn late_writes_to_an_added_partition_are_reported() {
    let (source, destination) = Site::start_mirrored(&["orders"]);
    destination.mirror("promote main", 0);
    source.node.run_tool("topics --alter --topic orders --partitions 2");
    wait_until(|| source.call(6, &requests::list_offsets("orders", 1, -1)).topics[0].partitions[0].offset == 0);
    destination.mirror("promote main", 0);
    let request = requests::produce("orders", 1, batch(BatchSpec::default(), 0..3), -1, TIMEOUT_MS);
    wait_until(|| source.call(9, &request).responses[0].partition_responses[0].error_code == 0);
    let repeated = destination.mirror("promote main", 1);
    assert_finding(&repeated["problems"], "source-written", &["added", "ends at 3"]);
}

#[test]
fn a_repeated_promotion_notes_the_age_of_its_results() {
    let (source, destination) = Site::start_mirrored(&["orders"]);
    assert!(!destination.mirror("promote main", 0).to_string().contains("date from"));
    source.commit("orders", 7);
    let repeated = destination.mirror("promote main", 0);
    assert_finding(&repeated["notes"], "state", &["date from", "group offsets"]);
}

#[test]
fn a_misspelled_topic_is_reported() {
    let source = Site::start_source("");
    let destination = Site::start_destination("");
    source.create_topics(&["orders", "log-1", "other"]);
    let created = destination.create_mirror(&source, "main --topics orders,log-.,other,paymnets");
    assert_finding(&created["notes"], "missing-topic", &["paymnets"]);
    let rejected = destination.mirror("promote main --topics orders,lgo-1", 1);
    assert_finding(&rejected["problems"], "setting", &["lgo-1"]);
    assert_eq!(rejected["topics"], json!([]));
    destination.mirror("promote main --topics orders,log-.,(a|b|c)-optional", 0);
    let failover = destination.mirror("failover main --topics other,lgo-1", 0);
    assert_finding(&failover["notes"], "setting", &["lgo-1"]);
}
