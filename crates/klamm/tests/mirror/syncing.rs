//! Tests the sync of group offsets and ACLs around a cutover.

use klamm_builders::requests;
use klamm_protocol::messages::JoinGroupRequest;
use klamm_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use klamm_testkit::wait_until;
use klamm_types::ErrorCode;

use super::site::{Site, TIMEOUT_MS, assert_finding};

#[test]
fn a_delayed_commit_of_the_sync_cannot_rewind_a_group() {
    let source = Site::start_source("group.initial.rebalance.delay.ms=0\n");
    let destination = Site::start_destination("");
    source.create_topics(&["orders"]);
    source.append("orders", 0..10);
    source.commit("orders", 3);
    destination.create_mirror(&source, "main");
    wait_until(|| destination.mirrored_commit("orders") == Some(3));
    let defaults = destination.call(4, &requests::describe_configs(4, ""));
    let mut names = defaults.results[0].configs.iter().map(|config| config.name.clone());
    let entry = names.find(|name| name.ends_with(".orders")).unwrap();
    let mut commit = requests::commit_offset("billing", "orders", 0, 3);
    commit.unknown_tagged_fields.push((FENCE_TAG, entry.into()));
    let send = || ErrorCode(destination.call(8, &commit).topics[0].partitions[0].error_code);
    assert_eq!(send(), ErrorCode::NONE);

    source.commit("orders", 7);
    join_group(&source, "billing");
    for command in ["promote main --dry-run --timeout 120", "promote main"] {
        assert_finding(
            &destination.mirror(command, 2)["notes"],
            "offsets",
            &["billing", "still has members"],
        );
    }
    assert_eq!(send(), ErrorCode::POLICY_VIOLATION);
    assert_eq!(destination.mirrored_commit("orders"), Some(7));
}

#[test]
fn unused_patterns_and_moved_groups_are_noted_before_a_promotion() {
    let source = Site::start_source("");
    let destination = Site::start_destination("");
    source.create_topics(&["orders"]);
    source.append("orders", 0..10);
    source.commit("orders", 3);
    let created = destination.create_mirror(&source, "main --groups billing,typo");
    assert_finding(&created["notes"], "setting", &["'typo' selects no group"]);
    assert!(!created["notes"].to_string().contains("billing"), "{created}");

    wait_until(|| destination.mirrored_commit("orders") == Some(3));
    destination.commit("orders", 7);
    let preview = destination.mirror("promote main --dry-run --timeout 120", 0);
    assert_finding(&preview["notes"], "offsets", &["billing", "used in this cluster"]);
}

#[test]
fn acls_are_copied_in_only_one_direction_at_a_time() {
    let properties =
        "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer\nsuper.users=User:ANONYMOUS\n";
    let east = Site::start_source(properties);
    let west = Site::start_destination(properties);
    east.create_topics(&["orders"]);
    west.create_topics(&["payments"]);
    east.node
        .run_tool("acls --add --allow-principal User:alice --operation Read --group billing");
    west.create_mirror(&east, "main --topics orders --acls");
    wait_until(|| west.node.run_tool("acls --list").contains("User:alice"));

    let opposite = format!("create back --topics payments --source {}", west.node.broker());
    let rejected = east.mirror(&format!("{opposite} --acls"), 1);
    assert_finding(&rejected["problems"], "setting", &["mirror main", "omit --acls"]);
    east.mirror(&format!("{opposite} --dry-run"), 0);
    west.mirror("failover main", 0);
    east.mirror(&format!("{opposite} --acls"), 0);
}

fn join_group(site: &Site, group: &str) {
    let request = JoinGroupRequest {
        group_id: group.to_owned(),
        session_timeout_ms: TIMEOUT_MS,
        rebalance_timeout_ms: TIMEOUT_MS,
        protocol_type: "test".to_owned(),
        protocols: vec![JoinGroupRequestProtocol {
            name: "range".to_owned(),
            ..Default::default()
        }],
        ..Default::default()
    };
    assert_eq!(site.call(3, &request).error_code, 0);
}

const FENCE_TAG: u32 = 0x4b5b;
