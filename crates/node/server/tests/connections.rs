//! Tests how a node handles too many connections, and clients that are slow, send nothing, or never read their responses.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::BytesMut;
use klamm_builders::requests;
use klamm_client::{Connection, ConnectionConfig};
use klamm_io::{ConnectOptions, Io, Part, Stream, time};
use klamm_protocol::frame;
use klamm_protocol::messages::*;
use klamm_types::ErrorCode;

use super::metrics::value;
use super::node::{CLIENT_PORT, CONTROLLER_PORT, Node, with_node};
use super::produce::produce;

const IDLE: &str = "connections.max.idle.ms=10000\n";
/// The tests' `connections.max.idle.ms`, plus the 25% by which a connection may outlive it.
const IDLE_MAX: Duration = Duration::from_millis(12_500);
const TWO_LISTENERS: &str = "listeners=PLAINTEXT://node:9092,SIDE://node:9094,CONTROLLER://node:9093\n\
                    listener.security.protocol.map=PLAINTEXT:PLAINTEXT,SIDE:PLAINTEXT,CONTROLLER:PLAINTEXT\n\
                    inter.broker.listener.name=PLAINTEXT\n";
const SIDE_PORT: u16 = 9094;
const PROMPTLY: Duration = Duration::from_millis(50);

async fn open(io: &Io, port: u16) -> Stream {
    let address: SocketAddr = io.net.resolve("node", port).await.unwrap()[0];
    io.net.connect(address, &ConnectOptions::default()).await.unwrap()
}

fn api_versions_frame() -> Vec<u8> {
    frame::request(&ApiVersionsRequest::default(), 0, 7, None).unwrap()
}

/// Sends bytes that the node may read slowly or reject.
async fn send(stream: &mut Stream, bytes: &[u8]) -> std::io::Result<()> {
    stream.send(&[Part::Bytes(bytes)]).await
}

/// Returns whether the node responds promptly to a request on this connection.
async fn responds(stream: &mut Stream) -> bool {
    if send(stream, &api_versions_frame()).await.is_err() {
        return false;
    }
    let mut response = BytesMut::with_capacity(4096);
    matches!(time::timeout(PROMPTLY, stream.read_buf(&mut response)).await, Ok(Ok(count)) if count > 0)
}

/// Returns how long the node takes to close the connection.
async fn closed_after(node: &Node, stream: &mut Stream) -> Duration {
    let clock = node.io().clock;
    let started_at = clock.monotonic();
    let mut ignored = BytesMut::new();
    while let Ok(1..) = stream.read_buf(&mut ignored).await {
        ignored.clear();
    }
    clock.monotonic().since(started_at)
}

fn check_idle(closed_after: Duration, case: &str) {
    assert!(
        closed_after >= Duration::from_secs(10) && closed_after <= IDLE_MAX + PROMPTLY,
        "{case}: {closed_after:?}"
    );
}

#[test]
fn a_connection_without_a_complete_frame_is_closed_when_idle() {
    with_node(IDLE, |node| async move {
        let io = node.io();
        for (case, bytes) in [
            ("nothing", Vec::new()),
            ("half a length", vec![0, 0]),
            ("a declared size of 100 MiB", vec![6, 0x40, 0, 0]),
            ("half a request", api_versions_frame()[..9].to_vec()),
        ] {
            let mut stream = open(&io, CLIENT_PORT).await;
            send(&mut stream, &bytes).await.unwrap();
            check_idle(closed_after(&node, &mut stream).await, case);
        }
        assert!(responds(&mut open(&io, CLIENT_PORT).await).await);
    });
}

#[test]
fn a_slow_sender_is_served_and_blocks_no_other_connection() {
    with_node(IDLE, |node| async move {
        let io = node.io();
        let mut slow = open(&io, CLIENT_PORT).await;
        let mut normal = open(&io, CLIENT_PORT).await;
        let request = api_versions_frame();
        let (last, first) = request.split_last().unwrap();
        for byte in first {
            send(&mut slow, &[*byte]).await.unwrap();
            time::sleep(Duration::from_secs(3)).await;
            assert!(responds(&mut normal).await);
        }
        send(&mut slow, &[*last]).await.unwrap();
        let mut response = BytesMut::with_capacity(4096);
        assert!(slow.read_buf(&mut response).await.unwrap() > 0);
    });
}

#[test]
fn a_client_that_never_reads_is_closed_when_idle() {
    with_node(IDLE, |node| async move {
        let mut non_reader = open(&node.io(), CLIENT_PORT).await;
        let requests = api_versions_frame().repeat(1000);
        let clock = node.io().clock;
        let started_at = clock.monotonic();
        // The unread responses fill the buffers toward the client. The requests then fill the buffers toward the node, and
        // all traffic stops.
        while send(&mut non_reader, &requests).await.is_ok() {}
        check_idle(clock.monotonic().since(started_at), "never reads");
    });
}

#[test]
fn a_slow_reader_is_not_closed_as_idle() {
    with_node(IDLE, |node| async move {
        let (mut reader, mut writer) = open(&node.io(), CLIENT_PORT).await.into_split();
        let requests = api_versions_frame().repeat(20_000);
        let sent = async { writer.send(&[Part::Bytes(&requests)]).await };
        let read = async {
            let mut total = 0;
            let started_at = node.io().clock.monotonic();
            while node.io().clock.monotonic().since(started_at) < 6 * IDLE_MAX {
                let mut response = BytesMut::with_capacity(20_000);
                total += reader.read_buf(&mut response).await.unwrap();
                time::sleep(Duration::from_secs(1)).await;
            }
            total
        };
        // Once the reader has finished, the node reads no further requests.
        let (_, read) = tokio::join!(biased; sent, read);
        // The client read more bytes than the buffers could have held at the idle timeout, so the node did not close the
        // connection as idle.
        assert!(read > 400_000, "{read}");
    });
}

#[test]
fn the_idle_timeout_closes_a_connection_with_a_waiting_fetch() {
    with_node(IDLE, |node| async move {
        assert_eq!(node.create_topic("t", 1).await, ErrorCode::NONE);
        let fetch = FetchRequest {
            max_wait_ms: i32::MAX,
            min_bytes: 1,
            max_bytes: 1000,
            ..requests::fetch("t", 0, 0, 1000)
        };
        let mut stream = open(&node.io(), CLIENT_PORT).await;
        send(&mut stream, &frame::request(&fetch, 12, 7, None).unwrap())
            .await
            .unwrap();
        check_idle(closed_after(&node, &mut stream).await, "a fetch");
    });
}

#[test]
fn connections_per_address_are_limited() {
    with_node("max.connections.per.ip=2\n", |node| async move {
        let io = node.io();
        let other_host = node.other_host.io();
        let mut first = open(&io, CLIENT_PORT).await;
        let mut second = open(&io, CLIENT_PORT).await;
        assert!(responds(&mut first).await && responds(&mut second).await);
        let mut third = open(&io, CLIENT_PORT).await;
        assert!(closed_after(&node, &mut third).await < PROMPTLY);
        assert!(responds(&mut open(&other_host, CLIENT_PORT).await).await);
        drop(first);
        time::sleep(PROMPTLY).await;
        assert!(responds(&mut open(&io, CLIENT_PORT).await).await);
    });
}

#[test]
fn an_address_can_have_its_own_connection_limit() {
    let properties = "max.connections.per.ip=0\nmax.connections.per.ip.overrides=node:3\n";
    with_node(properties, |node| async move {
        let mut open_streams = Vec::new();
        for _ in 0..3 {
            let mut stream = open(&node.io(), CLIENT_PORT).await;
            assert!(responds(&mut stream).await);
            open_streams.push(stream);
        }
        for io in [node.io(), node.other_host.io()] {
            let mut rejected = open(&io, CLIENT_PORT).await;
            assert!(closed_after(&node, &mut rejected).await < PROMPTLY);
        }
    });
}

#[test]
fn a_full_node_accepts_again_when_a_connection_ends() {
    with_node("max.connections=8\n", |node| async move {
        let io = node.io();
        let mut open_streams = Vec::new();
        for _ in 0..8 {
            let mut stream = open(&io, CLIENT_PORT).await;
            assert!(responds(&mut stream).await);
            open_streams.push(stream);
        }
        let mut late = open(&io, CLIENT_PORT).await;
        assert!(!responds(&mut late).await);
        // Controller connections are counted separately, so that a flood of broker connections cannot cut the broker off
        // from its controller.
        assert!(responds(&mut open(&io, CONTROLLER_PORT).await).await);
        open_streams.pop();
        time::sleep(PROMPTLY).await;
        assert!(responds(&mut late).await);
    });
}

#[test]
fn the_inter_broker_listener_is_exempt_from_the_node_limit() {
    const CONFIG: &str = "max.connections=2\nlistener.name.plaintext.max.connections=3\n";
    with_node(&format!("{TWO_LISTENERS}{CONFIG}"), |node| async move {
        let io = node.io();
        let mut open_streams = Vec::new();
        for port in [SIDE_PORT, CLIENT_PORT, CLIENT_PORT, CLIENT_PORT] {
            let mut stream = open(&io, port).await;
            assert!(responds(&mut stream).await, "{port}, {}", open_streams.len());
            open_streams.push(stream);
        }
        for port in [SIDE_PORT, CLIENT_PORT] {
            assert!(!responds(&mut open(&io, port).await).await, "{port}");
        }
    });
}

#[test]
fn brokers_can_connect_when_clients_exhaust_the_file_descriptors() {
    with_node(TWO_LISTENERS, |node| async move {
        let mut open_streams = Vec::new();
        loop {
            let mut stream = open(&node.io(), SIDE_PORT).await;
            if !responds(&mut stream).await {
                break;
            }
            open_streams.push(stream);
        }
        assert!(open_streams.len() > 10, "{}", open_streams.len());
        assert!(responds(&mut open(&node.io(), CLIENT_PORT).await).await);
    });
}

#[test]
fn limits_change_while_the_node_runs() {
    with_node("", |node| async move {
        let mut first = open(&node.io(), CLIENT_PORT).await;
        let mut second = open(&node.io(), CLIENT_PORT).await;
        assert!(responds(&mut first).await && responds(&mut second).await);
        set(&node, "max.connections.per.ip", "2").await;
        let mut third = open(&node.io(), CLIENT_PORT).await;
        assert!(closed_after(&node, &mut third).await < PROMPTLY);
        set(&node, "max.connections.per.ip", "3").await;
        assert!(responds(&mut open(&node.io(), CLIENT_PORT).await).await);
    });
}

#[test]
fn a_lower_limit_closes_the_least_recently_used_connections() {
    with_node("", |node| async move {
        let mut open_streams = Vec::new();
        for _ in 0..4 {
            open_streams.push(open(&node.io(), CLIENT_PORT).await);
        }
        for index in [0, 1, 2, 3, 0] {
            assert!(responds(&mut open_streams[index]).await);
            time::sleep(Duration::from_secs(2)).await;
        }
        set(&node, "max.connections", "2").await;
        for (index, is_open) in [(0, true), (1, false), (2, false), (3, true)] {
            assert_eq!(responds(&mut open_streams[index]).await, is_open, "connection {index}");
        }
        assert!(!responds(&mut open(&node.io(), CLIENT_PORT).await).await);
    });
}

/// A waiting produce must release its memory, because it may be waiting for other requests that use the same memory pool.
#[test]
fn a_waiting_produce_releases_its_request_memory() {
    const LIMITS: &str = "socket.request.max.bytes=100000\nqueued.max.request.bytes=100000\n";
    with_node(LIMITS, |node| async move {
        // The topic does not exist yet, so the node waits for it to appear in the metadata.
        let records = produce(7, 1, &[(0, &"x".repeat(60_000))]);
        let mut writers = [open(&node.io(), CLIENT_PORT).await, open(&node.io(), CLIENT_PORT).await];
        for writer in &mut writers {
            send(writer, &records).await.unwrap();
        }
        time::sleep(PROMPTLY).await;
        let used = value(
            &node,
            "kafka_network_socketserver_memorypoolused",
            &[("node", "broker")],
        );
        assert_eq!(used, Some(0.0));
        let mut response = BytesMut::with_capacity(4096);
        let early = time::timeout(PROMPTLY, writers[0].read_buf(&mut response)).await;
        assert!(early.is_err(), "the records did not wait");
    });
}

/// Sets a cluster-wide config from another host, so that the limits do not affect this request.
async fn set(node: &Node, key: &str, value: &str) {
    let config = ConnectionConfig::default();
    let connection = Connection::open(&node.other_host.io(), "node", CONTROLLER_PORT, config)
        .await
        .unwrap();
    let request = requests::set_config(4, "", key, value);
    let response = connection.send(&request).await.unwrap();
    assert_eq!(response.responses[0].error_code, 0, "{response:?}");
    time::sleep(PROMPTLY).await;
}

#[test]
fn the_connection_creation_rate_is_limited() {
    let properties = "max.connection.creation.rate=5\nquota.window.num=2\n";
    with_node(properties, |node| async move {
        let io = node.io();
        let clock = node.io().clock;
        let started_at = clock.monotonic();
        for _ in 0..50 {
            let mut stream = open(&io, CLIENT_PORT).await;
            let mut response = BytesMut::with_capacity(4096);
            send(&mut stream, &api_versions_frame()).await.unwrap();
            assert!(stream.read_buf(&mut response).await.unwrap() > 0);
        }
        let elapsed = clock.monotonic().since(started_at);
        assert!(
            elapsed > Duration::from_secs(7) && elapsed < Duration::from_secs(20),
            "{elapsed:?}"
        );
    });
}

#[test]
fn a_response_does_not_wait_for_the_memory_of_the_next_request() {
    const LIMITS: &str = "socket.request.max.bytes=100000\nqueued.max.request.bytes=100000\n";
    with_node(LIMITS, |node| async move {
        let io = node.io();
        let large_request = produce(8, 1, &[(0, &"x".repeat(90_000))]);
        let mut stalled = Vec::new();
        for _ in 0..3 {
            let mut stream = open(&io, CLIENT_PORT).await;
            send(&mut stream, &large_request[..80_000]).await.unwrap();
            stalled.push(stream);
        }
        time::sleep(PROMPTLY).await;
        let mut writer = open(&io, CLIENT_PORT).await;
        let both = [api_versions_frame(), large_request].concat();
        send(&mut writer, &both).await.unwrap();
        let mut response = BytesMut::with_capacity(4096);
        let result = time::timeout(PROMPTLY, writer.read_buf(&mut response)).await;
        assert!(matches!(result, Ok(Ok(count)) if count > 0));
    });
}
