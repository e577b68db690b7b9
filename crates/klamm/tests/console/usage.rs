//! Tests the views of who does what: `klamm top`, the Clients pages, the counters, rebalances, slow requests and quotas.

use klamm_builders::batches;
use klamm_builders::requests::{self, consumer_heartbeat, join_consumer_group};
use klamm_testkit::{ConnectionOptions, ProcessCluster, Signal, combined_output, failure_output, success_output};
use klamm_types::Timestamp;
use serde_json::Value;

use super::console_node::{ConsoleNode, eventually};
use crate::process::{klamm, reserve_port_pair};

fn run_with(console: &ConsoleNode, line: &str, input: &str) -> std::process::Output {
    klamm_testkit::run_with_input(&mut console.cluster.nodes[0].tool(line), input)
}

fn read_json(console: &ConsoleNode, line: &str) -> Value {
    serde_json::from_slice(&run_with(console, &format!("{line} --json"), "").stdout).unwrap()
}

fn column(rows: &Value, field: &str) -> Vec<String> {
    let to_text = |row: &Value| row[field].as_str().map_or(row[field].to_string(), str::to_owned);
    rows.as_array().unwrap().iter().map(to_text).collect()
}

/// Starts three nodes, of which only the first has a console.
fn start_cluster(extra: &str) -> ConsoleNode {
    let dir = tempfile::tempdir().unwrap();
    let port = reserve_port_pair();
    let cluster = ProcessCluster::start(dir.path(), 3, klamm, |id| {
        let console = if id == 1 {
            format!("klamm.console.listeners=:{port}")
        } else {
            String::new()
        };
        format!("listener.security.protocol.map=CLIENTS:PLAINTEXT,CONTROLLER:PLAINTEXT\n{console}\n{extra}")
    });
    ConsoleNode { cluster, port, dir }
}

#[test]
fn short_lived_writers_and_readers_lead_every_view() {
    let console = ConsoleNode::start("");
    console.run("topic create orders idle -p 4");
    let line = |key: &str| format!("{key}:{}\n", "v".repeat(1000));
    let input = line("hot").repeat(400) + &line("cold").repeat(100);
    for _ in 0..2 {
        success_output(&run_with(
            &console,
            "produce orders --key-separator : --partitioner murmur2 --key-format text --value-format text -X client.id=job",
            &input,
        ));
    }
    console.run("consume orders -e --key hot --partition 0-3 -X client.id=reader");
    success_output(&run_with(
        &console,
        "produce orders --value-format text -X client.id=job",
        &line("last").repeat(200),
    ));

    let top = read_json(&console, "top");
    assert_eq!(column(&top["rows"], "clientId")[..2], ["job", "reader"]);
    let [written, read] = [(0, "bytesInPerSecond"), (1, "bytesOutPerSecond")]
        .map(|(row, field)| top["rows"][row][field].as_f64().unwrap());
    assert!((1.15..1.25).contains(&(written / read)), "{top}");
    assert_eq!(
        column(&read_json(&console, "top --by topic")["rows"], "topic"),
        ["orders"]
    );
    let rows = console.get("/topics/orders/clients?by=client&sort=out").rows();
    assert_eq!(
        [&rows[0][0], &rows[1][0]],
        ["readerUser:ANONYMOUS", "jobUser:ANONYMOUS"]
    );
    for count in [0, 1200] {
        let line = format!("klamm_user_produced_records_total{{user=\"User:ANONYMOUS\",topic=\"orders\"}} {count}\n");
        assert!(console.metrics().contains(&line), "{line}");
    }
    assert_eq!(read_json(&console, "top --sort out")["rows"][0]["clientId"], "reader");
    assert!(read_json(&console, "top --topic idle")["keysError"].is_null());

    let topics = &read_json(&console, "topic list")["topics"];
    assert!(
        topics[0]["lastWriteAt"].is_null() && topics[0]["sizeBytes"] == 0,
        "{topics}"
    );
    assert!(
        topics[1]["lastReadAt"].is_i64() && topics[1]["sizeBytes"].as_u64() > Some(1_200_000),
        "{topics}"
    );

    let one = read_json(&console, "top --topic orders");
    assert_eq!(one["keys"][0]["key"], "hot", "{one}");
    assert_eq!(
        one["partitions"][0]["partition"],
        klamm_client::partition_for_key(b"hot", 4)
    );

    let asked = combined_output(&run_with(&console, "topic delete orders idle", ""), true);
    for expected in [
        "by \"job\" of User:ANONYMOUS at 127.0.0.1",
        "orders was read",
        "No use of idle is known since",
    ] {
        assert!(asked.contains(expected), "{asked}");
    }
}

#[test]
fn a_quota_is_set_listed_shown_as_throttling_and_removed() {
    let console = ConsoleNode::start("");
    console.run("quota set --client-id job --produce 20KiB/s --request-time 500%");
    console.run("quota set --default-address --connections 1000");
    let listed = eventually("both quotas are listed", || {
        Some(console.run("quota list")).filter(|text| text.lines().count() == 3)
    });
    assert!(
        listed.contains("20.0 KiB/s") && listed.contains("500%") && listed.contains("(default)"),
        "{listed}"
    );
    // The throttle is longer than the node has been running, but only its elapsed part counts.
    console.run("topic create t");
    let mut connection = ConnectionOptions::new("job")
        .connect(console.cluster.nodes[0].port)
        .unwrap();
    let batch = batches::keyless(Timestamp(0), &vec![b'v'; 1_000_000]);
    assert!(
        connection
            .call(9, &requests::produce("t", 0, batch, 1, 5000))
            .unwrap()
            .throttle_time_ms
            > 30_000
    );
    for by in ["client", "topic"] {
        let top = read_json(&console, &format!("top --by {by} --sort throttled"));
        let percent = top["rows"][0]["throttledPercent"].as_f64().unwrap();
        assert!(0.0 < percent && percent <= 100.0, "{top}");
    }
    console.run("quota set --user a --consume 1MiB/s");
    eventually("the user's quota is listed", || {
        console.run("quota list").contains("1.0 MiB/s").then_some(())
    });
    let printed = combined_output(
        &run_with(&console, "quota set --client-id other --consume 1KiB/s", ""),
        true,
    );
    assert!(
        printed.contains("consume=1.0 KiB/s for client-id \"other\"") && printed.contains("that of user \"a\""),
        "{printed}"
    );
    console.run("quota remove --client-id job produce");
    eventually("one limit remains", || {
        (column(&read_json(&console, "quota list")["quotas"], "limits")[0] == r#"{"request_percentage":500.0}"#)
            .then_some(())
    });
    for (line, expected) in [
        ("quota remove --user nobody", "no such quota"),
        ("quota set --user a --connections 5", "per address"),
        ("quota set --user a --produce 10Gb", "bytes such as"),
    ] {
        assert!(
            failure_output(&run_with(&console, line, "")).contains(expected),
            "{line}"
        );
    }
}

#[test]
fn a_group_shows_the_causes_of_its_rebalances() {
    let console = ConsoleNode::start("");
    success_output(&run_with(&console, "produce t", "v"));
    console.run("consume t -e --group classic -X client.id=once -X group.protocol=classic");
    let rebalances = &read_json(&console, "group describe classic")["groups"][0]["rebalances"];
    let causes = column(rebalances, "cause");
    assert!(causes[0].starts_with("left") && causes[1] == "joined", "{rebalances}");
    assert_eq!(column(rebalances, "clientId"), ["once"; 2]);
    assert!(rebalances[1]["durationMs"].is_i64());

    let mut connection = ConnectionOptions::new("app")
        .connect(console.cluster.nodes[0].port)
        .unwrap();
    let describe = || read_json(&console, "group describe modern")["groups"][0]["rebalances"].clone();
    for member in ["a", "b"] {
        assert_eq!(
            connection
                .call(1, &join_consumer_group("modern", member, "t"))
                .unwrap()
                .error_code,
            0
        );
    }
    assert!(describe()[0]["durationMs"].is_null());
    for member in ["a", "b"] {
        assert_eq!(
            connection
                .call(1, &consumer_heartbeat("modern", member, -1))
                .unwrap()
                .error_code,
            0
        );
    }
    let rebalances = describe();
    assert_eq!(column(&rebalances, "cause"), ["left", "left", "joined", "joined"]);
    assert_eq!(column(&rebalances, "memberId"), ["b", "a", "b", "a"]);
    assert!(
        !column(&rebalances, "durationMs").contains(&"null".to_owned()),
        "{rebalances}"
    );
    assert_eq!(console.get("/group?id=modern").rows()[0][2..], ["appb", "left"]);
}

#[test]
fn a_slow_request_names_its_follower_and_a_waiting_fetch_is_not_slow() {
    let mut console = start_cluster("klamm.slow.request.ms=300");
    console.run("topics --create --topic t --replica-assignment 1:2");
    console.run("consume t -e");
    console.cluster.nodes[0]
        .tool("console-consumer --topic t --partition 0 --timeout-ms 1500")
        .output()
        .unwrap();
    let mut connection = ConnectionOptions::new("waiting")
        .connect(console.cluster.nodes[0].port)
        .unwrap();
    let follower = console.cluster.nodes[1].process.as_ref().unwrap();
    follower.signal(Signal::STOP);
    let produce = requests::produce("t", 0, batches::keyless(Timestamp(0), b"v"), -1, 800);
    for _ in 0..2 {
        connection.call(9, &produce).unwrap();
    }
    follower.signal(Signal::CONT);
    let log = console.cluster.nodes[0].stop();
    let slow = Vec::from_iter(log.lines().filter(|line| line.contains("slow request: Produce")));
    assert!(
        slow.len() == 1 && slow[0].contains("follower 2 of t-0") && slow[0].contains("\"waiting\""),
        "{log}"
    );
    assert!(
        !log.contains("slow request: Fetch from the client \"console-consumer"),
        "{log}"
    );
}

#[test]
fn every_view_names_a_broker_that_it_lacks() {
    let mut console = start_cluster("");
    console.run("topics --create --topic t --replica-assignment 2");
    success_output(&run_with(&console, "produce t -X client.id=job", &"v".repeat(100_000)));
    assert!(console.get("/clients").rows()[0][0].starts_with("job"));
    console.cluster.nodes[2].kill();
    let overview = eventually("node 3 is fenced", || {
        Some(console.get("/").text()).filter(|text| text.contains("fenced"))
    });
    assert!(
        overview.contains("not healthy") && !overview.contains("notice good"),
        "{overview}"
    );
    let note = "Not counted: broker 3, because it is fenced.";
    console.get("/clients").check(200, &[note]);
    assert!(console.run("topic list").trim_end().ends_with('?'));
    for (line, is_success) in [("top", false), ("topic list", true)] {
        assert!(
            combined_output(&run_with(&console, line, ""), is_success).contains(note),
            "{line}"
        );
    }
}

#[test]
fn a_requested_election_is_credited_to_its_client() {
    let console = start_cluster("auto.leader.rebalance.enable=false");
    console.run("topics --create --topic t --replica-assignment 1:2");
    let plan = console.dir.path().join("plan.json");
    std::fs::write(
        &plan,
        r#"{"version":1,"partitions":[{"topic":"t","partition":0,"replicas":[2,1]}]}"#,
    )
    .unwrap();
    console.run(&format!(
        "reassign-partitions --execute --reassignment-json-file {}",
        plan.display()
    ));
    console.run("leader-election --election-type preferred --topic t --partition 0");
    eventually("the election has a requester", || {
        let rows = console.get("/changes").rows();
        rows.iter()
            .any(|row| row[2].contains("changed leader") && row[3].contains("ANONYMOUS"))
            .then_some(())
    });
}

#[test]
fn a_group_is_described_once_a_hung_broker_is_fenced() {
    let console = start_cluster("");
    console.run("topics --create --topic t --replica-assignment 1,3");
    console.run("consumer-groups --group g --topic t:0 --reset-offsets --to-earliest --execute");
    let hung = console.cluster.nodes[2].process.as_ref().unwrap();
    hung.signal(Signal::STOP);
    let printed = combined_output(&run_with(&console, "lag g", ""), true);
    hung.signal(Signal::CONT);
    assert!(
        printed.contains("LAG-SECONDS") && printed.contains("no row, such as t-1"),
        "{printed}"
    );
}
