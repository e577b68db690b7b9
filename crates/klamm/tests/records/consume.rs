//! Tests where `klamm consume` starts and stops, what a group commits, and the exit codes.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::process::Stdio;
use std::time::Duration;

use klamm_testkit::{Process, Signal, WAIT_TIMEOUT, eventually, failure_output, send_signal};

use super::{check, check_failure, send, start_node};

#[test]
fn options_select_the_records() {
    let node = start_node("");
    node.run("topics --create --topic t --partitions 40");
    check(&node, "consume t --tail 3", "");
    check(&node, "consume t --until-end", "");
    let line = |n: usize| {
        format!(
            "{{\"partition\":{},\"timestamp\":{n},\"key\":{n},\"value\":[{n}]}}\n",
            if n < 35 { n } else { n % 2 }
        )
    };
    send(
        &node,
        "produce t --json --key-format int64",
        &(0..200).map(line).collect::<String>(),
    );
    send(&node, "produce t --partition 3 -H source=shop", "new");
    for (options, expected) in [
        ("--tail 4", "[197] [198] [199] new"),
        ("--tail 3 --filter value[0]<34", "[31] [32] [33]"),
        ("--tail 5 --filter value[0]<2", "[0] [1]"),
        ("--tail 9 --partition 3-4,7", "[3] [4] [7] new"),
        ("--since 1h --until-end", "new"),
        ("--since 2999-01-01 --until-end", ""),
        ("--partition 1 --offset 1 -n 2", "[35] [37]"),
        ("-e --key 150 --key-format int64 --key-separator :", "150:[150]"),
        ("-e --key 150", "[150]"),
        ("-e --filter header.source=shop --contains NEW", "new"),
    ] {
        check(&node, &format!("consume t {options}"), expected);
    }
    for options in ["", "-X max.poll.records=7"] {
        assert_eq!(node.run(&format!("consume t -e {options}")).lines().count(), 201);
    }
    for (line, expected) in [
        ("consume missing", "Topic missing does not exist"),
        ("consume t --partition 40", "has no partition 40"),
        ("consume t --partition 2 --offset 5", "from 0 to 1"),
        ("consume t --offset 0", "--partition"),
        ("consume t --filter total", "The filter needs"),
        ("consume t --group g --tail 1", "cannot be used with"),
        ("consume t --tail 1 --value-format int64", "its size is not 8 bytes"),
    ] {
        check_failure(&node, line, "", expected);
    }
    assert!(!node.run("topics --list").contains("missing"));

    let mut follower = Process::spawn(node.node().tool("consume t --tail 1 --follow").stdout(Stdio::piped())).unwrap();
    let mut lines = BufReader::new(follower.stdout.take().unwrap()).lines();
    assert_eq!(lines.next().unwrap().unwrap(), "new");
    send(&node, "produce t", "newer");
    assert_eq!(lines.next().unwrap().unwrap(), "newer");
    drop(lines);
    send(&node, "produce t", "into a closed pipe");
    assert!(follower.wait_timeout(WAIT_TIMEOUT).unwrap().unwrap().success());
}

#[test]
fn a_group_commits_exactly_what_was_printed() {
    let node = start_node("");
    for protocol in ["classic", "consumer"] {
        send(&node, &format!("produce {protocol}"), "a\nb\nc\n");
        let consume = format!("consume {protocol} --group {protocol} -X group.protocol={protocol} --until-end");
        if let Ok(full) = File::options().write(true).open("/dev/full") {
            let output = node.node().tool(&consume).stdout(full).output().unwrap();
            assert!(failure_output(&output).contains("Cannot write to standard output"));
        }
        check(&node, &format!("{consume} -n 1"), "a");
        check(&node, &consume, "b c");
        check(&node, &consume, "");
    }
    // The last offset is a transaction marker.
    node.run("producer-perf-test --topic classic --num-records 1 --record-size 1 --throughput -1 --transactional-id x");
    eventually("the marker is written", || {
        node.run("get-offsets --topic classic").contains(":0:5").then_some(())
    });
    assert_eq!(
        node.run("consume classic --group classic -e"),
        node.run("consume classic --tail 1")
    );
    let lags: serde_json::Value = serde_json::from_str(&node.run("lag --group classic --json")).unwrap();
    assert_eq!(lags["lags"][0]["currentOffset"], 5);
    assert!(
        node.run("consume __consumer_offsets --tail 1 --filter value.offset=5")
            .contains("\"leaderEpoch\":0")
    );
}

#[test]
fn a_group_stops_before_a_record_that_is_not_decoded() {
    let node = start_node("");
    // The second value has the unknown schema ID 99.
    send(&node, "produce t --value-format hex", "61\n000000006302\n62");
    for options in ["--group h --filter value.cents=1", "--group g --json"] {
        check_failure(
            &node,
            &format!("consume t -e {options}"),
            "",
            "The group stays at this record",
        );
    }
    let rest = node.run("consume t -e --offset 1 --value-format hex");
    assert_eq!(rest.lines().count(), 2);
    assert_eq!(node.run("consume t -e --group g --value-format hex"), rest);
}

#[test]
fn a_blocked_output_does_not_end_the_group_membership() {
    let node = start_node(SHORT_SESSIONS);
    send(&node, "produce t", &several_pipes_of_lines());
    let mut members = ["classic", "consumer"].map(|protocol| {
        let line = format!("consume t -e --group {protocol} -X group.protocol={protocol} {SHORT_SESSION_OPTIONS}");
        let mut member = Process::spawn(node.node().tool(&line).stdout(Stdio::piped())).unwrap();
        let mut lines = BufReader::new(member.stdout.take().unwrap()).lines();
        lines.next().unwrap().unwrap();
        (line, member, lines)
    });
    // The reader pauses for longer than the session timeout.
    assert!(members[0].1.wait_timeout(Duration::from_secs(5)).unwrap().is_none());
    for (line, mut member, lines) in members {
        assert_eq!(1 + lines.map_while(Result::ok).count(), LINES, "{line}");
        assert!(member.wait_timeout(WAIT_TIMEOUT).unwrap().unwrap().success());
        check(&node, &line, "");
    }
}

#[test]
fn a_rejected_last_commit_is_a_failure() {
    let node = start_node(SHORT_SESSIONS);
    send(&node, "produce t", &several_pipes_of_lines());
    let line = format!("consume t --group g -n {LINES} {SHORT_SESSION_OPTIONS}");
    let mut member = Process::spawn(node.node().tool(&line).stdout(Stdio::piped())).unwrap();
    let mut lines = BufReader::new(member.stdout.take().unwrap()).lines();
    lines.next().unwrap().unwrap();
    send_signal(&member, Signal::STOP).unwrap();
    eventually("the session expires", || {
        node.run("consumer-groups --list --state")
            .contains("Empty")
            .then_some(())
    });
    send_signal(&member, Signal::CONT).unwrap();
    assert_eq!(1 + lines.map_while(Result::ok).count(), LINES);
    assert_eq!(member.wait_timeout(WAIT_TIMEOUT).unwrap().unwrap().code(), Some(1));
}

/// Returns lines that fit in one poll, but not in a pipe.
fn several_pipes_of_lines() -> String {
    format!("{:0999}\n", 0).repeat(LINES)
}

const LINES: usize = 300;
const SHORT_SESSIONS: &str = "group.min.session.timeout.ms=3000
group.consumer.min.session.timeout.ms=3000
group.consumer.session.timeout.ms=3000
group.consumer.min.heartbeat.interval.ms=200
group.consumer.heartbeat.interval.ms=200";
const SHORT_SESSION_OPTIONS: &str = "-X session.timeout.ms=3000 -X heartbeat.interval.ms=200";
