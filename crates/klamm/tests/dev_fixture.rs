//! Tests `klamm dev --fixture`, on which the packages for Java, Node.js, Go and Python rely.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{ChildStdout, Command, Stdio};

use klamm_client::requests;
use klamm_protocol::messages::{DescribeGroupsRequest, DescribeTransactionsRequest, FindCoordinatorRequest};
use klamm_testkit::{
    Connection, ConnectionOptions, Process, RegistryApi, Signal, failure_output, output, send_signal,
    send_signal_to_group, wait_until,
};
use klamm_types::ErrorCode;
use serde_json::{Value, json};

use crate::assertions::AssertText;
use crate::process::{klamm, run_with_input, success_output, tool_command, words};

const AUTHORIZER: &str = "--override authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer";

struct Fixture {
    process: Process,
    responses: BufReader<ChildStdout>,
    /// The first line of the output.
    ready: Value,
}

impl Fixture {
    fn start(temporary: &Path, options: &str) -> Self {
        Self::spawn(&mut command(temporary, options))
    }

    fn spawn(command: &mut Command) -> Self {
        let mut process = Process::spawn(command.stdin(Stdio::piped()).stdout(Stdio::piped())).unwrap();
        let mut responses = BufReader::new(process.stdout.take().unwrap());
        let ready = read_response(&mut responses);
        Self {
            process,
            responses,
            ready,
        }
    }

    fn request(&mut self, request: &Value) -> Value {
        writeln!(self.process.stdin.as_mut().unwrap(), "{request}").unwrap();
        read_response(&mut self.responses)
    }

    /// Sends a request that must succeed, and returns which nodes then run.
    fn control(&mut self, command: &str, node: Option<u16>) -> Vec<bool> {
        let response = self.request(&json!({"command": command, "node": node}));
        assert_eq!(response["bootstrapServers"], self.servers(), "{response}");
        let pids = response["pids"].as_array().unwrap();
        pids.iter().map(Value::is_number).collect()
    }

    fn servers(&self) -> &str {
        self.ready["bootstrapServers"].as_str().unwrap()
    }

    fn connect(&self, node: i32) -> Connection {
        let server = self.servers().split(',').nth(node as usize - 1).unwrap();
        let port = server.rsplit_once(':').unwrap().1.parse().unwrap();
        ConnectionOptions::new("test").connect(port).unwrap()
    }

    fn has_running_node(&self) -> bool {
        let is_running = |pid: &Value| {
            let status = std::fs::read_to_string(format!("/proc/{pid}/status"));
            status.is_ok_and(|status| !status.contains("(zombie)"))
        };
        self.ready["pids"].as_array().unwrap().iter().any(is_running)
    }

    /// Sends the first requests of a client once each, and expects no retriable error.
    fn check_needs_no_retry(&self, nodes_count: i32) {
        for node in 1..=nodes_count {
            let request = requests::metadata(Some(["orders"]), false);
            let metadata = self.connect(node).call(12, &request).unwrap();
            assert_eq!(metadata.brokers.len(), nodes_count as usize);
            assert_eq!(metadata.topics[0].partitions.len(), 6);
            for partition in &metadata.topics[0].partitions {
                assert_eq!(partition.isr_nodes.len(), nodes_count as usize);
                let query = requests::offset_query(partition.partition_index, -1);
                let request = requests::list_offsets(-1, "orders", vec![query]);
                let offsets = self.connect(partition.leader_id).call(7, &request).unwrap();
                assert_eq!(offsets.topics[0].partitions[0].error_code, 0);
            }
            let connect_to_coordinator = |key_type| {
                let request = FindCoordinatorRequest {
                    key: "shop".to_owned(),
                    key_type,
                    ..Default::default()
                };
                let found = self.connect(node).call(3, &request).unwrap();
                assert_eq!(found.error_code, 0);
                self.connect(found.node_id)
            };
            let request = DescribeGroupsRequest {
                groups: vec!["shop".to_owned()],
                ..Default::default()
            };
            let described = connect_to_coordinator(0).call(5, &request).unwrap();
            assert_eq!(described.groups[0].error_code, 0);
            let request = DescribeTransactionsRequest {
                transactional_ids: vec!["shop".to_owned()],
                ..Default::default()
            };
            let described = connect_to_coordinator(1).call(0, &request).unwrap();
            let code = ErrorCode(described.transaction_states[0].error_code);
            assert_eq!(code, ErrorCode::TRANSACTIONAL_ID_NOT_FOUND);
        }
    }
}

fn command(temporary: &Path, options: &str) -> Command {
    let mut command = klamm();
    command.args(["dev", "--fixture"]).args(words(options));
    command.env("TMPDIR", temporary).current_dir(temporary);
    command
}

fn read_response(responses: &mut impl BufRead) -> Value {
    let mut line = String::new();
    responses.read_line(&mut line).unwrap();
    serde_json::from_str(&line).unwrap()
}

fn count_entries(directory: &Path) -> usize {
    std::fs::read_dir(directory).unwrap().count()
}

#[test]
fn a_client_needs_no_retry_after_a_start_or_a_restart() {
    for (nodes_count, settings) in [
        (1, ""),
        (3, ""),
        (3, "--override offsets.topic.num.partitions=7"),
        (3, AUTHORIZER),
    ] {
        let temporary = tempfile::tempdir().unwrap();
        let options = format!("--nodes {nodes_count} --topic orders:6 {settings}");
        let mut fixture = Fixture::start(temporary.path(), &options);
        fixture.check_needs_no_retry(nodes_count);
        for url in fixture.ready["schemaRegistryUrl"].as_str().unwrap().split(',') {
            let response = RegistryApi::new(url).get("/subjects");
            if settings == AUTHORIZER {
                assert_eq!(response.0, 401);
            } else {
                assert_eq!(response, (200, json!([])));
            }
        }
        assert!(!fixture.control("kill", Some(1))[0]);
        assert!(fixture.control("start", Some(1))[0]);
        fixture.check_needs_no_retry(nodes_count);

        drop(fixture.process.stdin.take());
        assert!(fixture.process.wait().unwrap().success());
        assert!(!fixture.has_running_node());
        assert_eq!(count_entries(temporary.path()), 0);
    }
}

#[test]
fn records_survive_the_loss_of_each_node_and_of_all() {
    let temporary = tempfile::tempdir().unwrap();
    let mut fixture = Fixture::start(temporary.path(), "--nodes 3 --topic orders");
    for (node, command) in [(1, "kill"), (2, "stop"), (3, "kill")] {
        let running = Vec::from_iter((1..=3).map(|id| id != node));
        assert_eq!(fixture.control(command, Some(node)), running);
        let mut produce = tool_command(fixture.servers(), "console-producer --topic orders");
        success_output(&run_with_input(&mut produce, &format!("{node}\n")));
        assert_eq!(fixture.control("start", Some(node)), [true; 3]);
    }
    assert_eq!(fixture.control("kill", None), [false; 3]);
    // The first of these requests must not wait for a quorum.
    for node in 1..=3 {
        fixture.control("start", Some(node));
    }
    let mut consume = tool_command(fixture.servers(), "consume orders --until-end");
    assert_eq!(output(&mut consume), "1\n2\n3\n");
}

#[test]
fn twenty_fixtures_share_no_port_or_directory() {
    let temporary = tempfile::tempdir().unwrap();
    let fixtures: Vec<Fixture> = std::thread::scope(|scope| {
        let start = |_| scope.spawn(|| Fixture::start(temporary.path(), ""));
        let threads = Vec::from_iter((0..20).map(start));
        threads.into_iter().map(|thread| thread.join().unwrap()).collect()
    });
    let fields = ["bootstrapServers", "schemaRegistryUrl", "dataDir"];
    let read = |fixture: &Fixture| fields.map(|field| fixture.ready[field].as_str().unwrap().replace("http://", ""));
    assert_eq!(BTreeSet::from_iter(fixtures.iter().flat_map(read)).len(), 60);
    assert!(fixtures.iter().all(Fixture::has_running_node));
    assert_eq!(count_entries(temporary.path()), 20);
}

#[test]
fn a_killed_parent_leaves_no_process_or_file() {
    for kills_group in [false, true] {
        let temporary = tempfile::tempdir().unwrap();
        let mut shell = Command::new("sh");
        shell.args([
            "-c",
            "\"$0\" dev --fixture --nodes 3; exit",
            env!("CARGO_BIN_EXE_klamm"),
        ]);
        // This test keeps the input open, as a forked process would.
        let fixture = Fixture::spawn(shell.env("TMPDIR", temporary.path()).process_group(0));
        assert!(fixture.has_running_node());
        let send = if kills_group { send_signal_to_group } else { send_signal };
        send(&fixture.process, Signal::KILL).unwrap();
        wait_until(|| count_entries(temporary.path()) == 0 && !fixture.has_running_node());
    }
}

#[test]
fn the_next_fixture_removes_the_directory_of_a_killed_one() {
    let temporary = tempfile::tempdir().unwrap();
    let running = Fixture::start(temporary.path(), "");
    let mut killed = Fixture::start(temporary.path(), "");
    killed.process.kill_and_wait().unwrap();
    let directory = Path::new(killed.ready["dataDir"].as_str().unwrap()).parent().unwrap();
    let saved = directory.with_extension("saved");
    success_output(&Command::new("cp").arg("-R").args([directory, &saved]).output().unwrap());
    wait_until(|| !killed.has_running_node());
    let _next = Fixture::start(temporary.path(), "");
    let has_data = |fixture: &Fixture| Path::new(fixture.ready["dataDir"].as_str().unwrap()).exists();
    assert!(has_data(&running) && !has_data(&killed) && saved.exists());
}

#[test]
fn a_signal_removes_the_fixture() {
    let temporary = tempfile::tempdir().unwrap();
    let mut command = command(
        temporary.path(),
        "--no-internal-topics --no-schema-registry --topic orders",
    );
    command.env("KAFKA_OPTS", "-Djava.security.auth.login.config=/missing");
    let mut process = Process::spawn(command.stdin(Stdio::piped()).stdout(Stdio::piped())).unwrap();
    let ready = read_response(&mut BufReader::new(process.stdout.take().unwrap()));
    assert_eq!(ready["schemaRegistryUrl"], Value::Null);
    let mut list = tool_command(ready["bootstrapServers"].as_str().unwrap(), "topics --list");
    assert_eq!(output(&mut list), "orders\n");
    send_signal(&process, Signal::TERM).unwrap();
    assert!(process.wait().unwrap().success());
    assert_eq!(count_entries(temporary.path()), 0);
}

#[test]
fn the_clients_listener_can_require_authentication() {
    let temporary = tempfile::tempdir().unwrap();
    let mut fixture = Fixture::start(temporary.path(), "--stopped --topic orders");
    assert_eq!(fixture.ready["pids"], json!([null]));
    let module = "org.apache.kafka.common.security.plain.PlainLoginModule required";
    let settings = json!({
        "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "listener.security.protocol.map": "PLAINTEXT:SASL_PLAINTEXT",
        "listener.name.plaintext.plain.sasl.jaas.config": format!("{module} user_alice=\"secret\";"),
        "sasl.enabled.mechanisms": "PLAIN",
        "super.users": "User:alice",
    });
    let response = fixture.request(&json!({"command": "start", "settings": settings}));
    assert!(response["pids"][0].is_number(), "{response}");
    let anonymous = fixture
        .connect(1)
        .call(12, &requests::metadata(Some(["orders"]), false));
    assert!(anonymous.is_err());
}

#[test]
fn a_failed_start_names_its_cause_and_leaves_no_file() {
    let temporary = tempfile::tempdir().unwrap();
    let missing_key_store =
        "--override listener.security.protocol.map=PLAINTEXT:SSL --override ssl.keystore.location=missing.jks";
    for (options, expected) in [
        (
            "--override num.partitions=many",
            "Invalid value many for configuration num.partitions",
        ),
        ("--override num.partition=2", "Did you mean num.partitions?"),
        ("--override listeners=PLAINTEXT://:1", "the fixture chooses the ports"),
        (missing_key_store, "node 1 exited during startup"),
        (missing_key_store, "key store password is not specified"),
        (
            "--override offsets.topic.replication.factor=3",
            "exceeds the number of nodes",
        ),
        ("--override cleanup.policy=compact", "Did you mean log.cleanup.policy?"),
        ("--override KAFKA_NUM_PARTITIONS=2", "Did you mean num.partitions?"),
        (
            &format!("{AUTHORIZER} --override super.users=User:admin"),
            "let the clients authenticate",
        ),
        (
            &format!("{AUTHORIZER} --nodes 3 --override allow.everyone.if.no.acl.found=true"),
            "let the clients authenticate",
        ),
        ("--topic orders:0", "expected NAME or NAME:PARTITIONS"),
        ("--topic a --topic a:2", "the topic a is listed twice"),
        ("--topic a/b", "cannot create the topic 'a/b'"),
        ("--timeout-ms 0", "node 1 was not ready within"),
        ("--nodes 3 --data-dir kept", "only the data of a single node"),
        ("--data-dir a,b", "contains a comma"),
        ("--listen localhost:1", "cannot be used with"),
    ] {
        let result = run_with_input(&mut command(temporary.path(), options), "");
        failure_output(&result).assert_contains(expected);
        assert!(result.stdout.is_empty(), "{options}");
        assert_eq!(count_entries(temporary.path()), 0, "{options}");
    }
}

#[test]
fn an_invalid_request_gets_an_error_and_changes_nothing() {
    let temporary = tempfile::tempdir().unwrap();
    let mut fixture = Fixture::start(temporary.path(), "");
    for (request, expected) in [
        (json!("kill"), "invalid request"),
        (json!({"command": "kill", "nodes": [1]}), "unknown field `nodes`"),
        (json!({"command": "kill", "node": 2}), "node 2 does not exist"),
        (
            json!({"command": "start", "node": 1, "settings": {"num.partitions": "x"}}),
            "node 1 is already running",
        ),
    ] {
        let response = fixture.request(&request);
        response["error"].as_str().unwrap().assert_contains(expected);
    }
    fixture.process.stdin.as_mut().unwrap().write_all(b"\xff\n").unwrap();
    assert!(read_response(&mut fixture.responses)["error"].is_string());
    assert_eq!(fixture.request(&json!({"command": "status"})), fixture.ready);
    fixture.control("kill", None);
    assert_eq!(fixture.control("start", None), [true]);
    let log = fixture.request(&json!({"command": "log"}));
    log["log"].as_str().unwrap().assert_contains("Starting Klamm");
    let end = fixture.request(&json!({"command": "log", "lines": 2}));
    assert_eq!(end["log"].as_str().unwrap().lines().count(), 2);
}

#[test]
fn the_next_start_reports_a_node_that_has_failed_without_a_majority() {
    let temporary = tempfile::tempdir().unwrap();
    let mut fixture = Fixture::start(temporary.path(), "--nodes 3 --stopped");
    let settings = json!({"listener.security.protocol.map": "PLAINTEXT:SSL", "ssl.keystore.location": "missing.jks"});
    fixture.request(&json!({"command": "start", "node": 1, "settings": settings}));
    wait_until(|| fixture.request(&json!({"command": "status"}))["pids"][0].is_null());
    let response = fixture.request(&json!({"command": "start", "node": 2, "settings": {}}));
    response["error"]
        .as_str()
        .unwrap()
        .assert_contains("node 1 exited during startup");
}

#[test]
fn a_node_exits_if_its_supervisor_has_already_gone() {
    let result = run_with_input(
        klamm().args(words("dev --member missing.properties --supervisor 1")),
        "",
    );
    failure_output(&result).assert_contains("the supervising process 1 has exited");
}
