//! Tests that the message browser shows each message once and in order, regardless of batches, offset gaps and
//! transactions.

use klamm_client::{ProducerConfig, ProducerRecord};
use klamm_records::{Compression, CompressionType};

use super::console_node::{ConsoleNode, eventually, now, record, send};
use crate::clients::transactional_config;

/// Returns the message values of the page at the path `first` and of all following pages.
fn values(console: &ConsoleNode, first: &str) -> Vec<String> {
    let mut values = Vec::new();
    let mut next = Some(first.to_owned());
    while let Some(path) = next {
        let page = console.get(&path);
        assert_eq!(page.status, 200, "{}", page.text());
        values.extend(page.rows().into_iter().map(|mut cells| cells.pop().unwrap()));
        next = page.next();
    }
    values
}

fn numbers(numbers: impl Iterator<Item = i64>) -> Vec<String> {
    numbers.map(|number| number.to_string()).collect()
}

#[test]
fn pages_show_each_message_once_in_timestamp_order() {
    let console = ConsoleNode::start("");
    console.run("topics --create --topic t --partitions 4");
    let start_time = now() - 10_000;
    // Produce single records, small batches and one large batch. The last partition stays empty.
    for (range, batch_bytes, codec) in [
        (0..60, 1, CompressionType::None),
        (60..300, 400, CompressionType::Gzip),
        (300..700, 1 << 20, CompressionType::Zstd),
    ] {
        let config = ProducerConfig {
            batch_bytes,
            compression: Compression::with_default_level(codec),
            ..ProducerConfig::default()
        };
        console.produce_with(
            config,
            range.map(|n: i64| {
                record(
                    "t",
                    (n * n % 7 % 3) as i32,
                    start_time + n,
                    &format!("k{}", n % 9),
                    n.to_string(),
                )
            }),
        );
    }
    let found = |query: &str| values(&console, &format!("/topics/t/messages?{query}"));
    assert_eq!(found(""), numbers((0..700).rev()));
    assert_eq!(found("from=oldest"), numbers(0..700));
    assert_eq!(found(&format!("from=time&at={}", start_time + 333)), numbers(333..700));
    assert_eq!(found("key=k4"), numbers((0..700).rev().filter(|n| n % 9 == 4)));
    assert_eq!(found("key=0x6b34"), found("key=k4"));
    assert_eq!(found("key=k"), numbers(0..0));
    let with_digits = |digits: &str| numbers((0..700).filter(|n| n.to_string().contains(digits)));
    assert_eq!(found("from=oldest&q=3&scope=values&seconds=15"), with_digits("3"));
    assert_eq!(found("q=K4"), found("key=k4"));
    assert_eq!(
        found("from=offset&at=70&partition=2"),
        numbers((0..700).filter(|n| n * n % 7 % 3 == 2).skip(70))
    );
    assert_eq!(console.get("/topics/t/messages?partition=4").status, 404);
    assert_eq!(console.get("/topics/t/messages?from=time&at=soon").status, 400);
    assert_eq!(console.get("/topics/t/messages/0/9223372036854775807").status, 404);

    // A new record with an old timestamp still appears in follow mode.
    let following = console.get("/topics/t/messages?follow=1").header("location").to_owned();
    console.produce([record("t", 3, start_time - 60_000, "k", "replayed")]);
    assert_eq!(values(&console, &following), ["replayed"]);
}

#[test]
fn text_is_searched_in_keys_values_and_headers() {
    let console = ConsoleNode::start("");
    console.run("topics --create --topic t");
    let with_header = |value: &str, name: &'static str, content: &'static str| ProducerRecord {
        headers: vec![(name.into(), Some(content.into()))],
        ..record("t", 0, now(), "k", value)
    };
    let long_value = "x".repeat(100_000) + "needle";
    console.produce([
        record("t", 0, now(), "a-Needle", "0"),
        record("t", 0, now(), "k", long_value),
        with_header("2", "NEEDLE", "v"),
        with_header("3", "h", "needles"),
        record("t", 0, now(), "k", "need"),
    ]);
    let offsets = |query: &str| {
        let rows = console
            .get(&format!("/topics/t/messages?from=oldest&q=needle&{query}"))
            .rows();
        rows.into_iter().map(|row| row[2].clone()).collect::<String>()
    };
    let queries = [
        "",
        "scope=keys",
        "scope=values",
        "scope=headers",
        "key=k",
        "seconds=99999999999",
    ];
    assert_eq!(queries.map(offsets), ["0123", "0", "1", "23", "123", "0123"]);
    console
        .get("/topics/t/messages?q=%3Cb%3E")
        .check(200, &["No messages match. 5 records searched."]);
    console
        .get(&format!("/topics/t/messages?q={}", "x".repeat(1025)))
        .check(400, &["longer than 1024 bytes"]);
}

#[test]
fn compaction_gaps_are_skipped() {
    let console = ConsoleNode::start("");
    console.run("topics --create --topic t --config cleanup.policy=compact --config segment.ms=1 --config min.cleanable.dirty.ratio=0");
    let key = |n: i64| {
        if n % 1000 == 0 {
            n.to_string()
        } else {
            "often".to_owned()
        }
    };
    console.produce((0..5000).map(|n| record("t", 0, now() - 5000, &key(n), n.to_string())));
    console.produce([record("t", 0, now(), "last", "5000")]);
    let expected = [0, 1000, 2000, 3000, 4000, 4999, 5000];
    eventually("the log is compacted", || {
        (console.get("/topics/t/messages?from=oldest").rows().len() == expected.len()).then_some(())
    });
    assert_eq!(
        values(&console, "/topics/t/messages?from=oldest"),
        numbers(expected.into_iter())
    );
    assert_eq!(
        values(&console, "/topics/t/messages"),
        numbers(expected.into_iter().rev())
    );
    assert_eq!(console.get("/topics/t/messages/0/1500").status, 404);
}

#[test]
fn transactional_records_show_their_outcome() {
    let console = ConsoleNode::start("");
    console.run("topics --create --topic t");
    // The second producer leaves its transaction open. The third producer has the same transactional ID, so it aborts that
    // transaction, and then leaves its own transaction open.
    for (value, commits) in [("first", true), ("second", false), ("third", false)] {
        let config = transactional_config("teller");
        console.with_producer(config, async |producer| {
            producer.init_transactions().await.unwrap();
            send(producer, [record("t", 0, now(), "k", value)]).await;
            if commits {
                producer.commit().await.unwrap();
            }
        });
    }
    let mut expected = [
        "first committed",
        "committed its transaction.",
        "second aborted",
        "aborted its transaction.",
        "third at or after an open transaction",
    ];
    for path in ["/topics/t/messages?from=oldest", "/topics/t/messages"] {
        let found = values(&console, path);
        assert!(
            found.len() == 5 && found.iter().zip(expected).all(|(found, end)| found.ends_with(end)),
            "{found:?}"
        );
        expected.reverse();
    }
}

#[test]
fn pages_stay_small_with_ten_megabyte_records() {
    let console = ConsoleNode::start("");
    console.run("topics --create --topic t --config max.message.bytes=40000000");
    let value = |n: usize| (0..10 << 20).map(|index| (index * (n + 1)) as u8).collect::<Vec<u8>>();
    let config = ProducerConfig {
        request_bytes_max: 40 << 20,
        ..ProducerConfig::default()
    };
    console.produce_with(
        config,
        (0..9).map(|n| record("t", 0, now(), &"<".repeat(100_000), value(n))),
    );
    // The records exceed the amount of data that one page may read, so the second page continues where the first page
    // stopped.
    let first = console.get("/topics/t/messages");
    assert!(
        first.body.len() < 50_000 && first.text().contains("Continue"),
        "{}",
        first.text()
    );
    let found = values(&console, "/topics/t/messages");
    assert!(
        found.len() == 9 && found[0].starts_with("00 09 12 1b") && found[8].ends_with("… binary, 10 MiB"),
        "{found:?}"
    );
    let one = console.get("/topics/t/messages/0/3");
    assert!(
        one.status == 200 && one.body.len() < 200_000,
        "{} bytes",
        one.body.len()
    );
    let file = console.get("/topics/t/messages/0/3/value");
    assert!(file.body == value(3) && file.header("content-disposition").starts_with("attachment"));
}

#[test]
fn every_record_of_a_compressed_legacy_message_has_a_page() {
    let mut console = ConsoleNode::start("");
    console.run("topics --create --topic t --partitions 1 --config retention.ms=-1");
    console.produce([record("t", 0, now(), "k", "v")]);
    console.cluster.nodes[0].kill();
    let segment = console.dir.path().join("data-1/t-0/00000000000000000000.log");
    std::fs::write(
        segment,
        include_bytes!("../../../wire/records/tests/fixtures/legacy.log"),
    )
    .unwrap();
    console.start_again("t");
    for offset in 0..=26 {
        let page = console.get(&format!("/topics/t/messages/0/{offset}"));
        assert_eq!(page.status, 200, "offset {offset}");
    }
}

/// Compaction in Kafka 3.x can remove the end of a log, but a leader that swaps a segment can also return no records.
#[test]
fn offsets_for_which_the_leader_returns_no_records_are_reported() {
    let mut console = ConsoleNode::start("");
    console.run("topics --create --topic t");
    console.produce((0..3).map(|n| record("t", 0, now(), "key", n.to_string())));
    let node = &mut console.cluster.nodes[0];
    node.stop();
    std::fs::write(node.data.join("t-0/00000000000000000010.log"), []).unwrap();
    console.start_again("t");
    let page = console.get("/topics/t/messages");
    page.check(200, &["returned no records for offsets 3 to 9"]);
    assert_eq!(page.rows().len(), 3);
}

#[test]
fn a_row_expands_to_indented_json_and_whole_headers() {
    let console = ConsoleNode::start("");
    let trace = format!("<b>Error\n{}Caused by: x", "\tat shop.Till.run\n".repeat(40));
    let value = format!(r#"{{"note":"{}","last":[1]}}"#, "x".repeat(1000));
    console.produce([ProducerRecord {
        headers: vec![("trace".into(), Some(trace.clone().into()))],
        ..record("t", 0, now(), "k", value)
    }]);
    let page = console.get("/topics/t/messages");
    let escaped = trace.replace("<b>", "&lt;b&gt;");
    page.check(200, &["\n  'last': [\n    1\n  ]\n}", &escaped]);
    assert!(page.rows()[0][4].ends_with("x… JSON, 1022 B 1 header"));
    let text = page.text();
    let (unfolded, _) = text.split_once("<details").unwrap();
    assert_eq!(unfolded.matches("<label").count(), 1);
}
