//! Tests the options that users of kcat expect: a file as one record, a tombstone, an end time and an output template.

use klamm_client::{Producer, ProducerConfig, ProducerRecord};
use klamm_io::{Io, block_on};

use super::{ORDER, check, check_failure, send, start_node, write_file};
use crate::clients::broker_client;

#[test]
fn a_file_or_a_tombstone_is_one_record() {
    let node = start_node("");
    let file = write_file(&node, "lines", "a\r\n\nb\n");
    node.run(&format!("produce t --key k --file {file}"));
    node.run(&format!("produce t --file {}", write_file(&node, "empty", "")));
    send(&node, "produce t --file -", "c\n\n");
    node.run("produce t --key k --tombstone");
    check(
        &node,
        "consume t -e --key-separator = --value-format hex",
        "k=610d0a0a620a null= null=630a0a k=null",
    );
    check_failure(&node, "produce t --tombstone", "", "--key");
    check_failure(&node, "produce t --file missing", "", "Cannot read missing");
    let schema = write_file(&node, "order.avsc", ORDER);
    let order = write_file(&node, "order.json", "{\n  \"cents\": 1\n}\n");
    node.run(&format!("produce orders --file {order} --schema {schema}"));
    check(&node, "consume orders -e --value-format hex", "000000000102");
}

#[test]
fn an_end_time_and_a_template_shape_the_output() {
    let node = start_node("");
    let line = |day: i64| {
        let timestamp = day * 86_400_000;
        format!("{{\"timestamp\":{timestamp},\"key\":\"k\",\"value\":{day},\"headers\":{{\"a\":\"b\",\"c\":null}}}}\n")
    };
    send(&node, "produce t --json", &(0..4).map(line).collect::<String>());
    for (options, expected) in [
        ("--until 1970-01-03", "0 1"),
        ("--since 1970-01-02 --until 1970-01-04", "1 2"),
        ("--until 1970-01-03 --tail 1", "1"),
        ("--until 1970-01-03 --group g", "0 1"),
        ("--until 2999-01-01 --group g", "2 3"),
        (
            "--tail 1 --template {topic}-{partition}@{offset}\\t{{{key}={value}}}",
            "t-0@3\t{k=3}",
        ),
        (
            "--tail 1 --template {timestamp}/{time}",
            "259200000/1970-01-04T00:00:00.000Z",
        ),
        (
            "--tail 1 --template {headers}/{header.a}/{header.x}",
            "a=b,c=null/b/null",
        ),
    ] {
        check(&node, &format!("consume t {options}"), expected);
    }
    node.run("topic create early");
    node.run("copy t early --until 1970-01-02");
    check(&node, "consume early -e", "0");
    check_failure(&node, "consume t --template {vaule}", "", "{value}");
    check_failure(&node, "consume t --template %s", "", "{value}");
    check_failure(&node, "consume t --since 1h --until 2h", "", "before --since");
}

#[test]
fn an_open_transaction_fails_a_read_to_the_end() {
    let node = start_node("");
    send(&node, "produce t", "before");
    node.run("topic create copy");
    let client = broker_client(Io::real(1).unwrap(), "127.0.0.1", node.node().port);
    let config = ProducerConfig {
        transactional_id: Some("open".to_owned()),
        ..ProducerConfig::default()
    };
    let record = ProducerRecord {
        topic: "t".to_owned(),
        ..ProducerRecord::default()
    };
    let open = async {
        let producer = Producer::new(client, config);
        producer.init_transactions().await.unwrap();
        producer.send(record, 0).await.unwrap().await.unwrap();
    };
    block_on(open).unwrap();
    send(&node, "produce t", "after");
    for line in [
        "consume t -e --json",
        "consume t --tail 2",
        "copy t copy",
        "copy t copy --tail 2",
    ] {
        let line = format!("{line} -X default.api.timeout.ms=2000 -X request.timeout.ms=2000");
        check_failure(&node, &line, "", "the transaction at offset 1 of t-0 is still open");
    }
    check(
        &node,
        "consume t -e -X isolation.level=read_uncommitted",
        "before null after",
    );
}
