//! Tests that the console, the metrics and the command-line tool report a group's time lag by the arrival of its records, and that an
//! offset reset matches its preview.

use std::ops::Range;

use klamm_builders::requests::join_consumer_group;
use klamm_testkit::ConnectionOptions;

use super::console_node::{ConsoleNode, eventually, now, record, send};
use crate::clients::transactional_config;

/// A function that returns a group's lag in records and in seconds.
type LagSource<'a> = &'a dyn Fn() -> (i64, f64);

fn commit(console: &ConsoleNode, group: &str, topic: &str, offset: i64) {
    console.run(&format!(
        "consumer-groups --group {group} --topic {topic} --reset-offsets --to-offset {offset} --execute"
    ));
}

/// Returns the times between which the records of `action` have arrived, and waits so that later records are distinct.
fn time_of(action: impl FnOnce()) -> Range<i64> {
    let start = now();
    action();
    let arrival = start..now();
    klamm_testkit::wait_until(|| now() > arrival.end + 3000);
    arrival
}

/// Checks a group's lag. `arrival` is that of its first unread record.
fn check(console: &ConsoleNode, group: &str, records: i64, arrival: Option<&Range<i64>>) {
    let from_page = || {
        let row = console.get(&format!("/group?id={group}")).rows().remove(0);
        let seconds = row[3].split(' ').collect::<Vec<_>>();
        let part = |pair: &[&str]| pair[0].parse::<f64>().unwrap() * if pair[1] == "min" { 60.0 } else { 1.0 };
        (row[2].parse().unwrap(), seconds.chunks(2).map(part).sum())
    };
    let from_tool = || {
        let printed = console.run(&format!("lag --group {group}"));
        let cells: Vec<&str> = printed.lines().nth(1).unwrap().split_whitespace().collect();
        (cells[5].parse().unwrap(), cells[6].parse().unwrap())
    };
    let from_metrics = || {
        let text = console.metrics();
        let value = |name: &str| {
            let line = text
                .lines()
                .find(|line| line.starts_with(&format!("{name}{{consumergroup=\"{group}\"")));
            line.map_or(-1.0, |line| line.rsplit(' ').next().unwrap().parse::<f64>().unwrap())
        };
        (
            value("kafka_consumergroup_lag") as i64,
            value("kafka_consumergroup_lag_seconds"),
        )
    };
    // Poll the metrics, because a scrape that immediately follows another scrape may return cached offsets.
    eventually("the metrics have the commit", || {
        (from_metrics().0 == records).then_some(())
    });
    let sources: [(&str, LagSource<'_>); 3] = [("page", &from_page), ("tool", &from_tool), ("metrics", &from_metrics)];
    for (source, probe) in sources {
        let age = |since: Option<i64>| since.map_or(0.0, |since| (now() - since) as f64 / 1000.0);
        // A scrape can return the result of the previous second.
        let min = age(arrival.map(|arrival| arrival.end)) - 2.0;
        let (reported_records, seconds) = probe();
        let max = age(arrival.map(|arrival| arrival.start)) + 1.0;
        assert!(
            reported_records == records && (min..=max).contains(&seconds),
            "{group} by {source}: {reported_records}, {seconds} s"
        );
    }
}

#[test]
fn lag_is_unknown_if_an_assigned_partition_has_no_commit() {
    let console = ConsoleNode::start("");
    console.run("topics --create --topic t --partitions 2");
    console.produce((0..1000).map(|_| record("t", 1, now(), "k", "v")));
    let mut connection = ConnectionOptions::new("test")
        .connect(console.cluster.nodes[0].port)
        .unwrap();
    commit(&console, "complete", "t:1", 1000);
    for group in ["complete", "partial"] {
        commit(&console, group, "t:0", 0);
        assert_eq!(
            connection
                .call(1, &join_consumer_group(group, "m", "t"))
                .unwrap()
                .error_code,
            0
        );
    }
    let rows = eventually("both groups are stable", || {
        Some(console.get("/groups").rows()).filter(|rows| rows.len() == 2 && rows.iter().all(|row| row[2] == "Stable"))
    });
    assert_eq!(rows[0][3..], ["0", "0 s", "caught up"]);
    assert_eq!(rows[1][3..], ["–"; 3]);
}

#[test]
fn lag_is_accurate_for_stopped_slow_and_caught_up_consumers() {
    let console = ConsoleNode::start("");
    console.run("topics --create --topic t");
    // The event times are an hour old.
    let produce = || console.produce((0..5).map(|_| record("t", 0, now() - 3_600_000, "k", "v")));
    let [first, second] = [(); 2].map(|()| time_of(produce));
    commit(&console, "stopped", "t", 1);
    commit(&console, "done", "t", 10);
    for (offset, arrival) in [(3, &first), (7, &second)] {
        commit(&console, "slow", "t", offset);
        check(&console, "slow", 10 - offset, Some(arrival));
        check(&console, "stopped", 9, Some(&first));
    }
    check(&console, "done", 0, None);

    let offsets_file = console.dir.path().join("below.json");
    std::fs::write(
        &offsets_file,
        r#"{"version":1,"partitions":[{"topic":"t","partition":0,"offset":5}]}"#,
    )
    .unwrap();
    console.run(&format!("delete-records --offset-json-file {}", offsets_file.display()));
    assert_eq!(
        console.get("/group?id=stopped").rows()[0][4],
        "unread records deleted 1"
    );
}

#[test]
fn time_lag_skips_transaction_markers_and_has_a_lower_limit_after_a_restart() {
    let mut console = ConsoleNode::start("");
    console.run("topics --create --topic moves");
    let commit_one = || {
        console.with_producer(transactional_config("teller"), async |producer| {
            producer.init_transactions().await.unwrap();
            send(producer, [record("moves", 0, now(), "k", "v")]).await;
            producer.commit().await.unwrap();
        });
    };
    let [_, second] = [(); 2].map(|()| time_of(commit_one));
    eventually("both markers are written", || {
        (console.get("/topics/moves/messages").rows().len() == 4).then_some(())
    });
    commit(&console, "before-a-marker", "moves", 1);
    check(&console, "before-a-marker", 3, Some(&second));
    commit(&console, "before-the-last-marker", "moves", 3);
    check(&console, "before-the-last-marker", 1, None);

    console.cluster.nodes[0].stop();
    console.start_again("moves");
    let lags: serde_json::Value = serde_json::from_str(&console.run("lag --json")).unwrap();
    let [waiting, done] = [0, 1].map(|index| &lags["lags"][index]);
    assert!(
        waiting["lagSeconds"].as_f64() > Some(2.0) && waiting["isLagSecondsLowerLimit"] == true,
        "{lags}"
    );
    assert_eq!(done["lagSeconds"], 0.0);
}

#[test]
fn a_backlog_of_large_batches_has_its_lag() {
    let console = ConsoleNode::start("");
    console.run("topic create t -p 24");
    console.produce((0..96).map(|n| record("t", n % 24, now(), "k", vec![b'v'; 900_000])));
    commit(&console, "g", "t", 0);
    assert_eq!(console.run("lag").lines().count(), 25);
    assert!(
        console
            .metrics()
            .contains("kafka_consumergroup_lag_sum{consumergroup=\"g\",topic=\"t\"} 96\n")
    );
}

#[test]
fn a_stopped_group_is_not_caught_up_with_records_in_a_partition_without_a_commit() {
    let console = ConsoleNode::start("");
    console.run("topic create t -p 3");
    commit(&console, "g", "t:0", 0);
    console.produce([record("t", 1, now(), "k", "v")]);
    let described: serde_json::Value = serde_json::from_str(&console.run("group describe g --json")).unwrap();
    let printed = console.cluster.nodes[0].tool("lag g").output().unwrap();
    assert!(klamm_testkit::combined_output(&printed, true).contains("no row, such as t-1"));
    let group = &described["groups"][0];
    assert!(
        group["totalLag"].is_null() && group["offsets"].as_array().unwrap().len() == 2,
        "{group}"
    );
    assert_eq!(
        console.get("/group?id=g").rows()[1][4..6],
        ["no committed offset –", "1"]
    );
    let rows = eventually("the group is listed", || {
        Some(console.get("/groups").rows()).filter(|rows| !rows.is_empty())
    });
    assert_eq!(rows[0][3..], ["–"; 3]);
}

#[test]
fn lag_queries_are_not_counted_as_consumer_traffic_or_throttled() {
    let console = ConsoleNode::start("");
    console.run("topics --create --topic t");
    let start_time = now() - 20_000;
    console.produce([record("t", 0, start_time, "k", vec![b'v'; 500_000])]);
    commit(&console, "g", "t", 0);
    console.run("configs --entity-type clients --entity-default --alter --add-config consumer_byte_rate=1000");
    for _ in 0..3 {
        assert_eq!(console.get("/group?id=g").rows()[0][2], "1");
    }
    let metrics = console.metrics();
    for expected in [
        "kafka_consumergroup_lag_sum{consumergroup=\"g\",topic=\"t\"} 1",
        "kafka_server_brokertopicmetrics_bytesout_total{topic=\"t\"} 0",
        "kafka_topic_partition_current_offset{topic=\"t\",partition=\"0\"} 1",
        "kafka_topic_partitions{topic=\"t\"} 1",
        "klamm_group_lag_unknown 0",
    ] {
        assert!(metrics.lines().any(|line| line == expected), "{expected}");
    }
}

#[test]
fn offsets_are_reset_only_as_previewed() {
    let console = ConsoleNode::start("");
    console.run("topics --create --topic t --partitions 2");
    console.produce((0..20).map(|n| record("t", n % 2, now(), "k", "v")));
    console
        .run("configs --entity-type groups --entity-name queue --alter --add-config share.auto.offset.reset=earliest");
    console.run("console-share-consumer --topic t --group queue --max-messages 20");
    commit(&console, "g", "t", 4);
    let preview = |group: &str, form: &str| {
        let page = console.post(&format!("/group/offsets?id={group}&topic=t"), "", form);
        let hidden = |name: &str| {
            page.text()
                .split_once(&format!("name=\"{name}\" value=\""))
                .unwrap()
                .1
                .split('"')
                .next()
                .unwrap()
                .to_owned()
        };
        (
            page.rows(),
            format!("topic-id={}&moves={}", hidden("topic-id"), hidden("moves")),
        )
    };
    let set = |group: &str, form: &str| {
        console
            .post(&format!("/group/offsets/set?id={group}&topic=t"), "", form)
            .status
    };
    let positions = |group: &str| {
        console
            .get(&format!("/group?id={group}"))
            .rows()
            .into_iter()
            .filter_map(|row| row.get(4).cloned())
            .collect::<Vec<_>>()
    };

    let (rows, form) = preview("g", "p0=1&p1=99");
    assert_eq!(rows[0], ["0", "4", "1", "9", "reprocesses 3 records"]);
    assert_eq!(
        rows[1],
        [
            "1",
            "4",
            "10",
            "0",
            "skips 6 records adjusted to the nearest valid offset"
        ]
    );
    assert_eq!(positions("g"), ["4", "4"]);
    commit(&console, "g", "t", 5);
    assert_eq!((set("g", &form), positions("g")), (409, vec!["5".to_owned(); 2]));
    assert_eq!(set("g", &preview("g", "p0=1&others=end").1), 303);
    assert_eq!(positions("g"), ["1", "10"]);

    eventually("the share group is empty", || {
        (set("queue", &preview("queue", "p1=7&others=start").1) == 303).then_some(())
    });
    assert_eq!(positions("queue"), ["0", "7"]);
}
