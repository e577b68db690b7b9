//! Tests the commands for topics, groups and schemas, and the completion of names.

use std::process::Command;

use klamm_client::{Admin, Producer, ProducerConfig};
use klamm_io::{Clock, Io, SystemClock, block_on};
use klamm_testkit::{output, wait_until};
use klamm_types::TopicPartition;
use serde_json::json;

use super::shell::{ORDER_SCHEMA, Shell};
use crate::assertions::AssertText;
use crate::clients::{broker_client, keyless_record};
use crate::process::{remove_kafka_variables, reserve_port_pair};

#[test]
fn topic_commands_take_literal_names_and_report_every_failure() {
    let shell = Shell::new();
    let _node = shell.start_dev("test", "");
    shell.run("topic create a.b axb -p 2 -c cleanup.policy=compact,delete");
    shell.check_failure("topic create axb orders", "'axb' was not created");
    shell.check_failure("topics lst", "'list'");
    shell.run("topic create orders --if-not-exists");
    shell.check_failure("topic delete axb ordres", "Did you mean 'orders'?");
    shell.check_failure("topic alter axb -p 1 -c retention.bytes=1", "cannot be removed");
    shell.check_failure("topic alter axb --unset retension.ms", "Did you mean 'retention.ms'?");
    shell.check_failure("topic consume axb", "`klamm consume TOPIC`");
    shell.check_failure("acl list", "authorizer.class.name");
    shell.run("topic alter axb -p 3 -c retention.ms=5000 --unset cleanup.policy");
    shell.run("topic delete a.b missing --if-exists");
    wait_until(|| {
        let listed = shell.run("topics list");
        let columns = listed.lines().take(3).flat_map(|line| line.split_whitespace().take(3));
        columns.eq("TOPIC PARTITIONS REPLICAS axb 3 1 orders 1 1".split(' '))
    });
    let topic = &shell.json("topic describe axb")["topics"][0];
    let configs = ["retention.ms", "retention.bytes", "cleanup.policy"].map(|key| &topic["configs"][key]);
    assert_eq!(json!(configs), json!(["5000", null, null]));
    assert_eq!(topic["partitions"][1]["endOffset"], 0);
}

#[test]
fn a_group_seeks_by_time_and_offset_and_shows_a_negative_lag() {
    let shell = Shell::new();
    let (_node, port) = shell.start_dev("test", "");
    shell.run("topic create orders");
    let client = broker_client(Io::real(1).unwrap(), "127.0.0.1", port);
    let prepare = async {
        let producer = Producer::new(client.clone(), ProducerConfig::default());
        for minutes in [400, 300, 270, 90, 30] {
            let timestamp = SystemClock::new().wall().0 - minutes * 60_000;
            producer
                .send(keyless_record("orders", Some(0), None), timestamp)
                .await
                .unwrap()
                .await
                .unwrap();
        }
        let beyond_end = [(TopicPartition::new("orders", 0), 8)].into();
        Admin::new(client).alter_offsets("billing", &beyond_end).await.unwrap();
    };
    block_on(prepare).unwrap();
    assert_eq!(shell.json("lag")["lags"][0]["lag"], -3);
    shell
        .run("group describe billing")
        .assert_contains("beyond the end of orders-0");
    for (options, lag) in [
        ("--to end", 0),
        ("--rewind 1h", 1),
        ("--shift -2", 3),
        ("--rewind 1h", 4),
        ("--to 2h", 2),
        ("--to start --dry-run", 2),
        ("--to start --topic orders:0", 5),
        ("--to 1m", 0),
        ("--offset 99", 0),
    ] {
        shell.run(&format!("group seek billing {options}"));
        assert_eq!(
            shell.json("group describe billing")["groups"][0]["totalLag"],
            lag,
            "{options}"
        );
    }
    shell.check_failure("group seek billing --to 3", "is not a time");
    shell.check_failure("group seek billing --to start --topic orders:7", "do not exist");
    shell.check_failure("group seek biling --to start", "Did you mean 'billing'?");
    shell.check_failure("group seek billing --to oldest", "--to start");
    shell.check_failure("group seek billing --offset=-1", "cannot be negative");
    shell.check_failure("lag biling", "biling");
    shell.check_failure("topic delete orders __consumer_offsets", "Add --internal");
    shell.check_failure("topic alter __consumer_offsets -p 2", "Add --internal to alter");
    shell.run("topic alter __consumer_offsets -c segment.ms=3600000 --internal");
    shell.run("topic create long -c retention.ms=30d");
    wait_until(|| shell.run("topic list").contains("long"));
    shell
        .run("topic alter long --unset retention.ms")
        .assert_contains("reduces retention.ms from 30d to 7d");
    shell.run("topic create __remote_log_metadata");
    wait_until(|| shell.run("topic list").contains("__remote_log_metadata"));
    shell.check_failure("topic delete __remote_log_metadata", "Add --internal to delete");
    shell.run("topic create __klamm_audit");
    wait_until(|| shell.run("topic list").contains("__klamm_audit"));
    shell.check_failure("topic delete __klamm_audit", "Add --internal to delete");
    assert_eq!(shell.json("lag billing")["lags"][0]["lag"], 0);
    shell.run("group delete billing");
    assert_eq!(shell.json("groups list"), json!({"groups": []}));
}

#[test]
fn the_tools_explain_why_a_share_group_gets_no_records_on_one_node() {
    let shell = Shell::new();
    let _node = shell.start_dev("test", "--override share.coordinator.state.topic.replication.factor=3");
    shell.run("topic create jobs");
    let remedy = "share.coordinator.state.topic.replication.factor=1";
    shell.run("status").assert_lacks(remedy);
    wait_until(|| {
        shell
            .run("console-share-consumer --topic jobs --group workers --timeout-ms 1000")
            .assert_contains(remedy);
        shell.run("group list").contains("workers")
    });
    shell.run("status").assert_contains(remedy);
}

#[test]
fn schemas_are_registered_checked_and_deleted() {
    let shell = Shell::new();
    let _node = shell.start_dev(
        "test",
        &format!(
            "--override klamm.schema.registry.listeners=127.0.0.1:{}",
            reserve_port_pair()
        ),
    );
    shell.write("int.avsc", &format!("\u{feff}{ORDER_SCHEMA}\r\n"));
    shell.write("string.json", &ORDER_SCHEMA.replace("int", "string"));
    shell.write("broken.avsc", "{");
    assert_eq!(shell.json("schema create orders-value int.avsc")["schemas"][0]["id"], 1);
    shell.run("schema check orders-value int.avsc");
    assert_eq!(
        shell.pipe("", "schema check orders-value string.json").status.code(),
        Some(2)
    );
    shell.check_failure("schema check orders int.avsc", "Did you mean 'orders-value'?");
    shell.check_failure("schema create orders-value broken.avsc", "422");
    shell.check_failure("schema create orders-value string.json", "incompatible");
    shell.run("schema alter orders-value --compatibility none");
    shell.run("schema create orders-value string.json");
    shell.run("schema delete orders-value --version 1");
    shell.check_failure("schema delete orders-value --version 1", "Add --permanent");
    shell.check_failure("topic delete _schemas", "Add --internal");
    shell.check_failure("topic alter _schemas -c cleanup.policy=delete", "Add --internal");
    shell
        .run("schema alter orders --compatibility none")
        .assert_contains("Did you mean 'orders-value'?");
    shell.run("schema delete orders-value --version 1 --permanent");
    assert_eq!(
        shell.json("schema describe orders-value")["schemas"][0]["versions"],
        json!([2])
    );
    shell.run("schema delete orders-value --permanent");
    assert_eq!(shell.run("schema list"), "SUBJECT\n");
}

#[test]
fn bash_completes_names_without_expanding_them() {
    let shell = Shell::new();
    let (_node, port) = shell.start_dev("test", "");
    shell.run("topic create orders payments");
    shell.run("group seek a$(pwd) --topic orders --to start");
    let complete = r#"source <("$0" completions bash); COMP_LINE="klamm $1"; COMP_POINT=${#COMP_LINE}
        _klamm_names "$0" "${1##* }"; echo "${COMPREPLY[*]}""#;
    for (line, expected) in [
        ("topic describe or", "orders"),
        (&format!("topics delete -b 127.0.0.1:{port} orders p"), "payments"),
        ("group seek ", r"a\$\(pwd\)"),
        ("acl create alice --topic p", "payments"),
        ("console-consumer --topic o", "orders"),
        ("profile use ", "test"),
        ("status --profile t", "test"),
    ] {
        let mut bash = Command::new("bash");
        remove_kafka_variables(&mut bash);
        bash.args(["-c", complete, env!("CARGO_BIN_EXE_klamm"), line])
            .env("KLAMM_CONFIG_DIR", shell.path(""));
        assert_eq!(output(&mut bash).trim_end(), expected, "{line}");
    }
}
