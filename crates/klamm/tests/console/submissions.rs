//! Tests that a form has its effect once, changes only what was edited, and confirms what has happened.

use klamm_record_text::KeyHash;
use klamm_testkit::{ProcessCluster, success_output};

use super::console_node::{ConsoleNode, eventually, http_request, now, record};
use super::roles::{self, User};
use crate::process::{klamm, reserve_port_pair};

#[test]
fn a_form_has_its_effect_once_also_across_a_restart() {
    let mut console = ConsoleNode::start("");
    console.run("topic create t");
    let path = "/topics/t/produce";
    let form = format!("value=a&form-token={}", console.get(path).hidden_field("form-token"));
    let port = console.port;
    let send = || http_request(port, &format!("POST {path}"), "", &form);
    let responses =
        std::thread::scope(|scope| [scope.spawn(send), scope.spawn(send)].map(|thread| thread.join().unwrap()));
    for response in responses.into_iter().chain([send()]) {
        assert_eq!(response.header("location"), "/topics/t/messages/0/0?done=produced");
    }
    console.cluster.nodes[0].kill();
    console.start_again("t");
    let offer = send();
    offer.check(409, &["The broker has restarted"]);
    assert_eq!(console.run("consume t -e"), "a\n");
    let form = format!(
        "value={}&form-token={}",
        offer.hidden_field("value"),
        offer.hidden_field("form-token")
    );
    console.post(path, "", &form).check(303, &[]);
}

#[test]
fn a_session_ends_visibly_and_cannot_lock_everyone_out() {
    let console = roles::start("klamm.console.users=admin");
    let admin = User::log_in(&console, "admin");
    admin
        .post("/users/delete?name=admin", "name=admin")
        .check(409, &["your own user"]);
    let form = "name=app&password=canary&repeated=canary&form-token=old";
    let offer = console.post("/users/new", "", form);
    offer.check(403, &["Your session has ended"]);
    assert!(offer.hidden_field("name") == "app" && !offer.text().contains("canary"));
    admin
        .post("/users/new", "name=app&password=p&repeated=p")
        .check(303, &[]);
    console
        .post("/login", "", "user=app&password=p")
        .check(403, &["not a console user"]);
    console
        .post("/login", "", "user=app&password=q")
        .check(403, &["password is wrong"]);

    let acl = "kind=Topic&resource=t&pattern=Literal&permission=Allow&operation=Read&principal=";
    admin
        .post("/acls/new", &format!("{acl}Usr:al"))
        .check(400, &["must start with User:"]);
    for name in ["alice", "alice2"] {
        admin.post("/acls/new", &format!("{acl}User:{name}")).check(303, &[]);
    }
    assert_eq!(admin.get("/acls?principal=User:alice").rows().len(), 1);

    let log_in = |cookie: &str| {
        let response = console.post("/login", cookie, "user=admin&password=secret");
        format!(
            "Cookie: {}\r\n",
            response.header("set-cookie").split(';').next().unwrap()
        )
    };
    let old = log_in("");
    let statuses = [log_in(&old), old].map(|cookie| http_request(console.port, "GET /users", &cookie, "").status);
    assert_eq!(statuses, [200, 303]);
}

#[test]
fn a_quota_form_changes_only_the_edited_limits() {
    let console = ConsoleNode::start("");
    let add = "user=app&producer_byte_rate=10MiB";
    console.post("/quotas/edit", "", add).check(303, &[]);
    console.post("/quotas/edit", "", add).check(400, &["already set"]);
    let path = "/quotas/edit?entity=%5B%5B%22user%22,%22app%22%5D%5D";
    let loaded = console.get(path).hidden_field("loaded.producer_byte_rate");
    let entity = "--entity-type users --entity-name app";
    console.run(&format!(
        "configs {entity} --alter --add-config producer_byte_rate=2048"
    ));
    let form = format!("producer_byte_rate={loaded}&loaded.producer_byte_rate={loaded}&consumer_byte_rate=1KiB");
    console.post(path, "", &form).check(303, &[]);
    assert_eq!(console.get("/quotas").rows()[0][3..5], ["2 KiB/s", "1 KiB/s"]);
}

#[test]
fn a_schema_form_says_what_happened() {
    let console = start_with_registry();
    let register = |fields: &str| console.post("/subject/register", "", &format!("format=AVRO&{fields}"));
    for done in ["registered", "known"] {
        assert!(register("name=s&schema=%22int%22").header("location").ends_with(done));
    }
    register("name=typo&schema=%22int%22&action=check").check(404, &["Subject typo does not exist"]);
    assert!(register("name=s&schema=%22string%22").text().contains("<li>"));
}

#[test]
fn a_message_follows_the_schema_and_the_partitioner_of_its_topic() {
    let console = start_with_registry();
    let file = console.dir.path().join("long.avsc");
    std::fs::write(&file, "\"long\"").unwrap();
    success_output(
        &console
            .cluster
            .tool("produce", "", &["avro", "--schema", file.to_str().unwrap()], "1"),
    );
    console.produce([record("dlq", 0, now(), "", "broken")]);
    console
        .post("/topics/dlq/messages/0/0/resend", "", "topic=avro&value=2")
        .check(303, &[]);
    assert_eq!(
        console.run("consume avro --tail 1 --value-format hex"),
        "000000000104\n"
    );

    console.run("topic create keyed -p 50");
    let partition = |key: &str| KeyHash::Crc32.partition(key.as_bytes(), 50);
    console.produce(["a", "b", "c"].map(|key| record("keyed", partition(key), now(), key, "v")));
    let produce = |form: &str| console.post("/topics/keyed/produce", "", form);
    for (key, rest) in [("new", "value=v"), ("a", "tombstone=on")] {
        let location = produce(&format!("key={key}&{rest}")).header("location").to_owned();
        assert!(
            location.contains(&format!("/messages/{}/", partition(key))),
            "{location}"
        );
    }
    produce("key=absent&tombstone=on").check(400, &["No record has this key"]);
}

#[test]
fn a_tombstone_deletes_its_key_in_every_partition_and_schema_version() {
    let console = start_with_registry();
    console.run("topic create t -p 2");
    for partition in ["0", "1"] {
        let file = console.dir.path().join("key.avsc");
        let schema = format!(r#"{{"type":"enum","name":"K","doc":"{partition}","symbols":["a"]}}"#);
        std::fs::write(&file, schema).unwrap();
        let args = [
            "t",
            "--key",
            "\"a\"",
            "--partition",
            partition,
            "--mix-keys",
            "--key-schema",
            file.to_str().unwrap(),
        ];
        success_output(&console.cluster.tool("produce", "", &args, "v"));
    }
    let form = "topic=t&key=%22a%22&key_subject=t-key&tombstone=on";
    console.post("/topics/t/messages/0/0/resend", "", form).check(303, &[]);
    for partition in 0..2 {
        assert_eq!(
            console.run(&format!("consume t -e --partition {partition}")),
            "v\nnull\n"
        );
    }
}

#[test]
fn a_search_keeps_its_start_on_every_page_and_in_its_download() {
    let console = ConsoleNode::start("");
    let late = |number: i64| if number % 10 == 5 { 7_200_000 } else { 0 };
    console.produce((0..100).map(|number| record("t", 0, now() - late(number), "k", "match")));
    let second = console
        .get("/topics/t/messages?from=time&at=1h&q=match+")
        .next()
        .unwrap();
    let page = console.get(&second);
    assert_eq!((page.rows().len(), page.hidden_field("at").as_str()), (40, "1h"));
    let text = page.text().replace("&amp;", "&");
    let link = text
        .split('"')
        .find(|part| part.contains("/messages/download"))
        .unwrap();
    assert_eq!(console.get(link).text().lines().count(), 90);
}

#[test]
fn typed_offsets_stay_on_the_next_page() {
    let console = ConsoleNode::start("");
    console.run("topic create t -p 101");
    console.run("consumer-groups --group g --topic t --reset-offsets --to-earliest --execute");
    let page = eventually("the group is found", || {
        Some(console.post("/group/offsets?id=g&topic=t", "", "p0=7&page=2")).filter(|page| page.status == 200)
    });
    assert_eq!((page.rows().len(), page.hidden_field("p0").as_str()), (1, "7"));
}

#[test]
fn a_leader_that_is_down_fails_only_the_forms_that_need_it() {
    let dir = tempfile::tempdir().unwrap();
    let ports = [(); 3].map(|()| reserve_port_pair());
    let cluster = ProcessCluster::start(dir.path(), 3, klamm, |id| {
        let port = ports[id - 1];
        format!(
            "listener.security.protocol.map=CLIENTS:PLAINTEXT,CONTROLLER:PLAINTEXT\nklamm.console.listeners=:{port}"
        )
    });
    let mut console = ConsoleNode {
        cluster,
        port: ports[0],
        dir,
    };
    console.run("topics --create --topic t --replica-assignment 1,2,3");
    let keys = Vec::from_iter((0..60).map(|number| format!("k{number}")));
    let partition = |key: &str| KeyHash::Fnv1a.partition(key.as_bytes(), 3);
    console.produce(keys.iter().map(|key| record("t", partition(key), now(), key, "v")));
    console.cluster.nodes[2].kill();
    let produce = |index: i32, rest: &str| {
        let key = keys.iter().find(|key| partition(key) == index).unwrap();
        console.post("/topics/t/produce", "", &format!("key={key}&{rest}"))
    };
    eventually("the partition is offline", || {
        produce(2, "value=v")
            .plain_text()
            .contains("has no leader")
            .then_some(())
    });
    assert!(
        produce(1, "value=v")
            .header("location")
            .starts_with("/topics/t/messages/1/")
    );
    produce(1, "tombstone=on").check(503, &["The search for the key is incomplete"]);
    produce(1, "tombstone=on&partition=1").check(303, &[]);
    assert!(
        console
            .get("/topics/t/messages/download")
            .header("content-disposition")
            .contains("-partial")
    );
}

fn start_with_registry() -> ConsoleNode {
    ConsoleNode::start(&format!("klamm.schema.registry.listeners=:{}", reserve_port_pair()))
}
