//! A test fixture with a node process, whose properties and log output are in files, and a client for that node.

use std::net::TcpStream;
use std::path::Path;
use std::process::{Command, ExitStatus};
use std::time::{Duration, Instant};

use klamm_builders::requests;
use klamm_protocol::Request;
use klamm_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use klamm_protocol::messages::*;
use klamm_testkit::{Connection, ConnectionOptions, NodeProcess, Signal, WAIT_TIMEOUT, decode_response, wait_until};
use klamm_types::ErrorCode;

use crate::process::{format_storage, klamm, reserve_port_pair, write_properties};

pub(crate) const WIRE: ConnectionOptions = ConnectionOptions::new("good");
/// The properties with which a single broker coordinates groups without delay.
pub(crate) const SINGLE_BROKER_GROUPS: &str =
    "offsets.topic.replication.factor=1\noffsets.topic.num.partitions=1\ngroup.initial.rebalance.delay.ms=0\n";

pub(crate) struct Node {
    pub(crate) port: u16,
    node: NodeProcess,
}

impl Node {
    /// Formats `directory` and starts a node in it with the additional properties in `extra`.
    pub(crate) fn create(directory: &Path, extra: &str) -> Self {
        format(directory, extra);
        Self::start(directory, "unlimited")
    }

    /// Starts a node in a formatted directory, with a file size limit in 512-byte blocks.
    pub(crate) fn start(directory: &Path, file_blocks_max: &str) -> Self {
        Self::start_with_ulimit(directory, &format!("-f {file_blocks_max}"))
    }

    /// Starts a node in a formatted directory, with a limit in `ulimit` syntax.
    pub(crate) fn start_with_ulimit(directory: &Path, limit: &str) -> Self {
        let mut shell = Command::new("sh");
        shell.args(["-c", &format!("ulimit {limit} && exec \"$0\" server \"$1\"")]);
        shell
            .arg(klamm().get_program())
            .arg(directory.join("server.properties"));
        let mut node = NodeProcess::spawn("the node", &mut shell, &directory.join("node.log")).unwrap();
        let properties = std::fs::read_to_string(directory.join("server.properties")).unwrap();
        let port = properties
            .lines()
            .find_map(|line| line.strip_prefix("# port "))
            .unwrap()
            .parse()
            .unwrap();
        // The listener opens before the broker is unfenced, but creating a topic needs a live broker.
        let is_unfenced = || Client::open(port).is_some_and(|mut client| client.brokers() > 0);
        node.wait_until_ready(WAIT_TIMEOUT, is_unfenced).unwrap();
        Self { port, node }
    }

    pub(crate) fn client(&self) -> Client {
        Client::open(self.port).unwrap()
    }

    pub(crate) fn connect(&self) -> TcpStream {
        TcpStream::connect(("127.0.0.1", self.port)).unwrap()
    }

    /// Returns a field of `/proc/PID/status` in KiB. `VmRSS` is resident memory and `VmHWM` is its peak.
    pub(crate) fn memory_kib(&self, field: &str) -> i64 {
        self.node.process.memory_kib(field).unwrap()
    }

    /// Returns the log output of this process and of earlier ones in the same directory.
    pub(crate) fn log(&self) -> String {
        self.node.read_log()
    }

    /// Sends SIGTERM and asserts that the node exits cleanly without a panic.
    pub(crate) fn stop(mut self) {
        self.node.signal(Signal::TERM).unwrap();
        let status = self.node.process.wait().unwrap();
        let log = self.log();
        assert!(status.success() && !log.contains("panic"), "{status}\n{log}");
    }

    /// Waits for the process to exit by itself and returns its status.
    pub(crate) fn wait_for_exit(&mut self) -> ExitStatus {
        let status = self.node.process.wait_timeout(WAIT_TIMEOUT).unwrap();
        status.unwrap_or_else(|| panic!("the node is still running\n{}", self.log()))
    }
}

/// Sleeps between two polls of another process.
pub(crate) fn sleep(duration: Duration) {
    klamm_io::block_on(klamm_io::time::sleep(duration)).unwrap();
}

pub(crate) fn format(directory: &Path, extra: &str) {
    let port = reserve_port_pair();
    let extra = format!("# port {port}\n{extra}");
    let file = write_properties(directory, &directory.join("data"), port, &extra);
    format_storage(&file, &["--standalone"]);
}

/// A well-behaved client that sends one request at a time.
pub(crate) struct Client(Connection);

impl Client {
    fn open(port: u16) -> Option<Self> {
        WIRE.connect(port).ok().map(Self)
    }

    /// Sends a request. Returns `None` if the node closes the connection.
    pub(crate) fn try_call<R: Request>(&mut self, request: &R, version: i16) -> Option<R::Response> {
        let response = self.0.exchange(&WIRE.encode_request(version, request).unwrap()).ok()?;
        Some(decode_response::<R>(version, &response).unwrap())
    }

    pub(crate) fn call<R: Request>(&mut self, request: &R, version: i16) -> R::Response {
        self.try_call(request, version).unwrap()
    }

    /// Sends a small request and returns its latency.
    pub(crate) fn ping(&mut self) -> Duration {
        let start_time = Instant::now();
        assert!(!self.call(&ApiVersionsRequest::default(), 0).api_keys.is_empty());
        start_time.elapsed()
    }

    fn brokers(&mut self) -> usize {
        let none = MetadataRequest {
            topics: Some(Vec::new()),
            ..Default::default()
        };
        self.try_call(&none, 9).map_or(0, |metadata| metadata.brokers.len())
    }

    pub(crate) fn create_topic(&mut self, name: &str) -> Option<ErrorCode> {
        self.create_topics(&[name.to_owned()], &[])
    }

    /// Creates topics and returns the first error code, or `None` if the node closes the connection.
    pub(crate) fn create_topics(&mut self, names: &[String], configs: &[CreatableTopicConfig]) -> Option<ErrorCode> {
        let topic = |name: &String| CreatableTopic {
            configs: configs.to_vec(),
            ..requests::new_topic(name, 1, 1)
        };
        let request = CreateTopicsRequest {
            topics: names.iter().map(topic).collect(),
            timeout_ms: 60_000,
            ..Default::default()
        };
        let response = self.try_call(&request, 5)?;
        let mut codes = response.topics.iter().map(|topic| ErrorCode(topic.error_code));
        Some(codes.find(|code| *code != ErrorCode::NONE).unwrap_or(ErrorCode::NONE))
    }

    /// Produces and returns the error code and offset, or `None` if the node closes the connection.
    pub(crate) fn produce(&mut self, topic: &str, records: &[u8]) -> Option<(ErrorCode, i64)> {
        let request = requests::produce(topic, 0, records.to_vec(), -1, 60_000);
        let start_time = Instant::now();
        loop {
            let response = self.try_call(&request, 9)?;
            let partition = &response.responses[0].partition_responses[0];
            let code = ErrorCode(partition.error_code);
            // These errors mean that a newly created topic has no leader yet.
            let is_early = [ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, ErrorCode::NOT_LEADER_OR_FOLLOWER].contains(&code);
            if !is_early || start_time.elapsed() > WAIT_TIMEOUT {
                return Some((code, partition.base_offset));
            }
            sleep(Duration::from_millis(20));
        }
    }

    /// Waits until the group's coordinator has been created and loaded.
    pub(crate) fn await_coordinator(&mut self, group: &str) {
        wait_until(|| {
            self.call(&requests::find_coordinator(0, group), 4);
            let response = self.call(&requests::heartbeat(group, "unknown", 1, None), 4);
            ErrorCode(response.error_code) == ErrorCode::UNKNOWN_MEMBER_ID
        });
    }

    pub(crate) fn log_end_offset(&mut self, topic: &str) -> i64 {
        let request = requests::list_offsets(topic, 0, -1);
        let response = self.call(&request, 6);
        let partition = &response.topics[0].partitions[0];
        assert_eq!(partition.error_code, 0);
        partition.offset
    }

    pub(crate) fn topics(&mut self) -> Vec<String> {
        let all = requests::metadata_of_all_topics();
        let topics = self.call(&all, 9).topics;
        topics.into_iter().filter_map(|topic| topic.name).collect()
    }
}
