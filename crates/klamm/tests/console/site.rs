//! Tests the base path, the cluster's name and the time zone.

use super::console_node::{ConsoleNode, http_request, now, record};
use super::roles::User;

#[test]
fn links_and_redirects_have_the_base_path_and_record_text_is_unchanged() {
    let console =
        ConsoleNode::start("klamm.console.url=http://localhost:1/ops/kafka/\nklamm.console.cluster.name=Shop");
    let created = console.post("/ops/kafka/new-topic", "Origin: http://localhost:1\r\n", "name=t");
    assert_eq!(created.header("location"), "/ops/kafka/topics/t?done=created");
    assert_eq!(
        console
            .post("/ops/kafka/new-topic", "Origin: http://localhost:2\r\n", "name=u")
            .status,
        403
    );
    console.produce([record("t", 0, now(), "k", "a href=\"/b\"")]);
    for path in [
        "",
        "?a",
        "/",
        "/topics",
        "/topics/t/messages",
        "/topics/t/produce",
        "/changes/history",
        "/acls/new",
    ] {
        let page = console.get(&format!("/ops/kafka{path}"));
        page.check(200, &[" · Shop · Klamm", "KlammShop"]);
        assert!(
            page.text()
                .split("=\"/")
                .skip(1)
                .all(|link| link.starts_with("ops/kafka/")),
            "{}",
            page.text()
        );
    }
    // A proxy may also remove the base path.
    console.get("/topics/t/messages/0/0").check(200, &["a href='/b'"]);
    console.get("/ops/kafkatopics").check(404, &["Shop"]);
}

#[test]
fn a_read_only_user_selects_the_zone_of_shown_and_entered_times() {
    let console = ConsoleNode::start("klamm.console.read.only.users=bob\nlog.retention.ms=-1");
    assert!(!console.get("/login").text().contains(klamm_testkit::CLUSTER_ID));
    let bob = User::log_in(&console, "bob");
    console.run("topics --create --topic t");
    // Midnight UTC on 1 January and 1 July 2024.
    console.produce([1_704_067_200_000, 1_719_792_000_000].map(|at| record("t", 0, at, "k", "v")));
    bob.post("/time-zone", "zone=Mars")
        .check(400, &["There is no time zone", klamm_testkit::CLUSTER_ID]);
    let saved = bob.post("/time-zone", "zone=europe%2Fberlin&next=%2Ftopics");
    assert_eq!(saved.header("location"), "/topics");
    let cookies = format!("{}Cookie: {}\r\n", bob.cookie, saved.header("set-cookie"));
    let from = |time: &str| {
        http_request(
            console.port,
            &format!("GET /topics/t/messages?from=time&at={time}"),
            &cookies,
            "",
        )
    };
    from("2024-01-01+01:00").check(200, &["Europe/Berlin", "2024-01-01 01:00:00", "2024-07-01 02:00:00"]);
    assert!(
        from("2024-10-27+02:30")
            .plain_text()
            .contains("twice or never in Europe/Berlin")
    );
    // A time of day is not a duration, and the name of another zone is not ignored.
    for time in ["14:30:00", "2024-01-01T01:00%5BAsia/Tokyo%5D"] {
        assert!(from(time).plain_text().contains("is not a time"), "{time}");
    }
    bob.get("/topics/t/messages").check(200, &["2024-07-01 00:00:00"]);
}
