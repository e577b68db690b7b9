//! A node with a console, and helpers to query both.

use std::io::{Read, Write};
use std::net::TcpStream;

use klamm_client::{Producer, ProducerConfig, ProducerRecord};
use klamm_io::{Clock, Io, SystemClock, block_on};
use klamm_testkit::ProcessCluster;
pub(crate) use klamm_testkit::eventually;
use tempfile::TempDir;

use crate::clients::broker_client;
use crate::process::{klamm, reserve_port_pair};

pub(crate) struct ConsoleNode {
    pub(crate) cluster: ProcessCluster,
    /// The console's port. The metrics listener uses the next higher port.
    pub(crate) port: u16,
    pub(crate) dir: TempDir,
}

pub(crate) struct HttpResponse {
    pub(crate) status: u16,
    pub(crate) head: String,
    pub(crate) body: Vec<u8>,
}

impl ConsoleNode {
    /// Starts a node. `DIR` in the `extra` properties is replaced by its directory.
    pub(crate) fn start(extra: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let port = reserve_port_pair();
        let properties = format!(
            "listener.security.protocol.map=CLIENTS:PLAINTEXT,CONTROLLER:PLAINTEXT\n\
             klamm.console.listeners=:{port}\nklamm.metrics.listeners=:{}\ngroup.initial.rebalance.delay.ms=0\n\
             offsets.topic.replication.factor=1\noffsets.topic.num.partitions=2\nlog.cleaner.backoff.ms=100\n\
             transaction.state.log.replication.factor=1\ntransaction.state.log.min.isr=1\n\
             share.coordinator.state.topic.replication.factor=1\nshare.coordinator.state.topic.min.isr=1\n{}",
            port + 1,
            extra.replace("DIR", &dir.path().display().to_string()),
        );
        let cluster = ProcessCluster::start(dir.path(), 1, klamm, |_| properties.clone());
        Self { cluster, port, dir }
    }

    /// Starts the stopped node, and waits until it serves partition 0 of `topic`. As in Kafka, a node has started once the
    /// controller has unfenced it, which can be before it learns that it leads its partitions.
    pub(crate) fn start_again(&mut self, topic: &str) {
        self.cluster.nodes[0].start();
        eventually("the partition is served", || {
            let offsets = self.cluster.tool("get-offsets", "", &["--topic", topic], "");
            offsets
                .stdout
                .starts_with(format!("{topic}:0:").as_bytes())
                .then_some(())
        });
    }

    /// Runs a tool, which must succeed.
    #[track_caller]
    pub(crate) fn run(&self, command: &str) -> String {
        let words: Vec<&str> = command.split_whitespace().collect();
        let output = self.cluster.tool(words[0], "", &words[1..], "");
        assert!(
            output.status.success(),
            "{command}: {}",
            String::from_utf8_lossy(&output.stderr)
        );
        String::from_utf8(output.stdout).unwrap()
    }

    pub(crate) fn get(&self, path: &str) -> HttpResponse {
        http_request(self.port, &format!("GET {path}"), "", "")
    }

    /// Sends a POST request. Each line in `headers` must end with a line break.
    pub(crate) fn post(&self, path: &str, headers: &str, form: &str) -> HttpResponse {
        http_request(self.port, &format!("POST {path}"), headers, form)
    }

    /// Waits for a line of `DIR/audit.jsonl` that contains all of `parts`.
    pub(crate) fn wait_for_audit_event(&self, parts: &[&str]) {
        eventually(&format!("an audit event has {parts:?}"), || {
            let events = std::fs::read_to_string(self.dir.path().join("audit.jsonl")).ok()?;
            events
                .lines()
                .any(|event| parts.iter().all(|part| event.contains(part)))
                .then_some(())
        });
    }

    pub(crate) fn metrics(&self) -> String {
        http_request(self.port + 1, "GET /metrics", "", "").text()
    }

    /// Runs `action` with a producer.
    pub(crate) fn with_producer(&self, config: ProducerConfig, action: impl AsyncFnOnce(&Producer)) {
        let client = broker_client(Io::real(1).unwrap(), "127.0.0.1", self.cluster.nodes[0].port);
        block_on(async { action(&Producer::new(client, config)).await }).unwrap();
    }

    pub(crate) fn produce(&self, records: impl IntoIterator<Item = ProducerRecord>) {
        self.produce_with(ProducerConfig::default(), records);
    }

    pub(crate) fn produce_with(&self, config: ProducerConfig, records: impl IntoIterator<Item = ProducerRecord>) {
        self.with_producer(config, async |producer| send(producer, records).await);
    }
}

impl HttpResponse {
    pub(crate) fn text(&self) -> String {
        String::from_utf8(self.body.clone()).unwrap()
    }

    pub(crate) fn header(&self, name: &str) -> &str {
        let mut lines = self.head.lines();
        lines
            .find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
            .unwrap_or_default()
    }

    /// Returns the text of each cell, row by row, for all tables on the page. A row that expands is read collapsed.
    pub(crate) fn rows(&self) -> Vec<Vec<String>> {
        let without_tags = |cell: &str| {
            let pieces = cell
                .split('<')
                .map(|piece| piece.split_once('>').map_or("", |(_, text)| text));
            pieces.collect::<String>().trim().to_owned()
        };
        let cells = |row: &str| {
            row.split("</tr>")
                .next()
                .unwrap()
                .split("<td")
                .skip(1)
                .map(|cell| without_tags(cell.split("</summary>").next().unwrap()))
                .collect::<Vec<_>>()
        };
        self.text()
            .split("<tr")
            .skip(1)
            .map(cells)
            .filter(|cells| !cells.is_empty())
            .collect()
    }

    /// Returns the text of the page without its tags, and with single quotes for double quotes.
    pub(crate) fn plain_text(&self) -> String {
        let text = self.text();
        let pieces = text
            .split('<')
            .map(|piece| piece.split_once('>').map_or("", |(_, text)| text));
        pieces.collect::<String>().replace("&quot;", "'")
    }

    /// Asserts the status, and that the page's text contains each of `expected`.
    #[track_caller]
    pub(crate) fn check(&self, status: u16, expected: &[&str]) {
        let text = self.plain_text();
        assert_eq!(self.status, status, "{text}");
        for part in expected {
            assert!(text.contains(part), "{part} is not in {text}");
        }
    }

    /// Returns the value of a hidden form field.
    pub(crate) fn hidden_field(&self, name: &str) -> String {
        let text = self.text();
        let (_, rest) = text.split_once(&format!("name=\"{name}\" value=\"")).unwrap();
        rest.split('"').next().unwrap().to_owned()
    }

    /// Returns the target of the link to the next page.
    pub(crate) fn next(&self) -> Option<String> {
        let text = self.text();
        Some(
            text.split_once("rel=\"next\" href=\"")?
                .1
                .split('"')
                .next()?
                .replace("&amp;", "&"),
        )
    }
}

/// Sends an HTTP request. `line` is the method and the path.
pub(crate) fn http_request(port: u16, line: &str, headers: &str, form: &str) -> HttpResponse {
    http_request_over(TcpStream::connect(("127.0.0.1", port)).unwrap(), line, headers, form)
}

pub(crate) fn http_request_over(mut stream: impl Read + Write, line: &str, headers: &str, form: &str) -> HttpResponse {
    let host = if headers.contains("Host:") {
        ""
    } else {
        "Host: localhost\r\n"
    };
    let request = format!(
        "{line} HTTP/1.1\r\n{host}{headers}Content-Type: application/x-www-form-urlencoded\r\nContent-Length: {}\r\n\r\n{form}",
        form.len()
    );
    stream.write_all(request.as_bytes()).unwrap();
    let mut bytes = Vec::new();
    // Ignore a read error, because a node that rejects a form does not read the request body and may then reset the
    // connection.
    let _ = stream.read_to_end(&mut bytes);
    let end = bytes.windows(4).position(|four| four == b"\r\n\r\n").unwrap();
    let head = String::from_utf8(bytes[..end].to_vec()).unwrap();
    HttpResponse {
        status: head[9..12].parse().unwrap(),
        body: bytes.split_off(end + 4),
        head,
    }
}

pub(crate) fn record(
    topic: &str,
    partition: i32,
    timestamp: i64,
    key: &str,
    value: impl Into<Vec<u8>>,
) -> ProducerRecord {
    ProducerRecord {
        topic: topic.to_owned(),
        partition: Some(partition),
        timestamp: Some(timestamp),
        key: Some(key.as_bytes().to_vec().into()),
        value: Some(value.into().into()),
        headers: Vec::new(),
    }
}

/// Sends the records and waits until all are acknowledged.
pub(crate) async fn send(producer: &Producer, records: impl IntoIterator<Item = ProducerRecord>) {
    let mut deliveries = Vec::new();
    for record in records {
        deliveries.push(producer.send(record, now()).await.unwrap());
    }
    for delivery in deliveries {
        delivery.await.unwrap();
    }
}

/// Returns the current time in milliseconds since the Unix epoch.
pub(crate) fn now() -> i64 {
    SystemClock::new().wall().0
}
