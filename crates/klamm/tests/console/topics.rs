//! Tests the record counts of topics, and configuration changes that have units or delete records.

use super::console_node::{ConsoleNode, eventually, now, record};

#[test]
fn topics_show_their_record_counts() {
    let console = ConsoleNode::start("");
    console.run("topic create empty");
    console.run("topic create state -c cleanup.policy=compact");
    console.run("topic create wide --partitions 101");
    console.produce((0..1200).map(|n| record("wide", n % 101, now(), "k", "v")));
    console.produce((0..3).map(|_| record("state", 0, now(), "k", "v")));
    let counts = |query: &str| {
        let rows = console.get(&format!("/topics?{query}")).rows();
        Vec::from_iter(rows.into_iter().map(|row| row[2].clone()))
    };
    assert_eq!(
        eventually("the counts are known", || Some(counts(""))
            .filter(|counts| counts[0] != "–")),
        ["0", "≤ 3", "1,200"]
    );
    assert_eq!(counts("sort=records"), ["1,200", "≤ 3", "0"]);
    console.get("/topics/wide").check(200, &["Records1,200"]);
    console.get("/topics/state").check(200, &["Records≤ 3"]);

    let id = console.get("/topics/wide/empty").hidden_field("id");
    console
        .post("/topics/wide/empty", "", &format!("name=wide&id={id}"))
        .check(303, &[]);
    eventually("deleted records no longer count", || {
        (counts("q=wide") == ["0"]).then_some(())
    });
}

#[test]
fn configs_accept_units() {
    let console = ConsoleNode::start("");
    console
        .post("/new-topic", "", "name=t&configs=retention.bytes%3D10GiB")
        .check(303, &[]);
    let set = |form: &str| console.post("/topics/t/configs", "", form);
    set("key=retention.ms&value=14+d").check(303, &[]);
    set("key=retention.ms&value=7GiB").check(400, &["such as 7d"]);
    console
        .get("/topics/t/configs")
        .check(200, &["retention.bytes10737418240", "retention.ms1209600000"]);
}

#[test]
fn a_config_change_that_deletes_records_needs_a_confirmation() {
    let console = ConsoleNode::start("");
    console.run("topic create t");
    let set = |form: &str| console.post("/topics/t/configs", "", form);
    set("key=retention.ms&value=-2").check(400, &[]);
    for (form, question) in [
        ("key=retention.ms&value=7", Some("retention.ms from 7d to 7ms")),
        ("key=retention.ms&value=30d", None),
        ("key=retention.ms&unset=", Some("retention.ms from 30d to 7d")),
        ("key=retention.bytes&value=1GiB", Some("from unlimited to 1GiB")),
        ("key=retention.bytes&unset=", None),
        ("key=cleanup.policy&value=compact", Some("latest record of each key")),
        ("key=retention.ms&value=1h", None),
        ("key=cleanup.policy&unset=", Some("retention.ms from unlimited to 1h")),
    ] {
        let before = console.run("topic describe t");
        let response = set(form);
        let Some(question) = question else {
            response.check(303, &[]);
            continue;
        };
        response.check(409, &[question]);
        set(&format!("{form}&confirmed=another")).check(409, &[question]);
        assert_eq!(console.run("topic describe t"), before, "{form}");
        set(&format!("{form}&confirmed={}", response.hidden_field("confirmed"))).check(303, &[]);
        assert_ne!(console.run("topic describe t"), before, "{form}");
    }
}
