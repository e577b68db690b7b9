//! Tests formats and filters, downloads, and resending a message.

use klamm_client::ProducerRecord;
use klamm_testkit::success_output;

use super::console_node::{ConsoleNode, eventually, http_request, now, record};
use crate::process::reserve_port_pair;

#[test]
fn a_search_finds_binary_keys_and_fields_in_several_partitions() {
    let console = ConsoleNode::start("");
    console.run("topics --create --topic t --partitions 3");
    let start = now() - 20_000;
    console.produce((0..10_001_i64).map(|n| ProducerRecord {
        key: Some(n.to_be_bytes().to_vec().into()),
        ..record("t", (n % 3) as i32, start + n, "", format!("[{n}]"))
    }));
    let get = |query: &str| console.get(&format!("/topics/t/messages?seconds=15&{query}"));
    let values = |query: &str| {
        get(query)
            .rows()
            .into_iter()
            .map(|cells| cells[4].clone())
            .collect::<String>()
    };
    assert_eq!(values("key=3990"), "[3990]");
    assert_eq!(values("partition=0,1&filter=value[0]%3C5"), "[4][3][1][0]");
    assert_eq!(values("key_format=int64&filter=key%3E9998"), "[10000][9999]");
    get("key_format=uuid").check(200, &["Cannot decode the key as uuid: its size is not 16 bytes."]);
    get("filter=total").check(400, &["The filter needs"]);
    get("partition=0,x").check(400, &["such as 0,2-4"]);
    assert_eq!(get("partition=0-2147483647").status, 404);
    console
        .post("/topics/t/produce", "", "partition=0,1")
        .check(400, &["The partition must be"]);

    let download = console.get("/topics/t/messages/download?key_format=int64&filter=key%3C120");
    assert_eq!(
        download.header("content-disposition"),
        "attachment; filename=\"t.jsonl\""
    );
    assert_eq!(
        download.text(),
        console.run("consume t --tail 120 --json --key-format int64 --filter key<120")
    );
    let download = console.get("/topics/t/messages/download");
    assert!(download.header("content-disposition").contains("t-partial.jsonl"));
    assert_eq!(download.text().lines().count(), 10_000);
}

#[test]
fn downloading_and_resending_need_the_visitors_own_permissions() {
    let console = ConsoleNode::start(
        "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer\n\
         super.users=User:ANONYMOUS\nklamm.console.acl.users=carol",
    );
    console.produce(["readable", "writable"].map(|topic| record(topic, 0, now(), "k", "v")));
    console.run("acls --add --allow-principal User:carol --operation Read --topic readable");
    console.run("acls --add --allow-principal User:carol --operation Write --topic writable");
    console.run("configs --entity-type users --entity-name carol --alter --add-config SCRAM-SHA-256=[password=secret]");
    let log_in = || console.post("/login", "", "user=carol&password=secret");
    eventually("the user can log in", || (log_in().status == 303).then_some(()));
    let cookie = format!(
        "Cookie: {}\r\n",
        log_in().header("set-cookie").split(';').next().unwrap()
    );
    for (request, form, status) in [
        ("GET /topics/readable/messages/download", "", 200),
        ("GET /topics/writable/messages/download", "", 403),
        ("GET /topics/writable/messages/0/0/resend", "", 403),
        ("POST /topics/writable/messages/0/0/resend", "topic=writable", 403),
        ("POST /topics/readable/messages/0/0/resend", "topic=readable", 403),
        ("POST /topics/readable/messages/0/0/resend", "topic=writable", 303),
    ] {
        assert_eq!(
            http_request(console.port, request, &cookie, form).status,
            status,
            "{request} {form}"
        );
    }
}

#[test]
fn an_edited_binary_header_remains_binary() {
    let console = ConsoleNode::start("");
    console.produce([ProducerRecord {
        headers: vec![(b"tries".to_vec().into(), Some(vec![0_u8, 3].into()))],
        ..record("t", 0, now(), "k", "v")
    }]);
    let path = "/topics/t/messages/0/0/resend";
    console.get(path).check(200, &["tries: 0x0003"]);
    let resend = |headers: &str| console.post(path, "", &format!("topic=t&key=k&value=v&headers={headers}"));
    resend("tries:+0x1").check(400, &["hex digits"]);
    for (headers, expected) in [
        (
            "tries:+0x0001",
            r#"[{"key":"tries","value":"AAE=","valueFormat":"base64"}]"#,
        ),
        (
            "old:+0x0003",
            r#"[{"key":"old","value":"AAM=","valueFormat":"base64"}]"#,
        ),
        ("flags:+0x10", r#"[{"key":"flags","value":"0x10"}]"#),
    ] {
        resend(headers).check(303, &[]);
        let last = console.run("consume t --tail 1 --json");
        assert!(last.contains(expected), "{last}");
    }
}

#[test]
fn the_topic_of_the_schemas_is_read_only() {
    let console = ConsoleNode::start("klamm.schema.registry.topic=renamed");
    console.produce([record("t", 0, now(), "k", "v")]);
    for (path, form) in [
        ("/topics/t/messages/0/0/resend", "topic=renamed"),
        ("/topics/renamed/configs", "key=cleanup.policy&value=delete"),
        ("/topics/renamed/delete", "name=renamed"),
        ("/new-topic", "name=renamed"),
        ("/topics/t/messages/0/0/resend", "topic=_schemas"),
        ("/topics/_schemas/delete", "name=_schemas"),
        ("/topics/_schemas/extend", "count=2"),
    ] {
        console.post(path, "", form).check(400, &["internal topic"]);
    }
}

#[test]
fn an_edited_value_is_encoded_with_its_subject() {
    let console = ConsoleNode::start(&format!("klamm.schema.registry.listeners=:{}", reserve_port_pair()));
    let file = console.dir.path().join("schema");
    std::fs::write(&file, "\"long\"").unwrap();
    success_output(
        &console
            .cluster
            .tool("produce", "", &["t", "--schema", file.to_str().unwrap()], "21"),
    );
    let path = "/topics/t/messages/0/0/resend";
    assert_eq!(console.get(path).hidden_field("value_subject"), "t-value");
    for (value, status) in [("21", 303), ("22", 303), ("many", 400)] {
        let form = format!("topic=t&value_subject=t-value&value={value}");
        assert_eq!(console.post(path, "", &form).status, status, "{value}");
    }
    assert_eq!(
        console.run("consume t -e --value-format hex"),
        "00000000012a\n00000000012a\n00000000012c\n"
    );

    console.produce([record("plain", 0, now(), "", "23")]);
    let resend = |form| console.post("/topics/plain/messages/0/0/resend", "", form);
    resend("topic=t&value=23").check(400, &["no schema of the subject t-value"]);
    resend("topic=t&value=23&value_subject=t-value").check(303, &[]);
    // A record with a version of the destination's subject returns from its dead-letter topic.
    let form = |topic| format!("topic={topic}&value_subject=t-value&value=21");
    console.post(path, "", &form("plain")).check(303, &[]);
    let dead_letter = "/topics/plain/messages/0/1/resend";
    let subject = console.get(dead_letter).hidden_field("value_subject");
    let form = format!("topic=t&value_subject={subject}&value=21");
    console.post(dead_letter, "", &form).check(303, &[]);
}

#[test]
fn an_edited_header_keeps_the_colon_in_its_name_and_its_line_breaks() {
    let console = ConsoleNode::start("");
    console.produce([ProducerRecord {
        headers: vec![("dlq:trace".into(), Some("Error: a\n\tat C:\\new".into()))],
        ..record("t", 0, now(), "k", "v")
    }]);
    let path = "/topics/t/messages/0/0/resend";
    console.get(path).check(200, &["'dlq:trace': Error: a\n| \tat C:\\new"]);
    let form = "topic=t&key=k&value=v&headers=%22dlq:trace%22:+Error:+b%0D%0A|+%09at+C:\\new";
    console.post(path, "", form).check(303, &[]);
    let last = console.run("consume t --tail 1 --json");
    let expected = r#"[{"key":"dlq:trace","value":"Error: b\n\tat C:\\new"}]"#;
    assert!(last.contains(expected), "{last}");
}

#[test]
fn json_is_edited_indented_and_stored_on_one_line() {
    let console = ConsoleNode::start("");
    console.produce([record("t", 0, now(), "k", r#"{"a" : 1.50}"#)]);
    let path = "/topics/t/messages/0/0/resend";
    console.get(path).check(200, &["{\n  'a': 1.50\n}"]);
    for (number, expected) in [("1.50", r#"{"a" : 1.50}"#), ("2.50", r#"{"a":2.50}"#)] {
        let form = format!("topic=t&key=k&value={{%0D%0A++%22a%22:+{number}%0D%0A}}");
        console.post(path, "", &form).check(303, &[]);
        assert_eq!(console.run("consume t --tail 1").trim_end(), expected);
    }
}

#[test]
fn an_avro_value_has_its_own_size_and_its_dates_are_dates() {
    let console = ConsoleNode::start(&format!("klamm.schema.registry.listeners=:{}", reserve_port_pair()));
    let file = console.dir.path().join("schema");
    let schema = r#"{"type":"record","name":"R","fields":[{"name":"on","type":{"type":"int","logicalType":"date"}}]}"#;
    std::fs::write(&file, schema).unwrap();
    let arguments = ["t", "--schema", file.to_str().unwrap()];
    success_output(&console.cluster.tool("produce", "", &arguments, r#"{"on":1}"#));
    for page in ["", "/0/0"] {
        let page = console.get(&format!("/topics/t/messages{page}"));
        page.check(200, &["Avro, 6 B", "'on': '1970-01-02'"]);
        assert!(!page.plain_text().contains("JSON, "));
    }
    let path = "/topics/t/messages/0/0/resend";
    console.get(path).check(200, &["{\n  'on': '1970-01-02'\n}"]);
    console
        .post(path, "", r#"topic=t&value_subject=t-value&value={"on":"2027-01-03"}"#)
        .check(303, &[]);
    let found = console.get("/topics/t/messages?filter=value.on%3E2027-01-01").rows();
    assert!(found.len() == 1 && found[0][4].contains("2027-01-03"), "{found:?}");
    for page in ["", "/download"] {
        console
            .get(&format!("/topics/t/messages{page}?filter=value.on%3E%22yesterday%22"))
            .check(400, &["The filter cannot match"]);
    }
}
