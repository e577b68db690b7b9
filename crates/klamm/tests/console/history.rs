//! Tests the search of the retained metadata log.

use klamm_protocol::messages::alter_client_quotas_request::{AlterClientQuotasRequest, EntityData, EntryData, OpData};
use klamm_testkit::ConnectionOptions;

use super::console_node::{ConsoleNode, eventually, now};
use super::roles::{self, User};

/// Returns the descriptions of the changes on all pages of a search.
fn search(console: &ConsoleNode, query: &str) -> Vec<String> {
    let mut next = Some(format!("/changes/history?{query}"));
    let mut changes = Vec::new();
    while let Some(path) = next {
        let page = console.get(&path);
        assert!(
            page.status == 200 && page.rows().len() <= 100 && !page.text().contains("missing here"),
            "{}",
            page.text()
        );
        changes.extend(page.rows().into_iter().map(|row| format!("{}: {}", row[1], row[2])));
        next = page.next();
    }
    changes
}

/// Sets the quotas of 450 users in two batches, each of which is larger than a page.
fn set_quotas(console: &ConsoleNode) {
    let entries = (0..450).map(|index| EntryData {
        entity: vec![EntityData {
            entity_type: "user".to_owned(),
            entity_name: Some(format!("u{index:03}")),
            ..Default::default()
        }],
        ops: vec![OpData {
            key: "producer_byte_rate".to_owned(),
            value: 5.0,
            ..Default::default()
        }],
        ..Default::default()
    });
    let mut connection = ConnectionOptions::new("test")
        .connect(console.cluster.nodes[0].port)
        .unwrap();
    for entries in entries.collect::<Vec<_>>().chunks(250) {
        connection
            .call(
                1,
                &AlterClientQuotasRequest {
                    entries: entries.to_vec(),
                    ..Default::default()
                },
            )
            .unwrap();
    }
}

#[test]
fn every_change_is_found_once_across_snapshots_pages_and_a_restart() {
    let mut console =
        ConsoleNode::start("metadata.log.max.record.bytes.between.snapshots=1000\nmetadata.max.idle.interval.ms=50");
    console.post("/new-topic", "", "name=orders").check(303, &[]);
    let before_quotas = now();
    console.run("configs --alter --topic orders --add-config retention.ms=1000");
    set_quotas(&console);
    console.run("configs --alter --topic orders --add-config retention.ms=2000");
    console.run("topics --delete --topic orders");
    eventually("there are several snapshots", || {
        let files = std::fs::read_dir(console.cluster.nodes[0].data.join("__cluster_metadata-0"))
            .unwrap()
            .flatten();
        (files
            .filter(|file| file.file_name().to_string_lossy().ends_with(".checkpoint"))
            .count()
            > 3)
        .then_some(())
    });
    console.cluster.nodes[0].stop();
    console.cluster.nodes[0].start();

    let quotas: Vec<_> = (0..450)
        .rev()
        .map(|index| format!("quota user=u{index:03}: producer_byte_rate = 5."))
        .collect();
    assert_eq!(search(&console, "kind=quota"), quotas);
    let orders = [
        "topic orders: Deleted.",
        "topic orders: retention.ms = 2000 (was 1000).",
        "topic orders: retention.ms = 1000.",
        "topic orders: Created: 1 partition, replication factor 1.",
    ];
    assert_eq!(search(&console, "name=ORD"), orders);
    assert_eq!(search(&console, "q=retention.ms"), orders[1..3]);
    assert_eq!(
        search(&console, &format!("kind=topic&until={before_quotas}")),
        orders[3..]
    );
    let automatic = search(&console, "cause=controller");
    assert!(
        automatic.len() >= 4 && automatic.iter().all(|change| change.starts_with("broker 1")),
        "{automatic:?}"
    );
    console
        .get("/changes/history?until=soon")
        .check(400, &["is not a time"]);
    for query in ["before=1", "kind=x", "cause=x"] {
        console
            .get(&format!("/changes/history?{query}"))
            .check(400, &["nvalid"]);
    }
}

#[test]
fn a_search_reveals_no_hidden_topic() {
    let mut console = roles::start("klamm.console.acl.users=carol");
    assert_eq!(User::log_in(&console, "carol").get("/changes/history").status, 403);
    console.run(
        "acls --add --allow-principal User:carol --operation Describe --operation DescribeConfigs --cluster --topic t",
    );
    console.run("topics --create --topic hidden-too");
    // The restart changes the leaders of all topics in one batch.
    console.cluster.nodes[0].stop();
    console.start_again("t");
    let carol = User::log_in(&console, "carol");
    carol.get("/changes/history").check(
        200,
        &[
            "topic tCreated",
            "topic t1 partition changed leader",
            "Allow Describe for User:carol on Topic t",
        ],
    );
    carol
        .get("/changes/history?name=hidden")
        .check(200, &["No changes match"]);
}
