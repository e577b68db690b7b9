//! Tests the output of the tools and of the metrics endpoint that scripts depend on, using a real node process.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Command, Stdio};

use klamm_testkit::{PipedNode, Signal, eventually, send_signal};

use crate::process::{
    klamm, reserve_port_pair, start_broker, start_dev, success_output, tool_command, words, write_properties,
};

/// Returns a tool's output lines, with times and rates masked.
fn lines(args: &[&str]) -> Vec<String> {
    let printed = success_output(&klamm().args(args).output().unwrap());
    printed.lines().map(without_times).collect()
}

fn run_tool(server: &str, line: &str) {
    success_output(&tool_command(server, line).output().unwrap());
}

fn without_times(line: &str) -> String {
    let mut line = line.to_owned();
    for field in ["\"timestamp\":", "\"avg_throughput\":"] {
        if let Some(position) = line.find(field) {
            let start = position + field.len();
            let end = line[start..]
                .find([',', '}'])
                .map_or(line.len(), |length| start + length);
            line.replace_range(start..end, "N");
        }
    }
    line
}

#[test]
fn the_verifiable_producer_reports_every_message() {
    let dir = tempfile::tempdir().unwrap();
    let port = reserve_port_pair();
    let node = start_dev(&dir.path().join("data"), port);
    assert!(node.startup_log.contains("Kafka Server started"));
    let server = format!("127.0.0.1:{port}");
    run_tool(&server, "topics --create --topic vp --partitions 1");
    let produce = |extra: &[&str]| {
        let common = ["verifiable-producer", "--bootstrap-server", &server, "--topic"];
        lines(&[&common, extra].concat())
    };
    // The expected lines are the output of Kafka's tool.
    let keyed = produce(&words(
        "vp --max-messages 2 --repeating-keys 2 --value-prefix 3 --throughput 100",
    ));
    let expected = [
        r#"{"timestamp":N,"name":"startup_complete"}"#,
        r#"{"timestamp":N,"name":"producer_send_success","key":"0","value":"3.0","offset":0,"topic":"vp","partition":0}"#,
        r#"{"timestamp":N,"name":"producer_send_success","key":"1","value":"3.1","offset":1,"topic":"vp","partition":0}"#,
        r#"{"timestamp":N,"name":"shutdown_complete"}"#,
        r#"{"timestamp":N,"name":"tool_data","sent":2,"acked":2,"target_throughput":100,"avg_throughput":N}"#,
    ];
    assert_eq!(keyed, expected);
    let unacked = produce(&["vp", "--max-messages", "1", "--acks", "0"]);
    let expected = r#"{"timestamp":N,"name":"producer_send_success","key":null,"value":"0","offset":-1,"topic":"vp","partition":0}"#;
    assert_eq!(unacked[1], expected);
    let rejected = produce(&["bad name", "--max-messages", "1"]);
    let expected = r#"{"timestamp":N,"name":"producer_send_error","topic":"bad name","key":null,"value":"0","exception":"class org.apache.kafka.common.errors.InvalidTopicException","message":""#;
    assert!(rejected[1].starts_with(expected), "{rejected:?}");
    node.stop();
}

#[test]
fn a_signal_loses_no_line_that_the_console_producer_has_read() {
    let dir = tempfile::tempdir().unwrap();
    let port = reserve_port_pair();
    let node = start_dev(&dir.path().join("data"), port);
    let server = format!("127.0.0.1:{port}");
    for (signal, code, expected) in [(Signal::INT, 130, "typed:0:2"), (Signal::TERM, 143, "typed:0:4")] {
        let lingering = ["--topic", "typed", "--timeout", "600000"];
        let mut producer = klamm()
            .args(["console-producer", "--bootstrap-server", &server])
            .args(lingering)
            .stdin(Stdio::piped())
            .spawn()
            .unwrap();
        let mut input = producer.stdin.take().unwrap();
        input.write_all(b"first\nsecond\n").unwrap();
        // Write more than the pipe and the tool's buffer can hold, so that the tool has started its next read by the time
        // the write returns.
        input.write_all(&[b'x'; 256 << 10]).unwrap();
        send_signal(&producer, signal).unwrap();
        assert_eq!(producer.wait().unwrap().code(), Some(code));
        let offsets = ["get-offsets", "--bootstrap-server", &server, "--topic", "typed"];
        assert_eq!(lines(&offsets), [expected]);
    }
    node.stop();
}

#[test]
fn the_console_producer_reports_a_missing_topic_and_can_be_interrupted() {
    let dir = tempfile::tempdir().unwrap();
    let port = reserve_port_pair();
    let node = start_with_properties(dir.path(), port, "auto.create.topics.enable=false");
    let start = |extra: &[&str]| {
        let server = format!("127.0.0.1:{port}");
        let common = ["console-producer", "--topic", "absent", "--bootstrap-server", &server];
        let mut producer = klamm()
            .args(common)
            .args(extra)
            .stdin(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let input = producer.stdin.take().unwrap();
        let errors = BufReader::new(producer.stderr.take().unwrap())
            .lines()
            .map(Result::unwrap);
        (producer, input, errors)
    };
    // The error is printed while the tool waits for more input.
    let (mut producer, mut input, errors) = start(&["--max-block-ms", "500"]);
    input.write_all(b"first\n").unwrap();
    let printed: Vec<String> = errors.take(2).collect();
    // Kafka's tool prints the same error.
    let expected = [
        "ERROR Error when sending message to topic absent with key: null, value: 5 bytes with error: \
         (org.apache.kafka.clients.producer.internals.ErrorLoggingCallback)",
        "org.apache.kafka.common.errors.TimeoutException: Topic absent not present in metadata after 500 ms.",
    ];
    assert_eq!(printed, expected);
    drop(input);
    assert!(producer.wait().unwrap().success());

    let (mut producer, mut input, errors) = start(&["--max-block-ms", "600000"]);
    input.write_all(b"first\nsecond\n").unwrap();
    // Write more than the pipe and the tool's buffer hold, so that the tool has read both lines when the write returns.
    input.write_all(&[b'x'; 256 << 10]).unwrap();
    send_signal(&producer, Signal::TERM).unwrap();
    let printed: Vec<String> = errors.collect();
    assert_eq!(printed, ["ERROR 2 messages were not sent: topic absent does not exist"]);
    assert_eq!(producer.wait().unwrap().code(), Some(143));
    node.stop();
}

/// Sends a raw HTTP request and returns the status line and the body.
fn http(port: u16, request: &str) -> (String, String) {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).unwrap();
    stream.write_all(request.as_bytes()).unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    let (head, body) = response.split_once("\r\n\r\n").unwrap();
    (head.lines().next().unwrap().to_owned(), body.to_owned())
}

/// Starts a node with the additional properties in `extra`.
fn start_with_properties(dir: &Path, port: u16, extra: &str) -> PipedNode {
    let data = dir.join("data");
    start_dev(&data, reserve_port_pair()).stop();
    let node = start_broker(&write_properties(dir, &data, port, extra));
    assert!(node.startup_log.contains("Kafka Server started"));
    node
}

const EXPECTED_METRICS: &[&str] = &[
    "# TYPE kafka_server_brokertopicmetrics_messagesin_total counter\n",
    "\nkafka_server_brokertopicmetrics_messagesin_total 5\n",
    "\nkafka_server_brokertopicmetrics_messagesin_total{topic=\"t\"} 5\n",
    "\nkafka_server_replicamanager_partitioncount 1\n",
    "\nkafka_server_replicamanager_leadercount 1\n",
    "\nkafka_server_replicamanager_underreplicatedpartitions 0\n",
    "\nkafka_log_log_numlogsegments{topic=\"t\",partition=\"0\"} 1\n",
    "\nkafka_controller_kafkacontroller_activecontrollercount 1\n",
    "\nkafka_controller_kafkacontroller_globalpartitioncount 1\n",
    "\nkafka_network_requestmetrics_requests_total{request=\"CreateTopics\",version=\"7\"} 1\n",
    "\nkafka_server_kafkaserver_brokerstate 3\n",
    "\nklamm_queue_messages_max{queue=\"controller\"} 1024\n",
    "\nklamm_queue_messages_max{queue=\"quorum\"} 64\n",
    "\nklamm_queue_messages_max{queue=\"quorum-responses\"} 64\n",
    "\nklamm_fetch_sessions_max 1000\n",
    "\nklamm_disk_jobs_max{threads=\"klamm-cold\"} ",
    "\nklamm_logging_dropped_lines_total{destination=\"stdout\"} 0",
];

#[test]
fn metrics_are_served_in_the_prometheus_format() {
    let dir = tempfile::tempdir().unwrap();
    let port = reserve_port_pair();
    let metrics = reserve_port_pair();
    let node = start_with_properties(dir.path(), port, &format!("klamm.metrics.listeners=:{metrics}"));
    let server = format!("127.0.0.1:{port}");
    run_tool(&server, "topics --create --topic t --partitions 1");
    run_tool(&server, "verifiable-producer --topic t --max-messages 5");
    run_tool(
        &server,
        "console-consumer --topic t --partition 0 --offset earliest --max-messages 5",
    );

    let (status, body) = http(metrics, "GET /metrics HTTP/1.1\r\nHost: localhost\r\n\r\n");
    assert_eq!(status, "HTTP/1.1 200 OK");
    for expected in EXPECTED_METRICS {
        assert!(body.contains(expected), "{body}\nexpected: {expected}");
    }
    let bytes_out = body
        .lines()
        .find_map(|line| line.strip_prefix("kafka_server_brokertopicmetrics_bytesout_total "));
    assert!(bytes_out.unwrap().parse::<u64>().unwrap() > 0, "{body}");
    let mut series: Vec<&str> = body
        .lines()
        .filter_map(|line| line.rsplit_once(' '))
        .map(|(series, _)| series)
        .collect();
    let count = series.len();
    series.sort_unstable();
    series.dedup();
    assert_eq!(series.len(), count, "duplicate series:\n{body}");
    assert_eq!(http(metrics, "GET / HTTP/1.0\r\n\r\n").0, "HTTP/1.0 404 Not Found");
    let post = "POST /metrics HTTP/1.1\r\nHost: localhost\r\nContent-Length: 0\r\n\r\n";
    assert_eq!(http(metrics, post).0, "HTTP/1.1 405 Method Not Allowed");
    node.stop();
}

/// Returns the lag in records and in seconds by group, topic and partition, as the tool prints it.
fn lags(server: &str) -> Vec<(String, i64, f64)> {
    let printed = lines(&["lag", "--bootstrap-server", server]);
    let rows = printed.iter().skip(1).map(|line| {
        let cells: Vec<&str> = line.split_whitespace().collect();
        (
            cells[..3].join(" "),
            cells[5].parse().unwrap(),
            cells[6].parse().unwrap(),
        )
    });
    rows.collect()
}

#[test]
fn lag_is_reported_in_records_and_seconds() {
    let dir = tempfile::tempdir().unwrap();
    let port = reserve_port_pair();
    let metrics = reserve_port_pair();
    let single_replica = "offsets.topic.replication.factor=1\nshare.coordinator.state.topic.replication.factor=1\n\
                 share.coordinator.state.topic.min.isr=1";
    let extra = format!("klamm.metrics.listeners=:{metrics}\n{single_replica}");
    let node = start_with_properties(dir.path(), port, &extra);
    let server = format!("127.0.0.1:{port}");
    let run = |command: &str| run_tool(&server, command);
    run("topics --create --topic t --partitions 1");
    run("configs --entity-type groups --entity-name shares --alter --add-config share.auto.offset.reset=earliest");
    run("verifiable-producer --topic t --max-messages 5");
    run("console-consumer --topic t --group done --from-beginning --max-messages 5");
    run("console-consumer --topic t --group stopped --from-beginning --max-messages 2");
    run("console-share-consumer --topic t --group shares --max-messages 5");
    let lags = eventually("a group lags by 1.5 s", || {
        let lags = lags(&server);
        lags.iter().any(|(_, _, seconds)| *seconds >= 1.5).then_some(lags)
    });
    let [done, shares, stopped] = &lags[..] else {
        panic!("{lags:?}")
    };
    assert_eq!(done, &("done t 0".to_owned(), 0, 0.0));
    assert_eq!(shares, &("shares t 0".to_owned(), 0, 0.0));
    assert_eq!((stopped.0.as_str(), stopped.1), ("stopped t 0", 3));
    assert!(stopped.2 >= 1.5, "{lags:?}");

    let (_, body) = http(metrics, "GET /metrics HTTP/1.1\r\nHost: localhost\r\n\r\n");
    for expected in [
        "\nkafka_consumergroup_lag{consumergroup=\"stopped\",topic=\"t\",partition=\"0\"} 3\n",
        "\nkafka_consumergroup_lag{consumergroup=\"done\",topic=\"t\",partition=\"0\"} 0\n",
        "\nkafka_consumergroup_lag_sum{consumergroup=\"stopped\",topic=\"t\"} 3\n",
        "\nkminion_kafka_consumer_group_topic_lag{group_id=\"stopped\",topic_name=\"t\"} 3\n",
    ] {
        assert!(body.contains(expected), "{body}\nexpected: {expected}");
    }
    let seconds = "\nkafka_consumergroup_lag_seconds{consumergroup=\"stopped\",topic=\"t\",partition=\"0\"} ";
    let (_, rest) = body.split_once(seconds).unwrap();
    assert!(rest.lines().next().unwrap().parse::<f64>().unwrap() >= 1.0, "{body}");
    node.stop();
}

#[test]
fn help_works_as_a_subcommand() {
    let check = |words: &[&str], expected: &str| {
        let output = klamm().args(words).output().unwrap();
        let printed = [output.stdout, output.stderr].concat();
        let printed = String::from_utf8_lossy(&printed);
        assert!(printed.contains(expected), "{words:?}: {printed}");
    };
    check(&["help"], "produce, consume");
    check(&["tools"], "console-producer");
    check(&["help", "topics"], "--create");
    check(&["help", "dev"], "--data-dir");
}

#[test]
fn a_script_can_be_called_through_a_link() {
    let dir = tempfile::tempdir().unwrap();
    let link = dir.path().join("topics");
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../bin/kafka-topics.sh");
    std::os::unix::fs::symlink(script, &link).unwrap();
    let output = Command::new(link)
        .arg("--version")
        .env("KLAMM_BIN", env!("CARGO_BIN_EXE_klamm"))
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
}
