//! Tests cutovers after a mirror's state was deleted or became unreadable.

use klamm_builders::requests;
use klamm_testkit::wait_until;
use klamm_types::ErrorCode;

use super::site::{Site, assert_finding};

#[test]
fn offsets_and_acls_follow_the_source_after_the_history_is_deleted() {
    let properties =
        "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer\nsuper.users=User:ANONYMOUS\n";
    let source = Site::start_source(properties);
    let destination = Site::start_destination(properties);
    source.create_topics(&["orders", "other"]);
    let grant = "--allow-principal User:alice --operation Read --topic orders";
    source.node.run_tool(&format!("acls --add {grant}"));
    destination.create_mirror(&source, "main --acls");
    let is_granted = || destination.node.run_tool("acls --list").contains("User:alice");
    wait_until(is_granted);
    // The second commit shows that the round of the first one has finished.
    for topic in ["orders", "other"] {
        source.append(topic, 0..10);
        source.commit(topic, 3);
        wait_until(|| destination.mirrored_commit(topic) == Some(3));
    }
    destination.node.run_tool("topics --delete --topic __klamm_mirror");
    source.commit("orders", 7);
    source.node.run_tool(&format!("acls --force --remove {grant}"));
    wait_until(|| destination.mirrored_commit("orders") == Some(7) && !is_granted());
}

#[test]
fn a_revocation_is_copied_after_the_history_and_its_backup_are_lost() {
    let properties =
        "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer\nsuper.users=User:ANONYMOUS\n";
    let source = Site::start_source(properties);
    let mut destination = Site::start_destination(properties);
    source.create_topics(&["orders"]);
    let grant = |user| format!("--allow-principal User:{user} --operation Read --topic orders");
    let is_granted = |site: &Site, user| site.node.run_tool("acls --list").contains(user);
    source.node.run_tool(&format!("acls --add {}", grant("alice")));
    // The clients of a local topic may depend on a grant that both clusters have.
    let shared = "--allow-principal User:shared --operation Read --topic o --resource-pattern-type prefixed";
    destination.create_topics(&["own"]);
    for site in [&source, &destination] {
        site.node.run_tool(&format!("acls --add {shared}"));
    }
    destination.node.run_tool(&format!("acls --add {}", grant("local")));
    destination.create_mirror(&source, "main --acls");
    wait_until(|| is_granted(&destination, "alice"));
    // The long interval keeps the broker from restoring the history from its memory.
    let interval = "configs --alter --broker-defaults --add-config klamm.mirror.sync.interval.ms";
    destination.node.run_tool(&format!("{interval}=3600000"));
    destination.mirror("pause main", 0);
    destination.node.run_tool("topics --delete --topic __klamm_mirror");
    destination.node.kill();
    destination.node.start();
    destination.node.run_tool(&format!("{interval}=200"));
    destination.mirror("resume main", 0);

    // Each copied grant shows that the sync has run another round.
    source.node.run_tool(&format!("acls --add {}", grant("bob")));
    wait_until(|| is_granted(&destination, "bob"));
    source
        .node
        .run_tool(&format!("acls --force --remove {}", grant("alice")));
    source.node.run_tool(&format!("acls --force --remove {shared}"));
    source.node.run_tool(&format!("acls --add {}", grant("carol")));
    wait_until(|| is_granted(&destination, "carol"));
    assert_eq!(
        ["alice", "local", "shared"].map(|user| is_granted(&destination, user)),
        [false, true, true]
    );
}

#[test]
fn a_promotion_rejects_group_offsets_whose_writer_is_unknown() {
    let (source, destination) = Site::start_mirrored(&["orders"]);
    // A synced offset looks like this one after the history and its backup are lost.
    let commit = requests::commit_offset("billing", "orders", 0, 3);
    destination.call(4, &requests::find_coordinator(0, "billing"));
    wait_until(|| destination.call(8, &commit).topics[0].partitions[0].error_code == 0);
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
    let notes = destination.try_mirror("status main").1["mirrors"][0]["notes"].to_string();
    assert!(notes.contains("was lost") && !notes.contains("tombstones"), "{notes}");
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
