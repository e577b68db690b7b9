//! Tests the schema registry with unmodified Python, Go and JavaScript clients, in Avro, Protobuf and JSON Schema.
//!
//! Each client registers its schemas on one broker, produces to validated topics, and looks up the schemas on the other broker.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use anyhow::{Result, ensure};
use klamm_testkit::retry;
use serde_json::json;

use crate::case::CaseContext;
use crate::external_tools::commands;
use crate::node::{Implementation, Member, Quorum, Role, free_ports};
use crate::program::Program;
use crate::topic;

pub(crate) fn check(context: &CaseContext<'_>) -> Result<()> {
    let [writer_port, reader_port, node_ports @ ..]: [u16; 5] = free_ports()?;
    let [writer_url, reader_url] = [writer_port, reader_port].map(|port| format!("http://127.0.0.1:{port}"));
    let roles = [Role::Controller, Role::Broker, Role::Broker];
    let mut members: Vec<Member> = (1..)
        .zip(roles.into_iter().zip(node_ports))
        .map(|(id, (role, port))| Member::new(Implementation::Klamm, role, id, port, context.directory))
        .collect();
    let quorum = Quorum::dynamic(&[&members[0]], 1);
    for (member, listener) in members.iter_mut().zip(["", writer_url.as_str(), reader_url.as_str()]) {
        let properties = [
            ("klamm.schema.registry.listeners", listener),
            ("offsets.topic.replication.factor", "2"),
            ("offsets.topic.num.partitions", "2"),
            ("group.initial.rebalance.delay.ms", "0"),
        ];
        member.format(&quorum, &properties)?;
        member.launch()?;
    }
    members.iter_mut().try_for_each(Member::wait_until_ready)?;
    let broker = members[1].address();
    let clients: [(&str, &[&str]); 3] = [
        ("confluent-kafka-python", &["-m", "schema_registry", &broker]),
        ("franz-go", &[&broker, "go", "schema-registry"]),
        ("kafkajs-schema-registry", &[&broker]),
    ];
    for (command, arguments) in clients {
        Program::new(commands().join(command), arguments)
            .arguments(&[&writer_url, &reader_url])
            .run_checked()?;
    }
    members.iter_mut().try_for_each(Member::check_alive)
}

/// Checks that only an exclusive registry writes while Apache Kafka leads `_schemas`.
pub(crate) fn check_kafka_leader(context: &CaseContext<'_>) -> Result<()> {
    let [exclusive_port, default_port, controller_port, node_ports @ ..]: [u16; 6] = free_ports()?;
    let nodes = [
        (Implementation::Klamm, Role::Combined { controller_port }),
        (Implementation::Klamm, Role::Broker),
        (Implementation::Kafka, Role::Broker),
    ];
    let mut members: Vec<Member> = (1..)
        .zip(nodes.into_iter().zip(node_ports))
        .map(|(id, ((implementation, role), port))| Member::new(implementation, role, id, port, context.directory))
        .collect();
    let quorum = Quorum::with_static_voters(&[&members[0]]);
    let urls = [exclusive_port, default_port].map(|port| format!("http://127.0.0.1:{port}"));
    let listener = |index: usize| ("klamm.schema.registry.listeners", urls[index].as_str());
    members[0].format(&quorum, &[listener(0), ("klamm.schema.registry.exclusive", "true")])?;
    members[1].format(&quorum, &[listener(1)])?;
    members[2].format(&quorum, &[])?;
    members.iter_mut().try_for_each(Member::launch)?;
    members.iter_mut().try_for_each(Member::wait_until_ready)?;
    let schemas = json!({
        "name": "_schemas", "numPartitions": -1, "replicationFactor": -1,
        "assignments": [{"partitionIndex": 0, "brokerIds": [3, 2]}],
        "configs": [{"name": "cleanup.policy", "value": "compact"}],
    });
    topic::create_from_json(&mut members[0].connect()?, &schemas, 30_000)?;
    topic::wait_for_leaders(&mut members[2].connect()?, "_schemas", 1)?;

    register(exclusive_port, "int", r#""id":1"#)?;
    check_response(default_port, "GET /subjects", "", r#"["int"]"#)?;
    register(default_port, "long", "set klamm.schema.registry.exclusive=true")?;
    check_response(exclusive_port, "GET /subjects", "", r#"["int"]"#)?;
    members[2].stop()?;
    register(default_port, "long", r#""id":2"#)?;
    check_response(exclusive_port, "GET /subjects", "", r#"["int","long"]"#)?;
    members.iter_mut().try_for_each(Member::check_alive)
}

/// Registers a primitive Avro type under its name. Retries, because a broker that has just started can be slow.
fn register(port: u16, name: &str, expected: &str) -> Result<()> {
    let target = format!("POST /subjects/{name}/versions");
    let body = json!({"schema": format!("\"{name}\"")}).to_string();
    wait_for_response(port, &target, &body, expected).map(drop)
}

/// Returns the first response that contains `expected`, with its headers.
pub(crate) fn wait_for_response(port: u16, target: &str, body: &str, expected: &str) -> Result<String> {
    retry(TIMEOUT, || check_response(port, target, body, expected))
}

fn check_response(port: u16, target: &str, body: &str, expected: &str) -> Result<String> {
    let mut stream = TcpStream::connect(("127.0.0.1", port))?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    let headers = "Host: localhost\r\nConnection: close\r\nContent-Type: application/json";
    write!(
        stream,
        "{target} HTTP/1.1\r\n{headers}\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    )?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    ensure!(
        response.contains(expected),
        "{target}: expected {expected} in {response}"
    );
    Ok(response)
}

const TIMEOUT: Duration = Duration::from_secs(30);
