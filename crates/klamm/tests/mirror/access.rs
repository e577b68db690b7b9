//! Tests that producers can write after a promotion, although the source has revoked their access.

use klamm_builders::batches;
use klamm_records::BatchSpec;
use klamm_testkit::wait_until;
use klamm_types::{ErrorCode, Timestamp};

use super::site::{Site, assert_finding, batch};
use crate::assertions::AssertText;

#[test]
fn a_promotion_undoes_the_fence_of_the_source() {
    let properties = "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer\nallow.everyone.if.no.acl.found=true\n";
    let source = Site::start_source(properties);
    let destination = Site::start_destination(properties);
    let topics = ["t-removed", "t-denied", "t-banned", "t-last"];
    source.create_topics(&topics);
    let acls = |line: &str| source.node.run_tool(&format!("acls --force {line}"));
    let prefix = "--topic t- --resource-pattern-type prefixed";
    acls(&format!(
        "--add --allow-principal User:* --operation Read --operation AlterConfigs {prefix}"
    ));
    for topic in topics {
        acls(&format!(
            "--add --allow-principal User:ANONYMOUS --producer --topic {topic}"
        ));
    }
    destination.create_mirror(&source, "main");
    assert_finding(
        &destination.mirror("promote main --dry-run --timeout 120", 2)["notes"],
        "permission",
        &["update --acls"],
    );
    destination.mirror("update main --acls", 0);
    wait_until(|| destination.node.run_tool("acls --list").contains("t-removed"));

    acls("--remove --allow-principal User:ANONYMOUS --producer --topic t-removed --topic t-banned");
    acls("--add --deny-principal User:* --operation Write --topic t-denied");
    let is_denied = |topic| {
        destination.produce(topic, batch(BatchSpec::default(), 0..1)) == Err(ErrorCode::TOPIC_AUTHORIZATION_FAILED)
    };
    wait_until(|| is_denied("t-removed") && is_denied("t-denied"));
    let undecided = destination.mirror("promote main", 1);
    for (topic, option) in [("t-banned", "'User:ANONYMOUS'"), ("t-denied", "'User:*'")] {
        assert_finding(
            &undecided["problems"],
            "permission",
            &[topic, "--undo-revocations", option],
        );
    }
    let undo = "--undo-revocations User:ANONYMOUS --undo-revocations User:*";
    assert_finding(
        &destination.mirror(&format!("promote main {undo} --dry-run --timeout 120"), 0)["notes"],
        "permission",
        &["restores", "t-banned"],
    );
    assert!(is_denied("t-removed") && is_denied("t-denied"));
    destination.mirror(&format!("promote main --topics t-removed,t-denied {undo}"), 0);
    destination.mirror("promote main --topics t-banned --keep-revocations", 0);

    // The fence of the last wave also covers the topics that have moved.
    acls(&format!("--add --deny-principal User:* --operation Write {prefix}"));
    destination.mirror("promote main", 1);
    destination.mirror("promote main --undo-revocations User:*", 0);
    for topic in ["t-removed", "t-denied", "t-last"] {
        destination.append(topic, 0..1);
    }
    assert!(is_denied("t-banned"));
}

#[test]
fn only_the_named_revocations_are_undone_whatever_the_timestamps() {
    let source = Site::start_source(SECURED);
    let destination = Site::start_destination(SECURED);
    source.create_topics(&["orders"]);
    let grants = "--allow-principal User:mallory --allow-principal User:app --operation Write --topic orders";
    source.node.run_tool(&format!("acls --add {grants}"));
    destination.create_mirror(&source, "main --acls");
    wait_until(|| destination.node.run_tool("acls --list").contains("mallory"));
    let in_2100 = Timestamp(4_102_444_800_000);
    assert_eq!(source.produce("orders", batches::keyless(in_2100, b"later")), Ok(0));
    source.node.run_tool(&format!("acls --force --remove {grants}"));
    let line = "promote main --undo-revocations User:app";
    assert_finding(&destination.mirror(line, 1)["problems"], "permission", &["mallory"]);
    let misspelled = destination.mirror(
        "promote main --undo-revocations User:ap --keep-revocations --dry-run --timeout 120",
        2,
    );
    assert_finding(
        &misspelled["notes"],
        "permission",
        &["no revocation of User:ap is known"],
    );
    let promoted = destination.mirror(&format!("{line} --keep-revocations"), 0);
    assert_finding(&promoted["notes"], "permission", &["mallory", "stays in effect"]);
    let acls = destination.node.run_tool("acls --list");
    acls.assert_contains("User:app");
    acls.assert_lacks("mallory");
}

#[test]
fn an_undone_denial_does_not_return_with_a_later_wave() {
    let source = Site::start_source(SECURED);
    let destination = Site::start_destination(SECURED);
    source.create_topics(&["t-first", "t-last"]);
    let acls = |site: &Site, line: &str| site.node.run_tool(&format!("acls --add {line}"));
    let everything = "--operation Write --topic t- --resource-pattern-type prefixed";
    acls(&source, &format!("--allow-principal User:app {everything}"));
    acls(&source, "--deny-principal User:* --operation Write --topic t-last");
    destination.create_mirror(&source, "main --acls");
    wait_until(|| destination.node.run_tool("acls --list").contains("User:app"));
    acls(&source, &format!("--deny-principal User:* {everything}"));
    destination.mirror("promote main --topics t-first --undo-revocations User:*", 0);
    acls(&source, "--allow-principal User:reader --operation Read --topic t-last");
    wait_until(|| destination.node.run_tool("acls --list").contains("User:reader"));
    // Only the denial that the source has always had remains, even after its principal is named.
    let last = destination.mirror("promote main --undo-revocations User:* --keep-revocations", 0);
    assert_finding(&last["notes"], "permission", &["t-last", "stays in effect"]);
    assert_eq!(destination.node.run_tool("acls --list").matches("DENY").count(), 1);
}

#[test]
fn a_fence_that_precedes_the_first_sync_of_acls_is_reported() {
    let source = Site::start_source(SECURED);
    let destination = Site::start_destination(SECURED);
    source.create_topics(&["removed", "denied"]);
    for acl in [
        "--allow-principal User:reader --operation Read --topic removed",
        "--allow-principal User:app --deny-principal User:* --operation Write --topic denied",
    ] {
        source.node.run_tool(&format!("acls --add {acl}"));
    }
    destination.create_mirror(&source, "main --acls");
    wait_until(|| destination.node.run_tool("acls --list").contains("User:app"));
    let preview = destination.mirror("promote main --dry-run --timeout 120", 2);
    for topic in ["removed", "denied"] {
        assert_finding(
            &preview["notes"],
            "permission",
            &[topic, "no ACL lets a producer write"],
        );
    }
    destination
        .node
        .run_tool("acls --add --allow-principal User:app --producer --topic removed");
    destination.mirror("promote main --topics removed", 0);
    let kept = destination.mirror("promote main --topics denied --keep-revocations", 0);
    assert_finding(&kept["notes"], "permission", &["denied", "no ACL lets"]);
}

#[test]
fn the_denial_of_a_grant_that_both_clusters_had_is_undone() {
    let source = Site::start_source(SECURED);
    let destination = Site::start_destination(SECURED);
    source.create_topics(&["orders"]);
    let add = |site: &Site, acl: &str| site.node.run_tool(&format!("acls --add {acl} --topic orders"));
    for site in [&source, &destination] {
        add(site, "--allow-principal User:app --operation Write");
    }
    add(&source, "--allow-principal User:reader --operation Read");
    destination.create_mirror(&source, "main --acls");
    wait_until(|| destination.node.run_tool("acls --list").contains("User:reader"));
    add(&source, "--deny-principal User:* --operation Write");
    destination.mirror("promote main --undo-revocations User:* --timeout 120", 0);
    destination.node.run_tool("acls --list").assert_lacks("DENY");
}

#[test]
fn the_schema_topic_needs_no_writer() {
    let source = Site::start_source(SECURED);
    let destination = Site::start_destination(SECURED);
    source.create_topics(&["_schemas"]);
    source
        .node
        .run_tool("acls --add --allow-principal User:mirror --operation Read --topic _schemas");
    destination.create_mirror(&source, "main --acls");
    wait_until(|| destination.node.run_tool("acls --list").contains("User:mirror"));
    destination.mirror("promote main", 0);
}

#[test]
fn a_failover_names_a_copied_fence() {
    let source = Site::start_source(SECURED);
    let destination = Site::start_destination(SECURED);
    source.create_topics(&["orders"]);
    source
        .node
        .run_tool("acls --add --deny-principal User:app --operation Write --topic orders");
    destination.create_mirror(&source, "main --acls");
    wait_until(|| destination.node.run_tool("acls --list").contains("User:app"));
    for line in ["failover main --dry-run", "failover main"] {
        let (_, output) = destination.try_mirror(line);
        assert_finding(&output["notes"], "permission", &["User:app", "stays in effect"]);
        assert_finding(&output["notes"], "permission", &["orders", "no ACL lets"]);
    }
}

const SECURED: &str = "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer\n\
                       super.users=User:ANONYMOUS\nlog.message.timestamp.after.max.ms=9223372036854775807\n";
