//! A producer and a consumer that simulate a user's application while the test runs a procedure from the documentation.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::JoinHandle;
use std::time::Duration;

use klamm_testkit::{Process, Signal, WAIT_TIMEOUT, latency_limit, send_signal};
use serde_json::Value;

use super::shell::Sandbox;
use crate::process::klamm;

pub(crate) struct Load {
    /// The output of each producer. The last producer is running, and the others have exited.
    producers: Vec<JoinHandle<Vec<String>>>,
    clients: (Process, Process),
    consumed_sender: Sender<String>,
    consumed: Receiver<String>,
}

impl Load {
    /// Starts the producer and the consumer against the three nodes on `port`. `client` is the clients' properties file, if
    /// they need one.
    pub(crate) fn start(sandbox: &Sandbox, port: &str, client: Option<&str>) -> Self {
        let (consumed_sender, consumed) = channel();
        let (producer, output) = produce(sandbox, port, client, 0);
        let consumer = consume(sandbox, port, client, consumed_sender.clone());
        Self {
            producers: vec![output],
            clients: (producer, consumer),
            consumed_sender,
            consumed,
        }
    }

    /// Performs a rolling restart: the new clients are running before the old ones stop.
    pub(crate) fn restart(&mut self, sandbox: &Sandbox, port: &str, client: &str) {
        let (producer, output) = produce(sandbox, port, Some(client), self.producers.len());
        let consumer = consume(sandbox, port, Some(client), self.consumed_sender.clone());
        let previous = std::mem::replace(&mut self.clients, (producer, consumer));
        self.producers.push(output);
        stop_client(previous.0);
        stop_client(previous.1);
    }

    /// Asserts that every acknowledged record was consumed, no send failed, and no acknowledgement was late.
    pub(crate) fn expect_no_disruption(self) {
        stop_client(self.clients.0);
        let mut missing = BTreeSet::new();
        for (index, output) in self.producers.into_iter().enumerate() {
            let acked = acked(&output.join().unwrap());
            let gaps = acked.windows(2).map(|two| two[1].1 - two[0].1);
            let longest = gaps.max().unwrap_or_default();
            println!("producer {index}: {} records, longest gap {longest} ms", acked.len());
            let limit_ms = latency_limit(GAP_MAX).as_millis() as i64;
            assert!(longest < limit_ms, "producer {index} waited for {longest} ms");
            missing.extend(acked.into_iter().map(|(value, _)| value));
        }
        while !missing.is_empty() {
            let value = self.consumed.recv_timeout(WAIT_TIMEOUT);
            missing.remove(&value.unwrap_or_else(|_| panic!("acknowledged, but not consumed: {missing:?}")));
        }
        stop_client(self.clients.1);
    }
}

fn tool(sandbox: &Sandbox, name: &str, port: &str) -> Command {
    let mut command = klamm();
    let servers = format!("127.0.0.1:{port},127.0.0.2:{port},127.0.0.3:{port}");
    command.args([
        name,
        "--bootstrap-server",
        &sandbox.adapt(&servers),
        "--topic",
        "orders",
    ]);
    command.current_dir(sandbox.path(".")).stdout(Stdio::piped());
    command
}

/// Starts a producer. Returns it once it is running, with a handle to its complete output.
fn produce(sandbox: &Sandbox, port: &str, client: Option<&str>, index: usize) -> (Process, JoinHandle<Vec<String>>) {
    let client = client.map(|file| std::fs::read_to_string(sandbox.path(file)).unwrap());
    // Enable retries as in a regular producer, because the producer tool disables them by default.
    let properties = client.unwrap_or_default() + "retries=2147483647\n";
    let file = sandbox.path(&format!("producer-{index}.properties"));
    std::fs::write(&file, properties).unwrap();
    let mut command = tool(sandbox, "verifiable-producer", port);
    command.args([
        "--throughput",
        "100",
        "--value-prefix",
        &index.to_string(),
        "--command-config",
    ]);
    let mut producer = Process::spawn(command.arg(&file)).unwrap();
    let mut lines = BufReader::new(producer.stdout.take().unwrap())
        .lines()
        .map_while(Result::ok);
    let first = lines.find(|line| line.contains("producer_send_success")).unwrap();
    let output = std::thread::spawn(move || std::iter::once(first).chain(lines).collect());
    (producer, output)
}

fn consume(sandbox: &Sandbox, port: &str, client: Option<&str>, consumed: Sender<String>) -> Process {
    let mut command = tool(sandbox, "console-consumer", port);
    command.args(["--group", "billing", "--from-beginning"]);
    if let Some(client) = client {
        command.args(["--command-config", client]);
    }
    let mut consumer = Process::spawn(&mut command).unwrap();
    let output = BufReader::new(consumer.stdout.take().unwrap()).lines();
    std::thread::spawn(move || output.map_while(Result::ok).try_for_each(|line| consumed.send(line)));
    consumer
}

fn stop_client(mut client: Process) {
    send_signal(&client, Signal::TERM).unwrap();
    client.wait().unwrap();
}

/// Returns each acknowledged value with the time of its acknowledgement, in milliseconds.
fn acked(output: &[String]) -> Vec<(String, i64)> {
    let mut acked = Vec::new();
    for line in output {
        let event: Value = serde_json::from_str(line).unwrap();
        assert_ne!(event["name"], "producer_send_error", "{line}");
        if event["name"] == "producer_send_success" {
            acked.push((
                event["value"].as_str().unwrap().to_owned(),
                event["timestamp"].as_i64().unwrap(),
            ));
        }
    }
    acked
}

/// The longest acceptable gap between two acknowledgements. A failover during a restart takes a tenth of a second and stays
/// below this limit, whereas a session expiry or a request timeout exceeds it.
const GAP_MAX: Duration = Duration::from_secs(6);
