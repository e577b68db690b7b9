//! Tests emptying a topic, deleting a group, the pages of a broker and of a streams group, and the cause of a rejected record.

use klamm_testkit::{join_streams_group, push_gauges};

use super::console_node::{ConsoleNode, eventually, now, record};

#[test]
fn a_topic_is_emptied_only_after_confirmation() {
    let console = ConsoleNode::start("");
    console.run("topics --create --topic t --partitions 2");
    console.produce((0..5).map(|n| record("t", n % 2, now(), "k", "v")));
    let id = console.get("/topics/t/empty").hidden_field("id");
    for form in [format!("name=u&id={id}"), "name=t&id=another".to_owned()] {
        console
            .post("/topics/t/empty", "", &form)
            .check(400, &["Nothing was deleted."]);
    }
    assert_eq!(console.get("/topics/t/messages").rows().len(), 5);
    let emptied = console.post("/topics/t/empty", "", &format!("name=t&id={id}"));
    assert_eq!(emptied.header("location"), "/topics/t?done=emptied");
    assert_eq!(console.run("get-offsets --topic t --time earliest"), "t:0:3\nt:1:2\n");

    console.run("topics --create --topic state --config cleanup.policy=compact");
    console
        .get("/topics/state/empty")
        .check(200, &["cannot be emptied, because its cleanup.policy is compact"]);
    console
        .post("/topics/__consumer_offsets/empty", "", "name=__consumer_offsets")
        .check(400, &["internal topic"]);
}

#[test]
fn a_rejected_record_names_the_limit() {
    let console = ConsoleNode::start("");
    console.run("topics --create --topic t --config max.message.bytes=1000");
    let rejected = console.post("/topics/t/produce", "", &format!("value={}", "v".repeat(2000)));
    rejected.check(
        400,
        &["The record is too large: it takes 2,070 bytes, and the topic's max.message.bytes is 1,000."],
    );
}

#[test]
fn groups_are_shown_in_full_and_deleted_only_when_empty() {
    let console =
        ConsoleNode::start("group.streams.initial.rebalance.delay.ms=0\ngroup.streams.assignment.interval.ms=0");
    console.run("topics --create --topic t --partitions 2");
    join_streams_group(console.cluster.nodes[0].port, "app", "t").unwrap();
    console.get("/group?id=app").check(
        200,
        &[
            "streams group",
            "group epoch",
            "stream-thread-1process-1app-1:7070zone=east0_0, 0_1, 1_0, 1_1nonenone",
            "0tnoneapp-repartitionnone",
            "1noneapp-repartition (2 partitions)noneapp-changelog (2 partitions)",
        ],
    );
    console
        .post("/group/delete?id=app", "", "")
        .check(400, &["NON_EMPTY_GROUP"]);

    console.run("share-groups --group queue --topic t --reset-offsets --to-earliest --execute");
    console
        .run("configs --entity-type groups --entity-name queue --alter --add-config share.auto.offset.reset=earliest");
    console
        .get("/group?id=queue")
        .check(200, &["share group", "Start offset"]);
    eventually("the group's configuration is shown", || {
        let rows = console.get("/group/configs?id=queue&q=share.auto").rows();
        (rows[0][..3] == ["share.auto.offset.reset", "earliest", "group override"]).then_some(())
    });
    console.run("consumer-groups --group a/../b --topic t --reset-offsets --to-earliest --execute");
    for id in ["queue", "a%2F..%2Fb"] {
        let path = format!("/group/delete?id={id}");
        console.get(&path).check(200, &["It has offsets in t."]);
        assert_eq!(
            console.post(&path, "", "").header("location"),
            "/groups?done=group-deleted"
        );
        console.post(&path, "", "").check(404, &["does not exist"]);
    }
}

#[test]
fn a_brokers_pages_show_its_partitions_disks_clients_and_configuration() {
    let console = ConsoleNode::start("");
    console.run("topics --create --topic wide --partitions 101");
    console.run("topics --create --topic t");
    console.produce([record("t", 0, now(), "k", "v")]);
    let clients = console.get("/brokers/1/clients?q=anonymous&sort=in").rows();
    assert!(
        clients[0][0].contains("User:ANONYMOUS · 127.0.0.1") && clients[0][7].ends_with("ago"),
        "{clients:?}"
    );
    assert!(console.get("/brokers/1/clients?q=unknown").rows().is_empty());

    let page = eventually("the disks are known", || {
        Some(console.get("/brokers/1")).filter(|page| page.text().contains("% used"))
    });
    page.check(
        200,
        &["Replicas102Leaders102", "t0leader1170 B", "data-1", "1 to 100 of 102"],
    );
    console
        .get("/brokers/1?page=2")
        .check(200, &["wide100leader", "101 to 102 of 102"]);
    console
        .get("/brokers/1?role=follower")
        .check(200, &["No partitions found."]);
    console.get("/brokers/1?q=WIDE").check(200, &["1 to 100 of 101"]);
    assert_eq!(console.get("/brokers/2").status, 404);

    let keys = |query: &str| -> Vec<String> {
        let rows = console.get(&format!("/brokers/1/configs?q={query}")).rows();
        rows.into_iter().map(|mut row| row.remove(0)).collect()
    };
    assert_eq!(keys("DATA-1"), ["log.dirs"]);
    assert_eq!(keys("cleaner+backoff.ms"), ["log.cleaner.backoff.ms"]);
    assert!(keys("").len() > 200);
}

#[test]
fn a_groups_page_shows_the_telemetry_of_its_clients() {
    let console = ConsoleNode::start("klamm.client.telemetry.enable=true");
    console.run("topics --create --topic t");
    console.run("consumer-groups --group g --topic t --reset-offsets --to-earliest --execute");
    console.get("/group/metrics?id=g").check(200, &["No values found."]);
    console.run("client-metrics --alter --name all --metrics *");
    let gauges = [("org.apache.kafka.consumer.lag", "t", 1234.0), ("<b>rate", "", 0.25)];
    let _member = push_gauges(console.cluster.nodes[0].port, "reader", "g", &gauges).unwrap();
    let _stranger = push_gauges(console.cluster.nodes[0].port, "stranger", "other", &gauges).unwrap();
    let values = |search: &str| -> Vec<Vec<String>> {
        let rows = console.get(&format!("/group/metrics?id=g&q={search}")).rows();
        rows.iter().map(|row| row[1..4].to_vec()).collect()
    };
    assert_eq!(
        values(""),
        [["&lt;b&gt;rate", "", "0.250"], ["consumer.lag", "topic=t", "1,234"]]
    );
    assert_eq!(values("lag"), [["consumer.lag", "topic=t", "1,234"]]);
}
