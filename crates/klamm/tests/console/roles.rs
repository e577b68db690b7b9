//! Tests the read-only role, the users who are limited by their ACLs, and the pages of ACLs and quotas.

use super::console_node::{ConsoleNode, HttpResponse, eventually, http_request, now, record};
use super::login::{log_in, set_password};

/// A logged-in user of a console.
pub(crate) struct User<'a> {
    console: &'a ConsoleNode,
    pub(super) cookie: String,
}

impl<'a> User<'a> {
    pub(crate) fn log_in(console: &'a ConsoleNode, name: &str) -> Self {
        set_password(console, name, "secret");
        let cookie = log_in(console, &format!("user={name}&password=secret"));
        Self { console, cookie }
    }

    pub(crate) fn get(&self, path: &str) -> HttpResponse {
        http_request(self.console.port, &format!("GET {path}"), &self.cookie, "")
    }

    pub(crate) fn post(&self, path: &str, form: &str) -> HttpResponse {
        self.console.post(path, &self.cookie, form)
    }

    /// Returns the paths among `paths` that respond with a status other than 403.
    fn allowed(&self, method: &str, paths: &[&'static str]) -> Vec<&'static str> {
        let status = |path| http_request(self.console.port, &format!("{method} {path}"), &self.cookie, "").status;
        paths.iter().copied().filter(|path| status(*path) != 403).collect()
    }
}

/// Starts a node with the topics `t` and `hidden-topic`, the group `g` that reads both, and the group `hidden-group`.
pub(super) fn start(users: &str) -> ConsoleNode {
    let console = ConsoleNode::start(&format!(
        "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer\nsuper.users=User:ANONYMOUS\n\
         klamm.audit.file=DIR/audit.jsonl\n{users}"
    ));
    for topic in ["t", "hidden-topic"] {
        console.run(&format!("topics --create --topic {topic}"));
        console.produce([record(topic, 0, now(), "k", "v")]);
    }
    for group in ["g --topic hidden-topic", "hidden-group"] {
        console.run(&format!(
            "consumer-groups --group {group} --topic t --reset-offsets --to-earliest --execute"
        ));
    }
    console
}

const VIEWS: [&str; 15] = [
    "/topics/t",
    "/topics/t/messages",
    "/topics/t/messages/0/0",
    "/topics/t/messages/0/0/value",
    "/topics/t/configs",
    "/group?id=g",
    "/group/configs?id=g",
    "/brokers/1/clients",
    "/brokers/1/configs",
    "/acls",
    "/quotas",
    "/changes",
    "/metrics",
    "/topics/missing",
    "/group/metrics?id=hidden-group",
];
const FORMS: [&str; 9] = [
    "/new-topic",
    "/topics/t/produce",
    "/topics/t/configs",
    "/topics/t/extend",
    "/topics/t/empty",
    "/topics/t/delete",
    "/group/offsets?id=g&topic=t",
    "/group/offsets/set?id=g&topic=t",
    "/group/delete?id=g",
];

#[test]
fn a_read_only_user_sees_everything_and_changes_nothing() {
    let console = start("klamm.console.users=admin,bob\nklamm.console.read.only.users=bob");
    console.run("acls --add --allow-principal User:carol --operation Read --topic or --resource-pattern-type prefixed");
    console.run("acls --add --deny-principal User:* --operation Delete --group <b>");
    console.run("configs --entity-type users --entity-name carol --entity-type clients --entity-default --alter --add-config producer_byte_rate=1048576");
    console.run("configs --entity-type ips --entity-name 10.0.0.7 --alter --add-config connection_creation_rate=5");
    let bob = User::log_in(&console, "bob");
    assert_eq!(bob.allowed("GET", &VIEWS), VIEWS);
    assert_eq!(bob.allowed("POST", &FORMS), [""; 0]);
    assert_eq!(
        bob.allowed("GET", &FORMS),
        ["/topics/t/configs", "/group/offsets/set?id=g&topic=t"]
    );
    bob.post("/new-topic", "name=his")
        .check(403, &["Your role in the console is read-only."]);
    let topic = bob.get("/topics/t/configs").text();
    assert!(!topic.contains("/topics/t/delete") && !topic.contains("Reset to default"));

    let carols = ["Topic", "or prefix", "User:carol", "Allow", "Read", "*"];
    let everyones = ["Group", "&lt;b&gt;", "User:*", "Deny", "Delete", "*"];
    assert_eq!(bob.get("/acls").rows(), [carols, everyones]);
    assert_eq!(bob.get("/acls?principal=dave").rows(), [everyones]);
    assert_eq!(bob.get("/acls?kind=Topic&resource=orders").rows(), [carols]);
    assert!(bob.get("/acls?kind=Group&resource=orders").rows().is_empty());
    assert_eq!(
        bob.get("/quotas?q=CAR").rows(),
        [["carol", "default", "–", "1 MiB/s", "–", "–", "–", "–"]]
    );
    assert_eq!(
        bob.get("/quotas?q=10.").rows(),
        [["–", "–", "10.0.0.7", "–", "–", "–", "–", "5/s"]]
    );

    assert_eq!(bob.post("/logout", "").status, 303);
    assert_eq!(User::log_in(&console, "admin").allowed("POST", &FORMS), FORMS);
}

#[test]
fn a_limited_user_has_exactly_the_permissions_of_the_acls() {
    let console = start("klamm.console.acl.users=*");
    let carol = User::log_in(&console, "carol");
    let check = |acl: &str, views: &[&str], forms: &[&str]| {
        if !acl.is_empty() {
            console.run(&format!("acls --add --allow-principal User:carol {acl}"));
            eventually("the ACL applies", || {
                (carol.allowed("GET", &VIEWS) == views && carol.allowed("POST", &FORMS) == forms).then_some(())
            });
            console.run(&format!("acls --remove --force --allow-principal User:carol {acl}"));
        }
        eventually("no ACL applies", || {
            (carol.allowed("GET", &VIEWS).is_empty() && carol.allowed("POST", &FORMS).is_empty()).then_some(())
        });
    };
    check("", &[], &[]);
    check("--topic t --operation Describe", &VIEWS[..1], &[]);
    check("--topic t --operation Read", &VIEWS[..4], &[]);
    check("--topic t --operation Write", &VIEWS[..1], &FORMS[1..2]);
    check("--topic t --operation DescribeConfigs", &VIEWS[4..5], &[]);
    check("--topic t --operation AlterConfigs", &VIEWS[4..5], &FORMS[2..3]);
    check("--topic t --operation Alter", &VIEWS[..1], &FORMS[3..4]);
    check("--topic t --operation Delete", &VIEWS[..1], &FORMS[4..6]);
    check("--group g --operation Read", &VIEWS[5..6], &[]);
    check("--group g --operation DescribeConfigs", &VIEWS[6..7], &[]);
    check(
        "--group g --topic t --operation Read",
        &[&VIEWS[..4], &VIEWS[5..6]].concat(),
        &FORMS[6..8],
    );
    check("--cluster --operation Create", &[], &FORMS[..1]);
    check("--cluster --operation Describe", &["/brokers/1/clients", "/acls"], &[]);
    check(
        "--cluster --operation DescribeConfigs",
        &["/brokers/1/configs", "/quotas"],
        &[],
    );
    carol
        .get("/topics/t")
        .check(403, &["User:carol lacks the Describe permission on topic t."]);
}

#[test]
fn a_limited_user_sees_no_other_topics_or_groups_and_a_denial_is_audited() {
    let console = start("klamm.console.acl.users=*");
    let carol = User::log_in(&console, "carol");
    // An ACL for another host does not apply, and no list names a topic or group without an ACL.
    console.run("acls --add --allow-principal User:carol --allow-host 10.0.0.7 --topic hidden-topic --operation All");
    console.run("acls --add --allow-principal User:carol --cluster --topic t --group g --operation All");
    let end_offset = console.run("get-offsets --topic t");
    eventually("the group is listed with its lag in t only", || {
        (format!("t:0:{}\n", carol.get("/groups").rows().first()?[3]) == end_offset).then_some(())
    });
    for path in [
        "/",
        "/unhealthy",
        "/brokers/1",
        "/topics",
        "/topics/t",
        "/topics/t/delete",
        "/groups",
        "/group?id=g",
        "/group/offsets?id=g",
        "/group/delete?id=g",
    ] {
        let page = carol.get(path);
        assert!(
            page.status == 200 && !page.text().contains("hidden-"),
            "{path}: {}",
            page.plain_text()
        );
    }
    assert!(
        carol
            .get("/changes")
            .rows()
            .iter()
            .all(|row| row[1] != "topic hidden-topic")
    );
    assert_eq!(carol.post("/group/delete?id=hidden-group", "").status, 403);
    assert_eq!(carol.post("/group/delete?id=g", "").status, 303);
    eventually("the denial is audited", || {
        let events = std::fs::read_to_string(console.dir.path().join("audit.jsonl")).unwrap();
        events
            .lines()
            .any(|event| {
                ["User:carol", "CONSOLE", "hidden-group"]
                    .iter()
                    .all(|part| event.contains(part))
            })
            .then_some(())
    });
}

#[test]
fn a_limited_user_sees_no_configs_addresses_or_sizes_without_the_permission() {
    let console = start("klamm.console.acl.users=*");
    console.run("configs --alter --entity-type topics --entity-name t --add-config retention.ms=987654321,max.message.bytes=777");
    console.run("acls --add --allow-principal User:carol --topic t --topic hidden-topic --group g --operation All");
    console.run("acls --add --deny-principal User:carol --topic t --operation DescribeConfigs");
    console.run("acls --add --deny-principal User:carol --topic hidden-topic --operation Describe");
    let carol = User::log_in(&console, "carol");
    let rejected = carol.post("/topics/t/configs", "key=segment.ms&value=x");
    assert!(rejected.status == 400 && rejected.rows().is_empty() && !rejected.text().contains("987654321"));
    assert_eq!(
        carol
            .post("/topics/t/configs", "key=segment.ms&value=9999999")
            .header("location"),
        "/topics?done=altered"
    );
    let rejected = carol.post("/topics/t/produce", &format!("value={}", "x".repeat(1000)));
    assert!(rejected.status == 400 && !rejected.text().contains("777"));

    eventually("the verdict names its scope", || {
        carol
            .get("/")
            .text()
            .contains("The partitions that you may describe")
            .then_some(())
    });
    assert_eq!(carol.get("/").rows()[0][2..6], ["–", "–", "1", "1"]);
    assert!(!carol.get("/brokers/1").text().contains("127.0.0.1"));
    assert_eq!(carol.get("/topics").rows()[0][3..6], ["–"; 3]);
    let denied = [
        "/topics/hidden-topic/extend",
        "/topics/hidden-topic/delete",
        "/topics/hidden-topic/messages",
        "/group/metrics?id=g",
    ];
    assert_eq!(carol.allowed("GET", &denied), [""; 0]);
}

#[test]
fn the_quotas_of_a_limited_user_apply() {
    let console = start("klamm.console.acl.users=*\nklamm.console.users=admin");
    console.run("acls --add --allow-principal User:carol --topic * --operation All");
    console.run(
        "configs --alter --entity-type users --entity-name carol --add-config \
         controller_mutation_rate=0.001,producer_byte_rate=1,consumer_byte_rate=1,request_percentage=1000",
    );
    let carol = User::log_in(&console, "carol");
    let admin = User::log_in(&console, "admin");
    assert_eq!(carol.post("/new-topic", "name=first&partitions=3").status, 303);
    let deletion = format!("name=t&id={}", carol.get("/topics/t/delete").hidden_field("id"));
    for (path, form) in [
        ("/new-topic", "name=second"),
        ("/topics/t/extend", "count=2"),
        ("/topics/t/delete", &deletion),
    ] {
        carol.post(path, form).check(429, &["THROTTLING_QUOTA_EXCEEDED"]);
    }
    assert_eq!(admin.post("/new-topic", "name=second").status, 303);

    let form = format!("value={}", "x".repeat(2000));
    assert_eq!(carol.post("/topics/t/produce", &form).status, 303);
    carol
        .post("/topics/t/produce", &form)
        .check(429, &["your producer_byte_rate quota"]);
    assert_eq!(carol.get("/topics/t/messages/0/1/value").body.len(), 2000);
    carol
        .get("/topics/t/messages/0/1")
        .check(429, &["your consumer_byte_rate quota"]);
    carol
        .get("/topics/t/messages")
        .check(200, &["your consumer_byte_rate quota"]);
    assert_eq!(admin.get("/topics/t/messages").rows().len(), 2);
    let metrics = console.metrics();
    assert!(
        metrics
            .lines()
            .any(|line| line.contains("request_time") && line.contains("carol"))
    );
}

#[test]
fn an_offset_reset_and_a_produced_message_are_audited() {
    let console = start("klamm.console.users=admin");
    let admin = User::log_in(&console, "admin");
    admin
        .post("/topics/t/produce", "key=canary&value=canary")
        .check(303, &[]);
    let id = console.run("topics --describe --topic t");
    let id = id.split_once("TopicId: ").unwrap().1.split_whitespace().next().unwrap();
    admin
        .post("/group/offsets/set?id=g&topic=t", &format!("topic-id={id}&moves=0:0:2"))
        .check(303, &[]);
    for parts in [
        ["\"Produce\"", "\"name\":\"t\"", "\"offset\":1"],
        ["\"OffsetCommit\"", "\"name\":\"g\"", "\"offsets\":{\"0\":2}"],
    ] {
        console.wait_for_audit_event(&[&parts[..], &["User:admin", "CONSOLE", "Success"]].concat());
    }
    let events = std::fs::read_to_string(console.dir.path().join("audit.jsonl")).unwrap();
    assert!(!events.contains("canary"));
}
