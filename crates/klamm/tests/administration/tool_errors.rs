//! Tests that tools name the cause of a failure and do not wait longer than Kafka's tools. Times are simulated.

use std::time::Duration;

use klamm_io::time;

use super::cluster::{SimulatedCluster, ToolOutput, with_cluster, with_properties};

/// Runs a tool and checks that it takes less than `seconds_max`.
async fn run_within(cluster: &SimulatedCluster, seconds_max: u64, servers: &str, line: &str) -> ToolOutput {
    let start = cluster.now();
    let output = cluster.run_at(servers, line).await;
    let elapsed = cluster.now() - start;
    assert!(
        elapsed < Duration::from_secs(seconds_max),
        "{line} took {elapsed:?}: {output:?}"
    );
    output
}

#[test]
fn a_closed_port_fails_as_quickly_as_in_the_kafka_tools() {
    with_cluster(|cluster| async move {
        let output = run_within(&cluster, 1, "n1:1,n2:1", "broker-api-versions").await;
        let expected = "Request METADATA failed on brokers [n1:1 (id: -1 rack: null isFenced: false), n2:1 (id: -2 rack: null \
                        isFenced: false)]\nCaused by: connection to n2:1 failed";
        assert!(output.code == 1 && output.err.starts_with(expected), "{output:?}");
        assert_eq!(
            run_within(&cluster, 1, "n1:1,n2:9092", "broker-api-versions")
                .await
                .code,
            0
        );

        let output = run_within(
            &cluster,
            5,
            "n1:1",
            "console-consumer --topic t --group g --timeout-ms 4000",
        )
        .await;
        assert!(output.err.contains("No bootstrap server responded."), "{output:?}");
        let output = run_within(&cluster, 11, "n1:1", "consumer-perf-test --topic t --num-records 1").await;
        assert!(output.out.contains("timeout (10000 ms) exceeded"), "{output:?}");
    });
}

#[test]
fn a_leaderless_partition_is_reported_without_waiting_for_a_leader() {
    with_cluster(|mut cluster| async move {
        cluster.create_topic("t", "1,3").await;
        cluster
            .output("consumer-groups --reset-offsets --group g --topic t --to-earliest --execute")
            .await;
        cluster.kill(3);
        time::sleep(Duration::from_secs(30)).await;

        let output = run_within(&cluster, 3, "n1:9092", "consumer-groups --describe --group g").await;
        let rows: Vec<String> = output
            .out
            .lines()
            .skip(2)
            .map(|row| Vec::from_iter(row.split_whitespace()).join(" "))
            .collect();
        assert_eq!(rows, ["g t 0 0 0 0 - - -", "g t 1 0 - - - - -"]);

        let output = run_within(&cluster, 1, "n1:9092", "lag").await;
        let expected = "Cannot determine the lag for t-1: The partition has no leader. Start a broker that has one of its replicas.\n";
        assert_eq!((output.err.as_str(), output.code), (expected, 1));
    });
}

#[test]
fn describing_topics_does_not_wait_for_a_stopped_broker() {
    with_properties("broker.session.timeout.ms=9000", |cluster| async move {
        cluster.create_topic("t", "1:2:3").await;
        let quorum = cluster.output("metadata-quorum describe --json").await;
        let stopped = if quorum.contains("\"leaderId\":3") { 2 } else { 3 };
        cluster.pause(stopped);
        // Metadata names a random broker as the controller, so repeat the command.
        for _ in 0..20 {
            let output = run_within(&cluster, 1, "n1:9092", "topics --describe --topic t").await;
            assert!(
                output.out.contains("Isr: 1,2,3"),
                "the broker is still unfenced: {output:?}"
            );
        }
    });
}

#[test]
fn a_reset_file_is_read_completely_and_its_mistakes_are_named() {
    with_cluster(|cluster| async move {
        cluster.output("topics --create --topic orders --partitions 2").await;
        cluster
            .output(
                "producer-perf-test --topic orders --num-records 10 --record-size 1 --throughput -1 \
                        --key-distribution range --record-key-range 10",
            )
            .await;
        cluster.write("/plan.csv", "\u{feff}orders,0,1\r\norders,1,2\r\n");
        cluster
            .output("consumer-groups --reset-offsets --group a,b --from-file /plan.csv --execute")
            .await;
        // The exported file has a quoted group with a comma, and is read back.
        let export = "consumer-groups --reset-offsets --all-groups --dry-run --export";
        let exported = cluster.output(&format!("{export} --all-topics --to-current")).await;
        let mut rows = Vec::from_iter(exported.split_whitespace());
        rows.sort_unstable();
        assert_eq!(rows, ["\"a,b\",orders,0,1", "\"a,b\",orders,1,2"]);
        cluster.write("/plan.csv", &format!("\u{feff}{exported}"));
        assert_eq!(
            cluster.output(&format!("{export} --from-file /plan.csv")).await,
            exported
        );

        for (file, expected) in [
            (
                "orders,0,0\nordres,1,0\n",
                "The topic 'ordres' in /plan.csv does not exist. Did you mean 'orders'?\n",
            ),
            ("orders,7,0\n", "The partitions \"orders-7\" do not exist\n"),
            (
                "orders,0,0\norders,1,x\n",
                "Cannot parse /plan.csv: line 2: the offset 'x' is not an integer\n",
            ),
        ] {
            cluster.write("/plan.csv", file);
            let line = "consumer-groups --reset-offsets --group a,b --from-file /plan.csv --execute";
            assert_eq!(run_within(&cluster, 1, "n1:9092", line).await.err, expected);
        }
        assert_eq!(
            cluster.output(&format!("{export} --all-topics --to-current")).await,
            exported
        );
    });
}

#[test]
fn every_json_file_may_have_a_byte_order_mark_and_trailing_text() {
    with_cluster(|cluster| async move {
        cluster.create_topic("t", "1").await;
        let entry = r#"{"topic":"t","partition":0,"offset":0,"replicas":[1]}"#;
        for line in [
            "leader-election --election-type preferred --path-to-json-file /f",
            "delete-records --offset-json-file /f",
            "reassign-partitions --verify --reassignment-json-file /f",
            "reassign-partitions --generate --broker-list 1 --topics-to-move-json-file /f",
        ] {
            cluster.write(
                "/f",
                &format!("\u{feff}{{\"partitions\":[{entry}],\"topics\":[{entry}]}}\r\nEOF\r\n"),
            );
            let output = cluster.run(line).await;
            let warning = "WARN Ignoring the text after the JSON document in /f, from line 2 on.\n";
            assert_eq!((output.code, output.err.as_str()), (0, warning), "{line}: {output:?}");
            cluster.write("/f", "{\"partitions\":[\n{},]}");
            let output = cluster.run(line).await;
            assert!(
                output.code == 1 && (output.out + &output.err).contains("trailing comma at line 2 column 4"),
                "{line}"
            );
        }
    });
}
