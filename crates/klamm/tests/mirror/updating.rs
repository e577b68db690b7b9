//! Tests `klamm mirror update`.

use klamm_testkit::wait_until;
use klamm_types::ErrorCode;
use serde_json::json;

use super::site::{Site, assert_finding};

#[test]
fn topics_are_added_and_excluded_and_the_address_changes() {
    let source = Site::start_source("");
    let destination = Site::start_destination("");
    source.create_topics(&["orders", "payments", "taken", "_schemas"]);
    destination.create_topics(&["taken"]);
    assert_finding(
        &destination.create_mirror(&source, "main --topics orders")["notes"],
        "missing-topic",
        &["_schemas"],
    );
    assert_finding(
        &destination.mirror("update main --topics .*", 1)["problems"],
        "topic-exists",
        &["--exclude-topics"],
    );
    assert_finding(
        &destination.mirror("update main --topics payments", 1)["problems"],
        "state",
        &["orders"],
    );
    assert_finding(
        &destination.mirror("update main --follow-log-start-topics (", 1)["problems"],
        "setting",
        &["'('"],
    );
    let line = "update main --topics .* --exclude-topics taken,_schemas";
    destination.mirror(&format!("{line} --dry-run"), 0);
    assert_eq!(destination.end_offset("payments"), -1);
    assert_eq!(destination.mirror(line, 0)["topics"], json!(["orders", "payments"]));

    let other_cluster = destination.mirror(&format!("update main --source {}", destination.node.broker()), 1);
    assert_finding(&other_cluster["problems"], "source", &["cluster ID"]);
    let address = format!("localhost:{}", source.node.port);
    destination.mirror(&format!("update main --source {address}"), 0);
    source.append("payments", 0..10);
    let status = destination.mirror("status main --wait --timeout 120", 0);
    assert_eq!(status["mirrors"][0]["settings"]["source"], address);
    assert_eq!(destination.end_offset("payments"), 10);
    destination.mirror("promote main", 0);
}

#[test]
fn a_gap_ends_with_the_log_start_or_an_acknowledgement() {
    let topics = ["app-repartition", "kept-repartition", "orders"];
    let (source, mut destination) = Site::start_mirrored(&topics);
    destination.mirror("update main --ignore-log-start-topics kept.*", 0);
    let purge_during_restart = |destination: &mut Site, start: i64| {
        destination.node.stop();
        for topic in topics {
            source.append(topic, start..start + 10);
            assert_eq!(source.delete_records(topic, start + 10), ErrorCode::NONE);
        }
        destination.node.start();
    };
    let check = |destination: &Site, codes: [i32; 3]| {
        for (topic, code) in topics.into_iter().zip(codes) {
            destination.mirror(&format!("status main --topics {topic} --wait --timeout 120"), code);
        }
    };
    purge_during_restart(&mut destination, 10);
    check(&destination, [0, 1, 1]);
    assert_eq!(topics.map(|topic| destination.start_offset(topic)), [20, 0, 0]);
    destination.mirror("update main --follow-log-start-topics orders", 0);
    wait_until(|| destination.start_offset("orders") == 20);
    check(&destination, [0, 1, 0]);
    assert_finding(
        &destination.mirror("update main --acknowledge-gaps", 0)["notes"],
        "gap",
        &["kept-repartition", "10 to 19"],
    );
    check(&destination, [0, 0, 0]);
    purge_during_restart(&mut destination, 20);
    check(&destination, [0, 1, 0]);
    destination.mirror("promote main", 2);
    assert_eq!(topics.map(|topic| destination.start_offset(topic)), [30, 0, 30]);
}
