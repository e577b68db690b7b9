//! Tests cutovers after a mirror's state was deleted or became unreadable.

use klamm_testkit::wait_until;
use klamm_types::ErrorCode;

use super::site::{Site, assert_finding};

#[test]
fn a_promotion_rejects_group_offsets_that_are_no_longer_synced() {
    let source = Site::start_source("");
    let destination = Site::start_destination("");
    source.create_topics(&["orders"]);
    source.append("orders", 0..10);
    source.commit("orders", 3);
    destination.create_mirror(&source, "main");
    wait_until(|| destination.mirrored_commit("orders") == Some(3));
    destination.node.run_tool("topics --delete --topic __klamm_mirror");
    wait_until(|| {
        destination
            .try_mirror("status main")
            .1
            .to_string()
            .contains("is not synced")
    });
    source.commit("orders", 7);
    assert_finding(
        &destination.mirror("promote main", 1)["problems"],
        "offsets",
        &["--delete-offsets --group billing --topic orders"],
    );

    destination
        .node
        .run_tool("consumer-groups --delete-offsets --group billing --topic orders");
    destination.mirror("promote main", 0);
    assert_eq!(destination.mirrored_commit("orders"), Some(7));
}

#[test]
fn a_reversed_mirror_still_reports_a_gap_after_losing_its_history() {
    let mut east = Site::start_source("");
    let west = Site::start_destination("");
    east.create_topics(&["orders"]);
    east.append("orders", 0..10);
    west.create_mirror(&east, "main");
    west.mirror("promote main", 0);
    west.append("orders", 10..20);
    west.append("orders", 20..30);
    assert_eq!(west.delete_records("orders", 20), ErrorCode::NONE);
    east.create_mirror(&west, "back --reverse");
    east.await_end_offset("orders", 30);

    east.node.run_tool("topics --delete --topic __klamm_mirror");
    east.node.stop();
    east.node.start();
    east.await_end_offset("orders", 30);
    assert_finding(
        &east.mirror("status back --wait --timeout 120", 1)["mirrors"][0]["problems"],
        "gap",
        &["orders"],
    );
    east.mirror("promote back --follow-log-start", 0);
    assert_eq!(east.start_offset("orders"), 20);
}

#[test]
fn a_verification_fails_before_a_gap_is_recorded_and_after_its_record_is_lost() {
    check_verification_of_gap(10, 30);
}

#[test]
fn a_verification_fails_after_the_record_of_a_gap_at_the_log_end_is_lost() {
    check_verification_of_gap(10, 20);
    check_verification_of_gap(0, 20);
}

/// Loses offsets `copied` to 19 of a source that ends at `end`, and then the history of the copy.
fn check_verification_of_gap(copied: i64, end: i64) {
    let source = Site::start_source("");
    let mut destination = Site::start_destination("");
    source.create_topics(&["orders"]);
    if copied > 0 {
        source.append("orders", 0..copied);
    }
    destination.create_mirror(&source, "main");
    destination.mirror("status main --wait --timeout 120", 0);
    destination.mirror("pause main", 0);
    for start in (copied..end).step_by(10) {
        source.append("orders", start..start + 10);
    }
    assert_eq!(source.delete_records("orders", 20), ErrorCode::NONE);
    let gap = format!("offsets {copied} to 19");
    assert_finding(&destination.mirror("verify main", 1)["problems"], "gap", &[&gap]);
    destination.mirror("resume main", 0);
    destination.await_end_offset("orders", end);

    // After its restart, a paused leader has nothing to store, so the deleted history stays lost.
    destination.mirror("pause main", 0);
    destination.node.stop();
    destination.node.start();
    wait_until(|| destination.try_mirror("status main").1.to_string().contains(&gap));
    destination.node.run_tool("topics --delete --topic __klamm_mirror");
    destination.node.stop();
    destination.node.start();
    wait_until(|| {
        destination
            .try_mirror("status main")
            .1
            .to_string()
            .contains("no history")
    });
    assert_finding(
        &destination.mirror("verify main", 2)["problems"],
        "unknown",
        &["no history", "offset 20"],
    );

    destination.mirror("resume main", 0);
    source.append("orders", end..end + 10);
    destination.await_end_offset("orders", end + 10);
    if copied == 0 {
        // Both logs now start after the gap.
        destination.mirror("verify main", 0);
        return;
    }
    assert_finding(
        &destination.mirror("verify main", 2)["problems"],
        "unknown",
        &["unproven", "offset 20"],
    );
}

#[test]
fn unreadable_state_does_not_block_the_failover_of_other_topics() {
    let source = Site::start_source("");
    let destination = Site::start_destination("");
    source.create_topics(&["orders"]);
    destination.create_mirror(&source, "main");
    let key = "klamm.mirror.state.future.1";
    destination.node.run_tool(&format!(
        "configs --alter --entity-type brokers --entity-default --add-config {key}=true"
    ));
    assert_finding(&destination.mirror("failover main", 1)["problems"], "state", &[key]);
    destination.append("orders", 0..1);
}
