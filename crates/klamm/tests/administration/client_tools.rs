//! Tests `kafka-verifiable-consumer`, `kafka-consumer-perf-test`, `kafka-e2e-latency` and `kafka-client-metrics`.

use std::time::Duration;

use klamm_io::time;
use serde_json::Value;

use super::cluster::{SimulatedCluster, with_cluster};

/// Returns the events of a verifiable consumer without their timestamps.
async fn events(cluster: &SimulatedCluster, options: &str) -> Vec<Value> {
    let output = cluster
        .output(&format!("verifiable-consumer --topic t {options}"))
        .await;
    let event = |line: &str| {
        let mut event: Value = serde_json::from_str(line).unwrap();
        assert!(
            event
                .as_object_mut()
                .unwrap()
                .shift_remove("timestamp")
                .unwrap()
                .is_i64()
        );
        event
    };
    output.lines().map(event).collect()
}

/// Returns the rebalance events, each as a sign and a number of partitions: `+2` if two partitions were assigned.
fn rebalances(events: &[Value]) -> String {
    let changes = events.iter().filter_map(|event| {
        let sign = match event["name"].as_str()? {
            "partitions_assigned" => '+',
            "partitions_revoked" => '-',
            _ => return None,
        };
        Some(format!("{sign}{}", event["partitions"].as_array()?.len()))
    });
    Vec::from_iter(changes).join(" ")
}

#[test]
fn the_verifiable_consumer_reports_records_and_commits_and_resumes() {
    with_cluster(|cluster| async move {
        cluster.output("topics --create --topic t --partitions 1").await;
        cluster.output("verifiable-producer --topic t --max-messages 5").await;
        let expected = [
            r#"{"name":"startup_complete"}"#,
            r#"{"name":"partitions_assigned","partitions":[{"topic":"t","partition":0}]}"#,
            r#"{"name":"record_data","key":null,"value":"0","topic":"t","partition":0,"offset":0}"#,
            r#"{"name":"record_data","key":null,"value":"1","topic":"t","partition":0,"offset":1}"#,
            r#"{"name":"records_consumed","count":2,"partitions":[{"topic":"t","partition":0,"count":2,"minOffset":0,"maxOffset":1}]}"#,
            r#"{"name":"offsets_committed","offsets":[{"topic":"t","partition":0,"offset":2}],"success":true}"#,
            r#"{"name":"partitions_revoked","partitions":[{"topic":"t","partition":0}]}"#,
            r#"{"name":"shutdown_complete"}"#,
            r#"{"name":"shutdown_requested"}"#,
        ];
        for protocol in ["classic", "consumer"] {
            let group = format!("--group-id {protocol} --group-protocol {protocol}");
            let first = events(
                &cluster,
                &format!("{group} --max-messages 2 --verbose --close-timeout 1000"),
            )
            .await;
            assert_eq!(
                Vec::from_iter(first.iter().map(Value::to_string)),
                expected,
                "{protocol}"
            );
            let second = events(
                &cluster,
                &format!("{group} --max-messages 1 --enable-autocommit --reset-policy none"),
            )
            .await;
            let [.., consumed, revoked, _, _] = &second[..] else {
                panic!("{second:?}")
            };
            assert_eq!(consumed["partitions"][0]["minOffset"], 2);
            assert_eq!(
                revoked["name"], "partitions_revoked",
                "an automatic commit is not reported"
            );
            let lag = cluster.output(&format!("lag --group {protocol} --json")).await;
            assert!(lag.contains("\"currentOffset\":3"), "{lag}");
        }
        for (options, expected) in [
            (
                "--reset-policy none",
                "Undefined offset with no reset policy for partitions: [t-0]",
            ),
            (
                "--group-protocol consumer --group-remote-assignor absent",
                "UnsupportedAssignorException",
            ),
            ("--assignment-strategy a.Custom", "Cannot use the assignor a.Custom"),
        ] {
            let output = cluster
                .run(&format!(
                    "verifiable-consumer --topic t --group-id new{} {options}",
                    options.len()
                ))
                .await;
            assert!(output.err.contains(expected), "{output:?}");
        }
    });
}

#[test]
fn a_second_verifiable_consumer_takes_over_half_of_the_partitions() {
    for (options, expected) in [
        ("--assignment-strategy *.RangeAssignor", ["+2 -2 +1 -1", "+1 -1"]),
        ("--assignment-strategy *.RoundRobinAssignor", ["+2 -2 +1 -1", "+1 -1"]),
        ("--assignment-strategy *.StickyAssignor", ["+2 -2 +1 -1", "+1 -1"]),
        (
            "--assignment-strategy *.CooperativeStickyAssignor",
            ["+2 -1 +0 +0 -1", "+0 +1 -1"],
        ),
        ("--group-protocol consumer", ["+2 -1 +0 -1", "+0 +1 -1"]),
    ] {
        with_cluster(|cluster| async move {
            cluster.create_topic("t", "1,1").await;
            let options = options.replace('*', "org.apache.kafka.clients.consumer");
            let consume = async |delay: u64| {
                time::sleep(Duration::from_secs(delay)).await;
                rebalances(&events(&cluster, &format!("--group-id g --max-messages 1 {options}")).await)
            };
            let produce = async {
                time::sleep(Duration::from_secs(25)).await;
                let described = cluster.output("consumer-groups --describe --group g --json").await;
                let described: Value = serde_json::from_str(&described).unwrap();
                assert_eq!(
                    described["groups"][0]["members"][1]["assignment"][0]["topic"], "t",
                    "{described}"
                );
                cluster
                    .output("verifiable-producer --topic t --max-messages 10 --repeating-keys 10")
                    .await;
            };
            let (first, second, ()) = tokio::join!(consume(0), consume(10), produce);
            assert_eq!([first, second], expected, "{options}");
        });
    }
}

#[test]
fn a_classic_group_is_assigned_a_topic_that_is_created_later() {
    with_cluster(|cluster| async move {
        cluster.write("/c", "allow.auto.create.topics=false\n");
        let produce = async {
            time::sleep(Duration::from_secs(10)).await;
            cluster.output("verifiable-producer --topic t --max-messages 1").await;
        };
        let (events, ()) = tokio::join!(
            events(&cluster, "--group-id g --max-messages 1 --command-config /c"),
            produce
        );
        assert_eq!(rebalances(&events), "+0 +1 -1");
    });
}

#[test]
fn the_consumer_perf_test_counts_records_bytes_and_rebalance_time() {
    with_cluster(|cluster| async move {
        cluster.output("topics --create --topic t --partitions 2").await;
        cluster
            .output("producer-perf-test --topic t --num-records 256 --record-size 1024 --throughput -1")
            .await;
        let output = cluster
            .output("consumer-perf-test --include .* --group g --num-records 256 --print-metrics")
            .await;
        let lines = Vec::from_iter(output.lines());
        assert!(lines[0].starts_with("start.time, end.time, data.consumed.in.MB, MB.sec, data.consumed.in.nMsg"));
        let cells = Vec::from_iter(lines[1].split(", "));
        assert_eq!((cells.len(), cells[2], cells[4]), (10, "0.2500", "256"), "{output}");
        // The coordinator delays the first rebalance of a group by three seconds.
        assert!(
            cells[6].parse::<u32>().unwrap() >= 3000 && cells[7].parse::<u32>().unwrap() < 1000,
            "{output}"
        );
        assert!(
            output.ends_with("records-consumed-total:{client-id=perf-consumer-client} : 256.000\n"),
            "{output}"
        );

        // The first run has committed its offsets.
        let output = cluster
            .output("consumer-perf-test --topic t --group g --messages 1 --timeout 5000 --hide-header")
            .await;
        let expected =
            "Warning: --messages is deprecated. Use --num-records instead.\nWARNING: Exiting before consuming";
        assert!(output.starts_with(expected), "{output}");

        let detailed = "consumer-perf-test --topic t --num-records 256 --show-detailed-stats --reporting-interval 1 --date-format -";
        let output = cluster.output(detailed).await;
        assert!(
            output.starts_with("time, threadId, ") && output.lines().nth(1).unwrap().starts_with("-, 0, "),
            "{output}"
        );
    });
}

#[test]
fn the_latency_tool_creates_its_topic_and_measures_each_record() {
    with_cluster(|cluster| async move {
        let line = "e2e-latency --topic t --num-records 3 --producer-acks all --record-size 2";
        let output = cluster
            .output(&format!(
                "{line} --record-key-size 1 --num-headers 2 --record-header-size -1"
            ))
            .await;
        let starts = [
            "Topic \"t\" does not exist. Will create",
            "0\t",
            "Avg latency: ",
            "Percentiles: 50th = ",
        ];
        assert_eq!(output.lines().count(), starts.len(), "{output}");
        assert!(
            output.lines().zip(starts).all(|(line, start)| line.starts_with(start)),
            "{output}"
        );
        // The second run must skip the records of the first.
        assert!(cluster.output(line).await.starts_with("0\t"));
        assert_eq!(cluster.output("get-offsets --topic t").await, "t:0:6\n");
        for (line, expected) in [
            (line.replace("all", "0"), "Invalid value for --producer-acks."),
            (
                line.replace('3', "0"),
                "Value for --num-records must be a positive integer.",
            ),
            (
                format!("{line} --num-headers 2000000000"),
                "Each record has at least 4000000002 bytes",
            ),
        ] {
            let output = cluster.run(&line).await;
            assert!(output.code == 1 && output.err.starts_with(expected), "{output:?}");
        }
    });
}

#[test]
fn client_metrics_subscriptions_are_altered_described_and_deleted() {
    with_cluster(|cluster| async move {
        let described = "Client metrics configs for m1 are:\n  interval.ms=5000\n  match=\n  metrics=a.,b.,c.\n";
        let reset = r#"{"subscriptions":[{"name":"m1","configs":{"interval.ms":"300000","match":"client_id=x","metrics":"a.,b.,c."}}]}"#;
        for (line, expected) in [
            (
                "--alter --name m1 --metrics a.,b. --metrics c. --interval 5000",
                "Altered client metrics config for m1.\n",
            ),
            ("--describe", described),
            ("--list", "m1\n"),
            (
                "--alter --name m1 --interval= --match client_id=x",
                "Altered client metrics config for m1.\n",
            ),
            ("--describe --name m1 --json", &format!("{reset}\n")),
            ("--delete --name m1", "Deleted client metrics config for m1.\n"),
            (
                "--describe --name m1",
                "The client metric resource m1 doesn't exist and doesn't have dynamic config.\n",
            ),
            ("--list --json", "{\"subscriptions\":[]}\n"),
        ] {
            assert_eq!(
                cluster.output(&format!("client-metrics {line}")).await,
                expected,
                "{line}"
            );
            time::sleep(Duration::from_secs(1)).await;
        }
        for (line, expected) in [
            (
                "--alter --generate-name --interval 1",
                "Error while executing client metrics command : ",
            ),
            ("--alter --name m1 --interval soon", "Invalid interval value."),
            (
                "--alter --interval 1000",
                "One of --name or --generate-name must be specified with --alter.",
            ),
            (
                "--delete",
                "A client metrics resource name must be specified with --delete.",
            ),
            ("--lsit", "lsit is not a recognized option\nDid you mean --list?\n"),
        ] {
            let output = cluster.run(&format!("client-metrics {line}")).await;
            assert!(
                output.code == 1 && (output.out + &output.err).starts_with(expected),
                "{line}"
            );
        }
    });
}
